//! Turns a request's small edits into one write for each flag, with the schedules of their start and end.

use std::collections::BTreeMap;

use featureops_core::refusal::Hinted as _;
use featureops_core::request::required;
use featureops_core::targeting::share::same_conditions;
use featureops_core::targeting::{edit, intent};
use featureops_core::{definition, rebase, refusal, request};
use featureops_proto::internal::flag::set_fields;
use featureops_proto::internal::targeting::{edits, is_launch};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{
    CancelScheduleRequest, ChangeRequest, Condition, CreateScheduleRequest, Flag, Schedule,
    ScheduleIntent, ScheduledChange, principal, schedule,
};
use featureops_proto::{Collection, unix_ms};
use featureops_state::State;
use featureops_text::format::key_of;
use prost_types::{FieldMask, Timestamp};
use tonic::Status;

use super::moved_end;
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
}

impl From<Operation> for Expanded {
    fn from(operation: Operation) -> Self {
        Self {
            operation,
            intent: None,
            end: None,
        }
    }
}

/// All edits of one flag.
struct Edited {
    /// The place of its write among the operations.
    index: usize,
    before: Option<Flag>,
    after: Option<Flag>,
    edits: Vec<Edit>,
    end_time: Option<Timestamp>,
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
    let mut by_flag = BTreeMap::<&str, Edited>::new();
    let mut ends = Vec::new();
    let mut moved = Vec::new();
    for step in &change.operations {
        let operation = required(step.request.as_ref(), "change.operations.request")?;
        let Operation::EditFlag(request) = operation else {
            all.push(operation.clone().into());
            continue;
        };

        super::authorize(caller, operation, &[])?;
        let key = request::name(&request.name, Collection::Flags, "change.operations.name")?.id;
        if let (None, Some(time)) = (&request.edit, request.end_time) {
            let (end, replaced) = end_of_write(state, change, &caller.environment, key, time)?;
            moved.extend(replaced);
            ends.push(rehearsed_end(caller, state, end));
            continue;
        }

        let edited = by_flag.entry(key).or_insert_with(|| {
            all.push(operation.clone().into());
            let before = state.flag(&caller.environment, key);
            Edited {
                index: all.len() - 1,
                after: before.clone(),
                before,
                edits: Vec::new(),
                end_time: request.end_time,
            }
        });

        if edited.end_time != request.end_time {
            return Err(refusal::invalid(
                "end_time",
                "",
                "must be the same for all edits of one flag",
            ));
        }

        let wanted = required(request.edit.as_ref(), "change.operations.edit")?;
        let history = state.flag_history(&caller.environment, key);
        let past = history
            .iter()
            .flat_map(|history| history.newest_first())
            .filter_map(|version| version.definition);

        let flag = match &edited.after {
            Some(held) => edit::apply_with_past(held, wanted, past)?,
            None => edit::apply(&request.name, None, wanted)?,
        };

        if let Edit::TurnOff(audience) = wanted
            && change.apply_time.is_none()
        {
            all.extend(overtaken(
                caller,
                state,
                &flag,
                &audience.conditions,
                request.end_time,
            ));
        }

        edited.after = Some(flag);
        edited.edits.push(wanted.clone());
    }

    for (key, edited) in by_flag {
        if let Some((old, time)) =
            repeated(caller, state, change, key, &edited)?.zip(edited.end_time)
        {
            checked_end(state, change, time, edited.before)?;
            ends.push(rehearsed_end(caller, state, moved_end::at(&old, time)));
            moved.push(old);
            continue;
        }

        let mut flag = definition::flag(edited.after.unwrap_or_default());
        let mut paths = Vec::new();
        let mut start = None;
        if let Some(before) = &edited.before {
            edit::number_new_rules(
                before,
                &mut flag,
                state.highest_rule_number(&caller.environment, key),
            );

            paths = rebase::changed_fields(before, &flag);
            start = intent::start(&change.name, before, edited.edits);
        }

        if let Some(time) = edited.end_time {
            // Another schedule may give the end something to take back, as when this change extends it.
            let has_company =
                start.is_some() && !state.pending_schedules(&caller.environment, key).is_empty();
            let before = checked_end(
                state,
                change,
                time,
                edited.before.filter(|_| has_company || !paths.is_empty()),
            )?;

            let ending = start.as_ref().map(|start| intent::end(start, &before));
            let title = ending
                .as_ref()
                .map(|end| format!(": {:.500}", intent::title(end, key)))
                .unwrap_or_default();

            let end = Schedule {
                time: Some(time),
                description: format!("Take back the change {}{title}", key_of(&change.name)),
                intent: ending.map(Box::new),
                ..undoing(before, &flag, &paths)
            };

            ends.push(rehearsed_end(caller, state, end));
        }

        if let Some(write) = all.get_mut(edited.index) {
            write.operation = Operation::SetFlag(set_fields(flag, paths, String::new()));
            write.intent = start;
        }
    }

    for old in moved {
        replace_write(&mut all, change, old);
    }
    all.extend(ends);
    Ok(all)
}

/// The end of the running timed change that these edits repeat, if they change nothing and have an end of their own.
fn repeated(
    caller: &Caller,
    state: &State,
    change: &ChangeRequest,
    key: &str,
    edited: &Edited,
) -> Result<Option<Schedule>, Status> {
    let (Some(now), Some(after), Some(_)) = (&edited.before, &edited.after, edited.end_time) else {
        return Ok(None);
    };
    let is_also_set = change.operations.iter().any(|step| {
        matches!(&step.request, Some(Operation::SetFlag(set)) if set.flag.iter().any(|flag| flag.name == now.name))
    });
    if is_also_set || !rebase::changed_fields(now, after).is_empty() {
        return Ok(None);
    }

    let ends = moved_end::candidates(state, change, &caller.environment, key);
    if intent::start(&change.name, now, edited.edits.clone()).is_some() {
        let end = moved_end::of_same_intent(ends, &edited.edits);
        return Ok(end.filter(|end| may_cancel(caller, end)));
    }
    moved_end::of_same_write(ends, now, |ended| {
        let apply = |flag: Flag, wanted| edit::apply(&now.name, Some(&flag), wanted).ok();
        edited.edits.iter().try_fold(ended, apply)
    })
}

/// A request that moves an end cancels the `old` one, in place of its write that changes nothing.
fn replace_write(all: &mut Vec<Expanded>, change: &ChangeRequest, old: Schedule) {
    let is_of_flag = |name: &str| key_of(name) == old.flag;
    all.retain(|step| match &step.operation {
        Operation::SetFlag(set) => !set.flag.iter().any(|flag| is_of_flag(&flag.name)),
        Operation::EditFlag(edit) => !is_of_flag(&edit.name),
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

/// An agent may cancel only its own schedules.
fn may_cancel(caller: &Caller, schedule: &Schedule) -> bool {
    caller.principal.kind() == principal::Kind::Human
        || schedule
            .author
            .as_ref()
            .is_some_and(|author| author.id == caller.principal.id)
}

/// An end, with the operation that checks it on a copy of the state.
fn rehearsed_end(caller: &Caller, state: &State, end: Schedule) -> Expanded {
    let name = caller.name("schedules", &rehearsed_end_id(state, &end.flag));
    let request = CreateScheduleRequest {
        schedule: Some(Schedule {
            name,
            ..end.clone()
        }),
        ..Default::default()
    };

    Expanded {
        end: Some(end),
        ..Operation::CreateSchedule(request).into()
    }
}

/// The schedule that takes back what a change's `SetFlag` writes to this flag. If the write only repeats a running timed
/// change, it is that change's end at the new time, and the old end comes second.
fn end_of_write(
    state: &State,
    change: &ChangeRequest,
    environment: &str,
    key: &str,
    time: Timestamp,
) -> Result<(Schedule, Option<Schedule>), Status> {
    let is_of_flag = |name: &str| key_of(name) == key;
    let operations = change.operations.iter().flat_map(|step| &step.request);
    let mut writes = Vec::new();
    let mut edit_count = 0;
    for operation in operations {
        match operation {
            Operation::SetFlag(set) if set.flag.iter().any(|flag| is_of_flag(&flag.name)) => {
                writes.push(set);
            }
            Operation::EditFlag(edit) if is_of_flag(&edit.name) => edit_count += 1,
            _ => {}
        }
    }

    let ([set], 1, Some(before)) = (writes.as_slice(), edit_count, state.flag(environment, key))
    else {
        return Err(refusal::invalid(
            "change.operations.edit",
            "",
            "is required, unless the request writes this existing flag with one SetFlag and has no other edit of it",
        ));
    };

    let before = definition::flag(before);
    let written = super::merges::edit_of(set, &before);
    let after = definition::changed(before.clone(), &written)?;
    let paths = rebase::changed_fields(&before, &after);
    if paths.is_empty() {
        let (named, others): (Vec<_>, Vec<_>) =
            moved_end::candidates(state, change, environment, key)
                .into_iter()
                .partition(|end| moved_end::is_named(change, end));
        let write = |ended| definition::changed(ended, &written).ok();
        let old = match moved_end::only(named)? {
            None => moved_end::of_same_write(others, &before, write)?,
            chosen => chosen,
        };
        if let Some(old) = old {
            checked_end(state, change, time, Some(before))?;
            return Ok((moved_end::at(&old, time), Some(old)));
        }
    }
    let before = checked_end(state, change, time, (!paths.is_empty()).then_some(before))?;

    let end = Schedule {
        time: Some(time),
        description: format!("Take back the change {}", key_of(&change.name)),
        ..undoing(before, &after, &paths)
    };
    Ok((end, None))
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
                || definition::changed(flag.clone(), &unrebased).is_ok_and(|after| !after.disabled)
        }
        _ => false,
    };

    // The review names those that stay, because the caller may not cancel them or they are too many.
    let pending = state
        .pending_schedules(&caller.environment, key_of(&flag.name))
        .into_iter();
    let cancelled =
        pending.filter(move |schedule| enables(schedule) && may_cancel(caller, schedule));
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
