//! A rollout's second comparison: totals against a baseline that is frozen at its start.
//!
//! A variant that overloads something shared harms control too, and at 100% there is no control. So the totals of the flag's
//! services, of its audience and of each route are also compared with their past. That is not randomized, so it never
//! rolls back: it keeps the rollout at its stage, or steps it back.

mod bursts;
mod control;
pub mod day_after;
mod excuses;
mod mix;
mod reference;
mod routes;
mod scope;
mod series;
mod tally;
mod usual;
mod vanished;

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::unix_ms;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::{self, OnMissing};
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GuardCoverage, GuardEvidence, GuardInputs, GuardReading, GuardRule, RolloutBaseline,
    RolloutCourse, TotalsCheck,
};

use self::control::Split;
use self::series::{Frame, Series, failures_together, key, may_be_retries};
use self::tally::{Periods, Tally, merge, of_variant};
use self::usual::{History, Usual};
use self::vanished::{Arm, Volumes};
use crate::checks::query;
use crate::checks::situation::Situation;
use crate::data::measure::{ALL_TRAFFIC, quantile_of};
use crate::data::observed::{NO_CONTROL, Observed};
use crate::data::periods::{GRACE_PERIODS, HORIZON, PAST_PERIODS};
use crate::data::traffic::Traffic;
use crate::report::suggest::{REFUSALS, is_kept_by_service};

const ALL_BASIS_POINTS: u32 = 10_000;
/// The record is written once it lacks this many periods.
const STORED_PERIODS: i64 = 10;
/// Bound the record.
const MAX_SERIES: usize = 800;
const MAX_SERVICES: usize = 32;
/// Services that read the flag may go beyond that, up to this number.
const MAX_SERVICES_WITH_READERS: usize = 96;
/// Up to this share, totals may still complete a thin baseline.
const SMALL_BASIS_POINTS: u32 = 2_500;
/// The events that show whether an outage explains a crossed limit.
const WITNESS_EVENTS: f64 = 50.0;
/// The periods of a baseline, and of the longest span that is tested.
const HOUR: i64 = 60;
/// A variant with fewer requests since just before a breach cannot have caused it.
const MIN_EXPOSED_REQUESTS: f64 = 20.0;
/// A series with this share of its service's requests moves the service's median.
const MOST_REQUESTS_SHARE: f64 = 0.75;
const MEDIAN: &str = "p50";
/// Before the last stage, only a gap in this many last periods delays a rollout.
const RECENT_GAP_PERIODS: i64 = 10;

/// The totals over all traffic. A rule with a service asks for that service's.
pub trait Source {
    /// The events from a period on.
    fn recent(&self, rule: &GuardRule, first: i64) -> Traffic;
    /// The events of earlier days by span of time, and a span's length in milliseconds. `None` if they are not kept.
    fn earlier(&self, rule: &GuardRule) -> Option<(Traffic, i64)>;
    /// The evaluations of the flag that gave a variant, from a period on.
    fn evaluations(&self, variant: &str, first: i64) -> BTreeMap<i64, f64>;

    /// The traces that read a variant and have no server span, from a period on.
    fn unfinished(&self, _variant: &str, _first: i64) -> BTreeMap<i64, f64> {
        BTreeMap::new()
    }

    /// All requests of each route of the rule's service, from a period on.
    /// The route `None` has the requests of those that had no room of their own.
    fn routes(&self, _rule: &GuardRule, _first: i64) -> Vec<(Option<String>, Traffic)> {
        Vec::new()
    }

    /// Whether the service reads the flag itself, as opposed to being called by one that does.
    fn reads_flag(&self, _service: &str) -> bool {
        false
    }

    /// The flag's services that send the rule's metric, if others send it too. `None` if all traffic stands for them.
    fn own_senders(&self, _rule: &GuardRule) -> Option<Vec<String>> {
        None
    }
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
    splits: Vec<Split>,
    /// The keys of the services' routes that are judged. Their other routes only tell the mix of requests.
    judged_routes: BTreeSet<String>,
    /// The services that read the flag, and have routes for which there was no room.
    services_over_limit: BTreeSet<String>,
    /// Those of them whose routes without room still get requests.
    services_over_limit_now: BTreeSet<String>,
    /// The metric whose values over all routes cannot be compared with their past, because the variant has other routes.
    mixed_metric: Option<String>,
    /// The first guardrail that reads all requests, with those of the variant and of control.
    requests: Option<(GuardRule, Arm, Arm)>,
    is_last_stage: bool,
    has_news: bool,
}

fn is_mean(rule: &GuardRule) -> bool {
    rule.statistic != "rate" && !rule.metric.ends_with(".error") && rule.filters.is_empty()
}

fn is_tail(rule: &GuardRule) -> bool {
    quantile_of(rule).is_some_and(|quantile| quantile > 0.5) && !rule.higher_is_better()
}

/// The usual bursts of a series. An audience takes those of its burstiest service, and a route those of its own.
fn usual_bursts(record: &RolloutBaseline, rule: &GuardRule, of_audience: bool) -> Option<Usual> {
    if (!of_audience && rule.route.is_empty()) || record.usual_bursts.is_empty() {
        return Usual::load(record, &key(rule, false));
    }
    let baseline =
        |key: &str| Some(Tally::load(record.series.get(key)?.usual.as_ref()).value(rule));
    let own_baseline = baseline(&key(rule, of_audience))?;
    let of_service = |service: &String| {
        let key = key(
            &GuardRule {
                service: service.clone(),
                route: String::new(),
                ..rule.clone()
            },
            false,
        );

        Usual::load(record, &key)?.scaled(!is_mean(rule), baseline(&key)?, own_baseline)
    };

    let covered_services = if rule.service.is_empty() {
        record.services.as_slice()
    } else {
        &[]
    };
    covered_services
        .iter()
        .chain([&rule.service])
        .filter_map(of_service)
        .max_by(|a, b| a.level.total_cmp(&b.level))
}

impl<'a> Comparison<'a> {
    /// `None` unless the flag has a rollout with a course. `stored` gives its record.
    pub fn new(
        inputs: &GuardInputs,
        situation: &'a Situation,
        stored: impl FnOnce() -> Option<RolloutBaseline>,
    ) -> Option<Self> {
        let stage = inputs.stage.as_ref()?;
        let course = stage.course.clone()?;
        let period_ms = situation.period_ms.max(1);
        let new = RolloutBaseline {
            since_ms: course.baseline_ms,
            period_ms,
            ..RolloutBaseline::default()
        };

        let mut record = stored()
            .filter(|baseline| (baseline.since_ms, baseline.period_ms) == (new.since_ms, period_ms))
            .unwrap_or(new);
        let has_news = std::mem::replace(&mut record.stage, situation.grown) != situation.grown;
        if has_news {
            record
                .series
                .values_mut()
                .for_each(|series| series.stage = None);
        }

        let is_stepped_back = course.breach.is_some();
        let frame = Frame {
            period_ms,
            start: course.baseline_ms / period_ms,
            first: if is_stepped_back {
                course.step_back_ms
            } else {
                course.totals_ms
            } / period_ms
                + 1,
            last: situation.last,
            stage: situation.grown,
            settled: (situation.last - HORIZON).max(record.until),
            longest: if is_stepped_back { HORIZON } else { HOUR },
            is_due: stage.next_basis_points == 0
                && stage.due_ms <= inputs.log_time_ms
                && !course.has_outside_cause,
            due: (stage.due_ms - 1) / period_ms,
            may_be_outage: course
                .breach
                .as_ref()
                .is_some_and(crate::actions::course::is_service_wide),
            routes: 1,
        };

        let variant = stage.variant.clone();
        let basis_points = stage.basis_points;
        Some(Self {
            situation,
            variant,
            basis_points,
            course,
            record,
            frame,
            series: Vec::new(),
            splits: Vec::new(),
            judged_routes: BTreeSet::new(),
            services_over_limit: BTreeSet::new(),
            services_over_limit_now: BTreeSet::new(),
            mixed_metric: None,
            requests: None,
            is_last_stage: stage.next_basis_points == 0,
            has_news,
        })
    }

    fn share(&self, period: i64) -> u32 {
        if period > self.frame.last {
            return self.basis_points;
        }
        self.situation
            .staged
            .range(..=period)
            .next_back()
            .map_or(0, |(_, share)| *share)
    }

    /// Leaves a metric to the checks of single routes.
    pub fn judge_only_by_route(&mut self, metric: &str) {
        self.mixed_metric = Some(metric.to_owned());
    }

    /// Whether no breach is known of a period.
    fn is_calm(&self, period: i64) -> bool {
        period < self.frame.start || (self.course.breach.is_none() && period >= self.frame.first)
    }

    /// Whether the course began when the variant already had the whole audience, as it can after an upgrade.
    /// No control will fill the baseline then, so the variant's own earlier requests do.
    fn began_at_full_share(&self) -> bool {
        self.basis_points == ALL_BASIS_POINTS
            && self.course.reached_ms <= self.course.baseline_ms
            && self.course.control_ms == 0
    }

    /// Takes the audience's events under a guardrail, or under one of its routes.
    pub fn add(
        &mut self,
        Observed {
            rule, split, other, ..
        }: &Observed,
    ) {
        let services = &mut self.record.services;
        if !rule.service.is_empty()
            && services.len() < MAX_SERVICES
            && !services.contains(&rule.service)
        {
            services.push(rule.service.clone());
            services.sort();
            self.has_news = true;
        }

        let is_count =
            rule.route.is_empty() && split.measured.is_count() && other.measured.is_count();
        if rule.bound.is_some() || is_count {
            return;
        }

        // Other rules may serve the variant too. Their users cannot be told from the audience at 100%, so they always count.
        let last = self.frame.last;
        let control = of_variant(split, self.situation.control(), last);
        let by_split = of_variant(split, &self.variant, last);
        let by_rules = of_variant(other, &self.variant, last);
        let mut exposed = by_split.clone();
        merge(&mut exposed, &by_rules, |_| true);
        let reads_all_requests = rule.route.is_empty()
            && rule.source() == guard_rule::Source::Telemetry
            && (rule.filters.is_empty() && rule.error_statuses.is_empty());
        if reads_all_requests && self.requests.is_none() {
            let mut all_control = of_variant(other, self.situation.control(), last);
            merge(&mut all_control, &control, |_| true);
            let counts = |periods: &Periods| {
                periods
                    .iter()
                    .map(|(period, tally)| (*period, tally.events))
                    .collect()
            };

            let arm = |all, split| Arm {
                requests: counts(all),
                split_requests: counts(split),
                ..Arm::default()
            };

            self.requests = Some((
                rule.clone(),
                arm(&exposed, &by_split),
                arm(&all_control, &control),
            ));
        }

        let mut periods = control.clone();
        merge(&mut periods, &exposed, |_| true);
        if quantile_of(rule).is_none() {
            self.splits.push(Split {
                rule: rule.clone(),
                control: control.clone(),
                variant: by_split,
            });
        }

        let mut unharmed = control;
        merge(&mut unharmed, &by_rules, |period| {
            (period - 1..=period + 1).all(|near| self.share(near) < ALL_BASIS_POINTS)
        });
        if self.began_at_full_share() {
            merge(&mut unharmed, &exposed, |period| {
                period < self.frame.start && self.share(period) == ALL_BASIS_POINTS
            });
        }
        unharmed.retain(|period, _| self.is_calm(*period));
        let key = key(rule, true);
        let of_all_routes = self
            .whole_audience(rule)
            .map(|whole| whole.failures_together);
        self.series.push(Series {
            failures_together: of_all_routes.unwrap_or_else(|| failures_together(rule, &periods)),
            key,
            rule: rule.clone(),
            of_audience: true,
            periods,
            unharmed,
            exposed: Some(exposed),
        });
    }

    /// Notes the usual bursts of a series of all traffic, if it has earlier days.
    fn learn_history(&mut self, rule: &GuardRule, key: &str, source: &impl Source) -> Option<()> {
        let (traffic, span_ms) = source.earlier(rule)?;
        let start_ms = self.course.baseline_ms;
        let history = History::new(
            of_variant(&traffic, ALL_TRAFFIC, start_ms / span_ms - 1),
            span_ms,
            start_ms,
        )?;
        self.record.usual_drop = history
            .deepest_drop()
            .into_iter()
            .chain(self.record.usual_drop)
            .reduce(f64::min);
        history.usual(rule)?.store(&mut self.record, key);
        Some(())
    }

    fn add_all_traffic(&mut self, rule: GuardRule, source: &impl Source) {
        let Frame { start, last, .. } = self.frame;

        let key = key(&rule, false);
        let stored = self.record.series.get(&key);
        let has_baseline = stored
            .and_then(|stored| stored.usual.as_ref())
            .is_some_and(|usual| usual.events > 0.0);
        let first =
            (last - HOUR - PAST_PERIODS).min(if has_baseline { i64::MAX } else { start - HOUR });
        let traffic = source.recent(&rule, first);
        if (traffic.measured.is_count() && traffic.has_events(i64::MIN))
            || self.series.iter().any(|series| series.key == key)
        {
            return;
        }

        if stored.is_none() {
            self.learn_history(&rule, &key, source);
        }
        let periods = of_variant(&traffic, ALL_TRAFFIC, last);
        let mut unharmed = periods.clone();
        unharmed.retain(|&period, _| {
            period < start || (self.is_calm(period) && self.share(period) <= SMALL_BASIS_POINTS)
        });
        let failures_together = failures_together(&rule, &periods);
        self.series.push(Series {
            key,
            rule,
            of_audience: false,
            failures_together,
            periods,
            unharmed,
            exposed: None,
        });
    }

    fn usual(&self, series: &Series) -> Option<Usual> {
        usual_bursts(&self.record, &series.rule, series.of_audience)
    }

    /// Whether a series that is worse from a period on may step the rollout back, and not only delay it.
    ///
    /// The tail of a real service has bursts that no release caused, and they move its mean too. So a service's median speaks
    /// for any mean that covers most of its requests.
    fn may_step_back(&self, series: &Series, onset: i64) -> bool {
        let rule = &series.rule;
        let medians = self.series.iter().filter(|median| {
            (!median.of_audience
                && median.rule.statistic == MEDIAN
                && median.rule.metric == rule.metric)
                && (rule.service.is_empty() || rule.service == median.rule.service)
        });

        let under_medians: f64 = medians.map(|median| median.events_since(onset)).sum();
        let has_median = quantile_of(rule).is_none()
            && under_medians > 0.0
            && series.events_since(onset) > MOST_REQUESTS_SHARE * under_medians;
        let exposed_events = |exposed: &Periods| {
            exposed
                .range(onset - GRACE_PERIODS..)
                .map(|(_, tally)| tally.events)
                .sum::<f64>()
        };

        let is_exposed = self.basis_points == ALL_BASIS_POINTS
            || self.course.breach.is_some()
            || self
                .series
                .iter()
                .flat_map(|series| &series.exposed)
                .any(|exposed| exposed_events(exposed) >= MIN_EXPOSED_REQUESTS);

        // A median that lies between two kinds of requests jumps with their mix, and the mean does not.
        let is_mix = rule.statistic == MEDIAN && self.is_mean_normal(rule);
        is_exposed && !is_mix && !has_median && !is_tail(rule)
    }

    /// Whether the mean of a service's latency shows nothing unusual, whatever its usual bursts.
    fn is_mean_normal(&self, median: &GuardRule) -> bool {
        let is_its_mean = |series: &&Series| {
            series.is_service_wide()
                && quantile_of(&series.rule).is_none()
                && (&series.rule.service, &series.rule.metric) == (&median.service, &median.metric)
        };
        self.series.iter().filter(is_its_mean).any(|mean| {
            self.record.series.get(&mean.key).is_some_and(|stored| {
                mean.check(stored, None, &self.frame).outcome() == Outcome::Normal
            })
        })
    }

    /// Holds the rollout while its requests vanish.
    fn check_volumes(&mut self, inputs: &mut GuardInputs, source: &impl Source) {
        let Some((rule, mut variant, mut control)) = self.requests.take() else {
            return;
        };
        let situation = self.situation;
        let overruled = self.course.overruled_ms / self.frame.period_ms;
        let first = situation.expected_from.max(overruled) + 1;
        variant.evaluations = source.evaluations(&self.variant, situation.first - PAST_PERIODS);
        control.evaluations =
            source.evaluations(situation.control(), situation.first - PAST_PERIODS);
        variant.unfinished = source.unfinished(&self.variant, situation.first - PAST_PERIODS);
        control.unfinished = source.unfinished(situation.control(), situation.first - PAST_PERIODS);

        let volumes = Volumes {
            situation,
            name: &self.variant,
            variant,
            control,
            basis_points: self.basis_points,
            first,
            overruled,
        };

        let findings = |record: &RolloutBaseline| {
            (
                record.collapse_period,
                record.loss_period,
                record.evaluations > 0.0,
                record.control_traces > 0.0,
            )
        };

        let before = findings(&self.record);
        volumes.note_reference(&mut self.record);
        let collapse = volumes.collapse(&mut self.record);
        let loss = volumes.lost_requests(&mut self.record);
        let is_accepted = self
            .course
            .accepted_problems()
            .any(|problem| problem == Problem::Vanished);
        let unfinished = (!is_accepted)
            .then(|| volumes.unfinished_requests(&mut self.record))
            .flatten();
        self.has_news |= before != findings(&self.record);
        if let Some(detail) = loss.or(unfinished).or(collapse) {
            let problem = Problem::Vanished.into();
            inputs.coverage.insert(
                0,
                GuardCoverage {
                    rule: Some(rule),
                    problem,
                    detail,
                    ..GuardCoverage::default()
                },
            );
        }

        inputs
            .scope
            .iter_mut()
            .for_each(|scope| scope.lacks_evaluations = self.record.evaluations <= 0.0);
    }

    /// The audience's series over all routes, under the guardrail of one route.
    fn whole_audience(&self, rule: &GuardRule) -> Option<&Series> {
        let whole = GuardRule {
            service: String::new(),
            route: String::new(),
            ..rule.clone()
        };
        self.series
            .iter()
            .find(|series| series.of_audience && series.rule == whole)
    }

    /// For a route's errors, the failure rate of the whole audience before the rollout.
    fn usual_failures(&self, rule: &GuardRule) -> Option<f64> {
        let stored = self
            .whole_audience(rule)
            .and_then(|series| self.record.series.get(&series.key));
        crate::actions::course::reads_route_errors(rule).then(|| {
            Tally::load(stored.and_then(|stored_series| stored_series.usual.as_ref())).mean()
        })
    }

    fn check_against_past(&self, series: &Series, frame: &Frame) -> Option<TotalsCheck> {
        let rule = &series.rule;
        let stored = self.record.series.get(&series.key)?;
        let mut check = series.check(stored, self.usual(series), frame);
        if check.outcome() == Outcome::Unspecified {
            check = self
                .usual_failures(rule)
                .and_then(|usual| series.check_new(stored, usual, frame))
                .unwrap_or(check);
        }

        if check.outcome() == Outcome::Normal {
            check = series
                .recent_doubt(stored, self.usual(series), frame)
                .unwrap_or(check);
        }

        let is_excused = |reading: &&mut GuardReading| {
            reading.onset_time.is_some()
                && self
                    .whole_audience(rule)
                    .is_some_and(|whole| may_be_retries(reading, &whole.periods, frame.period_ms))
        };

        if let Some(reading) = check.reading.as_mut().filter(is_excused) {
            reading.onset_time = None;
            check.set_outcome(Outcome::Normal);
        }

        let is_same = |breach: &&TotalsCheck| {
            breach.of_audience == series.of_audience
                && breach
                    .reading
                    .iter()
                    .any(|reading| reading.rule.as_ref() == Some(rule))
        };

        if let Some(again) = self
            .course
            .breach
            .as_ref()
            .filter(is_same)
            .map(|breach| series.recheck(breach, frame))
        {
            check = if again.outcome >= check.outcome {
                again
            } else {
                check
            };
        }

        let expected_from = match series.of_audience {
            true => (self.share(i64::MAX) == ALL_BASIS_POINTS).then_some(frame.stage + 1),
            false if !self.is_last_stage => {
                Some(frame.first.max(frame.last - RECENT_GAP_PERIODS + 1))
            }
            false => Some(frame.first),
        };

        let is_expected = rule.route.is_empty()
            && rule.on_missing() != OnMissing::Ignore
            && check.outcome() <= Outcome::Normal;
        if expected_from
            .is_some_and(|first| is_expected && series.is_silent(stored, first, frame.last))
        {
            check.set_outcome(Outcome::Silent);
        }

        let onset = check
            .reading
            .as_ref()
            .and_then(|reading| reading.onset_time)
            .map(|time| unix_ms(&time) / frame.period_ms);

        if check.outcome() == Outcome::Breached
            && !onset.is_some_and(|onset| self.may_step_back(series, onset))
        {
            check.set_outcome(Outcome::Doubtful);
        }

        check.basis_points = self.share(onset.map_or(i64::MAX, |onset| onset.midpoint(frame.last)));
        Some(check)
    }

    /// Whether the totals from a period on show that nobody else is failing. `None` if no guardrail has totals.
    fn excludes_outage(&self, onset: i64) -> Option<bool> {
        let frame = Frame {
            first: self.frame.start + 1,
            longest: HORIZON,
            is_due: false,
            ..self.frame
        };

        let all = self
            .series
            .iter()
            .filter(|series| series.is_service_wide())
            .filter_map(|series| {
                let check = series.check(
                    self.record.series.get(&series.key)?,
                    self.usual(series),
                    &frame,
                );

                let events =
                    Tally::pooled(series.periods.range(onset..).map(|(_, tally)| tally)).events;
                (check.outcome() != Outcome::Unspecified).then_some((check.outcome(), events))
            });

        let (worst, events) = all.reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))?;
        Some(worst == Outcome::Normal && events >= WITNESS_EVENTS)
    }

    /// A limit without a control rolls back only soon after growth, and while no outage could explain it. Otherwise it
    /// counts like totals.
    fn attribute_limits(&self, inputs: &mut GuardInputs) {
        for series in inputs
            .series
            .iter_mut()
            .filter(|series| series.evidence() == GuardEvidence::Limit)
        {
            let is_crossed = series
                .periods
                .iter()
                .rev()
                .take(2)
                .any(|row| row.harm > 1.0);

            if is_crossed
                && (series.variant == ALL_TRAFFIC || self.share(i64::MAX) == ALL_BASIS_POINTS)
            {
                let onset = query::onset(series, self.frame.period_ms)
                    .unwrap_or(self.frame.last - GRACE_PERIODS);
                series.shared_breach |= series.caveat == NO_CONTROL
                    || self.course.breach.is_some()
                    || self.excludes_outage(onset) == Some(false);
            }
        }
    }

    /// Adds the services that read the flag, and found their places taken by services that its requests only pass through.
    fn add_readers(&mut self, source: &impl Source) {
        let seen: BTreeSet<&String> = self
            .series
            .iter()
            .map(|series| &series.rule.service)
            .collect();
        let services = &mut self.record.services;
        for service in seen {
            if !service.is_empty()
                && services.len() < MAX_SERVICES_WITH_READERS
                && !services.contains(service)
                && source.reads_flag(service)
            {
                services.push(service.clone());
                services.sort();
                self.has_news = true;
            }
        }
    }

    /// Adds the series over all traffic of each service.
    fn add_services(&mut self, rules: &[GuardRule], source: &impl Source) {
        // Scanners are refused on paths that never read the flag, so only the audience's refusals count.
        for rule in rules
            .iter()
            .filter(|rule| rule.bound.is_none() && rule.error_statuses != [REFUSALS])
        {
            if let Some(senders) = source.own_senders(rule) {
                for service in senders.into_iter().take(MAX_SERVICES) {
                    let of_service = GuardRule {
                        service,
                        ..rule.clone()
                    };
                    self.add_all_traffic(of_service, source);
                }
                continue;
            }

            let services = if is_kept_by_service(rule) {
                self.record.services.clone()
            } else {
                Vec::new()
            };

            for service in if services.is_empty() {
                vec![String::new()]
            } else {
                services
            } {
                if !service.is_empty() && is_mean(rule) && quantile_of(rule).is_none() {
                    let median = GuardRule {
                        service: service.clone(),
                        statistic: MEDIAN.to_owned(),
                        ..rule.clone()
                    };

                    self.add_all_traffic(median, source);
                }

                self.add_all_traffic(
                    GuardRule {
                        service,
                        ..rule.clone()
                    },
                    source,
                );
            }
        }
    }

    /// Adds the checks to the inputs, which must have the coverage of all `rules`. Returns the record to store, if one is due.
    pub fn finish(
        mut self,
        inputs: &mut GuardInputs,
        rules: &[GuardRule],
        source: &impl Source,
    ) -> Option<RolloutBaseline> {
        self.add_readers(source);
        self.add_services(rules, source);

        // The services' routes have their own room in the record.
        let service_routes = self
            .record
            .series
            .keys()
            .filter(|key| series::is_key_of_service_route(key))
            .count();
        let max_series = MAX_SERIES + service_routes;
        let mut room = max_series.saturating_sub(self.record.series.len());
        self.add_service_routes(rules, source, service_routes);

        let until = std::mem::replace(&mut self.record.until, self.frame.settled);
        self.series
            .sort_by_key(|series| !series.rule.route.is_empty());
        for series in &self.series {
            let key = series.key.clone();
            let is_new = !self.record.series.contains_key(&key);
            let needs_room = is_new && series.of_audience;
            if room > 0 || !needs_room {
                room -= usize::from(needs_room);
                series.settle(
                    self.record.series.entry(key).or_default(),
                    &self.frame,
                    if is_new { i64::MIN } else { until },
                );

                self.has_news |= is_new && series.is_service_wide();
            }
        }

        self.forget_bursts_of_control(until);

        // A tail holds only the completion.
        let judged = self
            .series
            .iter()
            .filter(|series| self.is_last_stage || !is_tail(&series.rule))
            .filter(|series| !series.is_service_route() || self.judged_routes.contains(&series.key))
            .filter(|series| {
                !series.rule.route.is_empty()
                    || self.mixed_metric.as_ref() != Some(&series.rule.metric)
            });

        let checks: Vec<_> = judged
            .filter_map(|series| Some((series, self.check(series)?)))
            .collect();
        inputs.scope = Some(self.scope(inputs, &checks));
        inputs.totals_checks = checks
            .into_iter()
            .map(|(_, check)| check)
            .filter(|check| check.outcome != 0)
            .collect();

        let urgency = |check: &TotalsCheck| {
            if check.outcome() == Outcome::Silent {
                Outcome::Doubtful
            } else {
                check.outcome()
            }
        };

        inputs
            .totals_checks
            .sort_by_key(|check| (std::cmp::Reverse(urgency(check)), check.of_audience));
        self.attribute_limits(inputs);
        self.excuse_user_mix(inputs);
        self.check_volumes(inputs, source);
        (self.has_news || self.frame.settled - until >= STORED_PERIODS).then_some(self.record)
    }
}
