//! The steps of a flag that a kill switch or a prerequisite has held.
//!
//! The node may hold a step in doubt, and spaces late ones. So it says when each step ran, and the reference says what the
//! step did and whether it was allowed. A step that later ones have passed must leave the flag as if all had run in their order,
//! with people's edits between them.

use std::collections::BTreeSet;

use featureops_proto::unix_ms;
use featureops_proto::v1::Schedule;
use featureops_proto::v1::schedule::State;

use super::reference::Flag;

fn time_of(schedule: &Schedule) -> i64 {
    schedule.time.unwrap().seconds
}

/// What a person or CI did at a time, as the flag before and after it.
struct Edit {
    time: i64,
    read: Flag,
    written: Flag,
}

/// What has happened since a step ran ahead of one that still waits.
pub struct Passed {
    before: Flag,
    /// The times of the steps that count as run since.
    steps: BTreeSet<i64>,
    /// Oldest first.
    edits: Vec<Edit>,
}

impl Passed {
    fn new(flag: &Flag) -> Self {
        Self {
            before: Flag {
                failed: Vec::new(),
                ..flag.clone()
            },
            steps: BTreeSet::new(),
            edits: Vec::new(),
        }
    }

    fn is_ahead_of(&self, due: i64) -> bool {
        self.steps.last().is_some_and(|last| *last > due)
    }

    /// The flag after the steps and the edits in the order of their times.
    fn in_order(&self) -> Flag {
        let mut flag = self.before.clone();
        let mut edits = self.edits.iter().peekable();
        for due in &self.steps {
            while let Some(edit) = edits.next_if(|edit| edit.time < *due) {
                flag.edit_again(&edit.read, &edit.written);
            }
            if flag.steps().any(|step| step == *due) {
                flag.run(*due);
            }
        }

        for edit in edits {
            flag.edit_again(&edit.read, &edit.written);
        }
        flag
    }
}

/// Forgets what has happened once no step that was passed waits any more.
fn forget_if_caught_up(passed: &mut Option<Passed>, flag: &Flag) {
    passed.take_if(|since| flag.next_due().is_none_or(|due| !since.is_ahead_of(due)));
}

/// Keeps an edit for the step that was passed, if one still waits.
pub fn note_edit(passed: &mut Option<Passed>, read: Flag, written: &Flag, now: i64) {
    forget_if_caught_up(passed, written);
    if let Some(since) = passed {
        since.edits.push(Edit {
            time: now,
            read,
            written: written.clone(),
        });
    }
}

fn run(flag: &mut Flag, passed: &mut Option<Passed>, due: i64) {
    if flag.steps().any(|step| step < due) {
        passed.get_or_insert_with(|| Passed::new(flag));
    }
    let Some(since) = passed else {
        return flag.run(due);
    };

    since.steps.insert(due);
    if since.is_ahead_of(due) {
        flag.catch_up(due, since.in_order());
    } else {
        flag.run(due);
    }
}

/// An end that has run without its start, at `done_end`, still takes back the steps between the two.
fn miss(flag: &mut Flag, passed: &mut Option<Passed>, due: i64, done_end: Option<i64>) {
    if let Some(end) = done_end {
        let since = passed.get_or_insert_with(|| Passed::new(flag));
        since.steps.extend([due, end]);
    } else if let Some(since) = passed {
        since.before.miss(due);
    }
    flag.miss(due);
}

/// Takes the steps of `flag` that have finished among the node's `schedules`, in the node's order.
pub fn follow(
    flag: &mut Flag,
    passed: &mut Option<Passed>,
    schedules: &[Schedule],
    is_held: bool,
    now: i64,
) -> Result<(), String> {
    let mut finished: Vec<&Schedule> = schedules
        .iter()
        .filter(|schedule| matches!(schedule.state(), State::Done | State::Failed))
        .collect();
    finished.sort_by_key(|schedule| {
        (
            schedule.finish_time.as_ref().map(unix_ms),
            time_of(schedule),
        )
    });

    for schedule in &finished {
        let due = time_of(schedule);
        if flag.steps().all(|step| step != due) {
            continue;
        }

        let start = flag.starting(due);
        let has_missed_end = start
            .and_then(|change| change.end)
            .is_some_and(|end| end <= now);
        let is_overtaken = start.is_some()
            && finished
                .iter()
                .any(|other| other.state() == State::Done && time_of(other) > due);
        if schedule.state() == State::Failed && (has_missed_end || is_overtaken) {
            let done_end = start.and_then(|change| change.end).filter(|end| {
                let mut others = finished.iter();
                others.any(|other| other.state() == State::Done && time_of(other) == *end)
            });
            miss(flag, passed, due, done_end);
            continue;
        }

        let before = flag.table.clone();
        run(flag, passed, due);
        if is_held && flag.table.rises_from(&before) {
            return Err(format!(
                "the step at {due} has raised a share during a hold"
            ));
        }
    }

    forget_if_caught_up(passed, flag);

    let waiting_decrease = flag
        .waiting
        .iter()
        .find(|change| change.wish.percent == 0 && change.start.is_some_and(|start| start <= now));
    waiting_decrease.map_or(Ok(()), |change| {
        Err(format!("{} only turns users off, but it waits", change.id))
    })
}
