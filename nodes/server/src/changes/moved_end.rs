//! Moves the end of a running timed change when a request repeats that change with another end time.
//!
//! A move cancels the end and schedules the same one again. It therefore needs the rights and approvals of both.

use featureops_core::plan::{Base, Current, Source, Wanted, plan};
use featureops_core::refusal;
use featureops_core::targeting::share::{ALL, same_conditions};
use featureops_proto::internal::flag::differing;
use featureops_proto::internal::targeting::edits;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::{Edit, Share};
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{ChangeRequest, ChangeReview, Flag, Schedule, ScheduledChange};
use featureops_state::State;
use featureops_text::conflict::listed;
use featureops_text::format::key_of;
use featureops_text::internal::timed::running_ends;
use featureops_text::words;
use prost_types::Timestamp;
use tonic::Status;

use super::merges::after_schedule;

/// The ends of a flag that a request could move.
pub fn candidates(
    state: &State,
    change: &ChangeRequest,
    environment: &str,
    key: &str,
) -> Vec<Schedule> {
    if change.apply_time.is_some() {
        return Vec::new();
    }
    running_ends(state.pending_schedules(environment, key))
}

/// Whether the request itself cancels this end, which is how it chooses among several.
pub fn is_named(change: &ChangeRequest, end: &Schedule) -> bool {
    change.operations.iter().any(
        |step| matches!(&step.request, Some(Operation::CancelSchedule(cancel)) if cancel.name == end.name),
    )
}

fn is_same_edit(one: &Edit, other: &Edit) -> bool {
    let served = |share: &Share| Share {
        conditions: Vec::new(),
        basis_points: share.basis_points.or(Some(ALL)),
        ..share.clone()
    };
    match (one, other) {
        (Edit::TurnOn(one), Edit::TurnOn(other)) => {
            same_conditions(&one.conditions, &other.conditions) && served(one) == served(other)
        }
        (Edit::TurnOff(one), Edit::TurnOff(other)) => {
            same_conditions(&one.conditions, &other.conditions)
        }
        _ => one == other,
    }
}

/// The end of these very edits of who gets a flag, if there is exactly one.
pub fn of_same_intent(mut ends: Vec<Schedule>, repeated: &[Edit]) -> Option<Schedule> {
    ends.retain(|end| {
        end.intent.as_deref().is_some_and(|intent| {
            edits(intent).count() == repeated.len()
                && edits(intent)
                    .zip(repeated)
                    .all(|(one, other)| is_same_edit(one, other))
        })
    });
    ends.pop().filter(|_| ends.is_empty())
}

/// Whether the flag still has all values that the start of this end wrote.
fn still_holds(undo: &ScheduledChange, now: &Flag, current: &Current) -> bool {
    let (Some(earlier), Some(written), Some(mask)) = (&undo.flag, &undo.base, &undo.update_mask)
    else {
        return false;
    };
    let wanted = Wanted {
        flag: written,
        paths: Some(&mask.paths),
        source: Source::Exact,
    };
    plan(Base::Read(earlier), wanted, current)
        .is_ok_and(|again| differing(&again.write, now).is_empty())
}

/// The end of the edit that `write` repeats: after that end, `write` would bring back the flag as it is now.
pub fn of_same_write(
    mut ends: Vec<Schedule>,
    current: &Current,
    write: impl Fn(Flag) -> Option<Flag>,
) -> Result<Option<Schedule>, Status> {
    let Some(now) = &current.flag else {
        return Ok(None);
    };
    let is_as_now = |flag: &Flag| differing(flag, now).is_empty();
    ends.retain(|end| match (&end.intent, &end.action) {
        (None, Some(Action::Change(undo))) if still_holds(undo, now, current) => {
            let ended = after_schedule(now, undo, current).ok();
            let repeated = ended.filter(|ended| !is_as_now(ended)).and_then(&write);
            repeated.is_some_and(|flag| is_as_now(&flag))
        }
        _ => false,
    });
    only(ends)
}

/// Refuses to guess among several ends.
pub fn only(mut ends: Vec<Schedule>) -> Result<Option<Schedule>, Status> {
    if ends.len() <= 1 {
        return Ok(ends.pop());
    }
    let ids = Vec::from_iter(ends.iter().map(|end| key_of(&end.name)));
    let problem = format!(
        "fits several running edits, whose ends are {}; to move one of them, cancel only that end in the same request",
        listed(&ids, ", ")
    );
    Err(refusal::invalid("end_time", "", problem))
}

/// A copy of an end at another time, without a name yet.
pub fn at(end: &Schedule, time: Timestamp) -> Schedule {
    Schedule {
        flag: end.flag.clone(),
        time: Some(time),
        action: end.action.clone(),
        description: end.description.clone(),
        intent: end.intent.clone(),
        ..Schedule::default()
    }
}

/// The commands that are no part of a move, and a sentence for each move. `ends` are those that the request schedules.
pub fn split(
    state: &State,
    environment: &str,
    commands: &[Command],
    ends: &[&Schedule],
) -> (Vec<Command>, Vec<String>) {
    let sentence = |command: &Command| {
        let Command::CancelSchedule(cancel) = command else {
            return None;
        };
        let old = state.schedule(environment, key_of(&cancel.name))?;
        let new = ends
            .iter()
            .find(|new| new.time.is_some_and(|time| at(&old, time) == ***new))?;
        Some(format!(
            "Move the end of the timed change of {} from {} to {}.",
            old.flag,
            words::time(old.time.as_ref()),
            words::time(new.time.as_ref())
        ))
    };

    let mut others = Vec::new();
    let mut moves = Vec::new();
    for command in commands {
        match sentence(command) {
            Some(text) => moves.push(text),
            None => others.push(command.clone()),
        }
    }
    (others, moves)
}

/// Tells of the moves in a review. `is_all` says that the request does nothing else.
pub fn add_to(review: &mut ChangeReview, moves: &[String], is_all: bool) {
    if moves.is_empty() {
        return;
    }
    let rest = (!is_all).then_some(review.summary.clone());
    review.summary = Vec::from_iter(rest.into_iter().chain(moves.iter().cloned())).join(" ");

    let note = |text| format!("{text} It still returns to the values from before the first edit.");
    review.notes.extend(moves.iter().map(note));
}
