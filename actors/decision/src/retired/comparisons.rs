//! A running experiment's moments as effects: what every method of this folder takes, from the ledger's integers.
//!
//! ```text
//!   DecisionInputs ── moments ──> cells, with and without covariates ── contrast ──> Effect ──> frequentist, sequential, group, bayes
//! ```
//!
//! Arms are compared within strata of time only (`contrast.rs`), because the allocation learns while behaviour swings. With one stratum
//! the numbers are those of the sums by themselves (`effect.rs`), to the last digits: a file and its replay through a node agree.
//!
//! The relative lift is R = D / m, D the difference after covariates and m control's plain mean. Arms are taken as independent with their
//! quasi-variances: q_m of the plain mean, q_a of the adjusted one, which is also what both have in common when theta is the best one. So
//! Cov(D, m) = -q_a, and by the delta method Var(R) = (Var(D) + q_m R^2 + 2 q_a R) / m^2. It is told as a share of |m|.

use featureops_proto::v1;
use featureops_proto::v1::experiment::Policy;

use super::inverse_variance::adjust;
use crate::analysis::comparison::Comparison;
use crate::analysis::effect::{Effect, Scale, Undefined, is_thin};
use crate::error::InputError;
use crate::means::{Adjusted, AdjustedArm, Contrast};
use crate::moments::{Both, Scope, Table, both};

/// Every arm but control, over all strata of the inputs, of whatever generation.
///
/// # Errors
/// When the inputs contradict themselves.
pub fn comparisons(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Result<Vec<Comparison>, InputError> {
    let Both {
        plain,
        adjusted: with,
    } = both(inputs, metric, Scope::Everything)?;
    let is_non_negative = crate::inputs::is_non_negative(inputs, metric);
    of_tables(
        &plain,
        with.as_ref().map(|(table, _)| table),
        is_non_negative,
        inputs.policy() == Policy::Fixed,
    )
}

/// Compares every arm with control, from a metric's cells and those after covariates.
///
/// Where the allocation is `steady` all units inform alike. Where it learns, an arm that starves holds the information back, and a
/// sequence may only count what informs.
///
/// # Errors
/// When the design cannot be solved.
pub fn of_tables(
    table: &Table,
    with: Option<&Table>,
    is_non_negative: bool,
    steady: bool,
) -> Result<Vec<Comparison>, InputError> {
    let is_control_zero = table
        .strata
        .iter()
        .filter_map(|cells| cells.first())
        .all(|cell| cell.mean == 0.0);

    // Adjusting for cohorts is additive, so a mean near the end of its range can pass it.
    let least = if is_non_negative {
        0.0
    } else {
        f64::NEG_INFINITY
    };

    let most = if table.proportion { 1.0 } else { f64::INFINITY };
    let plain = adjust(table)?;
    let with = with.map(adjust).transpose()?.flatten();
    let one = |arm: usize| {
        let used = with.as_ref().or(plain.as_ref());
        let of = |adjusted: Option<&Adjusted>, arm: usize| {
            adjusted
                .and_then(|adjusted| adjusted.arms.get(arm))
                .map_or((0.0, 0.0), |arm| (arm.units, arm.mean.clamp(least, most)))
        };

        let has_baseline = !is_control_zero && of(plain.as_ref(), 0).1 != 0.0;
        let scaled = |scale| match used.zip(plain.as_ref()) {
            Some((adjusted, plain)) => effect_of(adjusted, plain, arm, scale, steady),
            None => Err(Undefined::ZeroNegativeVariance),
        };

        let unadjusted = with.as_ref().and(plain.as_ref());
        Comparison {
            arm,
            units: (of(used, 0).0, of(used, arm).0),
            means: (of(plain.as_ref(), 0).1, of(plain.as_ref(), arm).1),
            own_variance: used.map_or(f64::INFINITY, |adjusted| own_variance(adjusted, arm)),
            relative: scaled(Scale::Relative).and_then(|lift| {
                has_baseline
                    .then_some(lift)
                    .ok_or(Undefined::BaselineVariationZero)
            }),
            absolute: scaled(Scale::Absolute),
            unadjusted: unadjusted
                .and_then(|plain| effect_of(plain, plain, arm, Scale::Relative, steady).ok()),
        }
    };

    Ok((1..table.arms).map(one).collect())
}

fn own_variance(adjusted: &Adjusted, arm: usize) -> f64 {
    match adjusted.arms.get(arm) {
        Some(adjusted_arm) if adjusted_arm.variance > 0.0 => adjusted_arm.variance,
        Some(adjusted_arm) => adjusted.unit_variance / adjusted_arm.units,
        None => f64::INFINITY,
    }
}

/// Control's plain mean over all strata, and the variance of one unit of any arm: what a next experiment is sized by. `None` without
/// units.
///
/// # Errors
/// When the inputs contradict themselves.
pub fn baseline(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Result<Option<(f64, f64)>, InputError> {
    let adjusted = adjust(&both(inputs, metric, Scope::Everything)?.plain)?;
    Ok(adjusted.and_then(|found| {
        found
            .arms
            .first()
            .filter(|arm| arm.units > 0.0)
            .map(|arm| (arm.mean, found.unit_variance))
    }))
}

/// An arm that happens to miss the large values of a heavy tail shows a low mean and a low spread at once, and a learner then starves it,
/// so that both stay. Its own variance alone covers 93.7 % there instead of 95; half of that which all arms share makes up for it.
fn learned_variance(contrast: &Contrast) -> f64 {
    contrast
        .variance
        .max(0.5 * (contrast.variance + contrast.null_variance))
}

fn effect_of(
    adjusted: &Adjusted,
    plain: &Adjusted,
    arm: usize,
    scale: Scale,
    steady: bool,
) -> Result<Effect, Undefined> {
    let contrast = adjusted
        .contrast(arm)
        .ok_or(Undefined::ZeroNegativeVariance)?;
    let (Some(treatment), Some(control), Some(before)) = (
        adjusted.arms.get(arm),
        adjusted.arms.first(),
        plain.arms.first(),
    ) else {
        return Err(Undefined::ZeroNegativeVariance);
    };

    if treatment.units < 2.0 || control.units < 2.0 {
        return Err(Undefined::ZeroNegativeVariance);
    }
    let varies = |variance: f64| variance > 0.0;
    let both_vary =
        varies(treatment.variance) && varies(control.variance) && varies(contrast.variance);
    let thin = |arm: &AdjustedArm, other: &AdjustedArm| {
        is_thin(arm.units, other.units, arm.mean, arm.variance * arm.units)
    };
    let variance = match both_vary {
        true if thin(treatment, control) || thin(control, treatment) => {
            contrast.variance.max(contrast.null_variance)
        }
        true if steady => contrast.variance,
        true => learned_variance(&contrast),
        // An arm without any event has the variance that all arms share, as in `effect.rs`.
        false => contrast.null_variance,
    };

    if !varies(variance) {
        return Err(Undefined::ZeroNegativeVariance);
    }

    // Welch (1947), of the arms' own variances.
    let part = |variance: f64, units: f64| variance * variance / (units - 1.0).max(1e-9);
    let sum = treatment.variance + control.variance;
    let freedom = match both_vary {
        true => {
            sum * sum
                / (part(treatment.variance, treatment.units)
                    + part(control.variance, control.units))
        }
        false => (treatment.units + control.units - 2.0).max(1.0),
    };

    let units = if steady {
        treatment.units + control.units
    } else {
        contrast.effective_units
    };

    let baseline = before.mean;
    let effect = Effect {
        estimate: contrast.difference,
        variance,
        freedom,
        units,
        baseline,
        scale,
        theta: 0.0,
    };

    if scale == Scale::Absolute {
        return Ok(effect);
    }
    if baseline == 0.0 {
        return Err(Undefined::BaselineVariationZero);
    }
    let lift = contrast.difference / baseline;
    let variance = variance + before.variance * lift * lift + control.variance * 2.0 * lift;

    // Of an arm that has lost nearly everything the approximation may end below its own share.
    let variance = variance.max(treatment.variance) / (baseline * baseline);
    Ok(Effect {
        estimate: contrast.difference / baseline.abs(),
        variance,
        ..effect
    })
}
