//! The effect of a treatment: difference or relative lift, its variance and degrees of freedom.
//!
//! The relative lift is (b - a) / |a| with a's plain mean below, so that more is a lift also where means are negative; its variance is the
//! delta method's,
//! Var(b) / a^2 + Var(a) b^2 / a^4 (Fieller 1954; Deng et al. 2018, eq. 4). With a covariate the adjusted difference stands over
//! the plain mean, and the covariance of the two is part of the variance. Degrees of freedom are Welch and Satterthwaite's.

use super::arm::{Arm, Part, covariance, pooled_theta};
use crate::special::chi_square_tail;

/// What the effect is counted in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scale {
    /// Share of control's mean.
    Relative,
    /// The metric's own unit.
    Absolute,
}

/// Why there is no effect to speak of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undefined {
    /// An arm of fewer than two units, or whose metric does not vary: nothing says how far chance moves it.
    ZeroNegativeVariance,
    /// Control's mean is 0: no share of it can be formed.
    BaselineVariationZero,
}

impl Undefined {
    /// The name that the results carry.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ZeroNegativeVariance => "ZERO_NEGATIVE_VARIANCE",
            Self::BaselineVariationZero => "BASELINE_VARIATION_ZERO",
        }
    }

    /// What it means and what can be done.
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
    /// Control's plain mean.
    pub baseline: f64,
    /// Counted in.
    pub scale: Scale,
    /// What the covariate was multiplied by.
    pub theta: f64,
}

impl Effect {
    /// Standard error.
    #[must_use]
    pub fn standard_error(&self) -> f64 {
        libm::sqrt(self.variance)
    }
}

/// (Var(a)/n + Var(b)/n)^2 over its parts: Welch (1947).
fn welch_freedom(a: f64, units_a: f64, b: f64, units_b: f64) -> f64 {
    let (own, other) = (a / units_a, b / units_b);
    let sum = own + other;
    let below = own * own / (units_a - 1.0) + other * other / (units_b - 1.0);
    if below > 0.0 { sum * sum / below } else { f64::INFINITY }
}

/// Control's share in the variance of an adjusted relative lift, times control's squared mean: the plain mean below and the
/// adjusted one above move together.
fn adjusted_control(post: &Part, pre: &Part, products: f64, other: f64, theta: f64) -> f64 {
    let ratio = other / post.mean();
    (post.variance() * ratio * ratio - 2.0 * theta * covariance(post, pre, products) * ratio
        + theta * theta * pre.variance())
        / post.n
}

/// The effect of `treatment` over `control`, of arms that both vary.
///
/// # Errors
/// When one does not, or a share of nothing is asked for.
pub fn effect(control: &Arm, treatment: &Arm, scale: Scale) -> Result<Effect, Undefined> {
    let theta = pooled_theta(control, treatment);
    let own = (control.variance(theta), treatment.variance(theta));
    let varies = both_vary(control, treatment, theta);
    of_variances(control, treatment, scale, theta, varies.then_some(own))
}

fn both_vary(control: &Arm, treatment: &Arm, theta: f64) -> bool {
    control.variance(theta) > 0.0 && treatment.variance(theta) > 0.0
}

/// Events of an arm below which its own variance is not relied on, where it is the smaller by far.
const FEW_EVENTS: f64 = 100.0;

/// Whether an arm with so many units, whose mean and variance of one unit are these, may have seen few events by chance, and so a low mean
/// and a low variance at once. Its own variance then finds harm where there is none: of 4 expected events in a twentieth of the units, in
/// 11 % instead of 2.5 %. Events are counted as n m^2 / (m^2 + s^2), which of a rate is its successes.
#[must_use]
pub fn is_thin(units: f64, other_units: f64, mean: f64, variance: f64) -> bool {
    let square = mean * mean;
    units < 0.5 * other_units && units * square < FEW_EVENTS * (square + variance)
}

/// Variances of one unit in both arms. An arm without any event does not vary, and yet chance moves it: it has that of both together, as if
/// there were no effect; one with few events has no less. `None` when neither varies.
fn variances(control: &Arm, treatment: &Arm, theta: f64) -> Option<(f64, f64)> {
    let (a, b) = (control.variance(theta), treatment.variance(theta));
    // `greater` also catches what is no number.
    match (a > 0.0, b > 0.0) {
        (true, true) => {
            let thin = |arm: &Arm, other: &Arm| {
                is_thin(arm.units(), other.units(), arm.plain_mean(), arm.variance(0.0))
            };
            let (thin_a, thin_b) = (thin(control, treatment), thin(treatment, control));
            let both = if thin_a || thin_b { control.plus(treatment) } else { None };
            let least = |own: f64, thin: bool| match &both {
                Some(both) if thin => own.max(both.variance(theta)),
                _ => own,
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

/// The same with a given theta, as one over all strata; one arm alone may be constant.
///
/// # Errors
/// When neither arm varies or one has fewer than two units, or a share of nothing is asked for.
pub fn effect_with(control: &Arm, treatment: &Arm, scale: Scale, theta: f64) -> Result<Effect, Undefined> {
    of_variances(control, treatment, scale, theta, variances(control, treatment, theta))
}

fn of_variances(
    control: &Arm,
    treatment: &Arm,
    scale: Scale,
    theta: f64,
    variances: Option<(f64, f64)>,
) -> Result<Effect, Undefined> {
    let (n_a, n_b) = (control.units(), treatment.units());
    let defined = !control.has_zero_denominator() && !treatment.has_zero_denominator();
    let found = variances.filter(|_| defined && n_a >= 2.0 && n_b >= 2.0);
    let (var_a, var_b) = found.ok_or(Undefined::ZeroNegativeVariance)?;
    let baseline = control.plain_mean();
    let difference = treatment.mean(theta) - control.mean(theta);
    let freedom = welch_freedom(var_a, n_a, var_b, n_b);
    let units = n_a + n_b;
    if scale == Scale::Absolute {
        let variance = var_a / n_a + var_b / n_b;
        return Ok(Effect { estimate: difference, variance, freedom, units, baseline, scale, theta });
    }
    if baseline == 0.0 {
        return Err(Undefined::BaselineVariationZero);
    }
    let square = baseline * baseline;
    let ratio = treatment.plain_mean() / baseline;
    let control_share = match control {
        Arm::Adjusted { post, pre, products } if post.variance() > 0.0 => {
            adjusted_control(post, pre, *products, treatment.plain_mean(), theta) / square
        }
        _ => var_a / n_a * ratio * ratio / square,
    };
    let variance = var_b / (n_b * square) + control_share;
    Ok(Effect { estimate: difference / baseline.abs(), variance, freedom, units, baseline, scale, theta })
}

/// Post-stratification: the strata's differences weighted by their share of all units, with the variance that belongs to it
/// (Miratrix, Sekhon & Yu 2013, eq. 4). Strata in which an arm does not vary or is empty are pooled into one, so that no unit is
/// lost. Relative lift: over the likewise weighted mean of control, variances and covariance by the delta method.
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
    let Some((all_a, all_b)) = whole else { return Err(Undefined::ZeroNegativeVariance) };
    let theta = pooled_theta(&all_a, &all_b);
    if let Some((a, b)) = thin {
        if both_vary(&a, &b, theta) {
            kept.push((a, b));
        } else if let Some((first_a, first_b)) = kept.first_mut() {
            // Too thin even together: they join the first stratum rather than vanish.
            if let Some((sum_a, sum_b)) = first_a.plus(&a).zip(first_b.plus(&b)) {
                (*first_a, *first_b) = (sum_a, sum_b);
            }
        }
    }
    if kept.len() <= 1 {
        return effect_with(&all_a, &all_b, scale, theta);
    }
    let units: f64 = kept.iter().map(|(a, b)| a.units() + b.units()).sum();
    let (mut difference, mut baseline, mut lift) = (0.0, 0.0, 0.0);
    let (mut var_a, mut var_b, mut below) = (0.0, 0.0, 0.0);
    for (a, b) in &kept {
        let share = (a.units() + b.units()) / units;
        difference += share * (b.mean(theta) - a.mean(theta));
        baseline += share * a.plain_mean();
        lift += share * b.plain_mean();
        let (own, other) = (a.variance(theta) / a.units(), b.variance(theta) / b.units());
        var_a += share * share * own;
        var_b += share * share * other;
        let square = share * share * share * share;
        below +=
            square * (own * own / (a.units() - 1.0).max(1.0) + other * other / (b.units() - 1.0).max(1.0));
    }
    let sum = var_a + var_b;
    let freedom = if below > 0.0 { sum * sum / below } else { f64::INFINITY };
    let effect = Effect { estimate: difference, variance: sum, freedom, units, baseline, scale, theta };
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
                Arm::Adjusted { post, pre, products } => {
                    (post.variance() * ratio * ratio - 2.0 * theta * covariance(post, pre, *products) * ratio
                        + theta * theta * pre.variance())
                        / post.n
                }
                _ => a.variance(theta) / a.units() * ratio * ratio,
            };
    }
    Ok(Effect { estimate: difference / baseline.abs(), variance, ..effect })
}

/// Whether effects of several groups are one: Cochran's test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Heterogeneity {
    /// Weighted squares around the common effect.
    pub q: f64,
    /// Groups less one.
    pub freedom: u32,
    /// Chance of such a q when all are one.
    pub p_value: f64,
}

/// Q = sum of (effect - common effect)^2 / variance, chi-square with a degree of freedom less than there are groups (Cochran 1954).
/// `None` with fewer than two groups.
#[must_use]
pub fn heterogeneity(effects: &[Effect]) -> Option<Heterogeneity> {
    let freedom = u32::try_from(effects.len()).ok()?.checked_sub(1).filter(|freedom| *freedom > 0)?;
    let weights: f64 = effects.iter().map(|effect| 1.0 / effect.variance).sum();
    let common = effects.iter().map(|effect| effect.estimate / effect.variance).sum::<f64>() / weights;
    let q = effects
        .iter()
        .map(|effect| (effect.estimate - common) * (effect.estimate - common) / effect.variance)
        .sum::<f64>();
    q.is_finite().then(|| Heterogeneity { q, freedom, p_value: chi_square_tail(q, freedom) })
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
        assert!((found.estimate - 0.1).abs() < 1e-15 && (found.standard_error() - error).abs() < 1e-15);
        assert_eq!(
            effect_with(&rate(0.0), &rate(500.0), Scale::Relative, 0.0),
            Err(Undefined::BaselineVariationZero)
        );
        assert_eq!(effect(&rate(0.0), &rate(500.0), Scale::Absolute), Err(Undefined::ZeroNegativeVariance));
        assert!(effect_with(&rate(0.0), &rate(0.0), Scale::Absolute, 0.0).is_err());
    }

    #[test]
    fn a_small_arm_with_few_events_has_the_variance_of_both_at_least() {
        let rate = |units: f64, sum: f64| Arm::Single(Part::proportion(units, sum));
        let (control, canary) = (rate(38_000.0, 76.0), rate(2_000.0, 1.0));
        let z = |found: Effect| found.estimate / found.standard_error();
        assert!(z(effect(&control, &canary, Scale::Absolute).unwrap()) < -2.5, "as the sums alone say");
        let found = effect_with(&control, &canary, Scale::Absolute, 0.0).unwrap();
        assert!(z(found) > -1.6, "{found:?}");
        // Where events are many, or the arms alike, nothing changes.
        for (control, arm) in [(rate(4e5, 2e4), rate(4e4, 1.5e3)), (rate(500.0, 30.0), rate(500.0, 12.0))] {
            let plain = effect(&control, &arm, Scale::Absolute);
            assert_eq!(effect_with(&control, &arm, Scale::Absolute, 0.0), plain);
        }
    }

    #[test]
    fn less_of_a_negative_mean_is_a_loss() {
        let arm = |mean: f64| Arm::Single(Part::mean_of(100.0, 100.0 * mean, 100.0 * (mean * mean + 1.0)));
        let found = effect(&arm(-10.0), &arm(-10.25), Scale::Relative).unwrap();
        assert!((found.estimate + 0.025).abs() < 1e-12, "{found:?}");
    }

    #[test]
    fn a_small_spread_around_a_large_mean_is_kept() {
        let values = |more: f64| (0..1_000).map(move |at| 3e9 + more + f64::from(at % 10));
        let arm = |more: f64| {
            let own = values(more).map(|value| value - 3e9);
            let (sum, squares) = own.fold((0.0, 0.0), |(sum, squares), own| (sum + own, squares + own * own));
            Arm::Single(Part::mean_of(1_000.0, sum, squares).shifted(3e9))
        };
        let found = effect(&arm(0.0), &arm(1.0), Scale::Absolute).unwrap();
        assert!((found.estimate - 1.0).abs() < 1e-9 && (found.baseline - 3e9 - 4.5).abs() < 1e-6);
        // Variance of 0 to 9 is 8.25.
        assert!((found.variance - 2.0 * 8.25 / 999.0).abs() < 1e-9, "{found:?}");
    }

    #[test]
    fn groups_that_differ_are_told_from_those_that_do_not() {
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
        assert!(heterogeneity(&[effect(1.0, 1.0), effect(1.0, 2.0)]).unwrap().p_value > 0.999);
    }
}
