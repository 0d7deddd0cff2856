//! A file in one pass, as sums for each arm and segment that add up.
//!
//! ```text
//!   CSV      -> records ─┐
//!                        ├─> tally (one row after another) ─> sums
//!   Parquet  -> columns ─┘        └─ with --unit ─> units ─┘
//! ```

use std::io::Read as _;
use std::path::Path;

use super::columns::read_parquet;
use super::numbers::{Wrong, number_of};
use super::progress::{Progress, Watched};
use super::records::{Record, Records};
use super::tally::{Columns, Fault, Row, SHOWN, Tally};
use crate::reading::{open, shown};
use featureops_analysis::InputError;
use featureops_analysis::input::{Layout, Read};
use featureops_text::nearest::nearest;

/// What is looked at to tell what a file is.
const START: u64 = 1 << 16;
/// Columns that an error lists.
const NAMED: usize = 50;

/// The separator that parts the header most often.
fn separator(header: &[u8]) -> u8 {
    let count = |own: u8| header.iter().filter(|byte| **byte == own).count();
    [b',', b';', b'\t', b'|'].into_iter().rev().max_by_key(|own| count(*own)).unwrap_or(b',')
}

/// What a file is that is none of rows, by its first bytes, and what to do with it.
fn other_kind(start: &[u8]) -> Option<&'static str> {
    let kinds: [(&[u8], &str); 6] = [
        (&[0x1f, 0x8b], "is compressed; give it through a pipe: gzip -dc FILE | featureops analyze - …"),
        (
            &[0x28, 0xb5, 0x2f, 0xfd],
            "is compressed; give it through a pipe: zstd -dc FILE | featureops analyze - …",
        ),
        (b"PK\x03\x04", "is a spreadsheet or a zip archive; save it as CSV first"),
        (
            b"\xff\xfe",
            "is UTF-16; save it as CSV in UTF-8, or: iconv -f UTF-16 -t UTF-8 FILE | featureops analyze - …",
        ),
        (
            b"\xfe\xff",
            "is UTF-16; save it as CSV in UTF-8, or: iconv -f UTF-16 -t UTF-8 FILE | featureops analyze - …",
        ),
        (b"{", "is JSON; sums of arms are read by --stats, rows as CSV or Parquet"),
    ];
    kinds.iter().find(|(mark, _)| start.starts_with(mark)).map(|(_, what)| *what)
}

/// A column by its name, or which there are.
pub fn column(names: &[String], column: &str, option: &str) -> Result<usize, String> {
    let mut places = names.iter().enumerate().filter(|(_, name)| *name == column);
    match (places.next(), places.next()) {
        (Some((place, _)), None) => Ok(place),
        (Some(_), Some(_)) => Err(format!("has two columns '{column}' ({option}); rename one")),
        (None, _) => {
            let known: Vec<&str> = names.iter().map(String::as_str).collect();
            let more = if known.len() > NAMED { ", …" } else { "" };
            Err(format!(
                "has no column '{column}' ({option}){}; it has {}{more}",
                nearest(column, known.iter().copied())
                    .map_or_else(String::new, |near| format!(", did you mean '{}'?", brief(near))),
                known.iter().take(NAMED).map(|name| brief(name)).collect::<Vec<_>>().join(", ")
            ))
        }
    }
}

/// A name as an error repeats it: what is no table has names of any length.
fn brief(name: &str) -> String {
    name.chars().take(SHOWN).map(|each| if each.is_control() { '\u{fffd}' } else { each }).collect()
}

/// A record with the sign that stands before its decimals.
struct CsvRow<'a> {
    record: Record<'a>,
    point: u8,
}

impl Row for CsvRow<'_> {
    #[inline]
    fn word(&self, column: usize) -> &[u8] {
        self.record.field(column)
    }

    #[inline]
    fn number(&self, column: usize) -> Result<f64, Wrong> {
        number_of(self.record.field(column), self.point)
    }
}

/// Reads a file of rows.
///
/// # Errors
/// What is wrong with it, with line and column.
pub fn read_file(path: &Path, layout: &Layout) -> Result<Read, InputError> {
    let file = shown(path);
    let fault = |message: String| InputError::new(format!("{file}: {message}"));
    if path.is_dir() {
        return Err(fault("is a folder; name a file in it".to_owned()));
    }
    let length = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file).map(|data| data.len());
    let mut source = open(path).map_err(fault)?;
    let mut start = Vec::new();
    source.by_ref().take(START).read_to_end(&mut start).map_err(|error| fault(error.to_string()))?;
    if start.is_empty() {
        return Err(fault("is empty".to_owned()));
    }
    if start.starts_with(b"PAR1") {
        // Its directory stands at its end.
        if length.is_none() {
            return Err(fault("is Parquet, which cannot be read from a pipe; name the file".to_owned()));
        }
        let file = std::fs::File::open(path).map_err(|error| fault(error.to_string()))?;
        return read_parquet(file, layout).map_err(fault);
    }
    if let Some(what) = other_kind(&start) {
        return Err(fault(what.to_owned()));
    }
    let source = Watched { source, progress: Progress::new(length) };
    read_csv(source, start, layout).map_err(fault)
}

/// Reads records.
fn read_csv(source: impl std::io::Read, mut start: Vec<u8>, layout: &Layout) -> Result<Read, String> {
    if start.starts_with(b"\xef\xbb\xbf") {
        start.drain(..3);
    }
    let line = start.split(|byte| *byte == b'\n' || *byte == b'\r').find(|line| !line.is_empty());
    let delimiter = layout.delimiter.unwrap_or_else(|| separator(line.unwrap_or_default()));
    let mut records = Records::new(source, start, delimiter);
    let Some(header) = records.next()? else { return Err("has empty lines only".to_owned()) };
    let names: Vec<String> =
        (0..header.len()).map(|at| String::from_utf8_lossy(header.field(at)).trim().to_owned()).collect();
    let columns = Columns::of(layout, |name, option| column(&names, name, option))?;
    let mut tally = Tally::new(layout, columns);
    while let Some(record) = records.next()? {
        let fields = record.len();
        if fields != names.len() {
            let line = records.line();
            let cut = if records.next()?.is_none() && records.unfinished() {
                ", and the file ends within a row: it looks cut off"
            } else {
                ""
            };
            return Err(format!("line {line} has {fields} fields, its header {}{cut}", names.len()));
        }
        match tally.take(&CsvRow { record, point: layout.point }) {
            Ok(()) => {}
            Err(Fault::Row(what)) => return Err(format!("line {}, {what}", records.line())),
            Err(Fault::File(what)) => return Err(what),
        }
    }
    let unfinished = records.unfinished();
    tally.close(unfinished).map_err(|fault| match fault {
        Fault::Row(what) | Fault::File(what) => what,
    })
}

#[cfg(test)]
mod tests {
    use super::super::records::tests::Drops;
    use super::*;

    #[test]
    fn the_same_to_the_last_bit_however_the_bytes_come() {
        let mut text = String::from("user,arm,paid,spend,\"be\"\"fore\",country\r\n");
        for row in 0..5_000_u32 {
            let arm = ["a", "b", "\"b\""][row as usize % 3];
            let spend = f64::from(row % 977) * 0.37;
            let line =
                format!("u{},{arm},{},{spend},{},\"x, {}\"\r\n", row % 3_000, row % 2, row % 7, row % 3);
            text.push_str(&line);
        }
        let metrics =
            ["paid=paid:proportion", "spend=spend:mean", "p9=spend:quantile@.9", "each=spend:ratio/paid"];
        let layout = Layout {
            arm: "arm".to_owned(),
            control: "a".to_owned(),
            metrics: featureops_analysis::metrics::parse(&metrics.map(ToOwned::to_owned), &[], &[], &[])
                .unwrap(),
            unit: Some("user".to_owned()),
            covariates: vec!["be\"fore".to_owned()],
            segments: vec!["country".to_owned()],
            delimiter: None,
            point: b'.',
            units_max: 10_000,
            segments_max: 10,
            discover: false,
        };
        let whole = format!("{:?}", read_csv(text.as_bytes(), Vec::new(), &layout).unwrap());
        assert!(whole.contains("x, 2"));
        for drops in [1, 7, 4_099] {
            let ours = read_csv(Drops(text.as_bytes(), drops), Vec::new(), &layout).unwrap();
            assert_eq!(format!("{ours:?}"), whole, "by {drops}");
        }
    }
}
