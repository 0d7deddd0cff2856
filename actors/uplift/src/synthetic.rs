//! Seeded data with known effects: setups A and B of Nie and Wager (2021), which causalml calls modes 1 and 2.

use std::f64::consts::PI;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::StandardNormal;

use crate::{Column, Data, Score, Values};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Mode 1: assignment depends on the features, and the effect is simple.
    Confounded,
    /// Mode 2: a randomized trial with a nonlinear effect.
    Randomized,
}

/// Users with five features and unit noise, and each one's true effect.
pub fn generate(mode: Mode, users: usize, seed: u64) -> (Data, Vec<f64>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut data = Data::default();
    let mut rows = Vec::new();
    let mut effects = Vec::new();
    for _ in 0..users {
        let x: [f64; 5] = std::array::from_fn(|_| {
            if mode == Mode::Confounded {
                rng.random()
            } else {
                rng.sample(StandardNormal)
            }
        });

        let wave = (PI * x[0] * x[1]).sin();
        let (baseline, assignment, effect) = match mode {
            Mode::Confounded => (
                wave + 2.0 * (x[2] - 0.5).powi(2) + x[3] + 0.5 * x[4],
                wave.clamp(0.1, 0.9),
                (x[0] + x[1]) / 2.0,
            ),
            Mode::Randomized => (
                (x[0] + x[1]).max(x[2]).max(0.0) + (x[3] + x[4]).max(0.0),
                0.5,
                x[0] + x[1].exp().ln_1p(),
            ),
        };

        let treated = rng.random_bool(assignment);
        data.treated.push(treated);
        data.outcomes.push(
            baseline + (f64::from(treated) - 0.5) * effect + rng.sample::<f64, _>(StandardNormal),
        );
        rows.push(x);
        effects.push(effect);
    }

    let column = |at: usize| Column {
        name: format!("x{at}"),
        values: Values::Numbers(rows.iter().map(|row| row[at]).collect()),
    };

    (
        Data {
            features: (0..5).map(column).collect(),
            ..data
        },
        effects,
    )
}

/// The root mean squared error of the estimated effects.
pub fn pehe(scores: &[Score], effects: &[f64]) -> f64 {
    (scores
        .iter()
        .zip(effects)
        .map(|(score, effect)| (score.uplift - effect).powi(2))
        .sum::<f64>()
        / effects.len() as f64)
        .sqrt()
}
