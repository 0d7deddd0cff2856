//! What the tests leave out: very large users. Readings include them, and they are checked one by one.
//!
//! Four who keep failing in the variant, and none in control, are harm. So are slow ones, if control has enough large users
//! to show that they are not slow anyway. Two or three usually lead to a proposal, and one
//! holds growth without reducing traffic.

use featureops_proto::v1::{GuardRule, GuardSeries};

use crate::checks::exact::rate_bound;
use crate::data::compare::{excess, failure_rate, sign};
use crate::data::periods::HORIZON;
use crate::data::traffic::{Histogram, Side};
use crate::{Cell, quantile_of};

/// A user keeps failing if their rate is clearly this far above the expected one.
const FAILING_RATE_INCREASE: f64 = 0.1;
const FAILING_Z: f64 = 3.0;
/// The failures from which a user can be said to keep failing.
const MIN_FAILURES: f64 = 2.5;
/// A user is slow if their mean is worse by this factor.
const SLOW_FACTOR: f64 = 2.5;
const MIN_EVENTS_OF_SLOW_USER: f64 = 20.0;
/// Large users put a reading beyond an absolute limit if it exceeds the limit by this share.
const BEYOND_LIMIT_SHARE: f64 = 0.2;
const MIN_EVENTS_BEYOND_LIMIT: f64 = 30.0;

/// The statistic and the events from each of the series' periods on.
fn since(rule: &GuardRule, side: &Side, series: &GuardSeries) -> Vec<[f64; 2]> {
    let mut cell = Cell::default();
    let mut histogram = Histogram::default();
    let mut end = i64::MAX;
    let of_row = |period: i64| {
        let periods = period..std::mem::replace(&mut end, period);
        side.cells
            .range(periods.clone())
            .for_each(|(_, period_cell)| cell.add(period_cell));
        side.bins
            .range(periods)
            .for_each(|(_, bins)| histogram.add(bins));
        [
            quantile_of(rule).map_or_else(|| cell.mean(), |quantile| histogram.quantile(quantile)),
            cell.events,
        ]
    };

    series
        .periods
        .iter()
        .rev()
        .map(|row| row.period)
        .map(of_row)
        .collect()
}

/// Adds the values over all traffic from `first` on.
pub fn add_whole(series: &mut GuardSeries, rule: &GuardRule, sides: [&Side; 2], first: i64) {
    let [reference, treated] = sides.map(Side::whole);
    let values = [
        rule.bound.or_else(|| reference.statistic(rule, first..)),
        treated.statistic(rule, first..),
    ];

    if let [Some(expected), Some(value)] = values {
        series.whole = vec![expected, value, treated.events(first..)];
    }
    series.left_out_users = sides.iter().map(|side| side.heavy.len() as u32).sum();
    if series.left_out_users > 0 {
        let [reference, treated] = [reference, treated].map(|side| since(rule, side, series));
        for (row, ([expected, compared], [value, events])) in series
            .periods
            .iter_mut()
            .rev()
            .zip(reference.into_iter().zip(treated))
        {
            let expected = if compared > 0.0 {
                rule.bound.unwrap_or(expected)
            } else {
                row.control_since
            };

            row.whole = vec![expected, value, events];
        }
    }
}

/// A side's large users who have recently failed far more than `usual`.
fn failing(rule: &GuardRule, side: &Side, from: i64, usual: f64) -> Vec<usize> {
    let pooled = side.whole().pooled(from..);
    let groups: Vec<[f64; 2]> = crate::data::compare::groups(rule, &pooled).collect();
    let fails = |at: &&usize| {
        groups.get(**at).is_some_and(|&[count, failures]| {
            failures >= MIN_FAILURES
                && rate_bound(count, failures, -FAILING_Z) > usual + FAILING_RATE_INCREASE
        })
    };

    // One request and its retries fall into a single period.
    let fails_again = |at: &&usize| {
        let has_failed = |cell: &&Cell| {
            crate::data::compare::groups(rule, cell)
                .nth(**at)
                .is_some_and(|[_, failures]| failures > 0.0)
        };

        side.whole()
            .cells
            .range(from..)
            .map(|(_, cell)| cell)
            .filter(has_failed)
            .count()
            > 1
    };

    side.heavy
        .iter()
        .filter(fails)
        .filter(fails_again)
        .copied()
        .collect()
}

/// The variant's large users whose mean is grossly worse than that of control, and of each large user there.
fn slow(rule: &GuardRule, control: &Side, treated: &Side, from: i64, expected: f64) -> Vec<usize> {
    let means = |side: &Side| {
        let pooled = side.whole().pooled(from..);
        let scale = pooled.events / pooled.total()[0];
        let mean = |at: &usize| {
            let [n, sum] = pooled
                .clusters
                .get(*at)
                .filter(|[count, _]| count * scale >= MIN_EVENTS_OF_SLOW_USER)?;

            Some((*at, sign(rule) * sum / n))
        };

        side.heavy.iter().filter_map(mean).collect::<Vec<_>>()
    };

    let worst = sign(rule)
        * means(control)
            .into_iter()
            .map(|(_, mean)| mean)
            .fold(sign(rule) * expected, f64::max);

    let margin = if rule.higher_is_better() {
        1.0 - SLOW_FACTOR.recip()
    } else {
        SLOW_FACTOR - 1.0
    };

    means(treated)
        .into_iter()
        .filter(|(_, mean)| excess(rule, margin, sign(rule) * mean, worst) > 0.0)
        .map(|(at, _)| at)
        .collect()
}

/// Whether the variant's other users are beyond the limit too, with at least half of the harm. No large user is then the cause.
pub fn is_harm_general(
    series: &GuardSeries,
    rule: &GuardRule,
    [control, treated]: [&Side; 2],
    from: i64,
) -> bool {
    let compare = || {
        let from = from.max(series.periods.last()?.period - HORIZON);
        let expected = rule
            .bound
            .or_else(|| control.whole().statistic(rule, from..))?;
        let of_all = treated.whole().statistic(rule, from..)?;
        let of_others = treated.statistic(rule, from..)?;

        Some(
            excess(rule, series.margin, of_others, expected) > 0.0
                && sign(rule) * (of_others - of_all.midpoint(expected)) > 0.0,
        )
    };

    !treated.heavy.is_empty() && compare() == Some(true)
}

/// Counts the variant's large users who keep failing, or who are slow since the period `slow_from`.
///
/// Returns the group of one who alone puts the reading beyond its limit.
pub fn check(
    series: &mut GuardSeries,
    rule: &GuardRule,
    [control, treated]: [&Side; 2],
    from: i64,
    slow_from: i64,
) -> Option<usize> {
    let from = from.max(series.periods.last()?.period - HORIZON);
    if treated.heavy.is_empty() {
        return None;
    }
    let expected = rule
        .bound
        .or_else(|| control.whole().statistic(rule, from..))?;
    let by_period = crate::data::readings::expected_by_period(series, from, expected);
    let is_worse = rule.bound.is_none()
        && quantile_of(rule).is_none()
        && sign(rule) * (by_period - expected) > 0.0;
    let expected = if is_worse { by_period } else { expected };
    let value = treated.whole().statistic(rule, from..)?;
    if series.shared_breach || excess(rule, series.margin, value, expected) <= 0.0 {
        return None;
    }
    let is_rate = !series.periods.first()?.counts.is_empty();
    let [others, mut failing_groups] = [control, treated].map(|side| {
        if is_rate {
            failing(rule, side, from, failure_rate(rule, expected))
        } else {
            Vec::new()
        }
    });

    let compares_means = !is_rate && quantile_of(rule).is_none() && rule.bound.is_none();
    if compares_means {
        failing_groups = slow(rule, control, treated, from.max(slow_from), expected);
    }
    if failing_groups.len() > others.len() {
        let [inside, outside] = [treated, control].map(|side| side.heavy.len() as f64);
        let all_here = (0..failing_groups.len())
            .map(|earlier| (inside - earlier as f64) / (inside + outside - earlier as f64));
        series.failing_users = failing_groups.len() as u32;
        series.failing_chance = if others.is_empty() {
            all_here.product()
        } else {
            1.0
        };

        return failing_groups.first().copied();
    }

    let pooled = treated.whole().pooled(from..);
    let least = if is_rate {
        failure_rate(
            rule,
            rate_bound(
                pooled.events,
                pooled.events * failure_rate(rule, value),
                -FAILING_Z,
            ),
        )
    } else {
        value
    };

    let is_hidden = rule.bound.is_some()
        && pooled.events >= MIN_EVENTS_BEYOND_LIMIT
        && excess(
            rule,
            if is_rate { 0.0 } else { BEYOND_LIMIT_SHARE },
            least,
            expected,
        ) > 0.0
        && quantile_of(rule).is_none()
        && treated
            .statistic(rule, from..)
            .is_none_or(|tested| excess(rule, 0.0, tested, expected) <= 0.0);

    if !is_hidden {
        return None;
    }

    let share = |at: &usize| {
        pooled.clusters.get(*at).map_or(0.0, |[count, sum]| {
            excess(rule, 0.0, *sum, count * expected)
        })
    };

    treated
        .heavy
        .iter()
        .copied()
        .max_by(|a, b| share(a).total_cmp(&share(b)))
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::GuardPeriod;

    use super::*;

    /// One group of users with 200 requests, and 31 with 10 each.
    fn side(large_user_ms: f64, others_ms: f64) -> Side {
        let mut clusters = vec![[10.0, 10.0 * others_ms]; 31];
        clusters.push([200.0, 200.0 * large_user_ms]);
        let cell = Cell {
            events: 510.0,
            clusters,
            ..Cell::default()
        };

        let mut side = Side::default();
        side.cells.insert(1, cell);
        side.without_heavy_users()
    }

    #[test]
    fn a_large_user_is_the_cause_only_while_the_others_are_well() {
        let series = GuardSeries {
            periods: vec![GuardPeriod {
                period: 1,
                ..GuardPeriod::default()
            }],
            margin: 0.2,
            ..GuardSeries::default()
        };
        let control = side(100.0, 100.0);
        let is_general = |treated: Side| {
            is_harm_general(&series, &GuardRule::default(), [&control, &treated], 0)
        };

        assert!(is_general(side(400.0, 300.0)));
        assert!(!is_general(side(400.0, 100.0)));
        assert!(
            !is_general(side(2_000.0, 130.0)),
            "the others have little of the harm"
        );
    }
}
