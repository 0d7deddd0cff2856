//! The Gaussian process and the choice of its hyperparameters.
//!
//! egobox's own tuner starts threads and cannot fit the noise, so a coordinate search calls it with fixed values.

use egobox_gp::correlation_models::Matern52Corr;
use egobox_gp::mean_models::ConstantMean;
use egobox_gp::{GaussianProcess, GpParams, ThetaTuning};
use linfa::Dataset;
use linfa::traits::Fit;
use ndarray::{Array1, Array2};

use crate::Observation;

/// The prior on each inverse length scale is log-normal around this, in standardized coordinates.
const LN_THETA: f64 = -0.7;
/// The smallest ratio of noise to signal variance, which keeps the correlation matrix invertible.
const LN_NUGGET_MIN: f64 = -20.0;
const STEPS: [f64; 7] = [1.0, 1.0, 1.0, 0.5, 0.5, 0.25, 0.25];

pub struct Surrogate {
    process: GaussianProcess<f64, ConstantMean, Matern52Corr>,
    /// Logarithms of the nugget and then of each inverse length scale.
    hyperparameters: Vec<f64>,
}

fn matrix(points: &[Vec<f64>]) -> Result<Array2<f64>, String> {
    let shape = (
        points.len(),
        points.first().ok_or("no safe value is left")?.len(),
    );
    Array2::from_shape_vec(shape, points.concat()).map_err(|error| error.to_string())
}

impl Surrogate {
    pub fn fit(observations: &[Observation], noise: f64) -> Result<Self, String> {
        let [first, _, _, ..] = observations else {
            return Err("fewer than three values have results".to_owned());
        };
        let spread = observations
            .iter()
            .map(|seen| (seen.value - first.value).abs())
            .sum::<f64>()
            / observations.len() as f64;

        if !spread.is_finite()
            || observations
                .iter()
                .flat_map(|seen| &seen.point)
                .any(|coordinate| !coordinate.is_finite())
        {
            return Err("a result is not a finite number".to_owned());
        }

        if spread <= 1e-12 * first.value.abs() {
            return Err("the metric is the same for all values so far".to_owned());
        }
        let mut start = vec![libm::log(noise / (spread * spread)).clamp(LN_NUGGET_MIN, 2.0)];
        start.resize(first.point.len() + 1, LN_THETA);
        let mut best = Self::with(observations, start)?;
        for step in STEPS.into_iter().flat_map(|step| [step, -step]) {
            for at in usize::from(noise <= 0.0)..best.hyperparameters.len() {
                let moved = best
                    .hyperparameters
                    .iter()
                    .enumerate()
                    .map(|(position, value)| value + step * f64::from(position == at));

                if let Ok(other) = Self::with(observations, moved.collect())
                    && other.log_posterior(noise) > best.log_posterior(noise)
                {
                    best = other;
                }
            }
        }

        Ok(best)
    }

    /// Fits other observations with this model's hyperparameters.
    pub fn refit(self, observations: &[Observation]) -> Result<Self, String> {
        Self::with(observations, self.hyperparameters)
    }

    fn with(observations: &[Observation], hyperparameters: Vec<f64>) -> Result<Self, String> {
        let points: Vec<Vec<f64>> = observations.iter().map(|seen| seen.point.clone()).collect();
        let values: Array1<f64> = observations.iter().map(|seen| seen.value).collect();
        let mut scales = hyperparameters
            .iter()
            .map(|ln| libm::exp(ln.max(LN_NUGGET_MIN)));
        let process = GpParams::new(ConstantMean(), Matern52Corr())
            .nugget(scales.next().unwrap_or_default())
            .theta_tuning(ThetaTuning::Fixed(scales.collect()))
            .fit(&Dataset::new(matrix(&points)?, values))
            .map_err(|error| format!("the Gaussian process could not be fitted: {error}"))?;
        Ok(Self {
            process,
            hyperparameters,
        })
    }

    /// The profile likelihood, with priors on the length scales and on the noise being near its known size.
    fn log_posterior(&self, noise: f64) -> f64 {
        let Some((ln_nugget, ln_thetas)) = self.hyperparameters.split_first() else {
            return f64::MIN;
        };
        let misfit = if noise > 0.0 {
            ln_nugget + libm::log(self.process.variance() / noise)
        } else {
            0.0
        };
        let prior: f64 = ln_thetas
            .iter()
            .map(|ln| (ln - LN_THETA) * (ln - LN_THETA))
            .sum();
        // egobox reports twice the base-10 logarithm.
        0.5 * (std::f64::consts::LN_10 * self.process.likelihood() - prior) - 2.0 * misfit * misfit
    }

    /// The posterior mean and standard deviation at each point.
    pub fn predict(&self, points: &[Vec<f64>]) -> Result<Vec<(f64, f64)>, String> {
        let (means, variances) = self
            .process
            .predict_valvar(&matrix(points)?)
            .map_err(|error| error.to_string())?;
        Ok(means
            .iter()
            .zip(&variances)
            .map(|(mean, variance)| (*mean, variance.sqrt()))
            .collect())
    }
}
