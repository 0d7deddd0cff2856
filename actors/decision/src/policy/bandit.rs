//! `thompson/2`: probability matching that recovers from drift and does not trust a heavy tail.
//!
//! It differs from `thompson/1` in four ways:
//! - If recent cohorts clearly prefer another arm than earlier ones, the earlier ones are dropped.
//! - No arm's variance is below the pooled one. An arm that has missed the rare large values looks both bad and certain.
//! - A tenth of new users is spread equally. It is a quarter until the leader has anytime-valid evidence, if the metric
//!   may have a heavy tail or an automatic promotion is waiting for that evidence.
//! - An arm that a guardrail suspects gains no traffic.

use featureops_proto::v1;

use super::drift;
use super::thompson::{self, Allocation, SHARPNESS, bounds_of, moved};
use super::weights::{Bounds, WHOLE};
use crate::best::{Posterior, probability_best};
use crate::confidence::{one_sided_evidence, planned_for_pair, ratio};
use crate::contrast::adjust;
use crate::error::InputError;
use crate::follow_up;
use crate::moments::{Cell, Scope, Table, metric_of, table};
use crate::number::number;
use crate::record::{self, sentence};
use crate::verdict::Assessment;

/// Name and version in the records.
pub const POLICY: &str = "thompson/2";
const EXPLORATION_UNPROVEN: f64 = 0.25;
const EXPLORATION_PROVEN: f64 = 0.1;
const LEADER_ALPHA: f64 = 0.05;
/// Every reallocation starts a cohort, so small ones are not worth making.
pub(super) const MOVE_MIN_BASIS_POINTS: u32 = 200;
/// Shares of the newest users that are tested against the rest for drift.
const WINDOWS: [f64; 6] = [0.75, 0.5, 0.35, 0.25, 0.125, 0.0625];
const DRIFT_Z: f64 = 2.5;
/// With delayed outcomes this test is the only one for drift, and young cohorts give it less to go on.
const DRIFT_Z_DELAYED: f64 = 2.0;
const DRIFT_USERS_MIN: f64 = 30.0;
/// From `rules_version` 3: conversions that the arms need together before traffic moves.
const EVENTS_MIN: f64 = 20.0;
/// A minute has room for 32 cohorts. From this many on, reallocations slow down.
const FAST_COHORTS: u32 = 12;
const SLOW_PACE_MS: i64 = 3_000;

/// What the policy believes about the primary metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Beliefs {
    /// Each arm's probability of being best.
    pub p_best: Vec<f64>,
    /// The arm with the highest one.
    pub leader: usize,
    pub(super) posteriors: Vec<Posterior>,
    pub(super) exploration: f64,
    /// Only comparisons within cohorts can be trusted, and they need `exploration`: the metric may have a heavy tail,
    /// a promotion is automatic, or outcomes are delayed.
    pub(super) cautious: bool,
    /// Cohorts dropped because the best arm changed.
    pub(crate) dropped: usize,
}

/// An arm's mean, signed so that more is better.
struct Estimate {
    mean: f64,
    variance: f64,
    users: f64,
}

fn estimates(table: &Table, sign: f64) -> Result<Vec<Estimate>, InputError> {
    let Some(adjusted) = adjust(table)? else { return Ok(Vec::new()) };
    let arms = adjusted.arms.iter().map(|arm| Estimate {
        mean: sign * arm.mean,
        variance: arm.variance.max(adjusted.unit_variance / arm.units),
        users: arm.units,
    });
    Ok(arms.collect())
}

pub(super) fn largest(values: impl Iterator<Item = f64>) -> usize {
    values.enumerate().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(at, _)| at)
}

/// By how many standard errors the gap between the earlier and the later leader has changed.
fn reversal(earlier: &[Estimate], later: &[Estimate]) -> Option<f64> {
    let [old, new] = [earlier, later].map(|arms| largest(arms.iter().map(|arm| arm.mean)));
    let all @ [a, b, c, d] = [earlier.get(old)?, earlier.get(new)?, later.get(new)?, later.get(old)?];
    // Outcomes that have not arrived yet shrink both means, and with them the gap to expect.
    let scale = ((c.mean + d.mean) / (a.mean + b.mean)).clamp(0.0, 1.0);
    let error = libm::sqrt(scale * scale * (a.variance + b.variance) + c.variance + d.variance);
    (old != new && all.iter().all(|arm| arm.users >= DRIFT_USERS_MIN))
        .then(|| (scale * (a.mean - b.mean) + c.mean - d.mean) / error)
}

/// The clearest change of the best arm with a z above `least`: that z, and the first cohort after it. Cohort 0 if there is none.
fn change_point(table: &Table, sign: f64, least: f64) -> Result<(f64, usize), InputError> {
    let mut total = 0.0;
    let cumulative: Vec<f64> = table
        .strata
        .iter()
        .map(|cells| {
            total += cells.iter().map(|cell| cell.units).sum::<f64>();
            total
        })
        .collect();
    let of = |strata: &[Vec<Cell>]| estimates(&Table { strata: strata.to_vec(), ..*table }, sign);
    let mut best = (least, 0);
    for window in WINDOWS {
        let at = cumulative.partition_point(|users| *users <= (1.0 - window) * total);
        let (earlier, later) = table.strata.split_at(at);
        if let Some(z) = reversal(&of(earlier)?, &of(later)?).filter(|z| *z > best.0) {
            best = (z, at);
        }
    }
    Ok(best)
}

fn probability_best_among(arms: &[usize], all: &[Posterior], lower_is_better: bool) -> Option<Vec<f64>> {
    let own: Vec<Posterior> = arms.iter().filter_map(|arm| all.get(*arm).copied()).collect();
    let found = if own.len() == 1 { vec![1.0] } else { probability_best(&own, lower_is_better)? };
    let of = |arm: usize| arms.iter().zip(&found).find(|(own, _)| **own == arm).map_or(0.0, |(_, p)| *p);
    Some((0..all.len()).map(of).collect())
}

/// The beliefs; `None` without data.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn beliefs(inputs: &v1::DecisionInputs) -> Result<Option<Beliefs>, InputError> {
    let metric = metric_of(inputs, v1::Role::Primary)?;
    let sign = if metric.lower_is_better { -1.0 } else { 1.0 };
    let unbiased = follow_up::unbiased_cohorts(inputs);
    let all = table(unbiased.as_deref().unwrap_or(inputs), metric, Scope::Learner)?;
    // Before the first event the prior alone would favor the arm with fewer users.
    if all.strata.iter().flatten().all(|cell| cell.mean == 0.0) {
        return Ok(None);
    }
    let delayed = unbiased.is_some() || inputs.optimizer.as_ref().is_some_and(|own| own.delayed_outcomes);
    if follow_up::settings(inputs).is_none() {
        let (_, dropped) = change_point(&all, sign, if delayed { DRIFT_Z_DELAYED } else { DRIFT_Z })?;
        return beliefs_since(inputs, &all, dropped, delayed);
    }
    if primary_events(inputs, &all) < EVENTS_MIN {
        return Ok(None);
    }
    let steady = beliefs_since(inputs, &all, 0, delayed)?;
    let (z, dropped) = change_point(&all, sign, drift::LEAST_Z)?;
    let recent = if dropped > 0 { beliefs_since(inputs, &all, dropped, delayed)? } else { None };
    let (steady, recent) = match (steady, recent) {
        (Some(steady), Some(recent)) => (steady, recent),
        (steady, _) => return Ok(steady),
    };
    let cohorts = all.strata.get(dropped..).unwrap_or_default();
    let views = drift::Views { all: &steady.p_best, recent: &recent.p_best, cohorts };
    let changed = views.weight_after_reversal(z, inputs);
    let p_best = views.mixed(changed);
    let leader = largest(p_best.iter().copied());
    Ok(Some(Beliefs { p_best, leader, ..if changed > 0.5 { recent } else { steady } }))
}

fn primary_events(inputs: &v1::DecisionInputs, table: &Table) -> f64 {
    let counted =
        inputs.strata.iter().flat_map(|cohort| &cohort.arms).map(|cell| cell.primary_events as f64).sum();
    if table.proportion {
        return libm::round(table.strata.iter().flatten().map(|cell| cell.units * cell.mean).sum());
    }
    counted
}

/// The beliefs without the first `dropped` cohorts.
fn beliefs_since(
    inputs: &v1::DecisionInputs,
    all: &Table,
    dropped: usize,
    delayed: bool,
) -> Result<Option<Beliefs>, InputError> {
    let metric = metric_of(inputs, v1::Role::Primary)?;
    let sign = if metric.lower_is_better { -1.0 } else { 1.0 };
    let table = Table { strata: all.strata.get(dropped..).unwrap_or_default().to_vec(), ..*all };
    let Some(mut posteriors) = thompson::posteriors(&table, inputs.learner.as_ref())? else {
        return Ok(None);
    };
    let arms = estimates(&table, sign)?;
    for (posterior, arm) in posteriors.iter_mut().zip(&arms) {
        if let Posterior::Normal { sd, .. } = posterior
            && arm.variance.is_finite()
        {
            *sd = sd.max(libm::sqrt(arm.variance));
        }
    }
    let p_best = match super::search::contenders(inputs) {
        Some(contenders) => probability_best_among(&contenders, &posteriors, metric.lower_is_better),
        None => probability_best(&posteriors, metric.lower_is_better),
    }
    .ok_or(InputError::Degenerate)?;
    let leader = largest(p_best.iter().copied());
    let planned = planned_for_pair(inputs.planned_units, arms.len());
    let beats = |best: &Estimate, other: &Estimate| {
        let z = (best.mean - other.mean) / libm::sqrt(best.variance + other.variance);
        let users = 4.0 * best.users * other.users / (best.users + other.users);
        one_sided_evidence(ratio(users, planned, 2.0 * LEADER_ALPHA), z) >= -libm::log(LEADER_ALPHA)
    };
    let proven = arms
        .get(leader)
        .is_some_and(|best| arms.iter().enumerate().all(|(at, other)| at == leader || beats(best, other)));
    let ships = inputs.optimizer.as_ref().is_some_and(|optimizer| optimizer.auto_promote);
    let needs_evidence = ships || metric.kind() != v1::metric::Kind::Proportion;
    let exploration = if proven || !needs_evidence { EXPLORATION_PROVEN } else { EXPLORATION_UNPROVEN };
    let cautious = needs_evidence || delayed;
    Ok(Some(Beliefs { p_best, leader, posteriors, exploration, cautious, dropped }))
}

/// The weights that the policy wants; `None` without data.
///
/// # Errors
/// When the bounds cannot be kept.
pub fn allocation(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Result<Option<Allocation>, InputError> {
    let Some(Beliefs { p_best, posteriors, exploration, .. }) = assessment.beliefs.clone() else {
        return Ok(None);
    };
    let sharp = || p_best.iter().map(|p| libm::pow(*p, SHARPNESS));
    let (sum, even) = (sharp().sum::<f64>(), exploration / p_best.len() as f64);
    let mut shares: Vec<f64> = sharp().map(|share| (1.0 - exploration) * share / sum + even).collect();
    if is_contradicted(inputs, assessment) {
        shares.fill(1.0 / p_best.len() as f64);
    }
    let weights = bounded(inputs, assessment, &shares)?;
    let unbounded = Bounds::new(0, WHOLE, vec![true; p_best.len()])?.weights(&p_best)?;
    let moved = moved(&inputs.weights, &weights);
    Ok(Some(Allocation { p_best, posteriors, unbounded, weights, moved }))
}

/// Whether the ledger is all but sure of control, without having seen a change, although the history has a winner.
pub(crate) fn is_contradicted(inputs: &v1::DecisionInputs, assessment: &Assessment) -> bool {
    let favors_control = |own: &Beliefs| {
        own.dropped == 0 && own.p_best.first().is_some_and(|p| *p >= crate::winner::P_BEST_MIN)
    };
    crate::result::is_from_history(inputs)
        && assessment.winner().is_some()
        && assessment.beliefs.as_ref().is_some_and(favors_control)
}

/// Weights for the shares that keep the floor and the cap, and give a held arm no more than it has. One that harms
/// another metric also gets no more than an even share.
pub(crate) fn bounded(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
    shares: &[f64],
) -> Result<Vec<u32>, InputError> {
    let mut weights = bounds_of(inputs)?.weights(shares)?;
    let even = WHOLE / (weights.len() as u32).max(1);
    if let Some((control, treatments)) = weights.split_first_mut() {
        for (weight, (arm, before)) in treatments.iter_mut().zip(inputs.weights.iter().enumerate().skip(1)) {
            let does_harm = assessment.harms.iter().any(|harm| harm.arm == arm && harm.is_from_result());
            let most = if does_harm { even.min(*before) } else { *before };
            if assessment.is_held(arm) && *weight > most {
                *control += *weight - most;
                *weight = most;
            }
        }
    }
    crate::campaign::holdout::keep(inputs, &mut weights);
    Ok(weights)
}

/// Whether a confirmation phase, or too many cohorts in this minute, forbid a reallocation.
pub(super) fn must_wait(inputs: &v1::DecisionInputs) -> bool {
    inputs.optimizer.as_ref().is_none_or(|optimizer| {
        let paced = inputs.strata.last().is_some_and(|last| last.part >= FAST_COHORTS)
            && inputs.log_time_ms.saturating_sub(optimizer.last_reallocation_ms) < SLOW_PACE_MS;
        paced || optimizer.confirmation.is_some()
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
    let Some(beliefs) = &assessment.beliefs else { return Ok(None) };
    if must_wait(inputs) || inputs.policy() != v1::experiment::Policy::Thompson {
        return Ok(None);
    }
    let Some(wanted) = allocation(inputs, assessment)?.filter(|wanted| wanted.moved >= MOVE_MIN_BASIS_POINTS)
    else {
        return Ok(None);
    };
    let mut decision = record::reallocation(inputs, &wanted)?;
    POLICY.clone_into(&mut decision.policy);
    for own in [
        number("exploration", beliefs.exploration),
        number("move_min_basis_points", f64::from(MOVE_MIN_BASIS_POINTS)),
    ] {
        decision.thresholds.retain(|threshold| threshold.name != own.name);
        decision.thresholds.push(own);
    }
    if beliefs.dropped > 0 {
        decision.statistics.push(number("cohorts_dropped", beliefs.dropped as f64));
        let text =
            format!("The best arm has changed, so the oldest {} cohorts are ignored.", beliefs.dropped);
        decision.narrative.push(sentence(text, &["cohorts_dropped"]));
    }
    Ok(Some(decision))
}
