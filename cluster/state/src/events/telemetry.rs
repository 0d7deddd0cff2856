//! Stored telemetry: its aggregates, its settings, and typed reads.
//!
//! The aggregates have a resolution of one second. Writers align points to the configured period, so the period can change
//! without a new format. Each kind has its own limits, so many segments cannot push out the totals.

use std::collections::BTreeMap;

use featureops_proto::log::Refusal;
use featureops_proto::v1::TelemetrySettings;

use crate::State;
use crate::apply::invalid;
use crate::guards::series;
use crate::replay::levels;
use crate::store::{AggregateKind, CLUSTER, Change, Merge, Point, Resource};

/// The flag and variant of the totals over all traffic.
pub const ALL_TRAFFIC: &str = "";
/// The id of the cluster's settings record.
pub const SETTINGS_ID: &str = "cluster";
/// Histogram buckets in one stored point.
pub const BLOCK_BUCKETS: usize = 16;
/// The results of points that were dropped in whole or in part.
pub const DROPS: [&str; 8] = [
    "over_limit",
    "cluster_over_limit",
    "flags_over_limit",
    "lost",
    "late",
    "early",
    "traces_over_limit",
    "details_over_limit",
];
/// The leader's memory for recent traces, unless the settings give another.
pub const DEFAULT_TRACE_MEMORY_MIB: u32 = 256;
const MAX_TRACE_MEMORY_MIB: u32 = 65_536;
const MAX_SEGMENT_ATTRIBUTES: usize = 12;
const DEFAULT_SEGMENTS: [&str; 10] = [
    "browser",
    "cloud.region",
    "country",
    "device",
    "os",
    "os.name",
    "platform",
    "region",
    "service.name",
    "service.version",
];
/// A bucket is a double's exponent and top three mantissa bits: eight buckets per power of two.
const BUCKET_SHIFT: u32 = 49;

/// Count, sum and sum of squares by environment, flag, metric and variant.
pub const TOTALS: AggregateKind = AggregateKind {
    name: "telemetry",
    level: levels::GUARDED_FLAGS,
    columns: &[Merge::Sum; 3],
    period_ms: 1_000,
    periods: 24 * 3_600,
    max_series: 10_000,
    max_points: 500_000,
};
/// The sums of [`TOTALS`], with further labels of the form `attribute=value`.
pub const SEGMENTS: AggregateKind = AggregateKind {
    name: "telemetry-segments",
    periods: 3 * 3_600,
    max_points: 300_000,
    ..TOTALS
};
/// Bucket counts by environment, flag, metric, variant and block of buckets.
pub const BUCKETS: AggregateKind = AggregateKind {
    name: "telemetry-buckets",
    columns: &[Merge::Sum; BLOCK_BUCKETS],
    max_points: 200_000,
    ..SEGMENTS
};
/// Log lines by environment, flag, variant and template.
pub const LOGS: AggregateKind = AggregateKind {
    name: "telemetry-logs",
    columns: &[Merge::Sum],
    max_series: 2_000,
    max_points: 60_000,
    ..SEGMENTS
};
/// Hourly totals over all traffic, for seasonal baselines. Labels as in [`TOTALS`].
pub const HOURLY: AggregateKind = AggregateKind {
    name: "telemetry-hourly",
    period_ms: 3_600_000,
    periods: 35 * 24,
    max_series: 1_000,
    max_points: 300_000,
    ..TOTALS
};
/// Received points by environment and result.
pub const RECEIVED: AggregateKind = AggregateKind {
    name: "telemetry-received",
    periods: TOTALS.periods,
    ..LOGS
};

impl Resource for TelemetrySettings {
    const COLLECTION: &'static str = "telemetry-settings";
    const LEVEL: u32 = levels::GUARDED_FLAGS;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = 4 << 10;
    const AUDIT_NAME: &'static str = "telemetry";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let mut facts = vec![
            format!("period {}s", self.period_seconds),
            format!("segments {}", self.segment_attributes.join(",")),
        ];
        if self.trace_memory_mib != 0 {
            facts.push(format!("trace memory {} MiB", self.trace_memory_mib));
        }
        facts
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let Some(Self {
            period_seconds,
            segment_attributes,
            trace_memory_mib,
        }) = change.new
        else {
            return Ok(());
        };

        if 300u32.checked_rem(*period_seconds) != Some(0) {
            let message = "must divide 300, for example 1, 10 or 60";
            return invalid("period_seconds", period_seconds, message);
        }

        if *trace_memory_mib > MAX_TRACE_MEMORY_MIB {
            let message = format!("must be at most {MAX_TRACE_MEMORY_MIB}");
            return invalid("trace_memory_mib", trace_memory_mib, message);
        }

        let is_invalid =
            |name: &String| name.is_empty() || name.len() > 64 || name.contains(['=', ',']);
        if segment_attributes.len() > MAX_SEGMENT_ATTRIBUTES
            || segment_attributes.iter().any(is_invalid)
        {
            let message = format!(
                "give at most {MAX_SEGMENT_ATTRIBUTES} names of 1 to 64 bytes without '=' or ','"
            );
            return invalid("segment_attributes", segment_attributes.join(","), message);
        }

        Ok(())
    }
}

/// The leader's memory for recent traces, in MiB.
#[must_use]
pub const fn trace_memory_mib(settings: &TelemetrySettings) -> u32 {
    match settings.trace_memory_mib {
        0 => DEFAULT_TRACE_MEMORY_MIB,
        mib => mib,
    }
}

/// One metric of one variant in one period. A counter has `n == 0` and its increase in `sum`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MetricPoint<'a> {
    pub start_ms: i64,
    pub flag: &'a str,
    pub metric: &'a str,
    pub variant: &'a str,
    /// Labels of the form `attribute=value`, sorted. Only [`SEGMENTS`] has any.
    pub segment: &'a [String],
    pub n: f64,
    pub sum: f64,
    pub sum_squares: f64,
}

impl<'a> MetricPoint<'a> {
    fn of(point: Point<'a>) -> Option<Self> {
        let ([_, flag, metric, variant, segment @ ..], &[n, sum, sum_squares]) =
            (point.labels, point.values)
        else {
            return None;
        };
        Some(Self {
            start_ms: point.start_ms,
            flag,
            metric,
            variant,
            segment,
            n,
            sum,
            sum_squares,
        })
    }
}

/// The lines of one log template in one period.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LogPoint<'a> {
    pub start_ms: i64,
    pub flag: &'a str,
    pub variant: &'a str,
    pub template: &'a str,
    pub count: f64,
}

/// Counts by bucket. Buckets are at most 12.5% wide.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Histogram(pub BTreeMap<usize, f64>);

impl Histogram {
    /// The bucket of a value. Bucket 0 holds everything below 1e-9, including negative values.
    #[must_use]
    pub fn bucket_of(value: f64) -> usize {
        if value >= 1e-9 {
            (value.min(1e18).to_bits() >> BUCKET_SHIFT) as usize
        } else {
            0
        }
    }

    /// The lower and upper bound of a bucket.
    #[must_use]
    pub fn bounds(bucket: usize) -> (f64, f64) {
        let lower = |bucket: usize| f64::from_bits((bucket as u64) << BUCKET_SHIFT);
        if bucket == 0 {
            (0.0, 0.0)
        } else {
            (lower(bucket), lower(bucket + 1))
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (bucket, count) in &other.0 {
            *self.0.entry(*bucket).or_default() += count;
        }
    }

    #[must_use]
    pub fn count(&self) -> f64 {
        self.0.values().sum()
    }

    /// The quantile `q` in (0, 1), interpolated within its bucket. `None` without data.
    #[must_use]
    pub fn quantile(&self, q: f64) -> Option<f64> {
        let mut rank = q * self.count();
        for (&bucket, &count) in &self.0 {
            if count > 0.0 && rank <= count {
                let (lower, upper) = Self::bounds(bucket);
                return Some(lower + (upper - lower) * rank / count);
            }
            rank -= count;
        }
        None
    }
}

impl State {
    /// The settings in force.
    #[must_use]
    pub fn telemetry_settings(&self) -> TelemetrySettings {
        let defaults = || TelemetrySettings {
            period_seconds: 60,
            segment_attributes: DEFAULT_SEGMENTS.map(str::to_owned).to_vec(),
            trace_memory_mib: 0,
        };
        self.stored(CLUSTER, SETTINGS_ID)
            .map_or_else(defaults, |stored| stored.value)
    }

    #[must_use]
    pub fn telemetry_period_ms(&self) -> i64 {
        i64::from(self.telemetry_settings().period_seconds) * 1_000
    }

    /// The points that an environment lost in the last 15 minutes, for each of [`DROPS`], and those that it kept.
    #[must_use]
    pub fn telemetry_drops(&self, environment: &str) -> ([u64; DROPS.len()], u64) {
        let since_ms = self.log_time_ms() - 15 * 60_000;
        let received = self.aggregates(&RECEIVED, &[environment], since_ms);
        let count = |result: &str| {
            let result_points = received
                .iter()
                .filter(|point| point.labels.last().is_some_and(|label| label == result));
            result_points.flat_map(|point| point.values).sum::<f64>() as u64
        };

        let kinds = [
            &TOTALS,
            &series::SUMS,
            &series::BY_USER,
            &series::BLOCKS,
            &series::RANGES,
        ];

        let stored = || {
            kinds
                .iter()
                .flat_map(|kind| self.full_periods(kind, environment, since_ms))
                .map(|(_, points)| points)
                .sum()
        };

        (
            DROPS.map(|result| {
                if result == "cluster_over_limit" {
                    stored()
                } else {
                    count(result)
                }
            }),
            count("accepted"),
        )
    }

    /// Points of [`TOTALS`], [`SEGMENTS`] or [`HOURLY`], oldest first. `prefix` is a prefix of environment, flag, metric, variant.
    #[must_use]
    pub fn metric_points(
        &self,
        kind: &AggregateKind,
        prefix: &[&str],
        since_ms: i64,
    ) -> Vec<MetricPoint<'_>> {
        self.aggregates(kind, prefix, since_ms)
            .into_iter()
            .filter_map(MetricPoint::of)
            .collect()
    }

    /// The histograms of one series (environment, flag, metric, variant) by start of the period.
    #[must_use]
    pub fn metric_histograms(&self, series: [&str; 4], since_ms: i64) -> BTreeMap<i64, Histogram> {
        let mut histograms = BTreeMap::<i64, Histogram>::new();
        for point in self.aggregates(&BUCKETS, &series, since_ms) {
            let Some(block) = point
                .labels
                .last()
                .and_then(|block| block.parse::<u16>().ok())
            else {
                continue;
            };
            let counts = (usize::from(block) * BLOCK_BUCKETS..).zip(point.values.iter().copied());
            histograms
                .entry(point.start_ms)
                .or_default()
                .0
                .extend(counts.filter(|(_, count)| *count > 0.0));
        }
        histograms
    }

    /// Log counts, oldest first. `prefix` is a prefix of environment, flag, variant.
    #[must_use]
    pub fn log_points(&self, prefix: &[&str], since_ms: i64) -> Vec<LogPoint<'_>> {
        let points = self.aggregates(&LOGS, prefix, since_ms).into_iter();
        points
            .filter_map(|point| match (point.labels, point.values) {
                ([_, flag, variant, template], &[count]) => Some(LogPoint {
                    start_ms: point.start_ms,
                    flag,
                    variant,
                    template,
                    count,
                }),
                _ => None,
            })
            .collect()
    }
}
