//! The empirical-Bayes prior over true improvements, on the scale of log ratios.
//!
//! Each pattern has a partially pooled mean. Around it, effects follow a scale mixture of normals (Stephens 2017),
//! because most changes do little and a few do a lot.

use std::collections::BTreeMap;

use featureops_decision::special::normal_cdf;
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{MemoryEffect, MemoryEntry, MemoryEstimate, MemoryForecast};

use crate::entry::is_evidence;
use crate::meta::{Method, Study, pool};
use crate::{MIN_HISTORY, Z_95};

/// The mixture's standard deviations, as multiples of the overall one.
const SCALES: [f64; 6] = [0.125, 0.25, 0.5, 1.0, 2.0, 4.0];
/// Pseudo-observations per component, which keep a short history from ruling any out.
const PSEUDO_COUNTS: [f64; 6] = [0.25, 0.25, 0.5, 1.0, 0.5, 0.05];
const EM_ROUNDS: usize = 40;
/// Smaller tests often try larger changes, so the prior's variance may grow with a power of the standard error.
const EXPONENTS: [f64; 2] = [1.0, 1.5];
/// The gain in log-likelihood that justifies such a power.
const MIN_GAIN: f64 = 3.0;
/// At this many results, a pattern's observed success rate counts as much as the modelled one.
const MODEL_WEIGHT: f64 = 30.0;

/// One result, oriented so that positive is better.
#[derive(Clone, Copy)]
pub struct Observation<'a> {
    pub experiment: usize,
    pub effect: &'a MemoryEffect,
    pub study: Study,
    /// Variants of one experiment share a control, so k of them count as 2k / (k + 1).
    weight: f64,
}

fn sign(effect: &MemoryEffect) -> f64 {
    if effect.lower_is_better { -1.0 } else { 1.0 }
}

pub fn study(effect: &MemoryEffect) -> Study {
    Study {
        effect: sign(effect) * effect.lift.ln_1p(),
        standard_error: effect.standard_error / (1.0 + effect.lift),
    }
}

/// By its reading if the experiment ran here, or by its verdict if an older release summarized it. An import gets a
/// fixed-horizon test.
pub fn is_win(effect: &MemoryEffect) -> bool {
    if effect.variant_reading() != Reading::Unspecified {
        return !effect.early && crate::outcome::judgement(effect) == Reading::Better;
    }

    match VerdictWord::of(&effect.verdict) {
        _ if effect.early => false,
        _ if effect.verdict.is_empty() => sign(effect) * effect.lift > Z_95 * effect.standard_error,
        verdict => matches!(verdict, Some(VerdictWord::Ship | VerdictWord::Better)),
    }
}

/// As [`is_win`]. A variant that beat control did not lose on this metric, even if it was killed for another reason.
pub fn is_loss(effect: &MemoryEffect) -> bool {
    if effect.variant_reading() != Reading::Unspecified {
        let is_worse = crate::outcome::judgement(effect) == Reading::Worse;
        return !effect.early && is_worse && effect.reading() != Reading::Better;
    }

    match VerdictWord::of(&effect.verdict) {
        _ if effect.early => false,
        _ if effect.verdict.is_empty() => {
            sign(effect) * effect.lift < -Z_95 * effect.standard_error
        }
        Some(VerdictWord::Kill) => !effect
            .measured
            .is_some_and(|measured| improvement(effect, measured).lower > 0.0),
        verdict => verdict == Some(VerdictWord::Worse),
    }
}

/// A lift, oriented so that positive is better.
pub fn improvement(effect: &MemoryEffect, lift: MemoryEstimate) -> MemoryEstimate {
    if effect.lower_is_better {
        MemoryEstimate {
            estimate: -lift.estimate,
            lower: -lift.upper,
            upper: -lift.lower,
        }
    } else {
        lift
    }
}

/// Whether an estimate claims a win or a loss that the experiment's own verdict does not.
pub fn overstates(effect: &MemoryEffect, lift: MemoryEstimate) -> bool {
    let claimed = improvement(effect, lift);
    !effect.verdict.is_empty()
        && ((claimed.lower > 0.0 && !is_win(effect)) || (claimed.upper < 0.0 && !is_loss(effect)))
}

/// Converts a log ratio to a lift. The cap keeps the interval of a very noisy result finite.
pub fn lift_of(log_ratio: f64) -> f64 {
    log_ratio.min(20.0).exp_m1()
}

/// The complete results that pass `keep`, in the entries' order.
pub fn observations(
    entries: &[MemoryEntry],
    keep: impl Fn(&MemoryEffect) -> bool,
) -> Vec<Observation<'_>> {
    let mut found = Vec::new();
    for (experiment, entry) in entries.iter().enumerate() {
        for effect in entry
            .effects
            .iter()
            .filter(|effect| is_evidence(effect) && keep(effect))
        {
            let variants = entry
                .effects
                .iter()
                .filter(|other| other.metric == effect.metric)
                .count();

            found.push(Observation {
                experiment,
                effect,
                study: study(effect),
                weight: 2.0 / (variants + 1) as f64,
            });
        }
    }

    found
}

pub fn group_by<'a, K: Ord>(
    observations: &[Observation<'a>],
    key: impl Fn(&'a MemoryEffect) -> K,
) -> BTreeMap<K, Vec<Observation<'a>>> {
    let mut groups = BTreeMap::<K, Vec<_>>::new();
    for observation in observations {
        groups
            .entry(key(observation.effect))
            .or_default()
            .push(*observation);
    }
    groups
}

pub fn count_experiments(observations: &[Observation]) -> usize {
    observations
        .chunk_by(|a, b| a.experiment == b.experiment)
        .count()
}

/// What is known of one pattern.
#[derive(Clone, Copy, Default)]
struct Center {
    mean: f64,
    /// Of the mean.
    variance: f64,
    experiments: usize,
    results: f64,
    wins: f64,
}

#[derive(Clone)]
pub struct Prior {
    patterns: BTreeMap<String, Center>,
    untested: Center,
    /// Weights, and variances at the median standard error.
    components: Vec<(f64, f64)>,
    exponent: f64,
    /// Evenly spaced quantiles of past standard errors.
    errors: Vec<f64>,
    experiments: usize,
}

/// The posterior probability of each component, and the log-likelihood, of a residual with variance `noise`.
fn responsibilities(components: &[(f64, f64)], residual: f64, noise: f64) -> (Vec<f64>, f64) {
    let log_density = |(weight, variance): &(f64, f64)| {
        weight.ln() - 0.5 * ((variance + noise).ln() + residual * residual / (variance + noise))
    };
    let logs: Vec<f64> = components.iter().map(log_density).collect();
    let largest = logs.iter().copied().fold(f64::MIN, f64::max);
    let total: f64 = logs.iter().map(|log| (log - largest).exp()).sum();
    (
        logs.iter()
            .map(|log| (log - largest).exp() / total)
            .collect(),
        largest + total.ln(),
    )
}

impl Prior {
    /// `None` with fewer than [`MIN_HISTORY`] experiments.
    pub fn fit(observations: &[Observation]) -> Option<Self> {
        let experiments =
            Some(count_experiments(observations)).filter(|count| *count >= MIN_HISTORY)?;
        let studies: Vec<Study> = observations
            .iter()
            .map(|observation| observation.study)
            .collect();

        let mut errors: Vec<f64> = studies.iter().map(|study| study.standard_error).collect();
        errors.sort_by(f64::total_cmp);
        let pooled = pool(&studies, Method::DerSimonianLaird).ok()?;

        // An estimate of zero only shows that the spread is below what this much data can resolve.
        let resolution = errors.get(errors.len() / 2)?.powi(2) * (2.0 / experiments as f64).sqrt();

        // One imagined experiment without effect keeps a short run of wins from promising another.
        let doubt = 1.0 / (experiments + 1) as f64;
        let spread = pooled.tau_squared.max(resolution) + doubt * pooled.estimate.powi(2);
        let mut prior = Self {
            patterns: BTreeMap::new(),
            untested: Center {
                mean: pooled.estimate * (1.0 - doubt),
                // The pooled error takes the spread as known, which is too confident for a short history.
                variance: pooled.standard_error.powi(2) + 2.0 * spread / experiments as f64,
                ..Center::default()
            },
            components: SCALES
                .iter()
                .map(|scale| (1.0, spread * scale * scale))
                .collect(),
            exponent: 0.0,
            errors: (0..20)
                .filter_map(|at| errors.get((2 * at + 1) * errors.len() / 40).copied())
                .collect(),
            experiments,
        };

        prior.fit_patterns(observations, spread)?;
        let scaled = EXPONENTS.map(|exponent| Self {
            exponent,
            ..prior.clone()
        });

        let mut best = prior.fit_mixture(observations) + MIN_GAIN;
        for mut candidate in scaled {
            let likelihood = candidate.fit_mixture(observations);
            if likelihood <= best {
                break;
            }
            prior = candidate;
            best = likelihood;
        }

        Some(prior)
    }

    fn fit_patterns(&mut self, observations: &[Observation], spread: f64) -> Option<()> {
        let groups = group_by(observations, |effect| effect.pattern.as_str());
        let precision =
            |each: &Observation| each.weight / (spread + each.study.standard_error.powi(2));
        let means = groups.values().map(|group| {
            let total: f64 = group.iter().map(precision).sum();
            let sum: f64 = group
                .iter()
                .map(|each| precision(each) * each.study.effect)
                .sum();

            Study {
                effect: sum / total,
                standard_error: total.sqrt().recip(),
            }
        });

        let means: Vec<Study> = means.collect();
        let between = pool(&means, Method::DerSimonianLaird)
            .ok()?
            .tau_squared
            .max(spread / 10.0);

        for ((pattern, group), pattern_mean) in groups.iter().zip(means) {
            let pooling = 1.0 - between / (between + pattern_mean.standard_error.powi(2));
            let center = Center {
                mean: pattern_mean.effect + pooling * (self.untested.mean - pattern_mean.effect),
                variance: pooling * between + pooling * pooling * self.untested.variance,
                experiments: count_experiments(group),
                results: group.len() as f64,
                wins: group.iter().filter(|each| is_win(each.effect)).count() as f64,
            };

            self.patterns.insert((*pattern).to_owned(), center);
        }

        self.untested.variance += between;
        Some(())
    }

    /// Expectation-maximization of the weights, which start at 1. Returns the log-likelihood.
    fn fit_mixture(&mut self, observations: &[Observation]) -> f64 {
        let likelihood = |each: &Observation| {
            let residual = each.study.effect - self.center(&each.effect.pattern).mean;
            let error = each.study.standard_error;
            responsibilities(&self.components_at(error), residual, error * error)
        };

        let likelihoods: Vec<(Vec<f64>, f64)> = observations.iter().map(likelihood).collect();
        let mut weights = PSEUDO_COUNTS;
        for _ in 0..EM_ROUNDS {
            let mut counts = PSEUDO_COUNTS;
            for (row, _) in &likelihoods {
                let total: f64 = row
                    .iter()
                    .zip(&weights)
                    .map(|(likelihood, weight)| likelihood * weight)
                    .sum();

                for ((count, likelihood), weight) in counts.iter_mut().zip(row).zip(&weights) {
                    *count += likelihood * weight / total;
                }
            }

            weights = counts;
        }

        let total: f64 = weights.iter().sum();
        for (component, weight) in self.components.iter_mut().zip(weights) {
            component.0 = weight / total;
        }
        let mixed = |row: &[f64]| {
            row.iter()
                .zip(weights)
                .map(|(share, weight)| share * weight / total)
                .sum::<f64>()
        };

        likelihoods
            .iter()
            .map(|(row, log)| log + mixed(row).ln())
            .sum()
    }

    /// The mixture for a test with this standard error. An error of 0 stands for a typical test.
    fn components_at(&self, error: f64) -> Vec<(f64, f64)> {
        let median = self
            .errors
            .get(self.errors.len() / 2)
            .filter(|_| error > 0.0);
        let factor = median.map_or(1.0, |median| {
            (error / median).clamp(0.2, 5.0).powf(self.exponent)
        });
        self.components
            .iter()
            .map(|(weight, variance)| (*weight, variance * factor))
            .collect()
    }

    fn center(&self, pattern: &str) -> Center {
        self.patterns.get(pattern).copied().unwrap_or(self.untested)
    }

    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.patterns.keys().map(String::as_str)
    }

    /// The posterior of a result's lift.
    pub fn shrink(&self, effect: &MemoryEffect) -> MemoryEstimate {
        let center = self.center(&effect.pattern);
        let study = study(effect);
        let residual = study.effect - center.mean;
        let noise = study.standard_error.powi(2);
        let components = self.components_at(study.standard_error);
        let (shares, _) = responsibilities(&components, residual, noise + center.variance);
        let mut mean = 0.0;
        let mut square = 0.0;
        for (share, (_, variance)) in shares.iter().zip(&components) {
            let kept = 1.0 - noise / (variance + center.variance + noise);
            mean += share * kept * residual;
            square += share * (kept * noise + (kept * residual).powi(2));
        }

        let radius = Z_95 * (square - mean * mean).max(0.0).sqrt();
        let log_ratio = sign(effect) * (center.mean + mean);
        MemoryEstimate {
            estimate: lift_of(log_ratio),
            lower: lift_of(log_ratio - radius),
            upper: lift_of(log_ratio + radius),
        }
    }

    /// The probability that a new estimate with this standard error exceeds the threshold.
    pub fn exceeds(&self, pattern: &str, error: f64, threshold: f64) -> f64 {
        let center = self.center(pattern);
        let tail = |variance: f64| {
            normal_cdf(
                (center.mean - threshold) / (variance + center.variance + error * error).sqrt(),
            )
        };
        self.components_at(error)
            .iter()
            .map(|(weight, variance)| weight * tail(*variance))
            .sum()
    }

    pub fn forecast(&self, pattern: &str) -> MemoryForecast {
        let center = self.center(pattern);
        let spread: f64 = self
            .components
            .iter()
            .map(|(weight, variance)| weight * variance)
            .sum();

        let modelled = self
            .errors
            .iter()
            .map(|error| self.exceeds(pattern, *error, Z_95 * error))
            .sum::<f64>()
            / self.errors.len() as f64;

        MemoryForecast {
            improvement: lift_of(center.mean),
            standard_deviation: (spread + center.variance).sqrt(),
            probability_better: self.exceeds(pattern, 0.0, 0.0),
            probability_of_success: (MODEL_WEIGHT * modelled + center.wins)
                / (MODEL_WEIGHT + center.results),
            pattern: pattern.to_owned(),
            evidence: Vec::new(),
            experiments: self.experiments as u32,
            pattern_experiments: center.experiments as u32,
            basis: crate::forecast::BASE_RATE.to_owned(),
        }
    }
}
