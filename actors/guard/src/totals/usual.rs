//! A service's usual bursts, from the days before a rollout.
//!
//! Real services have bad quarters of an hour every day. Totals count against a rollout only if they are worse than those.

use std::collections::BTreeMap;

use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::v1::{GuardRule, RolloutBaseline};

use super::reference::MIN_REFERENCE_EVENTS;
use super::tally::{self, Periods, Tally};
use crate::data::compare::sign;
use crate::data::measure::quantile_of;

/// A shorter history has not shown the same time of day.
const MIN_HISTORY_MS: i64 = 20 * HOUR_MS;
const USUAL_SHARE_OF_SPANS: f64 = 0.99;
/// From this many days on, the worst is left out, so that one long outage does not become usual.
const MIN_DAYS_TO_DROP_WORST: usize = 4;
/// A span counts as only as bad as it surely was, so that thin traffic does not pass for bursts.
const SURE_Z: f64 = 2.0;

/// The worst that a series usually gets.
#[derive(Debug, Clone, Copy)]
pub struct Usual {
    pub level: f64,
    /// As a multiple of the preceding hour.
    pub jump: f64,
}

/// A series before the rollout.
pub struct History {
    /// By their start divided by their length.
    spans: Periods,
    span_ms: i64,
}

fn sure_value(rule: &GuardRule, tally: &Tally) -> f64 {
    let margin = |variance: f64| sign(rule) * SURE_Z * (variance / tally.events).sqrt();
    match quantile_of(rule) {
        Some(q) => tally
            .histogram
            .quantile((q - margin(q * (1.0 - q))).clamp(0.0, 1.0)),
        None => tally.mean() - margin(tally.variance()),
    }
}

impl History {
    /// `None` without earlier days.
    pub fn new(spans: Periods, span_ms: i64, start_ms: i64) -> Option<Self> {
        let oldest_ms = spans.first_key_value()?.0 * span_ms;
        (start_ms - oldest_ms >= MIN_HISTORY_MS).then_some(Self { spans, span_ms })
    }

    fn busy_spans(&self) -> impl Iterator<Item = (i64, &Tally)> {
        self.spans
            .iter()
            .map(|(span, tally)| (*span, tally))
            .filter(|(_, tally)| tally.events >= MIN_REFERENCE_EVENTS)
    }

    /// The highest of the spans' values that is still usual.
    fn highest_usual(&self, values: impl Iterator<Item = (i64, f64)>) -> Option<f64> {
        let newest = *self.spans.last_key_value()?.0;
        let mut days = BTreeMap::<i64, Vec<f64>>::new();
        for (span, value) in values.filter(|(_, value)| value.is_finite()) {
            days.entry((newest - span) * self.span_ms / (24 * HOUR_MS))
                .or_default()
                .push(value);
        }
        let mut days: Vec<Vec<f64>> = days.into_values().collect();
        if days.len() >= MIN_DAYS_TO_DROP_WORST {
            let peak = |day: &[f64]| day.iter().copied().fold(f64::MIN, f64::max);
            days.sort_by(|a, b| peak(a).total_cmp(&peak(b)));
            days.pop();
        }
        let mut all = days.concat();
        all.sort_by(f64::total_cmp);
        all.get((USUAL_SHARE_OF_SPANS * all.len() as f64) as usize)
            .copied()
    }

    pub fn usual(&self, rule: &GuardRule) -> Option<Usual> {
        let levels = self
            .busy_spans()
            .map(|(span, tally)| (span, sign(rule) * sure_value(rule, tally)));
        let jumps = self.busy_spans().filter_map(|(span, tally)| {
            let before = tally::during(&self.spans, span - HOUR_MS / self.span_ms..=span - 1);
            (before.events >= MIN_REFERENCE_EVENTS).then(|| {
                (
                    span,
                    sign(rule) * sure_value(rule, tally) / before.value(rule),
                )
            })
        });
        Some(Usual {
            level: sign(rule) * self.highest_usual(levels)?,
            jump: self
                .highest_usual(jumps)
                .map_or(1.0, |jump| sign(rule) * jump),
        })
    }

    /// The lowest share of a span's requests that the span after the next one has had.
    pub fn deepest_drop(&self) -> Option<f64> {
        let newest = *self.spans.last_key_value()?.0;
        let kept = |(span, tally): (i64, &Tally)| {
            self.spans
                .get(&(span + 2))
                .map_or(0.0, |later| later.events)
                / tally.events
        };
        self.busy_spans()
            .filter(|(span, _)| span + 2 <= newest)
            .map(kept)
            .reduce(f64::min)
    }
}

impl Usual {
    pub fn load(record: &RolloutBaseline, series: &str) -> Option<Self> {
        let level = *record.usual_bursts.get(series)?;
        Some(Self {
            level,
            jump: *record.usual_bursts.get(&format!("jump {series}"))?,
        })
    }

    pub fn store(self, record: &mut RolloutBaseline, series: &str) {
        record.usual_bursts.insert(series.to_owned(), self.level);
        record
            .usual_bursts
            .insert(format!("jump {series}"), self.jump);
    }

    /// The bursts of a route or an audience, whose own past is not kept. They are taken to be in proportion to its service's.
    pub fn scaled(self, is_rate: bool, service_baseline: f64, baseline: f64) -> Option<Self> {
        let level = if is_rate {
            self.level - service_baseline + baseline
        } else {
            self.level / service_baseline * baseline
        };
        level.is_finite().then_some(Self { level, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usual_level(days: i64, value: impl Fn(i64) -> f64) -> f64 {
        let spans = (0..96 * days)
            .map(|span| (span, Tally::exactly(value(span))))
            .collect();
        History::new(spans, HOUR_MS / 4, days * 24 * HOUR_MS)
            .unwrap()
            .usual(&GuardRule::default())
            .unwrap()
            .level
    }

    #[test]
    fn a_daily_burst_is_usual_but_a_single_outage_is_not() {
        assert_eq!(
            usual_level(7, |span| if span % 96 < 2 { 300.0 } else { 100.0 }),
            300.0
        );
        assert_eq!(
            usual_level(7, |span| if (100..130).contains(&span) {
                900.0
            } else {
                100.0
            }),
            100.0
        );
    }
}
