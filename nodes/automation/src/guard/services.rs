//! Reads the totals and the versions of the services that a rollout's flag is used in.

use std::collections::BTreeMap;

use featureops_guard::{ALL_TRAFFIC, Bin, Cell, Traffic, quantile_of, totals};
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::guards::settings::REQUEST_ERRORS;
use featureops_state::learning::DAY_MS;
use featureops_state::services::{self, SERVICE_DAYS, SERVICES};
use featureops_state::telemetry::HOURLY;

use super::read::Window;
use super::reserved::Senders;

/// A version is new if it began within the last of these periods, and was absent from the others.
const VERSION_PERIODS: (i64, i64) = (30, 180);

fn add_point(traffic: &mut Traffic, rule: &GuardRule, period: i64, values: &[f64]) {
    let &[spans, all, failed, with_status, refused, sum, squares, ref buckets @ ..] = values else { return };
    let [count, sum, squares] = match rule.metric.as_str() {
        REQUEST_ERRORS if rule.error_statuses.is_empty() => [all, failed, failed],
        REQUEST_ERRORS => [with_status, refused, refused],
        _ => [all, sum, squares],
    };
    if count > 0.0 {
        let cell =
            Cell { events: spans * count / all, clusters: vec![[count, sum]], squares, ..Cell::default() };
        slot(&mut traffic.measured.values, period).add(&cell);
    }
    if quantile_of(rule).is_some() {
        let bin = |(bucket, count): (usize, &f64)| {
            let (lower, upper) = services::bounds(bucket);
            (*count > 0.0).then(|| Bin::new(lower, upper, *count))
        };
        slot(&mut traffic.bins, period).extend(buckets.iter().enumerate().filter_map(bin));
    }
}

/// What all traffic has in a period.
fn slot<T: Default>(all: &mut BTreeMap<String, BTreeMap<i64, T>>, period: i64) -> &mut T {
    all.entry(ALL_TRAFFIC.to_owned()).or_default().entry(period).or_default()
}

impl totals::Source for Window<'_> {
    fn recent(&self, rule: &GuardRule, first: i64) -> Traffic {
        let (window, mut traffic) = (Window { first, ..*self }, Traffic::new(rule));
        if rule.service.is_empty() {
            let senders = if rule.trust_browsers { Senders::All } else { Senders::Trusted };
            return window.observe(ALL_TRAFFIC, rule, false, senders).0.other;
        }
        self.core.replica.read(|state| {
            for point in state.aggregates(&SERVICES, &[self.environment, &rule.service], window.since_ms()) {
                add_point(&mut traffic, rule, point.start_ms / self.period_ms, point.values);
            }
        });
        traffic
    }

    fn earlier(&self, rule: &GuardRule) -> Vec<(i64, f64, f64)> {
        let (kind, series) = match rule.service.as_str() {
            _ if rule.source() != Source::Telemetry || !rule.per.is_empty() => return Vec::new(),
            "" => (&HOURLY, vec![self.environment, ALL_TRAFFIC, &rule.metric]),
            service => (&SERVICE_DAYS, vec![self.environment, service]),
        };
        self.core.replica.read(|state| {
            let points = state.aggregates(kind, &series, self.now_ms - 8 * DAY_MS).into_iter();
            points
                .filter_map(|own| {
                    Some((own.start_ms + kind.period_ms / 2, *own.values.first()?, *own.values.get(1)?))
                })
                .collect()
        })
    }
}

impl Window<'_> {
    /// A version of the service that has appeared after a time, beside or in place of another.
    pub fn new_version(&self, service: &str, after_ms: i64) -> Option<String> {
        let [recent_ms, since_ms] =
            [VERSION_PERIODS.0, VERSION_PERIODS.1].map(|periods| self.now_ms - periods * self.period_ms);
        self.core.replica.read(|state| {
            let mut first_ms = BTreeMap::new();
            for point in state.aggregates(&SERVICES, &[self.environment, service], since_ms) {
                first_ms.entry(point.labels.last()?).or_insert(point.start_ms);
            }
            let after_ms = after_ms.max(recent_ms).max(*first_ms.values().min()?);
            first_ms
                .into_iter()
                .find(|(version, own_ms)| !version.is_empty() && *own_ms > after_ms)
                .map(|(version, _)| version.clone())
        })
    }
}
