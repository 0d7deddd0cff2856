//! Keeps the sums that judge each experiment up to date with the event history.
//!
//! Everyone reads results from the replicated sums, so all nodes and surfaces agree. The leader refreshes them within a
//! quarter of a core. A request refreshes them first if it must see every acknowledged event, or if that is cheap.

mod corrections;
mod learner;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_core::store;
use featureops_decision::result::past::piled_text;
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{HistorySums, Metric};
use featureops_state::State;
use featureops_state::results::JudgedPhase;
use featureops_state::store::put_record;
use featureops_text::internal::hints;
pub(crate) use learner::task;

use crate::Automation;

/// The most bytes of history that are scanned to answer a status request.
const CHEAP_BYTES: u64 = 32 << 20;
const CHEAP_FILES: usize = 1_000;
/// How far before an experiment's start the history is read, for users' past behavior and for late events.
const LOOK_BACK_MS: i64 = 17 * 86_400_000;
/// How long a status request waits for other queries of the history to finish.
const TURN_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest time that a status request waits for up-to-date sums. It then shows the stored sums, so that the caller
/// gets an answer before its own timeout.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The ids of the warnings on a result that are also printed after a file of events is uploaded.
pub(crate) const ABOUT_LOADS: [&str; 4] = [
    FindingId::SkippedLoad.as_str(),
    FindingId::MissingColumn.as_str(),
    FindingId::UnsettledRows.as_str(),
    FindingId::ShortLoadPeriod.as_str(),
];

/// Why an experiment's sums are refreshed from the history, which decides how much work is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Someone asks for the experiment's status. The history is read only if it has new events, and only if it is small
    /// enough to read quickly.
    Status,
    /// The periodic refresh. It scans the history if something has changed, however large that scan is.
    Routine,
    /// Someone asks for a full analysis. The history is always read, and is also searched for groups of users in which
    /// the effect differs.
    Analysis,
    /// An automatic decision to ship or roll back follows, so the sums are stored even if they are unchanged.
    Decision,
}

fn stored(state: &State, phase: &JudgedPhase) -> Option<HistorySums> {
    state
        .stored(&phase.environment, &phase.id())
        .map(|stored| stored.value)
}

/// Whether the experiment's sums are final. Only uploading a file that replaces earlier events could still change them.
fn is_finished(state: &State, phase: &JudgedPhase, sums: &HistorySums) -> bool {
    !sums.gap.is_empty()
        || (sums.is_final
            && phase.followed_until_ms.is_none_or(|ms| sums.time_ms > ms)
            && !corrections::has_unread_rows(state, phase, sums))
}

/// Whether an ended experiment's sums include all events up to its end, so that its summary can be written.
pub(crate) fn is_settled(
    state: &State,
    environment: &str,
    experiment: &str,
    is_final: bool,
) -> bool {
    state
        .judged_phases(environment, experiment)
        .iter()
        .all(|phase| {
            stored(state, phase).is_some_and(|sums| {
                let has_seen_end = sums.position >= phase.closed_position;
                sums.is_final || !sums.gap.is_empty() || (has_seen_end && !is_final)
            })
        })
}

fn is_cheap(state: &State, phases: &[JudgedPhase]) -> bool {
    let since_ms = phases
        .iter()
        .map(|phase| phase.start_ms - LOOK_BACK_MS)
        .min()
        .unwrap_or(0);
    let mut bytes = 0;
    crate::history::parts(state)
        .filter(|part| part.last_ms >= since_ms)
        .enumerate()
        .all(|(count, part)| {
            bytes += part.files.values().sum::<u64>();
            bytes <= CHEAP_BYTES && count < CHEAP_FILES
        })
}

/// Reads the event history once, computes the sums of each of these experiment phases, and stores them.
async fn refresh(
    automation: &Arc<Automation>,
    phases: Vec<JudgedPhase>,
    need: Need,
    is_small: bool,
) {
    let turn = supervisor::idle(Arc::clone(&automation.history.queries).acquire_owned());
    let _turn = match need {
        Need::Status => match tokio::time::timeout(TURN_TIMEOUT, turn).await {
            Ok(turn) => turn,
            Err(_) => return,
        },
        _ => turn.await,
    };

    let shared = Arc::clone(automation);
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let work = Box::new(move || {
        let state = shared.replica.copy();
        drop(sender.send((scan::read(&shared, &state, phases, need), _turn)));
    });

    let compute = &automation.compute;
    supervisor::idle(if is_small {
        compute.run(work)
    } else {
        compute.train(work)
    })
    .await;

    // The turn lasts until the sums are stored, so that the next request finds them.
    let Ok((found, _turn)) = receiver.await else {
        return;
    };
    for (phase, sums) in found {
        let command = put_record(&phase.environment, &phase.id(), &sums, "");
        if let Err(error) = Box::pin(store::propose(&automation.replica, "results", command)).await
        {
            tracing::debug!(experiment = phase.experiment, %error, "sums not stored");
        }
    }
}

async fn refresh_experiment(automation: &Arc<Automation>, environment: &str, id: &str, need: Need) {
    let (phases, is_small) = automation.replica.read(|state| {
        let mut phases = state.judged_phases(environment, id);
        phases.retain(|phase| scan::is_due(state, phase, need));
        let is_small = !phases.is_empty() && is_cheap(state, &phases);
        (phases, is_small)
    });
    if !phases.is_empty()
        && (is_small || need != Need::Status)
        && automation.accepts_writes().is_ok()
    {
        Box::pin(refresh(automation, phases, need, is_small)).await;
    }
}

/// Brings an experiment's result up to date, if that is cheap.
pub async fn freshen(automation: &Arc<Automation>, environment: &str, id: &str) {
    // A node without a majority cannot store sums, and still answers.
    let refreshed = refresh_experiment(automation, environment, id, Need::Status);
    let _ = tokio::time::timeout(STATUS_TIMEOUT, refreshed).await;
}

/// The warnings to print after a file of events is uploaded, such as a gap in its dates.
/// They come from the running experiments that read those events.
pub async fn load_warnings(
    automation: &Arc<Automation>,
    environment: &str,
    events: &[String],
) -> Vec<String> {
    let readers = |state: &State| {
        let is_loaded = |metric: &Metric| events.iter().any(|event| event == metric.event_name());
        let reads = |phase: &JudgedPhase| {
            let metrics = state
                .result_inputs(phase.number, phase.generation)
                .into_iter()
                .flat_map(|inputs| inputs.metrics);

            metrics
                .filter_map(|result_metric| state.metric(environment, &result_metric.metric))
                .any(|metric| is_loaded(&metric))
        };

        let mut phases = state.open_judged_phases();
        phases.retain(|phase| {
            phase.environment == environment && phase.closed_ms == 0 && reads(phase)
        });
        phases
    };

    let (phases, is_small) = automation.replica.read(|state| {
        let phases = readers(state);
        let is_small = !phases.is_empty() && is_cheap(state, &phases);
        (phases, is_small)
    });

    if is_small {
        let refreshed = Box::pin(refresh(automation, phases.clone(), Need::Status, true));
        let _ = tokio::time::timeout(STATUS_TIMEOUT, refreshed).await;
    }

    automation.replica.read(|state| {
        let warning = |phase: &JudgedPhase| {
            let sums = stored(state, phase)
                .filter(|sums| sums.sequence >= state.history_sequence() || is_small)?;
            let piled = sums
                .metrics
                .iter()
                .map(|metric| metric.piled_events)
                .max()
                .filter(|piled_events| *piled_events > 0)?;

            Some(format!(
                "in the experiment '{}', {}",
                phase.experiment,
                hints::note("events_before_exposure", &piled_text(piled))
            ))
        };

        let mut warnings = Vec::from_iter(phases.iter().find_map(warning));
        for phase in phases.iter().filter(|_| is_small) {
            let result =
                crate::insights::result(state, environment, &phase.experiment).unwrap_or_default();
            let about_loads = result
                .warnings
                .iter()
                .filter(|warning| ABOUT_LOADS.contains(&warning.id.as_str()));

            warnings.extend(about_loads.map(|warning| {
                format!(
                    "experiment '{}': {}",
                    phase.experiment,
                    hints::note(&warning.id, &warning.text)
                )
            }));
        }

        warnings
    })
}

/// Brings an experiment's sums up to date for a full analysis. Returns whether they now include every event that this
/// node has applied.
pub async fn refresh_for_analysis(
    automation: &Arc<Automation>,
    environment: &str,
    id: &str,
) -> bool {
    let sequence = automation.replica.read(State::history_sequence);
    refresh_experiment(automation, environment, id, Need::Analysis).await;
    automation.replica.read(|state| {
        let is_read = |phase: &JudgedPhase| {
            stored(state, phase).is_some_and(|sums| {
                sums.sequence >= sequence || sums.is_final || !sums.gap.is_empty()
            })
        };
        state.judged_phases(environment, id).iter().all(is_read)
    })
}

/// Brings an experiment's sums up to date for a query. It does nothing if they already include every applied event.
pub(crate) async fn refresh_for_query(automation: &Arc<Automation>, environment: &str, id: &str) {
    refresh_experiment(automation, environment, id, Need::Routine).await;
}

/// Refreshes a result just before an automatic decision on it.
pub(crate) async fn refresh_for_decision(
    automation: &Arc<Automation>,
    environment: &str,
    id: &str,
) {
    refresh_experiment(automation, environment, id, Need::Decision).await;
}
