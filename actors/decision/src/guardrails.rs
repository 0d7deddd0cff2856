//! Compares each guardrail's mean under each arm with control's.
//!
//! A ramp waits on these estimates, and `harms.rs` turns them into one of its tests for a trip.

use featureops_proto::v1;

use crate::confidence::{evidence, planned_for_pair};
use crate::error::InputError;
use crate::estimator::ledger::means;
use crate::inputs::LIMIT_BASIS_POINTS;
use crate::means::Contrast;

/// The error rate that the evidence is tuned for, over all looks, arms and guardrails.
const ALPHA: f64 = 0.05;

/// One arm under one guardrail.
#[derive(Debug, Clone, PartialEq)]
pub struct Judgement {
    /// Index of the arm.
    pub arm: usize,
    /// Its variant.
    pub variant: String,
    /// The guardrail's metric.
    pub metric: String,
    /// Arm minus control, within strata.
    pub contrast: Contrast,
    /// Relative to control, positive is harm; infinite when control's mean is 0.
    pub harm: f64,
    /// The largest tolerated harm.
    pub limit: f64,
    /// ln e against "no harm".
    pub ln_evidence: f64,
}

/// Evaluates each guardrail for each arm that has a contrast, in guardrail and then arm order.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn judge(inputs: &v1::DecisionInputs) -> Result<Vec<Judgement>, InputError> {
    let guardrails = || {
        inputs
            .metrics
            .iter()
            .filter(|metric| metric.role == v1::Role::Guardrail as i32)
    };

    let arms = inputs.arms.len();
    let comparisons = guardrails()
        .count()
        .saturating_mul(arms.saturating_sub(1))
        .max(1);

    let alpha = ALPHA / comparisons as f64;
    let planned = planned_for_pair(inputs.planned_units, arms);
    let mut judgements = Vec::new();
    for metric in guardrails() {
        let Some(adjusted) = means(&crate::loads::source_of(inputs, metric), metric)? else {
            continue;
        };

        let limit_basis_points = if metric.limit_basis_points == 0 {
            LIMIT_BASIS_POINTS
        } else {
            metric.limit_basis_points
        };

        for (arm, input) in inputs.arms.iter().enumerate().skip(1) {
            let Some(contrast) = adjusted.contrast(arm) else {
                continue;
            };
            let direction = if metric.lower_is_better { 1.0 } else { -1.0 };
            let harmful = direction * contrast.difference;
            let harm = match contrast.relative() {
                Some(relative) => direction * relative,
                // With a zero baseline, any harm exceeds every relative limit.
                None if harmful > 0.0 => f64::INFINITY,
                None => 0.0,
            };

            judgements.push(Judgement {
                arm,
                variant: input.variant.clone(),
                metric: metric.metric.clone(),
                contrast,
                harm,
                limit: f64::from(limit_basis_points) / 10_000.0,
                ln_evidence: evidence(&contrast, direction, planned, alpha),
            });
        }
    }

    Ok(judgements)
}
