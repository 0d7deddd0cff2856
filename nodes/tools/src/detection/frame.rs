//! Reads a table with one series per column, or with one row per series and time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use featureops_datafile::{Row, Table, same_name, values};
use featureops_terminal::session::progress;
use featureops_text::nearest::suggestion;
use featureops_values::time::any_time;

use super::{FileArgs, MAX_CELLS, range_query, read_rows, units};

const TIME_NAMES: [&str; 14] = [
    "timestamp",
    "time",
    "datetime",
    "date",
    "unix_timestamp",
    "ts",
    "ds",
    "t",
    "minute",
    "hour",
    "day",
    "week",
    "month",
    "year",
];
const VALUE_NAMES: [&str; 5] = ["value", "y", "target", "treated", "treatment"];
/// Smaller numbers are positions, such as day numbers, and not Unix times.
pub const MIN_UNIX_TIME: f64 = 1e8;

/// A plain number, or a date or time as Unix seconds.
pub fn parse_time(text: &str) -> Result<f64, String> {
    if let Some(number) = text
        .parse::<f64>()
        .ok()
        .filter(|number| number.abs() < MIN_UNIX_TIME)
    {
        return Ok(number);
    }
    let time = any_time(text).map_err(|reason| format!("'{}' {reason}", values::excerpt(text)))?;
    Ok(time.seconds as f64 + f64::from(time.nanos) / 1e9)
}

/// Like [`parse_time`], in the file's own number format.
pub fn time_in(row: Row<'_>, column: usize) -> Result<f64, String> {
    parse_time(row.raw(column)).or_else(|error| {
        row.number(column)
            .ok()
            .flatten()
            .map_or(Err(error), |number| parse_time(&number.to_string()))
    })
}

#[derive(Debug, Default)]
pub struct Column {
    /// With several header rows, their cells joined by `/`.
    pub name: String,
    /// The first header cell, if there are several.
    pub group: Option<String>,
    /// NaN where a value is missing.
    pub values: Vec<f64>,
    /// About the first cell that is not a number.
    error: Option<String>,
    /// The unit of its numbers other than zero. Empty for plain ones.
    unit: Option<String>,
    /// The cells that are not numbers, by row.
    labels: BTreeMap<usize, String>,
}

impl Column {
    fn push(&mut self, row: Row<'_>, index: usize) {
        let plain = row
            .number(index)
            .map(|value| value.map(|value| (value, String::new())));
        let value =
            match plain.or_else(|message| units::parse(row.raw(index)).map(Some).ok_or(message)) {
                Ok(Some((value, unit)))
                    if value != 0.0 && *self.unit.get_or_insert_with(|| unit.clone()) != unit =>
                {
                    self.error.get_or_insert_with(|| {
                        row.error(&format!(
                            "column '{}' mixes units that cannot be converted",
                            self.name
                        ))
                    });

                    f64::NAN
                }
                Ok(value) => value.map_or(f64::NAN, |(value, _)| value),
                Err(message) => {
                    self.error.get_or_insert_with(|| row.error(&message));
                    self.labels
                        .insert(self.values.len(), row.raw(index).to_owned());
                    f64::NAN
                }
            };

        self.values.push(value);
    }

    fn has_numbers(&self) -> bool {
        self.values.iter().any(|value| value.is_finite())
    }

    fn checked(&self) -> Result<&Self, String> {
        self.error.clone().map_or(Ok(self), Err)
    }
}

#[derive(Debug)]
pub struct Time {
    pub value: f64,
    /// As the file spells it.
    pub label: String,
    /// The position in the file, from 0.
    pub row: usize,
}

/// The rows in time order. Without a time column, rows are numbered from 0.
#[derive(Debug, Default)]
pub struct Frame {
    pub times: Vec<Time>,
    columns: Vec<Column>,
}

impl Frame {
    pub fn read(path: &Path, args: &FileArgs, time: Option<&str>) -> Result<Self, String> {
        let mut table = range_query::open(path, &args.options(time.as_slice()))?;
        let mut time = time
            .map(|name| table.column(name))
            .transpose()?
            .or_else(|| named_time(&table));

        let mut frame = Self::default();
        read_rows(&mut table, |row| {
            for name in row.table().columns().iter().skip(frame.columns.len()) {
                frame.columns.push(Column {
                    name: name.clone(),
                    values: vec![f64::NAN; frame.times.len()],
                    ..Column::default()
                });
            }

            if frame.times.is_empty() {
                if time.is_none_or(|time| time == 0) && frame.extend_header(row) {
                    time = Some(0);
                    return Ok(());
                }

                let is_date = |column: &usize| {
                    row.raw(*column).parse::<f64>().is_err() && parse_time(row.raw(*column)).is_ok()
                };
                time = time.or_else(|| (0..frame.columns.len()).find(is_date));
            }

            frame.push(row, time)
        })?;

        if let Some(time) = time {
            frame.columns.remove(time);
        }

        // pandas and R write their row numbers in a column without a name.
        frame
            .columns
            .retain(|column| !matches!(column.name.as_str(), "" | "Unnamed: 0"));
        let mut names = BTreeSet::new();
        if let Some(column) = frame
            .columns
            .iter()
            .find(|column| !names.insert(&column.name))
        {
            return Err(format!(
                "has two columns named '{}'; rename one",
                column.name
            ));
        }

        frame
            .times
            .sort_by(|left, right| left.value.total_cmp(&right.value));
        for column in &mut frame.columns {
            column.values = frame
                .times
                .iter()
                .filter_map(|time| column.values.get(time.row).copied())
                .collect();

            if let Some(unit) = column.unit.as_ref().filter(|unit| !unit.is_empty()) {
                progress(&format!(
                    "note: the values of '{}' are read in {unit}",
                    column.name
                ));
            }
        }

        frame.split_by_labels()
    }

    /// Makes one column per combination of labels, if rows repeat their times because each holds another series.
    fn split_by_labels(self) -> Result<Self, String> {
        let (labels, numeric): (Vec<&Column>, Vec<&Column>) = self
            .columns
            .iter()
            .partition(|column| !column.has_numbers());

        let mut times: Vec<&Time> = self.times.iter().collect();
        times.dedup_by_key(|time| time.value);
        if 3 * times.len() > 2 * self.times.len() {
            return Ok(self);
        }
        let key = |time: &Time| {
            labels
                .iter()
                .filter_map(|column| column.labels.get(&time.row))
                .cloned()
                .collect::<Vec<_>>()
                .join(" ")
        };

        let keys: Vec<String> = self.times.iter().map(key).collect();
        let series: BTreeSet<&String> = keys.iter().collect();
        let distinct: BTreeSet<_> = keys
            .iter()
            .zip(&self.times)
            .map(|(key, time)| (key, time.value.to_bits()))
            .collect();

        if 3 * distinct.len() <= 2 * self.times.len() {
            progress(
                "note: several rows have the same time and labels, and are read as one series; a label must not be a plain number",
            );
        }

        if series.len() == 1 || 3 * distinct.len() <= 2 * self.times.len() {
            return Ok(self);
        } else if series.len() * numeric.len() * times.len() > MAX_CELLS {
            return Err(format!(
                "has {} series, too many for its length; aggregate it or choose a shorter period",
                series.len()
            ));
        }

        let mut columns = BTreeMap::new();
        for column in &numeric {
            for ((key, time), value) in keys.iter().zip(&self.times).zip(&column.checked()?.values)
            {
                let name = if numeric.len() == 1 {
                    key.clone()
                } else {
                    format!("{key} {}", column.name)
                };

                let values = columns
                    .entry(name)
                    .or_insert_with(|| vec![f64::NAN; times.len()]);
                values
                    .get_mut(times.partition_point(|listed_time| listed_time.value < time.value))
                    .into_iter()
                    .for_each(|cell| *cell = *value);
            }
        }

        progress(&format!(
            "note: split into {} series by the text columns",
            columns.len()
        ));

        Ok(Self {
            times: times
                .iter()
                .enumerate()
                .map(|(row, time)| Time {
                    value: time.value,
                    label: time.label.clone(),
                    row,
                })
                .collect(),
            columns: columns
                .into_iter()
                .map(|(name, values)| Column {
                    name,
                    values,
                    ..Column::default()
                })
                .collect(),
        })
    }

    /// Takes a row without any number or time as a further header row, as pandas writes for nested columns.
    fn extend_header(&mut self, row: Row<'_>) -> bool {
        let is_data = |column| {
            matches!(row.number(column), Ok(Some(_)))
                || parse_time(row.raw(column)).is_ok()
                || units::parse(row.raw(column)).is_some()
        };
        if self.columns.len() < 3
            || (0..self.columns.len()).any(is_data)
            || (0..self.columns.len()).all(|column| row.text(column).is_none())
        {
            return false;
        }
        for (index, column) in self.columns.iter_mut().enumerate() {
            if let Some(text) = row.text(index) {
                column.group.get_or_insert_with(|| column.name.clone());
                column.name.extend(["/", text]);
            }
        }
        true
    }

    fn push(&mut self, row: Row<'_>, time: Option<usize>) -> Result<(), String> {
        let position = self.times.len();
        self.times.push(match time {
            Some(time) => Time {
                value: time_in(row, time)?,
                label: row.raw(time).to_owned(),
                row: position,
            },
            None => Time {
                value: position as f64,
                label: position.to_string(),
                row: position,
            },
        });

        for (index, column) in self
            .columns
            .iter_mut()
            .enumerate()
            .filter(|(index, _)| Some(*index) != time)
        {
            column.push(row, index);
        }

        Ok(())
    }

    pub fn find(&self, name: &str) -> Option<&Column> {
        let exact = self.columns.iter().find(|column| column.name == name);
        exact.or_else(|| {
            self.columns
                .iter()
                .find(|column| same_name(&column.name, name))
        })
    }

    pub fn column(&self, name: &str) -> Result<&Column, String> {
        let names: Vec<&str> = self
            .columns
            .iter()
            .map(|column| column.name.as_str())
            .collect();
        self.find(name)
            .ok_or_else(|| format!("has no series '{name}'; {}", suggestion(name, &names)))?
            .checked()
    }

    /// The columns that hold numbers. Text among numbers is an error.
    pub fn numeric(&self) -> Result<Vec<&Column>, String> {
        self.columns
            .iter()
            .filter(|column| column.has_numbers())
            .map(Column::checked)
            .collect()
    }

    /// The series to analyze: the named one, one with a conventional name, or the first that is not excluded.
    pub fn main_column(&self, name: Option<&str>, excluded: &[&Column]) -> Result<&Column, String> {
        let allowed = |column: &&Column| excluded.iter().all(|other| other.name != column.name);
        let named = name.map(|name| self.column(name)).transpose()?;
        if let Some(column) = named.or_else(|| {
            VALUE_NAMES
                .iter()
                .filter_map(|name| self.find(name))
                .find(allowed)
        }) {
            return Some(column.checked()?)
                .filter(|column| column.has_numbers())
                .ok_or_else(|| format!("column '{}' has no values", column.name));
        }

        let mut numeric = self
            .columns
            .iter()
            .filter(allowed)
            .filter(|column| column.has_numbers());

        let first = numeric.next().ok_or("has no numeric column to analyze")?;
        if first.name.parse::<f64>().is_ok() {
            return Err(
                "seems to have no header; add a first line such as `timestamp,value`".to_owned(),
            );
        }

        if numeric.next().is_some() {
            progress(&format!(
                "note: analyzing the column '{}'; choose another with --value",
                first.name
            ));
        }

        first.checked()
    }

    pub fn label(&self, index: usize) -> &str {
        self.times.get(index).map_or("", |time| &time.label)
    }

    pub fn labels(&self) -> Vec<&str> {
        self.times.iter().map(|time| time.label.as_str()).collect()
    }
}

fn named_time(table: &Table) -> Option<usize> {
    TIME_NAMES.iter().find_map(|name| table.find(name))
}
