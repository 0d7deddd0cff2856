//! Writes a file of one row group, column by column.

pub mod groups;

use std::sync::Arc;

use parquet::basic::{Compression, Encoding};
use parquet::data_type::{ByteArray, ByteArrayType, DoubleType, Int64Type};
use parquet::errors::Result;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;

const PAGE_ROWS: usize = 8_192;

/// A column's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Integer(Spread),
    /// Unix milliseconds.
    Time(Spread),
    OptionalNumber,
    Text,
    OptionalText,
}

/// How a column's integers are distributed, which decides their encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    Repeated,
    Distinct,
    /// Each is near the one before it.
    Close,
}

/// Takes one column's values. For an optional column, `levels` has 1 per value and 0 per null.
pub struct Sink<'a>(SerializedColumnWriter<'a>);

impl Sink<'_> {
    pub fn integers(&mut self, values: &[i64]) -> Result<()> {
        self.0
            .typed::<Int64Type>()
            .write_batch(values, None, None)
            .map(drop)
    }

    pub fn numbers(&mut self, values: &[f64], levels: &[i16]) -> Result<()> {
        self.0
            .typed::<DoubleType>()
            .write_batch(values, Some(levels), None)
            .map(drop)
    }

    pub fn texts(&mut self, values: &[ByteArray], levels: Option<&[i16]>) -> Result<()> {
        self.0
            .typed::<ByteArrayType>()
            .write_batch(values, levels, None)
            .map(drop)
    }
}

/// Calls `fill` with each column's number, and then `footer` with the bytes so far, for the file's metadata.
pub fn encode(
    columns: &[(&str, Kind)],
    fill: &mut dyn FnMut(usize, &mut Sink<'_>) -> Result<()>,
    footer: &dyn Fn(&[u8]) -> Vec<KeyValue>,
) -> std::result::Result<Vec<u8>, String> {
    let mut write = || {
        let mut file = begin(columns)?;
        let mut group = file.next_row_group()?;
        let mut at = 0;
        while let Some(column) = group.next_column()? {
            let mut sink = Sink(column);
            fill(at, &mut sink)?;
            sink.0.close()?;
            at += 1;
        }

        group.close()?;
        file.flush()?;
        footer(file.inner())
            .into_iter()
            .for_each(|pair| file.append_key_value_metadata(pair));
        file.into_inner()
    };

    write().map_err(|error| format!("cannot encode Parquet: {error}"))
}

fn begin(columns: &[(&str, Kind)]) -> Result<SerializedFileWriter<Vec<u8>>> {
    // Files are small and partitioned by day, so statistics would cost more than they save.
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_data_page_row_count_limit(PAGE_ROWS);

    let mut fields = Vec::new();
    for &(name, kind) in columns {
        fields.push(match kind {
            Kind::Integer(_) => format!("required int64 {name};"),
            Kind::Time(_) => format!("required int64 {name} (TIMESTAMP(MILLIS,true));"),
            Kind::OptionalNumber => format!("optional double {name};"),
            Kind::Text => format!("required binary {name} (STRING);"),
            Kind::OptionalText => format!("optional binary {name} (STRING);"),
        });

        if let Kind::Integer(spread) | Kind::Time(spread) = kind {
            properties =
                properties.set_column_dictionary_enabled(name.into(), spread == Spread::Repeated);
            if spread == Spread::Close {
                properties =
                    properties.set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED);
            }
        }
    }

    let schema = parse_message_type(&format!("message row {{ {} }}", fields.concat()))?;
    SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties.build()))
}
