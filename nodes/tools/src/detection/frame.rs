//! Reads a table with one series per column.

use std::collections::BTreeSet;
use std::path::Path;

use featureops_datafile::{Row, Table, same_name, values};
use featureops_text::nearest::suggestion;

use super::{FileArgs, read_rows};
use crate::session::progress;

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
    if let Some(number) = text.parse::<f64>().ok().filter(|number| number.abs() < MIN_UNIX_TIME) {
        return Ok(number);
    }
    let time = values::time(text).map_err(|reason| format!("'{}' {reason}", values::excerpt(text)))?;
    Ok(time.seconds as f64 + f64::from(time.nanos) / 1e9)
}

/// Like [`parse_time`], in the file's own number format.
pub fn time_in(row: Row<'_>, column: usize) -> Result<f64, String> {
    parse_time(row.raw(column)).or_else(|error| {
        row.number(column).ok().flatten().map_or(Err(error), |number| parse_time(&number.to_string()))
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
}

impl Column {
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
        let mut table = args.open(path, time.as_slice())?;
        let mut time = time.map(|name| table.column(name)).transpose()?.or_else(|| named_time(&table));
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
        frame.columns.retain(|column| !matches!(column.name.as_str(), "" | "Unnamed: 0"));
        let mut names = BTreeSet::new();
        if let Some(column) = frame.columns.iter().find(|column| !names.insert(&column.name)) {
            return Err(format!("has two columns named '{}'; rename one", column.name));
        }
        frame.times.sort_by(|left, right| left.value.total_cmp(&right.value));
        for column in &mut frame.columns {
            column.values =
                frame.times.iter().filter_map(|time| column.values.get(time.row).copied()).collect();
        }
        Ok(frame)
    }

    /// Takes a row without any number or time as a further header row, as pandas writes for nested columns.
    fn extend_header(&mut self, row: Row<'_>) -> bool {
        let is_data =
            |column| matches!(row.number(column), Ok(Some(_))) || parse_time(row.raw(column)).is_ok();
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
            Some(time) => Time { value: time_in(row, time)?, label: row.raw(time).to_owned(), row: position },
            None => Time { value: position as f64, label: position.to_string(), row: position },
        });
        for (index, column) in self.columns.iter_mut().enumerate().filter(|(index, _)| Some(*index) != time) {
            let value = row.number(index).unwrap_or_else(|message| {
                column.error.get_or_insert_with(|| row.error(&message));
                None
            });
            column.values.push(value.unwrap_or(f64::NAN));
        }
        Ok(())
    }

    pub fn find(&self, name: &str) -> Option<&Column> {
        let exact = self.columns.iter().find(|column| column.name == name);
        exact.or_else(|| self.columns.iter().find(|column| same_name(&column.name, name)))
    }

    pub fn column(&self, name: &str) -> Result<&Column, String> {
        let names: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
        self.find(name)
            .ok_or_else(|| format!("has no series '{name}'; {}", suggestion(name, &names)))?
            .checked()
    }

    /// The columns that hold numbers. Text among numbers is an error.
    pub fn numeric(&self) -> Result<Vec<&Column>, String> {
        self.columns.iter().filter(|column| column.has_numbers()).map(Column::checked).collect()
    }

    /// The series to analyze: the named one, one with a conventional name, or the first that is not excluded.
    pub fn main_column(&self, name: Option<&str>, excluded: &[&Column]) -> Result<&Column, String> {
        let allowed = |column: &&Column| excluded.iter().all(|other| other.name != column.name);
        let named = name.map(|name| self.column(name)).transpose()?;
        if let Some(column) =
            named.or_else(|| VALUE_NAMES.iter().filter_map(|name| self.find(name)).find(allowed))
        {
            return Some(column.checked()?)
                .filter(|column| column.has_numbers())
                .ok_or_else(|| format!("column '{}' has no values", column.name));
        }
        let mut numeric = self.columns.iter().filter(allowed).filter(|column| column.has_numbers());
        let first = numeric.next().ok_or("has no numeric column to analyze")?;
        if first.name.parse::<f64>().is_ok() {
            return Err("seems to have no header; add a first line such as `timestamp,value`".to_owned());
        }
        if numeric.next().is_some() {
            progress(&format!("note: analyzing the column '{}'; choose another with --value", first.name));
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
