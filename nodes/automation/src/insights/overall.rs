//! What an experiment shows over all its phases. It is computed for each answer, and never stored.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    Experiment, ExperimentAnalysis, ExperimentResult, ExperimentStatus, MetricResult,
    OverallOutcome, PhaseResult,
};
use featureops_text::format::plural;
use featureops_text::internal::result::reading_text;
use featureops_text::results::fallback;

/// Sets a status' outcome. Call it last, because a finding can still change the result.
pub fn add_to_status(status: &mut ExperimentStatus) {
    let last = fallback::of_status(status);
    let earlier = &status.earlier_phases;
    let experiment = status.experiment.as_ref();
    let outcome = experiment.map(|experiment| of(experiment, &last, earlier, status.exposed_units));
    status.outcome = outcome;
}

/// Sets the outcome of an experiment's analysis. Call it last, because a finding can still change the result.
pub fn add_to_analysis(experiment: &Experiment, analysis: &mut ExperimentAnalysis) {
    let last = fallback::of_analysis(analysis);
    let in_ledger = analysis.arms.iter().map(|arm| arm.units).sum();
    let outcome = of(experiment, &last, &analysis.earlier_phases, in_ledger);
    analysis.outcome = Some(outcome);
}

/// The outcome of an experiment whose ledger has `in_ledger` users in the `last` phase.
#[must_use]
pub fn of(
    experiment: &Experiment,
    last: &ExperimentResult,
    earlier: &[PhaseResult],
    in_ledger: u64,
) -> OverallOutcome {
    // A ledger that was thinned holds fewer users than a result from the event history counts.
    let last_phase_users = in_ledger.max(last.enrolled_users);
    let mut outcome = OverallOutcome {
        users: last_phase_users,
        reading: last.reading,
        action: last.action.clone(),
        shipped_variant: experiment.shipped_variant.clone(),
        last_phase_users,
        ..OverallOutcome::default()
    };
    let Some(phase) = deciding_phase(last, earlier) else {
        return outcome;
    };

    let result = fallback::of_phase(phase).into_owned();
    let users: u64 = phase.arms.iter().map(|arm| arm.units).sum();
    outcome.earlier_phase = phase.number;
    outcome.earlier_text = format!(
        "The last phase has no comparison, so the experiment's result is that of phase {}, with {}: {}.",
        phase.number,
        plural(users, "user"),
        reading_text(result.reading())
    );

    // A ship ends the experiment. But a last phase that is blocked speaks against a ship.
    let mut variants = last.variants.iter();
    outcome.earlier_decides_ship = variants.all(|variant| variant.reading() != Reading::Blocked);

    if experiment.end_time.is_some() {
        outcome.earlier_decides = true;
        outcome.users = users;
        outcome.reading = result.reading;
        outcome.action.clone_from(&result.action);
    }
    outcome.earlier_result = Some(result);
    outcome
}

/// The latest of the `earlier` phases that compared its variants, if the `last` one did not.
/// The memory takes its effects from the same phase.
fn deciding_phase<'p>(
    last: &ExperimentResult,
    earlier: &'p [PhaseResult],
) -> Option<&'p PhaseResult> {
    if compares(last, &last.metrics) {
        return None;
    }
    earlier.iter().rev().find(|phase| {
        let result = fallback::of_phase(phase);
        compares(&result, result.metrics.get(..1).unwrap_or_default())
    })
}

/// Whether the result has a lift that can be trusted in one of these metrics.
fn compares(result: &ExperimentResult, metrics: &[MetricResult]) -> bool {
    let is_trusted = |variant: &str| {
        let mut all = result.variants.iter();
        all.any(|one| one.variant == variant && one.reading() != Reading::Blocked)
    };
    let mut cells = metrics.iter().flat_map(|metric| &metric.cells);
    cells.any(|cell| cell.lift.is_some() && is_trusted(&cell.variant))
}
