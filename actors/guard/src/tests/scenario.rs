//! Seeded requests from a population of users, stored as the receivers would store them.

use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{GuardAction, GuardArm, GuardRule};

use super::uniform;
use crate::actions::backtest;
use crate::actions::backtest::Backtest;
use crate::checks::situation::Situation;
use crate::data::observed::Observed;
use crate::{Bin, Cell, Traffic, quantile_of};

pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(uniform(seed).to_bits())
    }

    pub fn uniform(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(1);
        uniform(self.0)
    }

    pub fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * self.uniform()
    }

    pub fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[(self.uniform() * options.len() as f64) as usize]
    }

    pub fn normal(&mut self) -> f64 {
        (-2.0 * (1.0 - self.uniform()).ln()).sqrt() * (std::f64::consts::TAU * self.uniform()).cos()
    }

    pub fn poisson(&mut self, mean: f64) -> usize {
        if mean > 30.0 {
            return (mean + mean.sqrt() * self.normal()).round().max(0.0) as usize;
        }
        let mut time = 0.0;
        std::iter::repeat_with(|| {
            time -= (1.0 - self.uniform()).ln();
            time
        })
        .take_while(|time| *time < mean)
        .count()
    }

    pub fn user(&mut self) -> u64 {
        (self.uniform() * 1e9) as u64
    }
}

pub fn rule(metric: &str, statistic: &str, limit_basis_points: u32) -> GuardRule {
    let source = Source::Telemetry.into();
    GuardRule {
        metric: metric.into(),
        statistic: statistic.into(),
        source,
        limit_basis_points,
        ..GuardRule::default()
    }
}

pub fn errors() -> GuardRule {
    rule("request.error", "mean", 500)
}

pub fn latency(statistic: &str) -> GuardRule {
    rule("request.duration", statistic, 2_000)
}

#[derive(Clone, Copy)]
pub struct Request {
    pub variant: &'static str,
    pub user: u64,
    pub failed: bool,
    pub ms: f64,
    /// A fixed rule chose the variant.
    pub fixed: bool,
}

/// A flag and its recorded traffic.
pub struct Scenario {
    pub situation: Situation,
    pub metrics: Vec<Observed>,
    pub knows_users: bool,
    /// The sender's bucket bounds. Empty: single values.
    pub bounds: &'static [f64],
    /// The value from which a request is in the tail.
    pub tail_ms: f64,
}

impl Scenario {
    /// Control first. Variants with a share below 100% are split at random, and those without one are served by rules.
    pub fn new(shares: &[(&str, u32)], rules: &[GuardRule], knows_users: bool) -> Self {
        let arm = |&(variant, basis_points): &(&str, u32)| GuardArm {
            variant: variant.into(),
            basis_points,
            users: 0,
            adjustable: basis_points > 0,
        };

        let names = |keep: &dyn Fn(u32) -> bool| {
            shares
                .iter()
                .filter(|(_, share)| keep(*share))
                .map(|(name, _)| (*name).to_owned())
                .collect::<Vec<_>>()
        };

        let has_shares = shares.iter().any(|(_, share)| *share > 0);
        let situation = Situation {
            arms: shares.iter().map(arm).collect(),
            served: names(&|share| share > 0 || !has_shares),
            randomized: names(&|share| (1..10_000).contains(&share)),
            checks_ratio: true,
            ..Situation::default()
        };

        Self {
            situation,
            metrics: rules.iter().map(Observed::new).collect(),
            knows_users,
            bounds: &[],
            tail_ms: 100.0,
        }
    }

    pub fn split(share: f64, rules: &[GuardRule], knows_users: bool) -> Self {
        let on = (share * 1e4) as u32;
        Self::new(&[("off", 10_000 - on), ("on", on)], rules, knows_users)
    }

    pub fn add(&mut self, minute: i64, request: Request) {
        let groups = if self.knows_users { 32 } else { 1 };
        let count = |cell: &mut Cell, value: f64| {
            cell.clusters.resize(groups, [0.0; 2]);
            let [n, sum] = &mut cell.clusters[request.user as usize % groups];
            *n += 1.0;
            *sum += value;
            cell.events += 1.0;
            cell.squares += value * value;
        };

        for observed in &mut self.metrics {
            let is_split = !request.fixed
                && self
                    .situation
                    .randomized
                    .iter()
                    .any(|name| name == request.variant);

            let traffic: &mut Traffic = if is_split {
                &mut observed.split
            } else {
                &mut observed.other
            };

            let value = if observed.rule.metric.ends_with(".error") {
                f64::from(request.failed)
            } else {
                request.ms
            };

            count(
                traffic
                    .measured
                    .values
                    .entry(request.variant.into())
                    .or_default()
                    .entry(minute)
                    .or_default(),
                value,
            );

            if quantile_of(&observed.rule).is_none() {
                continue;
            }
            let (lower, upper) = match self.bounds.iter().position(|bound| value <= *bound) {
                Some(at) => (self.bounds[at - 1], self.bounds[at]),
                None => [0, 1]
                    .map(|next| f64::from_bits(((value.to_bits() >> 49) + next) << 49))
                    .into(),
            };

            let bins = traffic
                .bins
                .entry(request.variant.into())
                .or_default()
                .entry(minute)
                .or_default();

            match bins.iter_mut().find(|bin| bin.lower == lower) {
                Some(bin) => bin.count += 1.0,
                None => bins.push(Bin::new(lower, upper, 1.0)),
            }

            if self.knows_users {
                count(
                    traffic
                        .tails
                        .entry(request.variant.into())
                        .or_default()
                        .entry(minute)
                        .or_default(),
                    f64::from(value > self.tail_ms),
                );
            }
        }
    }

    /// Adds a minute of requests from different users.
    pub fn serve(
        &mut self,
        dice: &mut Dice,
        minute: i64,
        variant: &'static str,
        rate: f64,
        failing: f64,
        ms: f64,
    ) {
        for _ in 0..dice.poisson(rate) {
            let user = dice.user();
            let failed = dice.uniform() < failing;
            let ms = ms * (0.4 * dice.normal()).exp();
            self.add(
                minute,
                Request {
                    variant,
                    user,
                    failed,
                    ms,
                    fixed: false,
                },
            );
        }
    }

    pub fn play(&self, minutes: i64) -> Backtest {
        backtest::play(self.situation.clone(), &self.metrics, minutes, 60)
    }
}

/// The minutes until the first applied action that is at least this strong.
pub fn first(backtest: &Backtest, action: GuardAction) -> Option<i64> {
    backtest
        .steps
        .iter()
        .find(|step| step.action >= action && !step.needs_approval)
        .map(|step| step.period + 1)
}
