//! Plays a contextual bandit on a labeled table. It guesses each row's class and learns only whether it was right.

use featureops_evaluation::BUCKETS;
use featureops_evaluation::personalized::{Choice, best_bound, encode};
use featureops_proto::v1::{ContextModel, ContextTest};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::linear::{OPTIMISM, Ridge};
use crate::{Example, tree};

/// The outcome of one pass.
#[derive(Debug, Clone)]
pub struct Pass {
    /// Whether each guess was right, in the order played.
    pub hits: Vec<bool>,
    pub model: ContextModel,
}

/// Labeled rows: the `action` of each is its true class.
pub struct Game<'a> {
    pub rows: &'a [Example],
    pub classes: usize,
    /// From [`crate::features::Schema::model`].
    pub untrained: &'a ContextModel,
    /// Called once per row.
    pub tick: &'a (dyn Fn() + Sync),
}

impl Game<'_> {
    fn shuffled(&self, rng: &mut StdRng) -> Vec<&Example> {
        let mut rows: Vec<&Example> = self.rows.iter().collect();
        rows.shuffle(rng);
        rows
    }

    /// LinUCB, updated after every row.
    #[must_use]
    pub fn linucb(&self, seed: u64) -> Pass {
        let mut ridges = vec![Ridge::new(self.untrained); self.classes];
        let regressions = ridges.iter().map(Ridge::publish).collect();
        let mut model = ContextModel {
            regressions,
            ..self.untrained.clone()
        };

        let mut hits = Vec::with_capacity(self.rows.len());
        let mut right = 0.0;
        for row in self.shuffled(&mut StdRng::seed_from_u64(seed)) {
            // As in a running experiment, the bound scales with the spread of the rewards so far.
            let rate: f64 = (right + 1.0) / (hits.len() + 2) as f64;
            model.optimism = (OPTIMISM * (rate * (1.0 - rate)).sqrt()) as f32;
            let inputs = encode(&model, &|at| row.values.get(at));
            let guess = best_bound(&model, &inputs).unwrap_or(0);
            if let (Some(ridge), Some(published)) =
                (ridges.get_mut(guess), model.regressions.get_mut(guess))
            {
                ridge.add(
                    &inputs,
                    f64::from(guess == row.action) - 1.0 / self.classes as f64,
                );

                *published = ridge.publish();
            }

            hits.push(guess == row.action);
            right += f64::from(guess == row.action);
            (self.tick)();
        }

        Pass { hits, model }
    }

    /// The tree policy, refitted whenever the rows have grown by a tenth, as in a running experiment.
    ///
    /// # Errors
    /// When a tree cannot be fitted.
    pub fn tree(&self, tests: &[ContextTest], seed: u64) -> Result<Pass, String> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut model = self.untrained.clone();
        let mut played = Vec::new();
        let mut next_fit = 100;
        for row in self.shuffled(&mut rng) {
            let choice = Choice::of(&model, &|at| row.values.get(at));
            let action = choice.pick(self.classes, rng.random_range(0..BUCKETS), BUCKETS);
            played.push(Example {
                action,
                reward: f64::from(action == row.action),
                ..row.clone()
            });

            if played.len() == next_fit {
                model.rules =
                    tree::fit(tests, self.classes, &played.iter().collect::<Vec<_>>(), 1.0)?;
                next_fit += next_fit / 10;
            }

            (self.tick)();
        }

        Ok(Pass {
            hits: played.iter().map(|example| example.reward > 0.0).collect(),
            model,
        })
    }
}
