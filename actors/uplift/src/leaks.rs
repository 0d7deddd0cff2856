//! Finds features that give away the outcome, as `revenue` gives away `bought`.
//!
//! Such a feature was measured after the treatment. Users who are alike in it have the same outcome under both variants,
//! so a model that reads it finds no effect.

use std::collections::BTreeMap;

use crate::{Column, Values, mean};

/// A feature gives away who converted if it explains this share of that variance. Attributes of users explain far less.
const MAX_EXPLAINED_CONVERSION: f64 = 0.75;
/// A feature gives away the amount if it explains this share of its variance. The share is high, because last month's spending can predict this month's well.
const MAX_EXPLAINED_AMOUNT: f64 = 0.98;
/// Rarer values form one group, because a value that only one user has, such as an id, explains anything.
const MIN_GROUP_USERS: usize = 10;

/// The rows with each value of a category. A number is either missing, zero or something else.
fn groups(column: &Column, rows: &[usize]) -> Vec<Vec<usize>> {
    let mut by_value: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for &row in rows {
        let value = match &column.values {
            Values::Categories { codes, .. } => codes[row],
            Values::Numbers(numbers) if numbers[row].is_nan() => 2,
            Values::Numbers(numbers) => u32::from(numbers[row] != 0.0),
        };
        by_value.entry(value).or_default().push(row);
    }

    let (mut common, rare): (Vec<_>, Vec<_>) = by_value
        .into_values()
        .partition(|group| group.len() >= MIN_GROUP_USERS);
    common.push(rare.concat());
    common
}

fn tells_who_converted(column: &Column, outcomes: &[f64], rows: &[usize]) -> bool {
    let squared_errors = |group: &[usize]| {
        let rate = mean(group, |row| f64::from(outcomes[row] != 0.0));
        group.len() as f64 * rate * (1.0 - rate)
    };
    let unexplained: f64 = groups(column, rows)
        .iter()
        .map(|group| squared_errors(group))
        .sum();

    unexplained < (1.0 - MAX_EXPLAINED_CONVERSION) * squared_errors(rows)
}

fn tells_the_amount(column: &Column, outcomes: &[f64], rows: &[usize]) -> bool {
    let Values::Numbers(numbers) = &column.values else {
        return false;
    };
    let present: Vec<usize> = rows
        .iter()
        .copied()
        .filter(|row| numbers[*row].is_finite())
        .collect();
    let covariance = |left: &[f64], right: &[f64]| {
        let left_mean = mean(&present, |row| left[row]);
        let right_mean = mean(&present, |row| right[row]);
        mean(&present, |row| {
            (left[row] - left_mean) * (right[row] - right_mean)
        })
    };
    let explained = covariance(numbers, outcomes).powi(2)
        / (covariance(numbers, numbers) * covariance(outcomes, outcomes));

    present.len() >= MIN_GROUP_USERS && explained > MAX_EXPLAINED_AMOUNT
}

/// `rows` are those that have an outcome.
pub fn gives_away_outcome(column: &Column, outcomes: &[f64], rows: &[usize]) -> bool {
    tells_who_converted(column, outcomes, rows) || tells_the_amount(column, outcomes, rows)
}

#[cfg(test)]
mod tests {
    use crate::{Column, Data, Options, Values, fit};

    #[test]
    fn columns_that_give_away_the_outcome_are_left_out_and_named() {
        let users = 0..3_000_u32;
        let subscribes = |user: u32| user / 2 % 50 < 2 + 3 * (user % 2);
        let numbers = |name: &str, value: &dyn Fn(u32) -> f64| Column {
            name: name.to_owned(),
            values: Values::Numbers(users.clone().map(value).collect()),
        };
        let invoices: Vec<String> = users
            .clone()
            .map(|user| {
                if subscribes(user) {
                    format!("i{user}")
                } else {
                    String::new()
                }
            })
            .collect();
        let data = Data {
            features: vec![
                numbers("age", &|user| f64::from(18 + user / 100)),
                numbers("fee", &|user| {
                    f64::from(subscribes(user)) * f64::from(1 + user % 97)
                }),
                Column::categorical("invoice", invoices.iter().map(String::as_str)),
            ],
            groups: Vec::new(),
            treated: users.clone().map(|user| user % 2 == 1).collect(),
            outcomes: users
                .clone()
                .map(|user| f64::from(subscribes(user)))
                .collect(),
        };

        let report = fit(&data, &Options::default(), &|_| false).unwrap().report;

        assert_eq!(report.features, ["age"]);
        assert!((report.average_effect.unwrap().estimate - 0.06).abs() < 0.005);
        for (note, name) in report.notes[..2].iter().zip(["fee", "invoice"]) {
            assert!(note.starts_with(&format!("{name} is left out")), "{note}");
        }
    }
}
