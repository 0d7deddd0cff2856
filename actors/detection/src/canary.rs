//! Compares a treated arm with its concurrent control over many metrics, minute by minute.
//!
//! Each metric has an e-process: a likelihood ratio averaged over start times and effect sizes. The e-BH
//! procedure combines them, whatever the dependence between metrics. The error rates hold as far as the
//! standardized differences are normal, which [`crate::simulation`] measures.

use serde::{Deserialize, Serialize};

use crate::Moments;
use crate::contrast::Contrast;
use crate::dispersion::{Noise, SharedNoise};
use crate::sample::square;

/// The effect sizes are this many standard errors per minute, times 1, 2, 4 and 8.
const SMALLEST_EFFECT: f64 = 0.3;
/// exp(−SMALLEST_EFFECT² / 2).
const SMALLEST_EFFECT_COST: f64 = 0.955_997_481_833_1;
/// Limits what one minute can prove.
const MAX_Z: f64 = 3.5;
/// Half of the prior on the start time lies within this many comparisons.
const START_PRIOR_MEDIAN: f64 = 60.0;
/// Limits the evidence, so that it fades soon after a recovery.
const MAX_EVIDENCE: f64 = 1e13;
/// Minutes are pooled until the smaller arm expects this many events, or they stand out anyway.
const MIN_EVENTS: f64 = 2.0;
const MAX_POOLED_MINUTES: i64 = 10;
const STANDS_OUT_Z: f64 = 2.5;
/// Log evidence charged for choosing the onset from the data.
const RUN_SELECTION_PENALTY: f64 = 3.0;
const MAX_RUN_LENGTH: f64 = 1_000.0;

/// What counts as harm for a metric.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct MetricRule {
    pub higher_is_better: bool,
    /// The tolerated difference, relative to the control mean.
    pub margin: f64,
    /// Other metrics can only hold a rollout.
    pub guardrail: bool,
}

impl Default for MetricRule {
    fn default() -> Self {
        Self {
            higher_is_better: false,
            margin: 0.05,
            guardrail: true,
        }
    }
}

impl MetricRule {
    pub(crate) fn sign(&self) -> f64 {
        if self.higher_is_better { -1.0 } else { 1.0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub rollback_alpha: f64,
    pub step_down_alpha: f64,
    /// Minutes are pooled until each arm has this many observations.
    pub min_count: f64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            rollback_alpha: 0.01,
            step_down_alpha: 0.05,
            min_count: 30.0,
        }
    }
}

/// Ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Hold,
    StepDown,
    Rollback,
}

impl Action {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hold => "hold",
            Self::StepDown => "step_down",
            Self::Rollback => "rollback",
        }
    }
}

/// A metric behind an action. The means and the count cover the time since `onset`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Finding {
    pub metric: String,
    pub log_e: f64,
    pub onset: i64,
    pub control_mean: f64,
    pub treated_mean: f64,
    pub treated_count: f64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Assessment {
    pub action: Option<Action>,
    /// Strongest first; empty without an action.
    pub findings: Vec<Finding>,
    /// A guardrail failed so badly that one minute was enough.
    pub catastrophic: bool,
}

/// Both arms over consecutive minutes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Span {
    start: i64,
    control: Moments,
    treated: Moments,
}

impl Span {
    fn extend(&mut self, later: Self) {
        if self.treated.n == 0.0 {
            self.start = later.start;
        }
        self.control += later.control;
        self.treated += later.treated;
    }

    fn is_sparse(&self) -> bool {
        let pooled = self.control + self.treated;
        self.control.sum.min(self.treated.sum) >= 0.0
            && self.control.n.min(self.treated.n) * square(pooled.mean())
                < MIN_EVENTS * pooled.variance()
    }

    /// A rate that is at least 25 points worse, with five times the failures or a fifth of the successes.
    fn is_catastrophic(&self, rule: MetricRule) -> bool {
        let control = self.control.mean();
        let treated = self.treated.mean();
        let (low, high) = if rule.higher_is_better {
            (treated, control)
        } else {
            (control, treated)
        };
        low >= 0.0
            && high <= 1.0
            && high - low >= 0.25
            && (high >= 5.0 * low || (rule.higher_is_better && 1.0 - low >= 5.0 * (1.0 - high)))
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Metric {
    name: Box<str>,
    rule: MetricRule,
    last_minute: Option<i64>,
    pending: Span,
    comparisons: f64,
    noise: Noise,

    /// One e-process per effect size.
    evidence: [f64; 4],
    e_value: f64,
    /// A CUSUM, whose last zero dates the onset.
    cusum: f64,
    since_onset: Span,
    /// The comparisons since the onset, and their mean z-score beyond the margin.
    run_length: f64,
    run_mean: f64,
    catastrophic: bool,
}

impl Metric {
    /// The e-process assumes independent minutes, so it is capped by how far the run stands out from slow noise.
    fn capped_evidence(&self, shared: &SharedNoise) -> f64 {
        let evidence = self.evidence.iter().sum::<f64>() / 4.0;
        if evidence <= 1.0 {
            return evidence;
        }
        let statistic =
            square(self.run_mean.max(0.0)) / self.noise.variance_of_mean(self.run_length, shared);
        evidence.min(libm::exp(statistic / 2.0 - RUN_SELECTION_PENALTY).max(1.0))
    }

    fn compare(&mut self, contrast: Contrast, shared: &mut SharedNoise) {
        let span = std::mem::take(&mut self.pending);
        self.noise.update(contrast.difference, shared);
        let scale = self.noise.variance(shared).sqrt();

        // Nothing is known yet about the noise in the first comparison.
        let z = (contrast.excess / scale)
            .clamp(-MAX_Z, if self.comparisons == 0.0 { 2.0 } else { MAX_Z });

        // These weights sum to one, so the error rate covers a rollout of any length.
        let age = self.comparisons + START_PRIOR_MEDIAN;
        let start_weight = START_PRIOR_MEDIAN / (age * (age + 1.0));
        self.comparisons += 1.0;
        let mut gain = libm::exp(SMALLEST_EFFECT * z);
        let mut cost = SMALLEST_EFFECT_COST;
        for evidence in &mut self.evidence {
            *evidence = ((*evidence + start_weight) * gain * cost).min(MAX_EVIDENCE);
            gain = square(gain);
            cost = square(square(cost));
        }

        if self.cusum == 0.0 {
            self.since_onset = Span::default();
            self.run_length = 0.0;
        }

        self.since_onset.extend(span);
        self.run_length = (self.run_length + 1.0).min(MAX_RUN_LENGTH);
        self.run_mean += (contrast.excess - self.run_mean) / self.run_length;
        self.e_value = self.capped_evidence(shared);
        self.cusum = (self.cusum + z - 0.3).clamp(0.0, 10.0 * MAX_Z);

        self.catastrophic =
            self.rule.guardrail && contrast.excess >= 8.0 && span.is_catastrophic(self.rule);
    }

    fn finding(&self) -> Finding {
        Finding {
            metric: self.name.to_string(),
            log_e: libm::log(self.e_value),
            onset: self.since_onset.start,
            control_mean: self.since_onset.control.mean(),
            treated_mean: self.since_onset.treated.mean(),
            treated_count: self.since_onset.treated.n,
        }
    }
}

/// The detector for one treated arm. The same calls in the same order give the same result.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Canary {
    settings: Settings,
    metrics: Vec<Metric>,
    noise: SharedNoise,
}

impl Canary {
    /// Memory for both arms of a metric, apart from its name.
    pub const BYTES_PER_METRIC: usize = size_of::<Metric>();

    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    /// Returns the index to pass to [`Self::observe`].
    pub fn add_metric(&mut self, name: &str, rule: MetricRule) -> usize {
        self.metrics.push(Metric {
            name: name.into(),
            rule,
            ..Metric::default()
        });
        self.metrics.len() - 1
    }

    /// Adds a finished minute. Repeated and late minutes, and those that an arm lacks, are ignored.
    pub fn observe(&mut self, metric: usize, minute: i64, control: Moments, treated: Moments) {
        let Some(metric) = self.metrics.get_mut(metric) else {
            return;
        };
        if !control.is_usable() || !treated.is_usable() || metric.last_minute >= Some(minute) {
            return;
        }
        metric.last_minute = Some(minute);
        metric.catastrophic = false;
        metric.pending.extend(Span {
            start: minute,
            control,
            treated,
        });

        let span = metric.pending;
        if span.control.n.min(span.treated.n) < self.settings.min_count {
            return;
        }
        let Some(contrast) = Contrast::new(span.control, span.treated, metric.rule) else {
            // Identical arms, such as no errors in either: earlier evidence fades.
            metric.pending = Span::default();
            metric.evidence = metric.evidence.map(|evidence| evidence * 0.9);
            metric.e_value = (0.9 * metric.e_value).max(f64::MIN_POSITIVE);
            return;
        };

        let overdue = minute.saturating_sub(span.start) >= MAX_POOLED_MINUTES;
        if overdue || contrast.excess >= STANDS_OUT_Z || !span.is_sparse() {
            metric.compare(contrast, &mut self.noise);
        }
    }

    /// The evidence against each metric, in the order in which they were added.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.metrics.iter().map(Metric::finding)
    }

    /// What the evidence so far calls for.
    pub fn assess(&self) -> Assessment {
        let mut suspects: Vec<&Metric> = self
            .metrics
            .iter()
            .filter(|metric| metric.catastrophic || metric.e_value > 1.0)
            .collect();

        suspects.sort_by(|left, right| right.e_value.total_cmp(&left.e_value));

        // e-BH rejects the k largest e-values, for the largest k whose e-value reaches m / (α k).
        let rejected = |alpha: f64| {
            let passes = |(index, metric): (usize, &&Metric)| {
                metric.e_value * alpha * (index + 1) as f64 >= self.metrics.len() as f64
            };
            let count = suspects
                .iter()
                .enumerate()
                .rposition(passes)
                .map_or(0, |index| index + 1);

            suspects.iter().copied().take(count).collect::<Vec<_>>()
        };

        let has_guardrail =
            |metrics: &[&Metric]| metrics.iter().any(|metric| metric.rule.guardrail);
        let catastrophes: Vec<&Metric> = suspects
            .iter()
            .copied()
            .filter(|metric| metric.catastrophic)
            .collect();

        let catastrophic = !catastrophes.is_empty();
        let certain = rejected(self.settings.rollback_alpha);
        let likely = rejected(self.settings.step_down_alpha);
        let (action, metrics) = if has_guardrail(&certain) {
            (Some(Action::Rollback), certain)
        } else if catastrophic {
            (Some(Action::Rollback), catastrophes)
        } else if has_guardrail(&likely) {
            (Some(Action::StepDown), likely)
        } else {
            ((!likely.is_empty()).then_some(Action::Hold), likely)
        };

        Assessment {
            action,
            findings: metrics.into_iter().map(Metric::finding).collect(),
            catastrophic,
        }
    }
}

/// The traffic share after a step down. A share of 1% or less stays.
pub fn next_stage(basis_points: u32) -> u32 {
    [5_000, 2_500, 1_000, 500, 100]
        .into_iter()
        .find(|stage| *stage < basis_points)
        .unwrap_or(basis_points)
}
