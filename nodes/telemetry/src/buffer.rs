//! Sums measurements per series and period, within cardinality limits.

use std::collections::BTreeMap;

use featureops_state::store::AggregateKind;
use featureops_state::telemetry::{
    ALL_TRAFFIC, BLOCK_BUCKETS, BUCKETS, HOURLY, Histogram, LOGS, RECEIVED, SEGMENTS, TOTALS,
};

use crate::large_users::LargeUsers;
use crate::session::Dropped;
use crate::{Bucket, IDLE_MS, Measurement, Value, clip, hash};

/// The aggregates that telemetry is written to.
pub const KINDS: [&AggregateKind; 6] = [&TOTALS, &SEGMENTS, &BUCKETS, &LOGS, &HOURLY, &RECEIVED];
/// Per environment.
const MAX_METRICS: usize = 1_000;
const MAX_TEMPLATES: usize = 500;
const MAX_ATTRIBUTE_VALUES: usize = 200;
const MAX_ATTRIBUTE_VALUE_BYTES: usize = 48;
/// Stands for values and templates beyond their limit.
pub const OTHER: &str = "(other)";
/// Larger sums could overflow when they are squared.
const MAX_MAGNITUDE: f64 = 1e100;

/// The sums of one series in one period.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    pub labels: Vec<String>,
    pub start_ms: i64,
    pub values: Vec<f64>,
}

#[derive(Default)]
pub struct Buffer {
    now_ms: i64,
    pub period_ms: i64,
    /// When each member of a limited group was last seen.
    slots: BTreeMap<u64, BTreeMap<u64, i64>>,
    /// By kind, then by start of the period and series.
    pending: BTreeMap<&'static str, BTreeMap<(i64, u64), Pending>>,
    /// Pending points by kind, then by environment.
    counts: BTreeMap<&'static str, BTreeMap<u64, usize>>,
    pub large_users: LargeUsers,
    pub losses: featureops_state::guards::losses::Tally,
    pub harmed_users: crate::harmed_users::Counters,
}

impl Value<'_> {
    pub(crate) fn is_valid(self) -> bool {
        self.sums().iter().all(|sum| sum.abs() <= MAX_MAGNITUDE)
    }

    pub(crate) fn sums(self) -> [f64; 3] {
        match self {
            Self::One(value) => [1.0, value, value * value],
            Self::Sums {
                n,
                sum,
                sum_squares,
            } => [n, sum, sum_squares],
            // Without buckets, the standard deviation is taken to equal the mean.
            Self::Histogram {
                n,
                sum,
                buckets: [],
            } => [n, sum, 2.0 * sum * sum / n],
            Self::Histogram { n, sum, buckets } => {
                let spread = |&Bucket {
                                  lower,
                                  upper,
                                  count,
                              }: &Bucket| {
                    count
                        * ((lower.midpoint(upper) - sum / n).powi(2)
                            + (upper - lower).powi(2) / 12.0)
                };

                [
                    n,
                    sum,
                    sum * sum / n + buckets.iter().map(spread).sum::<f64>(),
                ]
            }
        }
    }

    /// Counts by block of stored buckets. A sender's bucket is spread evenly over those that it overlaps.
    pub(crate) fn blocks(self) -> BTreeMap<usize, [f64; BLOCK_BUCKETS]> {
        let mut blocks = BTreeMap::<usize, [f64; BLOCK_BUCKETS]>::new();
        let mut add = |bucket: usize, count: f64| {
            if let Some(total) = blocks
                .entry(bucket / BLOCK_BUCKETS)
                .or_default()
                .get_mut(bucket % BLOCK_BUCKETS)
            {
                *total += count;
            }
        };

        match self {
            Self::One(value) => add(Histogram::bucket_of(value), 1.0),
            Self::Sums { .. } => {}
            Self::Histogram { buckets, .. } => {
                for &Bucket {
                    lower,
                    upper,
                    count,
                } in buckets
                {
                    let lower = lower.max(upper / 16.0).max(1e-9);
                    let last = Histogram::bucket_of(upper.next_down());
                    let mut rest = count;
                    for bucket in Histogram::bucket_of(lower)..last {
                        let (from, to) = Histogram::bounds(bucket);
                        let part = count * (to - from.max(lower)) / (upper - lower);
                        add(bucket, part);
                        rest -= part;
                    }

                    add(last, rest.max(0.0));
                }
            }
        }

        blocks
    }
}

impl Buffer {
    pub fn advance(&mut self, now_ms: i64, period_ms: i64) {
        if now_ms / 60_000 != self.now_ms / 60_000 {
            self.slots.retain(|_, members| {
                members.retain(|_, seen_ms| now_ms - *seen_ms < IDLE_MS);
                !members.is_empty()
            });
        }
        self.now_ms = now_ms;
        self.period_ms = period_ms;
    }

    pub fn period_of(&self, time_ms: i64) -> i64 {
        time_ms / self.period_ms.max(1)
    }

    /// Whether the member has or gets one of its group's slots.
    pub fn admit(&mut self, group: [&str; 3], member: u64, limit: usize) -> bool {
        let members = self.slots.entry(hash(&group)).or_default();
        let has_room = members.len() < limit || members.contains_key(&member);
        if has_room {
            members.insert(member, self.now_ms);
        }
        has_room
    }

    pub fn add(
        &mut self,
        kind: &AggregateKind,
        labels: &[&str],
        time_ms: i64,
        values: &[f64],
    ) -> bool {
        let start_ms =
            time_ms.saturating_sub(time_ms.rem_euclid(self.period_ms.max(kind.period_ms)));
        let series = hash(labels);
        let pending = self.pending.entry(kind.name).or_default();
        if let Some(point) = pending.get_mut(&(start_ms, series)) {
            kind.merge(&mut point.values, values);
            return true;
        }

        let environment = labels.first().copied().unwrap_or_default();
        let has_room = self
            .counts
            .entry(kind.name)
            .or_default()
            .get(&hash(environment))
            < Some(&(2 * kind.max_series))
            && self.admit(["series", kind.name, environment], series, kind.max_series);

        if has_room {
            *self
                .counts
                .entry(kind.name)
                .or_default()
                .entry(hash(environment))
                .or_default() += 1;

            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            let point = Pending {
                labels,
                start_ms,
                values: values.to_vec(),
            };

            self.pending
                .entry(kind.name)
                .or_default()
                .insert((start_ms, series), point);
        }

        has_room
    }

    /// Limits the names that senders choose. Names that carry a flag have their own room.
    pub fn admit_metric(&mut self, environment: &str, metric: &str, is_flagged: bool) -> bool {
        let mut admit = |group: &str, limit: usize| {
            self.admit(["metrics", environment, group], hash(metric), limit)
        };
        if is_flagged {
            admit("flagged", MAX_METRICS) || admit("", 0)
        } else {
            admit("flagged", 0) || admit("", MAX_METRICS)
        }
    }

    /// Limits the names that match a guardrail's `*`.
    pub fn admit_match(&mut self, environment: &str, metric: &str) -> bool {
        self.admit(["matches", environment, ""], hash(metric), MAX_METRICS)
    }

    fn segment_labels(&mut self, environment: &str, segment: &[(&str, &str)]) -> Vec<String> {
        let label = |&(name, value): &(&str, &str)| {
            let value = clip(value, MAX_ATTRIBUTE_VALUE_BYTES);
            let is_known = self.admit(
                ["values", environment, name],
                hash(value),
                MAX_ATTRIBUTE_VALUES,
            );
            format!("{name}={}", if is_known { value } else { OTHER })
        };
        let mut labels: Vec<String> = segment.iter().map(label).collect();
        labels.sort();
        labels
    }

    pub fn record(
        &mut self,
        environment: &str,
        measurement: &Measurement<'_>,
    ) -> Result<(), Dropped> {
        let variants = [measurement.variants, &[(ALL_TRAFFIC, ALL_TRAFFIC)]].concat();
        self.record_for(
            environment,
            &Measurement {
                variants: &variants,
                ..*measurement
            },
            1.0,
            true,
        )
    }

    /// Adds a measurement to exactly its variants, among which all traffic may be. Unless it `is_whole`, only its segments count.
    pub fn record_for(
        &mut self,
        environment: &str,
        measurement: &Measurement<'_>,
        weight: f64,
        is_whole: bool,
    ) -> Result<(), Dropped> {
        let &Measurement {
            metric,
            time_ms,
            variants,
            segment,
            value,
        } = measurement;

        let sums = value.sums().map(|sum| weight * sum);
        if !value.is_valid() {
            return Err(Dropped::Invalid);
        }
        let segment = self.segment_labels(environment, segment);
        let blocks = if is_whole {
            value.blocks()
        } else {
            BTreeMap::new()
        };

        let mut has_totals = true;
        let mut has_details = true;
        for &(flag, variant) in variants {
            let series = [environment, flag, metric, variant];
            if flag == ALL_TRAFFIC && is_whole {
                self.add(&HOURLY, &series, time_ms, &sums);
            }
            has_totals &= !is_whole || self.add(&TOTALS, &series, time_ms, &sums);
            if !segment.is_empty() {
                let labels: Vec<&str> = series
                    .into_iter()
                    .chain(segment.iter().map(String::as_str))
                    .collect();

                has_details &= self.add(&SEGMENTS, &labels, time_ms, &sums);
            }

            for (block, counts) in &blocks {
                has_details &= self.add(
                    &BUCKETS,
                    &[environment, flag, metric, variant, &block.to_string()],
                    time_ms,
                    &counts.map(|count| weight * count),
                );
            }
        }

        if !has_details {
            self.count(environment, "details_over_limit", 1);
        }
        if has_totals {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }

    pub fn record_log(
        &mut self,
        environment: &str,
        variants: &[(&str, &str)],
        time_ms: i64,
        template: &str,
        is_error: bool,
    ) {
        // Errors have their own slots, so that routine lines cannot crowd them out.
        let group = [
            "templates",
            environment,
            if is_error { "error" } else { "" },
        ];

        let template = if self.admit(group, hash(template), MAX_TEMPLATES / 2) {
            template
        } else {
            OTHER
        };

        for &(flag, variant) in variants {
            if !self.add(
                &LOGS,
                &[environment, flag, variant, template],
                time_ms,
                &[1.0],
            ) {
                self.count(environment, "details_over_limit", 1);
            }
        }
    }

    pub fn count(&mut self, environment: &str, result: &str, points: u64) {
        self.add(
            &RECEIVED,
            &[environment, result],
            self.now_ms,
            &[points as f64],
        );
    }

    pub fn drain<const N: usize>(&mut self, kinds: [&AggregateKind; N]) -> [Vec<Pending>; N] {
        kinds.map(|kind| {
            self.counts.remove(kind.name);
            self.pending
                .remove(kind.name)
                .unwrap_or_default()
                .into_values()
                .collect()
        })
    }
}
