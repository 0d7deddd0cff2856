//! The posterior of each arm's mean.
//!
//! Proportions use Beta(prior + successes, prior + failures). With several strata, the adjusted mean m and
//! its quasi-variance v represent m (1 - m) / v units. Means, counts and ratios use a normal posterior with a
//! unit-information prior at the overall mean (Kass & Wasserman 1995), so an arm without units has a finite
//! variance.

use featureops_proto::v1;

use crate::best::Posterior;
use crate::cells::Cell;
use crate::error::InputError;
use crate::estimator::ledger::Cohorts;
use crate::means::{Adjusted, AdjustedArm};

/// Power to which P(best) is raised before it becomes a share.
pub const SHARPNESS: f64 = 1.25;
/// Units with which an arm's variance is shrunk to that of all arms (normal posteriors).
const VARIANCE_SHRINKAGE_UNITS: f64 = 10.0;

/// The posteriors from one cohort on; `None` without data.
pub(crate) fn posteriors(
    cohorts: &Cohorts,
    first: usize,
    learner: Option<&v1::LearnerRecord>,
) -> Result<Option<Vec<Posterior>>, InputError> {
    if cohorts.table.proportion {
        if let Some([cells]) = cohorts.table.strata.get(first..) {
            return conjugate(cells, learner).map(Some);
        }
        let (alpha, beta) = prior(learner)?;
        let Some(adjusted) = cohorts.since(first) else {
            return Ok(None);
        };
        return Ok(Some(
            adjusted
                .arms
                .iter()
                .map(|arm| stratified_beta(arm, alpha, beta))
                .collect(),
        ));
    }

    let Some(adjusted) = cohorts.since(first) else {
        return Ok(None);
    };
    if adjusted.unit_variance <= 0.0 || !adjusted.unit_variance.is_finite() {
        return Ok(None);
    }
    Ok(Some(
        adjusted
            .arms
            .iter()
            .map(|arm| normal(&adjusted, arm))
            .collect(),
    ))
}

/// The posteriors of conversion rates in one cohort.
pub(crate) fn conjugate(
    cells: &[Cell],
    learner: Option<&v1::LearnerRecord>,
) -> Result<Vec<Posterior>, InputError> {
    let (alpha, beta) = prior(learner)?;
    let of = |cell: &Cell| {
        let successes = cell.units * cell.mean;
        Posterior::Beta {
            alpha: alpha + successes,
            beta: beta + (cell.units - successes).max(0.0),
        }
    };
    Ok(cells.iter().map(of).collect())
}

/// Prior pseudo-observations of a proportion. An unset field (0) means one success and one failure.
fn prior(learner: Option<&v1::LearnerRecord>) -> Result<(f64, f64), InputError> {
    let read = |millionths: u64| {
        if millionths == 0 {
            1.0
        } else {
            millionths as f64 / 1e6
        }
    };
    let (alpha, beta) = learner.map_or((1.0, 1.0), |learner| {
        (
            read(learner.prior_alpha_millionths),
            read(learner.prior_beta_millionths),
        )
    });
    // Below 1 the density is infinite at 0 or 1, which breaks the quadrature.
    if alpha < 1.0 || beta < 1.0 || alpha + beta > 1e9 {
        return Err(InputError::Range("prior pseudo-observations below 1"));
    }
    Ok((alpha, beta))
}

fn stratified_beta(arm: &AdjustedArm, alpha: f64, beta: f64) -> Posterior {
    if arm.units <= 0.0 {
        return Posterior::Beta { alpha, beta };
    }
    let mean = arm.mean.clamp(0.0, 1.0);
    // Stay away from 0 and 1, where the variance would be 0 and the effective units infinite.
    let inner = (mean * arm.units + 1.0) / (arm.units + 2.0);
    let worth = if arm.variance > 0.0 {
        inner * (1.0 - inner) / arm.variance
    } else {
        arm.units
    };
    // Strata are assumed to explain at most half of the variance; more is an artifact of the quasi-variance.
    let units = worth.min(2.0 * arm.units);
    Posterior::Beta {
        alpha: alpha + mean * units,
        beta: beta + (1.0 - mean) * units,
    }
}

fn normal(adjusted: &Adjusted, arm: &AdjustedArm) -> Posterior {
    let unit = adjusted.unit_variance;
    if arm.units <= 0.0 || !arm.variance.is_finite() {
        return Posterior::Normal {
            mean: adjusted.mean,
            sd: libm::sqrt(unit),
        };
    }
    let freedom = (arm.units - 1.0).max(0.0);
    // A handful of equal values (most units spend nothing) must not look like certainty.
    let variance = (freedom * arm.variance + VARIANCE_SHRINKAGE_UNITS * unit / arm.units)
        / (freedom + VARIANCE_SHRINKAGE_UNITS);
    let data = 1.0 / variance;
    let prior = 1.0 / unit;
    Posterior::Normal {
        mean: (data * arm.mean + prior * adjusted.mean) / (data + prior),
        sd: libm::sqrt(1.0 / (data + prior)),
    }
}
