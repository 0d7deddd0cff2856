//! A treatment effect: the difference or relative lift, its variance and its degrees of freedom.
//!
//! The relative lift is (b - a) / |a|, where the denominator is a's unadjusted mean, so an increase is
//! positive even for negative means. Its variance is Var(b) / a^2 + Var(a) b^2 / a^4 by the delta method
//! (Fieller 1954; Deng et al. 2018, eq. 4). With a covariate, the adjusted difference is divided by the
//! unadjusted mean, and the variance includes their covariance. Degrees of freedom are Welch-Satterthwaite.

use super::arm::{Arm, Part, covariance, pooled_theta};
use crate::special::chi_square_tail;

/// The scale of an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scale {
    /// Relative to control's mean.
    Relative,
    /// The metric's own unit.
    Absolute,
}

/// Why an effect cannot be estimated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undefined {
    /// An arm has fewer than two units or a constant metric, so its variance is unknown.
    ZeroNegativeVariance,
    /// Control's mean is 0, so the relative lift is undefined.
    BaselineVariationZero,
}

impl Undefined {
    /// The name used in results.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ZeroNegativeVariance => "ZERO_NEGATIVE_VARIANCE",
            Self::BaselineVariationZero => "BASELINE_VARIATION_ZERO",
        }
    }

    /// An explanation and a suggested fix.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::ZeroNegativeVariance => {
                "the variance is zero or undefined: an arm has fewer than two units, all values are equal or too large, or a ratio's \
                 denominator sums to 0; wait for data or check the column"
            }
            Self::BaselineVariationZero => {
                "control's mean is 0, so the relative lift is undefined; use the absolute difference"
            }
        }
    }
}

/// An estimated effect.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Effect {
    /// Difference, or relative lift.
    pub estimate: f64,
    /// Its variance.
    pub variance: f64,
    /// Degrees of freedom.
    pub freedom: f64,
    /// Units of both arms.
    pub units: f64,
    /// Control's unadjusted mean.
    pub baseline: f64,
    /// The scale of `estimate`.
    pub scale: Scale,
    /// The covariate's coefficient.
    pub theta: f64,
}

impl Effect {
    /// Standard error.
    #[must_use]
    pub fn standard_error(&self) -> f64 {
        libm::sqrt(self.variance)
    }
}

/// The Welch-Satterthwaite degrees of freedom (Welch 1947).
fn welch_freedom(a: f64, units_a: f64, b: f64, units_b: f64) -> f64 {
    let mean_variance = a / units_a;
    let other = b / units_b;
    let sum = mean_variance + other;
    let below = mean_variance * mean_variance / (units_a - 1.0) + other * other / (units_b - 1.0);
    if below > 0.0 {
        sum * sum / below
    } else {
        f64::INFINITY
    }
}

/// Control's contribution to the variance of an adjusted relative lift, times control's squared mean.
/// Accounts for the correlation between the unadjusted denominator and the adjusted numerator.
fn adjusted_control(post: &Part, pre: &Part, products: f64, other: f64, theta: f64) -> f64 {
    let ratio = other / post.mean();
    (post.variance() * ratio * ratio - 2.0 * theta * covariance(post, pre, products) * ratio
        + theta * theta * pre.variance())
        / post.n
}

/// The effect of `treatment` over `control`. Both arms must have nonzero variance.
///
/// # Errors
/// When an arm has no variance, or a relative lift is requested for a zero baseline.
pub fn effect(control: &Arm, treatment: &Arm, scale: Scale) -> Result<Effect, Undefined> {
    let theta = pooled_theta(control, treatment);
    let arm_variances = (control.variance(theta), treatment.variance(theta));
    let varies = both_vary(control, treatment, theta);
    of_variances(
        control,
        treatment,
        scale,
        theta,
        varies.then_some(arm_variances),
    )
}

fn both_vary(control: &Arm, treatment: &Arm, theta: f64) -> bool {
    control.variance(theta) > 0.0 && treatment.variance(theta) > 0.0
}

/// With fewer events, a much smaller arm's own variance is unreliable.
const FEW_EVENTS: f64 = 100.0;

/// Whether a small arm has so few events that its mean and variance may both be low by chance. Its own
/// variance would then report false harm: with 4 expected events in a twentieth of the units, in 11% of cases
/// instead of 2.5%. Events are estimated as n m^2 / (m^2 + s^2), which for a rate equals the successes.
#[must_use]
pub fn is_thin(units: f64, other_units: f64, mean: f64, variance: f64) -> bool {
    let square = mean * mean;
    units < 0.5 * other_units && units * square < FEW_EVENTS * (square + variance)
}

/// Per-unit variances of both arms. An arm without events has zero sample variance, so it gets the pooled
/// variance; an arm with few events gets at least that. `None` when neither arm varies.
fn variances(control: &Arm, treatment: &Arm, theta: f64) -> Option<(f64, f64)> {
    let a = control.variance(theta);
    let b = treatment.variance(theta);

    // These comparisons are also false for NaN.
    match (a > 0.0, b > 0.0) {
        (true, true) => {
            let thin = |arm: &Arm, other: &Arm| {
                is_thin(
                    arm.units(),
                    other.units(),
                    arm.plain_mean(),
                    arm.variance(0.0),
                )
            };

            let thin_a = thin(control, treatment);
            let thin_b = thin(treatment, control);
            let both = if thin_a || thin_b {
                control.plus(treatment)
            } else {
                None
            };

            let least = |arm_variance: f64, thin: bool| match &both {
                Some(both) if thin => arm_variance.max(both.variance(theta)),
                _ => arm_variance,
            };

            Some((least(a, thin_a), least(b, thin_b)))
        }
        (false, false) => None,
        (control_varies, _) => {
            let both = control.plus(treatment)?.variance(theta);
            (both > 0.0).then_some(if control_varies { (a, both) } else { (both, b) })
        }
    }
}

/// Like `effect`, with a given theta such as one pooled over all strata. One arm may be constant.
///
/// # Errors
/// When neither arm varies, one has fewer than two units, or a relative lift is requested for a zero
/// baseline.
pub fn effect_with(
    control: &Arm,
    treatment: &Arm,
    scale: Scale,
    theta: f64,
) -> Result<Effect, Undefined> {
    of_variances(
        control,
        treatment,
        scale,
        theta,
        variances(control, treatment, theta),
    )
}

fn of_variances(
    control: &Arm,
    treatment: &Arm,
    scale: Scale,
    theta: f64,
    variances: Option<(f64, f64)>,
) -> Result<Effect, Undefined> {
    let n_a = control.units();
    let n_b = treatment.units();
    let defined = !control.has_zero_denominator() && !treatment.has_zero_denominator();
    let has_enough_units = n_a >= 2.0 && n_b >= 2.0;
    if !defined || !has_enough_units {
        return Err(Undefined::ZeroNegativeVariance);
    }

    let (var_a, var_b) = variances.ok_or(Undefined::ZeroNegativeVariance)?;
    let baseline = control.plain_mean();
    let difference = treatment.mean(theta) - control.mean(theta);
    let freedom = welch_freedom(var_a, n_a, var_b, n_b);
    let units = n_a + n_b;
    if scale == Scale::Absolute {
        let variance = var_a / n_a + var_b / n_b;
        return Ok(Effect {
            estimate: difference,
            variance,
            freedom,
            units,
            baseline,
            scale,
            theta,
        });
    }

    if baseline == 0.0 {
        return Err(Undefined::BaselineVariationZero);
    }
    let square = baseline * baseline;
    let ratio = treatment.plain_mean() / baseline;
    let control_share = match control {
        Arm::Adjusted {
            post,
            pre,
            products,
        } if post.variance() > 0.0 => {
            adjusted_control(post, pre, *products, treatment.plain_mean(), theta) / square
        }
        _ => var_a / n_a * ratio * ratio / square,
    };

    let variance = var_b / (n_b * square) + control_share;
    Ok(Effect {
        estimate: difference / baseline.abs(),
        variance,
        freedom,
        units,
        baseline,
        scale,
        theta,
    })
}

/// Post-stratification: weights each stratum's difference by its share of units, with the matching variance
/// (Miratrix, Sekhon & Yu 2013, eq. 4). Strata with an empty or constant arm are pooled so that no unit is
/// lost. The relative lift divides by control's mean under the same weights, using the delta method.
///
/// # Errors
/// As [`effect`], when no stratum is left.
pub fn post_stratified(strata: &[(Arm, Arm)], scale: Scale) -> Result<Effect, Undefined> {
    let mut whole: Option<(Arm, Arm)> = None;
    let mut kept: Vec<(Arm, Arm)> = Vec::with_capacity(strata.len());
    let mut thin: Option<(Arm, Arm)> = None;
    let join = |sum: Option<(Arm, Arm)>, (control, treatment): &(Arm, Arm)| match sum {
        Some((a, b)) => a.plus(control).zip(b.plus(treatment)),
        None => Some((*control, *treatment)),
    };

    for stratum in strata {
        whole = join(whole, stratum);
        if both_vary(&stratum.0, &stratum.1, 0.0) {
            kept.push(*stratum);
        } else {
            thin = join(thin, stratum);
        }
    }

    let Some((all_a, all_b)) = whole else {
        return Err(Undefined::ZeroNegativeVariance);
    };
    let theta = pooled_theta(&all_a, &all_b);
    if let Some((a, b)) = thin {
        if both_vary(&a, &b, theta) {
            kept.push((a, b));
        } else if let Some((first_a, first_b)) = kept.first_mut() {
            // Still too sparse when pooled: merge them into the first stratum instead of dropping them.
            if let Some((sum_a, sum_b)) = first_a.plus(&a).zip(first_b.plus(&b)) {
                *first_a = sum_a;
                *first_b = sum_b;
            }
        }
    }

    if kept.len() <= 1 {
        return effect_with(&all_a, &all_b, scale, theta);
    }
    let units: f64 = kept.iter().map(|(a, b)| a.units() + b.units()).sum();
    let mut difference = 0.0;
    let mut baseline = 0.0;
    let mut lift = 0.0;
    let mut var_a = 0.0;
    let mut var_b = 0.0;
    let mut below = 0.0;
    for (a, b) in &kept {
        let share = (a.units() + b.units()) / units;
        difference += share * (b.mean(theta) - a.mean(theta));
        baseline += share * a.plain_mean();
        lift += share * b.plain_mean();
        let control_variance = a.variance(theta) / a.units();
        let other = b.variance(theta) / b.units();
        var_a += share * share * control_variance;
        var_b += share * share * other;
        let square = share * share * share * share;
        below += square
            * (control_variance * control_variance / (a.units() - 1.0).max(1.0)
                + other * other / (b.units() - 1.0).max(1.0));
    }

    let sum = var_a + var_b;
    let freedom = if below > 0.0 {
        sum * sum / below
    } else {
        f64::INFINITY
    };

    let effect = Effect {
        estimate: difference,
        variance: sum,
        freedom,
        units,
        baseline,
        scale,
        theta,
    };

    if scale == Scale::Absolute {
        return Ok(effect);
    }
    if baseline == 0.0 {
        return Err(Undefined::BaselineVariationZero);
    }
    let square = baseline * baseline;
    let ratio = lift / baseline;
    let mut variance = var_b / square;
    for (a, b) in &kept {
        let share = (a.units() + b.units()) / units;
        variance += share * share / square
            * match a {
                Arm::Adjusted {
                    post,
                    pre,
                    products,
                } => {
                    (post.variance() * ratio * ratio
                        - 2.0 * theta * covariance(post, pre, *products) * ratio
                        + theta * theta * pre.variance())
                        / post.n
                }
                _ => a.variance(theta) / a.units() * ratio * ratio,
            };
    }

    Ok(Effect {
        estimate: difference / baseline.abs(),
        variance,
        ..effect
    })
}

/// Cochran's test of whether several groups share one effect.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Heterogeneity {
    /// Weighted squares around the common effect.
    pub q: f64,
    /// Number of groups minus one.
    pub freedom: u32,
    /// The p-value under a common effect.
    pub p_value: f64,
}

/// Q = sum of (effect - common effect)^2 / variance, chi-square with groups - 1 degrees of freedom (Cochran
/// 1954). `None` with fewer than two groups.
#[must_use]
pub fn heterogeneity(effects: &[Effect]) -> Option<Heterogeneity> {
    let freedom = u32::try_from(effects.len())
        .ok()?
        .checked_sub(1)
        .filter(|freedom| *freedom > 0)?;

    let weights: f64 = effects.iter().map(|effect| 1.0 / effect.variance).sum();
    let common = effects
        .iter()
        .map(|effect| effect.estimate / effect.variance)
        .sum::<f64>()
        / weights;

    let q = effects
        .iter()
        .map(|effect| (effect.estimate - common) * (effect.estimate - common) / effect.variance)
        .sum::<f64>();

    q.is_finite().then(|| Heterogeneity {
        q,
        freedom,
        p_value: chi_square_tail(q, freedom),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arm_without_any_event_still_has_an_effect() {
        let rate = |sum: f64| Arm::Single(Part::proportion(5_000.0, sum));
        let found = effect_with(&rate(0.0), &rate(500.0), Scale::Absolute, 0.0).unwrap();
        // Control's variance is that of 500 in 10,000.
        let error = libm::sqrt((0.05 * 0.95 + 0.1 * 0.9) / 5_000.0);
        assert!(
            (found.estimate - 0.1).abs() < 1e-15 && (found.standard_error() - error).abs() < 1e-15
        );
        assert_eq!(
            effect_with(&rate(0.0), &rate(500.0), Scale::Relative, 0.0),
            Err(Undefined::BaselineVariationZero)
        );
        assert_eq!(
            effect(&rate(0.0), &rate(500.0), Scale::Absolute),
            Err(Undefined::ZeroNegativeVariance)
        );
        assert!(effect_with(&rate(0.0), &rate(0.0), Scale::Absolute, 0.0).is_err());
    }

    #[test]
    fn a_small_arm_with_few_events_gets_at_least_the_pooled_variance() {
        let rate = |units: f64, sum: f64| Arm::Single(Part::proportion(units, sum));
        let control = rate(38_000.0, 76.0);
        let canary = rate(2_000.0, 1.0);
        let z = |found: Effect| found.estimate / found.standard_error();
        assert!(
            z(effect(&control, &canary, Scale::Absolute).unwrap()) < -2.5,
            "as the sums alone say"
        );
        let found = effect_with(&control, &canary, Scale::Absolute, 0.0).unwrap();
        assert!(z(found) > -1.6, "{found:?}");
        // Nothing changes with many events or similar arm sizes.
        for (control, arm) in [
            (rate(4e5, 2e4), rate(4e4, 1.5e3)),
            (rate(500.0, 30.0), rate(500.0, 12.0)),
        ] {
            let plain = effect(&control, &arm, Scale::Absolute);
            assert_eq!(effect_with(&control, &arm, Scale::Absolute, 0.0), plain);
        }
    }

    #[test]
    fn a_decrease_of_a_negative_mean_is_a_negative_lift() {
        let arm = |mean: f64| {
            Arm::Single(Part::mean_of(
                100.0,
                100.0 * mean,
                100.0 * (mean * mean + 1.0),
            ))
        };
        let found = effect(&arm(-10.0), &arm(-10.25), Scale::Relative).unwrap();
        assert!((found.estimate + 0.025).abs() < 1e-12, "{found:?}");
    }

    #[test]
    fn a_small_spread_around_a_large_mean_is_kept() {
        let values = |more: f64| (0..1_000).map(move |at| 3e9 + more + f64::from(at % 10));
        let arm = |more: f64| {
            let centered_values = values(more).map(|value| value - 3e9);
            let (sum, squares) = centered_values.fold((0.0, 0.0), |(sum, squares), value| {
                (sum + value, squares + value * value)
            });
            Arm::Single(Part::mean_of(1_000.0, sum, squares).shifted(3e9))
        };
        let found = effect(&arm(0.0), &arm(1.0), Scale::Absolute).unwrap();
        assert!((found.estimate - 1.0).abs() < 1e-9 && (found.baseline - 3e9 - 4.5).abs() < 1e-6);
        // Variance of 0 to 9 is 8.25.
        assert!(
            (found.variance - 2.0 * 8.25 / 999.0).abs() < 1e-9,
            "{found:?}"
        );
    }

    #[test]
    fn heterogeneity_is_detected_only_when_groups_differ() {
        let effect = |estimate, variance| Effect {
            estimate,
            variance,
            freedom: 1e3,
            units: 1e3,
            baseline: 1.0,
            scale: Scale::Relative,
            theta: 0.0,
        };

        // Weights 1, 1, 1/4: common effect (1 + 3 + 2) / 2.25, Q = sum of weighted squares around it.
        let found = heterogeneity(&[effect(1.0, 1.0), effect(3.0, 1.0), effect(8.0, 4.0)]).unwrap();
        let common = 6.0 / 2.25;
        let q = (1.0 - common) * (1.0 - common)
            + (3.0 - common) * (3.0 - common)
            + (8.0 - common) * (8.0 - common) / 4.0;
        assert!((found.q - q).abs() < 1e-12 && found.freedom == 2);

        // With two degrees of freedom the tail is exp(-q / 2).
        assert!((found.p_value - libm::exp(-q / 2.0)).abs() < 1e-12);
        assert_eq!(heterogeneity(&[effect(1.0, 1.0)]), None);
        assert!(
            heterogeneity(&[effect(1.0, 1.0), effect(1.0, 2.0)])
                .unwrap()
                .p_value
                > 0.999
        );
    }
}
