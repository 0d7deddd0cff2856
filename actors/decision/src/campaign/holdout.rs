//! The holdout arm of a campaign's round: the last arm, which serves the original variant at a fixed weight.

use featureops_proto::v1::DecisionInputs;

/// The index of the holdout arm, if there is one.
#[must_use]
pub fn arm(inputs: &DecisionInputs) -> Option<usize> {
    inputs.optimizer.as_ref().filter(|optimizer| optimizer.holdout)?;
    inputs.arms.len().checked_sub(1)
}

/// Gives the holdout its current weight again. Control makes up the difference.
pub fn keep(inputs: &DecisionInputs, weights: &mut [u32]) {
    if let Some(&fixed) = arm(inputs).and_then(|arm| inputs.weights.get(arm))
        && let [control, .., holdout] = weights
    {
        let both = control.saturating_add(*holdout);
        (*control, *holdout) = (both.saturating_sub(fixed), fixed.min(both));
    }
}
