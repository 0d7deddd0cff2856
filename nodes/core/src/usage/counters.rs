//! Request counters, sharded by thread so that evaluations do not contend. A known series costs no allocation.

use std::collections::BTreeMap;

use featureops_state::learning::{HOUR_MS, UNKNOWN_KEYS, USAGE};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::concurrent::PerThread;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Series {
    Flag,
    Unknown,
    Traffic,
    Keyless,
}

pub struct Count {
    pub labels: Vec<String>,
    pub requests: u64,
    pub last_ms: i64,
}

/// One map per [`Series`], keyed by a seeded hash of the hour and the labels.
type Shard = Mutex<[BTreeMap<u64, Count>; 4]>;

pub struct Counters {
    seed: u64,
    shards: PerThread<Shard>,
}

impl Counters {
    pub fn new(seed: u64) -> Self {
        Self { seed, shards: PerThread::default() }
    }

    pub fn add(&self, series: Series, labels: &[&str], time_ms: i64) {
        self.add_many(series, labels, time_ms, 1);
    }

    pub fn add_many(&self, series: Series, labels: &[&str], time_ms: i64, requests: u64) {
        let seed = self.seed ^ (time_ms / HOUR_MS) as u64;
        let key = labels.iter().fold(seed, |seed, label| xxh3_64_with_seed(label.as_bytes(), seed));
        let mut shard = self.shards.local().lock();
        let Some(counts) = shard.get_mut(series as usize) else { return };
        let limit = if series == Series::Unknown { UNKNOWN_KEYS.max_series } else { 2 * USAGE.max_series };
        if let Some(count) = counts.get_mut(&key) {
            count.requests = count.requests.saturating_add(requests);
            count.last_ms = count.last_ms.max(time_ms);
        } else if counts.len() < limit {
            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            counts.insert(key, Count { labels, requests, last_ms: time_ms });
        }
    }

    /// Takes all counts. A series can appear once per shard.
    pub fn drain(&self) -> impl Iterator<Item = (Series, Count)> {
        self.shards
            .all()
            .map(|shard| std::mem::take(&mut *shard.lock()))
            .flat_map(|maps| {
                [Series::Flag, Series::Unknown, Series::Traffic, Series::Keyless].into_iter().zip(maps)
            })
            .flat_map(|(series, counts)| counts.into_values().map(move |count| (series, count)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_bounded_and_do_not_displace_flags() {
        let counters = Counters::new(1);
        for key in 0..5_000 {
            counters.add(Series::Unknown, &["test", &key.to_string()], 0);
        }
        counters.add(Series::Flag, &["test", "checkout", "on"], 0);
        let (flags, unknown): (Vec<_>, Vec<_>) =
            counters.drain().partition(|(series, _)| *series == Series::Flag);
        assert_eq!((flags.len(), unknown.len()), (1, UNKNOWN_KEYS.max_series));
    }

    #[test]
    fn draining_while_threads_count_loses_nothing() {
        let counters = Counters::new(1);
        let drain = || counters.drain().map(|(_, count)| count.requests).sum::<u64>();
        let early: u64 = std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10_000).for_each(|time| counters.add(Series::Flag, &["a"], time)));
            }
            (0..100).map(|_| drain()).sum()
        });
        assert_eq!(early + drain(), 40_000);
    }
}
