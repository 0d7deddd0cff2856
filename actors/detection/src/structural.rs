//! A Bayesian structural time series: random-walk level + regression + AR(1) noise.
//!
//! Given the level variance, the autocorrelation and the prior on the coefficients, a Kalman filter integrates out
//! everything else exactly. Those three are averaged over a grid, so there is no Markov chain that must converge.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::StudentT;

use crate::sample::{deviation, dot, log_sum_exp, mean, square};

const DRAWS: f64 = 20_000.0;
const CORRELATIONS: [f64; 8] = [-0.3, 0.0, 0.2, 0.4, 0.6, 0.75, 0.85, 0.95];
/// Variances of the level's steps, relative to the noise. Half of the prior is on a constant level.
const DRIFTS: [f64; 9] = [0.0, 1e-4, 1e-3, 4e-3, 0.015, 0.06, 0.25, 1.0, 10.0];
/// Prior precisions of the controls' standardized coefficients, relative to the noise.
const CONTROL_PRECISIONS: [f64; 5] = [1e-7, 1e-4, 1e-2, 1.0, 100.0];
/// Prior precisions of the trend and the season, relative to the noise. The last one turns the component off.
const OPTIONAL_PRECISIONS: [f64; 3] = [1e-4, 0.3, 1e12];

/// Regressors over the whole series.
#[derive(Default)]
pub struct Components {
    pub controls: Vec<Vec<f64>>,
    pub trend: Vec<Vec<f64>>,
    pub season: Vec<Vec<f64>>,
    pub drifting_level: bool,
}

pub struct Posterior {
    /// One-step predictions before the change, and the forecast after it.
    pub prediction: Vec<f64>,
    /// Draws of the mean difference between the series and the forecast after the change.
    pub effects: Vec<f64>,
}

/// The part of the Kalman filter that does not depend on the data. Variances are relative to the noise.
struct Filter {
    correlation: f64,
    /// The level's gain and the innovation's deviation at each point from the second to the last before the change.
    steps: Vec<(f64, f64)>,
    /// Of the mean forecast error after the change.
    forecast_variance: f64,
}

impl Filter {
    fn new(drift: f64, correlation: f64, before: usize, after: usize) -> Self {
        // Level and noise add up to the observation, so the level's variance describes the whole state.
        let mut variance = 1.0 / (1.0 - square(correlation));
        let pull = 1.0 - correlation;
        let step = |_| {
            let innovation = square(pull) * variance + drift + 1.0;
            let covariance = pull * variance + drift;
            variance += drift - square(covariance) / innovation;
            (covariance / innovation, innovation.sqrt())
        };

        let steps = (1..before).map(step).collect();
        let mut response = 0.0;
        let mut total = 0.0;
        for remaining in 1..=after {
            response = 1.0 + correlation * response;
            total += square(response) + drift * square(remaining as f64);
        }

        total += variance * square(after as f64 - correlation * response);
        Self {
            correlation,
            steps,
            forecast_variance: total / square(after as f64),
        }
    }

    /// The prediction errors of a series from its second point on. The filter stops learning at the change.
    fn errors(&self, series: &[f64]) -> Vec<f64> {
        let mut level = series.first().copied().unwrap_or(0.0);
        let mut noise = 0.0;
        let error = |(index, value): (usize, &f64)| {
            noise *= self.correlation;
            let error = value - level - noise;
            if let Some((gain, _)) = self.steps.get(index) {
                level += gain * error;
                noise = value - level;
            }
            error
        };
        series.iter().skip(1).enumerate().map(error).collect()
    }

    /// The standardized errors before the change, and the mean error after it.
    fn whiten(&self, series: &[f64]) -> (Vec<f64>, f64) {
        let errors = self.errors(series);
        let after = mean(errors.get(self.steps.len()..).unwrap_or_default());
        (
            errors
                .iter()
                .zip(&self.steps)
                .map(|(error, (_, deviation))| error / deviation)
                .collect(),
            after,
        )
    }
}

/// The Cholesky factor L of a matrix: each row's entries left of the diagonal, and its diagonal entry.
struct Cholesky(Vec<(Vec<f64>, f64)>);

impl Cholesky {
    /// Factors `gram` plus a diagonal of `ridge`.
    fn new(gram: &[Vec<f64>], ridge: &[f64]) -> Self {
        let mut factor = Self(Vec::new());
        for (row, ridge) in gram.iter().zip(ridge) {
            let left = factor.solve(row);
            let rest = row
                .get(left.len())
                .map_or(0.0, |diagonal| diagonal - dot(&left, &left));
            factor.0.push((left, (rest.max(0.0) + ridge).sqrt()));
        }
        factor
    }

    /// Solves L x = right.
    fn solve(&self, right: &[f64]) -> Vec<f64> {
        let mut solution = Vec::with_capacity(self.0.len());
        for ((row, diagonal), value) in self.0.iter().zip(right) {
            solution.push((value - dot(row, &solution)) / diagonal);
        }
        solution
    }

    /// Solves Lᵀ x = right.
    fn solve_transposed(&self, mut right: Vec<f64>) -> Vec<f64> {
        let mut solution = Vec::new();
        for (row, diagonal) in self.0.iter().rev() {
            let value = right.pop().unwrap_or(0.0) / diagonal;
            add_scaled(&mut right, row, -value);
            solution.insert(0, value);
        }
        solution
    }
}

pub fn add_scaled(sum: &mut [f64], values: &[f64], factor: f64) {
    sum.iter_mut()
        .zip(values)
        .for_each(|(sum, value)| *sum += factor * value);
}

/// The posterior at one grid point. The effect has a Student-t distribution.
struct Fit {
    log_weight: f64,
    coefficients: Vec<f64>,
    effect: f64,
    scale: f64,
}

fn fit(
    filter: &Filter,
    target: &[f64],
    columns: &[Vec<f64>],
    priors: &[Vec<f64>],
    log_prior: f64,
) -> Vec<Fit> {
    let (target, target_after) = filter.whiten(target);
    let (columns, columns_after): (Vec<_>, Vec<_>) =
        columns.iter().map(|column| filter.whiten(column)).unzip();
    let products = |series: &Vec<f64>| {
        columns
            .iter()
            .map(|column| dot(column, series))
            .collect::<Vec<_>>()
    };

    let gram: Vec<_> = columns.iter().map(products).collect();
    let cross = products(&target);
    let total = dot(&target, &target);
    let count = target.len() as f64;
    let log_scale: f64 = filter
        .steps
        .iter()
        .map(|(_, deviation)| libm::log(*deviation))
        .sum();

    let with_prior = |precisions: &Vec<f64>| {
        let factor = Cholesky::new(&gram, precisions);
        let projection = factor.solve(&cross);
        let leverage = factor.solve(&columns_after);
        let residual = (total - dot(&projection, &projection))
            .max(1e-14 * total)
            .max(1e-300);
        let complexity: f64 = factor
            .0
            .iter()
            .zip(precisions)
            .map(|((_, diagonal), precision)| libm::log(diagonal / precision.sqrt()))
            .sum();

        Fit {
            log_weight: log_prior - log_scale - complexity - count / 2.0 * libm::log(residual),
            effect: target_after - dot(&leverage, &projection),
            scale: (residual / count * (filter.forecast_variance + dot(&leverage, &leverage)))
                .sqrt(),
            coefficients: factor.solve_transposed(projection),
        }
    };

    priors.iter().map(with_prior).collect()
}

/// The standardized regressors that vary before the change, and every combination of their prior precisions.
fn design(components: &Components, at: usize) -> (Vec<Vec<f64>>, Vec<Vec<f64>>) {
    let mut columns = Vec::new();
    let mut priors = vec![Vec::new()];
    for (group, precisions) in [
        (&components.controls, CONTROL_PRECISIONS.as_slice()),
        (&components.trend, &OPTIONAL_PRECISIONS),
        (&components.season, &OPTIONAL_PRECISIONS),
    ] {
        let known = columns.len();
        for column in group {
            let before = column.get(..at).unwrap_or_default();
            let scale = deviation(before);
            if scale > 1e-10 * mean(before).abs() {
                columns.push(column.iter().map(|value| value / scale).collect());
            }
        }

        let added = columns.len() - known;
        if added > 0 {
            priors = priors
                .iter()
                .flat_map(|prior| {
                    precisions
                        .iter()
                        .map(move |precision| [prior.clone(), vec![*precision; added]].concat())
                })
                .collect();
        }
    }

    (columns, priors)
}

/// Fits the points before `at` and forecasts the rest.
pub fn posterior(target: &[f64], components: &Components, at: usize, seed: u64) -> Posterior {
    let (columns, priors) = design(components, at);
    let mut grid = Vec::new();
    for drift in DRIFTS
        .into_iter()
        .filter(|drift| components.drifting_level || *drift == 0.0)
    {
        let log_prior = if drift == 0.0 {
            libm::log((DRIFTS.len() - 1) as f64)
        } else {
            0.0
        };

        for correlation in CORRELATIONS {
            let filter = Filter::new(drift, correlation, at, target.len() - at);
            grid.push((fit(&filter, target, &columns, &priors, log_prior), filter));
        }
    }

    let total = log_sum_exp(
        &grid
            .iter()
            .flat_map(|(fits, _)| fits)
            .map(|fit| fit.log_weight)
            .collect::<Vec<_>>(),
    );

    let mut rng = StdRng::seed_from_u64(seed);
    let student = StudentT::new((at - 1) as f64);
    let mut prediction = target.to_vec();
    let mut effects = Vec::new();
    let mut cumulative = 0.0;
    for (fits, filter) in &grid {
        let mut share = 0.0;
        let mut coefficients = vec![0.0; columns.len()];
        for fit in fits {
            let weight = libm::exp(fit.log_weight - total);
            share += weight;
            cumulative += weight;
            add_scaled(&mut coefficients, &fit.coefficients, weight);
            let draw =
                || fit.effect + fit.scale * student.map_or(0.0, |student| rng.sample(student));
            effects.resize_with((cumulative * DRAWS).round() as usize, draw);
        }

        // The filter is linear, so one pass serves all of its fits.
        let mut residual: Vec<f64> = target.iter().map(|value| share * value).collect();
        columns
            .iter()
            .zip(coefficients)
            .for_each(|(column, coefficient)| add_scaled(&mut residual, column, -coefficient));

        add_scaled(
            prediction.get_mut(1..).unwrap_or_default(),
            &filter.errors(&residual),
            -1.0,
        );
    }

    Posterior {
        prediction,
        effects,
    }
}
