//! A Parquet file as rows: of each row group only the columns that are asked for, a batch of rows at a time.
//!
//! A value is what it would be in a CSV file: text where a word is asked for, a number where one is. Compression is what has a decoder
//! in Rust: none, Snappy and LZ4; others are refused by name.

use std::fs::File;
use std::io::Write as _;

use parquet::basic::{Compression, ConvertedType, LogicalType};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::DataType;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::ColumnDescPtr;

use super::numbers::{Wrong, number_of};
use super::progress::Progress;
use super::reader::column;
use super::tally::{Columns, Fault, Row, Tally};
use featureops_analysis::input::{Layout, Read};

/// Rows read at once.
const BATCH: usize = 8_192;

/// Days from 1970 that the library can write as a date: 260,000 years.
const DAYS_MAX: u64 = 95_000_000;

/// A column's part of a batch.
struct Part {
    /// Its place among the file's columns.
    leaf: usize,
    descriptor: ColumnDescPtr,
    /// Whether its numbers' text is asked for.
    words: bool,
    levels: Vec<i16>,
    text: Vec<u8>,
    /// By row: where its text ends, and its number.
    ends: Vec<usize>,
    numbers: Vec<Result<f64, Wrong>>,
}

impl Part {
    fn push(&mut self, number: Result<f64, Wrong>) {
        self.ends.push(self.text.len());
        self.numbers.push(number);
    }

    /// Takes the next rows of a column of any type; `put` writes a value's text where it is asked for and gives its number.
    fn read<T: DataType>(
        &mut self,
        reader: &mut ColumnReaderImpl<T>,
        put: impl Fn(&mut Vec<u8>, &ColumnDescPtr, bool, &T::T) -> Result<f64, Wrong>,
    ) -> Result<(), ParquetError> {
        let mut values = Vec::with_capacity(BATCH);
        reader.read_records(BATCH, Some(&mut self.levels), None, &mut values)?;
        let there = self.descriptor.max_def_level();
        let mut next = values.iter();
        let rows = if there == 0 { values.len() } else { self.levels.len() };
        for row in 0..rows {
            let known = there == 0 || self.levels.get(row) == Some(&there);
            let value = if known { next.next() } else { None };
            let number = match value {
                None => Ok(f64::NAN),
                Some(value) => match put(&mut self.text, &self.descriptor, self.words, value) {
                    Ok(number) if number.is_infinite() => Err(Wrong::Infinite),
                    other => other,
                },
            };
            self.push(number);
        }
        Ok(())
    }

    fn fill(&mut self, reader: &mut ColumnReader) -> Result<(), ParquetError> {
        self.levels.clear();
        self.text.clear();
        self.ends.clear();
        self.numbers.clear();
        match reader {
            ColumnReader::BoolColumnReader(reader) => self.read(reader, |text, _, words, value| {
                if words {
                    text.extend_from_slice(if *value { b"true" } else { b"false" });
                }
                Ok(f64::from(u8::from(*value)))
            }),
            ColumnReader::Int32ColumnReader(reader) => self.read(reader, |text, own, words, value| {
                whole(text, own, words, i64::from(*value), || Field::convert_int32(own, *value))
            }),
            ColumnReader::Int64ColumnReader(reader) => self.read(reader, |text, own, words, value| {
                whole(text, own, words, *value, || Field::convert_int64(own, *value))
            }),
            ColumnReader::Int96ColumnReader(reader) => {
                self.read(reader, |text, own, _, value| written(text, &Field::convert_int96(own, *value)))
            }
            ColumnReader::FloatColumnReader(reader) => {
                self.read(reader, |text, _, words, value| decimal(text, words, f64::from(*value), value))
            }
            ColumnReader::DoubleColumnReader(reader) => {
                self.read(reader, |text, _, words, value| decimal(text, words, *value, value))
            }
            ColumnReader::ByteArrayColumnReader(reader) => self.read(reader, |text, own, _, value| {
                if own.converted_type() == ConvertedType::DECIMAL {
                    return Field::convert_byte_array(own, value.clone())
                        .map_or(Err(Wrong::Text), |field| written(text, &field));
                }
                text.extend_from_slice(value.data());
                number_of(value.data(), b'.')
            }),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => {
                self.read(reader, |text, own, _, value| {
                    Field::convert_byte_array(own, value.clone().into())
                        .map_or(Err(Wrong::Text), |field| written(text, &field))
                })
            }
        }
    }
}

/// The text of what is no plain number, and the number that it says.
fn written(text: &mut Vec<u8>, field: &Field) -> Result<f64, Wrong> {
    let from = text.len();
    // Beyond the library's calendar a time is the number that it is: some write the largest for "never".
    let time = match field {
        Field::Date(days) => Some((i64::from(*days), i64::from(*days))),
        Field::TimestampMillis(value) => Some((*value, value / 86_400_000)),
        Field::TimestampMicros(value) => Some((*value, value / 86_400_000_000)),
        _ => None,
    };
    let _ = match time {
        Some((value, days)) if days.unsigned_abs() > DAYS_MAX => write!(text, "{value}"),
        _ => write!(text, "{field}"),
    };
    number_of(text.get(from..).unwrap_or_default(), b'.')
}

fn decimal(
    text: &mut Vec<u8>,
    words: bool,
    number: f64,
    shown: &impl std::fmt::Display,
) -> Result<f64, Wrong> {
    if words || number.is_infinite() {
        let _ = write!(text, "{shown}");
    }
    Ok(number)
}

fn whole(
    text: &mut Vec<u8>,
    own: &ColumnDescPtr,
    words: bool,
    value: i64,
    field: impl Fn() -> Field,
) -> Result<f64, Wrong> {
    let signed = matches!(
        own.converted_type(),
        ConvertedType::NONE
            | ConvertedType::INT_8
            | ConvertedType::INT_16
            | ConvertedType::INT_32
            | ConvertedType::INT_64
    );
    if !signed || !matches!(own.logical_type_ref(), None | Some(LogicalType::Integer(_))) {
        return written(text, &field());
    }
    if words {
        let _ = write!(text, "{value}");
    }
    Ok(value as f64)
}

/// A row of a batch.
struct BatchRow<'a> {
    parts: &'a [Part],
    row: usize,
}

impl Row for BatchRow<'_> {
    fn word(&self, column: usize) -> &[u8] {
        let Some(part) = self.parts.get(column) else { return &[] };
        let from = self.row.checked_sub(1).and_then(|before| part.ends.get(before)).copied().unwrap_or(0);
        let to = part.ends.get(self.row).copied().unwrap_or(from);
        part.text.get(from..to).unwrap_or_default()
    }

    fn number(&self, column: usize) -> Result<f64, Wrong> {
        self.parts.get(column).and_then(|part| part.numbers.get(self.row)).copied().unwrap_or(Ok(f64::NAN))
    }
}

/// Reads a Parquet file.
///
/// # Errors
/// What is wrong with it, with row and column.
pub fn read_parquet(file: File, layout: &Layout) -> Result<Read, String> {
    let fault = |error: ParquetError| match error {
        ParquetError::General(what) | ParquetError::EOF(what) => {
            format!("is no whole Parquet file; was it cut off? ({what})")
        }
        other => other.to_string(),
    };
    let mut progress = Progress::new(file.metadata().ok().map(|data| data.len()));
    let reader = SerializedFileReader::new(file).map_err(fault)?;
    let schema = reader.metadata().file_metadata().schema_descr_ptr();
    let names: Vec<String> = schema.columns().iter().map(|own| own.path().string()).collect();
    let mut parts: Vec<Part> = Vec::new();
    let columns = Columns::of(layout, |name, option| {
        let leaf = column(&names, name, option)?;
        let descriptor = schema.column(leaf);
        if descriptor.max_rep_level() > 0 {
            return Err(format!("column '{name}' ({option}) holds lists; write one value a row"));
        }
        if descriptor.converted_type() == ConvertedType::INTERVAL {
            return Err(format!("column '{name}' ({option}) holds spans of time; write them as numbers"));
        }
        let words = matches!(option, "--arm" | "--unit" | "--segment");
        if let Some(at) = parts.iter().position(|part| part.leaf == leaf) {
            if let Some(part) = parts.get_mut(at) {
                part.words |= words;
            }
            return Ok(at);
        }
        parts.push(Part {
            leaf,
            descriptor,
            words,
            levels: Vec::new(),
            text: Vec::new(),
            ends: Vec::new(),
            numbers: Vec::new(),
        });
        Ok(parts.len() - 1)
    })?;
    let mut tally = Tally::new(layout, columns);
    for group in 0..reader.num_row_groups() {
        let group = reader.get_row_group(group).map_err(fault)?;
        let rows = usize::try_from(group.metadata().num_rows()).unwrap_or(0);
        let mut readers = Vec::with_capacity(parts.len());
        for part in &parts {
            let compression = group.metadata().column(part.leaf).compression();
            let known = matches!(
                compression,
                Compression::UNCOMPRESSED | Compression::SNAPPY | Compression::LZ4 | Compression::LZ4_RAW
            );
            if !known {
                let name = compression.to_string();
                return Err(format!(
                    "column '{}' is compressed with {}, which is not read; write the file with Snappy or LZ4, or as CSV",
                    part.descriptor.path().string(),
                    name.split('(').next().unwrap_or_default()
                ));
            }
            readers.push(group.get_column_reader(part.leaf).map_err(fault)?);
        }
        let mut done = 0;
        while done < rows {
            let batch = BATCH.min(rows - done);
            for (part, reader) in parts.iter_mut().zip(&mut readers) {
                part.fill(reader).map_err(fault)?;
                if part.numbers.len() < batch {
                    let name = part.descriptor.path().string();
                    return Err(format!("column '{name}' has fewer values than its row group rows"));
                }
            }
            for row in 0..batch {
                tally.take(&BatchRow { parts: &parts, row }).map_err(|fault| match fault {
                    Fault::Row(what) => format!("row {}, {what}", tally.rows()),
                    Fault::File(what) => what,
                })?;
            }
            done += batch;
            let size = u64::try_from(group.metadata().compressed_size()).unwrap_or(0);
            progress.add((size as f64 * batch as f64 / rows as f64) as u64);
        }
    }
    tally.close(false).map_err(|fault| match fault {
        Fault::Row(what) | Fault::File(what) => what,
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::sync::Arc;

    use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DoubleType, Int32Type, Int64Type};
    use parquet::file::properties::WriterProperties;
    use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
    use parquet::schema::parser::parse_message_type;

    use super::super::reader::read_file;
    use super::*;
    use featureops_analysis::metrics::parse;

    fn put<T: DataType>(
        group: &mut SerializedRowGroupWriter<'_, File>,
        values: &[T::T],
        levels: Option<&[i16]>,
    ) {
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<T>().write_batch(values, levels, None).unwrap();
        column.close().unwrap();
    }

    /// Three row groups of people with every type of column, and the same as CSV.
    fn write(folder: &std::path::Path, compression: Compression) -> String {
        let schema = "message people {
            required int64 user; required binary arm (UTF8); required boolean paid; optional double spend;
            required int32 price (DECIMAL(9, 2)); required int32 day (DATE); optional binary note (UTF8); }";
        let schema = Arc::new(parse_message_type(schema).unwrap());
        let settings = Arc::new(WriterProperties::builder().set_compression(compression).build());
        let file = File::create(folder.join("people.parquet")).unwrap();
        let mut writer = SerializedFileWriter::new(file, schema, settings).unwrap();
        let mut csv = String::from("user,arm,paid,spend,price,day,note\n");
        for part in 0..3_i64 {
            let users: Vec<i64> = (0..9_000).map(|row| (part * 9_000 + row) % 20_011).collect();
            let arms =
                users.iter().map(|user| ByteArray::from(["a", "b"][*user as usize % 2])).collect::<Vec<_>>();
            let paid: Vec<bool> = users.iter().map(|user| user % 7 < 3).collect();
            let prices: Vec<i32> = users.iter().map(|user| (user % 1_000) as i32 - 100).collect();
            let spend = |user: i64| (user % 5 != 0).then_some(user as f64 / 8.0);
            let levels: Vec<i16> = users.iter().map(|user| i16::from(spend(*user).is_some())).collect();
            let spends: Vec<f64> = users.iter().filter_map(|user| spend(*user)).collect();
            let days: Vec<i32> = users.iter().map(|user| (user % 3) as i32).collect();
            let mut group = writer.next_row_group().unwrap();
            put::<Int64Type>(&mut group, &users, None);
            put::<ByteArrayType>(&mut group, &arms, None);
            put::<BoolType>(&mut group, &paid, None);
            put::<DoubleType>(&mut group, &spends, Some(&levels));
            put::<Int32Type>(&mut group, &prices, None);
            put::<Int32Type>(&mut group, &days, None);
            put::<ByteArrayType>(&mut group, &[], Some(&vec![0; users.len()]));
            group.close().unwrap();
            for (at, user) in users.iter().enumerate() {
                let spend = spend(*user).map(|spend| spend.to_string()).unwrap_or_default();
                let price = f64::from(prices[at]) / 100.0;
                let (arm, day) = (["a", "b"][*user as usize % 2], days[at] + 1);
                writeln!(csv, "{user},{arm},{},{spend},{price},1970-01-0{day},", paid[at]).unwrap();
            }
        }
        writer.close().unwrap();
        std::fs::write(folder.join("people.csv"), &csv).unwrap();
        csv
    }

    fn layout(unit: bool) -> Layout {
        let metrics =
            ["paid=paid:proportion", "spend=spend:mean", "p9=spend:quantile@.9", "each=price:ratio/paid"];
        Layout {
            arm: "arm".to_owned(),
            control: "a".to_owned(),
            metrics: parse(&metrics.map(ToOwned::to_owned), &[], &[], &[]).unwrap(),
            unit: unit.then(|| "user".to_owned()),
            covariates: vec!["price".to_owned()],
            segments: vec!["day".to_owned()],
            delimiter: None,
            point: b'.',
            units_max: 100_000,
            segments_max: 10,
            discover: false,
        }
    }

    #[test]
    fn the_same_results_as_from_csv() {
        for compression in [Compression::UNCOMPRESSED, Compression::SNAPPY, Compression::LZ4_RAW] {
            let folder = tempfile::tempdir().unwrap();
            write(folder.path(), compression);
            // By its first bytes, whatever its name.
            std::fs::rename(folder.path().join("people.parquet"), folder.path().join("people")).unwrap();
            for unit in [false, true] {
                let read = |name: &str| {
                    read_file(&folder.path().join(name), &layout(unit))
                        .map_err(|error| format!("{error:?}"))
                        .unwrap()
                };
                let (ours, csv) = (read("people"), read("people.csv"));
                assert_eq!(ours.rows, 27_000);
                assert_eq!(format!("{ours:?}"), format!("{csv:?}"));
            }
        }
    }

    #[test]
    fn what_is_wrong_is_said() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), Compression::SNAPPY);
        let path = folder.path().join("people.parquet");
        let said = |layout: &Layout| format!("{:?}", read_file(&path, layout).unwrap_err());
        let mut other = layout(false);
        other.segments = vec!["days".to_owned()];
        assert!(said(&other).contains("no column 'days' (--segment)"), "{}", said(&other));
        other.segments = Vec::new();
        other.covariates = vec!["day".to_owned()];
        assert!(said(&other).contains("row 1, column 'day': '1970-01-01' is no number"), "{}", said(&other));
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() / 2]).unwrap();
        assert!(said(&layout(false)).contains("cut off"), "{}", said(&layout(false)));
    }

    #[test]
    fn times_beyond_every_calendar_are_numbers() {
        for (field, text) in [
            (Field::Date(1), "1970-01-02"),
            (Field::Date(i32::MAX), "2147483647"),
            (Field::TimestampMillis(i64::MAX), "9223372036854775807"),
            (Field::TimestampMicros(i64::MIN), "-9223372036854775808"),
        ] {
            let mut written_text = Vec::new();
            let _ = written(&mut written_text, &field);
            assert_eq!(String::from_utf8(written_text).unwrap(), text);
        }
    }
}
