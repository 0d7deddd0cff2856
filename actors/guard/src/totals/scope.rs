//! Lists what a rollout's stage has judged, and what had too few events.

use std::collections::BTreeSet;

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{GuardInputs, GuardRoute, GuardScope, TotalsCheck};

use super::series::Series;
use super::{Comparison, is_mean};
use crate::data::measure::quantile_of;

/// The events from which a stage has judged a series.
const JUDGED_EVENTS: f64 = 200.0;
const JUDGED_EVENTS_FOR_QUANTILE: f64 = 2_000.0;
const MAX_NAMED: usize = 5;

impl Comparison<'_> {
    pub(super) fn scope(
        &self,
        inputs: &GuardInputs,
        checks: &[(&Series, TotalsCheck)],
    ) -> GuardScope {
        let mut scope = GuardScope {
            services: self.record.services.clone(),
            services_over_limit: self.services_over_limit.iter().cloned().collect(),
            services_over_limit_now: self.services_over_limit_now.iter().cloned().collect(),
            ..GuardScope::default()
        };

        let is_judged = |(series, check): &(&Series, TotalsCheck)| {
            let needed = if quantile_of(&series.rule).is_some() {
                JUDGED_EVENTS_FOR_QUANTILE
            } else {
                JUDGED_EVENTS
            };

            let events = self
                .record
                .series
                .get(&series.key)
                .map_or(0.0, |stored| series.of_stage(stored, &self.frame).events);

            check.outcome() != Outcome::Unspecified && events >= needed
        };

        let mut routes = BTreeSet::new();
        let mut thin = BTreeSet::new();
        for pair in checks
            .iter()
            .filter(|(series, _)| !series.rule.route.is_empty())
        {
            if is_judged(pair) {
                &mut routes
            } else {
                &mut thin
            }
            .insert((&pair.0.rule.service, &pair.0.rule.route));
        }

        thin.retain(|route| !routes.contains(route));
        scope.routes = routes.len() as u32;
        scope.thin_routes = thin.len() as u32;
        if self.frame.is_due {
            let route = |(service, route): &(&String, &String)| GuardRoute {
                service: (*service).clone(),
                route: (*route).clone(),
            };

            // Only requests that read the flag are watched after the completion.
            let of_audience: BTreeSet<_> = checks
                .iter()
                .filter(|(series, _)| series.of_audience)
                .map(|(series, _)| (&series.rule.service, &series.rule.route))
                .collect();
            scope.unjudged_routes = thin.intersection(&of_audience).map(route).collect();
        }

        scope.thin_route_names = thin
            .into_iter()
            .take(MAX_NAMED)
            .map(|(_, route)| route.clone())
            .collect();

        for (coverage, rule) in inputs
            .coverage
            .iter()
            .filter_map(|coverage| Some((coverage, coverage.rule.as_ref()?)))
        {
            let is_by_route = self.mixed_metric.as_ref() == Some(&rule.metric);
            let mut rule_checks = checks.iter().filter(|(series, _)| {
                let is_same = series.rule.route == rule.route
                    && crate::report::names::rule(&series.rule) == crate::report::names::rule(rule);
                let is_its_route = is_by_route
                    && series.rule.metric == rule.metric
                    && series.rule.statistic == rule.statistic;

                series.of_audience && (is_same || is_its_route)
            });

            let has_data = coverage.problem() == Problem::Unspecified;
            let is_covered = if rule.bound.is_some() {
                has_data
            } else {
                rule_checks.any(is_judged)
            };

            scope.lacks_earlier_days |= is_covered
                && rule.bound.is_none()
                && is_mean(rule)
                && self.record.usual_bursts.is_empty();

            if is_covered {
                &mut scope.judged
            } else {
                &mut scope.unjudged
            }
            .push(rule.clone());
        }

        scope
    }
}
