//! The leader's task that refreshes results unasked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::{self, Task};
use featureops_decision::policies::promotion::awaits_fresh_sums;
use featureops_proto::v1::ReplacedRows;
use featureops_state::State;
use featureops_state::results::JudgedPhase;

use super::{Need, is_cheap, is_finished, refresh, scan, stored};
use crate::Automation;

const INTERVAL: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_secs(60);
const DEADLINE: Duration = Duration::from_secs(300);
/// A phase is refreshed every hundredth of its age, within these bounds.
const PERIOD_MS: (i64, i64) = (2_000, 15 * 60_000);
/// Scans take one in so many seconds of a core.
const BUDGET_DIVISOR: u64 = 4;
/// The longest rest, whatever a scan cost.
const REST_MS: u64 = 45 * 60_000;
/// A scan uses at most so many threads, and leaves one core free.
const SCAN_THREADS: usize = 8;

pub(crate) fn task(automation: &Arc<Automation>) -> Task {
    Task::with("results", automation, run).deadline(DEADLINE)
}

#[derive(Default)]
struct Due {
    /// A promotion or a summary waits for these.
    urgent: Vec<JudgedPhase>,
    /// Empty unless one of them is due. The others are half due, and share its scan.
    routine: Vec<JudgedPhase>,
}

/// `finished` remembers the phases that need no further scan, so that their sums are not decoded again.
fn due(state: &State, finished: &mut BTreeSet<(u32, u32)>, may_scan: bool) -> Due {
    let now_ms = state.log_time_ms();
    let mut found = Due::default();
    let mut is_any_due = false;
    let phases = state.open_judged_phases();
    let open: BTreeSet<(u32, u32)> = phases
        .iter()
        .map(|phase| (phase.number, phase.generation))
        .collect();

    finished.retain(|phase_key| open.contains(phase_key));
    for phase in phases {
        let id = (phase.number, phase.generation);
        if finished.contains(&id) {
            continue;
        }
        let (stored_ms, stored_position) = state.sums_stored_at(&phase).unwrap_or((0, 0));
        let promotes = || {
            let view = state.experiment_view(&phase.environment, &phase.experiment);
            view.is_some_and(|view| awaits_fresh_sums(&view.inputs))
        };

        let has_just_ended = stored_position < phase.closed_position
            || phase
                .open_until_ms
                .is_some_and(|ms| stored_ms <= ms && ms < now_ms);

        let period_ms = ((now_ms - phase.start_ms) / 100).clamp(PERIOD_MS.0, PERIOD_MS.1);
        let age_ms = now_ms - stored_ms;
        let is_urgent = has_just_ended || (phase.is_confirming && promotes());
        if !(is_urgent || (may_scan && 2 * age_ms >= period_ms)) {
            continue;
        }
        let sums = stored(state, &phase);
        let is_urgent = is_urgent
            || sums
                .as_ref()
                .is_some_and(|sums| sums.position < phase.closed_position);

        if sums.is_some_and(|sums| is_finished(state, &phase, &sums)) {
            finished.insert(id);
        } else if is_urgent {
            found.urgent.push(phase);
        } else if scan::is_due(state, &phase, Need::Routine) {
            is_any_due |= age_ms >= period_ms;
            found.routine.push(phase);
        }
    }

    found.routine.retain(|_| is_any_due);
    found
}

async fn run(automation: Arc<Automation>) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = cores.saturating_sub(1).clamp(1, SCAN_THREADS) as u64;
    let mut finished = BTreeSet::new();
    let mut rest_until_ms = 0;
    let mut last_replacement = 0;
    loop {
        supervisor::sleep(INTERVAL).await;
        if !automation.replica.health().leads || automation.accepts_writes().is_err() {
            continue;
        }
        let replacement = automation
            .replica
            .read(|state| state.stored_revision::<ReplacedRows>().1);
        if std::mem::replace(&mut last_replacement, replacement) != replacement {
            finished.clear();
        }
        let start_ms = automation.clock.monotonic_ms();
        let Due { urgent, routine } = automation
            .replica
            .read(|state| due(state, &mut finished, start_ms >= rest_until_ms));
        let (phases, need) = if urgent.is_empty() {
            (routine, Need::Routine)
        } else {
            (urgent, Need::Decision)
        };

        if phases.is_empty() {
            continue;
        }

        // At a low priority, even a small scan could keep requests waiting on a busy machine.
        let is_small = automation.replica.read(|state| is_cheap(state, &phases));

        // The node's clock can be fast-forwarded, as in the demo, and skipped time is no cost of the scan.
        let started = tokio::time::Instant::now();
        Box::pin(refresh(&automation, phases, need, is_small)).await;
        let cost_ms = (started.elapsed().as_millis() as u64).saturating_mul(threads);
        let rested_ms = rest_until_ms
            .max(start_ms)
            .saturating_add(cost_ms.saturating_mul(BUDGET_DIVISOR));
        rest_until_ms = rested_ms.min(start_ms + REST_MS);

        // Urgent scans do not wait for the budget, but leave time for queries.
        supervisor::sleep(Duration::from_millis(cost_ms / threads).min(PAUSE)).await;
    }
}
