//! Findings about attribution windows that a result does not cover.

use featureops_decision::finding::Finding;
use featureops_decision::inputs::has_phases;
use featureops_proto::internal::words::FindingId;
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment;
use featureops_state::{ExperimentView, State};

const DEFAULT_SECONDS: i64 = 7 * 86_400;

/// A metric of the experiment whose window has a fixed length.
pub struct Window {
    seconds: i64,
}

pub fn of(state: &State, environment: &str, view: &ExperimentView) -> Vec<Window> {
    let windows = view.metrics.iter().filter_map(|input| {
        let metric = state
            .metric(environment, &input.metric)
            .filter(|metric| !metric.whole_experiment_window)?;
        let seconds = Some(metric.attribution_window_seconds)
            .filter(|seconds| *seconds > 0)
            .unwrap_or(DEFAULT_SECONDS);
        Some(Window { seconds })
    });
    windows.collect()
}

/// For an experiment without phases, while its result can still change.
pub fn without_phases(view: &ExperimentView, windows: &[Window], now_ms: i64) -> Option<Finding> {
    if has_phases(&view.inputs) {
        return None;
    }

    let longest_ms = windows
        .iter()
        .map(|window| window.seconds * 1_000)
        .max()
        .unwrap_or(0);

    let is_open = view
        .experiment
        .end_time
        .is_some_and(|end| now_ms < unix_ms(&end).saturating_add(longest_ms));

    let text = match view.experiment.state() {
        experiment::State::Running | experiment::State::Paused | experiment::State::Tripped => {
            "Restart this experiment: stop it, and start a new one. An early release started it, so its result counts users \
             whose window is still open, and can favor a variant that only converts sooner. Until then guardrails act as \
             usual, and a person must approve new shares and a winner"
        }
        experiment::State::Stopped if is_open => {
            "An early release started this experiment, so events after its stop still count for each user's old variant \
             and can dilute the result. Rely on the result at the time of the stop"
        }
        _ => return None,
    };

    Some(Finding {
        id: FindingId::IncompleteWindows.as_str(),
        text: text.to_owned(),
        blocks: false,
        arm: None,
    })
}
