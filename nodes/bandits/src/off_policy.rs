//! Estimates the reward of a policy from users who were served by another: IPS, SNIPS and doubly robust (Dudík et al. 2011).

use featureops_evaluation::BUCKETS;
use featureops_evaluation::personalized::{Choice, encode, predict};
use featureops_proto::v1::{ContextModel, PolicyEstimate, PolicyInterval};

use crate::{Example, linear, mean_and_variance};

/// Below this effective sample size there is no estimate.
pub const ESS_MIN: f64 = 100.0;
const ESS_WARNING_SHARE: f64 = 0.1;
/// With fewer rewards other than 0, the observed variance is too unreliable for a normal interval.
const ENOUGH_REWARDS: usize = 10;
const Z_95: f64 = 1.959_963_984_540_054;

/// One logged user under a target policy.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Term {
    /// The target's probability of the logged action over the logged propensity.
    pub weight: f64,
    pub reward: f64,
    /// The reward model's prediction for the logged action.
    pub predicted: f64,
    /// Its prediction averaged over the target's actions.
    pub expected: f64,
}

/// What the rewards that a target has not yet met could add to its mean. It is 0 if it has met enough.
fn unseen_reward(terms: &[Term], ess: f64) -> f64 {
    let rewarded = || terms.iter().filter(|term| term.reward != 0.0);
    if rewarded().filter(|term| term.weight > 0.0).count() >= ENOUGH_REWARDS {
        return 0.0;
    }
    let typical = match rewarded().count() {
        0 => 1.0,
        count => rewarded().map(|term| term.reward.abs()).sum::<f64>() / count as f64,
    };
    Z_95 * Z_95 * typical / ess
}

/// Widens a normal interval until it holds the score interval of a Poisson count.
fn widened(interval: PolicyInterval, unseen: f64) -> PolicyInterval {
    if unseen == 0.0 {
        return interval;
    }
    let normal = interval.upper - interval.value;
    let radius = unseen / 2.0 + (normal * normal + unseen * unseen / 4.0).sqrt();
    PolicyInterval {
        value: interval.value,
        lower: interval.value - radius,
        upper: interval.value + radius,
    }
}

/// The three estimates with normal intervals, or only a warning if the effective sample size is too low.
#[must_use]
pub fn estimate(target: String, terms: &[Term]) -> PolicyEstimate {
    let count = terms.len() as f64;
    let interval = |of: &dyn Fn(&Term) -> f64| {
        let (value, variance) = mean_and_variance(terms.iter().map(of));
        let radius = Z_95 * (variance / count).sqrt();
        PolicyInterval {
            value,
            lower: value - radius,
            upper: value + radius,
        }
    };

    let weight = interval(&|term| term.weight);
    let squares: f64 = terms.iter().map(|term| term.weight * term.weight).sum();
    let ess = if squares.is_normal() {
        (weight.value * count).powi(2) / squares
    } else {
        0.0
    };

    let mut result = PolicyEstimate {
        target,
        effective_sample_size: ess,
        ..PolicyEstimate::default()
    };

    if ess < ESS_MIN {
        result.warning = format!(
            "the effective sample size is {:.0}; an estimate needs {ESS_MIN}",
            ess.floor()
        );

        return result;
    }

    let unseen = unseen_reward(terms, ess);
    let interval = |of: &dyn Fn(&Term) -> f64| widened(interval(of), unseen);
    let ips = interval(&|term| term.weight * term.reward);
    let snips = ips.value / weight.value;
    result.ips = Some(ips);
    result.snips = Some(interval(&|term| {
        snips + term.weight * (term.reward - snips) / weight.value
    }));
    result.doubly_robust = Some(interval(&|term| {
        term.expected + term.weight * (term.reward - term.predicted)
    }));
    if (weight.value - 1.0).abs() > (weight.upper - weight.lower).max(0.05) {
        result.warning = format!(
            "the weights average {:.2} instead of 1: the propensities are wrong, or the log lacks the target's actions",
            weight.value
        );
    } else if ess < ESS_WARNING_SHARE * count {
        result.warning = format!(
            "the effective sample size is only {:.1}% of the log",
            100.0 * ess / count
        );
    }

    result
}

/// The two halves of the examples. The half at index `i` trains the models that score the rows with `row % 2 == i`.
#[must_use]
pub fn training_folds(examples: &[Example]) -> [Vec<&Example>; 2] {
    [1, 0].map(|first| examples.iter().skip(first).step_by(2).collect())
}

/// Logged users with a cross-fitted linear reward model.
#[derive(Debug)]
pub struct Evaluator<'a> {
    examples: &'a [Example],
    actions: usize,
    /// By row and then by action, relative to the row's baseline.
    predictions: Vec<f32>,
    /// LinUCB as trained on each of the [`training_folds`].
    pub models: [ContextModel; 2],
}

impl<'a> Evaluator<'a> {
    /// `untrained` gives the reward model's features. `sign` is -1 if lower rewards are better.
    #[must_use]
    pub fn new(
        untrained: &ContextModel,
        actions: usize,
        examples: &'a [Example],
        sign: f64,
    ) -> Self {
        let actions = actions.max(1);
        let models =
            training_folds(examples).map(|fold| linear::fit(untrained, actions, &fold, sign));
        let mut predictions = Vec::with_capacity(examples.len() * actions);
        for (example, model) in examples.iter().zip(models.iter().cycle()) {
            let inputs = encode(model, &|at| example.values.get(at));
            predictions.extend(
                model
                    .regressions
                    .iter()
                    .map(|regression| sign as f32 * predict(regression, &inputs)),
            );
        }

        Self {
            examples,
            actions,
            predictions,
            models,
        }
    }

    /// Evaluates the policy that gives each row these (action, probability) pairs. Rows without a propensity are left out.
    pub fn evaluate<P>(&self, name: String, policy: impl Fn(usize) -> P) -> PolicyEstimate
    where
        P: IntoIterator<Item = (usize, f64)>,
    {
        let rows = self
            .examples
            .iter()
            .zip(self.predictions.chunks_exact(self.actions))
            .enumerate();

        let terms = rows
            .filter(|(_, (example, _))| example.propensity > 0.0)
            .map(|(row, (example, predictions))| {
                let model = |action: usize| {
                    example.baseline
                        + predictions
                            .get(action)
                            .map_or(0.0, |prediction| f64::from(*prediction))
                };

                let mut term = Term {
                    weight: 0.0,
                    reward: example.reward,
                    predicted: model(example.action),
                    expected: 0.0,
                };

                for (action, probability) in policy(row) {
                    term.expected += probability * model(action);
                    term.weight +=
                        f64::from(action == example.action) * probability / example.propensity;
                }

                term
            });

        estimate(name, &terms.collect::<Vec<_>>())
    }

    /// Evaluates serving one action to everyone.
    #[must_use]
    pub fn always(&self, action: usize, name: &str) -> PolicyEstimate {
        self.evaluate(format!("always {name}"), |_| [(action, 1.0)])
    }

    /// Evaluates a learned policy, given as trained on each of the [`training_folds`].
    #[must_use]
    pub fn learned(&self, name: &str, [even, odd]: &[ContextModel; 2]) -> PolicyEstimate {
        self.evaluate(name.to_owned(), |row| {
            let model = if row.is_multiple_of(2) { even } else { odd };
            let choice = Choice::of(model, &|at| self.examples.get(row)?.values.get(at));
            choice
                .lengths(self.actions, BUCKETS)
                .map(|buckets| f64::from(buckets) / f64::from(BUCKETS))
                .enumerate()
        })
    }
}
