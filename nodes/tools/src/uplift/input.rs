//! Reads an uplift table: finds the two arms, and decides which columns are numbers and which are categories.

use std::collections::BTreeMap;

use featureops_datafile::values::{boolean, is_missing_arm};
use featureops_datafile::{Row, Table};
use featureops_terminal::session::progress;
use featureops_terminal::table_args::print_notes;
use featureops_uplift::{Column, Data, Options, Values};

use super::UpliftArgs;
use crate::replay::source::CONTROL_NAMES;

const MAX_CELLS: usize = 50_000_000;
/// Distinct texts kept per column. Later ones are too rare to matter.
const MAX_LEVELS: usize = 10_000;
const MAX_ARMS: usize = 32;

/// A column's cells, both as numbers and as text.
#[derive(Default)]
struct Cells {
    numbers: Vec<f64>,
    codes: Vec<u32>,
    levels: BTreeMap<String, u32>,
    not_numbers: usize,
    first_error: String,
}

impl Cells {
    fn push_text(&mut self, text: &str) {
        let known = self.levels.get(text).copied();
        let code = known.unwrap_or_else(|| {
            let next = self.levels.len();
            *self
                .levels
                .entry(if next < MAX_LEVELS { text } else { "" }.to_owned())
                .or_insert(next as u32)
        });
        self.codes.push(code);
    }

    fn push(&mut self, row: Row<'_>, column: usize) -> Result<(), String> {
        self.push_text(row.text(column).unwrap_or_default());
        let number = match row.number(column) {
            Ok(number) => number,
            Err(message) if row.is_ambiguous(column) => return Err(row.error(&message)),
            Err(message) => {
                if self.not_numbers == 0 {
                    self.first_error = row.error(&message);
                }
                self.not_numbers += 1;
                None
            }
        };
        self.numbers.push(number.unwrap_or(f64::NAN));
        Ok(())
    }

    fn is_row_number(&self) -> bool {
        self.numbers.len() > 2
            && self
                .numbers
                .iter()
                .zip(self.numbers.iter().skip(1))
                .all(|(a, b)| b - a == 1.0)
    }

    fn into_column(self, name: &str) -> Column {
        let numbers = self
            .numbers
            .iter()
            .filter(|number| !number.is_nan())
            .count();

        let is_boolean_word =
            |level: &String| level.contains(char::is_alphabetic) && boolean(level).is_some();
        let values = if self.not_numbers * 20 <= numbers && !self.levels.keys().any(is_boolean_word)
        {
            if self.not_numbers > 0 {
                progress(&format!(
                    "warning: {} values count as missing; the first is in {}",
                    self.not_numbers, self.first_error
                ));
            }

            Values::Numbers(self.numbers)
        } else {
            let by_code: BTreeMap<u32, String> = self
                .levels
                .into_iter()
                .map(|(level, code)| (code, level))
                .collect();

            Values::Categories {
                levels: by_code.into_values().collect(),
                codes: self.codes,
            }
        };

        Column {
            name: name.to_owned(),
            values,
        }
    }
}

/// A spreadsheet may write the arm 1 as `1.0`.
fn arm_name(text: &str) -> &str {
    let whole = text.split_once(['.', ',']).filter(|(whole, rest)| {
        whole.parse::<i32>().is_ok() && rest.bytes().all(|digit| digit == b'0')
    });
    if is_missing_arm(text) {
        ""
    } else {
        whole.map_or(text, |(whole, _)| whole)
    }
}

/// The names of control and treatment.
fn choose_arms<'a>(
    names: &[&'a str],
    control: Option<&str>,
    variant: Option<&str>,
) -> Result<[&'a str; 2], String> {
    let listed = names
        .iter()
        .map(|name| format!("'{name:.40}'"))
        .collect::<Vec<_>>()
        .join(", ");

    if names.len() < 2 {
        return Err(format!(
            "needs control and another variant, but has {}",
            if names.is_empty() { "none" } else { &listed }
        ));
    }

    let find = |test: &dyn Fn(&str) -> bool| names.iter().copied().find(|name| test(name));
    let named = |wanted: &str| {
        find(&|name| name == arm_name(wanted))
            .ok_or_else(|| format!("has no variant '{wanted}'; its variants are {listed}"))
    };

    let other = |known: &str| find(&|name| names.len() == 2 && name != known);
    let variant = variant.map(named).transpose()?;
    let control = control
        .map(named)
        .transpose()?
        .or_else(|| variant.and_then(other))
        .or_else(|| {
            CONTROL_NAMES
                .iter()
                .find_map(|word| find(&|name| name.eq_ignore_ascii_case(word)))
        })
        .or_else(|| {
            find(&|name| {
                boolean(name) == Some(false)
                    || ["no ", "no_", "untreated"]
                        .iter()
                        .any(|start| name.to_lowercase().starts_with(start))
            })
        })
        .ok_or_else(|| {
            format!("has the variants {listed}; name the control variant with --control")
        })?;

    let variant = variant
        .or_else(|| other(control))
        .filter(|variant| *variant != control);
    Ok([
        control,
        variant.ok_or_else(|| {
            format!(
                "has the variants {listed}; name the one to compare with '{control}' with --variant"
            )
        })?,
    ])
}

pub fn read(args: &UpliftArgs) -> Result<(Data, Options), String> {
    let model = &args.model;
    let expected = [&args.treatment, &args.outcome]
        .into_iter()
        .chain(&model.features)
        .chain(&model.groups)
        .cloned()
        .collect();

    let options = featureops_datafile::Options {
        expected,
        only_expected: !model.features.is_empty(),
        ..args.table.options()
    };

    let mut table = Table::open(&args.file, &options)?;
    let treatment = table.column(&args.treatment)?;
    let outcome = table.column(&args.outcome)?;
    let locate = |names: &[String]| {
        names
            .iter()
            .map(|name| table.column(name))
            .collect::<Result<Vec<_>, _>>()
    };

    let mut features = locate(&model.features)?;
    let groups = locate(&model.groups)?;
    if treatment == outcome || features.contains(&treatment) || features.contains(&outcome) {
        return Err(
            "the treatment, the outcome and the features must be different columns".to_owned(),
        );
    }

    if features.is_empty() {
        features.extend(
            (0..table.columns().len()).filter(|column| ![treatment, outcome].contains(column)),
        );
    }

    let mut columns: BTreeMap<usize, Cells> = features
        .iter()
        .chain(&groups)
        .map(|column| (*column, Cells::default()))
        .collect();

    let mut data = Data::default();
    let mut arms = Cells::default();
    while let Some(row) = table.next_row()? {
        arms.push_text(arm_name(row.raw(treatment)));
        data.outcomes.push(
            row.number(outcome)
                .map_err(|message| row.error(&message))?
                .unwrap_or(f64::NAN),
        );

        columns
            .iter_mut()
            .try_for_each(|(column, cells)| cells.push(row, *column))?;
        if arms.levels.len() > MAX_ARMS {
            return Err(format!(
                "column '{}' has more than {MAX_ARMS} values; --treatment must name the variants",
                args.treatment
            ));
        }

        if data.outcomes.len() * (columns.len() + 8) > MAX_CELLS {
            return Err(row.error(
                "the table is too large; sample its rows, or choose fewer columns with --features",
            ));
        }
    }

    print_notes(&table);

    let names: Vec<&str> = arms
        .levels
        .keys()
        .map(String::as_str)
        .filter(|name| !name.is_empty())
        .collect();

    let [control, variant] =
        choose_arms(&names, args.control.as_deref(), model.variant.as_deref())?;
    let [control_code, variant_code] = [control, variant].map(|name| arms.levels.get(name));
    for (code, outcome) in arms.codes.iter().zip(&mut data.outcomes) {
        data.treated.push(Some(code) == variant_code);
        if ![control_code, variant_code].contains(&Some(code)) {
            *outcome = f64::NAN;
        }
    }

    for (index, cells) in columns {
        let name = table.columns().get(index).map_or("", String::as_str);
        if model.features.is_empty() && cells.is_row_number() {
            progress(&format!(
                "note: column '{name}' only numbers the rows, so it is not a feature"
            ));
            continue;
        }

        let column = cells.into_column(name);
        data.groups
            .extend(groups.contains(&index).then(|| column.clone()));
        data.features
            .extend(features.contains(&index).then_some(column));
    }

    // The result then does not depend on the order of the file's columns.
    data.features.sort_by(|a, b| a.name.cmp(&b.name));
    let options = Options {
        outcome: args.outcome.clone(),
        treatment: variant.to_owned(),
        control: control.to_owned(),
        lower_is_better: args.lower_is_better,
        cost: model.cost,
        seed: args.seed,
    };

    Ok((data, options))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_number_is_not_a_category() {
        let mut table =
            Table::from_bytes("plan;rent\npro;1.250\nfree;980\n", &Default::default()).unwrap();
        let row = table.next_row().unwrap().unwrap();
        assert_eq!(Cells::default().push(row, 0), Ok(()));
        assert!(
            Cells::default()
                .push(row, 1)
                .unwrap_err()
                .contains("--decimal-comma")
        );
    }

    #[test]
    fn arms_are_recognized_or_asked_for() {
        assert_eq!(choose_arms(&["0", "1"], None, None), Ok(["0", "1"]));
        assert_eq!(
            choose_arms(&["blue", "red"], None, Some("blue")),
            Ok(["red", "blue"])
        );

        assert!(
            choose_arms(&["blue", "red"], None, None)
                .unwrap_err()
                .contains("--control")
        );

        let emails = ["Mens E-Mail", "No E-Mail", "Womens E-Mail"];
        assert!(
            choose_arms(&emails, None, None)
                .unwrap_err()
                .contains("'No E-Mail' with --variant")
        );

        assert_eq!(
            ["1.0", "1.5", "NA", "None"].map(arm_name),
            ["1", "1.5", "", "None"]
        );
    }
}
