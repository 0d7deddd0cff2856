//! Properties, and a second, naive model for each formula: brute-force integration and draws.

use featureops_decision::best::{Posterior, probability_best};
use featureops_decision::chance::Chance;
use featureops_decision::moments::table;
use featureops_decision::policies::bandit;
use featureops_decision::result::assess;
use featureops_decision::sample_ratio::{Shares, p_value};
use featureops_decision::weights::Bounds;
use featureops_proto::v1;
use proptest::prelude::*;
use statrs::distribution::{Beta, Continuous, ContinuousCDF, Normal};

use crate::harness::{adjusted, close, metric, proportions, slot};

fn cases(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

// ---- P(best) ----

/// Midpoint rule with 20,000 nodes over everything, the library's densities and distribution functions.
fn brute_force(posteriors: &[Posterior]) -> Vec<f64> {
    let density = |posterior: &Posterior, x: f64| match *posterior {
        Posterior::Beta { alpha, beta } => Beta::new(alpha, beta).unwrap().pdf(x),
        Posterior::Normal { mean, sd } => Normal::new(mean, sd).unwrap().pdf(x),
    };

    let below = |posterior: &Posterior, x: f64| match *posterior {
        Posterior::Beta { alpha, beta } => Beta::new(alpha, beta).unwrap().cdf(x),
        Posterior::Normal { mean, sd } => Normal::new(mean, sd).unwrap().cdf(x),
    };

    posteriors
        .iter()
        .enumerate()
        .map(|(arm, posterior)| {
            let mut low = posterior.mean() - 12.0 * posterior.sd();
            let mut high = posterior.mean() + 12.0 * posterior.sd();
            if matches!(posterior, Posterior::Beta { .. }) {
                low = low.max(0.0);
                high = (posterior.mean() + 30.0 * posterior.sd()).min(1.0);
            }

            let nodes = 20_000;
            let step = (high - low) / f64::from(nodes);
            (0..nodes)
                .map(|node| {
                    let x = low + step * (f64::from(node) + 0.5);
                    let others: f64 = posteriors
                        .iter()
                        .enumerate()
                        .filter(|(other, _)| *other != arm)
                        .map(|(_, other)| below(other, x))
                        .product();

                    step * density(posterior, x) * others
                })
                .sum()
        })
        .collect()
}

proptest! {
    #![proptest_config(cases(24))]

    #[test]
    fn beta_probabilities_equal_brute_force(
        arms in prop::collection::vec((0_u32..4_000, 0.0..0.3_f64), 2..5)
    ) {
        let posteriors: Vec<Posterior> = arms
            .iter()
            .map(|(units, rate)| {
                let successes = (f64::from(*units) * rate).floor();
                Posterior::Beta { alpha: 1.0 + successes, beta: 1.0 + f64::from(*units) - successes }
            })
            .collect();
        let ours = probability_best(&posteriors, false).unwrap();
        for (ours, naive) in ours.iter().zip(brute_force(&posteriors)) {
            prop_assert!(close(*ours, naive, 0.0, 1e-6), "{ours} against {naive}");
        }
    }

    #[test]
    fn normal_probabilities_equal_brute_force(
        arms in prop::collection::vec((-2.0..2.0_f64, 0.01..3.0_f64), 2..6)
    ) {
        let posteriors: Vec<Posterior> =
            arms.iter().map(|(mean, sd)| Posterior::Normal { mean: *mean, sd: *sd }).collect();
        let ours = probability_best(&posteriors, false).unwrap();
        for (ours, naive) in ours.iter().zip(brute_force(&posteriors)) {
            prop_assert!(close(*ours, naive, 0.0, 1e-6), "{ours} against {naive}");
        }
    }
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn probabilities_sum_to_one_and_mirror(
        arms in prop::collection::vec((0_u64..10_000_000, 0.0..=1.0_f64), 2..=32)
    ) {
        let posterior = |units: u64, rate: f64| {
            let successes = (units as f64 * rate).floor();
            Posterior::Beta { alpha: 1.0 + successes, beta: 1.0 + units as f64 - successes }
        };
        let plain: Vec<Posterior> = arms.iter().map(|(units, rate)| posterior(*units, *rate)).collect();
        let mirrored: Vec<Posterior> = plain
            .iter()
            .map(|arm| match *arm {
                Posterior::Beta { alpha, beta } => Posterior::Beta { alpha: beta, beta: alpha },
                normal => normal,
            })
            .collect();
        let most = probability_best(&plain, false).unwrap();
        let least = probability_best(&mirrored, true).unwrap();
        prop_assert!(close(most.iter().sum(), 1.0, 1e-12, 0.0));
        for (most, least) in most.iter().zip(&least) {
            prop_assert!(most.is_finite() && (0.0..=1.0).contains(most));
            prop_assert!(close(*most, *least, 0.0, 1e-9));
        }
    }
}

#[test]
fn extremes_stay_finite_and_fair() {
    let beta = |alpha: f64, beta: f64| Posterior::Beta { alpha, beta };
    let point = |mean: f64| Posterior::Normal { mean, sd: 0.0 };
    for (arms, expected) in [
        (vec![beta(1.0, 1.0); 32], vec![1.0 / 32.0; 32]),
        (
            vec![beta(1.0, 10_000_001.0), beta(10_000_001.0, 1.0)],
            vec![0.0, 1.0],
        ),
        (vec![beta(1.0, 10_000_001.0); 3], vec![1.0 / 3.0; 3]),
        (vec![beta(10_000_001.0, 1.0); 3], vec![1.0 / 3.0; 3]),
        (vec![beta(1e6, 9e6), beta(1.0, 1.0)], vec![0.1, 0.9]),
        (vec![beta(1e11, 9e11), beta(1e11, 9e11)], vec![0.5, 0.5]),
        (vec![point(3.0), point(3.0)], vec![0.5, 0.5]),
        (
            vec![point(3.0), point(4.0), point(-1e12)],
            vec![0.0, 1.0, 0.0],
        ),
        (vec![point(0.0), point(0.0)], vec![0.5, 0.5]),
        (
            vec![point(0.0), Posterior::Normal { mean: 0.0, sd: 1.0 }],
            vec![0.5, 0.5],
        ),
    ] {
        let ours = probability_best(&arms, false).unwrap();
        for (ours, expected) in ours.iter().zip(&expected) {
            assert!(
                close(*ours, *expected, 0.0, 2e-6),
                "{ours} against {expected} in {arms:?}"
            );
        }
    }

    assert!(probability_best(&[], false).is_none());
    assert!(probability_best(&[beta(f64::NAN, 1.0), beta(1.0, 1.0)], false).is_none());
    assert!(probability_best(&[beta(0.5, 1.0), beta(1.0, 1.0)], false).is_none());
}

// ---- weights ----

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn weights_sum_and_keep_every_bound(
        shares in prop::collection::vec(0.0..1.0_f64, 2..=32),
        established in prop::collection::vec(any::<bool>(), 32),
        floor in 0_u32..=10_000,
        cap in 0_u32..=10_000,
    ) {
        prop_assume!(shares.iter().sum::<f64>() > 0.0);
        let bounds = Bounds::new(floor, cap, established[..shares.len()].to_vec()).unwrap();
        let weights = bounds.weights(&shares).unwrap();
        prop_assert!(bounds.hold(&weights), "{weights:?}");
    }

    #[test]
    fn without_bounds_rounding_moves_less_than_one_basis_point(
        shares in prop::collection::vec(0.001..1.0_f64, 2..=32),
    ) {
        let bounds = Bounds::new(0, 10_000, vec![true; shares.len()]).unwrap();
        let sum: f64 = shares.iter().sum();
        for (weight, share) in bounds.weights(&shares).unwrap().iter().zip(&shares) {
            prop_assert!((f64::from(*weight) - 10_000.0 * share / sum).abs() < 1.0);
        }
    }
}

// ---- contrasts ----

/// The standard error against the spread over repeated experiments: swing by hour, changing allocation, unequal rates.
#[test]
fn the_variance_is_the_spread_over_repetitions() {
    let runs = 4_000;
    let mut rng = Chance::from_seed(5);
    let mut estimates = [Vec::new(), Vec::new()];
    let mut variances = [0.0, 0.0];
    for _ in 0..runs {
        let strata: Vec<Vec<(u64, u64)>> = (0..12)
            .map(|hour| {
                let base = 0.1 * (1.0 + 0.5 * (f64::from(hour) * 0.52).sin());
                [
                    (40 + 20 * u64::from(hour as u32 % 5), 1.0),
                    (160 - 10 * u64::from(hour as u32), 0.7),
                    (60, 1.3),
                ]
                .iter()
                .map(|(units, factor)| {
                    let conversions = (0..*units).map(|_| u64::from(rng.unit() < base * factor));
                    (*units, conversions.sum::<u64>())
                })
                .collect()
            })
            .collect();

        let adjusted = adjusted(&proportions(&strata), 0);
        for arm in 0..2 {
            let contrast = adjusted.contrast(arm + 1).unwrap();
            estimates[arm].push(contrast.difference);
            variances[arm] += contrast.variance / f64::from(runs);
        }
    }

    for (estimates, claimed) in estimates.iter().zip(variances) {
        let mean = estimates.iter().sum::<f64>() / f64::from(runs);
        let spread = estimates
            .iter()
            .map(|value| (value - mean) * (value - mean))
            .sum::<f64>()
            / f64::from(runs);

        println!("claimed over observed variance: {:.3}", claimed / spread);
        assert!(
            (0.93..1.07).contains(&(claimed / spread)),
            "{claimed} against {spread}"
        );
    }
}

/// Ratios under an allocation that moves with the hour's ratio: pooled they differ by construction, within strata not.
#[test]
fn a_ratio_is_compared_within_hours() {
    let arm = |units: i128, clicks: i128, views: i128| v1::ArmMoments {
        units: units as u64,
        slots: vec![
            slot(units * clicks, units * (clicks * clicks + 1)),
            slot(units * views, units * (views * views + 2)),
        ],
        cross: vec![v1::Int128::new(units * (clicks * views + 1))],
        ..v1::ArmMoments::default()
    };

    let mut inputs = proportions(&[vec![(0, 0), (0, 0)], vec![(0, 0), (0, 0)]]);
    inputs.metrics = vec![v1::MetricInput {
        denominator_slot: 1,
        ..metric(v1::metric::Kind::Ratio, v1::Role::Primary, 0)
    }];

    inputs.strata[0].arms = vec![arm(9_000, 1, 10), arm(1_000, 1, 10)];
    inputs.strata[1].arms = vec![arm(1_000, 3, 10), arm(9_000, 3, 10)];
    let contrast = adjusted(&inputs, 0).contrast(1).unwrap();
    assert!(contrast.difference.abs() < 1e-12, "{}", contrast.difference);
    assert!(contrast.variance > 0.0);

    // An effect of the same size in both hours comes out as itself.
    inputs.strata[0].arms[1] = arm(1_000, 2, 10);
    inputs.strata[1].arms[1] = arm(9_000, 4, 10);
    let contrast = adjusted(&inputs, 0).contrast(1).unwrap();
    assert!(
        close(contrast.difference, 0.1, 1e-9, 0.0),
        "{}",
        contrast.difference
    );
}

#[test]
fn an_arm_that_shares_no_hour_with_control_has_no_contrast() {
    let adjusted = adjusted(
        &proportions(&[
            vec![(100, 10), (100, 12), (0, 0)],
            vec![(0, 0), (0, 0), (300, 90)],
        ]),
        0,
    );
    assert!(adjusted.contrast(1).is_some() && adjusted.contrast(2).is_none());
    assert!(close(adjusted.arms[2].mean, 0.3, 1e-12, 0.0));
}

#[test]
fn a_large_mean_keeps_its_spread() {
    // 2^53 plus or minus one: in floating point the sum of squares would lose the variance.
    let big = 1_i128 << 53;
    let units = 1_000_i128;
    let cell = v1::ArmMoments {
        units: units as u64,
        slots: vec![slot(units * big, units * (big * big + 1))],
        ..v1::ArmMoments::default()
    };
    let mut inputs = proportions(&[vec![(0, 0), (0, 0)]]);
    inputs.metrics = vec![metric(v1::metric::Kind::Mean, v1::Role::Primary, 0)];
    inputs.strata[0].arms = vec![cell.clone(), cell];
    let table = table(&inputs, &inputs.metrics[0]).unwrap();
    assert!(close(table.strata[0][0].squares, 1_000.0, 1e-12, 0.0));
}

// ---- bandit ----

#[test]
fn a_prior_below_one_observation_is_refused() {
    let mut inputs = proportions(&[vec![(1_000, 100), (1_000, 400)]]);
    assert!(assess(&inputs).unwrap().p_best(1) > 0.999);

    inputs.learner = Some(v1::LearnerRecord {
        prior_beta_millionths: 500_000,
        ..v1::LearnerRecord::default()
    });
    assert!(assess(&inputs).is_err());
}

#[test]
fn a_bandit_stays_without_data_or_a_difference() {
    for inputs in [proportions(&[vec![(500, 50), (500, 50)]]), proportions(&[])] {
        let assessment = assess(&inputs).unwrap();
        assert_eq!(bandit::decide(&inputs, &assessment), Ok(None));
    }
}

// ---- sample ratio ----

#[test]
fn sample_ratio_counts_only_arms_with_weight() {
    let three = p_value(&[Shares {
        units: &[5_000, 5_200, 0],
        expected: &[1.0, 1.0, 0.0],
    }])
    .unwrap();
    let two = p_value(&[Shares {
        units: &[5_000, 5_200],
        expected: &[1.0, 1.0],
    }])
    .unwrap();
    assert!(close(three, two, 1e-12, 0.0));
    assert_eq!(
        p_value(&[Shares {
            units: &[5, 1],
            expected: &[1.0, 0.0]
        }]),
        Some(0.0)
    );
}

#[test]
fn sample_ratio_follows_changing_weights() {
    // Each stratum keeps its own shares; pooled against the last weights it would be a gross mismatch.
    let strata = [
        Shares {
            units: &[5_030, 4_970],
            expected: &[5_000.0, 5_000.0],
        },
        Shares {
            units: &[990, 9_010],
            expected: &[1_000.0, 9_000.0],
        },
    ];
    assert!(p_value(&strata).unwrap() > 0.1);
    let pooled = p_value(&[Shares {
        units: &[6_020, 13_980],
        expected: &[1_000.0, 9_000.0],
    }])
    .unwrap();
    assert!(pooled < 1e-12);
}
