//! Meta-analysis against statsmodels, and shrinkage and calibration on simulated and real experiments.

use featureops_memory::Memory;
use featureops_memory::meta::{Method, Study, pool};
use featureops_memory::stats::stats;
use featureops_proto::v1::{MemoryEffect, MemoryEntry};
use featureops_testkit::{count, data_set};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::{StandardNormal, StudentT};

use crate::{entry, history};

#[test]
fn meta_analysis_equals_statsmodels() {
    let study = |(effect, standard_error)| Study {
        effect,
        standard_error,
    };

    let studies = [
        (0.12, 0.05),
        (-0.03, 0.04),
        (0.25, 0.1),
        (0.08, 0.02),
        (0.4, 0.15),
        (0.01, 0.03),
    ]
    .map(study);

    // From `combine_effects` of statsmodels 0.15.0.
    for (method, expected) in [
        (
            Method::DerSimonianLaird,
            [0.077_979_856_141, 0.004_528_285_168, 0.035_390_301_924],
        ),
        (
            Method::PauleMandel,
            [0.100_300_400_058, 0.014_387_894_596, 0.055_649_366_182],
        ),
    ] {
        let found = pool(&studies, method).unwrap();
        for (found, expected) in [found.estimate, found.tau_squared, found.standard_error]
            .into_iter()
            .zip(expected)
        {
            assert!(
                (found - expected).abs() < 1e-7,
                "{method:?}: {found} is not {expected}"
            );
        }

        assert_eq!(pool(&[studies[0]; 3], method).unwrap().tau_squared, 0.0);
        assert_eq!(pool(&studies[..1], method).unwrap().tau_squared, 0.0);
        assert!(pool(&[], method).is_err() && pool(&[study((1.0, 0.0))], method).is_err());
    }
}

/// Heavy-tailed effects around a mean for each pattern, and the true lifts.
fn simulate(experiments: usize, rng: &mut StdRng) -> (Vec<MemoryEntry>, Vec<f64>) {
    let experiment = |at: usize| {
        let (pattern, mean) = [("trust", 0.04), ("color", 0.0), ("urgency", -0.01)][at % 3];
        let effect: f64 = mean + 0.02 * rng.sample::<f64, _>(StudentT::new(4.0).unwrap());
        let error: f64 = rng.random_range(0.01..0.05);
        let ratio = (effect + error * rng.sample::<f64, _>(StandardNormal)).exp();
        (
            entry(&at.to_string(), pattern, ratio - 1.0, ratio * error),
            effect.exp_m1(),
        )
    };
    (0..experiments).map(experiment).unzip()
}

#[test]
fn shrunken_intervals_cover_with_short_and_long_histories() {
    let mut rng = StdRng::seed_from_u64(1);
    for size in [3, 10, 200] {
        let mut covered = 0.0;
        let mut total = 0.0;
        let mut errors = [0.0; 2];
        for _ in 0..count(600, 6_000) / size {
            let (entries, truths) = simulate(size, &mut rng);
            for (entry, truth) in Memory::new(entries).entries().iter().zip(truths) {
                let shrunken = entry.effects[0].shrunken.unwrap();
                covered += f64::from((shrunken.lower..=shrunken.upper).contains(&truth));
                total += 1.0;
                errors[0] += (shrunken.estimate - truth).powi(2);
                errors[1] += (entry.effects[0].lift - truth).powi(2);
            }
        }

        println!(
            "{size} experiments: coverage {:.3}, MSE ratio {:.2}",
            covered / total,
            errors[0] / errors[1]
        );

        assert!(covered / total > count(0.9, 0.92) && errors[0] < 0.85 * errors[1]);
    }
}

#[test]
fn the_probability_of_success_is_calibrated_and_tells_patterns_apart() {
    let memory = Memory::new(simulate(1_200, &mut StdRng::seed_from_u64(2)).0);
    let calibration = stats(&memory, "", Vec::new()).calibration.unwrap();
    println!("simulated calibration error {:.3}", calibration.error);
    assert!(
        calibration.forecasts == 1_190 && calibration.error < 0.04,
        "{calibration:?}"
    );
    let chance = |text| {
        memory
            .forecast(text, "purchase")
            .unwrap()
            .probability_of_success
    };
    assert!(chance("a refund guarantee") > 3.0 * chance("a countdown"));
    assert_eq!(
        Memory::new(memory.entries()[..2].to_vec()).forecast("trust", ""),
        None
    );
}

#[test]
fn stats_respect_direction_and_compare_with_benchmarks() {
    let mut entries = history().entries().to_vec();
    let latency = MemoryEffect {
        metric: "latency".into(),
        lower_is_better: true,
        secondary: true,
        ..entries[2].effects[0].clone()
    };

    entries[2].effects.push(latency);
    let benchmarks = vec![
        entry("a", "reviews", 0.01, 0.005),
        entry("b", "countdown", 0.02, 0.01),
    ];

    let found = stats(
        &Memory::new(entries),
        "",
        vec![("retail".into(), benchmarks)],
    );

    let overall = found.overall.unwrap();
    assert_eq!((overall.variants, overall.wins, overall.losses), (4, 2, 1));
    let edge = found
        .graph
        .iter()
        .find(|edge| edge.metric == "latency")
        .unwrap();

    assert!(edge.wins == 1 && (edge.improvement.unwrap().estimate - 0.08).abs() < 1e-9);
    assert_eq!(
        found
            .benchmarks
            .iter()
            .map(|each| each.verdict.as_str())
            .collect::<Vec<_>>(),
        ["similar", "above", "untested"]
    );
}

/// Each test's values by arm, without the months in which the archive's randomization was faulty.
fn upworthy(file: &str) -> Vec<Vec<f64>> {
    let text = std::fs::read_to_string(data_set(file)).unwrap();
    let is_sound = |line: &&str| {
        !(1_372_118_400..1_389_398_400).contains(&u64::from_str_radix(&line[..8], 16).unwrap())
    };
    let values = |line: &str| {
        line.split(',')
            .skip(1)
            .map(|value| value.parse().unwrap())
            .collect()
    };
    text.lines().skip(1).filter(is_sound).map(values).collect()
}

/// Picks each test's best arm on a random half of its clicks, and measures the same lift on the other half.
#[test]
#[ignore = "needs TEST_DATA_SETS"]
fn shrinkage_removes_the_winners_curse_on_upworthy() {
    let views = upworthy("experiments/upw_n.csv");
    let clicks = upworthy("experiments/upw_y.csv");
    let mut rng = StdRng::seed_from_u64(3);
    let mut sums = [0.0; 3];
    let mut errors = [0.0; 2];
    for round in 0..count(1, 5) {
        let mut entries = Vec::new();
        let mut replications = Vec::new();
        for (views, clicks) in views.iter().zip(&clicks) {
            let arms = views.iter().take_while(|views| **views > 0.0).count();

            // The files sort the arms by their result, so the control must be drawn at random.
            let mut views = views.clone();
            let mut clicks = clicks.clone();
            let control = rng.random_range(0..arms);
            views.swap(0, control);
            clicks.swap(0, control);
            let first: Vec<f64> = clicks
                .iter()
                .map(|clicks| (0..*clicks as u32).filter(|_| rng.random()).count() as f64)
                .collect();

            let second: Vec<f64> = clicks
                .iter()
                .zip(&first)
                .map(|(all, first)| all - first)
                .collect();

            // The log ratio to the first arm and its variance. Half a click keeps both finite.
            let contrast = |half: &[f64], arm: usize| {
                let arm_clicks = half[arm] + 0.5;
                let control = half[0] + 0.5;
                (
                    (arm_clicks / views[arm] * views[0] / control).ln(),
                    1.0 / arm_clicks + 1.0 / control - 2.0 / views[arm] - 2.0 / views[0],
                )
            };

            let effect = |(log, variance): (f64, f64)| MemoryEffect {
                pattern: "copy".into(),
                lift: log.exp_m1(),
                standard_error: log.exp() * variance.sqrt(),
                ..Default::default()
            };

            entries.push(MemoryEntry {
                effects: (1..arms).map(|arm| effect(contrast(&first, arm))).collect(),
                ..Default::default()
            });

            replications.push(
                (1..arms)
                    .map(|arm| contrast(&second, arm))
                    .collect::<Vec<_>>(),
            );
        }

        let memory = Memory::new(entries);
        for (entry, replication) in memory.entries().iter().zip(replications) {
            assert_eq!(entry.effects.len(), replication.len());
            let best = entry
                .effects
                .iter()
                .zip(replication)
                .max_by(|a, b| a.0.lift.total_cmp(&b.0.lift));

            let Some((winner, (replicated, noise))) = best.filter(|(effect, _)| effect.lift > 0.0)
            else {
                continue;
            };

            for (at, lift) in [winner.lift, winner.shrunken.unwrap().estimate]
                .into_iter()
                .enumerate()
            {
                sums[at] += lift.ln_1p();
                errors[at] += (lift.ln_1p() - replicated).powi(2) - noise;
            }

            sums[2] += replicated;
        }

        if round == 0 {
            let calibration = stats(&memory, "", Vec::new()).calibration.unwrap();
            println!(
                "Upworthy, {} tests: calibration error {:.3}",
                views.len(),
                calibration.error
            );

            assert!(calibration.error < 0.03);
        }
    }

    let naive = sums[0] / sums[2];
    let shrunken = sums[1] / sums[2];
    println!(
        "exaggeration {naive:.2}, after shrinkage {shrunken:.2}; MSE ratio {:.2}",
        errors[1] / errors[0]
    );

    assert!(naive > 1.5 && (0.75..=1.25).contains(&shrunken) && errors[1] < 0.6 * errors[0]);
}
