//! Checks CUPED's theta and estimate against explicit least squares, its variance reduction, and its coverage
//! for means, proportions and ratios: before and after compaction, with drifting behavior and adaptive
//! allocation.
//!
//! FEATUREOPS_LONG: five times the runs.

use featureops_decision::chance::Chance;
use featureops_decision::harms::Harm;
use featureops_decision::means::Contrast;
use featureops_decision::moments::{both, table};
use featureops_decision::policies::bandit;
use featureops_decision::result::{assess, judge};
use featureops_decision::{confidence, replay};
use featureops_proto::v1;
use featureops_proto::v1::metric::Kind;

use crate::harness::{
    adjusted, close, is_long, metric, on_two_threads, proportions, runs, slot, wanted_weights,
    with_phases,
};

const CLUSTERS: usize = 64;
/// Slots: converted, revenue, clicks, views, and the covariates.
const METRICS: usize = 4;

/// One arm of one stratum: sums and products over units and over clusters.
#[derive(Clone)]
struct Sums {
    units: i128,
    sums: Vec<i128>,
    products: Vec<Vec<i128>>,
    clusters: Vec<(i128, Vec<i128>)>,
}

impl Sums {
    fn new(slots: usize) -> Self {
        Self {
            units: 0,
            sums: vec![0; slots],
            products: vec![vec![0; slots]; slots],
            clusters: vec![(0, vec![0; slots]); CLUSTERS],
        }
    }

    fn add(&mut self, cluster: usize, values: &[i128]) {
        self.units += 1;
        self.clusters[cluster].0 += 1;
        for (at, value) in values.iter().enumerate() {
            self.sums[at] += value;
            self.clusters[cluster].1[at] += value;
            for (other, with) in values.iter().enumerate().take(at + 1) {
                self.products[at][other] += value * with;
            }
        }
    }

    /// The ledger's moments, before or after compaction.
    fn moments(&self, pairs: &[v1::PairInput], compacted: bool) -> v1::ArmMoments {
        let over = |of: &dyn Fn(i128, &[i128]) -> i128| -> i128 {
            self.clusters
                .iter()
                .map(|(units, sums)| of(*units, sums))
                .sum()
        };

        let product = |a: usize, b: usize| {
            if compacted {
                over(&|_, sums| sums[a] * sums[b])
            } else {
                self.products[a.max(b)][a.min(b)]
            }
        };

        let slots = (0..self.sums.len()).map(|at| {
            // A proportion keeps the squares of its units.
            let squares = if at == 0 {
                self.products[0][0]
            } else {
                product(at, at)
            };

            let with_units =
                compacted.then(|| v1::Int128::new(over(&|units, sums| units * sums[at])));
            v1::SlotMoments {
                with_units,
                ..slot(self.sums[at], squares)
            }
        });

        let cross = pairs
            .iter()
            .map(|pair| v1::Int128::new(product(pair.first as usize, pair.second as usize)));
        let clusters = self.clusters.iter().filter(|(units, _)| *units > 0).count();
        v1::ArmMoments {
            units: self.units as u64,
            slots: slots.collect(),
            cross: cross.collect(),
            clusters: if compacted { clusters as u64 } else { 0 },
            units_squared: if compacted {
                over(&|units, _| units * units) as u64
            } else {
                0
            },
            ..Default::default()
        }
    }
}

/// Two arms; a mean, a proportion, and clicks per view; the covariates' scales are 3 decimal places.
fn inputs(strata: usize, covariates: usize) -> v1::DecisionInputs {
    let mut inputs = proportions(&vec![vec![(0, 0), (0, 0)]; strata]);
    inputs.metrics = vec![
        v1::MetricInput {
            decimal_scale: 6,
            ..metric(Kind::Mean, v1::Role::Primary, 1)
        },
        metric(Kind::Proportion, v1::Role::Secondary, 0),
        v1::MetricInput {
            denominator_slot: 3,
            ..metric(Kind::Ratio, v1::Role::Secondary, 2)
        },
    ];

    let covariate = |at: usize| v1::CovariateInput {
        attribute: format!("before-{at}"),
        decimal_scale: 3,
        slot: (METRICS + at) as u32,
    };

    inputs.covariates = (0..covariates).map(covariate).collect();
    let mut pairs = vec![(2, 3), (0, 0)];
    for slot in METRICS..METRICS + covariates {
        pairs.extend((0..slot).map(|other| (slot, other)));
    }
    let pair = |(first, second): (usize, usize)| v1::PairInput {
        first: first as u32,
        second: second as u32,
    };

    inputs.pairs = pairs.into_iter().map(pair).collect();
    inputs
}

fn normal(rng: &mut Chance) -> f64 {
    let a = rng.unit().max(1e-300);
    let b = rng.unit();
    (-2.0 * a.ln()).sqrt() * (std::f64::consts::TAU * b).cos()
}

#[derive(Clone, Copy)]
struct Scenario {
    strata: usize,
    units: usize,
    learns: bool,
    /// Added to each unit's revenue in the second arm.
    shift: f64,
    /// Revenue and covariate are lognormal, else normal.
    skewed: bool,
    /// Share of units whose covariate is missing, and so 0, far from its mean.
    missing: f64,
}

const SCENARIO: Scenario = Scenario {
    strata: 12,
    units: 1_000,
    learns: false,
    shift: 0.1,
    skewed: true,
    missing: 0.0,
};

/// Correlation of revenue with the covariate where both are normal.
const RHO: f64 = 0.7;

/// One unit's conversion, revenue, clicks, views and covariate, all correlated with its pre-exposure
/// behavior.
fn values(rng: &mut Chance, scenario: Scenario, swing: f64, shift: f64) -> [i128; METRICS + 1] {
    let before = normal(rng);
    let outcome = RHO * before + (1.0 - RHO * RHO).sqrt() * normal(rng);
    let rate = (0.1 * swing * (0.8 * before).exp().min(4.0)).min(0.9);
    let converted = i128::from(rng.unit() < rate);
    let revenue = if scenario.skewed {
        swing * outcome.exp()
    } else {
        5.0 * swing + outcome
    };

    // A unit's views are correlated, so n is units, not views.
    let inclination = 0.25 + 0.25 * before.clamp(-0.9, 2.0);
    let mut views = 1_i128;
    let mut clicks = 0_i128;
    while rng.unit() < 0.7 && views < 40 {
        views += 1;
    }
    for _ in 0..views {
        clicks += i128::from(rng.unit() < inclination * swing / 2.0);
    }
    let covariate = if rng.unit() < scenario.missing {
        0.0
    } else if scenario.skewed {
        before.exp()
    } else {
        20.0 + 3.0 * before
    };

    let fixed = |value: f64, scale: f64| (value * scale).round() as i128;
    [
        converted,
        fixed(revenue + shift, 1e6),
        clicks,
        views,
        fixed(covariate, 1e3),
    ]
}

/// Inputs by unit and by cluster of one run.
fn run(scenario: Scenario, seed: u64) -> [v1::DecisionInputs; 2] {
    let mut rng = Chance::from_seed(0xc0a7_1a7e + seed);
    let mut by_unit = inputs(scenario.strata, 1);
    let mut compacted = by_unit.clone();
    let start = rng.unit();
    for at in 0..scenario.strata {
        let day = std::f64::consts::TAU * (at as f64 / 24.0 + start);
        let swing = 1.0 + 0.5 * day.sin();
        let mut arms = vec![Sums::new(METRICS + 1); 2];
        let share = f64::from(by_unit.weights[1]) / 10_000.0;
        for _ in 0..scenario.units {
            let arm = usize::from(rng.unit() < share);
            let cluster = (rng.unit() * CLUSTERS as f64) as usize;
            let shift = if arm == 1 { scenario.shift } else { 0.0 };
            arms[arm].add(cluster, &values(&mut rng, scenario, swing, shift));
        }

        by_unit.strata[at].arms = arms
            .iter()
            .map(|arm| arm.moments(&by_unit.pairs, false))
            .collect();

        compacted.strata[at].arms = arms
            .iter()
            .map(|arm| arm.moments(&compacted.pairs, true))
            .collect();

        if scenario.learns {
            let mut so_far = by_unit.clone();
            so_far.strata.truncate(at + 1);
            let wanted = wanted_weights(&so_far, &assess(&so_far).unwrap());

            // Keep some traffic on each arm, as the bounds do, so that they stay comparable.
            let weight = wanted[1].clamp(1_500, 8_500);
            by_unit.weights = vec![10_000 - weight, weight];
        }
    }

    [by_unit, compacted]
}

/// Without and with the covariates.
fn contrasts(inputs: &v1::DecisionInputs, metric: usize) -> [Contrast; 2] {
    let plain = v1::DecisionInputs {
        covariates: Vec::new(),
        ..inputs.clone()
    };
    [&plain, inputs].map(|inputs| adjusted(inputs, metric).contrast(1).unwrap())
}

/// Per metric and kind of moments: coverage of the 95% intervals, and the adjusted contrast's estimated and
/// empirical variance relative to the unadjusted one.
fn coverage(scenario: Scenario, runs: u64) -> [[(f64, f64, f64); 2]; 3] {
    let truths = [scenario.shift, 0.0, 0.0];
    let all = on_two_threads(runs, |seed| {
        let kinds = run(scenario, seed);
        let read = |metric: usize| [0, 1].map(|kind: usize| contrasts(&kinds[kind], metric));
        [0, 1, 2].map(read)
    });

    let count = runs as f64;
    let mut shown = [[(0.0, 0.0, 0.0); 2]; 3];
    for (metric, truth) in truths.iter().enumerate() {
        for kind in 0..2 {
            let mean = |of: &dyn Fn(&[Contrast; 2]) -> f64| {
                all.iter().map(|run| of(&run[metric][kind])).sum::<f64>() / count
            };
            let held = |contrast: &Contrast| {
                (contrast.difference - truth).abs() <= 1.96 * contrast.standard_error()
            };
            let missed = |contrast: &Contrast| (contrast.difference - truth).powi(2);
            shown[metric][kind] = (
                mean(&|contrasts| f64::from(held(&contrasts[1]))),
                mean(&|contrasts| contrasts[1].variance) / mean(&|contrasts| contrasts[0].variance),
                mean(&|contrasts| missed(&contrasts[1])) / mean(&|contrasts| missed(&contrasts[0])),
            );
        }

        println!(
            "{}, learns {}, {} strata, {} units, missing {}: {} by unit and by cluster (coverage, variance, spread): {:.4?} ({runs} runs)",
            if scenario.skewed { "skewed" } else { "normal" },
            scenario.learns,
            scenario.strata,
            scenario.units,
            scenario.missing,
            ["mean", "proportion", "ratio"][metric],
            shown[metric]
        );
    }

    shown
}

/// Asserts coverage of .95 +- .01, plus two standard errors of the simulation. The empirical variance must be
/// lower than without covariates and match the estimate.
fn all_cover(shown: [[(f64, f64, f64); 2]; 3]) {
    let slack = if is_long() { 0.01 } else { 0.02 };
    for (covered, variance, spread) in shown.into_iter().flatten() {
        assert!((covered - 0.95).abs() <= slack, "{shown:?}");
        assert!(
            variance < 0.97 && spread < 1.0 && (variance / spread - 1.0).abs() < 0.15,
            "{shown:?}"
        );
    }
}

#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_before_and_after_compaction() {
    all_cover(coverage(SCENARIO, runs(2_000)));
}

#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_before_and_after_compaction_under_adaptive_allocation() {
    all_cover(coverage(
        Scenario {
            learns: true,
            ..SCENARIO
        },
        runs(2_000),
    ));
}

/// Compaction in the first hour leaves 64 clusters per arm.
#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_with_one_stratum_of_clusters() {
    all_cover(coverage(
        Scenario {
            strata: 1,
            units: 8_000,
            shift: 0.0,
            ..SCENARIO
        },
        runs(2_000),
    ));
}

/// A fifth of the covariate values are missing at random; the rest still reduce variance.
#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_where_covariates_are_missing() {
    all_cover(coverage(
        Scenario {
            missing: 0.2,
            ..SCENARIO
        },
        runs(1_000),
    ));
}

#[test]
#[ignore = "run by .ci/long"]
fn a_correlation_of_seven_tenths_halves_the_variance() {
    let shown = coverage(
        Scenario {
            skewed: false,
            units: 2_000,
            ..SCENARIO
        },
        runs(1_000),
    );
    for (covered, variance, spread) in shown[0] {
        assert!((variance - (1.0 - RHO * RHO)).abs() < 0.015, "{variance}");
        assert!(
            (spread - (1.0 - RHO * RHO)).abs() < if is_long() { 0.03 } else { 0.06 },
            "{spread}"
        );
        assert!((covered - 0.95).abs() <= 0.02, "{covered}");
    }
}

/// Negative control: a variant that affects the covariate itself must be noticed.
#[test]
fn a_covariate_that_the_variant_changes_is_noticed() {
    let missed = on_two_threads(100, |seed| {
        let [mut inputs, _] = run(
            Scenario {
                strata: 1,
                units: 4_000,
                shift: 0.0,
                skewed: false,
                ..SCENARIO
            },
            seed,
        );

        let arm = &mut inputs.strata[0].arms[1];

        // Half a unit more in each of the arm's covariates.
        let units = i128::from(arm.units);
        let added = 500;
        let sums: Vec<i128> = arm
            .slots
            .iter()
            .map(|slot| slot.sum.unwrap().get())
            .collect();

        for (at, pair) in inputs
            .pairs
            .iter()
            .enumerate()
            .filter(|(_, pair)| pair.first == 4)
        {
            arm.cross[at] =
                v1::Int128::new(arm.cross[at].get() + added * sums[pair.second as usize]);
        }

        let squares = arm.slots[4].squares.unwrap().get() + added * (2 * sums[4] + added * units);
        arm.slots[4] = slot(sums[4] + added * units, squares);
        let [_, adjusted] = contrasts(&inputs, 0);
        adjusted.difference.abs() > 1.96 * adjusted.standard_error()
    });

    assert!(missed.iter().filter(|missed| **missed).count() > 90);
}

/// Ordinary least squares by elimination: coefficients and the residuals' sum of squares.
fn least_squares(rows: &[(Vec<f64>, f64)]) -> (Vec<f64>, f64) {
    let size = rows[0].0.len();
    let mut system = vec![vec![0.0; size + 1]; size];
    for (row, y) in rows {
        for (at, left) in row.iter().enumerate() {
            for (into, right) in system[at].iter_mut().zip(row.iter().chain([y])) {
                *into += left * right;
            }
        }
    }

    for pivot in 0..size {
        let best = (pivot..size)
            .max_by(|a, b| system[*a][pivot].abs().total_cmp(&system[*b][pivot].abs()));
        system.swap(pivot, best.unwrap());
        let row = system[pivot].clone();
        for (at, other) in system.iter_mut().enumerate().filter(|(at, _)| *at != pivot) {
            let factor = other[pivot] / row[pivot];
            assert!(at != pivot);
            for (into, from) in other.iter_mut().zip(&row) {
                *into -= factor * from;
            }
        }
    }

    let solved: Vec<f64> = (0..size)
        .map(|at| system[at][size] / system[at][at])
        .collect();
    let fitted = |row: &[f64]| row.iter().zip(&solved).map(|(x, b)| x * b).sum::<f64>();
    let left = rows
        .iter()
        .map(|(row, outcome)| (outcome - fitted(row)).powi(2))
        .sum();

    (solved, left)
}

/// Units of three strata with two covariates; returns the inputs and every unit as (stratum, arm, values).
fn plain_scenario(
    third: impl Fn(&[i128]) -> i128,
) -> (v1::DecisionInputs, Vec<(usize, usize, Vec<i128>)>) {
    let mut rng = Chance::from_seed(0x1ea5_7500);
    let mut inputs = inputs(3, 3);
    let mut units = Vec::new();
    for stratum in 0..3 {
        let mut arms = vec![Sums::new(METRICS + 3); 2];
        for _ in 0..300 {
            let arm = usize::from(rng.unit() < 0.3 + 0.2 * stratum as f64);
            let mut values =
                values(&mut rng, SCENARIO, 1.0 + stratum as f64, arm as f64 / 4.0).to_vec();
            values.push((1_000.0 * (normal(&mut rng) + values[4] as f64 / 2_000.0)) as i128);
            values.push(third(&values));
            arms[arm].add((rng.unit() * CLUSTERS as f64) as usize, &values);
            units.push((stratum, arm, values));
        }

        inputs.strata[stratum].arms = arms
            .iter()
            .map(|arm| arm.moments(&inputs.pairs, false))
            .collect();
    }

    (inputs, units)
}

/// With the arm's means in each stratum free, theta is the slope of least squares, and the cells' squares sum to its residuals'.
/// The third covariate follows from the first two, or is the same for all: it is dropped, and nothing else changes.
#[test]
fn theta_matches_least_squares_and_collinear_covariates_are_dropped() {
    for third in [
        (|values: &[i128]| 3 * values[4] - 2 * values[5] + 7) as fn(&[i128]) -> i128,
        |_| 12,
    ] {
        let (inputs, units) = plain_scenario(third);
        for (metric, read) in [
            (
                0,
                (|values: &[i128]| values[1] as f64 / 1e6) as fn(&[i128]) -> f64,
            ),
            (1, |values: &[i128]| values[0] as f64),
        ] {
            let row = |(stratum, arm, values): &(usize, usize, Vec<i128>)| {
                let mut row = vec![0.0; 8];
                row[2 * stratum + arm] = 1.0;
                row[6] = values[4] as f64 / 1e3;
                row[7] = values[5] as f64 / 1e3;
                (row, read(values))
            };

            let rows: Vec<(Vec<f64>, f64)> = units.iter().map(row).collect();
            let (solved, left) = least_squares(&rows);
            let (table, theta) = both(&inputs, &inputs.metrics[metric])
                .unwrap()
                .adjusted
                .unwrap();

            assert!(close(theta[0], solved[6], 1e-9, 0.0) && close(theta[1], solved[7], 1e-9, 0.0));
            assert_eq!(theta[2], 0.0);
            let squares: f64 = table.strata.iter().flatten().map(|cell| cell.squares).sum();

            // Six means are taken from 900 units, weighed cell by cell; then two slopes.
            let (all, spread) =
                table
                    .strata
                    .iter()
                    .flatten()
                    .fold((0.0, 0.0), |(all, spread), cell| {
                        (
                            all + cell.units,
                            spread + cell.units * cell.units / (cell.units - 1.0),
                        )
                    });

            let freedom = all * all / spread;
            let cost = freedom / (freedom - 2.0) * (1.0 + 2.0 / (freedom - 3.0));
            assert!(close(squares, left * cost, 1e-9, 0.0), "{squares} {left}");
            for (at, cells) in table.strata.iter().enumerate() {
                let by_hand = solved[2 * at + 1] - solved[2 * at];
                assert!(
                    close(cells[1].mean - cells[0].mean, by_hand, 1e-9, 1e-12),
                    "stratum {at}"
                );
            }
        }
    }
}

/// A ratio: least squares on the linearised outcome, unit by unit.
#[test]
fn a_ratio_is_adjusted_as_its_linearised_outcome_is() {
    let (mut inputs, units) = plain_scenario(|values| values[4] * 2);
    inputs.strata.truncate(1);
    let units: Vec<_> = units
        .into_iter()
        .filter(|(stratum, ..)| *stratum == 0)
        .collect();

    let total = |arm: Option<usize>, at: usize| -> f64 {
        let of = units
            .iter()
            .filter(|unit| arm.is_none_or(|arm| unit.1 == arm));
        of.map(|unit| unit.2[at] as f64).sum()
    };

    let row = |(_, arm, values): &(usize, usize, Vec<i128>)| {
        let arm_ratio = total(Some(*arm), 2) / total(Some(*arm), 3);
        let count = units.iter().filter(|unit| unit.1 == *arm).count() as f64;
        let divisor = total(Some(*arm), 3) / count;
        let mut row = vec![0.0; 4];
        row[*arm] = 1.0;
        row[2] = values[4] as f64 / 1e3;
        row[3] = values[5] as f64 / 1e3;
        (
            row,
            arm_ratio + (values[2] as f64 - arm_ratio * values[3] as f64) / divisor,
        )
    };

    let rows: Vec<(Vec<f64>, f64)> = units.iter().map(row).collect();
    let (solved, _) = least_squares(&rows);
    let (table, theta) = both(&inputs, &inputs.metrics[2]).unwrap().adjusted.unwrap();

    assert!(
        close(theta[0], solved[2], 1e-9, 0.0) && close(theta[1], solved[3], 1e-9, 0.0),
        "{theta:?}"
    );

    let difference = table.strata[0][1].mean - table.strata[0][0].mean;
    assert!(
        close(difference, solved[1] - solved[0], 1e-9, 0.0),
        "{difference}"
    );
}

#[test]
fn too_little_data_is_not_adjusted() {
    let [inputs, _] = run(
        Scenario {
            strata: 1,
            units: 40,
            ..SCENARIO
        },
        3,
    );

    let found = judge(&inputs).unwrap();
    assert!(found.theta(0, 1).is_empty());
    let [plain, with_covariates] = contrasts(&inputs, 0);
    assert!(close(
        with_covariates.difference,
        plain.difference,
        1e-12,
        0.0
    ));
}

#[test]
fn a_result_has_the_intervals_with_and_without_covariates() {
    let [inputs, _] = run(
        Scenario {
            skewed: false,
            units: 4_000,
            ..SCENARIO
        },
        5,
    );
    let found = judge(&inputs).unwrap();
    let theta = found.theta(0, 1);
    assert!(close(theta[0], RHO / 3.0, 0.05, 0.0), "{theta:?}");

    let cell = &found.result.metrics[0].cells[1];
    let (_, _, (lower, upper)) = found.unadjusted(0, 1).unwrap();
    assert!((cell.variance_reduction() - RHO * RHO).abs() < 0.05);
    assert!(cell.difference_upper() - cell.difference_lower() < 0.8 * (upper - lower));
}

/// A record replays byte for byte, also from compacted moments.
#[test]
fn a_decision_on_adjusted_moments_is_replayed() {
    for inputs in run(
        Scenario {
            shift: 0.6,
            skewed: false,
            ..SCENARIO
        },
        1,
    ) {
        let mut inputs = with_phases(inputs);
        for cell in inputs.strata.iter_mut().flat_map(|cohort| &mut cohort.arms) {
            cell.primary_events = cell.units;
        }

        let decision = bandit::decide(&inputs, &assess(&inputs).unwrap())
            .unwrap()
            .unwrap();
        let named = |name: &str| decision.statistics.iter().any(|number| number.name == name);
        assert!(named("difference.v1") && named("standard_error.v1"));
        for sentence in &decision.narrative {
            assert!(
                sentence.numbers.iter().all(|name| named(name)),
                "{sentence:?}"
            );
        }

        let again = replay::replay(&decision).unwrap();
        assert_eq!(
            prost::Message::encode_to_vec(&again),
            prost::Message::encode_to_vec(&decision)
        );
    }
}

#[test]
fn inputs_that_lack_a_product_are_refused() {
    let [inputs, _] = run(
        Scenario {
            strata: 1,
            units: 500,
            ..SCENARIO
        },
        3,
    );

    let refused = |change: &dyn Fn(&mut v1::DecisionInputs)| {
        let mut inputs = inputs.clone();
        change(&mut inputs);
        table(&inputs, &inputs.metrics[0]).is_err()
    };

    assert!(refused(&|inputs| inputs.pairs.clear()));
    assert!(refused(&|inputs| inputs.strata[0].arms[0]
        .cross
        .truncate(2)));
    assert!(refused(
        &|inputs| inputs.covariates = vec![inputs.covariates[0].clone(); 5]
    ));
    assert!(refused(&|inputs| inputs.covariates[0].slot = 9));
    assert!(refused(&|inputs| inputs.covariates[0].decimal_scale = 19));
    assert!(!refused(&|_| {}));
}

/// A capped metric keeps per-unit squares through compaction, and with covariates also per-cluster squares.
#[test]
fn a_capped_metric_is_read_by_unit_and_adjusted_by_cluster() {
    let [mut by_unit, mut compacted] = run(
        Scenario {
            skewed: false,
            ..SCENARIO
        },
        11,
    );

    for inputs in [&mut by_unit, &mut compacted] {
        inputs.metrics[0].capped = true;
        inputs.pairs.push(v1::PairInput {
            first: 1,
            second: 1,
        });
    }

    for (units, clusters) in by_unit.strata.iter_mut().zip(&mut compacted.strata) {
        for (units, clusters) in units.arms.iter_mut().zip(&mut clusters.arms) {
            let unit_squares = units.slots[1].squares.unwrap();
            units.cross.push(unit_squares);
            clusters
                .cross
                .push(clusters.slots[1].squares.replace(unit_squares).unwrap());
        }
    }

    let [plain, adjusted] = contrasts(&by_unit, 0);
    let [plain_compacted, adjusted_compacted] = contrasts(&compacted, 0);
    assert_eq!(plain_compacted, plain);
    let squares = |inputs: &v1::DecisionInputs| {
        let table = table(inputs, &inputs.metrics[0]).unwrap();
        table
            .strata
            .iter()
            .flatten()
            .map(|cell| cell.squares)
            .sum::<f64>()
    };
    assert!(close(squares(&compacted), squares(&by_unit), 0.05, 0.0));

    assert!(
        (adjusted_compacted.difference - adjusted.difference).abs()
            < 0.3 * adjusted.standard_error()
    );

    compacted.pairs.clear();
    compacted.covariates.clear();
    let table = table(&compacted, &compacted.metrics[0]).unwrap();
    assert!(
        table
            .strata
            .iter()
            .flatten()
            .all(|cell| cell.clusters == 0.0)
    );
}

/// Simulates two and a half days with a look every 20 minutes, behavior swinging by half and adaptive
/// allocation. Equal arms should neither trip nor win, and intervals should hold at every look.
fn any_look(compacted: bool, thompson_learns: bool, seed: u64) -> (bool, bool, bool) {
    let scenario = Scenario {
        skewed: true,
        shift: 0.0,
        ..SCENARIO
    };

    let mut rng = Chance::from_seed(0x100c_5eed + seed);
    let mut inputs = inputs(0, 1);
    inputs.planned_units = 30_000;
    inputs.metrics[0].role = v1::Role::Secondary as i32;
    inputs.metrics[1].role = v1::Role::Primary as i32;
    let mut guard = inputs.metrics[1].clone();
    "guard".clone_into(&mut guard.metric);
    guard.role = v1::Role::Guardrail as i32;
    guard.limit_basis_points = 500;
    inputs.metrics.push(guard);
    let mut arms = Vec::new();
    let start = rng.unit();
    let mut tripped = false;
    let mut won = false;
    let mut missed = false;
    for step in 0..180_u32 {
        if step % 3 == 0 {
            let start_minute = 28_000_000 + 20 * step;
            inputs.strata.push(v1::Stratum {
                generation: 1,
                start_minute,
                minutes: 60,
                arms: Vec::new(),
                ..Default::default()
            });

            arms = vec![Sums::new(METRICS + 1); 2];
        }

        let day = f64::from(step) / 72.0 + start;
        let swing = 1.0 + 0.5 * (std::f64::consts::TAU * day).sin();
        for _ in 0..150 {
            let arm = usize::from(rng.unit() * 10_000.0 < f64::from(inputs.weights[1]));
            let cluster = (rng.unit() * CLUSTERS as f64) as usize;
            arms[arm].add(cluster, &values(&mut rng, scenario, swing, 0.0));
        }

        inputs.strata.last_mut().unwrap().arms = arms
            .iter()
            .map(|arm| arm.moments(&inputs.pairs, compacted))
            .collect();

        inputs.log_time_ms += 1_200_000;
        let assessment = assess(&inputs).unwrap();
        tripped |= assessment.harms.iter().any(Harm::trips);
        won |= assessment.winner().is_some();
        for metric in 0..3 {
            let all = adjusted(&inputs, metric);
            if let Some(contrast) = all.contrast(1) {
                let planned = confidence::planned_for_pair(inputs.planned_units, 2);
                let interval = confidence::interval(&contrast, planned, 0.05 / 3.0);
                let enough = all.arms.iter().all(|arm| arm.units >= 500.0);
                missed |= enough && !(interval.lower <= 0.0 && 0.0 <= interval.upper);
            }
        }

        if thompson_learns {
            inputs.weights = wanted_weights(&inputs, &assessment);
        }
    }

    (tripped, won, missed)
}

#[test]
#[ignore = "run by .ci/long"]
fn adjusted_evidence_holds_at_every_look() {
    let runs = featureops_testkit::count(60, 1_000);
    for (compacted, learns) in [(false, true), (true, true), (false, false), (true, false)] {
        let all = on_two_threads(runs, |seed| any_look(compacted, learns, seed));
        let share = |of: &dyn Fn(&(bool, bool, bool)) -> bool| {
            all.iter().filter(|seen| of(seen)).count() as f64 / runs as f64
        };
        let rates = (
            share(&|run| run.0),
            share(&|run| run.1),
            share(&|run| run.2),
        );

        println!(
            "compacted {compacted}, learns {learns}: false trips, winners, intervals that missed {rates:.4?} ({runs} runs)"
        );
        assert!(
            rates.0 <= 0.05 && rates.1 <= 0.05 && rates.2 <= 0.05,
            "{rates:?}"
        );
    }
}
