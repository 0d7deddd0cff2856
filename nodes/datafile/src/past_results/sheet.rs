//! Reads a lift and its standard error from the columns that teams keep: counts, intervals or p-values.

use std::cell::RefCell;
use std::collections::BTreeSet;

use featureops_decision::analysis::distribution::normal_quantile;
use featureops_text::format::parse_fraction;
use featureops_values::time::{any_time, with_year_first};
use prost_types::Timestamp;

use crate::{Row, Table};

pub type Names = &'static [&'static str];

const EFFECT: Names = &["effect", "lift", "uplift", "relative_lift"];
const ERROR: Names = &["se", "standard_error", "std_error", "stderr"];
const LOWER: Names = &[
    "ci_lower",
    "ci_low",
    "lower",
    "lower_bound",
    "lift_lower",
    "lower_ci",
];
const UPPER: Names = &[
    "ci_upper",
    "ci_high",
    "upper",
    "upper_bound",
    "lift_upper",
    "upper_ci",
];
const P_VALUE: Names = &["p_value", "pvalue", "p"];
const CONFIDENCE: Names = &["confidence", "significance", "statistical_significance"];
const USERS: Names = &[
    "visitors",
    "users",
    "n",
    "sample_size",
    "sessions",
    "impressions",
];
const CONVERSIONS: Names = &["conversions", "converted", "successes", "clicks"];
const CONTROL: Names = &["control", "a", "baseline", "original"];
const TREATMENT: Names = &["variant", "treatment", "b", "test", "variation"];
/// Spreadsheets count days from 1899-12-30.
const UNIX_EPOCH_SERIAL: f64 = 25_569.0;

/// Users and conversions.
pub type Counts = (f64, f64);

pub enum Measure {
    /// With its standard error.
    Lift(f64, f64),
    /// A lift in percent, whose standard error has no unit. [`are_errors_in_percent`] decides it for the whole sheet.
    Unscaled(f64, f64),
    Arm(Counts),
}

/// The columns that an import has taken something from.
#[derive(Default)]
pub struct Used(RefCell<BTreeSet<usize>>);

impl Used {
    /// Notes a column, and passes it on.
    pub fn mark(&self, column: Option<usize>) -> Option<usize> {
        self.0.borrow_mut().extend(column);
        column
    }

    /// The headings of all other columns.
    pub fn others<'a>(&self, table: &'a Table) -> Vec<&'a str> {
        let used = self.0.borrow();
        let headings = table.columns().iter().enumerate();

        headings
            .filter(|(column, heading)| !used.contains(column) && !heading.is_empty())
            .map(|(_, heading)| heading.as_str())
            .collect()
    }
}

/// A heading may end in a percent sign, as "Lift (%)" does.
pub fn find(table: &Table, names: &[&str]) -> Option<usize> {
    ["", "(%)", "%"].iter().find_map(|unit| {
        names
            .iter()
            .find_map(|name| table.find(&format!("{name}{unit}")))
    })
}

fn is_in_percent(table: &Table, column: usize) -> bool {
    table
        .columns()
        .get(column)
        .is_some_and(|heading| heading.contains('%'))
}

/// The heading of the lifts, if it says that they are percentages.
pub fn heading_in_percent(table: &Table) -> Option<&String> {
    let column = find(table, EFFECT).filter(|column| is_in_percent(table, *column))?;
    table.columns().get(column)
}

/// Whether these lifts' standard errors are percentages: as fractions, they would be large and dwarf their lifts.
pub fn are_errors_in_percent(lifts: &[(f64, f64)]) -> bool {
    const LARGE_ERROR: f64 = 0.05;
    let dwarfed = lifts
        .iter()
        .filter(|(lift, error)| *error > LARGE_ERROR.max(10.0 * lift.abs()));
    2 * dwarfed.count() > lifts.len()
}

/// A cell's number. Under a heading in percent, 6.5 is 0.065.
fn number(row: Row<'_>, column: usize) -> Result<Option<f64>, String> {
    let has_sign = row.text(column).is_some_and(|text| text.contains('%'));
    let divisor = if is_in_percent(row.table(), column) && !has_sign {
        100.0
    } else {
        1.0
    };

    Ok(row.number(column)?.map(|number| number / divisor))
}

/// The row's p-value, or else 1 minus its confidence. A bound such as `<0.01` counts as that value, which errs toward caution.
fn p_value(row: Row<'_>, used: &Used) -> Result<Option<f64>, String> {
    let read = |names: Names, bound_sign: char| {
        let Some(column) = used.mark(find(row.table(), names)) else {
            return Ok(None);
        };
        let bound = row
            .text(column)
            .and_then(|text| text.strip_prefix(bound_sign));

        match bound.and_then(|bound| parse_fraction(bound.trim()).ok()) {
            Some(bound) => Ok(Some(bound)),
            None => number(row, column),
        }
    };

    if let Some(p_value) = read(P_VALUE, '<')? {
        return Ok(Some(p_value));
    }

    let as_fraction = |confidence: f64| {
        if confidence > 1.0 {
            confidence / 100.0
        } else {
            confidence
        }
    };
    Ok(read(CONFIDENCE, '>')?.map(|confidence| 1.0 - as_fraction(confidence)))
}

fn of_arm(table: &Table, arms: Names, names: Names) -> Option<usize> {
    arms.iter().find_map(|arm| {
        names
            .iter()
            .find_map(|name| find(table, &[&format!("{arm}_{name}"), &format!("{name}_{arm}")]))
    })
}

/// Names that identify the header row.
pub fn headings() -> Vec<String> {
    [
        "effect",
        "lift",
        "se",
        "standard_error",
        "visitors",
        "conversions",
        "control_visitors",
    ]
    .map(str::to_owned)
    .into()
}

pub fn is_control(variant: &str) -> bool {
    ["control", "baseline", "original"]
        .iter()
        .any(|name| variant.eq_ignore_ascii_case(name))
}

pub fn check(table: &Table) -> Result<(), String> {
    let has = |names| find(table, names).is_some();
    let missing = match has(EFFECT) {
        _ if of_arm(table, CONTROL, USERS).is_some() || (has(USERS) && has(CONVERSIONS)) => {
            return Ok(());
        }
        true if has(ERROR) || has(LOWER) || has(P_VALUE) || has(CONFIDENCE) => return Ok(()),
        true => "se",
        false => "effect",
    };
    table
        .column(missing)
        .map(drop)
        .map_err(|error| format!("{error}; counts per variant, an interval or a p-value also work"))
}

/// The relative lift, with its standard error by the delta method.
pub fn lift(control: Counts, treatment: Counts) -> Result<(f64, f64), String> {
    if [control, treatment].iter().any(|(users, conversions)| {
        *conversions < 1.0 || conversions > users || conversions.fract() != 0.0
    }) {
        return Err(
            "each variant needs a whole number of conversions, from 1 to its visitors".to_owned(),
        );
    }
    let ratio = (treatment.1 / treatment.0) / (control.1 / control.0);
    let variance: f64 = [control, treatment]
        .iter()
        .map(|(users, conversions)| conversions.recip() - users.recip())
        .sum();
    Ok((ratio - 1.0, ratio * variance.sqrt()))
}

/// A row's number, with its column.
#[derive(Clone, Copy)]
struct Figure {
    column: usize,
    value: f64,
}

/// Reads the first form of result that the row has in full.
pub fn measure(row: Row<'_>, used: &Used) -> Result<Measure, String> {
    let table = row.table();
    let figure = |column: Option<usize>| -> Result<Option<Figure>, String> {
        let Some(column) = column else {
            return Ok(None);
        };
        Ok(number(row, column)?.map(|value| Figure { column, value }))
    };
    let named = |names: Names| {
        names
            .iter()
            .find_map(|name| figure(find(table, &[name])).transpose())
            .transpose()
    };
    // Nobody counts 12.4 visitors, so in a count a mark that could be a decimal one separates thousands.
    let count = |column: Option<usize>| {
        let grouped = column
            .filter(|column| row.is_ambiguous(*column))
            .and_then(|column| {
                let value = row.text(column)?.replace([',', '.'], "").parse().ok()?;
                Some(Figure { column, value })
            });
        grouped.map_or_else(|| figure(column), |figure| Ok(Some(figure)))
    };
    let named_count = |names: Names| {
        names
            .iter()
            .find_map(|name| count(find(table, &[name])).transpose())
            .transpose()
    };
    let counts = |arms| {
        Ok::<_, String>(count(of_arm(table, arms, USERS))?.zip(count(of_arm(
            table,
            arms,
            CONVERSIONS,
        ))?))
    };

    let take = |figure: Figure| {
        used.mark(Some(figure.column));
        figure.value
    };
    let take_both = |(first, second)| (take(first), take(second));

    let effect = named(EFFECT)?;
    let is_percentage = |figure: Figure| {
        is_in_percent(table, figure.column)
            || row
                .text(figure.column)
                .is_some_and(|text| text.contains('%'))
    };
    let lacks_unit = |spread: Figure| effect.is_some_and(is_percentage) && !is_percentage(spread);
    let with_error = |lift: f64, error: f64, spread: Figure| {
        if lacks_unit(spread) {
            Measure::Unscaled(lift, error)
        } else {
            Measure::Lift(lift, error)
        }
    };

    if let Some((effect, error)) = effect.zip(named(ERROR)?) {
        return Ok(with_error(take(effect), take(error), error));
    }
    if let Some((control, variant)) = counts(CONTROL)?.zip(counts(TREATMENT)?) {
        return lift(take_both(control), take_both(variant))
            .map(|(lift, error)| Measure::Lift(lift, error));
    }

    let has_test = effect.is_some()
        && [LOWER, P_VALUE]
            .iter()
            .any(|names| find(table, names).is_some())
        && find(table, &["variant", "arm", "variation", "group"]).is_none();
    if let Some(counts) = named_count(USERS)?
        .zip(named_count(CONVERSIONS)?)
        .filter(|_| !has_test)
    {
        return Ok(Measure::Arm(take_both(counts)));
    }

    let effect = take(effect.ok_or("the effect is missing")?);
    let Some((lower, upper)) = named(LOWER)?.zip(named(UPPER)?) else {
        return by_p_value(effect, p_value(row, used)?);
    };

    let interval = take(lower)..=take(upper);
    let error = (upper.value - lower.value) / (2.0 * normal_quantile(0.975));
    if interval.contains(&effect) {
        Ok(with_error(effect, error, upper))
    } else if lacks_unit(upper) && interval.contains(&(100.0 * effect)) {
        Ok(Measure::Lift(effect, error / 100.0))
    } else {
        Err("the interval does not contain the effect; give both as relative lifts".to_owned())
    }
}

fn by_p_value(effect: f64, p_value: Option<f64>) -> Result<Measure, String> {
    match p_value {
        Some(p) if p > 0.0 && p < 1.0 && effect != 0.0 => Ok(Measure::Lift(
            effect,
            effect.abs() / -normal_quantile(p / 2.0),
        )),
        Some(_) => {
            Err("a p-value or a confidence must lie strictly between 0 and 1, and its effect cannot be 0".to_owned())
        }
        None => Err("the standard error is missing".to_owned()),
    }
}

/// Also a spreadsheet's serial number of a day from 1982 to 2119. `is_day_first` says how to read a date such as `02/06/2026`.
pub fn date(
    row: Row<'_>,
    column: usize,
    is_day_first: Option<bool>,
) -> Result<Option<Timestamp>, String> {
    if let Some((text, is_day_first)) = row.text(column).zip(is_day_first)
        && let Some(text) = with_year_first(text, is_day_first)
    {
        let reason = if is_day_first {
            "is no date with the day first"
        } else {
            "is no date with the month first"
        };
        return any_time(&text)
            .map(Some)
            .map_err(|_| row.invalid(column, reason));
    }

    match row
        .text(column)
        .and_then(|text| text.parse::<f64>().ok())
        .filter(|days| (30_000.0..80_000.0).contains(days))
    {
        Some(days) => Ok(Some(Timestamp {
            seconds: ((days - UNIX_EPOCH_SERIAL) * 86_400.0).round() as i64,
            nanos: 0,
        })),
        None => row.event_time(column),
    }
}
