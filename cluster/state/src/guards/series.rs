//! The series that guardrails read. Only a guardrail can add one, so other telemetry cannot crowd them out.
//!
//! Their labels start with environment, flag, series name, variant and class. Totals over all traffic have no flag or variant.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;

use super::{CLUSTERS, EVIDENCE_LEVEL};
use crate::events::telemetry::BLOCK_BUCKETS;
use crate::store::{AggregateKind, Merge};

/// The class of events whose variant a split chose.
pub const SPLIT: &str = "split";
/// The class of all other events.
pub const OTHER: &str = "";

/// Count, sum and sum of squares of telemetry.
pub const SUMS: AggregateKind = AggregateKind {
    name: "guard-sums",
    level: EVIDENCE_LEVEL,
    columns: &[Merge::Sum; 3],
    period_ms: 1_000,
    periods: 7 * 3_600,
    max_series: 30_000,
    max_points: 600_000,
};
/// Events of known users: their number, then a count and a sum for each group of users.
pub const BY_USER: AggregateKind = AggregateKind {
    name: "guard-by-user",
    columns: &[Merge::Sum; 1 + 2 * CLUSTERS],
    max_points: 360_000,
    ..SUMS
};
/// Counts of single values, with a block of histogram buckets as a further label.
pub const BLOCKS: AggregateKind = AggregateKind {
    name: "guard-blocks",
    columns: &[Merge::Sum; BLOCK_BUCKETS],
    max_points: 450_000,
    ..SUMS
};
/// Counts of a sender's wide buckets, with their lower and upper bound as further labels.
pub const RANGES: AggregateKind = AggregateKind {
    name: "guard-ranges",
    columns: &[Merge::Sum],
    max_series: 50_000,
    max_points: 900_000,
    ..SUMS
};
/// Spans by service and route, which are further labels: their number, the number with a known user, their weighted count,
/// sum and sum of squares, then a count and a sum for each group of users.
pub const ROUTES: AggregateKind = AggregateKind {
    name: "guard-routes",
    level: crate::guards::rollouts::LEVEL,
    columns: &[Merge::Sum; 5 + 2 * CLUSTERS],
    max_series: 60_000,
    max_points: 300_000,
    ..SUMS
};
/// The `max_series` of [`ROUTES`] and [`ROUTE_LOGS`] before their present one.
pub(crate) const EARLIER_ROUTE_SERIES: usize = 10_000;
/// Requests of users who send a twentieth of a variant's, by environment, flag, variant, group and id.
pub const LARGE_USERS: AggregateKind = AggregateKind {
    name: "guard-large-users",
    level: crate::guards::rollouts::LEVEL,
    columns: &[Merge::Sum],
    period_ms: 600_000,
    periods: 12,
    max_series: 5_000,
    max_points: 60_000,
};
/// Evaluations by environment, flag and variant, while the flag has a rollout.
pub const EVALUATIONS: AggregateKind = AggregateKind {
    name: "guard-evaluations",
    level: crate::guards::rollouts::RELEASE_LEVEL,
    columns: &[Merge::Sum],
    max_points: 300_000,
    ..SUMS
};
/// Latencies of the requests that a split chose, with service and route as further labels: their number, their weighted
/// count, and the weighted sum and sum of squares of their logarithms.
pub const ROUTE_LOGS: AggregateKind = AggregateKind {
    name: "guard-route-logs",
    level: crate::guards::rollouts::PER_USER_LEVEL,
    columns: &[Merge::Sum; 4],
    ..ROUTES
};

/// Traces that lack something, by environment, flag, variant and what they lack: [`NO_SERVER_SPAN`] or [`NO_UNIT`].
pub const INCOMPLETE_TRACES: AggregateKind = AggregateKind {
    name: "guard-incomplete-traces",
    level: crate::guards::rollouts::PER_USER_LEVEL,
    ..EVALUATIONS
};
/// An inner span read the flag, but the request's own span has not arrived.
pub const NO_SERVER_SPAN: &str = "server-span";
/// The request lacks the attribute that the rollout splits by.
pub const NO_UNIT: &str = "unit";

/// The last label of the distinct users that spans name. Those of outcomes are hashed differently.
pub const FROM_SPANS: &str = "spans";
/// Forecasts, and how many came true, by environment and tenth of the probability range.
pub const FORECASTS: AggregateKind = AggregateKind {
    name: "guard-forecasts",
    columns: &[Merge::Sum; 2],
    period_ms: DAY_MS,
    periods: 180,
    max_series: 10,
    max_points: 100_000,
    ..SUMS
};

/// What sets a rule's events apart from the others of its metric. Empty without filters.
#[must_use]
pub fn selector(rule: &GuardRule) -> String {
    if !rule.query.is_empty() {
        return format!(
            "{{{:016x}}}",
            xxhash_rust::xxh3::xxh3_64(rule.query.as_bytes())
        );
    }
    match (rule.filters.join(","), rule.error_statuses.join(",")) {
        (filters, statuses) if filters.is_empty() && statuses.is_empty() => filters,
        (filters, statuses) => format!("{{{filters}}}{statuses}"),
    }
}

/// The name under which a rule's metric, or its denominator, is stored.
#[must_use]
pub fn name(rule: &GuardRule, metric: &str) -> String {
    let source = if rule.source() == Source::Outcomes {
        "outcome "
    } else {
        ""
    };
    format!("{source}{metric}{}", selector(rule))
}

/// The name of the series that counts which users are in the tail of a rule's quantile.
#[must_use]
pub fn tail_name(rule: &GuardRule, metric: &str) -> String {
    let side = if rule.higher_is_better() { '<' } else { '>' };
    let point = rule.bound.map(|bound| format!("{bound:e}"));
    format!(
        "{} {side}{}",
        name(rule, metric),
        point.as_ref().unwrap_or(&rule.statistic)
    )
}

/// The name of the series that groups events by user, for a flag whose own series groups them by account.
#[must_use]
pub fn of_members(name: &str) -> String {
    format!("members {name}")
}

/// The series name for outcomes from untrusted senders.
#[must_use]
pub fn untrusted(name: &str) -> String {
    format!("untrusted {name}")
}

/// The name of the series that holds 0, the number of sampled events, and the number that they stand for.
#[must_use]
pub fn sampled(name: &str) -> String {
    format!("sampled {name}")
}
