//! Merges a write with what others have changed since its author read the resource, and keeps the base of each write that waits.

use featureops_core::definition;
use featureops_core::plan::{self, Base, Current, Source, Wanted, named_paths, unsaid};
use featureops_core::request::required;
use featureops_core::targeting::timeline::Timeline;
use featureops_proto::internal::flag::{FIELDS, Kind, copy, differing};
use featureops_proto::unix_ms;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{
    AskStep, ChangeRequest, CreateScheduleRequest, Flag, Principal, Schedule, ScheduledChange,
    SetFlagRequest, SetSegmentRequest,
};
use featureops_state::State;
use featureops_text::conflict::{self, Conflict, Sides};
use featureops_text::format::key_of;
use prost_types::{FieldMask, Timestamp};
use tonic::Status;

use super::writes::flag_after;
use crate::caller::Caller;

pub(super) fn environment_of(name: &str) -> &str {
    name.split('/').nth(1).unwrap_or_default()
}

pub(super) fn refused(name: &str, cause: &str) -> Status {
    Status::failed_precondition(format!("{}: {cause}", key_of(name)))
}

/// What a write of the flag with this resource name is planned against.
pub(super) fn current_of(state: &State, name: &str) -> Current {
    Current::of(state, environment_of(name), key_of(name))
}

/// What a schedule's change would make of `flag`, which takes the place of the current one. The change wins a conflict over
/// one item.
pub fn after_schedule(
    flag: &Flag,
    change: &ScheduledChange,
    current: &Current,
) -> Result<Flag, Status> {
    let mut supposed = current.clone();
    supposed.advance(flag);
    Ok(plan::scheduled(change, &supposed)?.prevailing()?.stored)
}

/// The write as a change of only the fields that it alters. One that alters nothing keeps its own mask.
pub fn edit_of(set: &SetFlagRequest, base: &Flag) -> ScheduledChange {
    let flag = set.flag.clone().map(definition::flag).unwrap_or_default();
    let mut paths = differing(base, &flag);

    // A whole definition without an off variant inherits it.
    paths.retain(|path| path != "off_variant" || flag.off_variant.is_some());
    let altered = (!paths.is_empty()).then_some(FieldMask { paths });
    let given_mask = set
        .update_mask
        .clone()
        .filter(|mask| named_paths(Some(mask)).is_some());
    ScheduledChange {
        flag: Some(flag),
        update_mask: given_mask.or(altered),
        base: None,
    }
}

/// Whether a write changes a label of the flag that an approval cannot merge, such as its owner.
pub fn writes_single_label(set: &SetFlagRequest, flag: &Flag) -> bool {
    let mut paths = edit_of(set, flag).update_mask.unwrap_or_default().paths;
    paths.retain(|path| path != "tags");
    FIELDS
        .iter()
        .any(|(label, kind)| *kind == Kind::Label && paths.iter().any(|path| path == label))
}

/// The base of a step that writes this flag. With its version, an approval merges its tags.
pub fn base_of_step(flag: Flag) -> Flag {
    Flag {
        flag_version: flag.flag_version,
        ..definition::flag(flag)
    }
}

/// The fields of `flag` that a change writes, as its base. `None` if the change writes the whole definition.
fn as_base(flag: &Flag, change: &ScheduledChange, version: u64) -> Option<Flag> {
    let mut base = Flag {
        name: flag.name.clone(),
        flag_version: version,
        ..Flag::default()
    };
    for path in named_paths(change.update_mask.as_ref())? {
        copy(&mut base, flag, path);
    }
    definition::clear_maps(&mut base.rules);
    Some(base)
}

/// The flag after those of its pending schedules that run by a time and are `chosen`.
fn projected(
    mut timeline: Timeline,
    time: Option<&Timestamp>,
    chosen: impl Fn(&Schedule) -> bool,
) -> Flag {
    timeline.pending.retain(|schedule| {
        schedule.time.as_ref().map(unix_ms) <= time.map(unix_ms) && chosen(schedule)
    });
    timeline.by_ref().for_each(drop);
    timeline.flag
}

/// What a new schedule is an edit of. Usually that is the flag as it is today, with two exceptions:
///
/// - The lists that one author schedules directly follow each other, so Tuesday's list replaces Monday's. `author` is that author.
/// - A schedule that repeats today's definition takes back what earlier schedules write. If there are none, it has no base, and
///   returns its fields to today's values whatever happens until then.
pub fn base_of(
    state: &State,
    environment: &str,
    schedule: &Schedule,
    author: Option<&Principal>,
) -> Option<Flag> {
    let Some(Action::Change(change)) = &schedule.action else {
        return None;
    };
    let timeline = Timeline::of(state, environment, &schedule.flag)?;
    let version = timeline.flag.flag_version;
    let edited = change.flag.as_ref()?;
    let paths = named_paths(change.update_mask.as_ref())?;
    let is_of_series = |other: &Schedule| {
        let is_reviewed = ["change-", "ask-"]
            .iter()
            .any(|prefix| key_of(&other.name).starts_with(prefix));
        let by = other.author.as_ref();
        !is_reviewed
            && by
                .zip(author)
                .is_some_and(|(by, author)| by.id == author.id)
    };
    let is_edited = |flag: &Flag| {
        differing(flag, edited)
            .iter()
            .any(|path| paths.contains(path))
    };

    let time = schedule.time.as_ref();
    let after_series = projected(timeline.clone(), time, is_of_series);
    let seen = [after_series, timeline.flag.clone()]
        .into_iter()
        .find(is_edited)
        .or_else(|| Some(projected(timeline, time, |_| true)).filter(is_edited))?;
    as_base(&seen, change, version)
}

/// Gives the later start of a change its base. A start with an intent needs none, because it is worked out when it is due.
pub fn with_base(state: &State, change: &ChangeRequest, mut start: Schedule) -> Schedule {
    if start.intent.is_some() {
        return start;
    }
    let timed = Schedule {
        time: change.apply_time,
        ..start.clone()
    };
    let environment = environment_of(&change.name);
    let base = base_of(state, environment, &timed, None);
    if let Some(Action::Change(edit)) = &mut start.action
        && let Some(base) =
            base.or_else(|| base_of_repeated_item(state, environment, &start.flag, edit))
    {
        edit.base = Some(base);
    }
    start
}

/// A change that repeats an item, such as an override that is set already, must leave the items that others add meanwhile.
/// Rules are always written as a whole list, so repeating them means to return to them.
fn base_of_repeated_item(
    state: &State,
    environment: &str,
    key: &str,
    edit: &ScheduledChange,
) -> Option<Flag> {
    let paths = named_paths(edit.update_mask.as_ref())?;
    if paths.iter().any(|path| path == "rules") {
        return None;
    }
    let flag = state.flag(environment, key)?;
    as_base(&flag, edit, flag.flag_version)
}

/// Makes an end take back only the items that its start wrote, such as one override. `started` is the flag after that start.
pub fn add_base_of_end(end: &mut Schedule, started: &Flag) {
    if let (None, Some(Action::Change(undo))) = (&end.intent, &mut end.action) {
        undo.base = as_base(started, undo, 0).or(undo.base.take());
    }
}

/// What happens to a write that conflicts with a later edit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnConflict {
    /// It is refused, unless it has the present etag, which says that its author has reviewed the conflicts.
    Refuse,
    /// It wins, so that a preview can show the result beside the conflicts.
    Name,
}

impl OnConflict {
    fn check(self, name: &str, conflicts: &[Conflict], is_reviewed: bool) -> Result<(), Status> {
        if self == Self::Name || is_reviewed {
            return Ok(());
        }
        conflict::refusal(conflicts).map_err(|cause| refused(name, &cause))
    }
}

/// Adds to a write of the `held` flag what it asks the node to add. It then no longer asks, so that it can be stored.
fn complete_write(set: &mut SetFlagRequest, held: Option<&Flag>) {
    let keeps_audience = std::mem::take(&mut set.keep_experiment_audience);
    let gates = std::mem::take(&mut set.gate_by_prerequisites);
    let (Some(flag), Some(held)) = (&mut set.flag, held) else {
        return;
    };

    let paths = named_paths(set.update_mask.as_ref());
    let is_partial = paths.is_some();
    if keeps_audience {
        unsaid::keep_experiment_audience(flag, paths, held);
    }
    if gates
        && is_partial
        && let Some(mask) = &mut set.update_mask
    {
        unsaid::gate_by_prerequisites(flag, &mut mask.paths, held);
    }
}

/// Adds to a new schedule what its request asks the node to add. The request then no longer asks, so that it can be stored.
pub fn complete_schedule(state: &State, create: &mut CreateScheduleRequest) {
    if std::mem::take(&mut create.keep_experiment_audience)
        && let Some(schedule) = &mut create.schedule
        && let Some(held) = state.flag(environment_of(&schedule.name), key_of(&schedule.flag))
        && let Some(Action::Change(change)) = &mut schedule.action
        && let Some(flag) = &mut change.flag
    {
        unsaid::keep_experiment_audience(flag, named_paths(change.update_mask.as_ref()), &held);
    }
}

/// Turns a write that has a base, or asks for additions, into a plain write of the flag as it is now. Returns its conflicts.
pub fn merge_flag(
    current: &Current,
    set: &mut SetFlagRequest,
    on_conflict: OnConflict,
) -> Result<Vec<Conflict>, Status> {
    complete_write(set, current.flag.as_ref());
    let Some(base) = set.base.take() else {
        return Ok(Vec::new());
    };
    let wanted = Wanted {
        flag: required(set.flag.as_ref(), "flag")?,
        paths: named_paths(set.update_mask.as_ref()),
        source: Source::Edited { read: &base },
    };
    let planned = plan::plan(Base::Read(&base), wanted, current)?;
    let Some(held) = &current.flag else {
        return Ok(Vec::new());
    };
    on_conflict.check(&held.name, &planned.conflicts, set.etag == held.etag)?;

    let paths = differing(held, &planned.stored);
    if !paths.is_empty() {
        set.update_mask = Some(FieldMask { paths });
    }
    set.etag.clone_from(&held.etag);
    set.flag = Some(planned.write);
    Ok(planned.conflicts)
}

/// Turns a write that has a base into a plain write of the segment as it is now, and returns its conflicts.
pub fn merge_segment(
    state: &State,
    set: &mut SetSegmentRequest,
    on_conflict: OnConflict,
) -> Result<Vec<Conflict>, Status> {
    let (Some(base), Some(edited)) = (set.base.take(), &set.segment) else {
        return Ok(Vec::new());
    };
    let name = &edited.name;
    let current = match state.segment(environment_of(name), key_of(name)) {
        Some(current) => current,
        None if base.name.is_empty() => return Ok(Vec::new()),
        None => {
            return Err(refused(
                name,
                "the segment has been deleted since; create it again",
            ));
        }
    };

    let merged = plan::merge::segment(Sides {
        base: &base,
        edited,
        current: &current,
    });
    on_conflict.check(name, &merged.conflicts, set.etag == current.etag)?;

    set.etag = current.etag;
    set.segment = Some(merged.value);
    Ok(merged.conflicts)
}

const fn has_base(operation: &Operation) -> bool {
    match operation {
        Operation::SetFlag(set) => set.base.is_some(),
        Operation::SetSegment(set) => set.base.is_some(),
        _ => false,
    }
}

/// Makes plain writes of the operations that have a base, or ask for additions. Returns the conflicts.
pub fn merge_writes(
    caller: &Caller,
    operations: &mut [AskStep],
    on_conflict: OnConflict,
) -> Result<Vec<Conflict>, Status> {
    // A conflict tells what the resource holds.
    let requests = operations.iter().flat_map(|step| &step.request);
    for operation in requests.filter(|operation| has_base(operation)) {
        super::authorize(caller, operation, operations)?;
    }

    let replica = &caller.host.replica;
    let mut conflicts = Vec::new();
    for place in 0..operations.len() {
        let (earlier, rest) = operations.split_at_mut(place);
        match rest.first_mut().and_then(|step| step.request.as_mut()) {
            Some(Operation::SetFlag(set)) => {
                let name = set.flag.as_ref().map(|flag| flag.name.clone());
                let name = name.unwrap_or_default();
                if set.keep_experiment_audience || set.gate_by_prerequisites {
                    let held = replica.read(|state| flag_after(state, &name, earlier));
                    complete_write(set, held.as_ref());
                }
                if set.base.is_some() {
                    let current = replica.read(|state| current_of(state, &name));
                    conflicts.extend(merge_flag(&current, set, on_conflict)?);
                }
            }
            Some(Operation::SetSegment(set)) => {
                conflicts.extend(replica.read(|state| merge_segment(state, set, on_conflict))?);
            }
            Some(Operation::CreateSchedule(create)) => {
                replica.read(|state| complete_schedule(state, create));
            }
            _ => {}
        }
    }
    Ok(conflicts)
}

/// Stores with each operation what it is an edit of, so that a refresh can tell its edit from other people's.
pub fn note_bases(state: &State, author: &Principal, change: &mut ChangeRequest) {
    let environment = environment_of(&change.name);
    for step in &mut change.operations {
        match &mut step.request {
            Some(Operation::SetSegment(set)) => {
                let key = set.segment.as_ref().map_or("", |new| key_of(&new.name));
                let current = state.segment(environment, key).unwrap_or_default();
                set.base = Some(definition::segment(current));
            }
            Some(Operation::CreateSchedule(create)) => {
                if let Some(schedule) = &mut create.schedule {
                    add_base(state, environment, author, schedule);
                }
            }
            _ => {}
        }
    }
}

/// Gives a schedule its base, unless its author has sent one.
pub fn add_base(state: &State, environment: &str, author: &Principal, schedule: &mut Schedule) {
    if matches!(&schedule.action, Some(Action::Change(change)) if change.base.is_some()) {
        return;
    }
    let base = base_of(state, environment, schedule, Some(author));
    if let Some(Action::Change(change)) = &mut schedule.action {
        change.base = base;
    }

    // A flag can hold values that are too deep for a schedule. Without a base, the schedule writes its fields whole.
    if !can_be_stored(schedule)
        && let Some(Action::Change(change)) = &mut schedule.action
    {
        change.base = None;
    }
}

fn can_be_stored(schedule: &Schedule) -> bool {
    use featureops_proto::log::{CreateSchedule, Entry, entry::Command};
    let create = CreateSchedule {
        schedule: Some(schedule.clone()),
    };
    let entry = Entry {
        command: Some(Command::CreateSchedule(create)),
        principal: Some(Principal::default()),
        ..Entry::default()
    };
    State::check_entry(&prost::Message::encode_to_vec(&entry)).is_ok()
}
