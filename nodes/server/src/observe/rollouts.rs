//! Counts the rollouts of all environments for `/metrics`, under fixed labels.

use featureops_guard::course::has_lost_share;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::unix_ms;
use featureops_proto::v1::Rollout;
use featureops_proto::v1::rollout::State as Phase;
use featureops_state::State;
use featureops_state::guards::past_rollouts::{rollback_ms, was_rolled_back};

const STATES: [&str; 6] = [
    "running",
    "paused",
    "waiting_for_person",
    "stepped_back",
    "overdue",
    "rolled_back",
];
const OUTCOMES: [&str; 3] = ["completed", "rolled_back", "cancelled"];
const RECENT_MS: i64 = 30 * DAY_MS;

/// Labels and counts to add up. Every label occurs, so that no series is ever absent.
pub(super) struct Counts {
    pub states: Vec<(&'static str, u64)>,
    pub outcomes: Vec<(&'static str, u64)>,
}

fn state_label(rollout: &Rollout) -> &'static str {
    match (rollout.state(), &rollout.course) {
        (Phase::RolledBack, _) => "rolled_back",
        (Phase::Paused, _) => "paused",
        (_, Some(course)) if course.is_overdue => "overdue",
        (_, Some(course)) if course.has_asked => "waiting_for_person",
        (_, Some(course)) if has_lost_share(course) => "stepped_back",
        _ => "running",
    }
}

pub(super) fn count(state: &State) -> Counts {
    let mut counts = Counts {
        states: STATES.map(|label| (label, 0)).into(),
        outcomes: OUTCOMES.map(|label| (label, 0)).into(),
    };
    let is_recent = |time_ms: Option<i64>| time_ms >= Some(state.log_time_ms() - RECENT_MS);

    for environment in state.environments_after("", usize::MAX) {
        for (_, rollout) in state.rollout_history(&environment, &|_| true).rollouts {
            if is_recent(rollback_ms(&rollout)) {
                counts.outcomes.push(("rolled_back", 1));
            }
            match rollout.end_time.as_ref().map(unix_ms) {
                None => counts.states.push((state_label(&rollout), 1)),
                end_ms if !is_recent(end_ms) => {}
                _ if rollout.state() == Phase::Completed => counts.outcomes.push(("completed", 1)),
                _ if !was_rolled_back(&rollout) => counts.outcomes.push(("cancelled", 1)),
                _ => {}
            }
        }
    }
    counts
}
