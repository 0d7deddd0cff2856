//! `thompson/2`: probability matching on the beliefs, for a bandit without settings, and the bounds of every bandit.
//!
//! - A tenth of new users is spread equally. It is a quarter until the leader has anytime-valid evidence, if the metric
//!   may have a heavy tail or an automatic promotion is waiting for that evidence.
//! - An arm that a guardrail suspects gains no traffic.

use featureops_proto::v1;

use crate::assessment::{Assessment, is_contradicted};
use crate::beliefs::Beliefs;
use crate::error::InputError;
use crate::inputs::{confirmation, is_excluded};
use crate::number::number;
use crate::posteriors::SHARPNESS;
use crate::records::{Allocation, reallocation, sentence, state_drift};
use crate::weights::{Bounds, WHOLE, bounds_of, keep_holdout, moved};

/// Name and version in the records.
pub const POLICY: &str = "thompson/2";
/// Every reallocation starts a cohort, so small ones are not worth making.
pub(super) const MOVE_MIN_BASIS_POINTS: u32 = 200;
/// A minute has room for 32 cohorts. From this many on, reallocations slow down.
const FAST_COHORTS: u32 = 12;
const SLOW_PACE_MS: i64 = 3_000;

/// The weights that the policy wants; `None` without data.
///
/// # Errors
/// When the bounds cannot be kept.
pub fn allocation(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Result<Option<Allocation>, InputError> {
    let Some(Beliefs {
        p_best,
        posteriors,
        exploration,
        ..
    }) = assessment.beliefs.clone()
    else {
        return Ok(None);
    };

    let sharp = || p_best.iter().map(|chance| libm::pow(*chance, SHARPNESS));
    let sum = sharp().sum::<f64>();
    let even = exploration / p_best.len() as f64;
    let mut shares: Vec<f64> = sharp()
        .map(|share| (1.0 - exploration) * share / sum + even)
        .collect();
    if is_contradicted(inputs, assessment) {
        shares.fill(1.0 / p_best.len() as f64);
    }
    let weights = bounded(inputs, assessment, &shares)?;
    let unbounded = Bounds::new(0, WHOLE, vec![true; p_best.len()])?.weights(&p_best)?;
    let moved = moved(&inputs.weights, &weights);
    Ok(Some(Allocation {
        p_best,
        posteriors,
        unbounded,
        weights,
        moved,
    }))
}

/// The shares without those of the excluded arms. If no other arm has one, control gets everything.
pub(super) fn without_excluded(inputs: &v1::DecisionInputs, shares: &[f64]) -> Vec<f64> {
    let allowed = |(arm, share): (usize, &f64)| {
        if is_excluded(inputs, arm) {
            0.0
        } else {
            *share
        }
    };
    let mut kept: Vec<f64> = shares.iter().enumerate().map(allowed).collect();
    if kept != shares
        && kept.iter().all(|share| *share == 0.0)
        && let Some(control) = kept.first_mut()
    {
        *control = 1.0;
    }
    kept
}

/// Weights for the shares that keep the floor and the cap, give an excluded arm nothing, and a held arm no more than it
/// has. One that harms another metric also gets no more than an even share.
pub(crate) fn bounded(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
    shares: &[f64],
) -> Result<Vec<u32>, InputError> {
    let mut weights = bounds_of(inputs)?.weights(&without_excluded(inputs, shares))?;
    let even = WHOLE / (weights.len() as u32).max(1);
    if let Some((control, treatments)) = weights.split_first_mut() {
        for (weight, (arm, before)) in treatments
            .iter_mut()
            .zip(inputs.weights.iter().enumerate().skip(1))
        {
            let does_harm = assessment
                .harms
                .iter()
                .any(|harm| harm.arm == arm && harm.is_from_result());

            let most = if does_harm {
                even.min(*before)
            } else {
                *before
            };

            if (assessment.is_held(arm) || is_excluded(inputs, arm)) && *weight > most {
                *control += *weight - most;
                *weight = most;
            }
        }
    }

    keep_holdout(inputs, &mut weights);
    Ok(weights)
}

/// Whether a confirmation phase, or too many cohorts in this minute, forbid a reallocation.
pub(super) fn must_wait(inputs: &v1::DecisionInputs) -> bool {
    inputs.optimizer.as_ref().is_some_and(|optimizer| {
        let paced = inputs
            .strata
            .last()
            .is_some_and(|last| last.part >= FAST_COHORTS)
            && inputs
                .log_time_ms
                .saturating_sub(optimizer.last_reallocation_ms)
                < SLOW_PACE_MS;
        paced || confirmation(inputs).is_some()
    })
}

/// The record of a reallocation, if one is worth making now.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn decide(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Result<Option<v1::Decision>, InputError> {
    let Some(beliefs) = &assessment.beliefs else {
        return Ok(None);
    };
    if must_wait(inputs) || inputs.policy() != v1::experiment::Policy::Thompson {
        return Ok(None);
    }
    let Some(wanted) =
        allocation(inputs, assessment)?.filter(|wanted| wanted.moved >= MOVE_MIN_BASIS_POINTS)
    else {
        return Ok(None);
    };

    let mut decision = reallocation(inputs, &wanted)?;
    POLICY.clone_into(&mut decision.policy);
    for new_threshold in [
        number("exploration", beliefs.exploration),
        number("move_min_basis_points", f64::from(MOVE_MIN_BASIS_POINTS)),
    ] {
        decision
            .thresholds
            .retain(|threshold| threshold.name != new_threshold.name);
        decision.thresholds.push(new_threshold);
    }

    state_drift(beliefs, &mut decision);
    if beliefs.dropped > 0 {
        decision
            .statistics
            .push(number("cohorts_dropped", beliefs.dropped as f64));
        let text = format!(
            "The best arm has changed, so the oldest {} cohorts are ignored.",
            beliefs.dropped
        );

        decision
            .narrative
            .push(sentence(text, &["cohorts_dropped"]));
    }

    Ok(Some(decision))
}
