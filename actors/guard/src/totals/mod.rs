//! A rollout's second comparison: totals against a baseline that is frozen at its start.
//!
//! A variant that overloads something shared harms control too, and at 100% there is no control. So the totals of the flag's
//! services, of its audience and of each route are also compared with their past. That is not randomized, so it never
//! rolls back: it keeps the rollout at its stage, or steps it back.

mod bursts;
mod day;
mod mix;
mod reference;
mod series;
mod tally;

use std::collections::BTreeSet;

use featureops_proto::unix_ms;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::rollout_baseline::Day;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GuardEvidence, GuardInputs, GuardRule, GuardScope, RolloutBaseline, RolloutCourse, TotalsCheck,
};

use self::series::{Frame, HOUR, Series};
use self::tally::{Periods, Tally, add_variant};
use crate::measure::{ALL_TRAFFIC, quantile_of};
use crate::observed::{NO_CONTROL, Observed};
use crate::periods::{GRACE_PERIODS, HORIZON, PAST_PERIODS};
use crate::query;
use crate::situation::Situation;
use crate::suggest::is_kept_by_service;
use crate::traffic::Traffic;

const ALL: u32 = 10_000;
/// The record is written once it lacks this many periods.
const STORED_PERIODS: i64 = 10;
/// Bound the record.
const MAX_SERIES: usize = 800;
const MAX_SERVICES: usize = 32;
/// Up to this share, totals may still complete a thin baseline.
const SMALL_SHARE: u32 = 2_500;
/// The events from which a stage has judged a series, and a quantile.
const JUDGED_EVENTS: (f64, f64) = (200.0, 2_000.0);
/// The events that show whether an outage explains a crossed limit.
const WITNESS_EVENTS: f64 = 50.0;
const MAX_NAMED: usize = 5;

/// The totals over all traffic. A rule with a service asks for that service's.
pub trait Source {
    /// The events from a period on.
    fn recent(&self, rule: &GuardRule, first: i64) -> Traffic;
    /// A mean's earlier days: the middle of each span of time, its number of events, and their sum.
    fn earlier(&self, rule: &GuardRule) -> Vec<(i64, f64, f64)>;
}

pub struct Comparison<'a> {
    situation: &'a Situation,
    variant: String,
    /// The present share.
    basis_points: u32,
    course: RolloutCourse,
    record: RolloutBaseline,
    frame: Frame,
    series: Vec<Series>,
    has_news: bool,
}

fn is_mean(rule: &GuardRule) -> bool {
    rule.statistic != "rate" && !rule.metric.ends_with(".error") && rule.filters.is_empty()
}

fn day_key(rule: &GuardRule) -> String {
    format!("{} {}", rule.metric, rule.service)
}

impl<'a> Comparison<'a> {
    /// `None` unless the flag has a rollout with a course. `stored` gives its record.
    pub fn new(
        inputs: &GuardInputs,
        situation: &'a Situation,
        stored: impl FnOnce() -> Option<RolloutBaseline>,
    ) -> Option<Self> {
        let stage = inputs.stage.as_ref()?;
        let (course, period_ms) = (stage.course.clone()?, situation.period_ms.max(1));
        let new = RolloutBaseline { since_ms: course.baseline_ms, period_ms, ..RolloutBaseline::default() };
        let mut record =
            stored().filter(|own| (own.since_ms, own.period_ms) == (new.since_ms, period_ms)).unwrap_or(new);
        let has_news = std::mem::replace(&mut record.stage, situation.grown) != situation.grown;
        if has_news {
            record.series.values_mut().for_each(|own| own.stage = None);
        }
        let is_stepped_back = course.breach.is_some();
        let frame = Frame {
            period_ms,
            start: course.baseline_ms / period_ms,
            first: if is_stepped_back { course.step_back_ms } else { course.totals_ms } / period_ms + 1,
            last: situation.last,
            stage: situation.grown,
            settled: (situation.last - HORIZON).max(record.until),
            longest: if is_stepped_back { HORIZON } else { HOUR },
            is_due: stage.next_basis_points == 0 && stage.due_ms <= inputs.log_time_ms,
            may_be_outage: course.breach.as_ref().is_some_and(|own| !own.of_audience),
        };
        let (variant, basis_points) = (stage.variant.clone(), stage.basis_points);
        Some(Self { situation, variant, basis_points, course, record, frame, series: Vec::new(), has_news })
    }

    fn share(&self, period: i64) -> u32 {
        if period > self.frame.last {
            return self.basis_points;
        }
        self.situation.staged.range(..=period).next_back().map_or(0, |(_, share)| *share)
    }

    /// Whether no breach is known of a period.
    fn is_calm(&self, period: i64) -> bool {
        period < self.frame.start || (self.course.breach.is_none() && period >= self.frame.first)
    }

    /// Takes the audience's events under a guardrail, or under one of its routes.
    pub fn add(&mut self, Observed { rule, split, other, .. }: &Observed) {
        let services = &mut self.record.services;
        if !rule.service.is_empty() && services.len() < MAX_SERVICES && !services.contains(&rule.service) {
            services.push(rule.service.clone());
            services.sort();
            self.has_news = true;
        }
        let is_count = rule.route.is_empty() && split.measured.is_count() && other.measured.is_count();
        if rule.bound.is_some() || is_count {
            return;
        }
        // Other rules may serve the variant too. Their users cannot be told from the audience at 100%, so they always count.
        let (mut unharmed, last) = (Periods::new(), self.frame.last);
        add_variant(&mut unharmed, split, self.situation.control(), |period| period <= last);
        let (mut periods, mut exposed) = (unharmed.clone(), Periods::new());
        for traffic in [split, other] {
            add_variant(&mut periods, traffic, &self.variant, |period| period <= last);
            if quantile_of(rule).is_none() {
                add_variant(&mut exposed, traffic, &self.variant, |period| period <= last);
            }
        }
        let is_split = |period: i64| (period - 1..=period + 1).all(|own| self.share(own) < ALL);
        add_variant(&mut unharmed, other, &self.variant, |period| period <= last && is_split(period));
        unharmed.retain(|period, _| self.is_calm(*period));
        self.series.push(Series {
            rule: rule.clone(),
            of_audience: true,
            periods,
            unharmed,
            exposed: Some(exposed),
        });
    }

    fn add_all_traffic(&mut self, rule: GuardRule, source: &impl Source) {
        let mut series = Series {
            rule,
            of_audience: false,
            periods: Periods::new(),
            unharmed: Periods::new(),
            exposed: None,
        };
        let Frame { start, last, .. } = self.frame;
        let is_known = self
            .record
            .series
            .get(&series.key())
            .and_then(|own| own.usual.as_ref())
            .is_some_and(|own| own.events > 0.0);
        let first = (last - HOUR - PAST_PERIODS).min(if is_known { i64::MAX } else { start - HOUR });
        let traffic = source.recent(&series.rule, first);
        if traffic.measured.is_count() && traffic.has_events(i64::MIN) {
            return;
        }
        add_variant(&mut series.periods, &traffic, ALL_TRAFFIC, |period| period <= last);
        let is_unharmed =
            |period: i64| period < start || (self.is_calm(period) && self.share(period) <= SMALL_SHARE);
        add_variant(&mut series.unharmed, &traffic, ALL_TRAFFIC, is_unharmed);
        if is_mean(&series.rule) && !self.record.days.contains_key(&day_key(&series.rule)) {
            let day = day::usual(&source.earlier(&series.rule), self.course.baseline_ms);
            self.record.days.insert(day_key(&series.rule), day);
            self.has_news = true;
        }
        self.series.push(series);
    }

    /// The earlier days of a series, or else those of the same metric in some service.
    fn day(&self, rule: &GuardRule) -> Option<&Day> {
        let key = day_key(rule);
        let mut related = self.record.days.range(key.clone()..).take_while(|(own, _)| own.starts_with(&key));
        let own = if rule.service.is_empty() {
            related.next().map(|(_, day)| day)
        } else {
            self.record.days.get(&key)
        };
        own.filter(|day| is_mean(rule) && !day.means.is_empty())
    }

    /// For a route's errors, the failure rate of the whole audience before the rollout.
    fn usual_failures(&self, rule: &GuardRule) -> Option<f64> {
        let whole = GuardRule { service: String::new(), route: String::new(), ..rule.clone() };
        let whole = self.series.iter().find(|own| own.of_audience && own.rule == whole);
        let stored = whole.and_then(|own| self.record.series.get(&own.key()));
        crate::course::reads_route_errors(rule)
            .then(|| Tally::load(stored.and_then(|own| own.usual.as_ref())).mean())
    }

    fn check(&self, series: &Series) -> Option<TotalsCheck> {
        let (rule, frame, stored) = (&series.rule, &self.frame, self.record.series.get(&series.key())?);
        let mut check = series.check(stored, self.day(rule), frame);
        if check.outcome() == Outcome::Unspecified {
            check = self
                .usual_failures(rule)
                .and_then(|usual| series.check_new(stored, usual, frame))
                .unwrap_or(check);
        }
        let is_same = |breach: &&TotalsCheck| {
            breach.of_audience == series.of_audience
                && breach.reading.iter().any(|own| own.rule.as_ref() == Some(rule))
        };
        if let Some(again) =
            self.course.breach.as_ref().filter(is_same).map(|breach| series.recheck(breach, frame))
        {
            check = if again.outcome >= check.outcome { again } else { check };
        }
        let expected_from = match series.of_audience {
            true => (self.share(i64::MAX) == ALL).then_some(frame.stage + 1),
            false => Some(frame.first),
        };
        let is_expected = rule.route.is_empty()
            && rule.on_missing() != OnMissing::Ignore
            && check.outcome() <= Outcome::Normal;
        if expected_from.is_some_and(|first| is_expected && series.is_silent(stored, first, frame.last)) {
            check.set_outcome(Outcome::Silent);
        }
        let onset = check
            .reading
            .as_ref()
            .and_then(|own| own.onset_time)
            .map(|time| unix_ms(&time) / frame.period_ms);
        check.basis_points = self.share(onset.map_or(i64::MAX, |onset| onset.midpoint(frame.last)));
        Some(check)
    }

    /// Whether the totals from a period on show that nobody else is failing. `None` if no guardrail has totals.
    fn excludes_outage(&self, onset: i64) -> Option<bool> {
        let frame = Frame { first: self.frame.start + 1, longest: HORIZON, is_due: false, ..self.frame };
        let all = self.series.iter().filter(|own| !own.of_audience).filter_map(|own| {
            let check = own.check(self.record.series.get(&own.key())?, self.day(&own.rule), &frame);
            let events = Tally::pooled(own.periods.range(onset..).map(|(_, own)| own)).events;
            (check.outcome() != Outcome::Unspecified).then_some((check.outcome(), events))
        });
        let (worst, events) = all.reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))?;
        Some(worst == Outcome::Normal && events >= WITNESS_EVENTS)
    }

    /// A limit without a control rolls back only soon after a step, and while no outage could explain it. Otherwise it
    /// counts like totals.
    fn attribute_limits(&self, inputs: &mut GuardInputs) {
        for series in inputs.series.iter_mut().filter(|own| own.evidence() == GuardEvidence::Limit) {
            let is_crossed = series.periods.iter().rev().take(2).any(|row| row.harm > 1.0);
            if is_crossed && (series.variant == ALL_TRAFFIC || self.share(i64::MAX) == ALL) {
                let onset = query::onset(series, inputs.version).unwrap_or(self.frame.last - GRACE_PERIODS);
                series.shared_breach |=
                    series.caveat == NO_CONTROL || self.excludes_outage(onset) == Some(false);
            }
        }
    }

    /// Leaves a mean without user ids to the gate and the totals while the variant's users explain its difference from control.
    fn excuse_user_mix(&self, inputs: &mut GuardInputs) {
        let is_plain_mean =
            |own: &&Series| own.of_audience && is_mean(&own.rule) && quantile_of(&own.rule).is_none();
        for audience in self.series.iter().filter(is_plain_mean) {
            let usual =
                Tally::load(self.record.series.get(&audience.key()).and_then(|own| own.usual.as_ref()));
            for series in inputs.series.iter_mut().filter(|own| {
                own.evidence() == GuardEvidence::Split && own.rule.as_ref() == Some(&audience.rule)
            }) {
                series.gross_only |= mix::explains(series, &usual, self.frame.stage);
            }
        }
    }

    fn scope(&self, inputs: &GuardInputs, checks: &[(&Series, TotalsCheck)]) -> GuardScope {
        let mut scope = GuardScope { services: self.record.services.clone(), ..GuardScope::default() };
        let is_judged = |(series, check): &(&Series, TotalsCheck)| {
            let needed = if quantile_of(&series.rule).is_some() { JUDGED_EVENTS.1 } else { JUDGED_EVENTS.0 };
            let events = self
                .record
                .series
                .get(&series.key())
                .map_or(0.0, |own| series.of_stage(own, &self.frame).events);
            check.outcome() != Outcome::Unspecified && events >= needed
        };
        let (mut routes, mut thin) = (BTreeSet::new(), BTreeSet::new());
        for pair in checks.iter().filter(|(own, _)| !own.rule.route.is_empty()) {
            if is_judged(pair) { &mut routes } else { &mut thin }
                .insert((&pair.0.rule.service, &pair.0.rule.route));
        }
        thin.retain(|own| !routes.contains(own));
        (scope.routes, scope.thin_routes) = (routes.len() as u32, thin.len() as u32);
        scope.thin_route_names = thin.into_iter().take(MAX_NAMED).map(|(_, route)| route.clone()).collect();
        for (coverage, rule) in inputs.coverage.iter().filter_map(|own| Some((own, own.rule.as_ref()?))) {
            let mut own = checks.iter().filter(|(own, _)| {
                own.of_audience && crate::names::rule(&own.rule) == crate::names::rule(rule)
            });
            let has_data = coverage.problem() == Problem::Unspecified;
            let is_covered = if rule.bound.is_some() { has_data } else { own.any(is_judged) };
            scope.lacks_earlier_days |=
                is_covered && rule.bound.is_none() && is_mean(rule) && self.day(rule).is_none();
            if is_covered { &mut scope.judged } else { &mut scope.unjudged }.push(rule.clone());
        }
        scope
    }

    /// Adds the checks to the inputs, which must have the coverage of all `rules`. Returns the record to store, if one is due.
    pub fn finish(
        mut self,
        inputs: &mut GuardInputs,
        rules: &[GuardRule],
        source: &impl Source,
    ) -> Option<RolloutBaseline> {
        for rule in rules.iter().filter(|rule| rule.bound.is_none()) {
            let services =
                Vec::from_iter(self.record.services.iter().filter(|_| is_kept_by_service(rule)).cloned());
            for service in if services.is_empty() { vec![String::new()] } else { services } {
                self.add_all_traffic(GuardRule { service, ..rule.clone() }, source);
            }
        }
        let until = std::mem::replace(&mut self.record.until, self.frame.settled);
        self.series.sort_by_key(|own| !own.rule.route.is_empty());
        for series in &self.series {
            let (key, has_room) = (series.key(), self.record.series.len() < MAX_SERIES);
            let is_new = !self.record.series.contains_key(&key);
            if has_room || !is_new {
                series.settle(
                    self.record.series.entry(key).or_default(),
                    &self.frame,
                    if is_new { i64::MIN } else { until },
                );
                self.has_news |= is_new && !series.of_audience;
            }
        }
        let checks: Vec<_> = self.series.iter().filter_map(|own| Some((own, self.check(own)?))).collect();
        inputs.scope = Some(self.scope(inputs, &checks));
        inputs.totals_checks =
            checks.into_iter().map(|(_, check)| check).filter(|own| own.outcome != 0).collect();
        let urgency = |own: &TotalsCheck| {
            if own.outcome() == Outcome::Silent { Outcome::Doubtful } else { own.outcome() }
        };
        inputs.totals_checks.sort_by_key(|own| (std::cmp::Reverse(urgency(own)), own.of_audience));
        self.attribute_limits(inputs);
        self.excuse_user_mix(inputs);
        (self.has_news || self.frame.settled - until >= STORED_PERIODS).then_some(self.record)
    }
}
