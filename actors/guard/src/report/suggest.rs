//! Proposes guardrails from the names of the series that carry a flag, and knows the units of common ones.

use featureops_proto::internal::series::is_latency;
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::{OnMissing, Source};

/// The series over all server spans, whatever their names.
pub(crate) const SERVER_SPANS: &str = "server_spans.";
/// The statuses of requests that were refused.
pub(crate) const REFUSALS: &str = "4xx";
/// The rise in their share that is tolerated.
pub(crate) const REFUSAL_POINTS: f64 = 0.02;
/// Guardrails of each kind that are proposed.
const MAX_OF_KIND: usize = 3;
const LATENCY_LIMIT_BASIS_POINTS: u32 = 2_000;
const MIN_LATENCY_CHANGE_SECONDS: f64 = 0.02;
/// Durations that OpenTelemetry's conventions give in seconds, and those that older versions gave in milliseconds.
const IN_SECONDS: [&str; 6] = [
    "http.server.request.duration",
    "http.client.request.duration",
    "db.client.operation.duration",
    "messaging.process.duration",
    "rpc.server.call.duration",
    "rpc.client.call.duration",
];
const IN_MILLISECONDS: [&str; 5] = [
    "http.server.duration",
    "http.client.duration",
    "rpc.server.duration",
    "rpc.client.duration",
    "server_spans.duration",
];

/// The unit of a duration in seconds, if its name tells it.
#[must_use]
pub fn seconds_per_unit(metric: &str) -> Option<f64> {
    let is_span = metric.contains([' ', '/']) && metric.ends_with(".duration");
    if IN_MILLISECONDS.contains(&metric)
        || is_span
        || ["_milliseconds", "_ms", ".ms"]
            .iter()
            .any(|end| metric.ends_with(end))
    {
        Some(0.001)
    } else {
        (IN_SECONDS.contains(&metric) || metric.ends_with("_seconds")).then_some(1.0)
    }
}

/// Whether a metric has a worse direction that a `*` may assume. Larger bodies and more open requests are no harm.
#[must_use]
pub fn has_direction(metric: &str) -> bool {
    let is_volume = |word: &str| {
        matches!(
            word,
            "size" | "bytes" | "length" | "active" | "flight" | "inflight" | "open" | "per"
        )
    };
    metric.ends_with(".error") || !metric.split(['.', '_']).any(is_volume)
}

/// The default guardrails: errors and mean latency, over all requests and by route, and the p99 over all requests.
#[must_use]
pub fn requests() -> Vec<GuardRule> {
    let rule =
        |(name, statistic, limit_basis_points, minimum_change): (&str, &str, u32, f64)| GuardRule {
            metric: format!("{SERVER_SPANS}{name}"),
            source: Source::Telemetry.into(),
            statistic: statistic.to_owned(),
            limit_basis_points,
            minimum_change,
            by_route: statistic.is_empty(),
            ..GuardRule::default()
        };
    [
        ("error", "", 2_000, 0.005),
        ("duration", "", LATENCY_LIMIT_BASIS_POINTS, 20.0),
        ("duration", "p99", 5_000, 50.0),
    ]
    .map(rule)
    .into()
}

/// For each guardrail on errors, one that holds a rollout on a large rise in refusals. Requests may have no status.
#[must_use]
pub fn refusals(rules: &[GuardRule]) -> Vec<GuardRule> {
    let reads_errors = |rule: &&GuardRule| {
        let is_plain =
            rule.error_statuses.is_empty() && rule.per.is_empty() && rule.query.is_empty();
        is_plain
            && rule.bound.is_none()
            && rule.source() == Source::Telemetry
            && rule.metric.ends_with(".error")
    };
    let refusals = |rule: &GuardRule| GuardRule {
        error_statuses: vec![REFUSALS.to_owned()],
        limit_basis_points: 5_000,
        minimum_change: REFUSAL_POINTS,
        hold_only: true,
        on_missing: OnMissing::Ignore.into(),
        ..rule.clone()
    };
    rules.iter().filter(reads_errors).map(refusals).collect()
}

/// Whether each service's totals hold what the rule reads.
#[must_use]
pub fn is_kept_by_service(rule: &GuardRule) -> bool {
    let is_plain =
        rule.filters.is_empty() && rule.per.is_empty() && rule.source() == Source::Telemetry;
    is_plain
        && rule.metric.starts_with(SERVER_SPANS)
        && (rule.error_statuses.is_empty() || rule.error_statuses == [REFUSALS])
}

/// The chosen guardrails, then the defaults that they do not replace. A relative limit replaces one on the same statistic.
/// One that is no tighter keeps the default's minimum change, so that a higher limit never tolerates less.
#[must_use]
pub fn with_defaults(mut chosen: Vec<GuardRule>, defaults: Vec<GuardRule>) -> Vec<GuardRule> {
    let subject = |rule: &GuardRule| {
        let statistic = rule
            .statistic
            .starts_with('p')
            .then(|| rule.statistic.clone());

        let is_absolute = rule.bound.is_some() && rule.limit_basis_points == 0;
        (
            crate::report::names::rule(&GuardRule {
                statistic: statistic.unwrap_or_default(),
                ..rule.clone()
            }),
            is_absolute,
        )
    };

    for default in defaults {
        match chosen
            .iter_mut()
            .find(|chosen_rule| subject(chosen_rule) == subject(&default))
        {
            Some(chosen_rule) => {
                chosen_rule.by_route |= default.by_route;
                let is_no_tighter = chosen_rule.limit_basis_points > 0
                    && chosen_rule.limit_basis_points >= default.limit_basis_points;
                if is_no_tighter && chosen_rule.minimum_change == 0.0 {
                    chosen_rule.minimum_change = default.minimum_change;
                }
            }
            None => chosen.push(default),
        }
    }

    chosen
}

/// Error and latency guardrails for the busiest series. `series` gives names and numbers of events.
#[must_use]
pub fn guardrails(series: &[(String, f64)]) -> Vec<GuardRule> {
    let mut series: Vec<&(String, f64)> =
        series.iter().filter(|(_, events)| *events > 0.0).collect();
    series.sort_by(|a, b| b.1.total_cmp(&a.1));

    // These also cover routes that have had no traffic yet.
    if series
        .iter()
        .any(|(name, _)| name.starts_with(SERVER_SPANS))
    {
        return requests();
    }

    let rule = |name: &str| GuardRule {
        metric: name.to_owned(),
        source: Source::Telemetry.into(),
        ..GuardRule::default()
    };

    let names = || series.iter().map(|(name, _)| name.as_str());
    let latencies = names()
        .filter(|name| is_latency(name))
        .map(|name| GuardRule {
            limit_basis_points: LATENCY_LIMIT_BASIS_POINTS,
            minimum_change: seconds_per_unit(name).map_or(0.0, |unit| {
                (1e3 * MIN_LATENCY_CHANGE_SECONDS / unit).round() / 1e3
            }),
            ..rule(name)
        });

    let errors = names()
        .filter(|name| name.ends_with(".error") && has_direction(name.trim_end_matches(".error")))
        .map(rule);
    errors
        .take(MAX_OF_KIND)
        .chain(latencies.take(MAX_OF_KIND))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_limit_keeps_the_minimum_change_of_its_default() {
        let minimum_changes = |limit_basis_points: u32, minimum_change: f64| {
            let chosen = GuardRule {
                metric: "server_spans.duration".to_owned(),
                source: Source::Telemetry.into(),
                limit_basis_points,
                minimum_change,
                ..GuardRule::default()
            };
            let rules = with_defaults(vec![chosen], requests());
            rules
                .iter()
                .map(|rule| rule.minimum_change)
                .collect::<Vec<_>>()
        };

        assert_eq!(minimum_changes(5_000, 0.0), vec![20.0, 0.005, 50.0]);
        assert_eq!(minimum_changes(5_000, 3.0), vec![3.0, 0.005, 50.0]);
        assert_eq!(minimum_changes(1_000, 0.0), vec![0.0, 0.005, 50.0]);
    }

    #[test]
    fn errors_and_latency_are_proposed_in_their_own_unit() {
        let proposed = |names: &[&str]| {
            let series: Vec<_> = names
                .iter()
                .map(|name| ((*name).to_owned(), 10.0))
                .collect();

            guardrails(&series)
                .into_iter()
                .map(|rule| (rule.metric, rule.minimum_change))
                .collect::<Vec<_>>()
        };

        let metrics = [
            "api_seconds",
            "api_seconds.error",
            "api_body_bytes",
            "api_body_bytes.error",
        ];

        assert_eq!(
            proposed(&metrics),
            [
                ("api_seconds.error".into(), 0.0),
                ("api_seconds".into(), 0.02)
            ]
        );

        let spans = [
            "GET /a.error",
            "server_spans.duration",
            "server_spans.error",
        ];

        let requests = [("error", 0.005), ("duration", 20.0), ("duration", 50.0)];
        assert_eq!(
            proposed(&spans),
            requests.map(|(name, change)| (format!("server_spans.{name}"), change))
        );
    }
}
