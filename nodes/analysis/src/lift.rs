//! A confidence interval for the relative lift that agrees with the test of the difference.
//!
//! The delta method treats the lift as normal. That is accurate while the control mean is known
//! precisely, but with rare events it excludes 0 far too often. Fieller's interval (1954) holds all
//! lifts L for which `difference - L * |control mean|` is not significant, so it excludes 0 exactly
//! when the difference does.

use featureops_decision::analysis::bayes::Posterior;
use featureops_decision::analysis::fieller::Fieller;
use featureops_decision::analysis::frequentist::Test;

use crate::tester::{Answer, Scaled};

/// The relative standard error of the control mean up to which the delta method is accurate.
pub(crate) const PRECISE_BASELINE: f64 = 0.15;

/// The parts of a comparison's variance that Fieller's interval needs.
#[derive(Debug, Clone, Copy)]
pub struct Variances {
    /// The treatment's share in the variance of the difference.
    pub treatment: f64,
    /// Variance of the unadjusted control mean. If absent, it is derived from the variance of the lift.
    pub baseline: Option<f64>,
}

/// Switches to Fieller's interval if the control mean is imprecise or the two scales disagree.
pub fn reconcile((relative, absolute): Answer, variances: Variances) -> Answer {
    let relative = relative.map(|lift| match &absolute {
        Ok(difference) => {
            if lift.effect.variance == 0.0
                && difference.effect.variance > 0.0
                && lift.estimate() == -1.0
            {
                return without_events(lift, difference);
            }

            let (_, baseline) = control_variances(&lift, difference, variances);
            let accurate = baseline.sqrt() <= PRECISE_BASELINE && lift.side() == difference.side();
            if accurate {
                lift
            } else {
                fieller(&lift, difference, variances)
            }
        }
        Err(_) => lift,
    });

    (relative, absolute)
}

/// A treatment without events has no variance of its own, so its interval is that of the difference.
fn without_events(lift: Scaled, difference: &Scaled) -> Scaled {
    let upper = difference.ends().1 / difference.effect.baseline.abs();
    let belief = lift.belief.map(|belief| Posterior {
        lower: -1.0,
        upper,
        ..belief
    });
    Scaled {
        effect: lift.effect,
        test: Test {
            lower: -1.0,
            upper,
            ln_p: difference.test.ln_p,
        },
        belief,
    }
}

/// A metric without negative values cannot fall by more than 100%.
pub fn bounded_below(mut lift: Scaled, non_negative: bool) -> Scaled {
    if non_negative {
        lift.test.lower = lift.test.lower.max(-1.0).min(lift.test.upper);
        if let Some(belief) = &mut lift.belief {
            belief.lower = belief.lower.max(-1.0).min(belief.upper);
        }
    }
    lift
}

/// The covariance of the difference with |control mean|, and that mean's variance, over its square.
fn control_variances(lift: &Scaled, difference: &Scaled, variances: Variances) -> (f64, f64) {
    let lift = lift.effect;
    let difference = difference.effect;
    let square = difference.baseline.powi(2);
    let control = (difference.variance - variances.treatment).max(0.0) / square;
    let covariance = -control * difference.baseline.signum();
    let baseline = match variances.baseline {
        Some(variance) => variance / square,
        None if lift.estimate.abs() < 1e-3 => control,
        None => {
            (lift.variance - difference.variance / square + 2.0 * lift.estimate * covariance)
                / lift.estimate.powi(2)
        }
    };
    (covariance, baseline.max(control))
}

/// The lift with Fieller's interval, at the critical value and with the p-value of the difference.
pub fn fieller(lift: &Scaled, difference: &Scaled, variances: Variances) -> Scaled {
    let (covariance, baseline) = control_variances(lift, difference, variances);
    let size = difference.effect.baseline.abs();
    let estimate = difference.estimate() / size;
    let radius = difference.ends().1 / size - estimate;
    let critical = (radius * size).powi(2) / difference.effect.variance;
    let variance = difference.effect.variance / (size * size);
    let (lower, upper) = Fieller {
        estimate,
        variance,
        covariance,
        base_variance: baseline,
    }
    .interval(critical);

    let belief = difference.belief.map(|belief| Posterior {
        mean: estimate,
        sd: belief.sd / size,
        lower,
        upper,
        risk_control: belief.risk_control / size,
        risk_treatment: belief.risk_treatment / size,
        ..belief
    });

    Scaled {
        effect: lift.effect,
        test: Test {
            lower,
            upper,
            ln_p: difference.test.ln_p,
        },
        belief,
    }
}

#[cfg(test)]
mod tests {
    use featureops_decision::analysis::arm::{Arm, Part};
    use featureops_decision::analysis::distribution::{normal_quantile, student_upper_quantile};
    use featureops_decision::chance::Chance;

    use super::*;
    use crate::tester::Tester;
    use crate::{Method, Options};

    fn answer(method: Method, control: Part, treatment: Part) -> Answer {
        let tester = Tester::of(&Options {
            method,
            alpha: 0.05,
            horizon: Some(4),
            ..Options::default()
        })
        .unwrap();
        tester
            .test(&Arm::Single(control), &Arm::Single(treatment))
            .unwrap()
    }

    fn lift(control: Part, treatment: Part) -> Option<Scaled> {
        let variances = Variances {
            treatment: treatment.variance() / treatment.n,
            baseline: None,
        };
        reconcile(answer(Method::Fixed, control, treatment), variances)
            .0
            .ok()
    }

    #[test]
    fn both_ends_are_at_the_critical_value_for_either_sign_of_the_control_mean() {
        for sign in [1.0, -1.0] {
            let a = Part::mean_of(500.0, sign * 20.0, 20.0);
            let b = Part::mean_of(500.0, sign * 37.0, 37.0);
            let found = lift(a, b).unwrap();
            assert_eq!(f64::from(found.side()), sign);
            for end in [found.test.lower, found.test.upper] {
                let ratio = 1.0 + sign * end;
                let t = (b.mean() - ratio * a.mean())
                    / ((b.variance() + ratio * ratio * a.variance()) / 500.0).sqrt();
                assert!(
                    (t.abs() - student_upper_quantile(0.025, found.effect.freedom)).abs() < 1e-9,
                    "{t}"
                );
            }
        }
    }

    #[test]
    fn a_treatment_without_events_has_an_interval() {
        let control = Part::mean_of(1_000.0, 100.0, 100.0);
        let treatment = Part::mean_of(1_000.0, 0.0, 0.0);
        let (relative, absolute) = answer(Method::Fixed, control, treatment);
        // A live experiment's lift has no variance in this case.
        let mut relative = relative.unwrap();
        relative.effect.variance = 0.0;
        let variances = Variances {
            treatment: 0.0,
            baseline: None,
        };
        let found = reconcile((Ok(relative), absolute), variances).0.unwrap();
        assert_eq!(found.test.lower, -1.0);
        assert!(
            (-0.99..-0.5).contains(&found.test.upper),
            "{}",
            found.test.upper
        );
    }

    #[test]
    fn the_interval_holds_its_level_on_rare_spend() {
        let mut random = Chance::from_seed(11);
        let mut arm = |rate: f64| {
            let mut part = Part::mean_of(2_000.0, 0.0, 0.0);
            let mut user = 0.0;
            loop {
                user += ((1.0 - random.unit()).ln() / (1.0 - rate).ln()).ceil();
                if user > part.n {
                    return part;
                }
                let spend = normal_quantile(random.unit()).exp();
                part.sum += spend;
                part.sum_squares += spend * spend;
            }
        };

        for (rate, truth) in [
            (0.0025, 0.0),
            (0.005, 0.0),
            (0.02, 0.0),
            (0.1, 0.0),
            (0.005, 0.5),
            (0.1, 0.5),
        ] {
            let runs = (0..4_000).filter_map(|_| lift(arm(rate), arm(rate * (1.0 + truth))));
            let missed = runs
                .filter(|found| truth < found.test.lower || truth > found.test.upper)
                .count();
            println!("{rate} of users spend, true lift {truth}: missed in {missed} of 4,000 runs");

            // At most three standard errors above 5%.
            assert!((40..=241).contains(&missed), "{rate}, {truth}: {missed}");
        }
    }

    #[test]
    fn no_method_finds_more_in_four_units_than_welch() {
        for method in [
            Method::Fixed,
            Method::Sequential,
            Method::Obf,
            Method::Bayes,
        ] {
            let difference = answer(
                method,
                Part::mean_of(2.0, 21.0, 221.0),
                Part::mean_of(2.0, 15.0, 113.0),
            )
            .1;
            assert_eq!(difference.unwrap().side(), 0, "{method:?}");
        }
    }
}
