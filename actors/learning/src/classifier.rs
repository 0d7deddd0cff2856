//! A calibrated binary classifier that explains its predictions.
//!
//! A factor is a contribution in log-odds: weight times value for a linear model, and the changes along each tree's path
//! for boosting. It shows association, not cause.

use linfa::ParamGuard;
use linfa::platt_scaling::{PlattParams, platt_newton_method};
use ndarray::{Array2, aview1};
use serde::{Deserialize, Serialize};

use crate::boosting::Forest;
use crate::logistic::{self, Linear, sigmoid};
use crate::model::bounded;
use crate::{Cancel, Error, check_cancelled};

const FOLDS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Algorithm {
    Prior,
    Logistic,
    Boosting,
}

impl Algorithm {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Prior => "prior",
            Self::Logistic => "logistic",
            Self::Boosting => "boosting",
        }
    }
}

/// How much one feature contributes to a prediction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Factor {
    pub name: String,
    /// How much the feature changes the prediction, in log-odds. A positive value raises the probability.
    pub contribution: f64,
    pub description: String,
}

/// What a classifier predicts: its features, and the built-in weights that it uses before any training.
pub(crate) struct Task {
    pub min_examples: usize,
    pub intercept: f64,
    /// Each feature's name and built-in weight. Stored models and decisions depend on this order.
    pub features: &'static [(&'static str, f64)],
    pub challengers: &'static [Algorithm],
    /// Whether training starts from the built-in weights, and moves away from them only as far as the examples require.
    pub anchored: bool,
    /// The words with which messages name the examples: all of them, the positive and the negative ones.
    pub examples: &'static str,
    pub positives: &'static str,
    pub negatives: &'static str,
}

impl Task {
    fn prior(&self) -> Linear {
        Linear {
            intercept: self.intercept,
            weights: self.features.iter().map(|(_, weight)| *weight).collect(),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Example {
    pub day: i64,
    pub features: Vec<f64>,
    pub label: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Scorer {
    Prior(Linear),
    Logistic(Linear),
    Boosting(Forest),
}

impl Scorer {
    fn fit(
        task: &Task,
        algorithm: Algorithm,
        examples: &[&Example],
        cancel: Cancel,
    ) -> Result<Self, Error> {
        check_cancelled(cancel)?;
        let prior = task.prior();
        let labels: Vec<bool> = examples.iter().map(|example| example.label).collect();
        let matrix = |values: Vec<f64>, extra: usize| {
            Array2::from_shape_vec((examples.len(), task.features.len() + extra), values)
                .map_err(|error| Error::Training(error.to_string()))
        };

        match algorithm {
            Algorithm::Prior => Ok(Self::Prior(prior)),
            Algorithm::Boosting => {
                let rows = matrix(
                    examples
                        .iter()
                        .flat_map(|example| &example.features)
                        .copied()
                        .collect(),
                    0,
                )?;

                Forest::fit(&rows, &labels, &prior.weights).map(Self::Boosting)
            }
            Algorithm::Logistic if task.anchored => {
                let values = examples
                    .iter()
                    .flat_map(|example| example.features.iter().copied().chain([1.0]));
                logistic::update(&prior, &matrix(values.collect(), 1)?, &labels, cancel)
                    .map(Self::Logistic)
            }
            Algorithm::Logistic => {
                // With the prior's score as an extra column, a feature that never varied in training
                // keeps a weight in proportion to its prior.
                let values = examples.iter().flat_map(|example| {
                    example
                        .features
                        .iter()
                        .copied()
                        .chain([prior.log_odds(&example.features)])
                });

                let mut linear = logistic::fit(&matrix(values.collect(), 1)?, &labels, cancel)?;
                let trust = linear.weights.pop().unwrap_or_default();
                linear.intercept += trust * prior.intercept;
                for (weight, prior) in linear.weights.iter_mut().zip(&prior.weights) {
                    *weight += trust * prior;
                }
                Ok(Self::Logistic(linear))
            }
        }
    }

    fn log_odds(&self, features: &[f64]) -> f64 {
        match self {
            Self::Prior(linear) | Self::Logistic(linear) => linear.log_odds(features),
            Self::Boosting(forest) => forest.log_odds(features, |_, _| ()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Classifier {
    scorer: Scorer,
    /// The factor in `slope * score + offset`, which turns the model's raw score into log-odds that match the observed
    /// rates.
    slope: f64,
    offset: f64,
    pub examples: usize,
    /// How much each feature influenced the predictions in training, on average.
    /// For the built-in model, it is the size of the feature's weight.
    pub importances: Vec<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
}

/// The cases in which a trained stale-flag model may give another answer than the built-in model.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// Whether the trained model may take a flag off the stale-flag report although the built-in model would report it.
    pub drops_flags: bool,
    /// The trained model may call a flag safer to remove than the built-in model does only if the flag has been
    /// unchanged for at least this many days.
    pub bolder_from: f64,
}

impl Classifier {
    pub fn prior(task: &Task) -> Self {
        let importances = task
            .features
            .iter()
            .map(|(_, weight)| weight.abs())
            .collect();
        Self {
            scorer: Scorer::Prior(task.prior()),
            slope: 1.0,
            offset: 0.0,
            examples: 0,
            importances,
            scope: None,
        }
    }

    /// A classifier that ignores the features, and always predicts the share of positive examples. A trained model must
    /// beat it.
    pub fn base_rate(task: &Task, rate: f64, examples: usize) -> Self {
        let no_weights = vec![0.0; task.features.len()];
        let constant = Linear {
            intercept: (rate / (1.0 - rate)).ln(),
            weights: no_weights.clone(),
        };

        Self {
            scorer: Scorer::Logistic(constant),
            examples,
            importances: no_weights,
            ..Self::prior(task)
        }
    }

    pub fn is_base_rate(&self) -> bool {
        matches!(&self.scorer, Scorer::Logistic(linear) if linear.weights.iter().all(|weight| *weight == 0.0))
    }

    /// Trains a classifier on all examples. Its probabilities are calibrated by cross-validation.
    pub fn fit(
        task: &Task,
        algorithm: Algorithm,
        examples: &[Example],
        cancel: Cancel,
    ) -> Result<Self, Error> {
        let mut examples: Vec<&Example> = examples.iter().collect();

        // Sorting by label gives every fold its share of each class.
        examples.sort_by_key(|example| example.label);
        let mut scores = Vec::new();
        let mut labels = Vec::new();

        // Calibration would rescale the weights that an anchored fit leaves as they were.
        let is_calibrated = !(task.anchored && algorithm == Algorithm::Logistic);
        for fold in (0..FOLDS).filter(|_| is_calibrated) {
            let others = examples
                .iter()
                .enumerate()
                .filter(|(at, _)| at % FOLDS != fold)
                .map(|(_, example)| *example);

            let scorer = Scorer::fit(task, algorithm, &others.collect::<Vec<_>>(), cancel)?;
            for example in examples.iter().skip(fold).step_by(FOLDS) {
                scores.push(scorer.log_odds(&example.features));
                labels.push(example.label);
            }
        }

        let (slope, offset) = is_calibrated
            .then(|| calibrate(&scores, &labels))
            .flatten()
            .unwrap_or((1.0, 0.0));

        let scorer = Scorer::fit(task, algorithm, &examples, cancel)?;
        let fitted = Self {
            scorer,
            slope,
            offset,
            examples: examples.len(),
            importances: Vec::new(),
            scope: None,
        };

        let mut importances = vec![0.0; task.features.len()];
        for example in &examples {
            for (mean, contribution) in importances
                .iter_mut()
                .zip(fitted.contributions(&example.features))
            {
                *mean += contribution.abs() / examples.len() as f64;
            }
        }

        Ok(Self {
            importances,
            ..fitted
        })
    }

    pub fn algorithm(&self) -> Algorithm {
        match self.scorer {
            Scorer::Prior(_) => Algorithm::Prior,
            Scorer::Logistic(_) => Algorithm::Logistic,
            Scorer::Boosting(_) => Algorithm::Boosting,
        }
    }

    pub fn probability(&self, features: &[f64]) -> f64 {
        sigmoid(self.slope * self.scorer.log_odds(features) + self.offset)
    }

    fn contributions(&self, features: &[f64]) -> Vec<f64> {
        match &self.scorer {
            Scorer::Prior(linear) | Scorer::Logistic(linear) => linear
                .weights
                .iter()
                .zip(features)
                .map(|(weight, feature)| self.slope * weight * feature)
                .collect(),
            Scorer::Boosting(forest) => {
                let mut sums = vec![0.0; features.len()];
                forest.log_odds(features, |feature, change| {
                    if let Some(sum) = sums.get_mut(feature) {
                        *sum += self.slope * change;
                    }
                });
                sums
            }
        }
    }

    /// The predicted probability, and each feature's contribution to it, the largest first.
    pub fn explain(&self, task: &Task, features: Vec<Feature>) -> (f64, Vec<Factor>) {
        let values = Feature::values(&features);
        let mut factors = Vec::new();
        for (((name, _), feature), contribution) in task
            .features
            .iter()
            .zip(features)
            .zip(self.contributions(&values))
        {
            if contribution.abs() >= 0.005 {
                factors.push(Factor {
                    name: (*name).into(),
                    contribution,
                    description: feature.description,
                });
            }
        }
        factors.sort_by(|a, b| b.contribution.abs().total_cmp(&a.contribution.abs()));
        (self.probability(&values), factors)
    }

    pub fn is_valid(&self, task: &Task) -> bool {
        let width = task.features.len();
        let valid = |values: &[f64]| values.len() == width && values.iter().copied().all(bounded);
        let scorer = match &self.scorer {
            Scorer::Prior(linear) | Scorer::Logistic(linear) => {
                bounded(linear.intercept) && valid(&linear.weights)
            }
            Scorer::Boosting(forest) => forest.is_valid(width),
        };
        scorer && bounded(self.slope) && bounded(self.offset) && valid(&self.importances)
    }
}

/// Fits the slope and offset that turn scores into probabilities (Platt scaling).
/// `None` if the fit does not converge.
fn calibrate(scores: &[f64], labels: &[bool]) -> Option<(f64, f64)> {
    let parameters = PlattParams::<f64, ()>::default().check().ok()?;
    let (a, b) = platt_newton_method(aview1(scores), aview1(labels), &parameters).ok()?;
    let positives = labels.iter().filter(|label| **label).count() as f64;
    // Scores that rank backwards carry no information, so the base rate replaces them.
    Some(if a < 0.0 {
        (-a, -b)
    } else {
        (0.0, (positives / (labels.len() as f64 - positives)).ln())
    })
}

/// A feature's value and what it means for one flag or rollout.
pub(crate) struct Feature {
    value: f64,
    description: String,
}

impl Feature {
    pub fn new(value: f64, description: String) -> Self {
        Self { value, description }
    }

    pub fn either(holds: bool, yes: &str, no: &str) -> Self {
        Self::new(holds.into(), if holds { yes } else { no }.into())
    }

    pub fn count(count: u32, what: &str) -> Self {
        Self::new(
            f64::from(count.min(100)).ln_1p(),
            format!("{what}: {count}"),
        )
    }

    pub fn values(features: &[Self]) -> Vec<f64> {
        features.iter().map(|feature| feature.value).collect()
    }
}
