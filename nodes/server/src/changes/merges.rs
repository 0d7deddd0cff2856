//! Keeps the base of each write that waits, and carries the write over to what others have changed since.

use featureops_core::targeting::timeline::Timeline;
use featureops_core::{definition, rebase};
use featureops_proto::internal::flag::{FIELDS, Kind, copy, differing};
use featureops_proto::log::ChangeRecord;
use featureops_proto::unix_ms;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{
    AskStep, ChangeRequest, Flag, Principal, Schedule, ScheduledChange, SetFlagRequest,
    SetSegmentRequest,
};
use featureops_state::State;
use featureops_text::format::key_of;
use featureops_text::three_way::{self, Sides};
use prost_types::{FieldMask, Timestamp};
use tonic::Status;

use super::expand::Expanded;

fn environment_of(name: &str) -> &str {
    name.split('/').nth(1).unwrap_or_default()
}

fn refused(name: &str, cause: &str) -> Status {
    Status::failed_precondition(format!("{}: {cause}", key_of(name)))
}

/// The write as a change of only the fields that it alters. One that alters nothing keeps its own mask.
pub fn edit_of(set: &SetFlagRequest, base: &Flag) -> ScheduledChange {
    let flag = set.flag.clone().map(definition::flag).unwrap_or_default();
    let altered = Some(FieldMask {
        paths: rebase::changed_fields(base, &flag),
    })
    .filter(|mask| !mask.paths.is_empty());
    let given_mask = set
        .update_mask
        .clone()
        .filter(|mask| rebase::named_paths(Some(mask)).is_some());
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
    for path in rebase::named_paths(change.update_mask.as_ref())? {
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
    let paths = rebase::named_paths(change.update_mask.as_ref())?;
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
    let paths = rebase::named_paths(edit.update_mask.as_ref())?;
    if paths.iter().any(|path| path == "rules") {
        return None;
    }
    let flag = state.flag(environment, key)?;
    as_base(&flag, edit, flag.flag_version)
}

/// Makes each end take back only the items that its start wrote, such as one override.
pub fn with_bases_of_ends(mut all: Vec<Expanded>) -> Vec<Expanded> {
    if all.iter().all(|step| step.end.is_none()) {
        return all;
    }
    let written: Vec<Flag> = all
        .iter()
        .filter_map(|step| match &step.operation {
            Operation::SetFlag(set) => set.flag.clone(),
            _ => None,
        })
        .collect();

    let ends = all.iter_mut().filter_map(|step| step.end.as_mut());
    for end in ends.filter(|end| end.intent.is_none()) {
        let started = written.iter().find(|flag| key_of(&flag.name) == end.flag);
        if let (Some(started), Some(Action::Change(undo))) = (started, &mut end.action) {
            undo.base = as_base(started, undo, 0).or(undo.base.take());
        }
    }
    all
}

/// Turns a write that has a base into a plain write of the segment as it is now.
pub fn merge_segment(state: &State, set: &mut SetSegmentRequest) -> Result<(), Status> {
    let (Some(base), Some(edited)) = (set.base.take(), &set.segment) else {
        return Ok(());
    };
    let name = &edited.name;
    let current = match state.segment(environment_of(name), key_of(name)) {
        Some(current) => current,
        None if base.name.is_empty() => return Ok(()),
        None => {
            return Err(refused(
                name,
                "the segment has been deleted since; create it again",
            ));
        }
    };

    let merged = three_way::segment(Sides {
        base: &base,
        edited,
        current: &current,
    });
    three_way::refusal(&merged.conflicts).map_err(|cause| refused(name, &cause))?;

    set.etag = current.etag;
    set.segment = Some(merged.value);
    Ok(())
}

/// Merges each write of a segment that has a base.
pub fn merge_segments(state: &State, operations: &mut [AskStep]) -> Result<(), Status> {
    for step in operations {
        if let Some(Operation::SetSegment(set)) = &mut step.request {
            merge_segment(state, set)?;
        }
    }
    Ok(())
}

/// A stored request without a base has only the whole new segment, which would undo a later edit.
pub fn check_segments_have_bases(state: &State, record: &ChangeRecord) -> Result<(), Status> {
    for step in record
        .request
        .iter()
        .flat_map(|request| &request.operations)
    {
        if let Some(Operation::SetSegment(set)) = &step.request
            && let (None, Some(segment)) = (&set.base, &set.segment)
            && let Some(pin) = record.pins.get(&segment.name)
            && *pin != state.pin(&segment.name)
        {
            let cause =
                "the segment has changed, and this request would undo that; make the change again";
            return Err(refused(&segment.name, cause));
        }
    }
    Ok(())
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

/// The current flag with the edit of a stored request. `None` if the request does not say what it was an edit of.
fn carried_flag(
    state: &State,
    record: &ChangeRecord,
    set: &SetFlagRequest,
    name: &str,
) -> Result<Option<Flag>, String> {
    let environment = environment_of(name);
    let key = key_of(name);
    let Some(timeline) = Timeline::of(state, environment, key) else {
        return Ok(None);
    };

    // A request that was approved keeps its bases only in its schedules.
    let steps = Vec::from_iter(record.steps.iter().filter(|step| step.flag == key));
    if steps.is_empty() {
        let start = record
            .schedules
            .iter()
            .filter(|schedule| !featureops_state::changes::is_end(schedule))
            .filter_map(|schedule| state.schedule(environment, key_of(schedule)))
            .find(|schedule| schedule.flag == key && schedule.state() == Phase::Pending);
        return match start.and_then(|schedule| schedule.action) {
            Some(Action::Change(change)) if change.base.is_some() => {
                timeline.merged(&change, false).map(Some)
            }
            _ => Ok(None),
        };
    }

    let Some(base) = steps.iter().find_map(|step| step.base.as_ref()) else {
        return Err(
            "it creates this flag, which someone else has created since; make the change again"
                .to_owned(),
        );
    };
    let edit = edit_of(set, base);
    let sides = Sides {
        base,
        edited: &edit.flag.unwrap_or_default(),
        current: &timeline.flag,
    };
    let merged = three_way::flag(sides, &edit.update_mask.unwrap_or_default().paths);
    three_way::refusal(&merged.conflicts)?;
    Ok(Some(merged.value))
}

/// Makes the writes of flags that a change has in common with its stored `record` apply to the flags as they are now.
pub fn carry_over(
    state: &State,
    record: &ChangeRecord,
    change: &mut ChangeRequest,
) -> Result<(), Status> {
    let stored = record
        .request
        .iter()
        .flat_map(|request| &request.operations);
    for step in &mut change.operations {
        if stored.clone().all(|known| known.request != step.request) {
            continue;
        }
        let Some(Operation::SetFlag(set)) = &mut step.request else {
            continue;
        };
        let name = set.flag.as_ref().map(|flag| flag.name.clone());
        let name = name.unwrap_or_default();
        let carried = carried_flag(state, record, set, &name);
        if let Some(flag) = carried.map_err(|cause| refused(&name, &cause))? {
            set.etag.clone_from(&flag.etag);
            set.flag = Some(definition::flag(flag));
        }
    }
    Ok(())
}
