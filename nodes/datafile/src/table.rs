//! The streaming table reader: named columns and typed cells, whatever the file format.

use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use featureops_proto::internal::cut::Cut;
use featureops_text::nearest::nearest;
use featureops_values::time::{any_time, event_time};
use featureops_values::{IdFlaw, UnitId, id};
use prost_types::Timestamp;
use serde_json::Value;

use crate::batch::{Batch, Column, Kind};
use crate::formats::{self, Sink};
use crate::numbers::{ChosenIn, Fault, NumberFormat};
use crate::options::{Options, same_name};
use crate::values::{self, excerpt};

/// How far the parsing thread may run ahead.
const QUEUED_BATCHES: usize = 4;
/// Columns that an error message lists.
const LISTED_COLUMNS: usize = 50;

/// An open table. Error messages do not include the path.
#[derive(Debug)]
pub struct Table {
    batches: Receiver<Batch>,
    parser: Option<JoinHandle<Result<(), String>>>,
    pub(crate) batch: Batch,
    next: usize,
    decimal: Option<u8>,
    chosen_in: ChosenIn,
    formats: Vec<NumberFormat>,
}

impl Table {
    /// Opens a file, a folder of parts, or standard input for `-`.
    pub fn open(path: &Path, options: &Options) -> Result<Self, String> {
        let path = path.to_owned();
        Self::start(options, move |sink| formats::read_path(&path, sink))
    }

    /// Reads a table that is already in memory.
    pub fn from_bytes(bytes: impl Into<Vec<u8>>, options: &Options) -> Result<Self, String> {
        let bytes = bytes.into();
        Self::start(options, move |sink| formats::read_bytes(&bytes, sink))
    }

    /// This table, with errors and notes for a person who chooses the decimal mark in a form. They name no option.
    #[must_use]
    pub fn for_form(mut self) -> Self {
        self.chosen_in = ChosenIn::Form;
        self
    }

    fn start(
        options: &Options,
        read: impl FnOnce(&mut Sink) -> Result<(), String> + Send + 'static,
    ) -> Result<Self, String> {
        let (sender, batches) = sync_channel(QUEUED_BATCHES);
        let mut sink = Sink::new(options.clone(), sender);
        let parser = std::thread::Builder::new()
            .name("table-parser".to_owned())
            .spawn(move || read(&mut sink).and_then(|()| sink.finish()))
            .map_err(|error| error.to_string())?;

        let mut table = Self {
            batches,
            parser: Some(parser),
            batch: Batch::default(),
            next: 0,
            decimal: options.decimal,
            chosen_in: ChosenIn::Options,
            formats: Vec::new(),
        };

        table.next_batch()?;
        Ok(table)
    }

    /// Advances to the next batch; false at the end.
    pub(crate) fn next_batch(&mut self) -> Result<bool, String> {
        let Ok(batch) = self.batches.recv() else {
            if let Some(parser) = self.parser.take() {
                parser
                    .join()
                    .map_err(|_| "is damaged and could not be parsed")??;
            }
            return Ok(false);
        };
        self.formats.resize_with(batch.metadata.names.len(), || {
            NumberFormat::new(self.decimal, batch.metadata.delimiter)
        });
        self.batch = batch;
        self.next = 0;
        Ok(true)
    }

    /// The column names. In JSON, later rows can add to them.
    pub fn columns(&self) -> &[String] {
        &self.batch.metadata.names
    }

    /// The separator of a CSV or TSV file.
    pub fn delimiter(&self) -> Option<u8> {
        self.batch.metadata.delimiter
    }

    /// Whether each row names its own columns, as in JSON.
    pub fn is_sparse(&self) -> bool {
        self.batch.metadata.is_sparse
    }

    /// The column with this exact name, or else with this name in another spelling, such as `user_id` for `userId`.
    pub fn find(&self, name: &str) -> Option<usize> {
        let names = self.columns();
        names
            .iter()
            .position(|column_name| column_name == name)
            .or_else(|| {
                names
                    .iter()
                    .position(|column_name| same_name(column_name, name))
            })
    }

    /// A column that must be present exactly once.
    pub fn column(&self, name: &str) -> Result<usize, String> {
        let names = self.columns();
        let index = self.find(name).ok_or_else(|| no_column(name, names))?;
        if names
            .iter()
            .filter(|column_name| Some(*column_name) == names.get(index))
            .count()
            > 1
        {
            return Err(format!("has two columns named '{name}'; rename one"));
        }
        Ok(index)
    }

    /// The next row. A malformed row is an error.
    pub fn next_row(&mut self) -> Result<Option<Row<'_>>, String> {
        self.next_record()?.transpose()
    }

    /// The next row, or why it is malformed. Reading can continue after the inner error but not the outer one.
    pub fn next_record(&mut self) -> Result<Option<Result<Row<'_>, String>>, String> {
        while self.next >= self.batch.lines.len() {
            if !self.next_batch()? {
                return Ok(None);
            }
        }
        self.next += 1;
        let row = self.row(self.next - 1);
        Ok(Some(
            self.batch
                .malformed
                .get(&row.index)
                .map_or(Ok(row), |reason| Err(row.error(reason))),
        ))
    }

    /// The rows of the present batch.
    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        (0..self.batch.lines.len()).map(|index| self.row(index))
    }

    pub(crate) fn row(&self, index: usize) -> Row<'_> {
        Row { table: self, index }
    }

    /// What the reader had to assume so far. Commands show these to the user.
    pub fn notes(&self) -> Vec<String> {
        let numbers = self.columns().iter().zip(&self.formats);
        let numbers = numbers.filter_map(|(name, format)| {
            Some(format!("column '{name}': {}", format.note(self.chosen_in)?))
        });
        self.batch
            .metadata
            .notes
            .iter()
            .cloned()
            .chain(numbers)
            .collect()
    }

    /// A hash of the input's bytes, after the last row was read with [`Options::digest`] set.
    pub fn digest(&self) -> u128 {
        self.batch.metadata.digest
    }
}

pub(crate) fn no_column(name: &str, names: &[String]) -> String {
    let hint = nearest(name, names.iter().map(String::as_str)).map_or_else(String::new, |near| {
        format!(" (did you mean '{}'?)", excerpt(near))
    });
    let listed = Cut::new(names, LISTED_COLUMNS).map(|name| excerpt(name));
    format!(
        "has no column '{name}'{hint}; its columns are {}",
        listed.joined(", ")
    )
}

fn id_of(kind: Kind, cell: &str) -> Result<&str, IdFlaw> {
    let text = id::in_cell(cell)?;
    let is_integer = || text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-'));
    if kind == Kind::Json && !is_integer() {
        let typed: Value = serde_json::from_str(text).map_err(|_| IdFlaw::WrongType)?;
        UnitId::of_json(&typed)?;
    }
    Ok(text)
}

/// One row. The typed accessors return `None` for a missing value; their errors name the column.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    table: &'a Table,
    index: usize,
}

impl<'a> Row<'a> {
    pub fn table(&self) -> &'a Table {
        self.table
    }

    /// The line of a text file, or the row of another format, counted from 1.
    pub fn line(&self) -> u64 {
        self.table
            .batch
            .lines
            .get(self.index)
            .copied()
            .unwrap_or_default()
    }

    /// Prefixes a message with this row's position.
    pub fn error(&self, message: &str) -> String {
        let metadata = &self.table.batch.metadata;
        let separator = if metadata.part.is_empty() { "" } else { ", " };
        format!(
            "{}{separator}{} {}: {message}",
            metadata.part,
            metadata.position_name,
            self.line()
        )
    }

    #[inline]
    fn cells(&self, column: usize) -> Option<&'a Column> {
        self.table.batch.columns.get(column)
    }

    #[inline]
    fn cell(&self, column: usize) -> (Kind, &'a str) {
        self.cells(column)
            .map_or((Kind::Absent, ""), |cells| cells.cell(self.index))
    }

    /// False if the row is a JSON object without this field. A null or empty cell is present.
    pub fn has(&self, column: usize) -> bool {
        self.cell(column).0 != Kind::Absent
    }

    /// Whether the cell is CSV text, which may stand for any type.
    pub fn is_untyped(&self, column: usize) -> bool {
        self.cell(column).0 == Kind::Untyped
    }

    /// Whether the cell is a JSON array or object.
    pub fn is_nested(&self, column: usize) -> bool {
        matches!(self.cell(column), (Kind::Json, text) if text.starts_with(['[', '{']))
    }

    /// The cell's text, including markers such as `NA`.
    #[inline]
    pub fn raw(&self, column: usize) -> &'a str {
        self.cell(column).1
    }

    #[inline]
    pub fn text(&self, column: usize) -> Option<&'a str> {
        Some(self.raw(column)).filter(|text| !values::is_missing(text))
    }

    /// The id of a user, a device or an account.
    pub fn id(&self, column: usize) -> Result<Option<&'a str>, String> {
        self.text(column).map(|_| self.raw_id(column)).transpose()
    }

    /// The id in a list, where a marker such as `NA` is an id like any other.
    pub fn raw_id(&self, column: usize) -> Result<&'a str, String> {
        let (kind, text) = self.cell(column);
        id_of(kind, text).map_err(|flaw| self.invalid(column, flaw.as_str()))
    }

    /// Refuses a rounded id, for a command that only groups rows by this cell. The error names the line.
    #[inline]
    pub fn check_not_rounded(&self, column: usize) -> Result<(), String> {
        if id::is_rounded(self.raw(column)) {
            return Err(self.error(&self.invalid(column, IdFlaw::Rounded.as_str())));
        }
        Ok(())
    }

    /// A finite number. Booleans count as 1 and 0.
    #[inline]
    pub fn number(&self, column: usize) -> Result<Option<f64>, String> {
        let Some((cells, format)) = self.cells(column).zip(self.table.formats.get(column)) else {
            return Ok(None);
        };
        let parsed = cells
            .numbers
            .get(self.index)
            .map_or_else(|| format.parse(cells, self.index), |number| Ok(*number));
        match parsed {
            Ok(number) if number.is_finite() => Ok(Some(number)),
            Ok(number) if number.is_nan() => Ok(None),
            Ok(_) => Err(self.invalid(
                column,
                "is infinite; remove the row or write a finite number",
            )),
            Err(fault) => Err(self.invalid(column, &fault.text(self.table.chosen_in))),
        }
    }

    /// Whether the cell is a number whose decimal mark is unknown. It must not be mistaken for a category.
    pub fn is_ambiguous(&self, column: usize) -> bool {
        let parsed = self.cells(column).zip(self.table.formats.get(column));
        parsed
            .is_some_and(|(cells, format)| format.parse(cells, self.index) == Err(Fault::Ambiguous))
    }

    pub fn boolean(&self, column: usize) -> Result<Option<bool>, String> {
        let parse = |text| {
            values::boolean(text).ok_or_else(|| self.invalid(column, "is neither true nor false"))
        };
        self.text(column).map(parse).transpose()
    }

    /// A date or time. Without a time zone it is UTC.
    pub fn time(&self, column: usize) -> Result<Option<Timestamp>, String> {
        self.text(column)
            .map(|text| any_time(text).map_err(|reason| self.invalid(column, reason)))
            .transpose()
    }

    /// The time of an event, which may also be a spreadsheet's serial date. Without a time zone it is UTC.
    pub fn event_time(&self, column: usize) -> Result<Option<Timestamp>, String> {
        let parse = |text| event_time(text).map_err(|reason| self.invalid(column, reason));
        self.text(column).map(parse).transpose()
    }

    /// The cell with its own type. CSV text is a number only in canonical form, so `007` stays text, as does `="7"`.
    pub fn json(&self, column: usize) -> Value {
        match self.cell(column) {
            (Kind::Absent | Kind::Null, _) => Value::Null,
            (Kind::Json, text) => serde_json::from_str(text).unwrap_or_default(),
            (Kind::Text, text) => text.into(),
            (Kind::Untyped, text) => {
                let number = text.parse::<serde_json::Number>().ok();
                number
                    .filter(|number| number.to_string() == text)
                    .map_or_else(
                        || id::protected_text(text).unwrap_or(text).into(),
                        Value::Number,
                    )
            }
        }
    }

    /// An error that names the column and quotes the cell. The reason follows the quote.
    #[cold]
    pub fn invalid(&self, column: usize, reason: &str) -> String {
        let name = self.table.columns().get(column).map_or("", String::as_str);
        let number = self
            .cells(column)
            .and_then(|cells| cells.numbers.get(self.index));
        let value = number.map_or_else(|| excerpt(self.raw(column)), f64::to_string);
        format!("column '{name}': '{value}' {reason}")
    }
}
