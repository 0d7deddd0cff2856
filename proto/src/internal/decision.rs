//! What an experiment's owner and the state machine must agree on about a decision.

use crate::v1::decision::Action;
use crate::v1::{Decision, DecisionInputs};

/// The arms that a decision removes for harm, and that were not removed before.
#[must_use]
pub fn newly_removed_arms(inputs: &DecisionInputs, decision: &Decision) -> Vec<u32> {
    let optimizer = inputs.optimizer.as_ref();
    let before = optimizer.and_then(|optimizer| optimizer.policy_state.as_ref());
    decision
        .policy_state
        .iter()
        .flat_map(|state| &state.removed_arms)
        .copied()
        .filter(|arm| before.is_none_or(|before| !before.removed_arms.contains(arm)))
        .collect()
}

/// Whether a new split is a decrease, which no hold stops: it removes a harmful variant, or only the safe variant gains.
/// A new model may give any variant to any user.
#[must_use]
pub fn only_lowers(inputs: &DecisionInputs, decision: &Decision, safe_variant: &str) -> bool {
    let mut state = decision.policy_state.iter();
    if decision.action() != Action::Reallocate || state.any(|state| state.model.is_some()) {
        return false;
    }
    if !newly_removed_arms(inputs, decision).is_empty() {
        return true;
    }

    let changes = inputs.weights.iter().zip(&decision.weights_after);
    inputs.weights != decision.weights_after
        && inputs
            .arms
            .iter()
            .zip(changes)
            .all(|(arm, (before, after))| after <= before || arm.variant == safe_variant)
}

/// Whether new weights only take traffic from new variants: none gains, and at least one loses. The level "protect" applies such a
/// split without a person. `established` has a value for each arm, of which the first is control.
#[must_use]
pub fn takes_from_new_variants(established: &[bool], before: &[u32], after: &[u32]) -> bool {
    let arms = established.iter().zip(before.iter().zip(after)).skip(1);
    let mut has_loser = false;
    for (_, (before, after)) in arms.filter(|(is_established, _)| !**is_established) {
        if after > before {
            return false;
        }
        has_loser |= after < before;
    }
    has_loser
}
