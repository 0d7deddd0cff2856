//! `removal/1`: takes a variant that breaches a guardrail out of the autopilot, while the others keep their evidence.
//!
//! Its users get control's variant at once. The last treatment is never removed; the flag trips instead.

use featureops_proto::v1;

use super::evidence::Evidence;
use super::{bandit, trip};
use crate::error::InputError;
use crate::inputs::{is_direct_autopilot, is_dropped, is_left_out, treatments, variant};
use crate::records::sentence;
use crate::result::assess;

/// Name and version in the records.
pub(crate) const POLICY: &str = "removal/1";

/// A decision that takes a harmful variant out of the autopilot, if the others can go on.
pub(crate) fn decide(inputs: &v1::DecisionInputs) -> Result<Option<v1::Decision>, InputError> {
    if !is_direct_autopilot(inputs) {
        return Ok(None);
    }
    let assessment = &assess(inputs)?;
    let trip = trip::decide(inputs, &assessment.harms).filter(|trip| !trip.needs_approval);
    let (Some(trip), Some(evidence)) = (trip, Evidence::of(inputs, assessment)) else {
        return Ok(None);
    };
    let can_go_on = |arm: usize| {
        !(is_left_out(inputs, arm)
            || assessment
                .harms
                .iter()
                .any(|harm| harm.arm == arm && harm.trips()))
    };

    let harmful = treatments(inputs).find(|arm| variant(inputs, *arm) == trip.variant);
    let Some(harmful) = harmful else {
        return Ok(None);
    };
    if !treatments(inputs).any(can_go_on) {
        return Ok(None);
    }

    let mut state = evidence.state.clone();
    state.removed_arms.push(harmful as u32);
    if !is_dropped(inputs, harmful) {
        state.dropped_arms.push(harmful as u32);
    }
    let mut proposal = evidence.unchanged(format!("remove {}: {}", trip.variant, trip.reason));
    let freed = proposal.shares.get_mut(harmful).map_or(0.0, std::mem::take);
    if let Some(control) = proposal.shares.first_mut() {
        *control += freed;
    }
    let weights = bandit::bounded(inputs, assessment, &proposal.shares)?;
    let decision = evidence.record(POLICY, proposal, weights, state)?;
    let mut narrative = trip.narrative;
    narrative.push(sentence(
        format!(
            "The users of '{}' now get control, and the other variants go on.",
            trip.variant
        ),
        &[],
    ));

    Ok(Some(v1::Decision {
        narrative,
        statistics: trip.statistics,
        thresholds: trip.thresholds,
        ..decision
    }))
}
