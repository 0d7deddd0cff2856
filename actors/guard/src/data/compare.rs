//! Pairs the periods of a variant with those of its reference, in the form that the tests need.

use featureops_detection::canary::MetricRule;
use featureops_proto::v1::{GuardPeriod, GuardRule, GuardSeries};

use crate::checks::exact;
use crate::data::measure::z_score;
use crate::data::periods::HORIZON;
use crate::data::traffic::{Bin, Histogram, Side, share_beyond};
use crate::{Cell, quantile_of};

/// An absolute limit is tested as a control this many times larger than the variant.
const LIMIT_WEIGHT: f64 = 1_000.0;
/// A quantile's trend is followed only if its bin is at most this wide. Otherwise the mean's is.
const NARROW_BIN: f64 = 1.3;
/// Control is sparse below this many events per period.
const SPARSE_EVENTS: f64 = 5.0;
/// A group's failures are taken for distinct users' up to a few more than a multiple of the average group's.
const GROUP_EXTRA_FAILURES: f64 = 3.0;
const GROUP_FAILURES_FACTOR: f64 = 1.5;
/// Periods over which a quantile's recent harm is checked against its bins.
const RECENT_PERIODS: i64 = 5;

/// 1 if higher values are worse, otherwise -1.
pub fn sign(rule: &GuardRule) -> f64 {
    if rule.higher_is_better() { -1.0 } else { 1.0 }
}

/// The tolerated difference from `expected`.
pub fn tolerance(rule: &GuardRule, margin: f64, expected: f64) -> f64 {
    (margin * expected.abs()).max(rule.minimum_change)
}

/// How much worse `value` is than `expected`, beyond what is tolerated.
pub fn excess(rule: &GuardRule, margin: f64, value: f64, expected: f64) -> f64 {
    sign(rule) * (value - expected) - tolerance(rule, margin, expected)
}

/// The rule for a test of means. A quantile is tested as a share of events, with its limit already in the threshold.
pub fn tested_as(rule: &GuardRule, margin: f64, expected: f64) -> MetricRule {
    let relative =
        (tolerance(rule, margin, expected) / expected.abs().max(f64::MIN_POSITIVE)).min(1e4);
    let (higher_is_better, margin) = if quantile_of(rule).is_some() {
        (false, 0.01)
    } else {
        (rule.higher_is_better(), relative)
    };
    MetricRule {
        higher_is_better,
        margin,
        guardrail: true,
    }
}

/// The failure rate that a rate's value stands for, and the reverse.
pub fn failure_rate(rule: &GuardRule, value: f64) -> f64 {
    if rule.higher_is_better() {
        1.0 - value
    } else {
        value
    }
}

/// Events and failures by group of users.
pub fn groups<'a>(rule: &'a GuardRule, cell: &'a Cell) -> impl Iterator<Item = [f64; 2]> + 'a {
    let [weighted, _] = cell.total();
    let scale = cell.events / weighted;
    cell.clusters.iter().map(move |&[count, sum]| {
        [
            count * scale,
            scale
                * if rule.higher_is_better() {
                    count - sum
                } else {
                    sum
                }
                .clamp(0.0, count.max(0.0)),
        ]
    })
}

fn total(groups: impl Iterator<Item = [f64; 2]>) -> [f64; 2] {
    groups.fold([0.0; 2], |[count, failures], [more, failed]| {
        [count + more, failures + failed]
    })
}

/// Counts each user's failures once, going back in time. Their other failures are left out of the events too.
///
/// Only groups of users are known. The more groups have failed, the more users it takes to reach a new one, though never more
/// than there were failures. Of a group that fails far more often than the others, as with a bot, only the first failures count.
#[derive(Default)]
pub struct Distinct {
    /// By group: the failures that may be of distinct users.
    failures: Vec<f64>,
    failed_groups: usize,
    /// Failures that have not counted.
    repeats: f64,
}

impl Distinct {
    pub fn count(&mut self, rule: &GuardRule, cell: &Cell) -> [f64; 2] {
        let Self {
            failures: by_group,
            failed_groups,
            repeats,
        } = self;

        by_group.resize(by_group.len().max(cell.clusters.len()), 0.0);
        let all = by_group.len() as f64;
        let most =
            GROUP_EXTRA_FAILURES + GROUP_FAILURES_FACTOR * by_group.iter().sum::<f64>() / all;
        total(
            groups(rule, cell)
                .zip(by_group)
                .map(|([count, failures], earlier)| {
                    let mut users = 0.0;
                    let is_first = failures > 1e-9 && *earlier <= 0.0;
                    let counted = if failures > 1e-9 {
                        failures.min(most - *earlier).max(0.0)
                    } else {
                        0.0
                    };

                    *earlier += counted;
                    *repeats += counted;
                    if is_first {
                        users = (all / (all - *failed_groups as f64)).min(repeats.max(1.0));
                        *failed_groups += 1;
                    }

                    *repeats -= users;
                    [count - failures + users, users]
                }),
        )
    }
}

fn constant(events: f64, groups: usize, mean: f64, variance: f64) -> Cell {
    let size = events / groups as f64;
    let squares = events * (mean * mean + variance);
    Cell {
        events,
        clusters: vec![[size, size * mean]; groups],
        squares,
        ..Cell::default()
    }
}

fn share(events: f64, share: f64) -> Cell {
    constant(events, 1, share, share * (1.0 - share))
}

/// A reference that sits exactly at an absolute limit.
pub fn at_limit(rule: &GuardRule, bound: f64, treated: &Side, is_rate: bool) -> Side {
    let mut side = Side::default();
    for (period, cell) in &treated.cells {
        let events = LIMIT_WEIGHT * cell.events;
        let groups = cell.clusters.len();
        let variance = if is_rate {
            bound * (1.0 - bound)
        } else {
            cell.variance() * cell.events
        };

        side.cells
            .insert(*period, constant(events, groups, bound, variance.max(0.0)));
        if let Some(q) = quantile_of(rule) {
            side.bins
                .insert(*period, vec![Bin::new(bound, bound, events)]);
            let tail = if rule.higher_is_better() { q } else { 1.0 - q };
            side.tails
                .insert(*period, constant(events, groups, tail, 0.0));
        }
    }

    side
}

/// Whether a quantile is worse than tolerated wherever its values lie within their bins, or the mean is.
fn is_proven(
    rule: &GuardRule,
    margin: f64,
    q: f64,
    [reference, treated]: [&Side; 2],
    from: i64,
) -> bool {
    let [(control, _), (treated_bin, _)] =
        [reference, treated].map(|side| side.histogram(from..).locate(q));
    let (best, worst) = if rule.higher_is_better() {
        (treated_bin.upper, control.lower)
    } else {
        (treated_bin.lower, control.upper)
    };
    let [control, treated_mean] = [reference, treated].map(|side| side.pooled(from..).mean());
    // A value on a bin's lower bound belongs to the bin below, so reaching that bound is enough.
    excess(rule, margin, best, worst) >= 0.0 || excess(rule, margin, treated_mean, control) > 0.0
}

/// The sums of one side from some period to the last.
#[derive(Default)]
struct Since {
    cell: Cell,
    histogram: Histogram,
    /// What the check across users compares.
    by_user: Cell,
}

impl Since {
    /// Adds a period, and returns the statistic since then.
    fn add(&mut self, side: &Side, period: i64, cell: &Cell, quantile: Option<f64>) -> f64 {
        self.cell.add(cell);
        let Some(q) = quantile else {
            return self.cell.mean();
        };
        side.bins
            .get(&period)
            .into_iter()
            .for_each(|bins| self.histogram.add(bins));
        side.tails
            .get(&period)
            .into_iter()
            .for_each(|tail| self.by_user.add(tail));
        self.histogram.quantile(q)
    }
}

/// The variance of a quantile's estimate, times the number of events.
fn quantile_variance(histogram: &Histogram, q: f64) -> f64 {
    let step = q.min(1.0 - q) / 2.0;
    ((histogram.quantile(q + step) - histogram.quantile(q - step)) / (2.0 * step)).powi(2)
        * q
        * (1.0 - q)
}

/// Compares the variant with its reference, period by period from `first` on. `sides` has the reference first.
///
/// `margin` is the tolerated harm, as a fraction of the reference's value. The result is `None` if no period has
/// events on both sides.
pub fn compare(
    rule: &GuardRule,
    sides: [&Side; 2],
    first: i64,
    margin: f64,
    is_rate: bool,
) -> Option<GuardSeries> {
    let [reference, treated] = sides;
    let quantile = quantile_of(rule);
    let expected = reference.statistic(rule, first..)?;
    let knows_users = treated.knows_users();
    let pooled = reference.pooled(first..);
    let histogram = reference.histogram(first..);
    let tested = tested_as(rule, margin, expected);
    let allowed = expected + sign(rule) * tolerance(rule, margin, expected);
    let followed = quantile.filter(|quantile| {
        let (bin, _) = histogram.locate(*quantile);
        bin.upper <= NARROW_BIN * bin.lower
    });

    let followed = followed.map(|quantile| (quantile, quantile_variance(&histogram, quantile)));
    let failing = (failure_rate(rule, pooled.mean()) * pooled.events + 0.5) / (pooled.events + 1.0);
    let scale = Scale {
        rule,
        margin,
        is_rate,
        expected,
        allowed,
        failing,
        followed,
    };

    let mut series = GuardSeries {
        rule: Some(rule.clone()),
        margin,
        dispersion: 1.0,
        ..GuardSeries::default()
    };

    let mut control_since = Since::default();
    let mut treated_since = Since::default();
    let mut distinct = Distinct::default();

    // At a few requests per period, control is often idle by chance. The variant's failures in those periods still count.
    let is_sparse = pooled.events < SPARSE_EVENTS * reference.cells.range(first..).count() as f64;
    let idle = (is_rate && is_sparse).then(Cell::default);
    let mut user_z = 0.0;
    let mut recent_z = 0.0_f64;
    for (&period, treated_cell) in treated.cells.range(first..).rev() {
        // On a route with a single request a period the sides never meet, so control's request just before stands in.
        let before = || {
            let cell = reference.cells.get(&(period - 1))?;
            let stands_in = idle.is_some() && !treated.cells.contains_key(&(period - 1));
            stands_in.then_some(cell)
        };

        let Some(control) = reference
            .cells
            .get(&period)
            .or_else(before)
            .or(idle.as_ref())
        else {
            continue;
        };

        let [control_bins, treated_bins] =
            sides.map(|side| side.bins.get(&period).map_or(&[][..], Vec::as_slice));
        let events = PeriodEvents {
            control,
            treated: treated_cell,
            control_bins,
            treated_bins,
        };

        let mut row = GuardPeriod {
            period,
            control_since: control_since.add(reference, period, control, quantile),
            treated_since: treated_since.add(treated, period, treated_cell, quantile),
            events_since: treated_since.cell.events,
            ..GuardPeriod::default()
        };

        if control_since.cell.events <= 0.0 {
            row.control_since = expected;
        }
        (row.control, row.treated) = scale.moments(&events);

        if is_rate {
            let treated_counts = if knows_users {
                distinct.count(rule, treated_cell)
            } else {
                total(groups(rule, treated_cell))
            };

            row.counts = [total(groups(rule, control)), treated_counts].concat();
        }

        (row.harm, row.harm_variance) = scale.harm(&events);
        series.periods.push(row);

        if !knows_users {
            continue;
        }
        let [control, treated_cell] = [&control_since, &treated_since].map(|since| {
            if quantile.is_some() {
                &since.by_user
            } else {
                &since.cell
            }
        });

        if series.periods.len() <= HORIZON as usize {
            let without_margin = MetricRule {
                margin: 0.0,
                ..tested
            };
            recent_z = recent_z.max(z_score(without_margin, control, treated_cell));
        }

        let z = z_score(tested, control, treated_cell);
        if z > user_z {
            user_z = z;
            series.user_z_from = period;
        }
    }

    series.periods.reverse();
    series.user_z = knows_users.then_some(user_z);
    series.recent_user_z = knows_users.then_some(recent_z);
    let last = series.periods.last()?.period;
    if is_rate && !knows_users {
        series.dispersion = dispersion_over_time(rule, reference, treated);
    }

    if let Some(q) = quantile {
        let starts = [first, (last - RECENT_PERIODS + 1).max(first)];
        note_wide_buckets(&mut series, rule, q, sides, starts);
    }

    Some(series)
}

/// Marks a quantile's series as unusable if it looks beyond its limit, but the histogram is too coarse to prove that.
/// `starts` are the first periods of the windows to look at.
fn note_wide_buckets(
    series: &mut GuardSeries,
    rule: &GuardRule,
    q: f64,
    sides: [&Side; 2],
    starts: [i64; 2],
) {
    let margin = series.margin;
    let seems_worse = |from: i64| {
        let row = series.periods.iter().find(|row| row.period >= from);
        row.is_some_and(|row| excess(rule, margin, row.treated_since, row.control_since) > 0.0)
    };

    if starts.into_iter().any(seems_worse)
        && !starts
            .into_iter()
            .any(|from| is_proven(rule, margin, q, sides, from))
    {
        series.unusable = "the histogram's buckets are too wide to show whether the limit is crossed; use finer buckets \
                               or guard the mean"
                .to_owned();
    }
}

/// The events of one period on both sides, with their histograms.
struct PeriodEvents<'a> {
    control: &'a Cell,
    treated: &'a Cell,
    control_bins: &'a [Bin],
    treated_bins: &'a [Bin],
}

/// What turns a period's events into comparable numbers. It is the same for all periods of a series.
struct Scale<'a> {
    rule: &'a GuardRule,
    margin: f64,
    is_rate: bool,
    /// The reference's value over all periods.
    expected: f64,
    /// The worst value that the guardrail tolerates.
    allowed: f64,
    /// The reference's rate of failures, smoothed so that it is never 0.
    failing: f64,
    /// A quantile whose histogram is fine enough to follow it, and its variance for one event.
    followed: Option<(f64, f64)>,
}

impl Scale<'_> {
    /// The count, sum and sum of squares of control and of the variant. For a quantile, a slow event counts as 1.
    fn moments(&self, events: &PeriodEvents<'_>) -> (Vec<f64>, Vec<f64>) {
        let Self {
            rule,
            expected,
            allowed,
            ..
        } = *self;
        let PeriodEvents {
            control,
            treated,
            control_bins,
            treated_bins,
        } = *events;
        let below = rule.higher_is_better();
        let numbers = |cell: &Cell| {
            let moments = cell.moments();
            vec![moments.n, moments.sum, moments.sum_squares]
        };

        match quantile_of(rule) {
            None => (numbers(control), numbers(treated)),
            Some(q) => {
                let tail = if below { q } else { 1.0 - q };
                let usual = rule
                    .bound
                    .map_or_else(|| share_beyond(control_bins, expected, below), |_| tail);
                (
                    numbers(&share(control.events, usual)),
                    numbers(&share(
                        treated.events,
                        share_beyond(treated_bins, allowed, below),
                    )),
                )
            }
        }
    }

    /// How much worse the variant is in one period, and the variance of that. A harm of 1 is at the limit.
    fn harm(&self, events: &PeriodEvents<'_>) -> (f64, f64) {
        let Self {
            rule,
            margin,
            is_rate,
            expected,
            failing,
            followed,
            ..
        } = *self;
        let PeriodEvents {
            control,
            treated,
            control_bins,
            treated_bins,
        } = *events;
        let inverse = 1.0 / control.events.max(1.0) + 1.0 / treated.events;
        let (base, value, variance) = match followed {
            Some((q, variance)) => (
                Histogram::of(control_bins).quantile(q),
                Histogram::of(treated_bins).quantile(q),
                variance * inverse,
            ),
            None if is_rate => (
                if control.events > 0.0 {
                    control.mean()
                } else {
                    expected
                },
                treated.mean(),
                (control.variance() + treated.variance()).max(failing * (1.0 - failing) * inverse),
            ),
            None => (
                control.mean(),
                treated.mean(),
                control.variance() + treated.variance(),
            ),
        };

        // An absolute limit is measured from the best possible value.
        let (offset, unit) = match rule.bound {
            Some(bound) => (
                1.0,
                if is_rate {
                    failure_rate(rule, bound)
                } else {
                    bound.abs()
                },
            ),
            None => (
                0.0,
                tolerance(
                    rule,
                    margin.max(0.01),
                    if is_rate {
                        failure_rate(rule, failing)
                    } else {
                        base
                    },
                ),
            ),
        };

        let unit = if unit > 0.0 {
            unit
        } else {
            1e-3 * value.abs().max(1e-9)
        };

        let harm = offset + sign(rule) * (value - base) / unit;
        (harm, variance / (unit * unit))
    }
}

/// How much more a rate varies between periods than independent events would make it. An absolute limit has no reference.
fn dispersion_over_time(rule: &GuardRule, reference: &Side, treated: &Side) -> f64 {
    let by_period = |side: &Side| {
        side.cells
            .values()
            .map(|cell| total(groups(rule, cell)))
            .collect::<Vec<_>>()
    };

    let arms = [treated, reference].map(by_period);
    exact::dispersion(
        arms.iter()
            .take(2 - usize::from(rule.bound.is_some()))
            .map(Vec::as_slice),
    )
}
