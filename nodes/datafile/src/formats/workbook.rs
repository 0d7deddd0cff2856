//! One worksheet of an xlsx workbook, cell by cell.

use std::borrow::Cow;
use std::fs::File;
use std::io::BufReader;

use calamine::{Data, DataRef, Reader as _, SheetType, SheetVisible, Xlsx, XlsxError};

use super::sink::{MAX_COLUMNS, NOT_A_LIST};
use super::{Sink, header};
use crate::batch::Kind;
use crate::options::Header;
use crate::values::Double;

/// Cells share their texts, so a small file can describe a very large row or sample.
const MAX_SAMPLE_BYTES: usize = 4 << 20;
const MAX_SAMPLE_CELL_CHARS: usize = 1_024;

type Workbook = Xlsx<BufReader<File>>;
type Cells<'a> = Vec<(Kind, Cow<'a, str>)>;

fn damaged(error: XlsxError) -> String {
    format!(
        "is a zip archive but not a readable xlsx workbook ({error}); unpack it or save it as CSV"
    )
}

pub fn read(file: File, sink: &mut Sink) -> Result<(), String> {
    let mut workbook = Workbook::new(BufReader::new(file)).map_err(damaged)?;
    let sheets = workbook
        .sheets_metadata()
        .iter()
        .filter(|sheet| match &sink.options.sheet {
            Some(name) => sheet.name == *name,
            None => sheet.visible == SheetVisible::Visible && sheet.typ == SheetType::WorkSheet,
        });

    let sheets: Vec<String> = sheets.map(|sheet| sheet.name.clone()).collect();
    let mut candidates = Vec::new();
    for sheet in sheets {
        let mut sample: Vec<Vec<String>> = Vec::new();
        let mut bytes = 0;
        each_row(&mut workbook, &sheet, |_, cells| {
            let row: Vec<String> = cells
                .iter()
                .map(|(_, text)| text.chars().take(MAX_SAMPLE_CELL_CHARS).collect())
                .collect();

            bytes += row
                .iter()
                .map(|text| size_of_val(text) + text.len())
                .sum::<usize>();

            sample.push(row);
            Ok(sample.len() < header::SAMPLE_ROWS && bytes < MAX_SAMPLE_BYTES)
        })?;

        let (titles, named) = header::find(&sample, &sink.options.expected);
        candidates.extend(
            sample
                .into_iter()
                .nth(titles)
                .map(|names| (named, sheet, titles, names)),
        );
    }

    let Some((_, sheet, titles, names)) = candidates.iter().rev().max_by_key(|(named, ..)| *named)
    else {
        return Err(format!(
            "has no such worksheet with data; its sheets are {}",
            workbook.sheet_names().join(", ")
        ));
    };

    if candidates.len() > 1 {
        sink.note(format!(
            "only the worksheet '{sheet}' was read; use --sheet to choose another"
        ));
    }

    let is_list = sink.options.header != Header::Present;
    let selected = if is_list {
        sink.header(&["value".to_owned()])?
    } else {
        sink.header(names)?
    };

    let mut skip = if is_list { 0 } else { titles + 1 };
    each_row(&mut workbook, sheet, |line, cells| {
        if skip > 0 {
            skip -= 1;
            if skip == 0 && *titles > 0 {
                header::note_title(sink, line);
            }
            return Ok(true);
        }

        if is_list && cells.len() > 1 {
            return Err(NOT_A_LIST.to_owned());
        }
        for (position, index) in &selected {
            let (kind, text) = cells
                .get(*position)
                .map_or((Kind::Null, ""), |(kind, text)| (*kind, text));
            sink.cell(*index, kind, text);
        }

        sink.end_row(line).map(|()| true)
    })
}

/// Visits the non-blank rows with their row numbers until `visit` returns false.
fn each_row(
    workbook: &mut Workbook,
    sheet: &str,
    mut visit: impl FnMut(u64, Cells<'_>) -> Result<bool, String>,
) -> Result<(), String> {
    let mut reader = workbook.worksheet_cells_reader(sheet).map_err(damaged)?;
    let mut line = 0;
    let mut cells = Cells::new();
    while let Some(cell) = reader.next_cell().map_err(damaged)? {
        let (row, column) = cell.get_position();
        if u64::from(row) + 1 != line
            && !cells.is_empty()
            && !visit(line, std::mem::take(&mut cells))?
        {
            return Ok(());
        }

        line = u64::from(row) + 1;
        let (kind, text) = match cell.get_value() {
            DataRef::SharedString(text) => (Kind::Text, Cow::Borrowed(text.trim())),
            value => {
                let (kind, text) = convert(value.clone().into());
                (kind, Cow::Owned(text))
            }
        };

        if !text.is_empty() {
            cells.resize(
                (column as usize).min(MAX_COLUMNS),
                (Kind::Null, Cow::default()),
            );

            cells.push((kind, text));
        }
    }

    if !cells.is_empty() {
        visit(line, cells)?;
    }
    Ok(())
}

fn convert(value: Data) -> (Kind, String) {
    match value {
        Data::DateTime(time) if time.is_datetime() => {
            let (year, month, day, hour, minute, second, milli) = time.to_ymd_hms_milli();
            let text = format!(
                "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"
            );
            (
                Kind::Text,
                text.trim_end_matches("T00:00:00.000Z")
                    .replace(".000Z", "Z"),
            )
        }
        // A duration, converted from days to seconds.
        Data::DateTime(span) => (
            Kind::Json,
            ((span.as_f64() * 86_400_000.0).round() / 1_000.0).to_string(),
        ),
        Data::Float(number) => (Kind::Json, Double(number).to_string()),
        Data::Int(_) | Data::Bool(_) => (Kind::Json, value.to_string()),
        other => (Kind::Text, other.to_string().trim().to_owned()),
    }
}
