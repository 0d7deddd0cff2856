//! Learns how much noisier the arm difference is than sampling theory says, without an A/A period.
//!
//! A regression must not pass for noise, so only two things are used: changes between consecutive z-scores, which
//! a step affects once, and z-scores on the harmless side. Each metric borrows from all metrics together.

use crate::sample::square;

/// Observations that the shared estimate is worth to one metric.
const PRIOR_WEIGHT: f64 = 12.0;
/// Observations after which old ones start to fade.
const METRIC_MEMORY: f64 = 120.0;
const SHARED_MEMORY: f64 = 5_000.0;
/// Limits of one squared change and one squared z-score, in variances, so that a spike cannot blind the detector.
const MAX_CHANGE: f64 = 9.0;
const MAX_HARMLESS: f64 = 30.0;
/// Slow noise is assumed to last about this many minutes.
const SLOW_MINUTES: f64 = 10.0;
/// The variance of slow noise is at most this multiple of the excess over 1 that consecutive changes show.
const SLOW_FACTOR: f64 = 10.0;

/// Observations that the initial shared estimate, sampling error alone, is worth.
const INITIAL_SHARED_COUNT: f64 = 20.0;
/// A metric that is up to this many times as noisy as the others still gets the full `PRIOR_WEIGHT`.
const SIMILAR_NOISE_RATIO: f64 = 3.0;

/// The difference of two independent z-scores has this many times the variance of one.
const VARIANCES_PER_CHANGE: f64 = 2.0;
/// Without an effect, each side of zero holds half of the variance, so the harmless side counts twice.
const SIDES: f64 = 2.0;
/// Until a metric has this many changes its variance is a guess, so `MAX_CHANGE` is `EARLY_LIMIT_FACTOR` times as wide.
const EARLY_CHANGES: f64 = 2.0;
const EARLY_LIMIT_FACTOR: f64 = 10.0;
/// Added to a squared change, so that the logarithm is finite when two z-scores are equal.
const LOG_OFFSET: f64 = 0.1;
/// The mean of squared normal values is about 3.6 times their geometric mean. Beyond this multiple, a few spikes are the cause.
const MAX_MEAN_TO_GEOMETRIC_MEAN: f64 = 4.0;

/// Estimates of slow noise are raised by this factor, because false alarms come from the metrics whose noise is underestimated.
const SAFETY_FACTOR: f64 = 1.5;
/// Underestimates are most common early on. The safety factor of the shared estimate is therefore higher by 1 after about
/// this many observations of the metric, and the addition shrinks in proportion to their number.
const METRIC_WARM_UP: f64 = 8.0;
/// A second addition to that factor, which is 1 after this many observations of all metrics together.
const SHARED_WARM_UP: f64 = 200.0;
/// The addition to the safety factor of an unusually noisy metric is 1 after about this many of its observations.
const NOISY_METRIC_WARM_UP: f64 = 50.0;
/// A metric is unusually noisy beyond this multiple of a typical metric's variance.
const UNUSUAL_NOISE_RATIO: f64 = 2.0;

/// The noise of all metrics together.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedNoise {
    count: f64,
    variance: f64,
    /// The variance on the harmless side, relative to each metric's own. It exceeds 1 under slow noise.
    harmless: f64,
}

impl Default for SharedNoise {
    fn default() -> Self {
        Self {
            count: INITIAL_SHARED_COUNT,
            variance: 1.0,
            harmless: 1.0,
        }
    }
}

/// The noise of one metric. Sampling error alone has a variance of 1.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Noise {
    count: f64,
    variance: f64,
    /// The mean log of the squared changes, which an intermittent fault raises far less than their mean.
    log_variance: f64,
    /// The variance on the harmless side. Unlike the shared estimate, it is not a ratio.
    harmless: f64,
    previous: Option<f64>,
}

impl Noise {
    /// The variance from one minute to the next.
    pub fn variance(&self, shared: &SharedNoise) -> f64 {
        let prior = shared.variance.max(1.0);
        // A metric that is far from the others gets little from them.
        let ratio = self.variance.max(1.0) / prior;
        let weight = PRIOR_WEIGHT * (SIMILAR_NOISE_RATIO / ratio).min(ratio).min(1.0);
        ((weight * prior + self.count * self.variance) / (weight + self.count)).max(1.0)
    }

    /// The variance of the mean of consecutive z-scores, including slow noise such as one busy host.
    pub fn variance_of_mean(&self, minutes: f64, shared: &SharedNoise) -> f64 {
        let fast = self.variance(shared);
        let slow = self.slow_variance(fast, shared);
        // Fast noise averages out with every minute, and slow noise only over `SLOW_MINUTES`.
        fast / minutes + slow * SLOW_MINUTES / (SLOW_MINUTES + minutes - 1.0)
    }

    /// The variance of slow noise: the largest of three estimates, and at least 0. `fast` is the result of [`Self::variance`].
    fn slow_variance(&self, fast: f64, shared: &SharedNoise) -> f64 {
        let typical = shared.variance.max(1.0);
        let without_spikes = self
            .variance
            .min(MAX_MEAN_TO_GEOMETRIC_MEAN * libm::exp(self.log_variance));

        // A real improvement also fills the harmless side, so that counts only as far as the changes confirm it.
        let shared_ratio = (shared.harmless - 1.0).min(SLOW_FACTOR * (1.0 - 1.0 / typical));
        let shared_safety =
            SAFETY_FACTOR + METRIC_WARM_UP / (1.0 + self.count) + SHARED_WARM_UP / shared.count;
        let from_all_metrics = shared_safety * shared_ratio * fast.min(without_spikes.max(typical));
        let from_harmless_side = (self.harmless - fast).min(SLOW_FACTOR * (fast - 1.0));

        // An unusually noisy metric may not have shown its harmless side yet.
        let noisy_safety = SAFETY_FACTOR + NOISY_METRIC_WARM_UP / (1.0 + self.count);
        let from_unusual_noise = noisy_safety * (without_spikes - UNUSUAL_NOISE_RATIO * typical);

        [from_all_metrics, from_harmless_side, from_unusual_noise]
            .into_iter()
            .fold(0.0, f64::max)
    }

    /// Learns from one more minute's z-score, which is positive on the harmful side.
    pub fn update(&mut self, z: f64, shared: &mut SharedNoise) {
        let Some(previous) = self.previous.replace(z) else {
            return;
        };
        let change = square(z - previous) / VARIANCES_PER_CHANGE;
        let harmless = SIDES * square(z.min(0.0));
        let widening = if self.count < EARLY_CHANGES {
            EARLY_LIMIT_FACTOR
        } else {
            1.0
        };
        let limit = MAX_CHANGE * self.variance(shared) * widening;

        // Each estimate is a running mean until its memory is full, and a moving average after that.
        self.count = (self.count + 1.0).min(METRIC_MEMORY);
        let step = 1.0 / self.count;
        self.variance += step * (change.min(limit) - self.variance);
        self.log_variance += step * (libm::log(change + LOG_OFFSET) - self.log_variance);
        self.harmless += step * (harmless - self.harmless);

        shared.count = (shared.count + 1.0).min(SHARED_MEMORY);
        let step = 1.0 / shared.count;
        shared.harmless +=
            step * ((harmless / self.variance(shared)).min(MAX_HARMLESS) - shared.harmless);
        shared.variance +=
            step * (change.min(MAX_CHANGE * shared.variance.max(1.0)) - shared.variance);
    }
}
