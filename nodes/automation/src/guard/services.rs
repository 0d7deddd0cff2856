//! Reads the totals and the versions of the services that a rollout's flag is used in.

use std::collections::BTreeMap;

use featureops_guard::suggest::is_kept_by_service;
use featureops_guard::{ALL_TRAFFIC, Bin, Cell, Traffic, quantile_of, totals};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::guards::series::{self, EVALUATIONS, INCOMPLETE_TRACES, NO_SERVER_SPAN};
use featureops_state::guards::settings::REQUEST_ERRORS;
use featureops_state::services::{self, MERGED_ROUTES, SERVICE_HISTORY, SERVICE_ROUTES, SERVICES};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::HOURLY;

use super::read::Window;
use super::reserved::{Senders, of_sums};
use super::{metric_senders, readers};

/// A version is new if it began within the last of these periods, and was absent from the others.
const VERSION_PERIODS: (i64, i64) = (30, 180);

/// If it `is_weighted`, a sampled span counts as all the requests that it stands for.
fn add_point(
    traffic: &mut Traffic,
    rule: &GuardRule,
    period: i64,
    values: &[f64],
    is_weighted: bool,
) {
    let &[
        spans,
        all,
        failed,
        with_status,
        refused,
        sum,
        squares,
        ref buckets @ ..,
    ] = values
    else {
        return;
    };

    let [count, sum, squares] = match rule.metric.as_str() {
        REQUEST_ERRORS if rule.error_statuses.is_empty() => [all, failed, failed],
        REQUEST_ERRORS => [with_status, refused, refused],
        _ => [all, sum, squares],
    };

    if count > 0.0 {
        let cell = Cell {
            events: if is_weighted {
                count
            } else {
                spans * count / all
            },
            clusters: vec![[count, sum]],
            squares,
            ..Cell::default()
        };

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
    all.entry(ALL_TRAFFIC.to_owned())
        .or_default()
        .entry(period)
        .or_default()
}

/// What a flag's rollout is compared with.
pub struct Surroundings<'a> {
    pub window: Window<'a>,
    pub flag: &'a str,
}

impl totals::Source for Surroundings<'_> {
    fn recent(&self, rule: &GuardRule, first: i64) -> Traffic {
        let window = Window {
            first,
            ..self.window
        };

        if rule.service.is_empty() {
            let senders = if rule.trust_browsers {
                Senders::All
            } else {
                Senders::Trusted
            };

            return window.observe(ALL_TRAFFIC, rule, false, senders).0.other;
        }

        let mut traffic = Traffic::new(rule);
        if !is_kept_by_service(rule) {
            for (period, sums) in metric_senders::sums(&window, rule) {
                *slot(&mut traffic.measured.values, period) = of_sums(&sums);
            }
            return traffic;
        }

        window.core.replica.read(|state| {
            for point in state.aggregates(
                &SERVICES,
                &[window.environment, &rule.service],
                window.since_ms(),
            ) {
                add_point(
                    &mut traffic,
                    rule,
                    point.start_ms / window.period_ms,
                    point.values,
                    false,
                );
            }
        });

        traffic
    }

    fn earlier(&self, rule: &GuardRule) -> Option<(Traffic, i64)> {
        let Window {
            core,
            environment,
            now_ms,
            ..
        } = self.window;

        // A metric's sums by service are kept only for hours.
        if !rule.service.is_empty() && !is_kept_by_service(rule) {
            return None;
        }

        let mut traffic = Traffic::new(rule);
        core.replica.read(|state| {
            if !rule.service.is_empty() {
                for point in state.aggregates(&SERVICE_HISTORY, &[environment, &rule.service], 0) {
                    add_point(
                        &mut traffic,
                        rule,
                        point.start_ms / SERVICE_HISTORY.period_ms,
                        point.values,
                        true,
                    );
                }

                return Some((traffic, SERVICE_HISTORY.period_ms));
            }

            // Of other telemetry, only each hour's sums are kept.
            let is_plain_mean = rule.per.is_empty()
                && series::selector(rule).is_empty()
                && quantile_of(rule).is_none();
            for point in state.aggregates(
                &HOURLY,
                &[environment, ALL_TRAFFIC, &rule.metric],
                now_ms - 8 * DAY_MS,
            ) {
                *slot(
                    &mut traffic.measured.values,
                    point.start_ms / HOURLY.period_ms,
                ) = of_sums(point.values);
            }

            (is_plain_mean && rule.source() == Source::Telemetry)
                .then_some((traffic, HOURLY.period_ms))
        })
    }

    fn evaluations(&self, variant: &str, first: i64) -> BTreeMap<i64, f64> {
        self.counts(&EVALUATIONS, &[variant], first)
    }

    fn unfinished(&self, variant: &str, first: i64) -> BTreeMap<i64, f64> {
        self.counts(&INCOMPLETE_TRACES, &[variant, NO_SERVER_SPAN], first)
    }

    fn routes(&self, rule: &GuardRule, first: i64) -> Vec<(Option<String>, Traffic)> {
        let Window {
            core,
            environment,
            period_ms,
            ..
        } = self.window;

        core.replica.read(|state| {
            let points = state.aggregates(
                &SERVICE_ROUTES,
                &[environment, &rule.service],
                first * period_ms,
            );
            let mut routes = BTreeMap::new();
            for point in &points {
                if let Some(route) = point.labels.last().filter(|route| !route.is_empty()) {
                    let traffic = routes.entry(route).or_insert_with(|| Traffic::new(rule));
                    add_point(
                        traffic,
                        rule,
                        point.start_ms / period_ms,
                        point.values,
                        false,
                    );
                }
            }

            routes
                .into_iter()
                .map(|(route, traffic)| ((route != MERGED_ROUTES).then(|| route.clone()), traffic))
                .collect()
        })
    }

    fn reads_flag(&self, service: &str) -> bool {
        let Window {
            core, environment, ..
        } = self.window;
        core.replica
            .read(|state| readers::reads(state, environment, self.flag, service))
    }

    fn own_senders(&self, rule: &GuardRule) -> Option<Vec<String>> {
        metric_senders::of_flag(&self.window, self.flag, rule)
    }
}

impl Surroundings<'_> {
    /// One of the flag's counts by period. `labels` are those that follow the flag.
    fn counts(&self, kind: &AggregateKind, labels: &[&str], first: i64) -> BTreeMap<i64, f64> {
        let Window {
            core,
            environment,
            period_ms,
            ..
        } = self.window;

        core.replica.read(|state| {
            let points = state.aggregates(
                kind,
                &[&[environment, self.flag], labels].concat(),
                first * period_ms,
            );
            points
                .iter()
                .filter_map(|point| Some((point.start_ms / period_ms, *point.values.first()?)))
                .collect()
        })
    }
}

impl Window<'_> {
    /// A version of the service that has appeared after a time, beside or in place of another.
    pub fn new_version(&self, service: &str, after_ms: i64) -> Option<String> {
        let [recent_ms, since_ms] = [VERSION_PERIODS.0, VERSION_PERIODS.1]
            .map(|periods| self.now_ms - periods * self.period_ms);
        self.core.replica.read(|state| {
            let mut first_ms = BTreeMap::new();
            for point in state.aggregates(&SERVICES, &[self.environment, service], since_ms) {
                first_ms
                    .entry(point.labels.last()?)
                    .or_insert(point.start_ms);
            }
            let after_ms = after_ms.max(recent_ms).max(*first_ms.values().min()?);
            first_ms
                .into_iter()
                .find(|(version, own_ms)| !version.is_empty() && *own_ms > after_ms)
                .map(|(version, _)| version.clone())
        })
    }
}
