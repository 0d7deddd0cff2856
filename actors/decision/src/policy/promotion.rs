//! `winner/2`: from a winner to the flag's default.
//!
//! ```text
//!   verdict "ship" ── below A5 ──> proposal
//!        └── A5 ──> confirmation at fixed weights ── new users agree, minimum duration reached ──> promotion
//!                        └── the evidence fades, or a guardrail is suspicious ──> back to learning
//! ```
//!
//! The anytime-valid evidence bounds false promotions. The confirmation guards against an effect that has worn off.
//! It may start on an early reading, but a promotion always needs the verdict.

use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::{timestamp, v1};

use super::thompson::{bounds_of, moved};
use crate::contrast::adjust;
use crate::error::InputError;
use crate::follow_up::{early_evidence, reading, unbiased_cohorts};
use crate::harm::{fewest_users, variant};
use crate::moments::{Scope, metric_of, table};
use crate::number::number;
use crate::record::{self, common, sentence};
use crate::verdict::{ArmVerdict, Assessment, USERS_MIN};
use crate::winner::{P_BEST_MIN, Winner};

/// Name and version in the records.
pub const POLICY: &str = "winner/2";
/// Standard errors by which the winner must lead among users enrolled during the confirmation.
const CONFIRMING_Z: f64 = 1.645;
/// A product may have few new users. After this many phases, ten times the usual evidence suffices unless they disagree.
const EXTENDED_PHASES: i64 = 3;

/// The next step towards a promotion.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// There is no winner.
    None,
    /// There is one; the text says what it waits for.
    Wait(String),
    /// Start or end a confirmation phase, or promote.
    Decide(Box<v1::Decision>),
}

/// Decides on the frozen inputs alone.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn next(inputs: &v1::DecisionInputs, assessment: &Assessment) -> Result<Step, InputError> {
    let Some(optimizer) = &inputs.optimizer else { return Ok(Step::None) };
    if !super::engine::may_promote(inputs) {
        return Ok(Step::None);
    }
    if let Some(phase) = &optimizer.confirmation {
        return confirm(inputs, optimizer, phase, assessment);
    }
    let winner = match assessment.winner() {
        None if optimizer.auto_promote => early_winner(inputs, optimizer, assessment)?,
        winner => winner,
    };
    let Some(winner) = winner.filter(|_| inputs.policy() != v1::experiment::Policy::Ramp) else {
        return Ok(Step::None);
    };
    if !optimizer.auto_promote {
        return promote(inputs, assessment, winner, None);
    }
    let name = variant(inputs, winner.arm);
    let start_ms = optimizer.earliest_promotion_ms.saturating_sub(optimizer.confirmation_ms);
    if inputs.log_time_ms < start_ms {
        return Ok(Step::Wait(format!("{name} leads; its confirmation starts at {}", timestamp(start_ms))));
    }
    let weights = if inputs.policy() == v1::experiment::Policy::Fixed {
        inputs.weights.clone()
    } else {
        let shares: Vec<f64> =
            (0..inputs.arms.len()).map(|arm| f64::from(arm == 0 || arm == winner.arm)).collect();
        let mut weights = bounds_of(inputs)?.weights(&shares)?;
        crate::campaign::holdout::keep(inputs, &mut weights);
        weights
    };
    let decision =
        phase_change(inputs, assessment, winner, weights, format!("confirm {name} at fixed weights"));
    Ok(Step::Decide(Box::new(v1::Decision { variant: name.to_owned(), ..decision })))
}

/// Why the current data no longer support a proposal to promote the variant. Evidence that only wavers is no reason.
#[must_use]
pub fn objection<'a>(inputs: &v1::DecisionInputs, assessment: &'a Assessment, name: &str) -> Option<&'a str> {
    let own = assessment.arms.iter().find(|own| variant(inputs, own.arm) == name)?;
    let faded = own.ln_evidence < assessment.ln_threshold / 2.0;
    let is_beaten = assessment.winner().is_some_and(|winner| winner.arm != own.arm);
    (faded || is_beaten || own.verdict == Verdict::Blocked || assessment.is_held(own.arm))
        .then_some(&*own.reason)
}

/// The arm that would ship if all users were complete, once its verdict is about a confirmation phase away.
fn early_winner<'a>(
    inputs: &v1::DecisionInputs,
    optimizer: &v1::OptimizerInputs,
    assessment: &'a Assessment,
) -> Result<Option<&'a ArmVerdict>, InputError> {
    let is_search = optimizer.bandit.as_ref().is_some_and(v1::BanditSettings::is_search);
    let leader = assessment.arms.iter().find(|own| {
        own.verdict == Verdict::KeepRunning
            && assessment.p_best(own.arm) >= P_BEST_MIN
            && !assessment.is_held(own.arm)
    });
    let Some(leader) = leader.filter(|_| !is_search) else { return Ok(None) };
    let evidence = early_evidence(inputs, leader.arm, optimizer.confirmation_ms)?;
    Ok((evidence >= assessment.ln_threshold).then_some(leader))
}

fn confirm(
    inputs: &v1::DecisionInputs,
    optimizer: &v1::OptimizerInputs,
    phase: &v1::Confirmation,
    assessment: &Assessment,
) -> Result<Step, InputError> {
    let name = &phase.variant;
    let candidate = assessment.arms.iter().find(|own| variant(inputs, own.arm) == name);
    let candidate = candidate.ok_or(InputError::Shape("the arm under confirmation"))?;
    let age_ms = inputs.log_time_ms.saturating_sub(phase.start_ms);
    let extended = age_ms >= optimizer.confirmation_ms.saturating_mul(EXTENDED_PHASES);
    let ships = candidate.verdict == Verdict::Ship;
    // Evidence near the threshold wavers; that alone does not end the phase.
    let early = early_evidence(inputs, candidate.arm, i64::MAX)?;
    let is_pending = candidate.verdict == Verdict::KeepRunning
        && early >= assessment.ln_threshold
        && assessment.p_best(candidate.arm) >= P_BEST_MIN;
    let faded = candidate.ln_evidence.max(early) < assessment.ln_threshold / 2.0
        || (extended && !ships && !is_pending);
    if faded || assessment.is_held(candidate.arm) || !optimizer.auto_promote {
        let reason = format!("end the confirmation of {name} without a promotion");
        return Ok(Step::Decide(Box::new(phase_change(
            inputs,
            assessment,
            candidate,
            inputs.weights.clone(),
            reason,
        ))));
    }
    let end_ms =
        optimizer.earliest_promotion_ms.max(phase.start_ms.saturating_add(optimizer.confirmation_ms));
    if inputs.log_time_ms < end_ms {
        return Ok(Step::Wait(format!(
            "confirming {name} at fixed weights until at least {}",
            timestamp(end_ms)
        )));
    }
    let (mut users, mut z) = lead_among_new_users(inputs, candidate.arm)?;
    // A winner that converts later never leads among the newest users. It can once they have had time to convert.
    if let Some(complete) = unbiased_cohorts(inputs).filter(|_| z < CONFIRMING_Z) {
        let (complete_users, complete_z) = lead_among_new_users(&complete, candidate.arm)?;
        if complete_users >= USERS_MIN {
            (users, z) = (complete_users, complete_z);
        }
    }
    let strong = candidate.ln_evidence >= assessment.ln_threshold + std::f64::consts::LN_10;
    let (agree, disagree) =
        if users >= USERS_MIN { (z >= CONFIRMING_Z, z < 0.0) } else { (false, z <= -CONFIRMING_Z) };
    if ships && (agree || (extended && strong && !disagree)) {
        return promote(inputs, assessment, candidate, Some((users, z)));
    }
    let missing = if ships || !is_pending {
        "more evidence is needed"
    } else {
        "more users must complete their window"
    };
    Ok(Step::Wait(format!("confirming {name} at fixed weights; {missing}")))
}

/// Among users enrolled during the confirmation: the size of the smaller arm, and the lead in standard errors.
fn lead_among_new_users(inputs: &v1::DecisionInputs, arm: usize) -> Result<(u64, f64), InputError> {
    let mut fresh = inputs.clone();
    fresh.strata.retain(|cohort| cohort.confirming);
    let primary = metric_of(inputs, v1::Role::Primary)?;
    let contrast = adjust(&table(&fresh, primary, Scope::Generation)?)?.and_then(|all| all.contrast(arm));
    let z = contrast
        .map(|c| c.difference / libm::sqrt(c.variance.max(c.null_variance)))
        .filter(|z| z.is_finite())
        .unwrap_or(0.0);
    Ok((fewest_users(&fresh, arm), if primary.lower_is_better { -z } else { z }))
}

fn phase_change(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
    candidate: &ArmVerdict,
    weights: Vec<u32>,
    reason: String,
) -> v1::Decision {
    let evidence = format!("ln_evidence.{}", variant(inputs, candidate.arm));
    v1::Decision {
        action: v1::decision::Action::Reallocate as i32,
        policy: POLICY.to_owned(),
        traffic_moved_basis_points: moved(&inputs.weights, &weights),
        weights_before: inputs.weights.clone(),
        weights_after: weights,
        narrative: vec![sentence(candidate.reason.clone(), &[&evidence, "ln_evidence_min"])],
        statistics: vec![number(evidence, candidate.ln_evidence)],
        thresholds: vec![number("ln_evidence_min", assessment.ln_threshold)],
        reason,
        ..common(inputs)
    }
}

fn promote(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
    winner: &ArmVerdict,
    confirmed: Option<(u64, f64)>,
) -> Result<Step, InputError> {
    let name = variant(inputs, winner.arm);
    let evidence = Winner {
        arm: winner.arm,
        variant: name.to_owned(),
        p_best: assessment.p_best(winner.arm),
        contrast: winner.contrast.ok_or(InputError::Degenerate)?,
        ln_evidence: winner.ln_evidence,
        ln_threshold: assessment.ln_threshold,
        alpha: libm::exp(-assessment.ln_threshold),
        units_min: USERS_MIN,
    };
    let reading = reading(inputs)?;
    let mut decision = record::promotion(reading.as_ref().map_or(inputs, |own| own.inputs()), &evidence)?;
    decision.inputs = Some(inputs.clone());
    POLICY.clone_into(&mut decision.policy);
    let numbers =
        ["arm_mean", "control_mean", "ln_evidence", "p_best"].map(|number| format!("{number}.{name}"));
    decision.narrative = vec![sentence(winner.reason.clone(), &numbers.each_ref().map(String::as_str))];
    decision.narrative.extend(reading.map(|reading| sentence(reading.text(), &[])));
    decision.narrative.extend(crate::covariates::story(inputs));
    decision.reason = format!("{name} won; promoting it needs approval");
    if let Some((users, z)) = confirmed {
        decision.statistics.extend([number("confirmation_users", users as f64), number("confirmation_z", z)]);
        let text = format!(
            "The result held at fixed weights (at least {users} new users per arm, z = {z:.1} among them)."
        );
        decision.narrative.push(sentence(text, &["confirmation_users", "confirmation_z"]));
        decision.reason = format!("{name} won and was confirmed");
    }
    Ok(Step::Decide(Box::new(decision)))
}
