//! A shallow decision tree with Thompson sampling in each leaf.
//!
//! A node is split where the variants' rewards differ most between the two sides, if that is significant after a
//! Bonferroni correction. Splits that end in the same variant on both sides are removed, so the rules stay short.

use featureops_decision::best::{Posterior, probability_best};
use featureops_decision::special::ln_chi_square_tail;
use featureops_decision::weights::{Bounds, WHOLE};
use featureops_evaluation::personalized::passes;
use featureops_proto::v1::{ContextRule, ContextTest};

use crate::{Example, mean_and_variance};

const MAX_DEPTH: usize = 4;
const LEAF_USERS_MIN: f64 = 50.0;
const SPLIT_ALPHA: f64 = 0.05;
/// A leaf has settled on a variant that gets this many basis points.
const SETTLED: u32 = 9_000;

/// The users and their summed reward for each variant.
type Totals = Vec<(f64, f64)>;

struct Grower<'a> {
    tests: &'a [ContextTest],
    actions: usize,
    sign: f64,
}

/// The leaves as an ordered list of rules, of which the last has no tests. `sign` is -1 if lower rewards are better.
///
/// # Errors
/// When there are fewer than two actions or a reward is not finite.
pub fn fit(
    tests: &[ContextTest],
    actions: usize,
    examples: &[&Example],
    sign: f64,
) -> Result<Vec<ContextRule>, String> {
    let rules = Grower {
        tests,
        actions,
        sign,
    }
    .grow(examples, MAX_DEPTH);
    rules.ok_or_else(|| "the rewards give no valid posterior".to_owned())
}

fn holds(test: &ContextTest, example: &Example) -> bool {
    passes(test, example.values.get(test.attribute as usize))
}

impl Grower<'_> {
    fn grow(&self, examples: &[&Example], depth: usize) -> Option<Vec<ContextRule>> {
        let totals = self.totals(examples.iter().copied());
        let (mean, variance) = mean_and_variance(
            examples
                .iter()
                .map(|example| self.sign * example.advantage()),
        );

        let variance = variance.max(1e-18);
        let leaf = ContextRule {
            tests: Vec::new(),
            weights_basis_points: weights(&totals, mean, variance)?,
            users: examples.len() as u32,
        };

        let Some(test) = (depth > 0)
            .then(|| self.best_split(examples, &totals, variance))
            .flatten()
        else {
            return Some(vec![leaf]);
        };

        let (yes, no): (Vec<&Example>, Vec<&Example>) =
            examples.iter().partition(|example| holds(test, example));
        let mut rules = self.grow(&yes, depth - 1)?;
        for rule in &mut rules {
            rule.tests.insert(0, test.clone());
        }
        rules.extend(self.grow(&no, depth - 1)?);
        let settled = |rule: &ContextRule| {
            rule.weights_basis_points
                .iter()
                .position(|weight| *weight >= SETTLED)
        };

        let agree =
            settled(&leaf).is_some() && rules.iter().all(|rule| settled(rule) == settled(&leaf));
        Some(if agree { vec![leaf] } else { rules })
    }

    fn totals<'e>(&self, examples: impl Iterator<Item = &'e Example>) -> Totals {
        let mut totals = vec![(0.0, 0.0); self.actions];
        for example in examples {
            if let Some((users, sum)) = totals.get_mut(example.action) {
                *users += 1.0;
                *sum += self.sign * example.advantage();
            }
        }
        totals
    }

    fn best_split(
        &self,
        examples: &[&Example],
        all: &[(f64, f64)],
        variance: f64,
    ) -> Option<&ContextTest> {
        let scored = self.tests.iter().filter_map(|test| {
            let yes = self.totals(
                examples
                    .iter()
                    .copied()
                    .filter(|example| holds(test, example)),
            );

            let size: f64 = yes.iter().map(|(users, _)| users).sum();
            let mut squares = 0.0;
            let mut freedom = 0;
            for ((users, sum), (all_users, all_sum)) in yes.iter().zip(all) {
                if *users > 0.0 && users < all_users {
                    let excess = sum - users * all_sum / all_users;
                    squares += excess * excess * all_users / (users * (all_users - users));
                    freedom += 1;
                }
            }

            (freedom > 0 && size.min(examples.len() as f64 - size) >= LEAF_USERS_MIN)
                .then(|| (ln_chi_square_tail(squares / variance, freedom), test))
        });

        let (ln_p, test) = scored.min_by(|a, b| a.0.total_cmp(&b.0))?;
        (ln_p < (SPLIT_ALPHA / self.tests.len() as f64).ln()).then_some(test)
    }
}

/// Each variant's probability of being best, with one user at the leaf's mean as the prior.
fn weights(totals: &[(f64, f64)], mean: f64, variance: f64) -> Option<Vec<u32>> {
    let posterior = |(users, sum): &(f64, f64)| Posterior::Normal {
        mean: (sum - users * mean) / (users + 1.0) / variance.sqrt(),
        sd: (users + 1.0).sqrt().recip(),
    };
    let p_best = probability_best(&totals.iter().map(posterior).collect::<Vec<_>>(), false)?;
    Bounds::new(0, WHOLE, vec![true; totals.len()])
        .ok()?
        .weights(&p_best)
        .ok()
}
