//! How many users CUPED saves on a log of purchases, by the result's own estimator.
//!
//! Each week is an A/A test of revenue. A user enrolls at their first purchase of the week, and is followed for the default
//! window. The covariate is their revenue in the two weeks before, as the history computes it.

use std::collections::BTreeMap;

use featureops_decision::estimator::Accumulator;
use featureops_decision::result::table;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricSums, ResultMetric, SumsGroup};

const WINDOW_DAYS: f64 = 7.0;
const PAST_DAYS: f64 = 14.0;

/// For each week, the share of users that the adjustment makes unnecessary. The log has the columns `user,day,value`.
pub fn savings(log: &str) -> Result<Vec<f64>, String> {
    let mut users = BTreeMap::<&str, Vec<(f64, f64)>>::new();
    for (at, line) in log.lines().enumerate().skip(1) {
        let mut cells = line.split(',').map(str::trim);
        let user = cells.next().unwrap_or_default();
        let mut number = || {
            cells
                .next()?
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite())
        };

        let purchase = number()
            .zip(number())
            .filter(|(day, _)| (0.0..36_500.0).contains(day));
        let purchase = purchase.ok_or_else(|| {
            format!(
                "line {} must be a user, the days since the log's start and a value",
                at + 1
            )
        })?;

        users.entry(user).or_default().push(purchase);
    }

    let last_day = users
        .values()
        .flatten()
        .map(|(day, _)| *day)
        .fold(0.0, f64::max);

    let week = |start: f64| {
        let mut cells = [Accumulator::default(), Accumulator::default()];
        for (at, purchases) in users.values().enumerate() {
            let between = |from: f64, to: f64| {
                purchases
                    .iter()
                    .filter(move |(day, _)| (from..to).contains(day))
            };

            let Some(first) = between(start, start + 7.0)
                .map(|(day, _)| *day)
                .reduce(f64::min)
            else {
                continue;
            };

            let periods = [(first, first + WINDOW_DAYS), (first - PAST_DAYS, first)];
            let row = periods.map(|(from, to)| between(from, to).map(|(_, value)| value).sum());
            cells.get_mut(at % 2)?.add(&row);
        }

        let sums = MetricSums {
            metric: Some(ResultMetric {
                form: Form::Mean.into(),
                ..Default::default()
            }),
            groups: vec![SumsGroup {
                cells: cells.iter().map(Accumulator::cell).collect(),
                ..Default::default()
            }],
            ..Default::default()
        };

        let found = table(&["a".to_owned(), "b".to_owned()], &sums, users.len() as f64);
        found
            .cells
            .get(1)
            .filter(|cell| cell.p_value.is_some())
            .map(|cell| cell.variance_reduction())
    };

    let starts = (0..)
        .map(|week| PAST_DAYS + 7.0 * f64::from(week))
        .take_while(|start| start + 7.0 + WINDOW_DAYS <= last_day);
    Ok(starts.filter_map(week).collect())
}
