//! The day after a rollout: the routes that had too few requests to be judged are compared with the rollout's baseline.

use std::ops::RangeInclusive;

use featureops_proto::timestamp;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GuardEvidence, GuardReading, GuardRule, Rollout, RolloutBaseline, TotalsCheck,
};

use super::reference::Reference;
use super::series::{
    BREACH_Z, GROSS, GROSS_RATE_INCREASE, failures_together, is_breach, key, may_be_retries,
};
use super::tally::{self, Periods, Tally};
use super::{HOUR, is_mean, usual_bursts};
use crate::actions::course::{is_broken, reads_route_errors};
use crate::checks::exact::excess_of_share;
use crate::data::observed::Observed;
use crate::data::periods::{GRACE_PERIODS, HORIZON};

/// The spans of last periods that are tested. Sums by route are kept for little longer.
pub const WINDOW_PERIODS: [i64; 3] = [15, 60, 360];

/// The day's sums count from this far above the usual failure rate, because harm in bursts is diluted in them.
const DAY_RATE_INCREASE: f64 = 0.015;
/// The share of a period's requests that may count as failures in those sums, so that no single blip fills them.
const MAX_COUNTED_FAILURE_RATE: f64 = 0.25;
/// Routes differ, so a smaller rise must also stand out from the route's own thin baseline by this many standard errors.
const OWN_BASELINE_Z: f64 = 1.0;
/// The standard errors by which the day's sums must be raised.
const DAY_Z: f64 = 3.3;
/// From these standard errors on, a route is known to fail more often than the others.
const FAILING_ROUTE_Z: f64 = 2.0;

fn baseline(record: &RolloutBaseline, rule: &GuardRule) -> Tally {
    Tally::load(
        record
            .series
            .get(&key(rule, true))
            .and_then(|series| series.usual.as_ref()),
    )
}

/// A failure rate must have risen by at least `increase`.
fn reference(record: &RolloutBaseline, rule: &GuardRule, increase: f64) -> Option<Reference> {
    let baseline = |rule: &GuardRule| baseline(record, rule);
    let of_route = Reference::new(rule, baseline(rule), GROSS);
    if is_failure_rate(rule) {
        // A rare route's own baseline has too few failures, unless it is known to fail more often than the others.
        let whole = baseline(&GuardRule {
            service: String::new(),
            route: String::new(),
            ..rule.clone()
        });

        let route = baseline(rule);
        let is_higher = excess_of_share((route.events, route.mean()), (whole.events, whole.mean()))
            > FAILING_ROUTE_Z;
        let failing = if is_higher { of_route } else { None };
        let mut reference = failing.or_else(|| Reference::new(rule, whole, GROSS))?;
        reference.limit = reference
            .limit
            .max(reference.expected + increase)
            .max(route.mean() + increase);

        Some(reference)
    } else {
        of_route
    }
}

fn is_failure_rate(rule: &GuardRule) -> bool {
    !is_mean(rule) && !rule.higher_is_better()
}

/// The variant's requests on one route, under one guardrail.
struct Route<'a> {
    rule: &'a GuardRule,
    periods: Periods,
    period_ms: i64,
}

impl Route<'_> {
    fn breach(&self, now: &Tally, reference: &Reference, onset: i64) -> TotalsCheck {
        let reading = GuardReading {
            rule: Some(self.rule.clone()),
            value: now.value(self.rule),
            expected: reference.expected,
            events: now.events,
            onset_time: Some(timestamp(onset * self.period_ms)),
            evidence: GuardEvidence::Totals.into(),
            reference: "the rollout's users".to_owned(),
            ..GuardReading::default()
        };
        TotalsCheck {
            reading: Some(reading),
            outcome: Outcome::Breached.into(),
            limit: reference.limit,
            of_audience: true,
            ..TotalsCheck::default()
        }
    }

    /// Gross harm in some last periods.
    fn check_span(
        &self,
        record: &RolloutBaseline,
        span: RangeInclusive<i64>,
    ) -> Option<TotalsCheck> {
        let reference = reference(record, self.rule, GROSS_RATE_INCREASE)?;
        if self.rule.hold_only {
            return None;
        }
        let reference = reference.tolerating(
            self.rule,
            usual_bursts(record, self.rule, true).map(|usual| usual.level),
        );

        let now = tally::during(&self.periods, span.clone());
        let check = self.breach(
            &now,
            &reference,
            *self.periods.range(span.clone()).next()?.0,
        );

        // A job may do all its work within a period or two.
        let is_harmed = reference.clarity(self.rule, &now, BREACH_Z, 1.0) > 1.0
            && (check.reading.iter().any(is_broken)
                || is_breach(self.rule, &self.periods, &reference, span));
        is_harmed.then_some(check)
    }

    /// Adds a span's failures to the day's sum, apart from the periods in which the other routes fail too.
    fn add_failures(
        &self,
        sum: &mut Tally,
        span: RangeInclusive<i64>,
        all_routes: &Periods,
        usual: f64,
    ) {
        let failures = |tally: &Tally| tally.events * tally.mean();
        for (period, tally) in self
            .periods
            .iter()
            .filter(|(period, _)| span.contains(period))
        {
            let nearby = period - GRACE_PERIODS..=period + GRACE_PERIODS;
            let all = tally::during(all_routes, nearby.clone());
            let route = tally::during(&self.periods, nearby);
            if failures(&all) - failures(&route)
                <= 1.0 + (usual + GROSS_RATE_INCREASE) * (all.events - route.events)
            {
                let counted =
                    failures(tally).min((MAX_COUNTED_FAILURE_RATE * tally.events).max(1.0));
                sum.add(&Tally::of_failures(tally.events, counted));
            }
        }
    }

    /// A failure rate that has been raised since the full share was reached. Extends the record's sum up to `settled`.
    fn check_day(
        &self,
        record: &mut RolloutBaseline,
        all_routes: &Periods,
        settled: i64,
    ) -> Option<TotalsCheck> {
        let reference = reference(record, self.rule, DAY_RATE_INCREASE)?;
        if !is_failure_rate(self.rule) {
            return None;
        }

        let stored = record.series.get_mut(&key(self.rule, true))?;
        let mut day = Tally::load(stored.stage.as_ref());
        self.add_failures(
            &mut day,
            record.until + 1..=settled,
            all_routes,
            reference.expected,
        );

        stored.stage = Some(day.stored());

        let before = baseline(record, self.rule);
        let is_gross =
            reads_route_errors(self.rule) && day.mean() > reference.expected + GROSS_RATE_INCREASE;
        let has_risen = before.events > 0.0
            && excess_of_share((day.events, day.mean()), (before.events, before.mean()))
                > OWN_BASELINE_Z;
        let is_clear = reference.clarity(
            self.rule,
            &day,
            DAY_Z,
            failures_together(self.rule, all_routes),
        ) > 1.0;

        (is_clear && (is_gross || has_risen))
            .then(|| self.breach(&day, &reference, record.stage + 1))
    }
}

/// The unjudged routes with harm under one guardrail. A span in which a judged route is harmed too may be an outage.
fn harmed_routes(
    rollout: &Rollout,
    record: &mut RolloutBaseline,
    observed: &[Observed],
    last: i64,
    period_ms: i64,
) -> Vec<TotalsCheck> {
    let mut all_routes = Periods::new();
    let mut routes = Vec::new();
    for Observed {
        rule, split, other, ..
    } in observed
    {
        let mut periods = tally::of_variant(other, &rollout.variant, last);
        tally::merge(
            &mut periods,
            &tally::of_variant(split, &rollout.variant, last),
            |_| true,
        );

        tally::merge(&mut all_routes, &periods, |_| true);
        routes.push(Route {
            rule,
            periods,
            period_ms,
        });
    }

    let of_day = routes
        .iter()
        .filter_map(|route| route.check_day(record, &all_routes, last - HORIZON))
        .collect();

    let is_unjudged = |rule: &GuardRule| {
        let mut unjudged = rollout
            .course
            .iter()
            .flat_map(|course| &course.unjudged_routes);

        let is_new = !record.series.contains_key(&key(rule, true));
        is_new || unjudged.any(|route| route.service == rule.service && route.route == rule.route)
    };

    let harmed_in = |window: i64| {
        routes
            .iter()
            .filter_map(|route| route.check_span(record, last - window + 1..=last))
            .filter(|check| {
                !check
                    .reading
                    .iter()
                    .any(|reading| may_be_retries(reading, &all_routes, period_ms))
            })
            .collect()
    };

    let is_isolated = |harmed: &Vec<TotalsCheck>| {
        let mut rules = harmed
            .iter()
            .flat_map(|check| &check.reading)
            .flat_map(|reading| &reading.rule);

        !harmed.is_empty() && rules.all(is_unjudged)
    };

    WINDOW_PERIODS
        .into_iter()
        .map(harmed_in)
        .chain([of_day])
        .find(is_isolated)
        .unwrap_or_default()
}

/// Checks the routes of each guardrail. Returns the harmed ones, and the record with the day's sums if it is due to be stored.
#[must_use]
pub fn check(
    rollout: &Rollout,
    mut record: RolloutBaseline,
    guardrails: impl Iterator<Item = Vec<Observed>>,
    last: i64,
    period_ms: i64,
) -> (Vec<TotalsCheck>, Option<RolloutBaseline>) {
    let harmed = guardrails
        .flat_map(|routes| harmed_routes(rollout, &mut record, &routes, last, period_ms))
        .collect();
    let until = last - HORIZON;
    (
        harmed,
        (until - record.until >= HOUR).then_some(RolloutBaseline { until, ..record }),
    )
}
