//! Request counters, sharded by thread so that evaluations do not contend. A known series costs no allocation.

use std::collections::BTreeMap;

use featureops_proto::internal::units::HOUR_MS;
use featureops_state::learning::{UNKNOWN_KEYS, USAGE};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::concurrent::PerThread;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Series {
    Flag,
    Unknown,
    Traffic,
    Keyless,
    WrongType,
}

impl Series {
    pub const ALL: [Self; 5] = [
        Self::Flag,
        Self::Unknown,
        Self::Traffic,
        Self::Keyless,
        Self::WrongType,
    ];
}

pub struct Count {
    pub labels: Vec<String>,
    pub requests: u64,
    pub last_ms: i64,
}

/// One map per [`Series`], keyed by a seeded hash of the hour and the labels.
type Shard = Mutex<[BTreeMap<u64, Count>; Series::ALL.len()]>;

pub struct Counters {
    seed: u64,
    shards: PerThread<Shard>,
}

impl Counters {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            shards: PerThread::default(),
        }
    }

    pub fn add(&self, series: Series, labels: &[&str], time_ms: i64) {
        self.add_many(series, labels, time_ms, 1);
    }

    pub fn add_many(&self, series: Series, labels: &[&str], time_ms: i64, requests: u64) {
        let seed = self.seed ^ (time_ms / HOUR_MS) as u64;
        let key = labels.iter().fold(seed, |seed, label| {
            xxh3_64_with_seed(label.as_bytes(), seed)
        });
        let mut shard = self.shards.local().lock();
        let Some(counts) = shard.get_mut(series as usize) else {
            return;
        };
        if let Some(count) = counts.get_mut(&key) {
            count.requests = count.requests.saturating_add(requests);
            count.last_ms = count.last_ms.max(time_ms);
        } else if counts.len() < 2 * USAGE.max_series {
            if series == Series::Unknown && counts.len() >= 2 * UNKNOWN_KEYS.max_series {
                keep_frequent(counts);
            }
            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            counts.insert(
                key,
                Count {
                    labels,
                    requests,
                    last_ms: time_ms,
                },
            );
        }
    }

    /// Takes all counts. A series can appear once per shard.
    pub fn drain(&self) -> impl Iterator<Item = (Series, Count)> {
        self.shards
            .all()
            .map(|shard| std::mem::take(&mut *shard.lock()))
            .flat_map(|mut maps| {
                maps.get_mut(Series::Unknown as usize)
                    .into_iter()
                    .for_each(keep_frequent);
                Series::ALL.into_iter().zip(maps)
            })
            .flat_map(|(series, counts)| counts.into_values().map(move |count| (series, count)))
    }
}

/// Sorts by requests, divided by the place among the same environment's keys, so that no environment crowds out another.
pub fn most_frequent_first<T>(mut counts: Vec<(T, Count)>) -> impl Iterator<Item = (T, Count)> {
    counts.sort_by(|(_, a), (_, b)| {
        a.labels
            .first()
            .cmp(&b.labels.first())
            .then(b.requests.cmp(&a.requests))
    });
    let environments = counts.chunk_by(|(_, a), (_, b)| a.labels.first() == b.labels.first());
    let priorities: Vec<f64> = environments
        .flat_map(|environment_counts| {
            environment_counts
                .iter()
                .zip(1_u32..)
                .map(|((_, count), place)| count.requests as f64 / f64::from(place))
        })
        .collect();
    let mut ranked: Vec<_> = priorities.into_iter().zip(counts).collect();
    ranked.sort_by(|a, b| b.0.total_cmp(&a.0));
    ranked.into_iter().map(|(_, count)| count)
}

fn keep_frequent(counts: &mut BTreeMap<u64, Count>) {
    if counts.len() > UNKNOWN_KEYS.max_series {
        let all = std::mem::take(counts).into_iter().collect();
        *counts = most_frequent_first(all)
            .take(UNKNOWN_KEYS.max_series)
            .collect();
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
        let (flags, unknown): (Vec<_>, Vec<_>) = counters
            .drain()
            .partition(|(series, _)| *series == Series::Flag);
        assert_eq!((flags.len(), unknown.len()), (1, UNKNOWN_KEYS.max_series));
    }

    #[test]
    fn a_flood_of_unknown_keys_displaces_neither_a_frequent_key_nor_another_environment() {
        let counters = Counters::new(1);
        counters.add(Series::Unknown, &["staging", "rare"], 0);
        for key in 0..10_000 {
            counters.add(Series::Unknown, &["test", &key.to_string()], 0);
            if key >= 5_000 && key % 100 == 0 {
                counters.add(Series::Unknown, &["test", "chekout"], 0);
            }
        }
        let kept: BTreeMap<_, _> = counters
            .drain()
            .map(|(_, count)| (count.labels[1].clone(), count.requests))
            .collect();
        assert!(kept["chekout"] >= 49 && kept["rare"] == 1);
    }

    #[test]
    fn draining_while_threads_count_loses_nothing() {
        let counters = Counters::new(1);
        let drain = || {
            counters
                .drain()
                .map(|(_, count)| count.requests)
                .sum::<u64>()
        };
        let early: u64 = std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    (0..10_000).for_each(|time| counters.add(Series::Flag, &["a"], time))
                });
            }
            (0..100).map(|_| drain()).sum()
        });
        assert_eq!(early + drain(), 40_000);
    }
}
