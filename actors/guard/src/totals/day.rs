//! A mean's usual course over a day, from the days before a rollout.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_proto::v1::rollout_baseline::Day;

use crate::crossing::median;

const DAY_MS: i64 = 86_400_000;
const SLOT_MS: i64 = DAY_MS / 96;
/// A slot pools the points within this distance of its middle.
const REACH_MS: i64 = 30 * 60_000;
/// Younger points belong to the rollout's own day.
const MIN_AGE_MS: i64 = 20 * 3_600_000;
const MIN_EVENTS: f64 = 30.0;
/// Turns a median of absolute deviations into a standard deviation.
const NORMAL_SCALE: f64 = 1.48;

/// The middle of a span of time, its number of events, and their sum.
pub type Point = (i64, f64, f64);

/// Each slot gets the median of its days, so that one bad day does not count. A slot without data gets 0.
pub fn usual(points: &[Point], start_ms: i64) -> Day {
    let (mut means, mut errors) = (Vec::new(), Vec::new());
    for middle_ms in (0..DAY_MS / SLOT_MS).map(|slot| slot * SLOT_MS + SLOT_MS / 2) {
        let mut days = BTreeMap::<i64, [f64; 2]>::new();
        for &(time_ms, events, sum) in points.iter().filter(|(time_ms, ..)| *time_ms < start_ms - MIN_AGE_MS)
        {
            let since_ms = time_ms - middle_ms + REACH_MS;
            if since_ms.rem_euclid(DAY_MS) <= 2 * REACH_MS {
                let [all, total] = days.entry(since_ms.div_euclid(DAY_MS)).or_default();
                (*all, *total) = (*all + events, *total + sum);
            }
        }
        days.retain(|_, [events, sum]| *events >= MIN_EVENTS && *sum > 0.0);
        let mean = median(days.values().map(|[events, sum]| sum / events).collect());
        // A single day shows no spread, so its sampling error stands in.
        let error = |[events, sum]: &[f64; 2]| match days.len() {
            1 => events.sqrt().recip(),
            _ => NORMAL_SCALE * (sum / events / mean - 1.0).abs(),
        };
        errors.extend(days.values().map(error).filter(|error| *error > 0.0));
        means.push(mean);
    }
    if means.iter().all(|mean| *mean == 0.0) { Day::default() } else { Day { means, error: median(errors) } }
}

/// The usual mean during some periods. `None` if it is not known for all of them.
pub fn during(day: &Day, periods: &RangeInclusive<i64>, period_ms: i64) -> Option<f64> {
    let [first, last] =
        [periods.start(), periods.end()].map(|period| period.saturating_mul(period_ms) / SLOT_MS);
    let slots = first.max(last - DAY_MS / SLOT_MS + 1)..=last;
    let mean =
        |slot: i64| day.means.get(slot.rem_euclid(DAY_MS / SLOT_MS) as usize).filter(|mean| **mean > 0.0);
    Some(slots.clone().map(mean).sum::<Option<f64>>()? / slots.count().max(1) as f64)
        .filter(|mean| *mean > 0.0)
}
