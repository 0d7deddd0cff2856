//! Seeded synthetic data with known answers, for tests, demos and benchmarks.

mod histories;

pub use histories::{Pattern, SimulatedFlag, decisions, flags, lifetimes};
use ndarray::Array2;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::impact::{Change, Rollout};
use crate::logistic::sigmoid;

fn exponential(rng: &mut StdRng) -> f64 {
    -rng.random_range(f64::EPSILON..1.0).ln()
}

fn normal(rng: &mut StdRng) -> f64 {
    (2.0 * exponential(rng)).sqrt() * rng.random_range(0.0..std::f64::consts::TAU).cos()
}

/// Rollouts of the past year, oldest first. Failures have independent causes and losses are
/// gamma-distributed, so neither has the form that the models assume.
pub fn rollouts(seed: u64, count: usize, today: i64) -> Vec<Rollout> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let rollout = |index: usize| {
        let fragility = if rng.random_bool(0.15) { 0.4 } else { 0.02 };
        let past_rollouts = rng.random_range(0..6);
        let stages = rng.random_range(1..6);
        let change = Change {
            reach: rng.random_range(0.02..1.4_f64).min(1.0),
            first_share: if stages == 1 {
                1.0
            } else {
                rng.random_range(0.01..0.25)
            },
            stages,
            guardrails: rng.random_range(0..4),
            rules_changed: 1 + (2.0 * exponential(rng)) as u32,
            dependents: exponential(rng) as u32,
            past_rollouts,
            past_failures: (0..past_rollouts)
                .filter(|_| rng.random_bool(fragility))
                .count() as u32,
            concurrent_rollouts: rng.random_range(0..5),
            tested_elsewhere: rng.random_bool(0.6),
            start_hour_of_week: rng.random_range(0..5) * 24 + rng.random_range(8..19),
        };

        let defect_rate = if change.tested_elsewhere { 0.005 } else { 0.12 };
        let defect =
            (0..change.rules_changed + change.dependents).any(|_| rng.random_bool(defect_rate));
        let overload = change.reach * change.first_share > 0.6 && rng.random_bool(0.4);
        let failed = defect || overload || rng.random_bool(fragility);
        let revenue_loss =
            failed.then(|| (0.04 * (0..3).map(|_| exponential(rng)).sum::<f64>()).min(1.0));
        let day = today - ((count - index) * 365 / count) as i64;
        Rollout {
            key: format!("rollout-{index}"),
            day,
            change,
            failed,
            revenue_loss,
        }
    };

    (0..count).map(rollout).collect()
}

/// Standard normal features, with correlation 0.5 between neighbors, and labels from a logistic model.
pub fn classification(seed: u64, rows: usize, columns: usize) -> (Array2<f64>, Vec<bool>) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let weights: Vec<f64> = (0..columns)
        .map(|_| 2.0 * normal(rng) / (columns as f64).sqrt())
        .collect();
    let mut features = Array2::zeros((rows, columns));
    let mut labels = Vec::with_capacity(rows);
    for mut row in features.rows_mut() {
        let mut value = normal(rng);
        let mut log_odds = -1.0;
        for (cell, weight) in row.iter_mut().zip(&weights) {
            value = 0.5 * value + 0.75_f64.sqrt() * normal(rng);
            *cell = value;
            log_odds += weight * value;
        }
        labels.push(rng.random_bool(sigmoid(log_odds)));
    }
    (features, labels)
}
