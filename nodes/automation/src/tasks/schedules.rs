//! Schedules made so: the leader's node looks after each tick for those whose time has come, and proposes them.
//!
//! ```text
//!   tick applied ─> bell ─> due, in no freeze window ─> fields over the flag as it stands ─> compiled ─> ExecuteSchedule
//!                                                                        └─ cannot be ──────────────────> ... with why
//! ```
//!
//! What is true stays in the log: the state machine executes each once, not before its time, in its author's name. A proposal
//! that came to nothing, or of which nobody knows, is looked at again with the next tick.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::idle;
use featureops_core::access::caller;
use featureops_core::replication::replica::Replica;
use featureops_core::targeting::timeline::{Outcome, Timeline};
use featureops_proto::log::{ExecuteSchedule, entry, reply};
use featureops_proto::v1::Schedule;
use featureops_proto::v1::schedule::Action;
use featureops_proto::{Collection, Name, timestamp};
use featureops_state::{Effect, State};
use featureops_text::span::moment_text;
use tokio::sync::Notify;

/// Schedules looked at in one go.
const DUE_MAX: usize = 64;
/// How often it looks without a bell: a leader that changed rings none.
const LOOK: Duration = Duration::from_secs(5);

/// Rung by apply.
#[derive(Default)]
pub struct Bell(Notify);

impl Bell {
    /// Hears what was applied. Called by apply: never waits.
    pub fn note(&self, state: &State, effects: &[Effect]) {
        let ticked = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Ticked { .. }));
        if ticked && state.is_schedule_due() {
            self.0.notify_one();
        }
    }
}

/// Executes until it is dropped.
pub async fn run(replica: Replica, bell: Arc<Bell>) {
    loop {
        if replica.health().leads {
            // One after the other: of two for one flag the second rests on what the first has made.
            let due = replica.read(|state| state.due_schedules(usize::MAX));

            // A change waits as a whole while one of its parts must.
            let ready = due.iter().filter_map(|schedule| {
                let names = replica.read(|state| state.schedules_together(&schedule.name));
                let rest: Option<Vec<_>> = names
                    .iter()
                    .map(|name| due.iter().find(|due_schedule| due_schedule.name == *name))
                    .collect();

                rest.filter(|rest| {
                    rest.iter()
                        .all(|other_schedule| other_schedule.name > schedule.name)
                })
                .map(|rest| (schedule, rest))
            });

            let ready: Vec<_> = ready.take(DUE_MAX).collect();
            for (schedule, rest) in ready {
                execute(&replica, schedule, &rest).await;
            }
        }

        let _ = idle(tokio::time::timeout(LOOK, bell.0.notified())).await;
    }
}

async fn execute(replica: &Replica, schedule: &Schedule, rest: &[&Schedule]) {
    let together = rest
        .iter()
        .map(|other_schedule| merged(replica, other_schedule))
        .collect();

    let command = entry::Command::ExecuteSchedule(ExecuteSchedule {
        together,
        ..merged(replica, schedule)
    });

    let entry = caller::entry(caller::system("schedule"), command);
    match replica.propose(&entry).await {
        Ok((_, reply)) => {
            if let Some(reply::Result::Refusal(refusal)) = reply.result {
                let name = &schedule.name;
                let code = refusal.code;
                let message = refusal.message;
                tracing::info!(name, code, message, "schedule not executed yet");
            }
        }
        Err(failure) => {
            tracing::debug!(name = schedule.name, ?failure, "schedule not executed yet")
        }
    }
}

/// What the schedule makes of the flag as it stands, or why it fails.
fn merged(replica: &Replica, schedule: &Schedule) -> ExecuteSchedule {
    let name = schedule.name.clone();
    let failed = |failure: String| ExecuteSchedule {
        name: name.clone(),
        failure,
        ..ExecuteSchedule::default()
    };

    let Ok(parsed) = Name::parse(&schedule.name, Collection::Schedules) else {
        return failed("its name is malformed".to_owned());
    };
    let (timeline, environment) = replica.read(|state| {
        (
            Timeline::of(state, parsed.environment, &schedule.flag),
            state.environment(parsed.environment),
        )
    });

    let Some(timeline) = timeline else {
        return failed(format!("flag {} no longer exists", schedule.flag));
    };
    let held = &timeline.flag;

    // A schedule that ran just before may have revised this one.
    let schedule = timeline
        .pending
        .iter()
        .find(|pending| pending.name == name)
        .unwrap_or(schedule);

    let etag = held.etag.clone();
    let environment_etag = environment.etag.clone();

    // Also a failure rests on the flag and the environment as they stand.
    let empty = || ExecuteSchedule {
        name: name.clone(),
        etag: etag.clone(),
        environment_etag: environment_etag.clone(),
        ..ExecuteSchedule::default()
    };

    // What the state machine refuses of an archived flag it says itself.
    if held.archived || !matches!(schedule.action, Some(Action::Change(_))) {
        return empty();
    }
    if let Some(later) =
        replica.read(|state| state.overtaking_schedule(parsed.environment, parsed.id))
    {
        return ExecuteSchedule {
            failure: format!("the later schedule {later} ran while this one waited"),
            ..empty()
        };
    }

    if let Some(end_ms) = replica.read(|state| state.missed_end_ms(parsed.environment, parsed.id)) {
        let end = moment_text(Some(&timestamp(end_ms)));
        return ExecuteSchedule {
            failure: format!("it could not start before its end at {end}"),
            ..empty()
        };
    }

    if let Some(reason) = crate::tasks::precondition::violation(schedule, held) {
        return ExecuteSchedule {
            failure: reason.to_owned(),
            ..empty()
        };
    }

    let Outcome {
        flag,
        revised,
        remark,
        ..
    } = match timeline.outcome(schedule) {
        Ok(outcome) => outcome,
        Err(failure) => return ExecuteSchedule { failure, ..empty() },
    };

    match featureops_evaluation::check(&flag, &environment) {
        Ok(()) => ExecuteSchedule {
            flag: Some(flag),
            revised,
            // Beside a flag, it names only the items that could not be merged.
            failure: remark,
            ..empty()
        },
        Err(error) => ExecuteSchedule {
            failure: error.to_string(),
            ..empty()
        },
    }
}
