//! Seeded canary rollouts, for measuring the detector.
//!
//! A rollout lasts an hour with 10% of the traffic treated. Its metrics are latencies, error rates and conversion
//! rates. Both arms share a drifting load, and each has autocorrelated noise beyond sampling error.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Binomial, StandardNormal};

use crate::Moments;
use crate::canary::{Action, Canary, MetricRule};
use crate::sample::{deviation, mean, quantile, square};

const MINUTES: i64 = 60;
/// Minutes before the rollout, from which the fixed rules take their thresholds. The detector never sees them.
const HISTORY: i64 = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    Calm,
    /// A third of the metrics get worse in both arms for 15 minutes.
    SharedShock,
    /// No fault, but five times the usual noise between the arms.
    Noisy,
    /// No fault, but each arm drifts by about 3% for ten minutes at a time, hidden in the sampling error of low traffic.
    SlowDrift,
    /// No fault, but each arm drifts by about 10% in a tenth of the metrics.
    FewNoisyMetrics,
    /// One to five metrics get worse at once.
    Step,
    /// One to five metrics are worse from the first minute.
    Immediate,
    /// The fault reaches its size after 20 minutes and keeps growing.
    Gradual,
    /// The fault is present in three minutes out of four.
    Intermittent,
}

impl Scenario {
    pub const FAULTS: [Self; 4] = [
        Self::Step,
        Self::Immediate,
        Self::Gradual,
        Self::Intermittent,
    ];

    /// The share of the fault that is present `age` minutes after its onset.
    fn strength(self, age: i64) -> f64 {
        match self {
            _ if age < 0 => 0.0,
            Self::Calm
            | Self::SharedShock
            | Self::Noisy
            | Self::SlowDrift
            | Self::FewNoisyMetrics => 0.0,
            Self::Step | Self::Immediate => 1.0,
            Self::Gradual => (age + 1) as f64 / 20.0,
            Self::Intermittent => f64::from(age % 4 != 3),
        }
    }
}

#[derive(Debug, Clone)]
pub struct SimulatedMetric {
    pub rule: MetricRule,
    pub faulty: bool,
    history: Vec<f64>,
    /// Control and treated arm in each minute.
    pub minutes: Vec<[Moments; 2]>,
}

impl SimulatedMetric {
    fn new(rng: &mut StdRng, scenario: Scenario, onset: i64, faulty: bool) -> Self {
        let mut between = |low: f64, high: f64| low * libm::pow(high / low, rng.random());
        let traffic = between(3_000.0, 20_000.0);
        let variation = between(0.4, 1.2);
        let (typical, fault) = match between(1.0, 16.0) {
            ..4.0 => (between(20.0, 500.0), between(0.12, 0.6)),
            ..8.0 => (between(0.002, 0.03), between(1.0, 4.0)),
            _ => (between(0.05, 0.4), -between(0.2, 0.5)),
        };

        let shocked = scenario == Scenario::SharedShock && rng.random_bool(1.0 / 3.0);
        let (traffic, persistence, arm_noise): (f64, f64, f64) = match scenario {
            Scenario::Noisy => (traffic, 0.5, 0.05),
            Scenario::SlowDrift => (2_000.0, 0.8, rng.random_range(0.009..0.027)),
            Scenario::FewNoisyMetrics if rng.random_bool(0.1) => {
                (20_000.0, 0.6, rng.random_range(0.04..0.12))
            }
            _ => (traffic, 0.5, 0.01),
        };

        let mut load = 0.0;
        let mut drifts = [0.0; 2];
        let mut history = Vec::new();
        let mut minutes = Vec::new();
        for minute in -HISTORY..MINUTES {
            load = 0.9 * load + 0.01 * normal(rng);
            drifts = drifts.map(|drift| persistence * drift + arm_noise * normal(rng));
            let shock = if shocked && (0..15).contains(&(minute - onset)) {
                1.0 + fault
            } else {
                1.0
            };

            let harm = if faulty {
                (1.0 + fault * scenario.strength(minute - onset)).max(0.05)
            } else {
                1.0
            };

            let arms =
                [(0.9, 1.0 + drifts[0]), (0.1, (1.0 + drifts[1]) * harm)].map(|(share, factor)| {
                    let n = (traffic * share * (1.0 + load)).round();
                    let expected = typical * (1.0 + load) * shock * factor;
                    if typical < 1.0 {
                        let events = Binomial::new(n as u64, expected)
                            .map_or(n, |events| rng.sample(events) as f64);
                        return Moments {
                            n,
                            sum: events,
                            sum_squares: events,
                        };
                    }

                    let error = variation / n.sqrt();
                    let observed = expected * (1.0 + error * normal(rng));
                    Moments::from_estimate(
                        n,
                        observed,
                        square(observed * error * (1.0 + 2.0 * error * normal(rng))),
                    )
                });

            if minute < 0 {
                history.push(arms[1].mean());
            } else {
                minutes.push(arms);
            }
        }

        Self {
            rule: MetricRule {
                higher_is_better: fault < 0.0,
                ..MetricRule::default()
            },
            faulty,
            history,
            minutes,
        }
    }

    /// The third minute in which the treated arm is this many deviations worse than its history.
    fn fixed_rule_alarm(&self, deviations: f64) -> Option<i64> {
        let center = mean(&self.history);
        let limit = deviations * deviation(&self.history);
        let minutes = (0..).zip(&self.minutes);
        minutes
            .filter(|(_, [_, arm])| self.rule.sign() * (arm.mean() - center) > limit)
            .nth(2)
            .map(|(minute, _)| minute)
    }
}

fn normal(rng: &mut StdRng) -> f64 {
    rng.sample(StandardNormal)
}

#[derive(Debug, Clone)]
pub struct Rollout {
    /// The first minute of the fault, if there is one.
    pub onset: Option<i64>,
    pub metrics: Vec<SimulatedMetric>,
}

impl Rollout {
    pub fn new(scenario: Scenario, metrics: usize, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let onset = if scenario == Scenario::Immediate {
            0
        } else {
            rng.random_range(1..30)
        };
        let faulty = if Scenario::FAULTS.contains(&scenario) {
            rng.random_range(1..=5)
        } else {
            0
        };
        let metrics = (0..metrics)
            .map(|index| SimulatedMetric::new(&mut rng, scenario, onset, index < faulty))
            .collect();
        Self {
            onset: (faulty > 0).then_some(onset),
            metrics,
        }
    }

    /// Feeds a new detector, whose metrics are named by their index, while `visit` returns true.
    pub fn replay(&self, visit: &mut dyn FnMut(i64, &Canary) -> bool) {
        let mut canary = Canary::default();
        for (index, metric) in self.metrics.iter().enumerate() {
            canary.add_metric(&index.to_string(), metric.rule);
        }
        for minute in 0..MINUTES {
            for (index, metric) in self.metrics.iter().enumerate() {
                if let Some([control, treated]) = metric.minutes.get(minute as usize) {
                    canary.observe(index, minute, *control, *treated);
                }
            }
            if !visit(minute, &canary) {
                return;
            }
        }
    }
}

/// The rollbacks of one rule. In a faulty rollout, a rollback before the onset does not count.
#[derive(Debug, Clone, Default)]
pub struct Rollbacks {
    runs: u32,
    delays: Vec<f64>,
}

impl Rollbacks {
    fn record(&mut self, minute: Option<i64>, onset: Option<i64>) {
        self.runs += 1;
        self.delays.extend(
            minute
                .map(|minute| (minute - onset.unwrap_or(0) + 1) as f64)
                .filter(|delay| *delay > 0.0),
        );
    }

    pub fn rate(&self) -> f64 {
        self.delays.len() as f64 / f64::from(self.runs)
    }

    /// A quantile of the faulty minutes until the rollback, the first and the last included.
    pub fn delay(&self, share: f64) -> f64 {
        quantile(&mut self.delays.clone(), share)
    }
}

/// Results of many rollouts.
#[derive(Debug, Clone, Default)]
pub struct Study {
    pub detector: Rollbacks,
    /// Thresholds at three and four standard deviations of the arm's own history.
    pub fixed_rules: [Rollbacks; 2],
    /// The share of rollouts with any action, including a hold.
    pub action_rate: f64,
    /// The mean share of healthy metrics among those that a rollback names.
    pub false_discovery_rate: f64,
}

impl Study {
    /// Runs one rollout per seed, taking the scenarios in turn.
    pub fn run(scenarios: &[Scenario], metrics: usize, seeds: std::ops::Range<u64>) -> Self {
        let mut study = Self::default();
        let runs = seeds.clone().count() as f64;
        for (seed, scenario) in seeds.zip(scenarios.iter().cycle()) {
            study.add(&Rollout::new(*scenario, metrics, seed), 1.0 / runs);
        }
        study
    }

    fn add(&mut self, rollout: &Rollout, weight: f64) {
        let mut rollback = None;
        let mut acted = false;
        let is_faulty = |name: &str| {
            name.parse()
                .ok()
                .and_then(|index: usize| rollout.metrics.get(index))
                .is_some_and(|metric| metric.faulty)
        };

        rollout.replay(&mut |minute, canary| {
            let assessment = canary.assess();
            acted |= assessment.action.is_some();
            if assessment.action == Some(Action::Rollback) {
                let healthy = assessment
                    .findings
                    .iter()
                    .filter(|finding| !is_faulty(&finding.metric))
                    .count();

                self.false_discovery_rate +=
                    weight * healthy as f64 / assessment.findings.len() as f64;
                rollback = Some(minute);
            }

            rollback.is_none()
        });

        self.action_rate += weight * f64::from(acted);
        self.detector.record(rollback, rollout.onset);
        for (rule, deviations) in self.fixed_rules.iter_mut().zip([3.0, 4.0]) {
            rule.record(
                rollout
                    .metrics
                    .iter()
                    .filter_map(|metric| metric.fixed_rule_alarm(deviations))
                    .min(),
                rollout.onset,
            );
        }
    }
}
