//! Bayesian optimization on the unit cube: a Matérn 5/2 Gaussian process and log expected improvement.

#![forbid(unsafe_code)]

mod surrogate;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use surrogate::Surrogate;

const GLOBAL_CANDIDATES: usize = 512;
const LOCAL_CANDIDATES: usize = 48;
const LOCAL_RADII: [f64; 4] = [0.15, 0.05, 0.015, 0.005];

/// A point and its measured value. Higher is better.
#[derive(Debug, Clone, PartialEq)]
pub struct Observation {
    pub point: Vec<f64>,
    pub value: f64,
}

/// What is known so far.
pub struct Problem<'a> {
    pub observations: &'a [Observation],
    /// The typical variance of a measurement; 0 for exact ones.
    pub noise_variance: f64,
    /// Harmful points. Nothing is suggested that is nearer to one of these than to every observation.
    pub avoid: &'a [Vec<f64>],
    /// Moves a point to the nearest one that can be served.
    pub snap: &'a dyn Fn(Vec<f64>) -> Vec<f64>,
    pub seed: u64,
}

/// The result of [`Problem::suggest`].
#[derive(Debug, Clone, PartialEq)]
pub struct Suggestion {
    /// The points to measure next.
    pub next: Vec<Vec<f64>>,
    /// The point with the highest posterior mean.
    pub optimum: Vec<f64>,
    /// The posterior mean at each observation.
    pub fitted: Vec<f64>,
}

/// A Latin hypercube, for the first measurements.
#[must_use]
pub fn initial_design(dimensions: usize, count: usize, seed: u64) -> Vec<Vec<f64>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut points = vec![Vec::new(); count];
    for _ in 0..dimensions {
        points.shuffle(&mut rng);
        for (cell, point) in points.iter_mut().enumerate() {
            point.push((cell as f64 + rng.random_range(0.25..0.75)) / count as f64);
        }
    }
    points
}

impl Problem<'_> {
    /// Suggests `count` points to measure together.
    ///
    /// Improvement is counted from the best posterior mean, so a lucky measurement does not set the target. Each further
    /// point of a batch assumes that the earlier ones turn out as predicted.
    ///
    /// # Errors
    /// When the observations are too few, all equal or not finite, or the fit fails.
    pub fn suggest(&self, count: usize) -> Result<Suggestion, String> {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut known = self.observations.to_vec();
        let mut model = Surrogate::fit(&known, self.noise_variance)?;
        let points: Vec<Vec<f64>> = known.iter().map(|seen| seen.point.clone()).collect();
        let fitted: Vec<f64> = model
            .predict(&points)?
            .into_iter()
            .map(|(mean, _)| mean)
            .collect();

        let mut best = fitted.iter().copied().fold(f64::MIN, f64::max);
        let optimum = self.maximize(&model, &|mean, _| mean, &mut rng)?.point;
        let mut next = Vec::new();
        for _ in 0..count {
            let chosen = self.maximize(
                &model,
                &|mean, sd| log_expected_improvement(mean - best, sd),
                &mut rng,
            )?;

            best = best.max(chosen.value);
            next.push(chosen.point.clone());
            known.push(chosen);
            model = model.refit(&known)?;
        }

        Ok(Suggestion {
            next,
            optimum,
            fitted,
        })
    }

    /// Random search over the cube, then around the best point. The result holds the posterior mean there.
    fn maximize(
        &self,
        model: &Surrogate,
        score: &dyn Fn(f64, f64) -> f64,
        rng: &mut StdRng,
    ) -> Result<Observation, String> {
        let mut around = |center: &[f64], radius: f64| {
            (self.snap)(
                center
                    .iter()
                    .map(|coordinate| {
                        (coordinate + rng.random_range(-radius..radius)).clamp(0.0, 1.0)
                    })
                    .collect(),
            )
        };

        let best_of = |mut points: Vec<Vec<f64>>| {
            points.retain(|point| self.allows(point));
            let scored = model
                .predict(&points)?
                .into_iter()
                .map(|(mean, sd)| (score(mean, sd), mean))
                .zip(points);

            let ((_, value), point) = scored
                .max_by(|a, b| a.0.0.total_cmp(&b.0.0))
                .ok_or("no safe value is left")?;
            Ok::<_, String>(Observation { point, value })
        };

        let middle = vec![0.5; self.observations.first().map_or(0, |seen| seen.point.len())];
        let mut points: Vec<Vec<f64>> = (0..GLOBAL_CANDIDATES)
            .map(|_| around(&middle, 0.52))
            .collect();
        for seen in self.observations {
            points.extend([
                seen.point.clone(),
                around(&seen.point, 0.02),
                around(&seen.point, 0.05),
            ]);
        }

        LOCAL_RADII
            .into_iter()
            .try_fold(best_of(points)?, |best, radius| {
                best_of(
                    (0..LOCAL_CANDIDATES)
                        .map(|_| around(&best.point, radius))
                        .chain([best.point.clone()])
                        .collect(),
                )
            })
    }

    fn allows(&self, point: &[f64]) -> bool {
        let distance = |other: &[f64]| {
            point
                .iter()
                .zip(other)
                .map(|(a, b)| (a - b) * (a - b))
                .sum::<f64>()
        };
        self.avoid.iter().all(|bad| {
            self.observations
                .iter()
                .any(|good| distance(&good.point) <= distance(bad))
        })
    }
}

/// ln E[max(X, 0)] for a normal X. The asymptotic branch keeps candidates ordered where the expectation underflows.
fn log_expected_improvement(mean: f64, sd: f64) -> f64 {
    let sd = sd.max(1e-150);
    let z = mean / sd;
    let ln_density = -0.5 * (z * z + libm::log(std::f64::consts::TAU));
    let standard = if z > -20.0 {
        libm::log(libm::exp(ln_density) + 0.5 * z * libm::erfc(-z / std::f64::consts::SQRT_2))
    } else {
        ln_density - 2.0 * libm::log(-z)
    };
    libm::log(sd) + standard
}
