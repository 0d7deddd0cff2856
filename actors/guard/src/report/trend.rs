//! A guardrail's comparisons over time, for charts. No decision reads them.

use featureops_proto::timestamp;
use featureops_proto::v1::guard_trend::Point;
use featureops_proto::v1::{GuardEvidence, GuardInputs, GuardPeriod, GuardSeries, GuardTrend};

use crate::checks::slope;
use crate::data::periods::HORIZON;

const MAX_TRENDS: usize = 8;

#[must_use]
pub fn trends(inputs: &GuardInputs) -> Vec<GuardTrend> {
    let time = |period: i64| Some(timestamp(period.saturating_mul(inputs.period_ms)));
    let is_whole = |series: &&GuardSeries| {
        series
            .rule
            .as_ref()
            .is_some_and(|rule| rule.route.is_empty())
    };

    let compared = inputs
        .series
        .iter()
        .filter(is_whole)
        .map(|series| GuardTrend {
            rule: series.rule.clone(),
            variant: series.variant.clone(),
            is_count: series.is_count,
            points: series
                .periods
                .iter()
                .map(|period| Point {
                    time: time(period.period),
                    ..point(series, period)
                })
                .collect(),
            forecast: forecast(series)
                .into_iter()
                .flatten()
                .map(|(period, point)| Point {
                    time: time(period),
                    ..point
                })
                .collect(),
        });

    let totals = inputs.totals.iter().map(|totals| {
        let limit = totals.rule.as_ref().and_then(|rule| rule.bound);
        let point = |(period, value): (&i64, &f64)| Point {
            time: time(*period),
            value: Some(*value),
            expected: None,
            limit,
        };

        GuardTrend {
            rule: totals.rule.clone(),
            variant: String::new(),
            is_count: !totals.is_rate
                && totals
                    .rule
                    .as_ref()
                    .is_some_and(super::plain_readings::is_share),
            points: totals
                .periods
                .iter()
                .zip(&totals.values)
                .map(point)
                .collect(),
            forecast: Vec::new(),
        }
    });

    compared
        .chain(totals)
        .filter(|trend| !trend.points.is_empty())
        .take(MAX_TRENDS)
        .collect()
}

/// The expected values from the last period on. Control and the limit stay at their recent means.
fn forecast(series: &GuardSeries) -> Option<impl Iterator<Item = (i64, Point)>> {
    let found = slope::outlook(series)?;
    let last = series.periods.last()?.period;
    let recent = series
        .periods
        .iter()
        .rev()
        .take(HORIZON as usize)
        .map(|period| point(series, period));

    let pairs: Vec<[f64; 2]> = recent
        .filter_map(|point| Some([point.expected.unwrap_or(0.0), point.limit?]))
        .collect();
    let [zero, limit] = pairs
        .iter()
        .fold([0.0; 2], |[a, b], [period_expected, period_limit]| {
            [a + period_expected, b + period_limit]
        })
        .map(|sum| sum / pairs.len() as f64);

    // An absolute lower limit is measured from a value that the chart does not have.
    let is_drawn = limit.is_finite()
        && series
            .rule
            .as_ref()
            .is_some_and(|rule| rule.bound.is_none() || !rule.higher_is_better());

    let ahead = move |ahead: i64| {
        let value = zero + (limit - zero) * (found.level + found.slope * ahead as f64);
        (
            last + ahead,
            Point {
                time: None,
                value: Some(value),
                expected: None,
                limit: Some(limit),
            },
        )
    };

    is_drawn.then(|| (0..=HORIZON).map(ahead))
}

fn point(series: &GuardSeries, period: &GuardPeriod) -> Point {
    let Some(rule) = &series.rule else {
        return Point::default();
    };
    if crate::quantile_of(rule).is_some() {
        return Point {
            time: None,
            value: Some(period.harm),
            expected: None,
            limit: Some(1.0),
        };
    }

    let mean = |sums: &[f64]| Some(sums.get(1)? / sums.first().filter(|count| **count > 0.0)?);
    let (control, treated) = period
        .counts
        .split_at_checked(2)
        .unwrap_or((&period.control, &period.treated));

    if series.evidence() == GuardEvidence::Limit {
        return Point {
            time: None,
            value: mean(treated),
            expected: None,
            limit: rule.bound,
        };
    }

    let expected = mean(control);
    let worse = if rule.higher_is_better() { -1.0 } else { 1.0 };
    let limit = expected.map(|expected| {
        expected + worse * (expected.abs() * series.margin).max(rule.minimum_change)
    });
    Point {
        time: None,
        value: mean(treated),
        expected,
        limit,
    }
}
