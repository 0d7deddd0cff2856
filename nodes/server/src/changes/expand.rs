//! Turns a request's small edits into writes of their flags, with the schedules of their start and end.

use featureops_core::plan::Current;
use featureops_core::refusal::Hinted as _;
use featureops_core::targeting::share::same_conditions;
use featureops_core::targeting::{edit, intent};
use featureops_core::{definition, refusal, request};
use featureops_proto::internal::flag::{differing, set_fields};
use featureops_proto::internal::targeting::{edits, is_launch};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{
    CancelScheduleRequest, ChangeRequest, Condition, CreateScheduleRequest, Flag, Schedule,
    ScheduleIntent, ScheduledChange, schedule,
};
use featureops_proto::{Collection, unix_ms};
use featureops_state::State;
use featureops_text::format::key_of;
use prost_types::{FieldMask, Timestamp};
use tonic::Status;

use super::merges::{self, after_schedule};
use super::moved_end;
use super::writes::{self, Part, Writes};
use crate::caller::Caller;

/// Leaves room for a change's other operations.
const MAX_CANCELLED: usize = 32;

/// An operation that has a handler.
pub struct Expanded {
    pub operation: Operation,
    /// What a write of a flag is meant to achieve.
    pub intent: Option<ScheduleIntent>,
    /// The schedule that takes its place, if it ends the change.
    pub end: Option<Schedule>,
    /// The writes that take its place once the earlier steps are known, because those may change their flag.
    pub deferred: Option<Writes>,
}

impl From<Operation> for Expanded {
    fn from(operation: Operation) -> Self {
        Self {
            operation,
            intent: None,
            end: None,
            deferred: None,
        }
    }
}

/// The ends that a request schedules, and those that they replace.
#[derive(Default)]
struct Ends {
    new: Vec<Expanded>,
    moved: Vec<Schedule>,
}

/// Edits of one flag, and what they make of it.
struct Edited {
    before: Option<Flag>,
    after: Flag,
    edits: Vec<Edit>,
}

/// The id under which an end is checked on a copy of the state. It gets its real one when the change applies.
pub fn rehearsed_end_id(state: &State, flag: &str) -> String {
    format!("end-{}-{flag:.64}", state.position())
}

pub fn expand(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
) -> Result<Vec<Expanded>, Status> {
    let mut all = Vec::<Expanded>::new();
    let mut ends = Ends::default();
    for part in writes::parts(state, change)? {
        match part {
            Part::Other(operation) => match operation.as_ref() {
                Operation::EditFlag(request) => {
                    let key = authorized_key(caller, &operation, &request.name)?;
                    let time = request.end_time.unwrap_or_default();
                    add_end_of_write(caller, state, change, key, time, &mut ends)?;
                }
                _ => all.push(Expanded::from(*operation)),
            },
            Part::Writes(writes) => {
                let cancelled = cancelled_by(caller, state, change, &writes);
                all.push(one_write(caller, state, change, writes, &mut ends)?);
                for cancel in cancelled {
                    if all.iter().all(|step| step.operation != cancel.operation) {
                        all.push(cancel);
                    }
                }
            }
        }
    }

    for old in ends.moved {
        replace_write(&mut all, change, old);
    }
    all.extend(ends.new);
    Ok(all)
}

/// Checks that the caller may make or request an operation on the flag `name`, before the flag is read for it.
fn authorized_key<'a>(
    caller: &Caller,
    operation: &Operation,
    name: &'a str,
) -> Result<&'a str, Status> {
    super::authorize(caller, operation, &[])?;
    Ok(request::name(name, Collection::Flags, "change.operations.name")?.id)
}

/// The step that makes these writes. Their end is added to `ends`.
fn one_write(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
    writes: Writes,
    ends: &mut Ends,
) -> Result<Expanded, Status> {
    if let [only @ Operation::SetFlag(_)] = writes.operations.as_slice()
        && !writes.follow_step
    {
        return Ok(only.clone().into());
    }

    for operation in &writes.operations {
        authorized_key(caller, operation, &writes.name)?;
    }
    if writes.follow_step {
        let named = Flag {
            name: writes.name.clone(),
            ..Flag::default()
        };
        let stand_in = Operation::SetFlag(set_fields(named, Vec::new(), String::new()));
        return Ok(Expanded {
            deferred: Some(writes),
            ..stand_in.into()
        });
    }

    let end_time = writes.end_time()?;
    let before = state.flag(&caller.environment, key_of(&writes.name));
    let after = writes.result(state, before.as_ref())?;
    let write = Operation::SetFlag(writes.as_one(after.clone(), before.as_ref(), before.as_ref()));
    let Some(edits) = writes.only_edits() else {
        return Ok(write.into());
    };

    let start = before
        .as_ref()
        .and_then(|before| intent::start(&change.name, before, edits.clone()));
    if let Some(time) = end_time {
        let edited = Edited {
            before,
            after,
            edits,
        };
        if let Some(old) = repeated(caller, state, change, &edited)? {
            checked_end(state, change, time, edited.before)?;
            ends.add_move(caller, state, old, time);
        } else {
            let end = end_of_edits(state, change, &edited, start.as_ref(), time)?;
            ends.add(caller, state, end, &edited.after);
        }
    }

    Ok(Expanded {
        intent: start,
        ..write.into()
    })
}

/// The schedule that takes back edits at `time`. `start` is their intent, if they have one.
fn end_of_edits(
    state: &State,
    change: &ChangeRequest,
    edited: &Edited,
    start: Option<&ScheduleIntent>,
    time: Timestamp,
) -> Result<Schedule, Status> {
    let name = &edited.after.name;
    let key = key_of(name);
    let paths = writes::written_paths(edited.before.as_ref(), &edited.after);

    // Another schedule may give the end something to take back, as when this change extends it.
    let pending = state.pending_schedules(merges::environment_of(name), key);
    let has_company = start.is_some() && !pending.is_empty();
    let returns_to = if has_company || !paths.is_empty() {
        edited.before.clone()
    } else {
        None
    };
    let before = checked_end(state, change, time, returns_to)?;

    let ending = start.map(|start| intent::end(start, &before));
    let title = ending
        .as_ref()
        .map(|end| format!(": {:.500}", intent::title(end, key)))
        .unwrap_or_default();

    Ok(Schedule {
        time: Some(time),
        description: format!("Take back the change {}{title}", key_of(&change.name)),
        intent: ending.map(Box::new),
        ..undoing(before, &edited.after, &paths)
    })
}

/// The end of the running timed change that these edits repeat, if they change nothing.
fn repeated(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
    edited: &Edited,
) -> Result<Option<Schedule>, Status> {
    let Some(now) = &edited.before else {
        return Ok(None);
    };
    if !differing(now, &edited.after).is_empty() {
        return Ok(None);
    }

    let ends = moved_end::candidates(state, change, &caller.environment, key_of(&now.name));
    if intent::start(&change.name, now, edited.edits.clone()).is_some() {
        let end = moved_end::of_same_intent(ends, &edited.edits);
        return Ok(end.filter(|end| state.may_cancel_schedule(&caller.principal, &end.name)));
    }
    moved_end::of_same_write(ends, &merges::current_of(state, &now.name), |ended| {
        let apply = |flag: Flag, wanted| edit::apply(&now.name, Some(&flag), wanted).ok();
        edited.edits.iter().try_fold(ended, apply)
    })
}

/// A request that moves an end cancels the `old` one, in place of its write that changes nothing.
fn replace_write(all: &mut Vec<Expanded>, change: &ChangeRequest, old: Schedule) {
    let is_of_flag = |name: &str| key_of(name) == old.flag;
    all.retain(|step| match &step.operation {
        Operation::SetFlag(set) => !set.flag.iter().any(|flag| is_of_flag(&flag.name)),
        _ => true,
    });
    if !moved_end::is_named(change, &old) {
        all.push(cancellation(old));
    }
}

fn cancellation(schedule: Schedule) -> Expanded {
    Operation::CancelSchedule(CancelScheduleRequest {
        name: schedule.name,
        ..Default::default()
    })
    .into()
}

impl Ends {
    /// Adds the end of a write that leaves the flag as `started`.
    fn add(&mut self, caller: &Caller, state: &State, mut end: Schedule, started: &Flag) {
        let check = rehearsed_end(caller, state, &end);
        merges::add_base_of_end(&mut end, started);
        self.new.push(Expanded {
            end: Some(end),
            ..check.into()
        });
    }

    /// Moves the running end `old` to `time`.
    fn add_move(&mut self, caller: &Caller, state: &State, old: Schedule, time: Timestamp) {
        let end = moved_end::at(&old, time);
        let check = rehearsed_end(caller, state, &end);
        self.new.push(Expanded {
            end: Some(end),
            ..check.into()
        });
        self.moved.push(old);
    }
}

/// The operation that checks an end on a copy of the state.
fn rehearsed_end(caller: &Caller, state: &State, end: &Schedule) -> Operation {
    let name = caller.name("schedules", &rehearsed_end_id(state, &end.flag));
    Operation::CreateSchedule(CreateScheduleRequest {
        schedule: Some(Schedule {
            name,
            ..end.clone()
        }),
        ..Default::default()
    })
}

/// Adds the schedule that takes back what a change's `SetFlag` writes to this flag. If the write only repeats a running timed
/// change, that change's end is moved instead.
fn add_end_of_write(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
    key: &str,
    time: Timestamp,
    ends: &mut Ends,
) -> Result<(), Status> {
    let is_of_flag = |name: &str| key_of(name) == key;
    let operations = change.operations.iter().flat_map(|step| &step.request);
    let mut sets = Vec::new();
    let mut edit_count = 0;
    for operation in operations {
        match operation {
            Operation::SetFlag(set) if set.flag.iter().any(|flag| is_of_flag(&flag.name)) => {
                sets.push(set);
            }
            Operation::EditFlag(edit) if is_of_flag(&edit.name) => edit_count += 1,
            _ => {}
        }
    }

    let current = Current::of(state, &caller.environment, key);
    let ([set], 1, Some(before)) = (sets.as_slice(), edit_count, current.flag.clone()) else {
        return Err(refusal::invalid(
            "change.operations.edit",
            "",
            "is required, unless the request writes this existing flag with one SetFlag and has no other edit of it",
        ));
    };

    let written = merges::edit_of(set, &before);
    let after = after_schedule(&before, &written, &current)?;
    let paths = differing(&before, &after);
    if paths.is_empty() {
        let (named, others): (Vec<_>, Vec<_>) =
            moved_end::candidates(state, change, &caller.environment, key)
                .into_iter()
                .partition(|end| moved_end::is_named(change, end));
        let write = |ended: Flag| after_schedule(&ended, &written, &current).ok();
        let old = match moved_end::only(named)? {
            None => moved_end::of_same_write(others, &current, write)?,
            chosen => chosen,
        };
        if let Some(old) = old {
            checked_end(state, change, time, Some(before))?;
            ends.add_move(caller, state, old, time);
            return Ok(());
        }
    }
    let before = checked_end(state, change, time, (!paths.is_empty()).then_some(before))?;

    let end = Schedule {
        time: Some(time),
        description: format!("Take back the change {}", key_of(&change.name)),
        ..undoing(before, &after, &paths)
    };
    ends.add(caller, state, end, &after);
    Ok(())
}

/// The cancellations of the schedules that the switch-offs among these writes overtake.
fn cancelled_by(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
    writes: &Writes,
) -> Vec<Expanded> {
    let mut cancelled = Vec::new();
    if change.apply_time.is_some() {
        return cancelled;
    }

    for operation in &writes.operations {
        if let Operation::EditFlag(request) = operation
            && let Some(wanted @ Edit::TurnOff(audience)) = &request.edit
            && let Some(held) = state.flag(&caller.environment, key_of(&writes.name))
            && let Ok(flag) = edit::apply(&writes.name, Some(&held), wanted)
        {
            let until = request.end_time;
            cancelled.extend(overtaken(caller, state, &flag, &audience.conditions, until));
        }
    }
    cancelled
}

/// Cancels the schedules that would end an audience's lasting switch-off, and the launches that would reach nobody.
fn overtaken(
    caller: &Caller,
    state: &State,
    flag: &Flag,
    audience: &[Condition],
    until: Option<Timestamp>,
) -> impl Iterator<Item = Expanded> {
    let is_same_pause = move |edit: &Edit| matches!(edit, Edit::TurnOff(paused) if same_conditions(&paused.conditions, audience));
    let enables = move |schedule: &Schedule| match (&schedule.intent, &schedule.action) {
        (Some(end), _) if end.is_end => {
            until.is_none()
                && if audience.is_empty() {
                    edits(end).any(is_same_pause)
                } else {
                    edits(end).all(is_same_pause)
                }
        }
        _ if !(audience.is_empty() && flag.disabled) => false,
        (Some(start), _) => {
            is_launch(start)
                && until.is_none_or(|until| {
                    schedule.time.as_ref().map(unix_ms) <= Some(unix_ms(&until))
                })
        }
        (None, Some(schedule::Action::Change(change))) => {
            let unrebased = ScheduledChange {
                base: None,
                ..change.clone()
            };

            state.is_launch(&schedule.name)
                || after_schedule(flag, &unrebased, &Current::default())
                    .is_ok_and(|after| !after.disabled)
        }
        _ => false,
    };

    // The review names those that stay, because the caller may not cancel them or they are too many.
    let pending = state
        .pending_schedules(&caller.environment, key_of(&flag.name))
        .into_iter();
    let cancelled = pending.filter(move |schedule| {
        enables(schedule) && state.may_cancel_schedule(&caller.principal, &schedule.name)
    });
    cancelled.take(MAX_CANCELLED).map(cancellation)
}

/// Returns the flag that the end returns to, which is `None` if the edit changes nothing.
fn checked_end(
    state: &State,
    change: &ChangeRequest,
    time: Timestamp,
    before: Option<Flag>,
) -> Result<Flag, Status> {
    let start_ms = change
        .apply_time
        .as_ref()
        .map_or(state.log_time_ms(), unix_ms);

    let refuse = |problem: &str| Err(refusal::invalid("end_time", "", problem));
    match before {
        _ if unix_ms(&time) <= start_ms => refuse("must be after the change's start"),
        Some(before) => Ok(before),
        None => refuse("has nothing to take back, because the edit changes nothing; schedule the opposite edit instead")
            .hint("schedule the opposite edit with --at"),
    }
}

fn undoing(before: Flag, after: &Flag, paths: &[String]) -> Schedule {
    let before = definition::flag(before);
    let undo = ScheduledChange {
        base: (before.rules != after.rules).then(|| Flag {
            rules: after.rules.clone(),
            ..Flag::default()
        }),
        flag: Some(before),
        update_mask: Some(FieldMask {
            paths: paths.to_vec(),
        }),
    };
    Schedule {
        flag: key_of(&after.name).to_owned(),
        action: Some(schedule::Action::Change(undo)),
        ..Schedule::default()
    }
}
