//! The routes of a rollout's services, with all their requests.
//!
//! A flag that the cart reads can break the checkout, which reads none. So each route of a service that reads the flag is
//! compared with its past. The routes also tell whether a total has moved only because their mix has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_proto::unix_ms;
use featureops_proto::v1::{GuardRule, TotalsCheck};

use super::reference::MIN_REFERENCE_EVENTS;
use super::series::{Frame, Series, failures_together, key};
use super::tally::{Periods, Tally, during, of_variant};
use super::{Comparison, HOUR, Source, is_mean, is_tail};
use crate::data::measure::{ALL_TRAFFIC, quantile_of};
use crate::data::periods::{GRACE_PERIODS, PAST_PERIODS};
use crate::report::suggest::is_kept_by_service;

/// Requests to routes without room hold a rollout for this many periods.
const HELD_PERIODS: i64 = 5;
/// Bounds the record. Errors and latency each take one series for a route.
const MAX_SERIES: usize = 1_200;
/// Of those, other services leave this many for routes that a service which reads the flag adds later.
const READERS_SERIES: usize = 200;
/// The name of the routes that had no room of their own.
const OTHER_ROUTES: &str = "other routes";
/// Up to this share, a route's requests may still complete a thin baseline.
const SMALL_BASIS_POINTS: u32 = 1_000;
/// One series stands for another if it has this share of its requests.
const NEARLY_ALL: f64 = 0.9;
/// The standard errors by which the mix of routes must have moved the mean.
const MIX_Z: f64 = 1.5;
/// How much worse than their baselines the routes may be if their mix is to explain a rise.
const OVERALL: Slack = Slack {
    factor: 1.3,
    z: 1.0,
};
/// The slack for any five periods, so that a long span does not hide a burst.
const IN_BLOCK: Slack = Slack {
    factor: 1.5,
    z: 3.0,
};

#[derive(Clone, Copy)]
struct Slack {
    factor: f64,
    /// Further standard errors for a count of failures.
    z: f64,
}

/// Sums over routes of what their requests brought, and of what they would have brought at each route's baseline.
#[derive(Default)]
struct Standardized {
    events: f64,
    sum: f64,
    usual_sum: f64,
    squares: f64,
    usual_squares: f64,
    /// Of each request's value relative to its route's baseline, so that fast routes count as much as slow ones.
    ratios: f64,
    squared_baselines: f64,
}

impl Standardized {
    fn of(routes: &[(&Periods, Tally)], span: &RangeInclusive<i64>) -> Self {
        let mean_square = |tally: &Tally| tally.variance() + tally.mean().powi(2);
        let mut all = Self::default();

        for (periods, usual) in routes {
            let now = during(periods, span.clone());
            all.events += now.events;
            all.sum += now.events * now.mean();
            all.usual_sum += now.events * usual.mean();
            all.squares += now.events * mean_square(&now);
            all.usual_squares += now.events * mean_square(usual);
            all.ratios += now.events * now.mean() / usual.mean().max(f64::EPSILON);
            all.squared_baselines += now.events * usual.mean().powi(2);
        }

        all
    }

    fn is_within(&self, rule: &GuardRule, Slack { factor, z }: Slack) -> bool {
        if is_mean(rule) {
            self.sum <= factor * self.usual_sum && self.ratios <= factor * self.events
        } else {
            self.sum <= factor * self.usual_sum + z * self.usual_sum.sqrt()
        }
    }

    /// Whether this mix of routes would by itself give another mean than an earlier time had.
    fn differs_from(&self, earlier: &Tally) -> bool {
        let mean = self.usual_sum / self.events;
        let between_routes = (self.squared_baselines / self.events - mean * mean).max(0.0);
        let error = (between_routes / self.events + earlier.variance() / earlier.events).sqrt();

        earlier.events >= MIN_REFERENCE_EVENTS && (mean - earlier.mean()).abs() > MIX_Z * error
    }
}

impl Comparison<'_> {
    /// Adds the routes of the rollout's services. The record has `stored` such series already.
    pub(super) fn add_service_routes(
        &mut self,
        rules: &[GuardRule],
        source: &impl Source,
        stored: usize,
    ) {
        let Frame { start, last, .. } = self.frame;
        let first = (start - HOUR).clamp(last - 3 * HOUR, last - HOUR - PAST_PERIODS);
        let recent = (start + 1).max(last - HOUR + 1);
        let mut room = MAX_SERIES.saturating_sub(stored);

        // The audience's series of a route is judged only if it has room in the record.
        let is_full = self.record.series.len() - stored >= super::MAX_SERIES;
        let mut covered: BTreeMap<String, f64> = self
            .series
            .iter()
            .filter(|series| series.of_audience && !series.rule.route.is_empty())
            .filter(|series| !is_full || self.record.series.contains_key(&series.key))
            .map(|series| (key(&series.rule, false), series.events_since(recent)))
            .collect();

        // The services that read the flag get their room first.
        let mut services: Vec<(bool, String)> = self
            .record
            .services
            .iter()
            .map(|service| (source.reads_flag(service), service.clone()))
            .collect();
        services.sort_by_key(|(is_reader, _)| !is_reader);

        // Scanners are refused on paths that never read the flag, so refusals are left out.
        let rules = rules.iter().filter(|rule| {
            is_kept_by_service(rule)
                && rule.bound.is_none()
                && rule.error_statuses.is_empty()
                && quantile_of(rule).is_none()
        });

        for (is_reader, service) in services {
            for rule in rules.clone() {
                let is_judged = is_reader && rule.by_route;
                let of_service = GuardRule {
                    service: service.clone(),
                    ..rule.clone()
                };

                for (route, traffic) in source.routes(&of_service, first) {
                    let is_merged = route.is_none();
                    let route = route.unwrap_or_else(|| OTHER_ROUTES.to_owned());
                    let periods = of_variant(&traffic, ALL_TRAFFIC, last);
                    let series = self.service_route(
                        GuardRule {
                            route,
                            ..of_service.clone()
                        },
                        periods,
                    );
                    let events = series.events_since(recent);
                    let is_new = !self.record.series.contains_key(&series.key);
                    let reserved = if is_reader { 0 } else { READERS_SERIES };
                    let has_room = room > reserved || !is_new;

                    if is_judged && events > 0.0 && (is_merged || !has_room) {
                        self.services_over_limit.insert(service.clone());
                        if series.events_since(last - HELD_PERIODS + 1) > 0.0 {
                            self.services_over_limit_now.insert(service.clone());
                        }
                    }
                    if !has_room {
                        continue;
                    }

                    // A route whose requests read the flag has a better test already.
                    let of_audience = covered.remove(&series.key).unwrap_or(0.0);
                    if is_judged && of_audience < NEARLY_ALL * events {
                        self.judged_routes.insert(series.key.clone());
                    }
                    room -= usize::from(is_new);
                    self.series.push(series);
                }
            }
        }
    }

    fn service_route(&self, rule: GuardRule, periods: Periods) -> Series {
        let mut unharmed = periods.clone();
        unharmed.retain(|&period, _| {
            period < self.frame.start
                || (self.is_calm(period) && self.share(period) <= SMALL_BASIS_POINTS)
        });
        let of_all_routes = self
            .whole_audience(&rule)
            .map_or(1.0, |whole| whole.failures_together);

        Series {
            key: key(&rule, false),
            failures_together: failures_together(&rule, &periods).max(of_all_routes),
            rule,
            of_audience: false,
            periods,
            unharmed,
            exposed: None,
        }
    }

    /// The services' routes share one allowance of false alarms, and are not searched for bursts.
    pub(super) fn frame_of(&self, series: &Series) -> Frame {
        if !series.is_service_route() {
            return self.frame;
        }
        Frame {
            routes: self.judged_routes.len(),
            is_due: false,
            ..self.frame
        }
    }

    fn baseline(&self, key: &str) -> Option<Tally> {
        let usual = Tally::load(self.record.series.get(key)?.usual.as_ref());
        (usual.events >= MIN_REFERENCE_EVENTS).then_some(usual)
    }

    /// Whether a series over all routes is raised only because slower routes, or ones that fail more, have more of its requests.
    pub(super) fn is_mix_of_routes(&self, series: &Series, raised: &TotalsCheck) -> bool {
        let rule = &series.rule;
        let onset_time = raised
            .reading
            .as_ref()
            .and_then(|reading| reading.onset_time);
        let (Some(onset_time), Some(baseline)) = (onset_time, self.baseline(&series.key)) else {
            return false;
        };
        if !rule.route.is_empty() || !is_kept_by_service(rule) || !rule.error_statuses.is_empty() {
            return false;
        }

        let is_its_route = |route: &&Series| {
            route.of_audience == series.of_audience
                && !route.rule.route.is_empty()
                && route.rule.metric == rule.metric
                && route.rule.error_statuses.is_empty()
                && route.rule.filters.is_empty()
                && (rule.service.is_empty() || rule.service == route.rule.service)
                // A job is no part of the requests, and has no such series.
                && self.record.series.contains_key(&key(&route.rule, false))
        };
        let routes: Vec<(&Periods, Tally)> = self
            .series
            .iter()
            .filter(is_its_route)
            .map(|route| {
                let usual = self.baseline(&key(&route.rule, false));
                let of_control = || self.baseline(&key(&route.rule, true));
                (
                    &route.periods,
                    usual
                        .or_else(of_control)
                        .unwrap_or_else(|| baseline.clone()),
                )
            })
            .collect();

        let last = self.frame.last;
        let onset = (unix_ms(&onset_time) / self.frame.period_ms).max(last - HOUR + 1);
        let all = Standardized::of(&routes, &(onset..=last));
        let events = series.events_since(onset);
        let hour_before = during(&series.periods, onset - HOUR..=onset - 1);
        let mut blocks = (onset..=last)
            .rev()
            .step_by(GRACE_PERIODS as usize)
            .map(|end| Standardized::of(&routes, &(end - GRACE_PERIODS + 1..=end)));

        all.events.min(events) > NEARLY_ALL * all.events.max(events)
            && (all.differs_from(&baseline) || all.differs_from(&hour_before))
            && all.is_within(rule, OVERALL)
            && (!is_tail(rule) || all.squares <= OVERALL.factor * all.usual_squares)
            && blocks.all(|block| block.is_within(rule, IN_BLOCK))
    }
}
