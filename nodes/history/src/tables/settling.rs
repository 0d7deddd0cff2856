//! Learns from consecutive loads how long an event's rows keep changing.

use std::ops::Range;

use featureops_proto::v1::load_coverage::Basis;
use featureops_proto::v1::{ReplacedRows, Settling, SettlingDay};

use super::HOUR_MS;
use super::changes::Changes;
use crate::{DAY_MS, MINUTE_MS};

const KEPT_DAYS: usize = 14;
/// The usual overlap is the median of so many days.
const USUAL_DAYS: usize = 5;
/// A load that moves on by less than this part of its overlap repeats or corrects the one before it.
const OVERLAPS_PER_STEP_MAX: i64 = 1_000;
/// An experiment's own rows are watched for the usual overlap, within these bounds, because a variant may change how they settle.
const WATCH_MIN_MS: i64 = 3 * DAY_MS;
const WATCH_MAX_MS: i64 = 7 * DAY_MS;
/// Of the changes, the share that may come after the settling time. Of all rows, the share that may be left unsettled.
const LATE_CHANGES_SHARE: f64 = 0.01;
const UNSETTLED_ROWS_SHARE: f64 = 0.02;
/// Changes beyond this part of the overlap are at its edge.
const EDGE: f64 = 0.95;
/// An overlap below this part of the usual one means that a load was missed.
const SHORT_OVERLAP: f64 = 0.7;

/// The part of a load's period that the latest load had too, if the load continues that one.
#[must_use]
pub fn overlap(earlier: &ReplacedRows, period: &Range<i64>) -> Option<Range<i64>> {
    let latest_ms = earlier.periods.last()?.end_ms;
    let overlap_ms = latest_ms.saturating_sub(period.start);
    let is_next = period.end - latest_ms >= (overlap_ms / OVERLAPS_PER_STEP_MAX).max(MINUTE_MS);
    (overlap_ms > 0 && is_next).then_some(period.start..latest_ms)
}

fn usual_overlap_ms(settling: &Settling) -> i64 {
    let mut overlaps: Vec<i64> =
        settling.days.iter().rev().take(USUAL_DAYS).map(|day| day.overlap_ms).collect();
    overlaps.sort_unstable();
    overlaps.get(overlaps.len() / 2).copied().unwrap_or(0)
}

/// Adds what a load that ends at `end_ms` has changed in its overlap.
pub fn observe(settling: &mut Settling, overlap: &Range<i64>, end_ms: i64, changes: &Changes) {
    let overlap_ms = overlap.end.saturating_sub(overlap.start);
    let expected_ms =
        std::mem::replace(&mut settling.last_overlap_ms, overlap_ms).max(usual_overlap_ms(settling));
    // A single load of a much longer period is a correction.
    if expected_ms > 0 && overlap_ms / 2 > expected_ms + HOUR_MS {
        return;
    }
    let age_without_oldest =
        |count: f64| changes.times_ms.get(count as usize).map_or(0, |time_ms| overlap.end - time_ms);
    let rows_per_step = changes.rows as f64 * ((end_ms - overlap.end) as f64 / overlap_ms as f64).min(1.0);
    let mut day = SettlingDay {
        time_ms: overlap.end,
        overlap_ms,
        settled_age_ms: age_without_oldest(LATE_CHANGES_SHARE * changes.times_ms.len() as f64),
        mostly_settled_age_ms: age_without_oldest((UNSETTLED_ROWS_SHARE * rows_per_step).ceil()),
    };
    if let Some(earlier) = settling.days.pop_if(|earlier| earlier.time_ms / DAY_MS == day.time_ms / DAY_MS) {
        day.settled_age_ms = day.settled_age_ms.max(earlier.settled_age_ms);
        day.mostly_settled_age_ms = day.mostly_settled_age_ms.max(earlier.mostly_settled_age_ms);
    }
    settling.days.push(day);
    settling.days.drain(..settling.days.len().saturating_sub(KEPT_DAYS));
}

/// How an event's rows settle, as far as one experiment can rely on it.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    pub basis: Basis,
    /// Verdicts wait until rows are this old.
    pub settled_age_ms: i64,
    /// Rows that were last loaded at a lower age have to be loaded again.
    pub mostly_settled_age_ms: i64,
    pub changes_at_edge: bool,
}

/// The highest and the second highest of the days' ages.
fn highest_two(settling: &Settling, age_ms: fn(&SettlingDay) -> i64) -> [i64; 2] {
    let mut ages: Vec<i64> = settling.days.iter().map(age_ms).collect();
    ages.sort_unstable();
    [ages.pop().unwrap_or(0), ages.pop().unwrap_or(0)]
}

/// For an experiment that started at `start_ms`.
pub(super) fn estimate(settling: &Settling, start_ms: i64) -> Estimate {
    if let Some(age_ms) = settling.declared_ms {
        let mostly_settled_age_ms = (EDGE * age_ms as f64) as i64;
        return Estimate {
            basis: Basis::Declared,
            settled_age_ms: age_ms,
            mostly_settled_age_ms,
            changes_at_edge: false,
        };
    }
    let Some(latest) = settling.days.last() else { return Estimate::default() };
    // Changes to old rows on a single day are a correction.
    let learned_ms = |[highest, second]: [i64; 2]| highest.min(WATCH_MAX_MS).max(second);
    let usual_ms = usual_overlap_ms(settling);
    let settled = highest_two(settling, |day| day.settled_age_ms);
    let [_, recurring_ms] = settled;
    let mut estimate = Estimate {
        basis: Basis::Learned,
        settled_age_ms: learned_ms(settled),
        mostly_settled_age_ms: learned_ms(highest_two(settling, |day| day.mostly_settled_age_ms)),
        changes_at_edge: recurring_ms as f64 >= EDGE * usual_ms.max(latest.overlap_ms) as f64,
    };
    let watch_ms = usual_ms.min(WATCH_MAX_MS);
    let short_ms = (SHORT_OVERLAP * watch_ms as f64) as i64;
    let has_watched = |day: &SettlingDay| {
        day.time_ms - start_ms >= watch_ms.max(WATCH_MIN_MS) && day.overlap_ms >= short_ms
    };
    if !settling.days.iter().any(has_watched) {
        estimate.basis = Basis::Overlap;
        estimate.settled_age_ms = estimate.settled_age_ms.max(watch_ms);
        estimate.mostly_settled_age_ms = estimate.mostly_settled_age_ms.max(short_ms);
    }
    estimate
}
