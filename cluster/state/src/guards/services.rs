//! What is kept of each service's requests for rollouts and incidents, from feature level 7 on.

use crate::events::telemetry::{Histogram, LOGS};
use crate::guards::rollouts::{COURSE_LEVEL, RELEASE_LEVEL};
use crate::replay::levels;
use crate::store::{AggregateKind, Merge};

/// A duration's buckets are half an octave wide, from a millisecond on.
pub const BUCKETS: usize = 36;
/// The columns before them.
pub const SUMS: usize = 7;
/// The general histogram's buckets in one of these.
const WIDTH: usize = 4;

/// By environment, service and version: the number of spans, then weighted sums. These are of spans, failures, spans with a
/// status, refusals, milliseconds and their squares, and of the spans in each bucket.
pub const SERVICES: AggregateKind = AggregateKind {
    name: "telemetry-services",
    level: COURSE_LEVEL,
    columns: &[Merge::Sum; SUMS + BUCKETS],
    period_ms: 1_000,
    periods: 7 * 3_600,
    max_series: 500,
    max_points: 100_000,
};
/// Spans and their milliseconds by environment and service, for eight days. Only older nodes write it.
pub const SERVICE_DAYS: AggregateKind = AggregateKind {
    name: "telemetry-service-days",
    columns: &[Merge::Sum; 2],
    period_ms: 15 * 60_000,
    periods: 8 * 96,
    max_points: 200_000,
    ..SERVICES
};
/// The columns of [`SERVICES`] by environment and service, for each quarter of an hour of eight days.
pub const SERVICE_HISTORY: AggregateKind = AggregateKind {
    name: "telemetry-service-history",
    level: RELEASE_LEVEL,
    period_ms: SERVICE_DAYS.period_ms,
    periods: SERVICE_DAYS.periods,
    ..SERVICES
};
/// The first [`SUMS`] columns of [`SERVICES`] by environment, service and route, whether or not the requests read a flag.
/// All flags share them.
pub const SERVICE_ROUTES: AggregateKind = AggregateKind {
    name: "telemetry-service-routes",
    level: levels::ALL_ROUTES,
    columns: &[Merge::Sum; SUMS],
    periods: 4 * 3_600,
    max_series: 3_500,
    max_points: 400_000,
    ..SERVICES
};
/// In [`SERVICE_ROUTES`], a service's routes that had no room of their own.
pub const MERGED_ROUTES: &str = "(other)";
/// By environment, flag and service, for a day: the spans that record an evaluation, and those of them that give its reason.
pub const FLAG_READERS: AggregateKind = AggregateKind {
    name: "telemetry-flag-readers",
    level: RELEASE_LEVEL,
    columns: &[Merge::Sum; 2],
    period_ms: 6 * 3_600_000,
    periods: 5,
    max_series: 20_000,
    max_points: 200_000,
};
/// Spans' exceptions by environment, flag, variant and template.
pub const EXCEPTIONS: AggregateKind = AggregateKind {
    name: "telemetry-exceptions",
    level: COURSE_LEVEL,
    ..LOGS
};
/// A few failed traces by environment, flag, variant and id.
pub const FAILED_TRACES: AggregateKind = AggregateKind {
    name: "telemetry-failed-traces",
    max_series: 20_000,
    ..EXCEPTIONS
};

#[must_use]
pub fn bucket_of(ms: f64) -> usize {
    (Histogram::bucket_of(ms).saturating_sub(Histogram::bucket_of(1.0)) / WIDTH).min(BUCKETS - 1)
}

#[must_use]
pub fn bounds(bucket: usize) -> (f64, f64) {
    let lower = |bucket: usize| Histogram::bounds(Histogram::bucket_of(1.0) + WIDTH * bucket).0;
    (
        if bucket == 0 { 0.0 } else { lower(bucket) },
        lower(bucket + 1),
    )
}
