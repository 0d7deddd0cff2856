//! The base learners. Each trains one model per inner fold, and tunes them together on the rows that they left out.

use std::array::from_fn;

use linfa_for_linear::Dataset;
use linfa_for_linear::traits::Fit as _;
use linfa_linear::LinearRegression;
use ndarray::{Array1, Array2, Axis};

use crate::features::Matrix;
use crate::tree::{Limits, Sample, Tree};

pub const INNER_FOLDS: usize = 3;
/// Ridge penalties, per unit of weight.
const PENALTIES: [f64; 4] = [1e-3, 0.1, 0.5, 2.0];
const MAX_TREES: usize = 150;
const LEARNING_RATE: f64 = 0.15;
/// Boosting stops after this many trees without improvement.
const STALLED_TREES: usize = 6;

/// Each inner model's prediction, by position in [`Split::rows`].
pub type Predictions = [Vec<f64>; INNER_FOLDS];

/// One outer fold: its training rows, then its held-out rows. Inner model `m` leaves out the positions `m` modulo 3.
pub struct Split<'a> {
    pub matrix: &'a Matrix,
    pub rows: Vec<usize>,
    pub training: usize,
    pub design: Array2<f64>,
}

impl Split<'_> {
    /// For each position, the mean prediction of the models that did not train on it.
    pub fn held_out(&self, predictions: &Predictions) -> Vec<f64> {
        let average =
            |at: usize| predictions.iter().map(|model| model[at]).sum::<f64>() / INNER_FOLDS as f64;
        (0..self.rows.len())
            .map(|at| {
                if at < self.training {
                    predictions[at % INNER_FOLDS][at]
                } else {
                    average(at)
                }
            })
            .collect()
    }
}

/// A weighted least-squares problem on a split's training positions.
pub struct Regression<'a> {
    split: &'a Split<'a>,
    /// For each inner model. A sample's `row` is its position in the split.
    training: [Vec<Sample>; INNER_FOLDS],
    validation: [Vec<Sample>; INNER_FOLDS],
}

impl<'a> Regression<'a> {
    /// `target` takes the inner model and the position. Positions with no weight are left out.
    pub fn new(
        split: &'a Split<'a>,
        weight: &dyn Fn(usize) -> f64,
        target: &dyn Fn(usize, usize) -> f64,
    ) -> Self {
        let samples = |model: usize, is_validation: bool| {
            let positions = (0..split.training)
                .filter(|at| (at % INNER_FOLDS == model) == is_validation && weight(*at) > 0.0);
            positions
                .map(|at| Sample {
                    row: at,
                    target: target(model, at),
                    weight: weight(at),
                })
                .collect()
        };

        Self {
            split,
            training: from_fn(|model| samples(model, false)),
            validation: from_fn(|model| samples(model, true)),
        }
    }

    fn loss(&self, predictions: &Predictions) -> f64 {
        let models = self.validation.iter().zip(predictions);
        models
            .map(|(samples, model_predictions)| {
                samples
                    .iter()
                    .map(|sample| {
                        sample.weight * (sample.target - model_predictions[sample.row]).powi(2)
                    })
                    .sum::<f64>()
            })
            .sum()
    }

    pub fn constant(&self) -> Predictions {
        self.training.each_ref().map(|samples| {
            let weight: f64 = samples.iter().map(|sample| sample.weight).sum();
            vec![
                samples
                    .iter()
                    .map(|sample| sample.weight * sample.target / weight)
                    .sum();
                self.split.rows.len()
            ]
        })
    }

    /// Ridge regression. linfa solves the normal equations, so that all penalties share one pass over the rows.
    pub fn linear(&self) -> Predictions {
        let design = &self.split.design;
        let intercept = design.ncols() - 1;
        let equations = self.training.each_ref().map(|samples| {
            let roots = Array1::from_iter(samples.iter().map(|sample| sample.weight.sqrt()));
            let targets = Array1::from_iter(samples.iter().map(|sample| sample.target)) * &roots;
            let rows = Array2::from_shape_fn((samples.len(), design.ncols()), |(at, column)| {
                design[(samples[at].row, column)] * roots[at]
            });
            (
                rows.t().dot(&rows),
                rows.t()
                    .dot(&targets.insert_axis(Axis(1)))
                    .remove_axis(Axis(1)),
            )
        });

        let mut best = self.constant();
        for penalty in PENALTIES {
            let predictions = from_fn(|model| {
                let (mut gram, moments) = equations[model].clone();
                let ridge = penalty * gram[(intercept, intercept)];
                gram.diag_mut()
                    .iter_mut()
                    .take(intercept)
                    .for_each(|entry| *entry += ridge);

                let fitted = LinearRegression::new()
                    .with_intercept(false)
                    .fit(&Dataset::new(gram, moments));
                fitted.map_or_else(
                    |_| best[model].clone(),
                    |fitted| design.dot(fitted.params()).to_vec(),
                )
            });

            if self.loss(&predictions) < self.loss(&best) {
                best = predictions;
            }
        }

        best
    }

    /// Adds gradient-boosted trees to a start for as long as they help.
    pub fn boost(&self, start: Predictions, depth: usize) -> Predictions {
        let Split { matrix, rows, .. } = self.split;
        let mut best_loss = self.loss(&start);
        let mut best = start.clone();
        let mut current = start;
        let mut stalled = 0;
        for _ in 0..MAX_TREES {
            for (samples, predictions) in self.training.iter().zip(&mut current) {
                let residual = |sample: &Sample| Sample {
                    row: rows[sample.row],
                    target: sample.target - predictions[sample.row],
                    ..*sample
                };

                let residuals: Vec<Sample> = samples.iter().map(residual).collect();
                let count = samples.len().max(1) as f64;
                let leaf_rows = count.sqrt().max(5.0);
                let leaf_weight =
                    leaf_rows / count * samples.iter().map(|sample| sample.weight).sum::<f64>();
                let tree = Tree::grow(
                    matrix,
                    &residuals,
                    Limits {
                        depth,
                        leaf_weight,
                        gain: 0.0,
                    },
                );

                for (prediction, row) in predictions.iter_mut().zip(rows) {
                    *prediction += LEARNING_RATE * tree.predict(matrix, *row);
                }
            }

            let loss = self.loss(&current);
            stalled += 1;
            if loss < best_loss * (1.0 - 1e-5) {
                best_loss = loss;
                stalled = 0;
                best.clone_from(&current);
            } else if stalled == STALLED_TREES {
                break;
            }
        }

        best
    }
}
