//! The options shared by commands that read a table, and their report of malformed rows.

use std::path::Path;

use clap::Args;
use featureops_datafile::reading::shown;
use featureops_datafile::{Options, Row, Table};
use featureops_proto::internal::cut::more_text;

use crate::failure::Failure;
use crate::session::progress;

/// Malformed rows that are listed; the rest are counted.
pub const LISTED: usize = 10;

#[derive(Debug, Default, Args)]
pub struct TableArgs {
    /// Column separator of a CSV file: one character, or `tab` [default: detected].
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter, help_heading = "File format")]
    delimiter: Option<u8>,
    /// Numbers are written like 1.234,5 [default: detected per column].
    #[arg(long, help_heading = "File format")]
    decimal_comma: bool,
    /// Numbers are written like 1,234.5.
    #[arg(long, conflicts_with = "decimal_comma", help_heading = "File format")]
    decimal_point: bool,
    /// Text encoding of a file without a byte order mark, such as windows-1252 [default: UTF-8].
    #[arg(long, value_name = "NAME", help_heading = "File format")]
    encoding: Option<String>,
    /// Worksheet of an xlsx file [default: the first that has the needed columns].
    #[arg(long, value_name = "NAME", help_heading = "File format")]
    sheet: Option<String>,
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !matches!(byte, b'"' | b'\n' | b'\r') => Ok(*byte),
        _ => Err("must be one ASCII character other than a quote or a line break"),
    }
}

impl TableArgs {
    pub fn options(&self) -> Options {
        Options {
            delimiter: self.delimiter,
            decimal: self
                .decimal_comma
                .then_some(b',')
                .or(self.decimal_point.then_some(b'.')),
            encoding: self.encoding.clone(),
            has_encoding_option: true,
            sheet: self.sheet.clone(),
            ..Options::default()
        }
    }
}

/// Turns the reader's messages into usage errors that name the file.
pub fn in_file(path: &Path) -> impl Fn(String) -> Failure + Copy + '_ {
    move |message| Failure::usage(format!("{}: {message}", shown(path)))
}

/// Tells the user what the reader assumed.
pub fn print_notes(table: &Table) {
    table
        .notes()
        .iter()
        .for_each(|note| progress(&format!("note: {note}")));
}

/// The result of reading every row of a table.
#[derive(Debug, Clone, Default)]
pub struct RowReport {
    pub rows: u64,
    pub malformed: usize,
    /// The first errors, with their lines.
    pub errors: Vec<String>,
}

impl RowReport {
    /// Visits every row. The visitor's inner error marks the row as malformed; its outer error stops reading.
    pub fn read(
        table: &mut Table,
        path: &Path,
        mut visit: impl FnMut(Row<'_>) -> Result<Result<(), String>, Failure>,
    ) -> Result<Self, Failure> {
        let mut report = Self::default();
        while let Some(record) = table.next_record().map_err(in_file(path))? {
            let error = match record {
                Ok(row) => visit(row)?.err().map(|message| row.error(&message)),
                Err(message) => Some(message),
            };
            report.rows += 1;
            report.malformed += usize::from(error.is_some());
            report
                .errors
                .extend(error.filter(|_| report.malformed <= LISTED));
        }
        print_notes(table);
        Ok(report)
    }

    /// Fails if a row was malformed, or with `skip` lists those rows.
    pub fn check(&self, path: &Path, skip: bool) -> Result<(), Failure> {
        if self.malformed == 0 {
            return Ok(());
        }
        let mut failure = in_file(path)(format!(
            "{} of {} rows are malformed",
            self.malformed, self.rows
        ));
        failure.notes.clone_from(&self.errors);
        let left_out = self.malformed.saturating_sub(LISTED);
        failure.notes.extend(more_text(left_out));
        if !skip {
            return Err(failure.note("nothing was sent; correct the file, or add --skip-malformed"));
        }
        progress(&failure.render().replacen("error", "skipped", 1));
        Ok(())
    }
}
