//! Parquet, decoded one column at a time and only for the columns that are read.

use std::fmt::{Display, Write as _};
use std::fs::File;

use parquet::basic::{Compression, ConvertedType, LogicalType, TimeUnit, Type as Physical};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, RowGroupReader, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::ColumnDescPtr;

use super::{Sink, dictionary};
use crate::batch::{BATCH_ROWS, Column, Kind};
use crate::options::same_name;
use crate::values::{Double, time_text};

const BATCH_CELLS: usize = 1 << 17;

fn damaged(error: ParquetError) -> String {
    format!("is not a valid Parquet file; was it cut off? ({error})")
}

pub fn read(file: File, sink: &mut Sink) -> Result<(), String> {
    let file = SerializedFileReader::new(file).map_err(damaged)?;
    let schema = file.metadata().file_metadata().schema_descr();
    let names: Vec<String> = schema
        .columns()
        .iter()
        .map(|column| column.path().string())
        .collect();

    let selected = sink.header(&names)?;
    let batch_rows = (BATCH_CELLS / selected.len().max(1)).clamp(1, BATCH_ROWS);
    let mut line = 1;
    for group in 0..file.num_row_groups() {
        let group = file.get_row_group(group).map_err(damaged)?;
        let decoders = selected
            .iter()
            .map(|(leaf, _)| Decoder::open(group.as_ref(), *leaf, &sink.options.numeric));
        let mut decoders = decoders.collect::<Result<Vec<_>, _>>()?;
        let mut remaining = usize::try_from(group.metadata().num_rows()).unwrap_or(0);
        while remaining > 0 {
            let rows = remaining.min(batch_rows);
            for (decoder, (_, index)) in decoders.iter_mut().zip(&selected) {
                if let Some(column) = sink.batch.columns.get_mut(*index) {
                    *column = decoder.read(rows).map_err(damaged)?;
                }
            }

            sink.batch.lines.extend(line..line + rows as u64);
            sink.flush()?;
            line += rows as u64;
            remaining -= rows;
        }

        sink.progress
            .inc(u64::try_from(group.metadata().compressed_size()).unwrap_or(0));
    }

    Ok(())
}

/// One column of one row group.
struct Decoder {
    reader: ColumnReader,
    descriptor: ColumnDescPtr,
    dictionary: Option<Column>,
    numeric: bool,
}

impl Decoder {
    fn open(group: &dyn RowGroupReader, leaf: usize, numeric: &[String]) -> Result<Self, String> {
        let chunk = group.metadata().column(leaf);
        let descriptor = chunk.column_descr_ptr();
        let name = descriptor.path().string();
        if descriptor.max_rep_level() > 0 || descriptor.converted_type() == ConvertedType::INTERVAL
        {
            return Err(format!(
                "column '{name}' holds lists, maps or intervals; export one number or text per row"
            ));
        }

        if matches!(
            chunk.compression(),
            Compression::BROTLI(_) | Compression::LZO
        ) {
            return Err(format!(
                "column '{name}' is compressed with Brotli or LZO; use zstd, Snappy, gzip or LZ4"
            ));
        }

        let is_text = descriptor.physical_type() == Physical::BYTE_ARRAY
            && descriptor.converted_type() != ConvertedType::DECIMAL;
        let coded = if is_text {
            dictionary::open(group, leaf).map_err(damaged)?
        } else {
            None
        };

        let (dictionary, reader) = match coded {
            Some((values, reader)) => (Some(values), reader),
            None => (None, group.get_column_reader(leaf).map_err(damaged)?),
        };

        Ok(Self {
            reader,
            descriptor,
            dictionary,
            numeric: numeric
                .iter()
                .any(|numeric_name| same_name(numeric_name, &name)),
        })
    }

    fn read(&mut self, rows: usize) -> Result<Column, ParquetError> {
        let descriptor = &self.descriptor;
        let run = Run {
            rows,
            defined: descriptor.max_def_level(),
            numeric: self.numeric,
        };

        let converted = descriptor.converted_type();
        let unsigned = matches!(converted, ConvertedType::UINT_32 | ConvertedType::UINT_64);
        let scale = if converted == ConvertedType::DECIMAL {
            descriptor.type_scale()
        } else {
            0
        };

        let divisor = 10_f64.powi(scale);
        match &mut self.reader {
            ColumnReader::BoolColumnReader(reader) => {
                run.numbers(reader, |value| *value, |value| f64::from(u8::from(value)))
            }
            ColumnReader::Int32ColumnReader(reader) => match &self.dictionary {
                Some(values) => {
                    let mut column = values.clone();
                    column.codes = run.values(reader, 0, |code| code as u32)?;
                    Ok(column)
                }
                None if converted == ConvertedType::DATE => run.cells(reader, |days, column| {
                    push_time(i64::from(days) * 86_400, (1, false), column)
                }),
                None if scale != 0 => {
                    run.numbers(reader, |value| f64::from(*value) / divisor, f64::from)
                }
                None if unsigned => run.numbers(reader, |value| *value as u32, f64::from),
                None => run.numbers(reader, |value| *value, f64::from),
            },
            ColumnReader::Int64ColumnReader(reader) => match ticks_per_second(descriptor) {
                Some(rate) => run.cells(reader, |ticks, column| push_time(ticks, rate, column)),
                None if scale != 0 => {
                    run.numbers(reader, |value| *value as f64 / divisor, f64::from)
                }
                None if unsigned => {
                    run.numbers(reader, |value| *value as u64, |value| value as f64)
                }
                None => run.numbers(reader, |value| *value, |value| value as f64),
            },
            ColumnReader::Int96ColumnReader(reader) => run.cells(reader, |time, column| {
                push_time(time.to_micros(), (1_000_000, true), column)
            }),
            ColumnReader::FloatColumnReader(reader) => {
                run.numbers(reader, |value| *value, f64::from)
            }
            ColumnReader::DoubleColumnReader(reader) => {
                run.numbers(reader, |value| Double(*value), |double| double.0)
            }
            ColumnReader::ByteArrayColumnReader(reader) => run.cells(reader, |value, column| {
                push_bytes(&value, descriptor, column)
            }),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => run
                .cells(reader, |value, column| {
                    push_bytes(&value, descriptor, column)
                }),
        }
    }
}

/// The next rows of a column.
struct Run {
    rows: usize,
    /// The definition level of a value that is not null.
    defined: i16,
    numeric: bool,
}

impl Run {
    fn values<T: DataType, V: Clone>(
        &self,
        reader: &mut ColumnReaderImpl<T>,
        null: V,
        convert: impl Fn(T::T) -> V,
    ) -> Result<Vec<V>, ParquetError> {
        let mut levels = Vec::with_capacity(self.rows);
        let mut values = Vec::with_capacity(self.rows);
        if reader
            .read_records(self.rows, Some(&mut levels), None, &mut values)?
            .0
            != self.rows
        {
            return Err(ParquetError::General(
                "a column is shorter than its row group".to_owned(),
            ));
        }

        let mut values = values.into_iter().map(convert);
        if values.len() == self.rows {
            return Ok(values.collect());
        }
        let cells = levels.iter().map(|level| {
            if *level == self.defined {
                values.next()
            } else {
                None
            }
        });

        Ok(cells
            .map(|value| value.unwrap_or_else(|| null.clone()))
            .collect())
    }

    fn cells<T: DataType>(
        &self,
        reader: &mut ColumnReaderImpl<T>,
        mut push: impl FnMut(T::T, &mut Column),
    ) -> Result<Column, ParquetError> {
        let mut column = Column::default();
        for value in self.values(reader, None, Some)? {
            match value {
                Some(value) => push(value, &mut column),
                None => column.push(Kind::Null, ""),
            }
        }
        Ok(column)
    }

    /// Text is formatted from the logical value, so that 64-bit keys keep every digit.
    fn numbers<T: DataType, V: Display>(
        &self,
        reader: &mut ColumnReaderImpl<T>,
        logical: impl Fn(&T::T) -> V,
        number: impl Fn(V) -> f64,
    ) -> Result<Column, ParquetError> {
        if self.numeric {
            let mut column = Column::default();
            column.numbers = self.values(reader, f64::NAN, |value| number(logical(&value)))?;
            return Ok(column);
        }
        let mut text = String::new();
        self.cells(reader, |value, column| {
            text.clear();
            let _ = write!(text, "{}", logical(&value));
            column.push(Kind::Json, &text);
        })
    }
}

/// Of a column of times: its ticks per second, and whether its times are in UTC.
fn ticks_per_second(descriptor: &ColumnDescPtr) -> Option<(i64, bool)> {
    match (descriptor.logical_type_ref(), descriptor.converted_type()) {
        (Some(LogicalType::Timestamp(time)), _) => Some((
            match time.unit {
                TimeUnit::MILLIS => 1_000,
                TimeUnit::MICROS => 1_000_000,
                TimeUnit::NANOS => 1_000_000_000,
            },
            time.is_adjusted_to_u_t_c,
        )),
        (_, ConvertedType::TIMESTAMP_MILLIS) => Some((1_000, true)),
        (_, ConvertedType::TIMESTAMP_MICROS) => Some((1_000_000, true)),
        _ => None,
    }
}

fn push_time(ticks: i64, (rate, is_utc): (i64, bool), column: &mut Column) {
    let nanos = ticks.rem_euclid(rate) * (1_000_000_000 / rate);
    column.push(
        Kind::Text,
        &time_text(ticks.div_euclid(rate), nanos as i32, is_utc),
    );
}

fn push_bytes(value: &ByteArray, descriptor: &ColumnDescPtr, column: &mut Column) {
    let logical = descriptor.logical_type_ref();
    if (descriptor.converted_type() == ConvertedType::DECIMAL
        || logical == Some(&LogicalType::Float16))
        && let Ok(field) = Field::convert_byte_array(descriptor, value.clone())
    {
        return column.push(Kind::Json, field.to_string().trim_end_matches('.'));
    }
    if logical == Some(&LogicalType::Uuid) && value.len() == 16 {
        let mut text = hex::encode(value.data());
        [20, 16, 12, 8]
            .into_iter()
            .for_each(|position| text.insert(position, '-'));
        return column.push(Kind::Text, &text);
    }
    match std::str::from_utf8(value.data()) {
        Ok(text) => column.push(Kind::Text, text),
        Err(_) => column.push(Kind::Text, &hex::encode(value.data())),
    }
}
