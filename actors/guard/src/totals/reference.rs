//! Tests whether some periods' totals are worse than a reference.

use featureops_proto::v1::GuardRule;

use super::tally::{EXACT, Tally};
use crate::compare::{failure_rate, sign, tolerance};
use crate::measure::{limit, quantile_of};
use crate::traffic::share_beyond;

/// Events that a reference needs, and that a mean needs to be tested.
const MIN_EVENTS: (f64, f64) = (20.0, 10.0);
/// The events that a reference needs beyond its quantile.
const MIN_TAIL_EVENTS: f64 = 2.0;

/// How much worse than expected a mean or a quantile may be. The rule's own tolerance applies if it is larger.
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// The factor that the data must exclude, and the one that the value must exceed.
    pub factors: (f64, f64),
    /// A further share of the expected value.
    pub slack: f64,
}

/// What totals are compared with.
pub struct Reference {
    tally: Tally,
    /// By how much the present should differ from the tally, as at another time of day.
    scale: f64,
    is_rate: bool,
    pub expected: f64,
    /// The data must exclude this value.
    tolerated: f64,
    /// Harm begins here.
    pub limit: f64,
}

/// Whether the values are failure rates that are small enough to double.
pub fn counts_failures(rule: &GuardRule, tally: &Tally) -> bool {
    let is_declared = rule.statistic == "rate" || rule.metric.ends_with(".error");
    is_declared && quantile_of(rule).is_none() && (0.0..0.5).contains(&failure_rate(rule, tally.mean()))
}

/// By how many standard errors one share of events exceeds another, each with its number of events. It is the root of the
/// likelihood ratio, with half an event taken off for continuity.
pub fn excess_of_share((events, share): (f64, f64), (before, usual): (f64, f64)) -> f64 {
    let share = share - 0.5 / events;
    let pooled = (events * share + before * usual) / (events + before);
    let term = |own: f64, pooled: f64| if own > 0.0 { own * libm::log(own / pooled) } else { 0.0 };
    let divergence = |own: f64| term(own, pooled) + term(1.0 - own, 1.0 - pooled);
    if share > usual {
        (2.0 * (events * divergence(share) + before * divergence(usual))).max(0.0).sqrt()
    } else {
        0.0
    }
}

impl Reference {
    /// `None` with too few events. A failure rate drifts by itself, so it must at least double, whatever the allowance.
    pub fn new(rule: &GuardRule, tally: Tally, scale: f64, allowance: Allowance) -> Option<Self> {
        let needed = quantile_of(rule).map_or(MIN_EVENTS.0, |q| MIN_TAIL_EVENTS / q.min(1.0 - q));
        if tally.events < needed || (quantile_of(rule).is_some() && tally.histogram.bins().is_empty()) {
            return None;
        }
        let (is_rate, expected) = (counts_failures(rule, &tally), scale * tally.value(rule));
        let usual = tolerance(rule, limit(rule), expected);
        let distance = |factor: f64| {
            let share = if rule.higher_is_better() { 1.0 - factor.recip() } else { factor - 1.0 };
            usual.max(share * expected.abs()) + allowance.slack * expected.abs()
        };
        let distances = match is_rate {
            true => [usual / 2.0, usual.max(failure_rate(rule, expected))],
            false => [allowance.factors.0, allowance.factors.1].map(distance),
        };
        let [tolerated, limit] = distances.map(|distance| expected + sign(rule) * distance);
        Some(Self { tally, scale, is_rate, expected, tolerated, limit })
    }

    /// The reference of an earlier breach.
    pub fn fixed(rule: &GuardRule, expected: f64, limit: f64) -> Self {
        let tally = Tally::exactly(expected);
        Self { is_rate: counts_failures(rule, &tally), tally, scale: 1.0, expected, tolerated: limit, limit }
    }

    pub const fn is_rate(&self) -> bool {
        self.is_rate
    }

    pub fn is_exceeded(&self, rule: &GuardRule, value: f64) -> bool {
        sign(rule) * (value - self.limit) > 0.0
    }

    /// How far the totals are beyond what is tolerated, in units of `z` standard errors. 0 if they are within the limit.
    ///
    /// `dispersion` is the number of failures that come together.
    pub fn clarity(&self, rule: &GuardRule, now: &Tally, z: f64, dispersion: f64) -> f64 {
        let (value, before) = (now.value(rule), self.tally.events);
        if now.events < (rule.minimum_events as f64).max(1.0) || !self.is_exceeded(rule, value) {
            return 0.0;
        }
        let [events, before] = [now.events, before].map(|own| own / dispersion);
        match quantile_of(rule) {
            Some(q) => {
                let below = rule.higher_is_better();
                let usual = share_beyond(self.tally.histogram.bins(), self.tolerated / self.scale, below);
                let own = (events, share_beyond(now.histogram.bins(), self.tolerated, below));
                excess_of_share(own, (EXACT, if below { q } else { 1.0 - q }))
                    .min(excess_of_share(own, (before, usual)))
                    / z
            }
            None if self.is_rate => {
                let [share, tolerated] =
                    [value, self.tolerated].map(|own| failure_rate(rule, own).clamp(0.0, 1.0));
                excess_of_share((events, share), (before, tolerated)) / z
            }
            None if now.events < MIN_EVENTS.1 => 0.0,
            None => {
                let growth =
                    if self.expected == 0.0 { 1.0 } else { self.scale * self.tolerated / self.expected };
                let usual = growth * growth * self.tally.variance();
                let error = (now.variance().max(usual) / now.events + usual / before).sqrt();
                sign(rule) * (value - self.tolerated) / (z * error.max(f64::MIN_POSITIVE))
            }
        }
    }
}
