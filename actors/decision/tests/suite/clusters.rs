//! Moments of hash clusters give the same means and coverage as per-unit moments, and nearly the same
//! standard errors.
//!
//! Two arms run over strata in which behavior swings by half, as do the arms' shares under adaptive
//! allocation. The reference model keeps every unit's values and derives both kinds of moments.
//! FEATUREOPS_LONG: five times the runs.

use featureops_decision::chance::Chance;
use featureops_decision::means::Contrast;
use featureops_decision::moments::table;
use featureops_decision::result::assess;
use featureops_proto::v1;
use featureops_proto::v1::metric::Kind;

use crate::harness::{
    adjusted, close, is_long, metric, on_two_threads, proportions, runs, slot, wanted_weights,
};

const CLUSTERS: usize = 64;
/// Slots: converted, revenue, clicks, views; pair: clicks and views.
const SLOTS: usize = 4;

/// One arm of one stratum, unit by unit.
#[derive(Default, Clone)]
struct Units(Vec<(usize, [i128; SLOTS])>);

impl Units {
    fn by_unit(&self) -> v1::ArmMoments {
        let sum =
            |of: &dyn Fn(&[i128; SLOTS]) -> i128| self.0.iter().map(|(_, values)| of(values)).sum();
        v1::ArmMoments {
            units: self.0.len() as u64,
            slots: (0..SLOTS)
                .map(|at| {
                    slot(
                        sum(&|values| values[at]),
                        sum(&|values| values[at] * values[at]),
                    )
                })
                .collect(),
            cross: vec![v1::Int128::new(sum(&|values| values[2] * values[3]))],
            ..v1::ArmMoments::default()
        }
    }

    /// The moments after ledger compaction: a proportion per unit, sums per cluster.
    fn by_cluster(&self) -> v1::ArmMoments {
        let mut clusters = vec![(0_i128, [0_i128; SLOTS]); CLUSTERS];
        for (cluster, values) in &self.0 {
            clusters[*cluster].0 += 1;
            for (sum, value) in clusters[*cluster].1.iter_mut().zip(values) {
                *sum += value;
            }
        }

        let unit_moments = self.by_unit();
        let sum = |of: &dyn Fn(i128, &[i128; SLOTS]) -> i128| -> i128 {
            clusters.iter().map(|(units, sums)| of(*units, sums)).sum()
        };
        let compacted = |at: usize| v1::SlotMoments {
            with_units: Some(v1::Int128::new(sum(&|units, sums| units * sums[at]))),
            squares: Some(v1::Int128::new(sum(&|_, sums| sums[at] * sums[at]))),
            ..unit_moments.slots[at]
        };

        v1::ArmMoments {
            slots: std::iter::once(unit_moments.slots[0])
                .chain((1..SLOTS).map(compacted))
                .collect(),
            cross: vec![v1::Int128::new(sum(&|_, sums| sums[2] * sums[3]))],
            clusters: clusters.iter().filter(|(units, _)| *units > 0).count() as u64,
            units_squared: sum(&|units, _| units * units) as u64,
            ..unit_moments
        }
    }
}

fn normal(rng: &mut Chance) -> f64 {
    let a = rng.unit().max(1e-300);
    let b = rng.unit();
    (-2.0 * a.ln()).sqrt() * (std::f64::consts::TAU * b).cos()
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub strata: usize,
    pub units: usize,
    pub learns: bool,
    /// Added to each unit's revenue in the second arm.
    pub shift: f64,
}

fn seeded_rng(seed: u64) -> Chance {
    Chance::from_seed(0xc105_7e25 + seed)
}

/// How far behaviour is from its daily mean in a stratum.
fn swing(at: usize, start: f64) -> f64 {
    1.0 + 0.5 * (std::f64::consts::TAU * (at as f64 / 24.0 + start)).sin()
}

/// The true relative lift of revenue in the run of a seed.
pub fn true_lift(scenario: Scenario, seed: u64) -> f64 {
    let start = seeded_rng(seed).unit();
    let mean: f64 =
        (0..scenario.strata).map(|at| swing(at, start)).sum::<f64>() / scenario.strata as f64;
    scenario.shift / (mean * 0.5_f64.exp())
}

/// Converted, lognormal revenue, clicks and views of one unit.
fn values(rng: &mut Chance, swing: f64, shift: f64) -> [i128; SLOTS] {
    let converted = i128::from(rng.unit() < 0.1 * swing);
    let revenue = ((swing * normal(rng).exp() + shift) * 1e6).round() as i128;
    // A unit's views are correlated, so n is units, not views.
    let inclination = 0.2 + 0.6 * rng.unit();
    let mut views = 1_i128;
    let mut clicks = 0_i128;
    while rng.unit() < 0.7 && views < 40 {
        views += 1;
    }
    for _ in 0..views {
        clicks += i128::from(rng.unit() < inclination * swing / 2.0);
    }
    [converted, revenue, clicks, views]
}

/// Moments by unit and by cluster of one run.
pub fn run(scenario: Scenario, seed: u64) -> [v1::DecisionInputs; 2] {
    let mut rng = seeded_rng(seed);
    let mut inputs = proportions(&vec![vec![(0, 0), (0, 0)]; scenario.strata]);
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

    let mut compacted = inputs.clone();
    let start = rng.unit();
    for at in 0..scenario.strata {
        let swing = swing(at, start);
        let mut arms = vec![Units::default(); 2];
        let share = f64::from(inputs.weights[1]) / 10_000.0;
        for _ in 0..scenario.units {
            let arm = usize::from(rng.unit() < share);
            let cluster = (rng.unit() * CLUSTERS as f64) as usize;
            let shift = if arm == 1 { scenario.shift } else { 0.0 };
            arms[arm].0.push((cluster, values(&mut rng, swing, shift)));
        }

        inputs.strata[at].arms = arms.iter().map(Units::by_unit).collect();
        compacted.strata[at].arms = arms.iter().map(Units::by_cluster).collect();
        if scenario.learns {
            let mut so_far = inputs.clone();
            so_far.strata.truncate(at + 1);
            let wanted = wanted_weights(&so_far, &assess(&so_far).unwrap());

            // Keep some traffic on each arm, as the bounds do, so that they stay comparable.
            let weight = wanted[1].clamp(1_500, 8_500);
            inputs.weights = vec![10_000 - weight, weight];
        }
    }

    [inputs, compacted]
}

fn contrast(inputs: &v1::DecisionInputs, metric: usize) -> Contrast {
    adjusted(inputs, metric).contrast(1).unwrap()
}

/// Coverage of the 95% intervals, per metric and kind of moments.
fn coverage(scenario: Scenario, runs: u64) -> [[f64; 2]; 3] {
    let truths = [scenario.shift, 0.0, 0.0];
    let all = on_two_threads(runs, |seed| {
        let both = run(scenario, seed);
        let mut held = [[false; 2]; 3];
        for (metric, truth) in truths.iter().enumerate() {
            for (inputs, held) in both.iter().zip(&mut held[metric]) {
                let contrast = contrast(inputs, metric);
                *held = (contrast.difference - truth).abs() <= 1.96 * contrast.standard_error();
            }
        }

        held
    });

    let mut shares = [[0.0; 2]; 3];
    for held in &all {
        for (shares, held) in shares.iter_mut().flatten().zip(held.iter().flatten()) {
            *shares += f64::from(*held) / runs as f64;
        }
    }

    println!(
        "learns {}, {} strata, {} units: by unit and by cluster, mean {:?}, proportion {:?}, ratio {:?} ({runs} runs)",
        scenario.learns, scenario.strata, scenario.units, shares[0], shares[1], shares[2]
    );

    shares
}

/// Asserts coverage of .95 +- .01, plus two standard errors of the simulation.
fn all_cover(shares: [[f64; 2]; 3]) {
    let slack = if is_long() { 0.01 } else { 0.02 };
    let least = 0.95 - slack;
    let most = 0.95 + slack;
    assert!(
        shares
            .iter()
            .flatten()
            .all(|share| (least..=most).contains(share)),
        "{shares:?}"
    );
}

#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_before_and_after_compaction() {
    let scenario = Scenario {
        strata: 12,
        units: 1_000,
        learns: false,
        shift: 0.1,
    };
    all_cover(coverage(scenario, runs(2_000)));
}

#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_before_and_after_compaction_under_adaptive_allocation() {
    let scenario = Scenario {
        strata: 12,
        units: 1_000,
        learns: true,
        shift: 0.1,
    };
    all_cover(coverage(scenario, runs(2_000)));
}

/// Compaction in the first hour leaves 64 clusters per arm, and thinning leaves fewer.
#[test]
fn intervals_cover_with_one_stratum_of_clusters() {
    let scenario = Scenario {
        strata: 1,
        units: 8_000,
        learns: false,
        shift: 0.0,
    };
    all_cover(coverage(scenario, runs(2_000)));
}

#[test]
fn standard_errors_of_clusters_are_those_of_units() {
    let scenario = Scenario {
        strata: 64,
        units: 2_500,
        learns: false,
        shift: 0.0,
    };

    let count = runs(60);
    let ratios = on_two_threads(count, |seed| {
        let [units, clusters] = run(scenario, seed);
        [0, 2].map(|metric| {
            let unit = contrast(&units, metric);
            let cluster = contrast(&clusters, metric);
            assert!(close(unit.mean, cluster.mean, 1e-2, 0.0));
            cluster.standard_error() / unit.standard_error()
        })
    });

    for (at, name) in ["mean", "ratio"].iter().enumerate() {
        let mean = ratios.iter().map(|pair| pair[at]).sum::<f64>() / count as f64;
        let spread = ratios
            .iter()
            .map(|pair| (pair[at] - mean).powi(2))
            .sum::<f64>()
            / (count - 1) as f64;

        println!(
            "{name}: standard error by cluster over by unit, mean {mean:.4}, sd {:.4}",
            spread.sqrt()
        );

        assert!(
            (mean - 1.0).abs() < 0.01 && spread.sqrt() <= 0.01,
            "{name}: {mean} {}",
            spread.sqrt()
        );
    }
}

/// Negative control: treating clusters' squares as units' squares must fail the coverage test.
#[test]
fn squares_of_clusters_read_as_those_of_units_do_not_cover() {
    let scenario = Scenario {
        strata: 1,
        units: 2_000,
        learns: false,
        shift: 0.0,
    };
    let covered = on_two_threads(100, |seed| {
        let [_, mut clusters] = run(scenario, seed);
        for arm in &mut clusters.strata[0].arms {
            arm.clusters = 0;
        }
        let contrast = contrast(&clusters, 0);
        contrast.difference.abs() <= 1.96 * contrast.standard_error()
    });
    assert!(
        covered.iter().all(|covered| *covered),
        "sums over 30 units have 30 times the spread"
    );
}

/// With one unit per cluster the results match, apart from the correction for few degrees of freedom.
#[test]
fn clusters_of_one_unit_are_units() {
    let [units, _] = run(
        Scenario {
            strata: 1,
            units: 900,
            learns: false,
            shift: 0.0,
        },
        7,
    );

    let mut ones = units.clone();
    let mut freedom = Vec::new();
    for arm in &mut ones.strata[0].arms {
        arm.clusters = arm.units;
        arm.units_squared = arm.units;
        for slot in &mut arm.slots {
            slot.with_units = slot.sum;
        }
        freedom.push(arm.units as f64 - 1.0);
    }

    for metric in [0, 2] {
        let read = |inputs: &v1::DecisionInputs| {
            table(inputs, &inputs.metrics[metric]).unwrap().strata[0].clone()
        };

        for ((one, unit), freedom) in read(&ones).iter().zip(&read(&units)).zip(&freedom) {
            assert!(close(one.mean, unit.mean, 1e-12, 0.0));
            assert!(close(
                one.squares,
                unit.squares * (1.0 + 5.0 / freedom),
                1e-9,
                0.0
            ));
        }
    }
}

#[test]
fn clusters_that_contradict_their_units_are_refused() {
    let [_, mut compacted] = run(
        Scenario {
            strata: 1,
            units: 500,
            learns: false,
            shift: 0.0,
        },
        7,
    );
    for (clusters, units_squared) in [(501, 4_000), (60, 10), (60, u64::MAX)] {
        let arm = &mut compacted.strata[0].arms[0];
        arm.clusters = clusters;
        arm.units_squared = units_squared;
        assert!(
            table(&compacted, &compacted.metrics[0]).is_err(),
            "{clusters} {units_squared}"
        );
    }
}
