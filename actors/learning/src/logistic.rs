//! Cancellable L2-regularized logistic regression on linfa.
//!
//! A classifier calls `fit` for its logistic challenger. The fit ends with an error once the learner cancels the run.

use linfa::Dataset;
use linfa::traits::Fit as _;
use linfa_for_linear::traits::Fit as _;
use linfa_linear::LinearRegression;
use linfa_logistic::LogisticRegression;
use ndarray::{Array1, Array2, Axis, ShapeBuilder, s};
use serde::{Deserialize, Serialize};

use crate::{Cancel, Error, check_cancelled};

const ITERATIONS_PER_ROUND: u64 = 25;
const MAX_ROUNDS: usize = 20;
/// The solver stops when its gradient is this small, which is about a tenth of a weight's standard error.
const TOLERANCE: f64 = 0.1;
/// With more rows than this, the solver first fits a sample of about this size, and starts from that result.
const WARM_START_ROWS: usize = 5_000;
/// How far a weight is expected to lie from its built-in value: one standard deviation, in log-odds.
const PRIOR_DEVIATION: f64 = 2.5;
const MAX_NEWTON_STEPS: usize = 50;
/// The most that one step of the solver may change any example's log-odds. Without this limit, the solver overshoots
/// when the built-in weights are far off.
const MAX_STEP: f64 = 2.0;

/// Log-odds as a linear function of the features, in their original units.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Linear {
    pub intercept: f64,
    pub weights: Vec<f64>,
}

impl Linear {
    pub fn log_odds<'a>(&self, features: impl IntoIterator<Item = &'a f64>) -> f64 {
        self.intercept
            + self
                .weights
                .iter()
                .zip(features)
                .map(|(weight, feature)| weight * feature)
                .sum::<f64>()
    }

    pub fn probability<'a>(&self, features: impl IntoIterator<Item = &'a f64>) -> f64 {
        sigmoid(self.log_odds(features))
    }
}

pub(crate) fn sigmoid(log_odds: f64) -> f64 {
    1.0 / (1.0 + (-log_odds).exp())
}

/// Fits the probability of `true`, with a standard normal prior on each standardized weight.
///
/// # Errors
/// If the shapes differ, a value is not finite, one class is missing, or `cancel` returns true.
pub fn fit(rows: &Array2<f64>, labels: &[bool], cancel: Cancel) -> Result<Linear, Error> {
    check_cancelled(cancel)?;
    let (count, width) = rows.dim();
    if count != labels.len() {
        return Err(Error::InvalidInput(format!(
            "{count} rows have {} labels",
            labels.len()
        )));
    }

    let positives = labels.iter().filter(|label| **label).count();
    if positives == 0 || positives == count {
        return Err(Error::OneClass {
            missing: format!("rows labelled {}", positives == 0),
        });
    }

    let design = Design::new(rows)?;
    let scales = design.scales;

    let mut parameters = match warm_start(rows, labels, cancel) {
        Some(start) => {
            let intercept = start.log_odds(&design.means);
            Array1::from_iter(start.weights.into_iter().chain([intercept])) / &scales
        }
        None => Array1::zeros(width + 1),
    };

    let data = Dataset::new(design.matrix, Array1::from(labels.to_vec()));
    for _ in 0..MAX_ROUNDS {
        check_cancelled(cancel)?;
        let fitted = LogisticRegression::default()
            .with_intercept(false)
            .alpha(design.penalty)
            .gradient_tolerance(TOLERANCE)
            .max_iterations(ITERATIONS_PER_ROUND)
            .initial_params(parameters.clone())
            .fit(&data)
            .map_err(|error| Error::Training(error.to_string()))?;

        // linfa does not report convergence, but a converged start is returned unchanged.
        if *fitted.params() == parameters {
            break;
        }
        parameters.assign(fitted.params());
    }

    let mut weights = (parameters * scales).to_vec();
    let centered = weights.pop().unwrap_or_default();
    let intercept = centered
        - weights
            .iter()
            .zip(&design.means)
            .map(|(weight, mean)| weight * mean)
            .sum::<f64>();

    if !intercept.is_finite() {
        return Err(Error::Training(
            "the solver returned a weight that is not finite".into(),
        ));
    }

    Ok(Linear { intercept, weights })
}

/// Adjusts the weights in `prior` to the examples, moving them only as far as the examples justify.
/// It uses Newton's method. The last column of `rows` must be 1.
pub(crate) fn update(
    prior: &Linear,
    rows: &Array2<f64>,
    labels: &[bool],
    cancel: Cancel,
) -> Result<Linear, Error> {
    let start = Array1::from_iter(prior.weights.iter().copied().chain([prior.intercept]));
    let labels = Array1::from_iter(labels.iter().copied().map(f64::from));
    let mut weights = start.clone();
    let precision = PRIOR_DEVIATION.powi(-2);
    for _ in 0..MAX_NEWTON_STEPS {
        check_cancelled(cancel)?;
        let predicted = rows.dot(&weights).mapv(sigmoid);
        let gradient = rows.t().dot(&(&labels - &predicted)) - (&weights - &start) * precision;
        let weighted = rows
            * &predicted
                .mapv(|probability| probability * (1.0 - probability))
                .insert_axis(Axis(1));

        let hessian = rows.t().dot(&weighted) + Array2::<f64>::eye(start.len()) * precision;
        let solved = LinearRegression::new()
            .with_intercept(false)
            .fit(&linfa_for_linear::Dataset::new(hessian, gradient));
        let step = solved
            .map_err(|error| Error::Training(error.to_string()))?
            .params()
            .clone();

        let largest = rows
            .dot(&step)
            .fold(0.0, |largest: f64, change| largest.max(change.abs()));
        weights.scaled_add((MAX_STEP / largest).min(1.0), &step);
        if largest < 1e-3 {
            break;
        }
    }

    let mut weights = weights.to_vec();
    Ok(Linear {
        intercept: weights.pop().unwrap_or_default(),
        weights,
    })
}

fn warm_start(rows: &Array2<f64>, labels: &[bool], cancel: Cancel) -> Option<Linear> {
    let step = Some(labels.len() / WARM_START_ROWS).filter(|step| *step >= 4)?;
    let labels: Vec<bool> = labels.iter().copied().step_by(step).collect();
    fit(&rows.slice(s![..;step, ..]).to_owned(), &labels, cancel).ok()
}

/// The training examples as a matrix, with each feature centered and scaled so that the solver converges quickly.
/// The last column is constant.
struct Design {
    /// The examples' features. They are stored column by column, because linfa reads whole columns.
    matrix: Array2<f64>,
    means: Array1<f64>,
    scales: Array1<f64>,
    penalty: f64,
}

impl Design {
    fn new(rows: &Array2<f64>) -> Result<Self, Error> {
        const BLOCK_ROWS: usize = 256;
        let count = rows.nrows() as f64;
        let means = rows.sum_axis(Axis(0)) / count;
        let mut matrix = Array2::zeros((rows.nrows(), rows.ncols() + 1).f());

        // Transposing in blocks keeps the source in the CPU cache.
        let blocks = matrix.axis_chunks_iter_mut(Axis(0), BLOCK_ROWS);
        for (mut target, source) in blocks.zip(rows.axis_chunks_iter(Axis(0), BLOCK_ROWS)) {
            for ((mut to, from), mean) in target
                .columns_mut()
                .into_iter()
                .zip(source.columns())
                .zip(&means)
            {
                to.zip_mut_with(&from, |to, from| *to = from - mean);
            }
        }

        let unit = 2.0 / count.sqrt();
        let mut scales = Vec::new();
        for (mut column, mean) in matrix.columns_mut().into_iter().zip(&means) {
            let deviation = (column.dot(&column) / count).sqrt();
            if !deviation.is_finite() {
                let feature = scales.len() + 1;
                return Err(Error::InvalidInput(format!(
                    "feature {feature} is NaN, infinite or too large"
                )));
            }

            let constant = deviation <= 1e-9 * mean.abs();
            let scale = if constant { unit } else { unit / deviation };
            column *= if constant { 0.0 } else { scale };
            scales.push(scale);
        }

        // A larger constant keeps the penalty on the intercept negligible for small inputs.
        let constant = unit * (2_000.0 / count).sqrt().max(1.0);
        matrix.column_mut(rows.ncols()).fill(constant);
        scales.push(constant);
        Ok(Self {
            matrix,
            means,
            scales: scales.into(),
            penalty: unit * unit,
        })
    }
}
