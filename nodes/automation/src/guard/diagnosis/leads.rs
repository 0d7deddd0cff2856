//! Reads the segments, exceptions and log lines of two sides of a comparison, for `featureops_guard::leads`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use featureops_guard::leads::{self, Measure, Occurrences, Segmented, Sums};
use featureops_guard::{ALL_TRAFFIC, Cell, Measured, suggest};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{GuardRule, IncidentLog, IncidentSegment};
use featureops_state::guards::settings::REQUEST_ERRORS;
use featureops_state::services::{EXCEPTIONS, SERVICES};
use featureops_state::store::AggregateKind;
use featureops_state::{State, guards, telemetry};

use crate::guard::read::Window;

/// Some of the traffic during some periods.
pub struct Side<'a> {
    pub flag: &'a str,
    pub variant: &'a str,
    pub periods: RangeInclusive<i64>,
    pub share: f64,
}

/// The reference and the affected traffic.
pub type Sides<'a> = [Side<'a>; 2];

/// All traffic in some periods, and in the window before them.
pub fn by_time(window: &Window<'_>, during: &RangeInclusive<i64>) -> Sides<'static> {
    [window.first..=during.start() - 1, during.clone()].map(|periods| Side {
        flag: ALL_TRAFFIC,
        variant: ALL_TRAFFIC,
        periods,
        share: 1.0,
    })
}

impl Side<'_> {
    /// The period, last label and count of its points in an aggregate by flag and variant.
    pub fn points<'s>(
        &self,
        state: &'s State,
        window: &Window<'_>,
        kind: &AggregateKind,
    ) -> Vec<(i64, &'s str, f64)> {
        let prefix = [window.environment, self.flag, self.variant];
        let points = state.aggregates(kind, &prefix, window.since_ms());
        let all = points.into_iter().filter_map(|point| {
            Some((
                point.start_ms / window.period_ms,
                point.labels.last()?.as_str(),
                *point.values.first()?,
            ))
        });

        all.filter(|(period, ..)| self.periods.contains(period))
            .collect()
    }

    fn by_users(&self, measured: &Measured) -> Cell {
        leads::by_users(measured, self.variant, self.periods.clone())
    }

    /// The events of a telemetry metric by period. A counter has them in its sum, if `may_be_counter`.
    fn events(
        &self,
        window: &Window<'_>,
        metric: &str,
        may_be_counter: bool,
    ) -> BTreeMap<i64, f64> {
        let prefix = [window.environment, self.flag, metric, self.variant];
        window.core.replica.read(|state| {
            let mut events = BTreeMap::new();
            for point in state.metric_points(&telemetry::TOTALS, &prefix, window.since_ms()) {
                let is_counter = may_be_counter && point.n == 0.0;
                *events.entry(point.start_ms / window.period_ms).or_default() +=
                    if is_counter { point.sum } else { point.n };
            }
            events
        })
    }

    /// A metric's sums by segment, and the periods that have any. A service, if given, leaves out the others.
    fn segment_sums(
        &self,
        window: &Window<'_>,
        rule: &GuardRule,
        metric: &str,
    ) -> (BTreeMap<Vec<String>, Sums>, BTreeSet<i64>) {
        // Outcomes are stored with inverse-probability weights.
        let (kind, scale) = if rule.source() == Source::Outcomes {
            (&guards::SEGMENTS, self.share)
        } else {
            (&telemetry::SEGMENTS, 1.0)
        };
        let is_other_service = |label: &String| {
            let service = label.strip_prefix("service.name=");
            // A label holds only the start of a long name.
            !rule.service.is_empty()
                && service.is_some_and(|service| {
                    service != rule.service
                        && !(service.len() > 40 && rule.service.starts_with(service))
                })
        };

        let mut sums = BTreeMap::<Vec<String>, Sums>::new();
        let mut periods = BTreeSet::new();
        window.core.replica.read(|state| {
            let prefix = [window.environment, self.flag, metric, self.variant];
            for point in state.metric_points(kind, &prefix, window.since_ms()) {
                let period = point.start_ms / window.period_ms;
                if self.periods.contains(&period) && !point.segment.iter().any(is_other_service) {
                    periods.insert(period);
                    sums.entry(point.segment.to_vec())
                        .or_default()
                        .add(Sums::new(
                            scale * point.n,
                            scale * point.sum,
                            scale * point.sum_squares,
                        ));
                }
            }
        });
        (sums, periods)
    }

    /// A metric per attempt, by segment.
    fn segment_rates(&self, window: &Window<'_>, rule: &GuardRule) -> BTreeMap<Vec<String>, Sums> {
        let (values, _) = self.segment_sums(window, rule, &rule.metric);
        let (attempts, _) = self.segment_sums(window, rule, &rule.per);
        let rate = |(labels, attempts): (Vec<String>, Sums)| {
            let is_counter = rule.source() == Source::Outcomes || attempts.n == 0.0;
            let n = if is_counter { attempts.sum } else { attempts.n };
            let sum = values.get(&labels).map_or(0.0, |value| value.sum);
            (n > 0.0).then_some((labels, Sums::of_count(n, sum)))
        };
        attempts.into_iter().filter_map(rate).collect()
    }
}

/// The metrics that may hold a rule's segments. Those of a route are stored under its spans' name, with or without the method.
fn segment_metrics(rule: &GuardRule, is_only_route: bool) -> Vec<String> {
    if rule.route.is_empty() || is_only_route {
        return vec![rule.metric.clone()];
    }
    let suffix = rule.metric.rsplit('.').next().unwrap_or_default();
    let path = rule.route.split_once(' ').map(|(_, path)| path);
    std::iter::once(rule.route.as_str())
        .chain(path)
        .map(|name| format!("{name}.{suffix}"))
        .collect()
}

/// The segments in which the harm to a rule's metric is concentrated, on its route if it has one.
/// `None` if a side has no segments to compare.
pub fn segments(
    window: &Window<'_>,
    rule: &GuardRule,
    sides: &Sides<'_>,
) -> Option<Vec<IncidentSegment>> {
    let [_, affected] = sides;
    let whole = GuardRule {
        service: String::new(),
        route: String::new(),
        ..rule.clone()
    };
    let routes = if rule.route.is_empty() {
        Vec::new()
    } else {
        window.observe_routes(affected.flag, &whole)
    };
    let route = routes.iter().find(|observed| observed.rule == *rule);
    let is_only_route = route.is_some() && routes.len() == 1;
    let measured = route.map_or_else(
        || window.measure(affected.flag, &whole),
        |observed| observed.merged(|variant| variant).into_measured(rule),
    );

    let mut measure = Measure::default();
    measure.higher_is_better = rule.higher_is_better();
    let sums = if rule.per.is_empty() {
        let [(mut before, periods_before), (mut during, periods_during)] =
            segment_metrics(rule, is_only_route)
                .iter()
                .map(|metric| {
                    sides
                        .each_ref()
                        .map(|side| side.segment_sums(window, rule, metric))
                })
                .find(|[_, (during, _)]| !during.is_empty())?;

        let is_occurrences = |sums: &Sums| {
            sums.n == 0.0 || (rule.source() == Source::Outcomes && sums.n == sums.sum)
        };
        measure.is_count = before.values().chain(during.values()).all(is_occurrences);

        // If only occurrences are reported, each segment's exposure is that of its side.
        if measure.is_count {
            let all: BTreeSet<_> = before.keys().chain(during.keys()).cloned().collect();
            let exposed = [(&mut before, periods_before), (&mut during, periods_during)];
            for ((sums, periods), side) in exposed.into_iter().zip(sides) {
                let stretch = periods.first().map_or(0, |first| {
                    let is_by_variant = side.flag != ALL_TRAFFIC;
                    let start = if is_by_variant {
                        side.periods.start()
                    } else {
                        first
                    };
                    side.periods.end() - start + 1
                });
                for labels in all.iter().filter(|_| stretch > 0) {
                    let entry = sums.entry(labels.clone()).or_default();
                    *entry = Sums::of_count(side.share * stretch as f64, entry.sum);
                }
            }
        }
        [before, during]
    } else {
        sides
            .each_ref()
            .map(|side| side.segment_rates(window, rule))
    };
    if sums.iter().any(BTreeMap::is_empty) {
        return None;
    }

    let mut both = [Segmented::default(), Segmented::default()];
    for ((segmented, sums), side) in both.iter_mut().zip(sums).zip(sides) {
        segmented.segments = sums;
        segmented.by_users = side.by_users(&measured);
    }
    let [reference, affected] = &both;
    Some(leads::segments(affected, reference, measure))
}

/// The requests of all services by period, without those that sampling left out.
fn kept_spans(window: &Window<'_>) -> BTreeMap<i64, f64> {
    window.core.replica.read(|state| {
        let mut spans = BTreeMap::new();
        for point in state.aggregates(&SERVICES, &[window.environment], window.since_ms()) {
            *spans.entry(point.start_ms / window.period_ms).or_default() +=
                point.values.first().copied().unwrap_or(0.0);
        }
        spans
    })
}

/// Each side's requests by period: from spans, or else from the metric of the finding. `None` if nothing counts them.
fn requests(
    window: &Window<'_>,
    rule: Option<&GuardRule>,
    failures: &Measured,
    sides: &Sides<'_>,
) -> Option<[BTreeMap<i64, f64>; 2]> {
    let stored = |metric: &str, may_be_counter: bool| {
        sides
            .each_ref()
            .map(|side| side.events(window, metric, may_be_counter))
    };
    let guarded = sides.each_ref().map(|side| {
        let cells = failures.values.get(side.variant).into_iter().flatten();
        cells.map(|(period, cell)| (*period, cell.events)).collect()
    });
    let of_rule = rule
        .filter(|rule| rule.source() == Source::Telemetry)
        .map(|rule| match rule.per.as_str() {
            "" => stored(&rule.metric, false),
            per => stored(per, true),
        });

    // Exceptions and log lines are counted as they were kept, and the sample may change over time, but not by variant.
    let [_, affected] = sides;
    let kept = (affected.flag == ALL_TRAFFIC).then(|| {
        let spans = kept_spans(window);
        [spans.clone(), spans]
    });

    kept.into_iter()
        .chain([stored(REQUEST_ERRORS, false), guarded])
        .chain(of_rule)
        .find_map(|mut both: [BTreeMap<i64, f64>; 2]| {
            for (requests, side) in both.iter_mut().zip(sides) {
                requests.retain(|period, count| side.periods.contains(period) && *count > 0.0);
            }
            both.iter()
                .all(|requests| !requests.is_empty())
                .then_some(both)
        })
}

/// Stands in for requests that nothing counts: each side's share, in each of its periods in which anything was recorded.
fn shares(window: &Window<'_>, kind: &AggregateKind, sides: &Sides<'_>) -> [BTreeMap<i64, f64>; 2] {
    let recorded: BTreeSet<i64> = window.core.replica.read(|state| {
        let points = sides
            .iter()
            .flat_map(|side| side.points(state, window, kind));
        points.map(|(period, ..)| period).collect()
    });
    sides.each_ref().map(|side| {
        let periods = recorded
            .iter()
            .filter(|period| side.periods.contains(period));
        periods.map(|period| (*period, side.share)).collect()
    })
}

/// The templates of a kind that grew per request: log lines or exceptions. `None` if the affected side has none to compare.
pub fn grown(
    window: &Window<'_>,
    kind: &AggregateKind,
    rule: Option<&GuardRule>,
    sides: &Sides<'_>,
) -> Option<Vec<IncidentLog>> {
    let replica = &window.core.replica;
    let [_, affected] = sides;
    if replica.read(|state| affected.points(state, window, kind).is_empty()) {
        return None;
    }

    let errors = suggest::requests()
        .into_iter()
        .find(|rule| rule.metric == REQUEST_ERRORS)?;
    let failures = window.measure(affected.flag, &errors);
    let is_by_variant = affected.flag != ALL_TRAFFIC;
    let is_exceptions = kind.name == EXCEPTIONS.name;
    let requests = requests(window, rule, &failures, sides).or_else(|| {
        // A split fixes the ratio of its variants' requests. Over time, only a steady stream of log lines shows that data arrived.
        (is_by_variant || !is_exceptions).then(|| shares(window, kind, sides))
    })?;

    // Requests are kept for longer than these details, and a period that hit a limit has lost some.
    let mut first = (window.now_ms - kind.period_ms * kind.periods) / window.period_ms + 1;
    let mut both = [Occurrences::default(), Occurrences::default()];
    replica.read(|state| {
        let full: BTreeSet<i64> = state
            .full_periods(kind, window.environment, window.since_ms())
            .into_iter()
            .map(|(start_ms, _)| start_ms / window.period_ms)
            .collect();
        let points = sides
            .each_ref()
            .map(|side| side.points(state, window, kind));

        // Logs may begin to arrive later than spans. Exceptions are absent while all is well.
        let first_recorded = points.iter().flatten().map(|(period, ..)| *period).min();
        if !(is_by_variant || is_exceptions) {
            first = first.max(first_recorded.unwrap_or(first));
        }

        for ((occurrences, mut requests), points) in both.iter_mut().zip(requests).zip(points) {
            requests.retain(|period, _| *period >= first && !full.contains(period));
            occurrences.requests = requests.values().sum();
            for (period, template, count) in points {
                if requests.contains_key(&period) {
                    *occurrences.counts.entry(template.to_owned()).or_default() += count;
                }
            }
        }
    });
    for (occurrences, side) in both.iter_mut().zip(sides) {
        occurrences.failures = side.by_users(&failures);
    }

    let [reference, affected] = &both;
    Some(leads::grown(affected, reference))
}
