//! The segment behind a sample ratio mismatch, from the history or from the ledger's sample.

use featureops_decision::sample_ratio;
use featureops_decision::skew::skewed_segment;
use featureops_proto::v1::SkewedSegment;
use featureops_proto::{Collection, Name};
use featureops_state::{ExperimentView, State};

use crate::Automation;

pub(crate) fn has_mismatch(view: &ExperimentView) -> bool {
    sample_ratio::of_inputs(&view.inputs).is_some_and(|p_value| p_value < sample_ratio::ALPHA)
}

/// Among the declared dimensions. The sample does not know a user's weights, so they must never have changed.
pub(super) fn in_ledger(state: &State, view: &ExperimentView) -> Option<SkewedSegment> {
    let name = Name::parse(&view.experiment.name, Collection::Experiments).ok()?;
    (view.inputs.allocation_version <= 1 && has_mismatch(view)).then_some(())?;
    let users = state
        .sampled_units(name.environment, name.id)
        .map(|(_, values, stay)| (0, stay.arm, values));
    skewed_segment(
        users,
        &view.experiment.dimensions,
        std::slice::from_ref(&view.weights),
    )
}

/// Among the attributes that the history keeps, also if the whole sample matches the weights. It reads files, and so blocks its thread.
pub(crate) fn in_history(
    automation: &Automation,
    state: &State,
    view: &ExperimentView,
) -> Option<SkewedSegment> {
    let experiment = &view.experiment;
    let key = automation.unit_key.get()?;
    let sample = automation
        .history
        .sample((state, key), experiment, &experiment.primary_metric, &[])
        .ok()?;

    let runs = &view.inputs.optimizer.as_ref()?.result.as_ref()?.runs;
    let weights: Vec<Vec<u32>> = runs
        .iter()
        .map(|run| run.weights_basis_points.clone())
        .collect();

    let users = sample
        .users
        .iter()
        .map(|user| (user.cohort, user.arm, user.values.as_slice()));

    skewed_segment(users, &sample.dimensions, &weights)
}
