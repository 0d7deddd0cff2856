//! The winner's curse: an effect that is reported because it looked large enough looks larger than it is.
//!
//! `docs/methods/statistics.md` explains the lift to plan for, and has its measured accuracy.

use featureops_proto::v1::MetricCell;
use featureops_proto::v1::experiment_result::Reading;

use super::distribution::normal_density;
use crate::special::normal_cdf;

/// This many standard errors beyond the bound, the correction is negligible.
const FAR: f64 = 8.0;

/// The part of a significant effect to plan for. `z` is the effect in standard errors.
///
/// A test that stops when it first reaches `z` overstates the effect by a factor of about 1 + 2 / z².
/// The simulation of daily looks below checks that.
#[must_use]
pub fn planning_share(z: f64) -> f64 {
    1.0 / (1.0 + 2.0 / (z * z))
}

/// The lift to plan for. `None` unless the variant differs significantly from control.
#[must_use]
pub fn planning_lift(cell: &MetricCell) -> Option<f64> {
    let share = planning_share(cell.difference? / cell.standard_error?);

    matches!(cell.reading(), Reading::Better | Reading::Worse).then_some(cell.lift? * share)
}

/// Corrects `estimate`, with standard error `error`, for having been selected by exceeding `bound` standard
/// errors. An estimate within the bound was not selected and is returned unchanged.
///
/// This is the maximum of the conditional likelihood (Zhong & Prentice 2008, Biostatistics 9:621, eq. 3). It assumes a single
/// look, and corrects far too much if the test stopped just beyond the bound.
#[must_use]
pub fn corrected(estimate: f64, error: f64, bound: f64) -> f64 {
    let z = (estimate / error).abs();
    let chosen = bound > 0.0 && bound.is_finite() && z.is_finite() && z > bound;
    if !chosen || z > bound + FAR {
        return estimate;
    }
    let expected = |mu: f64| {
        let inside = normal_cdf(mu - bound) + normal_cdf(-mu - bound);
        mu + (normal_density(bound - mu) - normal_density(bound + mu))
            / inside.max(f64::MIN_POSITIVE)
    };

    let mut low = 0.0;
    let mut high = z;
    for _ in 0..60 {
        let middle = 0.5 * (low + high);
        if expected(middle) < z {
            low = middle;
        } else {
            high = middle;
        }
    }

    estimate.signum() * 0.5 * (low + high) * error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chance::Chance;

    /// The measured lift and the lift to plan for on the day when a test first shows a winner. 5% of control's users convert.
    fn winner_under_daily_looks(
        true_lift: f64,
        daily_users: f64,
        rng: &mut Chance,
    ) -> Option<[f64; 2]> {
        use crate::confidence::{ratio, two_sided_radius};

        let mut conversions = [0.0; 2];
        for day in 1..=90 {
            for (total, rate) in conversions.iter_mut().zip([0.05, 0.05 * (1.0 + true_lift)]) {
                let expected = rate * daily_users / 2.0;
                let noise = crate::analysis::distribution::normal_quantile(rng.unit().max(1e-12));
                *total += expected + noise * libm::sqrt(expected * (1.0 - rate));
            }

            let users = daily_users * f64::from(day);
            let [control, variant] = conversions.map(|total| 2.0 * total / users);
            let error =
                libm::sqrt(2.0 * (control * (1.0 - control) + variant * (1.0 - variant)) / users);
            let z = (variant - control) / error;

            // By default, intervals are tuned for twice the users of the first week.
            if z.abs() > two_sided_radius(ratio(users, 14.0 * daily_users, 0.05), 0.05) {
                let lift = variant / control - 1.0;
                return (z > 0.0).then(|| [lift, lift * planning_share(z)]);
            }
        }

        None
    }

    #[test]
    fn the_median_lift_to_plan_for_is_near_the_truth_under_daily_looks() {
        let mut rng = Chance::from_seed(2_027);
        for daily_users in [2_000.0, 20_000.0] {
            for true_lift in [0.05, 0.15, 0.5] {
                let winners: Vec<[f64; 2]> = (0..2_000)
                    .filter_map(|_| winner_under_daily_looks(true_lift, daily_users, &mut rng))
                    .collect();
                let [measured, planned] = [0, 1].map(|column| {
                    let mut lifts: Vec<f64> = winners.iter().map(|winner| winner[column]).collect();
                    lifts.sort_by(f64::total_cmp);
                    lifts[lifts.len() / 2]
                });
                println!(
                    "{daily_users} a day, true {true_lift}: {} winners, measured {measured:.3}, planned {planned:.3}",
                    winners.len()
                );

                // Where most tests find no winner, all winners were lucky, and their own data cannot show that.
                if winners.len() < 1_000 {
                    assert!(true_lift < planned && planned < measured);
                } else {
                    assert!(
                        (planned / true_lift - 1.0).abs() < 0.25,
                        "{planned} for {true_lift}"
                    );
                }
            }
        }
    }

    #[test]
    fn unselected_and_overwhelming_estimates_are_unchanged() {
        assert_eq!(corrected(1.0, 1.0, 1.96), 1.0);
        assert_eq!(corrected(-30.0, 1.0, 1.96), -30.0);
        assert_eq!(corrected(3.0, 1.0, f64::INFINITY), 3.0);
        assert!((corrected(6.0, 1.0, 1.96) - 6.0).abs() < 1e-3);
        let weak = corrected(-2.0, 1.0, 1.96);
        assert!(weak > -1.0 && weak < 0.0, "{weak}");
        assert!((corrected(0.4, 0.2, 1.96) + corrected(-2.0, 1.0, 1.96) * 0.2).abs() < 1e-12);
    }

    /// With true effects normal around 0, the winners' raw estimates are inflated and the corrected ones
    /// barely are.
    #[test]
    fn winners_of_many_experiments_are_no_longer_exaggerated() {
        let mut rng = Chance::from_seed(11);
        let mut normal = || {
            let a = rng.unit().max(1e-300);
            let b = rng.unit();
            libm::sqrt(-2.0 * libm::log(a)) * libm::cos(core::f64::consts::TAU * b)
        };

        let mut truth = 0.0;
        let mut naive = 0.0;
        let mut ours = 0.0;
        for _ in 0..200_000 {
            let effect = 1.5 * normal();
            let seen = effect + normal();
            if seen > 1.96 {
                truth += effect;
                naive += seen;
                ours += corrected(seen, 1.0, 1.96);
            }
        }

        println!(
            "winners: naive {:.2} times the truth, corrected {:.2}",
            naive / truth,
            ours / truth
        );

        assert!(naive / truth > 1.3, "{}", naive / truth);
        assert!((0.75..1.25).contains(&(ours / truth)), "{}", ours / truth);
    }
}
