//! What a bandit believes about the primary metric, from the ledger or, for replacing loads, from the history's sums.
//!
//! - If recent cohorts clearly prefer another arm than earlier ones, the earlier ones count less; see `drift.rs`.
//! - No arm's variance is below the pooled one. An arm that has missed the rare large values looks both bad and certain.

use std::ops::Range;

use featureops_proto::v1;

use crate::best::{Posterior, largest, probability_best};
use crate::cells::Table;
use crate::confidence::{one_sided_evidence, planned_for_pair, ratio};
use crate::error::InputError;
use crate::estimator::ledger::Cohorts;
use crate::inputs::{auto_promotes, contenders, has_phases, is_balanced, is_excluded, is_retired};
use crate::moments::metric_of;
use crate::posteriors::posteriors;
use crate::{drift, timing};

const EXPLORATION_UNPROVEN: f64 = 0.25;
const EXPLORATION_PROVEN: f64 = 0.1;
const LEADER_ALPHA: f64 = 0.05;
/// Shares of the newest users that are tested against the rest for drift.
const WINDOWS: [f64; 6] = [0.75, 0.5, 0.35, 0.25, 0.125, 0.0625];
const DRIFT_USERS_MIN: f64 = 30.0;
/// If the metric's level changes by more than this factor, the users have changed, which is no drift.
const AUDIENCE_FACTOR: f64 = 2.0;
/// Conversions that the arms need together before traffic moves.
const EVENTS_MIN: f64 = 20.0;

/// What the policy believes about the primary metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Beliefs {
    /// Each arm's probability of being best.
    pub p_best: Vec<f64>,
    /// The arm with the highest one.
    pub leader: usize,
    pub(crate) posteriors: Vec<Posterior>,
    pub(crate) exploration: f64,
    /// Only comparisons within cohorts can be trusted, and they need `exploration`: the metric may have a heavy tail,
    /// a promotion is automatic, or outcomes are delayed.
    pub(crate) cautious: bool,
    /// Cohorts dropped because the best arm changed.
    pub(crate) dropped: usize,
    /// The weight of recent cohorts against all of them, from 0 to 1.
    pub(crate) drift: f64,
}

/// An arm's mean, signed so that more is better.
struct Estimate {
    mean: f64,
    variance: f64,
    users: f64,
}

fn estimates(cohorts: &Cohorts, range: Range<usize>, sign: f64) -> Vec<Estimate> {
    let Some(adjusted) = cohorts.means(range) else {
        return Vec::new();
    };
    let arms = adjusted.arms.iter().map(|arm| Estimate {
        mean: sign * arm.mean,
        variance: arm.variance.max(adjusted.unit_variance / arm.units),
        users: arm.units,
    });
    arms.collect()
}

/// By how many standard errors the gap between the earlier and the later leader has changed.
fn reversal(earlier: &[Estimate], later: &[Estimate]) -> Option<f64> {
    let [old, new] = [earlier, later].map(|arms| largest(arms.iter().map(|arm| arm.mean)));
    let all @ [a, b, c, d] = [
        earlier.get(old)?,
        earlier.get(new)?,
        later.get(new)?,
        later.get(old)?,
    ];
    // Outcomes that have not arrived yet shrink both means, and with them the gap to expect.
    let scale = ((c.mean + d.mean) / (a.mean + b.mean)).clamp(0.0, 1.0);
    let error = libm::sqrt(scale * scale * (a.variance + b.variance) + c.variance + d.variance);
    (old != new && all.iter().all(|arm| arm.users >= DRIFT_USERS_MIN))
        .then(|| (scale * (a.mean - b.mean) + c.mean - d.mean) / error)
}

/// The clearest change of the best arm that is not ignored: its z, and the first cohort after it. Cohort 0 if there is none.
fn change_point(cohorts: &Cohorts, sign: f64) -> (f64, usize) {
    let mut total = 0.0;
    let cumulative: Vec<f64> = cohorts
        .table
        .strata
        .iter()
        .map(|cells| {
            total += cells.iter().map(|cell| cell.units).sum::<f64>();
            total
        })
        .collect();

    let of = |range| estimates(cohorts, range, sign);
    let mut best = (drift::LEAST_Z, 0);
    for window in WINDOWS {
        let at = cumulative.partition_point(|users| *users <= (1.0 - window) * total);
        if let Some(z) = reversal(&of(0..at), &of(at..cumulative.len())).filter(|z| *z > best.0) {
            best = (z, at);
        }
    }

    best
}

/// Whether the users from this cohort on are of another kind than the earlier ones, as when regulars enrolled first.
fn is_other_audience(table: &Table, from: usize) -> bool {
    let (earlier, later) = table.strata.split_at(from.min(table.strata.len()));
    let [earlier, later] = [earlier, later].map(|cohorts| {
        let cells = || cohorts.iter().flatten();
        cells().map(|cell| cell.units * cell.mean).sum::<f64>()
            / cells().map(|cell| cell.units).sum::<f64>()
    });
    earlier.abs().max(later.abs()) > AUDIENCE_FACTOR * earlier.abs().min(later.abs())
}

/// Each arm's probability of being best. It is 0 for an arm that cannot win any more.
pub(crate) fn chances_of_contenders(
    inputs: &v1::DecisionInputs,
    all: &[Posterior],
    lower_is_better: bool,
) -> Option<Vec<f64>> {
    let Some(arms) = contenders(inputs) else {
        return probability_best(all, lower_is_better);
    };
    let posteriors: Vec<Posterior> = arms
        .iter()
        .filter_map(|arm| all.get(*arm).copied())
        .collect();

    let found = if posteriors.len() == 1 {
        vec![1.0]
    } else {
        probability_best(&posteriors, lower_is_better)?
    };

    let of = |arm: usize| {
        arms.iter()
            .zip(&found)
            .find(|(listed_arm, _)| **listed_arm == arm)
            .map_or(0.0, |(_, chance)| *chance)
    };

    Some((0..all.len()).map(of).collect())
}

/// The beliefs; `None` without data.
///
/// # Errors
/// When the inputs are inconsistent.
pub(crate) fn beliefs(inputs: &v1::DecisionInputs) -> Result<Option<Beliefs>, InputError> {
    let metric = metric_of(inputs, v1::Role::Primary)?;
    let inputs = &*crate::loads::source_of(inputs, metric);
    let sign = if metric.lower_is_better { -1.0 } else { 1.0 };
    let unbiased = timing::unbiased_cohorts(inputs);
    let all = Cohorts::of(unbiased.as_deref().unwrap_or(inputs), metric)?;

    // Before the first event the prior alone would favor the arm with fewer users.
    if all
        .table
        .strata
        .iter()
        .flatten()
        .all(|cell| cell.mean == 0.0)
    {
        return Ok(None);
    }

    let delayed = unbiased.is_some()
        || inputs
            .optimizer
            .as_ref()
            .is_some_and(|optimizer| optimizer.delayed_outcomes);

    if primary_events(inputs, &all.table).is_some_and(|events| events < EVENTS_MIN) {
        return Ok(None);
    }
    let steady = beliefs_since(inputs, &all, 0, delayed)?;

    // This policy is there to reach the verdict on all users, so it never follows recent ones alone.
    if is_balanced(inputs) {
        return Ok(steady);
    }
    let (z, dropped) = change_point(&all, sign);
    let has_drifted = dropped > 0 && !is_other_audience(&all.table, dropped);
    let recent = if has_drifted {
        beliefs_since(inputs, &all, dropped, delayed)?
    } else {
        None
    };

    let (steady, recent) = match (steady, recent) {
        (Some(steady), Some(recent)) => (steady, recent),
        (steady, _) => return Ok(steady),
    };

    let cohorts = all.table.strata.get(dropped..).unwrap_or_default();
    let views = drift::Views {
        all: &steady.p_best,
        recent: &recent.p_best,
        cohorts,
    };

    let changed = views.weight_after_reversal(z, inputs);
    let p_best = views.mixed(changed);
    let leader = largest(p_best.iter().copied());
    Ok(Some(Beliefs {
        p_best,
        leader,
        drift: changed,
        ..if changed > 0.5 { recent } else { steady }
    }))
}

/// `None` if they were not counted, as for a sum in an experiment without phases.
fn primary_events(inputs: &v1::DecisionInputs, table: &Table) -> Option<f64> {
    if table.proportion {
        let cells = table.strata.iter().flatten();
        return Some(libm::round(cells.map(|cell| cell.units * cell.mean).sum()));
    }
    let cells = inputs.strata.iter().flat_map(|cohort| &cohort.arms);
    has_phases(inputs).then(|| cells.map(|cell| cell.primary_events as f64).sum())
}

/// The beliefs without the first `dropped` cohorts.
fn beliefs_since(
    inputs: &v1::DecisionInputs,
    all: &Cohorts,
    dropped: usize,
    delayed: bool,
) -> Result<Option<Beliefs>, InputError> {
    let metric = metric_of(inputs, v1::Role::Primary)?;
    let sign = if metric.lower_is_better { -1.0 } else { 1.0 };
    let Some(mut posteriors) = posteriors(all, dropped, inputs.learner.as_ref())? else {
        return Ok(None);
    };
    let arms = estimates(all, dropped..all.table.strata.len(), sign);
    for (posterior, arm) in posteriors.iter_mut().zip(&arms) {
        if let Posterior::Normal { sd, .. } = posterior
            && arm.variance.is_finite()
        {
            *sd = sd.max(libm::sqrt(arm.variance));
        }
    }

    let p_best = chances_of_contenders(inputs, &posteriors, metric.lower_is_better)
        .ok_or(InputError::Degenerate)?;

    let leader = largest(p_best.iter().copied());
    let planned = planned_for_pair(inputs.planned_units, arms.len());
    let beats = |best: &Estimate, other: &Estimate| {
        let z = (best.mean - other.mean) / libm::sqrt(best.variance + other.variance);
        let users = 4.0 * best.users * other.users / (best.users + other.users);
        one_sided_evidence(ratio(users, planned, 2.0 * LEADER_ALPHA), z) >= -libm::log(LEADER_ALPHA)
    };

    let is_out = |arm: usize| is_excluded(inputs, arm) && !is_retired(inputs, arm);
    let proven = arms.get(leader).is_some_and(|best| {
        arms.iter()
            .enumerate()
            .all(|(at, other)| at == leader || is_out(at) || beats(best, other))
    });

    let needs_evidence = auto_promotes(inputs) || metric.kind() != v1::metric::Kind::Proportion;
    let exploration = if proven || !needs_evidence {
        EXPLORATION_PROVEN
    } else {
        EXPLORATION_UNPROVEN
    };

    let cautious = needs_evidence || delayed;
    Ok(Some(Beliefs {
        p_best,
        leader,
        posteriors,
        exploration,
        cautious,
        dropped,
        drift: 0.0,
    }))
}
