//! CSV and its relatives.

use std::io::Read;

use csv::{ByteRecord, Reader, ReaderBuilder};
use featureops_proto::internal::byte_order_mark;

use super::encoding::Decoded;
use super::sink::NOT_A_LIST;
use super::{Sink, header};
use crate::batch::Kind;
use crate::options::Header;

/// On a tie the last one wins.
const DELIMITERS: [u8; 4] = *b"|\t;,";

/// Whether quotes within a cell follow a backslash, as Spark writes them. Where quotes are doubled, one that follows a backslash
/// is followed by another, or ends its cell.
fn escapes_quotes(sample: &str, delimiter: u8) -> bool {
    sample
        .as_bytes()
        .windows(3)
        .any(|bytes| matches!(*bytes, [b'\\', b'"', next] if next != delimiter && !b"\"\r\n".contains(&next)))
}

fn reader<R: Read>(source: R, sample: &str, delimiter: u8, quoting: bool) -> Reader<R> {
    ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .quoting(quoting)
        .escape(escapes_quotes(sample, delimiter).then_some(b'\\'))
        .from_reader(source)
}

fn is_blank(field: &[u8]) -> bool {
    field.iter().all(u8::is_ascii_whitespace)
}

fn names(record: &ByteRecord) -> Vec<String> {
    record
        .iter()
        .map(|field| String::from_utf8_lossy(field).trim().to_owned())
        .collect()
}

fn sample_rows(sample: &str, delimiter: u8) -> Vec<Vec<String>> {
    let records = reader(sample.as_bytes(), sample, delimiter, true)
        .into_byte_records()
        .map_while(Result::ok);
    records
        .filter(|record| !is_blank(record.as_slice()))
        .take(header::SAMPLE_ROWS)
        .map(|record| names(&record))
        .collect()
}

/// The delimiter and the number of title rows that fit the expected names and the rows below best.
fn detect(sample: &str, candidates: &[u8], expected: &[String]) -> (u8, usize) {
    let scored = candidates.iter().map(|delimiter| {
        let rows = sample_rows(sample, *delimiter);
        let (titles, named) = header::find(&rows, expected);
        let width = rows.get(titles).map_or(0, Vec::len);
        let fitting = rows
            .iter()
            .skip(titles)
            .filter(|row| row.len() == width)
            .count();
        ((named, width > 1, fitting, width), (*delimiter, titles))
    });
    scored
        .max_by_key(|(score, _)| *score)
        .map_or((b',', 0), |(_, layout)| layout)
}

fn looks_like_table(sample: &str) -> bool {
    DELIMITERS.into_iter().any(|delimiter| {
        let rows = sample_rows(sample, delimiter);
        let split = |row: &&Vec<String>| match delimiter {
            b'\t' => row.iter().filter(|cell| !cell.is_empty()).count() > 1,
            _ => row.len() > 1,
        };
        // Identity providers issue keys such as `auth0|123`, whose prefix repeats.
        let prefix = rows.first().and_then(|row| row.first());
        let keys = delimiter == b'|'
            && (rows.len() == 1 || rows.iter().skip(1).any(|row| row.first() == prefix));
        !keys && 2 * rows.iter().filter(split).count() > rows.len()
    })
}

/// Reads the next non-blank record and returns the line on which it starts.
#[inline]
fn next(
    reader: &mut Reader<&mut Decoded<'_>>,
    record: &mut ByteRecord,
) -> Result<Option<u64>, String> {
    loop {
        let mut line = reader.position().line();
        reader.get_mut().row_bytes = 0;
        if !reader
            .read_byte_record(record)
            .map_err(|error| format!("line {line}: {error}"))?
        {
            return Ok(None);
        }

        // The text ends with a line feed, so only an open quote makes a record reach past the end.
        if reader.get_ref().exhausted {
            return Err(format!("line {line}: a quote is opened and never closed"));
        }
        let last = reader.position().line() - 1;
        if last > line {
            line = last
                - record
                    .as_slice()
                    .iter()
                    .filter(|byte| **byte == b'\n')
                    .count() as u64;
        }

        if !is_blank(record.as_slice()) {
            return Ok(Some(line));
        }
    }
}

pub fn read(text: &mut Decoded<'_>, sample: &str, sink: &mut Sink) -> Result<(), String> {
    let has_header = sink.options.header == Header::Present;
    if sink.options.header == Header::List && looks_like_table(sample) {
        return Err(NOT_A_LIST.to_owned());
    }
    let (delimiter, titles) = if has_header {
        let chosen = sink.options.delimiter.as_ref();
        let candidates = chosen.map_or(DELIMITERS.as_slice(), std::slice::from_ref);
        detect(sample, candidates, &sink.options.expected)
    } else {
        (0, 0)
    };

    sink.metadata.delimiter = Some(delimiter);
    let mut reader = reader(
        text,
        sample,
        delimiter,
        sink.options.header != Header::WholeLines,
    );

    let mut header = ByteRecord::from(vec!["value"]);
    for row in (0..=titles).filter(|_| has_header) {
        let Some(line) = next(&mut reader, &mut header)? else {
            return Ok(());
        };
        if row == titles && titles > 0 {
            header::note_title(sink, line);
        }
    }

    let mut names = names(&header);
    while names.pop_if(|name| name.is_empty()).is_some() {}
    let selected = sink.header(&names)?;
    let mut record = ByteRecord::new();
    let mut first_width = None;
    while let Some(line) = next(&mut reader, &mut record)? {
        let bytes = record.as_slice();
        let width = record.len();
        // Files that were concatenated repeat their byte order mark with their header.
        if names.len() > 1 && byte_order_mark::strip_bytes(bytes) == header.as_slice() {
            sink.note("repeated header rows were skipped".to_owned());
            continue;
        }

        if width == 1 && names.len() > 1 && bytes.starts_with(b"#") {
            sink.note("comment lines starting with # were skipped".to_owned());
            continue;
        }

        // Trailing delimiters are harmless if every row has them; in one row they mean shifted cells.
        let usual = *first_width.get_or_insert(width) == width;
        if (names.len()..=header.len()).contains(&width)
            || (usual && width > names.len() && record.iter().skip(names.len()).all(is_blank))
        {
            push_cells(&record, &selected, sink);
        } else {
            let truncated = width < names.len() && reader.get_ref().unterminated;
            let hint = if truncated {
                "; the file has no final line break and looks cut off"
            } else {
                ""
            };

            sink.reject(format!(
                "has {width} fields, the header {}{hint}",
                names.len()
            ));
        }

        sink.end_row(line)?;
    }

    sink.metadata.unterminated |= reader.get_ref().unterminated;
    Ok(())
}

#[inline]
fn push_cells(record: &ByteRecord, selected: &[(usize, usize)], sink: &mut Sink) {
    let whole = std::str::from_utf8(record.as_slice()).unwrap_or_default();
    for (position, index) in selected {
        let text = record.range(*position).and_then(|range| whole.get(range));
        sink.cell(*index, Kind::Untyped, text.unwrap_or_default().trim_ascii());
    }
}
