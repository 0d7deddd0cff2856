//! The day after a rollout: the routes that had too few requests to be judged are compared with the rollout's baseline.

use std::ops::RangeInclusive;

use featureops_proto::timestamp;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{GuardEvidence, GuardReading, GuardRule, Rollout, RolloutBaseline, TotalsCheck};

use super::reference::Reference;
use super::series::{BREACH_Z, GROSS, GROSS_RATE_INCREASE, is_breach, key, may_be_retries};
use super::tally::{self, Periods, Tally};
use super::usual_bursts;
use crate::course::{is_broken, reads_route_errors};
use crate::observed::Observed;

/// The spans of last periods that are tested. Sums by route are kept for little longer.
pub const WINDOW_PERIODS: [i64; 3] = [15, 60, 360];

fn reference(record: &RolloutBaseline, rule: &GuardRule) -> Option<Reference> {
    let baseline = |rule: &GuardRule| {
        Tally::load(record.series.get(&key(rule, true)).and_then(|series| series.usual.as_ref()))
    };
    let of_route = Reference::new(rule, baseline(rule), GROSS);
    let reference = if reads_route_errors(rule) {
        // A rare route's own baseline has too few failures, unless it is known to fail more often than the others.
        let whole = baseline(&GuardRule { service: String::new(), route: String::new(), ..rule.clone() });
        let failing = of_route.filter(|route| route.expected > whole.mean() + GROSS_RATE_INCREASE / 2.0);
        let mut reference = failing.or_else(|| Reference::new(rule, whole, GROSS))?;
        reference.limit = reference.limit.max(reference.expected + GROSS_RATE_INCREASE);
        reference
    } else {
        of_route?
    };
    Some(reference.tolerating(rule, usual_bursts(record, rule, true).map(|usual| usual.level)))
}

/// Gross harm to a route in some last periods.
fn check(
    record: &RolloutBaseline,
    rule: &GuardRule,
    periods: &Periods,
    span: &RangeInclusive<i64>,
    period_ms: i64,
) -> Option<TotalsCheck> {
    let reference = reference(record, rule)?;
    let from = *periods.range(span.clone()).next()?.0;
    let now = tally::during(periods, span.clone());
    let reading = GuardReading {
        rule: Some(rule.clone()),
        value: now.value(rule),
        expected: reference.expected,
        events: now.events,
        onset_time: Some(timestamp(from * period_ms)),
        evidence: GuardEvidence::Totals.into(),
        reference: "the rollout's users".to_owned(),
        ..GuardReading::default()
    };
    // A job may do all its work within a period or two.
    let is_harmed = reference.clarity(rule, &now, BREACH_Z, 1.0) > 1.0
        && (is_broken(&reading) || is_breach(rule, periods, &reference, span.clone()));
    is_harmed.then(|| TotalsCheck {
        reading: Some(reading),
        outcome: Outcome::Breached.into(),
        limit: reference.limit,
        of_audience: true,
        ..TotalsCheck::default()
    })
}

/// The unjudged routes with gross harm under one guardrail. A span in which a judged route is harmed too may be an outage.
#[must_use]
pub fn harmed_routes(
    rollout: &Rollout,
    record: &RolloutBaseline,
    routes: &[Observed],
    last: i64,
    period_ms: i64,
) -> Vec<TotalsCheck> {
    let mut all_routes = Periods::new();
    let mut by_route = Vec::new();
    for Observed { rule, split, other, .. } in routes {
        let mut periods = tally::of_variant(other, &rollout.variant, last);
        tally::merge(&mut periods, &tally::of_variant(split, &rollout.variant, last), |_| true);
        tally::merge(&mut all_routes, &periods, |_| true);
        by_route.push((rule, periods));
    }
    let is_unjudged = |rule: &GuardRule| {
        let mut unjudged = rollout.course.iter().flat_map(|course| &course.unjudged_routes);
        let is_new = !record.series.contains_key(&key(rule, true));
        is_new || unjudged.any(|route| route.service == rule.service && route.route == rule.route)
    };
    let harmed_in = |window: i64| {
        let span = last - window + 1..=last;
        let harmed: Vec<TotalsCheck> = by_route
            .iter()
            .filter_map(|(rule, periods)| check(record, rule, periods, &span, period_ms))
            .filter(|check| {
                !check.reading.iter().any(|reading| may_be_retries(reading, &all_routes, period_ms))
            })
            .collect();
        let is_isolated =
            harmed.iter().flat_map(|check| &check.reading).flat_map(|reading| &reading.rule).all(is_unjudged);
        (is_isolated && !harmed.is_empty()).then_some(harmed)
    };
    WINDOW_PERIODS.into_iter().find_map(harmed_in).unwrap_or_default()
}
