//! Reads what is needed to compare like with like: latencies by route, and the accounts of a flag that splits by account.

use std::collections::BTreeMap;

use featureops_guard::checks::situation::Situation;
use featureops_guard::data::observed::Observed;
use featureops_guard::gather::failures_of_members;
use featureops_guard::quantile_of;
use featureops_guard::within_routes::{LogSums, RouteLogs, RouteMix, Routes};
use featureops_proto::v1::{GuardEvidence, GuardInputs, GuardRule, GuardSeries};
use featureops_state::guards::series::{self, INCOMPLETE_TRACES, NO_UNIT, ROUTE_LOGS};
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};

use super::read::Window;

/// Accounts are not known if this share of the requests names none.
const UNKNOWN_ACCOUNTS_SHARE: f64 = 0.5;

fn compares_request_latency(rule: &GuardRule) -> bool {
    rule.metric == REQUEST_DURATION
        && rule.bound.is_none()
        && rule.filters.is_empty()
        && !rule.higher_is_better()
}

fn route_logs(window: &Window<'_>, flag: &str) -> Vec<RouteLogs> {
    window.core.replica.read(|state| {
        let mut by_route = BTreeMap::<_, BTreeMap<&String, Vec<_>>>::new();

        for point in state.aggregates(
            &ROUTE_LOGS,
            &[window.environment, flag, REQUEST_DURATION],
            window.since_ms(),
        ) {
            let period = point.start_ms / window.period_ms;
            if let ([.., variant, _, service, route], &[requests, weight, sum, squares]) =
                (point.labels, point.values)
                && period <= window.complete()
            {
                let periods = by_route
                    .entry((service, route))
                    .or_default()
                    .entry(variant)
                    .or_default();
                periods.push((
                    period,
                    LogSums {
                        requests,
                        weight,
                        sum,
                        squares,
                    },
                ));
            }
        }

        let routes = by_route
            .into_iter()
            .map(|((service, route), sums)| RouteLogs {
                service: service.clone(),
                route: route.clone(),
                sums: sums
                    .into_iter()
                    .map(|(variant, periods)| (variant.clone(), periods))
                    .collect(),
            });
        routes.collect()
    })
}

/// The latency of a flag's requests, route by route. It is empty unless a guardrail compares that latency by route.
#[derive(Default)]
pub struct Latency {
    routes: Routes,
    pub mix: Option<RouteMix>,
}

impl Latency {
    pub fn read(
        window: &Window<'_>,
        flag: &str,
        rules: &[GuardRule],
        situation: &Situation,
    ) -> Self {
        let is_compared = !situation.randomized.is_empty();
        let Some(rule) = rules
            .iter()
            .find(|rule| is_compared && rule.by_route && compares_request_latency(rule))
        else {
            return Self::default();
        };

        let routes = Routes::new(route_logs(window, flag), situation);
        let mix = routes
            .has_uneven()
            .then(|| routes.mix(rule, &window.observe_routes(flag, rule), situation))
            .flatten();

        Self { routes, mix }
    }

    /// Whether a guardrail cannot be judged, because a quantile of all requests cannot leave out the uneven routes.
    pub fn distorts(&self, rule: &GuardRule) -> bool {
        self.mix.is_some() && compares_request_latency(rule) && quantile_of(rule).is_some()
    }

    /// Takes the uneven routes out of the mean latency of all requests.
    pub fn keep_comparable(&self, observed: &mut Observed) {
        if let Some(mix) = self
            .mix
            .as_ref()
            .filter(|_| compares_request_latency(&observed.rule))
        {
            observed.split = mix.comparable.clone();
        }
    }

    /// Adds the comparison within routes to a series of the mean latency of all requests.
    pub fn add_to(&self, series: &mut GuardSeries, control: &str) {
        if series
            .rule
            .iter()
            .any(|rule| compares_request_latency(rule) && quantile_of(rule).is_none())
        {
            self.routes.compare(series, control);
        }
    }
}

/// For a flag that splits accounts: the comparisons that show most requests failing, however few the accounts are.
pub fn gross_failures(
    window: &Window<'_>,
    flag: &str,
    rule: &GuardRule,
    situation: &Situation,
) -> Vec<GuardSeries> {
    if situation.unit_attribute.is_empty() || !rule.metric.ends_with(".error") {
        return Vec::new();
    }

    let name = series::of_members(&series::name(rule, &rule.metric));
    failures_of_members(&window.observe_by_user(flag, rule, &name), situation)
}

/// Why one account could explain a difference: the flag splits accounts, but most of its requests name none.
pub fn missing_attribute(window: &Window<'_>, flag: &str, attribute: &str) -> Option<String> {
    if attribute.is_empty() {
        return None;
    }

    let is_missing = window.core.replica.read(|state| {
        let incomplete = state.aggregates(
            &INCOMPLETE_TRACES,
            &[window.environment, flag],
            window.since_ms(),
        );
        let unnamed = incomplete
            .iter()
            .filter(|point| point.labels.last().is_some_and(|lack| lack == NO_UNIT));
        let unnamed: f64 = unnamed.filter_map(|point| point.values.first()).sum();

        let named = state.aggregates(
            &series::BY_USER,
            &[window.environment, flag, REQUEST_ERRORS],
            window.since_ms(),
        );
        let with_any_id: f64 = named.iter().filter_map(|point| point.values.first()).sum();

        unnamed > UNKNOWN_ACCOUNTS_SHARE * with_any_id
    });

    is_missing.then(|| {
        format!("the flag splits by '{attribute}', but the spans lack that attribute, so one large account could explain a difference")
    })
}

/// Leaves it to a person to act on moderate harm, while the requests cannot be grouped by account.
pub fn distrust_users(inputs: &mut GuardInputs, caveat: &str) {
    for series in inputs
        .series
        .iter_mut()
        .filter(|series| series.evidence() == GuardEvidence::Split)
    {
        caveat.clone_into(&mut series.caveat_unless_gross);
    }
}
