//! Builds decision records. Every deciding field of a `Decision` is a pure function of its inputs.
//!
//! Numbers are named, each sentence lists the numbers it cites, and replay compares the bytes of both. The
//! owner fills in the remaining fields (status, sequence, principal, time, inverse).

use featureops_proto::v1;

use crate::beliefs::Beliefs;
use crate::best::{Posterior, largest};
use crate::confidence::{interval, planned_for_pair};
use crate::drift::NOTABLE_DRIFT;
use crate::error::InputError;
use crate::estimator::ledger::means;
use crate::inputs::{has_phases, variant};
use crate::means::Adjusted;
use crate::moments::metric_of;
use crate::number::number;
use crate::weights::WHOLE;

/// The version of the decisions' mathematics. Any change of a recorded number's bits is a new version.
pub const ENGINE: &str = "featureops-decision/3";
/// The error of the intervals that a reallocation records, over all arms.
const INTERVAL_ALPHA: f64 = 0.05;

/// What a bandit wants to serve.
#[derive(Debug, Clone, PartialEq)]
pub struct Allocation {
    /// P(best) per arm.
    pub p_best: Vec<f64>,
    /// The posterior of each arm's mean.
    pub posteriors: Vec<Posterior>,
    /// P(best) as weights, before sharpening, exploration and bounds.
    pub unbounded: Vec<u32>,
    /// The proposed weights, which sum to 10,000 and satisfy the bounds.
    pub weights: Vec<u32>,
    /// Basis points that would change arm.
    pub moved: u32,
}

pub(crate) fn common(inputs: &v1::DecisionInputs) -> v1::Decision {
    v1::Decision {
        generation: inputs.generation,
        engine: ENGINE.to_owned(),
        inputs: Some(inputs.clone()),
        ..v1::Decision::default()
    }
}

/// Completes the record of anything but protection. In an experiment without phases, a person must approve it.
pub(crate) fn growth(inputs: &v1::DecisionInputs, mut decision: v1::Decision) -> v1::Decision {
    if !has_phases(inputs) {
        let text = "This experiment counts users who have not had time to convert, so a person decides. \
                    Stop it and start a new one for automatic decisions.";
        decision.narrative.push(sentence(text.to_owned(), &[]));
        decision.needs_approval = true;
    }
    decision
}

pub(crate) fn sentence(text: String, numbers: &[&str]) -> v1::Sentence {
    v1::Sentence {
        text,
        numbers: numbers.iter().map(|name| (*name).to_owned()).collect(),
    }
}

fn share(alpha: f64, inputs: &v1::DecisionInputs) -> f64 {
    alpha / inputs.arms.len().saturating_sub(1).max(1) as f64
}

/// Units, and every arm's contrast against control under the primary metric.
fn contrasts(
    inputs: &v1::DecisionInputs,
    adjusted: Option<&Adjusted>,
    alpha: f64,
    numbers: &mut Vec<v1::Number>,
) {
    let Some(adjusted) = adjusted else { return };
    numbers.push(number("strata", adjusted.strata as f64));
    let planned = planned_for_pair(inputs.planned_units, inputs.arms.len());
    for (arm, (input, adjusted_arm)) in inputs.arms.iter().zip(&adjusted.arms).enumerate() {
        let variant = &input.variant;
        numbers.push(number(format!("units.{variant}"), adjusted_arm.units));
        if let Some(contrast) = adjusted.contrast(arm) {
            let interval = interval(&contrast, planned, share(alpha, inputs));
            numbers.push(number(format!("difference.{variant}"), contrast.difference));
            numbers.push(number(
                format!("standard_error.{variant}"),
                contrast.standard_error(),
            ));

            numbers.push(number(format!("lower.{variant}"), interval.lower));
            numbers.push(number(format!("upper.{variant}"), interval.upper));
            numbers.push(number(
                format!("effective_units.{variant}"),
                contrast.effective_units,
            ));

            numbers.push(number(
                format!("information.{variant}"),
                1.0 / contrast.variance,
            ));
        }
    }
}

/// The units and contrasts of the primary metric in the ledger.
pub(crate) fn primary_contrasts(
    inputs: &v1::DecisionInputs,
    numbers: &mut Vec<v1::Number>,
) -> Result<(), InputError> {
    let adjusted = means(inputs, metric_of(inputs, v1::Role::Primary)?)?;
    contrasts(inputs, adjusted.as_ref(), INTERVAL_ALPHA, numbers);
    Ok(())
}

/// The record of a reallocation, without its policy.
pub(crate) fn reallocation(
    inputs: &v1::DecisionInputs,
    allocation: &Allocation,
) -> Result<v1::Decision, InputError> {
    let mut statistics = Vec::new();
    let mut narrative = Vec::new();
    for ((arm, p_best), posterior) in inputs
        .arms
        .iter()
        .zip(&allocation.p_best)
        .zip(&allocation.posteriors)
    {
        let values = [
            ("p_best", *p_best),
            ("mean", posterior.mean()),
            ("sd", posterior.sd()),
        ];

        statistics
            .extend(values.map(|(name, value)| number(format!("{name}.{}", arm.variant), value)));
    }

    primary_contrasts(inputs, &mut statistics)?;
    statistics.push(number(
        "traffic_moved_basis_points",
        f64::from(allocation.moved),
    ));

    let primary = metric_of(inputs, v1::Role::Primary)?;
    let leader = largest(allocation.p_best.iter().copied());
    if let Some(chance) = allocation.p_best.get(leader) {
        let name = variant(inputs, leader);
        let best = if primary.lower_is_better {
            "lowest"
        } else {
            "highest"
        };

        let chance = if *chance > 0.99 {
            "over 99%".to_owned()
        } else {
            format!("{:.0}%", 100.0 * chance)
        };

        let text = format!(
            "The probability that '{name}' has the {best} {} is {chance}.",
            primary.metric
        );

        narrative.push(sentence(text, &[&format!("p_best.{name}")]));
    }

    let text = format!(
        "{} of new users get another variant than they would have.",
        featureops_proto::internal::number::share(allocation.moved)
    );

    narrative.push(sentence(text, &["traffic_moved_basis_points"]));
    let value = |weights: &[u32]| {
        let parts = weights
            .iter()
            .zip(&allocation.posteriors)
            .map(|(weight, posterior)| f64::from(*weight) * posterior.mean());

        parts.sum::<f64>() / f64::from(WHOLE)
    };

    let before = value(&inputs.weights);
    let after = value(&allocation.weights);
    let alternative = |weights: &[u32], reason: &str| v1::Alternative {
        weights: weights.to_vec(),
        reason: reason.to_owned(),
    };

    Ok(v1::Decision {
        action: v1::decision::Action::Reallocate as i32,
        weights_before: inputs.weights.clone(),
        weights_after: allocation.weights.clone(),
        statistics,
        thresholds: vec![number("interval_alpha", share(INTERVAL_ALPHA, inputs))],
        alternatives: vec![
            alternative(
                &allocation.unbounded,
                "each variant's probability of being best, before exploration and bounds",
            ),
            alternative(&inputs.weights, "keep the current weights"),
        ],
        expected_effect: (before != 0.0)
            .then(|| number("expected_effect", (after - before) / before.abs())),
        traffic_moved_basis_points: allocation.moved,
        narrative,
        reason: "probability of being best changed".to_owned(),
        ..common(inputs)
    })
}

/// States that a bandit follows recent users, and may therefore depart from the result, which counts all of them.
pub(crate) fn state_drift(beliefs: &Beliefs, decision: &mut v1::Decision) {
    if beliefs.drift >= NOTABLE_DRIFT {
        let text = format!(
            "Recent users favor another variant than earlier ones did (drift), so they alone decide {:.0}% of this \
             probability. The result counts all users, and can differ.",
            100.0 * beliefs.drift
        );
        decision
            .statistics
            .push(number("drift_weight", beliefs.drift));
        decision.narrative.push(sentence(text, &["drift_weight"]));
    }
}
