//! Learns how much noisier the arm difference is than sampling theory says, without an A/A period.
//!
//! It uses the changes between consecutive z-scores, which a lasting regression affects only once.
//! Each metric's estimate starts from that of all metrics together.

use crate::sample::square;

/// Observations that the shared estimate is worth to one metric.
const PRIOR_WEIGHT: f64 = 12.0;
/// Observations after which old ones start to fade.
const METRIC_MEMORY: f64 = 120.0;
const SHARED_MEMORY: f64 = 5_000.0;
/// Limit of one squared change, in variances, so that a spike cannot blind the detector.
const MAX_SQUARE: f64 = 9.0;
const MAX_CORRELATION: f64 = 0.7;

/// The noise of all metrics together.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedNoise {
    count: f64,
    variance: f64,
    /// Means of the product and of the square of consecutive standardized changes.
    product: f64,
    square: f64,
}

impl Default for SharedNoise {
    fn default() -> Self {
        Self { count: 20.0, variance: 1.0, product: -0.5, square: 1.0 }
    }
}

impl SharedNoise {
    /// Changes of an AR(1) series correlate by (ρ − 1) / 2. The estimate is lowered by about its own error.
    fn correlation(&self) -> f64 {
        (1.0 + 2.0 * self.product / self.square.max(1e-9) - 1.0 / self.count.sqrt())
            .clamp(0.0, MAX_CORRELATION)
    }
}

/// The noise of one metric.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Noise {
    count: f64,
    variance: f64,
    previous: Option<f64>,
    previous_change: f64,
}

impl Noise {
    fn estimate(&self, shared: &SharedNoise) -> f64 {
        let prior = shared.variance.max(1.0);
        // A metric that is far from the others gets little from them.
        let ratio = self.variance.max(1.0) / prior;
        let weight = PRIOR_WEIGHT * (3.0 / ratio).min(ratio).min(1.0);
        ((weight * prior + self.count * self.variance) / (weight + self.count)).max(1.0)
    }

    /// Takes the next z-score. Returns the lag-one autocorrelation and the deviation of the innovations.
    pub fn update(&mut self, z: f64, shared: &mut SharedNoise) -> (f64, f64) {
        if let Some(previous) = self.previous.replace(z) {
            let change = (z - previous) / std::f64::consts::SQRT_2;
            let limit = MAX_SQUARE * self.estimate(shared) * if self.count < 2.0 { 10.0 } else { 1.0 };
            self.count = (self.count + 1.0).min(METRIC_MEMORY);
            self.variance += (square(change).min(limit) - self.variance) / self.count;

            shared.count = (shared.count + 1.0).min(SHARED_MEMORY);
            let step = 1.0 / shared.count;
            shared.variance +=
                step * (square(change).min(MAX_SQUARE * shared.variance.max(1.0)) - shared.variance);
            if self.count > 1.0 {
                let squares = (square(change) + square(self.previous_change)) / 2.0;
                let scale = self.estimate(shared).max(squares / 4.0);
                shared.product += step * (change * self.previous_change / scale - shared.product);
                shared.square += step * (squares / scale - shared.square);
            }
            self.previous_change = change;
        }
        let (correlation, variance) = (shared.correlation(), self.estimate(shared));
        (correlation, (variance * (1.0 + correlation)).sqrt())
    }
}
