//! Reads the series that a guardrail has reserved. General telemetry supplies the time before it was set.

use std::collections::{BTreeMap, BTreeSet};

use featureops_guard::data::observed::Observed;
use featureops_guard::{ALL_TRAFFIC, Bin, Cell, Series, Traffic, quantile_of};
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::State;
use featureops_state::guards::CLUSTERS;
use featureops_state::guards::series::{self, BLOCKS, BY_USER, RANGES, ROUTES, SPLIT, SUMS};
use featureops_state::store::{AggregateKind, Point};
use featureops_state::telemetry::{self, BLOCK_BUCKETS, Histogram, TOTALS};

use super::read::Window;

/// Telemetry is compared by user if this share of its events names one.
const KNOWN_USERS: f64 = 0.8;

/// Whose outcomes are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Senders {
    Trusted,
    All,
}

fn slot<'a, T: Default>(
    all: &'a mut BTreeMap<String, BTreeMap<i64, T>>,
    variant: &str,
    period: i64,
) -> Option<&'a mut T> {
    if !all.contains_key(variant) {
        all.insert(variant.to_owned(), BTreeMap::new());
    }
    Some(all.get_mut(variant)?.entry(period).or_default())
}

fn add_cell(all: &mut BTreeMap<String, Series>, variant: &str, period: i64, cell: Cell) {
    match slot(all, variant, period) {
        Some(stored_cell) if stored_cell.clusters.is_empty() => *stored_cell = cell,
        found_cell => found_cell
            .into_iter()
            .for_each(|stored_cell| stored_cell.add(&cell)),
    }
}

pub(super) fn of_sums(values: &[f64]) -> Cell {
    let &[n, sum, squares] = values else {
        return Cell::default();
    };
    Cell {
        events: if n > 0.0 { n } else { sum },
        clusters: vec![[n, sum]],
        squares,
        ..Cell::default()
    }
}

fn of_users(values: &[f64]) -> Cell {
    let Some((events, groups)) = values.split_first() else {
        return Cell::default();
    };
    Cell {
        events: *events,
        clusters: groups.as_chunks::<2>().0.to_vec(),
        ..Cell::default()
    }
}

/// Divides a cell's sums among groups of users. The events that name no user count as those of one user per period.
fn divide(cell: &mut Cell, groups: &[f64], period: i64) {
    let all = std::mem::replace(&mut cell.clusters, groups.as_chunks::<2>().0.to_vec());
    cell.clusters.resize(CLUSTERS, [0.0; 2]);
    let total = |groups: &[[f64; 2]]| {
        groups.iter().fold([0.0; 2], |[count, sum], [more, value]| {
            [count + more, sum + value]
        })
    };
    let [n, sum] = total(&all);
    let [known, known_sum] = total(&cell.clusters);
    let unknown = cell
        .clusters
        .get_mut(period.unsigned_abs() as usize % CLUSTERS);
    if let Some([own_count, own_sum]) = unknown.filter(|_| n - known > 1e-6) {
        *own_count = *own_count + n - known;
        *own_sum += (sum - known_sum).max(0.0);
    }
}

/// The first period from `first` on whose sums have arrived before most of their users. That happens when a node's
/// write of the users fails. Until they arrive, all of the period's new events would pass for those of one very large user.
fn awaiting_users(
    sums: &[Point<'_>],
    by_user: &[Point<'_>],
    first: i64,
    period_ms: i64,
) -> Option<i64> {
    let mut lacking: BTreeMap<i64, f64> = BTreeMap::new();
    let is_recent = |point: &&Point<'_>| point.start_ms / period_ms >= first;
    for point in sums.iter().filter(is_recent) {
        *lacking.entry(point.start_ms / period_ms).or_default() +=
            KNOWN_USERS * of_sums(point.values).events;
    }
    for point in by_user.iter().filter(is_recent) {
        let known: f64 = point.values.iter().skip(1).step_by(2).sum();
        *lacking.entry(point.start_ms / period_ms).or_default() -= known;
    }
    lacking
        .into_iter()
        .find(|(_, events)| *events > 1e-6)
        .map(|(period, _)| period)
}

fn total(points: &[Point<'_>], column: usize) -> f64 {
    points
        .iter()
        .filter_map(|point| point.values.get(column))
        .sum()
}

/// The bins of a point whose labels end in a block of buckets, or in two bounds.
fn add_bins(bins: &mut Vec<Bin>, labels: &[String], values: &[f64]) -> Option<()> {
    if let ([.., lower, upper], &[count]) = (labels, values) {
        bins.push(Bin::new(lower.parse().ok()?, upper.parse().ok()?, count));
        return Some(());
    }
    let counts = (usize::from(labels.last()?.parse::<u16>().ok()?) * BLOCK_BUCKETS..).zip(values);
    bins.extend(
        counts
            .filter(|(_, count)| **count > 0.0)
            .map(|(bucket, count)| {
                let (lower, upper) = Histogram::bounds(bucket);
                Bin::new(lower, upper, *count)
            }),
    );
    Some(())
}

struct Reader<'a> {
    window: &'a Window<'a>,
    state: &'a State,
    flag: &'a str,
    rule: &'a GuardRule,
    /// Periods after this one, and these, are left out.
    last: i64,
    skipped: BTreeSet<i64>,
    observed: Observed,
}

impl<'a> Reader<'a> {
    fn points(&self, kind: &AggregateKind, name: &str) -> Vec<Point<'a>> {
        self.state.aggregates(
            kind,
            &[self.window.environment, self.flag, name],
            self.window.since_ms(),
        )
    }

    /// Visits points with the traffic of their class, their variant and their period. `is_split`: the class of points without one.
    fn each(
        &mut self,
        points: &[Point<'_>],
        is_split: Option<bool>,
        visit: impl Fn(&mut Traffic, &str, i64, &Point<'_>),
    ) {
        for point in points {
            let (period, [_, _, _, variant, rest @ ..]) =
                (point.start_ms / self.window.period_ms, point.labels)
            else {
                continue;
            };

            let is_split =
                is_split.unwrap_or_else(|| rest.first().is_some_and(|class| class == SPLIT));
            if period <= self.last && !self.skipped.contains(&period) {
                visit(
                    if is_split {
                        &mut self.observed.split
                    } else {
                        &mut self.observed.other
                    },
                    variant,
                    period,
                    point,
                );
            }
        }
    }

    fn cells(
        &mut self,
        points: &[Point<'_>],
        is_split: Option<bool>,
        is_attempts: bool,
        cell: impl Fn(&[f64]) -> Cell,
    ) {
        self.each(
            points,
            is_split,
            |Traffic { measured, .. }, variant, period, point| {
                add_cell(
                    if is_attempts {
                        &mut measured.attempts
                    } else {
                        &mut measured.values
                    },
                    variant,
                    period,
                    cell(point.values),
                );
            },
        );
    }

    fn bins(&mut self, points: &[Point<'_>], is_split: Option<bool>) {
        self.each(points, is_split, |traffic, variant, period, point| {
            slot(&mut traffic.bins, variant, period)
                .and_then(|bins| add_bins(bins, point.labels, point.values));
        });
    }

    /// Adds the histograms and the tail that a quantile needs.
    fn quantile(&mut self, name: &str, tail: &str) {
        if quantile_of(self.rule).is_some() {
            [&BLOCKS, &RANGES]
                .into_iter()
                .for_each(|kind| self.bins(&self.points(kind, name), None));
            self.each(
                &self.points(&BY_USER, tail),
                None,
                |traffic, variant, period, point| {
                    add_cell(&mut traffic.tails, variant, period, of_users(point.values));
                },
            );
        }
    }

    fn metrics(&self) -> impl Iterator<Item = (&'a str, bool)> + use<'a> {
        [
            (self.rule.metric.as_str(), false),
            (self.rule.per.as_str(), true),
        ]
        .into_iter()
        .filter(|(metric, _)| !metric.is_empty())
    }

    fn outcomes(&mut self, senders: Senders) {
        // Outcomes of all variants arrive together, so their current period can already be compared.
        if self.flag != ALL_TRAFFIC {
            self.last = i64::MAX;
        }
        for is_trusted in [true]
            .into_iter()
            .chain((senders == Senders::All).then_some(false))
        {
            let name_for_sender = |name: String| {
                if is_trusted {
                    name
                } else {
                    series::untrusted(&name)
                }
            };

            for (metric, is_attempts) in self.metrics() {
                self.cells(
                    &self.points(&BY_USER, &name_for_sender(series::name(self.rule, metric))),
                    None,
                    is_attempts,
                    of_users,
                );
            }

            let rule = self.rule;
            let metric = &self.rule.metric;
            self.quantile(
                &name_for_sender(series::name(rule, metric)),
                &name_for_sender(series::tail_name(rule, metric)),
            );
        }
    }

    /// Returns whether any reserved series has data.
    fn telemetry(&mut self, all_split: bool) -> bool {
        let rule = self.rule;
        let name = series::name(self.rule, &self.rule.metric);
        let sums = self.points(&SUMS, &name);
        let by_user = self.points(&BY_USER, &name);
        let attempts = if rule.per.is_empty() {
            Vec::new()
        } else {
            self.points(&SUMS, &series::name(rule, &rule.per))
        };

        let sampled = self.points(&SUMS, &series::sampled(&name));
        let weighted = total(&sums, 0);
        let spans = total(&sums, 0) + total(&sampled, 1) - total(&sampled, 2);
        let knows_users = rule.per.is_empty()
            && !sums.is_empty()
            && !by_user.is_empty()
            && total(&by_user, 0) >= KNOWN_USERS * spans;
        let first_ms = sums
            .first()
            .into_iter()
            .chain(attempts.first())
            .map(|point| point.start_ms)
            .min();

        let complete = self.last;

        // Each span tells by itself whether it failed, so the current period is no distorted picture.
        if (knows_users && rule.metric.ends_with(".error")) || !rule.query.is_empty() {
            self.last = i64::MAX;
        }
        if knows_users {
            let awaited = awaiting_users(
                &sums,
                &by_user,
                complete.saturating_sub(1),
                self.window.period_ms,
            );

            self.last = awaited.map_or(self.last, |period| self.last.min(period - 1));
        }

        self.cells(&sums, None, false, of_sums);
        self.cells(&attempts, None, true, of_sums);
        self.cells(&sampled, None, false, |values| match *values {
            [_, spans, weighted] => Cell {
                events: spans - weighted,
                ..Cell::default()
            },
            _ => Cell::default(),
        });

        if knows_users {
            self.observed.comparable_from =
                first_ms.map_or(i64::MAX, |first_ms| first_ms / self.window.period_ms);
            self.add_users(&by_user);
        }

        self.quantile(&name, &series::tail_name(rule, &rule.metric));
        if series::selector(rule).is_empty()
            && first_ms.is_none_or(|first_ms| first_ms > self.window.since_ms())
        {
            let observed = if sampled.is_empty() {
                1.0
            } else {
                spans / weighted
            };

            self.earlier(
                first_ms.unwrap_or(i64::MAX),
                all_split,
                knows_users,
                observed,
            );
        }

        self.fill_counter(all_split);
        first_ms.is_some()
    }

    fn add_users(&mut self, by_user: &[Point<'_>]) {
        self.each(by_user, None, |traffic, variant, period, point| {
            // A period whose sums are not stored yet has no cell.
            let cells = traffic.measured.values.get_mut(variant);
            if let Some(cell) = cells.and_then(|cells| cells.get_mut(&period)) {
                divide(cell, point.values.get(1..).unwrap_or_default(), period);
            }
        });
        for traffic in [&mut self.observed.split, &mut self.observed.other] {
            let cells = traffic.measured.values.values_mut().flatten();
            cells
                .filter(|(_, cell)| cell.clusters.len() == 1)
                .for_each(|(period, cell)| divide(cell, &[], *period));
        }
    }

    /// Adds general telemetry from before a time. Sampling has kept the share `observed` of its events.
    fn earlier(&mut self, until_ms: i64, all_split: bool, knows_users: bool, observed: f64) {
        let full = [&TOTALS, &telemetry::BUCKETS].map(|kind| {
            self.state
                .full_periods(kind, self.window.environment, self.window.since_ms())
        });

        let points = |this: &Self, kind, metric: &str| {
            let mut points = this.points(kind, metric);
            points.retain(|point| {
                point.start_ms < until_ms
                    && full
                        .iter()
                        .flatten()
                        .all(|(start_ms, _)| *start_ms != point.start_ms)
            });

            points
        };

        let cell = |values: &[f64]| {
            let mut cell = of_sums(values);
            cell.events *= observed;
            let spread = cell
                .clusters
                .iter()
                .flat_map(|group| [group.map(|sum| sum / CLUSTERS as f64); CLUSTERS]);

            if knows_users {
                Cell {
                    clusters: spread.collect(),
                    ..cell
                }
            } else {
                cell
            }
        };

        for (metric, is_attempts) in self.metrics() {
            self.cells(
                &points(self, &TOTALS, metric),
                Some(all_split),
                is_attempts,
                cell,
            );
        }

        if quantile_of(self.rule).is_some() {
            self.bins(
                &points(self, &telemetry::BUCKETS, &self.rule.metric),
                Some(all_split),
            );
        }
    }

    /// A counter of errors is absent until it is raised. It is zero for a variant that reports other series.
    fn fill_counter(&mut self, all_split: bool) {
        let Observed { split, other, .. } = &self.observed;
        let is_split = all_split || split.has_events(i64::MIN);
        let traffic = if is_split { split } else { other };
        if self.flag == ALL_TRAFFIC
            || self.rule.higher_is_better()
            || !traffic.has_events(i64::MIN)
            || !traffic.measured.is_count()
        {
            return;
        }
        for kind in [&TOTALS, &SUMS] {
            let points = self.state.aggregates(
                kind,
                &[self.window.environment, self.flag],
                self.window.since_ms(),
            );
            self.cells(&points, Some(is_split), false, |_| of_sums(&[0.0; 3]));
        }
    }
}

impl Window<'_> {
    /// A guardrail's events by the variants of a flag, and whether any arrived since it was set.
    ///
    /// `all_split`: every user of the flag is in its split.
    pub fn observe(
        &self,
        flag: &str,
        rule: &GuardRule,
        all_split: bool,
        senders: Senders,
    ) -> (Observed, bool) {
        self.core.replica.read(|state| {
            // Quantiles, ratios and counts read an absent series as zero, which is wrong for a period that hit its limit.
            let full = [&SUMS, &BY_USER, &BLOCKS, &RANGES]
                .into_iter()
                .flat_map(|kind| state.full_periods(kind, self.environment, self.since_ms()));
            let skipped = full
                .filter(|_| quantile_of(rule).is_some() || rule.statistic == "rate")
                .map(|(start_ms, _)| start_ms / self.period_ms);
            let mut reader = Reader {
                window: self,
                state,
                flag,
                rule,
                last: self.complete(),
                skipped: skipped.collect(),
                observed: Observed::new(rule),
            };

            if rule.source() != Source::Outcomes {
                let is_current = reader.telemetry(all_split);
                return (reader.observed, is_current);
            }

            reader.outcomes(senders);
            (reader.observed, true)
        })
    }

    /// A guardrail's events as one series has grouped them by user, including those of the current period.
    pub fn observe_by_user(&self, flag: &str, rule: &GuardRule, series: &str) -> Observed {
        self.core.replica.read(|state| {
            let mut reader = Reader {
                window: self,
                state,
                flag,
                rule,
                last: i64::MAX,
                skipped: BTreeSet::new(),
                observed: Observed::new(rule),
            };
            reader.cells(&reader.points(&BY_USER, series), None, false, of_users);
            reader.observed
        })
    }

    /// The events of each service and route, if the guardrail is by route.
    pub fn observe_routes(&self, flag: &str, rule: &GuardRule) -> Vec<Observed> {
        self.read_routes(flag, rule, true)
    }

    /// The events of each service and route without groups of users, which only a comparison of variants needs.
    pub fn observe_route_totals(&self, flag: &str, rule: &GuardRule) -> Vec<Observed> {
        self.read_routes(flag, rule, false)
    }

    fn read_routes(&self, flag: &str, rule: &GuardRule, with_users: bool) -> Vec<Observed> {
        let read = |state: &State| {
            let name = series::name(rule, &rule.metric);
            let points =
                state.aggregates(&ROUTES, &[self.environment, flag, &name], self.since_ms());
            let knows_users = total(&points, 1) >= KNOWN_USERS * total(&points, 0);
            let last = if knows_users && rule.metric.ends_with(".error") {
                i64::MAX
            } else {
                self.complete()
            };

            let mut all = BTreeMap::new();
            for point in &points {
                let period = point.start_ms / self.period_ms;
                let (
                    [.., variant, class, service, route],
                    &[events, _, n, sum, squares, ref groups @ ..],
                ) = (point.labels, point.values)
                else {
                    continue;
                };

                if period > last || route.is_empty() {
                    continue;
                }
                let observed = all.entry((service, route)).or_insert_with(|| {
                    Observed::new(&GuardRule {
                        service: service.clone(),
                        route: route.clone(),
                        ..rule.clone()
                    })
                });

                let mut cell = Cell {
                    events,
                    clusters: vec![[n, sum]],
                    squares,
                    ..Cell::default()
                };

                if knows_users && with_users {
                    divide(&mut cell, groups, period);
                }
                let traffic = if class == SPLIT {
                    &mut observed.split
                } else {
                    &mut observed.other
                };

                add_cell(&mut traffic.measured.values, variant, period, cell);
            }

            all.into_values().collect()
        };

        if rule.by_route {
            self.core.replica.read(read)
        } else {
            Vec::new()
        }
    }

    /// Whether a guardrail has outcomes from senders that are not trusted.
    pub fn has_untrusted(&self, flag: &str, rule: &GuardRule) -> bool {
        let has = |state: &State, flag: &str, metric: &str| {
            let name = series::untrusted(&series::name(rule, metric));
            !state
                .aggregates(&BY_USER, &[self.environment, flag, &name], self.since_ms())
                .is_empty()
        };
        rule.source() == Source::Outcomes
            && self.core.replica.read(|state| {
                [&rule.metric, &rule.per]
                    .iter()
                    .any(|metric| !metric.is_empty() && has(state, flag, metric))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_waits_until_most_of_its_users_have_arrived() {
        let point = |period: i64, values: &'static [f64]| Point {
            labels: &[],
            start_ms: period * 1_000,
            values,
        };
        let sums = [7, 8, 9].map(|period| point(period, &[100.0, 5.0, 5.0]));
        let whole: &[f64] = &[100.0, 60.0, 3.0, 40.0, 2.0];
        let half: &[f64] = &[50.0, 30.0, 3.0, 20.0, 2.0];
        let awaited = |by_user: &[Point<'_>]| awaiting_users(&sums, by_user, 8, 1_000);
        assert_eq!(
            awaited(&[point(8, whole), point(9, whole)]),
            None,
            "period 7 is too old to wait for"
        );
        assert_eq!(awaited(&[point(8, whole), point(9, half)]), Some(9));
        assert_eq!(awaited(&[point(9, whole)]), Some(8));
    }
}
