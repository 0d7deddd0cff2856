//! What is remembered of senders: the last value of each cumulative stream, and recent points.
//!
//! After a reset, the new value is the increase. After a change of leader, each cumulative stream loses one export
//! interval.

use std::collections::{BTreeMap, BTreeSet};

use crate::metric_types::Learned;
use crate::session::Dropped;
use crate::targets::Targets;
use crate::{Bucket, IDLE_MS};

const MAX_STREAMS: usize = 200_000;
/// Non-empty buckets over all streams.
const MAX_BUCKETS: usize = 1_000_000;
const RECENT_POINTS: usize = 200_000;
/// An increase over a longer time cannot be placed in a period.
pub const MAX_GAP_NS: u64 = 360_000_000_000;
/// The first value of a stream counts if the stream is at most this old.
const NEW_STREAM_NS: u64 = 120_000_000_000;

/// A counter or a histogram at one time. A counter has only `count`.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// 0 if unknown.
    pub start_ns: u64,
    pub time_ns: u64,
    pub count: f64,
    pub sum: f64,
    /// Identifies the bucket boundaries.
    pub layout: u64,
    /// Ascending; without empty ones.
    pub buckets: Vec<Bucket>,
}

impl Reading {
    /// Sets the buckets from ascending upper bounds and counts. The last bound may be infinite.
    pub fn with_bounds(mut self, bounds: impl Iterator<Item = (f64, f64)>) -> Self {
        let mut previous = None;
        for (upper, count) in bounds {
            let lower = previous.replace(upper).unwrap_or(upper.min(0.0));
            self.layout = crate::hash(&(self.layout, upper.to_bits()));
            if count != 0.0 {
                self.buckets.push(Bucket {
                    lower,
                    upper,
                    count,
                });
            }
        }
        self
    }

    pub fn is_valid(&self) -> bool {
        let is_count = |count: f64| count.is_finite() && count >= 0.0;
        is_count(self.count)
            && self.sum.is_finite()
            && self.buckets.len() <= 1_024
            && self.buckets.iter().all(|bucket| {
                is_count(bucket.count) && bucket.lower.is_finite() && bucket.lower <= bucket.upper
            })
    }

    /// Gives the last bucket an upper bound, and narrows the outer buckets to the smallest and largest value.
    pub fn close_buckets(&mut self, min: Option<f64>, max: Option<f64>) {
        for bucket in &mut self.buckets {
            let open_end = max.unwrap_or(2.0 * bucket.lower.max(self.sum / self.count));
            let upper = if bucket.upper.is_finite() {
                bucket.upper
            } else {
                open_end
            };
            bucket.upper = max.map_or(upper, |max| upper.min(max));
            bucket.lower = min
                .map_or(bucket.lower, |min| bucket.lower.max(min))
                .min(bucket.upper);
        }
    }

    /// False for a histogram whose last buckets have not arrived yet.
    fn is_whole(&self) -> bool {
        self.layout == 0
            || self.buckets.iter().map(|bucket| bucket.count).sum::<f64>() == self.count
    }

    /// The increase since an earlier reading. `None` if anything decreased.
    fn since(&self, earlier: &Self) -> Option<Self> {
        let mut increase = Self {
            count: self.count - earlier.count,
            sum: self.sum - earlier.sum,
            ..self.clone()
        };
        for old in &earlier.buckets {
            let at = increase
                .buckets
                .binary_search_by(|bucket| bucket.upper.total_cmp(&old.upper))
                .ok()?;
            increase.buckets.get_mut(at)?.count -= old.count;
        }
        increase.buckets.retain(|bucket| bucket.count != 0.0);
        increase.is_valid().then_some(increase)
    }
}

#[derive(Default)]
pub struct Streams {
    last: BTreeMap<u64, Reading>,
    buckets: usize,
    recent: BTreeSet<u64>,
    older: BTreeSet<u64>,
    expired_minute: i64,
    /// Another node may have counted streams that started earlier.
    pub owned_since_ns: u64,
    pub targets: Targets,
    /// When each metric first had `error.type` and no status.
    error_types: BTreeMap<u64, u64>,
    pub learned: Learned,
}

impl Streams {
    /// Forgets idle streams once a minute, and says whether it did.
    pub fn expire(&mut self, now_ms: i64) -> bool {
        let is_due =
            std::mem::replace(&mut self.expired_minute, now_ms / 60_000) != now_ms / 60_000;
        if is_due {
            self.last
                .retain(|_, reading| now_ms - ((reading.time_ns / 1_000_000) as i64) < IDLE_MS);
            self.targets.expire(now_ms);
            self.buckets = self
                .last
                .values()
                .map(|reading| reading.buckets.len())
                .sum();
        }
        is_due
    }

    pub fn forget_cumulative(&mut self, now_ms: i64) {
        self.last.clear();
        self.targets = Targets::default();
        self.buckets = 0;
        self.owned_since_ns = now_ms.unsigned_abs().saturating_mul(1_000_000);
    }

    /// Rejects a point that was seen recently.
    pub fn check_new(&mut self, point: u64) -> Result<(), Dropped> {
        if self.recent.len() >= RECENT_POINTS {
            self.older = std::mem::take(&mut self.recent);
        }
        if !self.older.contains(&point) && self.recent.insert(point) {
            Ok(())
        } else {
            Err(Dropped::Duplicate)
        }
    }

    /// Whether a metric had `error.type` before this time, so that its absence now means success.
    pub fn has_error_types(
        &mut self,
        environment: &str,
        name: &str,
        time_ns: u64,
        is_error: bool,
    ) -> bool {
        let metric = crate::hash(&(environment, name));
        if is_error && self.error_types.len() < MAX_STREAMS {
            self.error_types.entry(metric).or_insert(time_ns);
        }
        let Some(first_ns) = self.error_types.get(&metric) else {
            return false;
        };
        self.learned.note(environment, name);
        *first_ns < time_ns
    }

    /// Adopts that a metric had `error.type` under an earlier leader.
    pub fn recall_error_types(&mut self, environment: &str, name: &str) {
        if self.error_types.len() < MAX_STREAMS {
            let metric = crate::hash(&(environment, name));
            self.error_types.entry(metric).or_insert(0);
        }
    }

    /// Turns a cumulative reading into its increase. After a reset, that is the whole reading.
    ///
    /// `was_scraped`: its target reported before, so an unknown series starts from zero. `is_guarded` series have extra room.
    pub fn increase(
        &mut self,
        stream: u64,
        reading: Reading,
        was_scraped: bool,
        is_guarded: bool,
    ) -> Result<Reading, Dropped> {
        let room = 1 + usize::from(is_guarded);

        // Processes that do not identify themselves still differ in their start time.
        let stream = crate::hash(&(stream, reading.start_ns));
        let last = self.last.get(&stream);
        let buckets =
            self.buckets + reading.buckets.len() - last.map_or(0, |last| last.buckets.len());
        if last.is_some_and(|last| reading.time_ns <= last.time_ns) {
            return Err(Dropped::Duplicate);
        }
        if buckets > room * MAX_BUCKETS || (last.is_none() && self.last.len() >= room * MAX_STREAMS)
        {
            return Err(Dropped::OverLimit);
        }

        self.buckets = buckets;
        match self.last.insert(stream, reading.clone()) {
            Some(last)
                if last.layout == reading.layout
                    && reading.time_ns - last.time_ns <= MAX_GAP_NS =>
            {
                Ok(reading.since(&last).unwrap_or(reading))
            }
            None if reading.start_ns >= self.owned_since_ns
                && (1..=NEW_STREAM_NS)
                    .contains(&reading.time_ns.saturating_sub(reading.start_ns)) =>
            {
                Ok(reading)
            }
            None if was_scraped && reading.is_whole() => Ok(reading),
            _ => Err(Dropped::Baseline),
        }
    }
}
