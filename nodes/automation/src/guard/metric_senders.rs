//! Tells the services that send one metric apart, by the segment `service.name`.

use std::collections::{BTreeMap, BTreeSet};

use featureops_guard::suggest::is_kept_by_service;
use featureops_guard::{ALL_TRAFFIC, quantile_of};
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::guards::series;
use featureops_state::telemetry::{MetricPoint, SEGMENTS, TOTALS};

use super::read::Window;

/// Segments stand for a flag's requests if this share of those has one that names a service.
const NAMED_SHARE: f64 = 0.99;

fn service<'a>(point: &MetricPoint<'a>) -> Option<&'a str> {
    point
        .segment
        .iter()
        .find_map(|label| label.strip_prefix("service.name="))
}

/// The flag's services that send a rule's metric. `None` if no other service sends it, or if the segments cannot tell.
pub(super) fn of_flag(window: &Window<'_>, flag: &str, rule: &GuardRule) -> Option<Vec<String>> {
    let is_plain_mean =
        rule.per.is_empty() && series::selector(rule).is_empty() && quantile_of(rule).is_none();
    if !is_plain_mean || rule.source() != Source::Telemetry || is_kept_by_service(rule) {
        return None;
    }

    let environment = window.environment;
    let metric = rule.metric.as_str();
    let since_ms = window.since_ms();
    window.core.replica.read(|state| {
        let is_full = !state
            .full_periods(&SEGMENTS, environment, since_ms)
            .is_empty();
        if is_full {
            return None;
        }

        // A server's metric is about its own requests. Any other that names no flag may be of something shared.
        let prefix = if metric.contains(".server.") {
            vec![environment, flag]
        } else {
            vec![environment, flag, metric]
        };

        let totals = state.metric_points(&TOTALS, &prefix, since_ms);
        let events: f64 = totals.iter().map(|point| point.n).sum();
        let mut flag_services = BTreeSet::new();
        let mut named_events = 0.0;
        for point in state.metric_points(&SEGMENTS, &prefix, since_ms) {
            if let Some(name) = service(&point) {
                flag_services.insert(name);
                named_events += point.n;
            }
        }
        if events <= 0.0 || named_events < NAMED_SHARE * events {
            return None;
        }

        let all = state.metric_points(&SEGMENTS, &[environment, ALL_TRAFFIC, metric], since_ms);
        let senders: BTreeSet<&str> = all.iter().filter_map(service).collect();
        if senders.is_subset(&flag_services) {
            return None;
        }
        Some(
            senders
                .intersection(&flag_services)
                .map(|name| (*name).to_owned())
                .collect(),
        )
    })
}

/// The count, sum and sum of squares of a rule's metric in its service, by period.
pub(super) fn sums(window: &Window<'_>, rule: &GuardRule) -> BTreeMap<i64, [f64; 3]> {
    window.core.replica.read(|state| {
        let prefix = [window.environment, ALL_TRAFFIC, rule.metric.as_str()];
        let mut periods = BTreeMap::<i64, [f64; 3]>::new();
        for point in state.metric_points(&SEGMENTS, &prefix, window.since_ms()) {
            if service(&point) == Some(rule.service.as_str()) {
                let [count, sum, squares] = periods
                    .entry(point.start_ms / window.period_ms)
                    .or_default();
                *count += point.n;
                *sum += point.sum;
                *squares += point.sum_squares;
            }
        }
        periods
    })
}
