//! Writes a file of any length, one row group at a time. Its columns may have any names.

use std::fs::File;
use std::sync::Arc;

use parquet::basic::{Compression, ConvertedType, Repetition, Type as Physical};
use parquet::data_type::ByteArray;
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;

use super::{Kind, Sink};

/// One column of a row group. NaN and empty text are stored as null.
#[derive(Clone, Copy)]
pub enum Values<'a> {
    Integers(&'a [i64]),
    Numbers(&'a [f64]),
    Texts(&'a [String]),
}

pub struct GroupWriter(SerializedFileWriter<File>);

fn field(name: &str, kind: Kind) -> Result<Arc<Type>> {
    let (physical, converted) = match kind {
        Kind::Integer(_) => (Physical::INT64, ConvertedType::NONE),
        Kind::Time(_) => (Physical::INT64, ConvertedType::TIMESTAMP_MILLIS),
        Kind::OptionalNumber => (Physical::DOUBLE, ConvertedType::NONE),
        Kind::Text | Kind::OptionalText => (Physical::BYTE_ARRAY, ConvertedType::UTF8),
    };
    let repetition = match physical {
        Physical::INT64 => Repetition::REQUIRED,
        _ => Repetition::OPTIONAL,
    };

    Type::primitive_type_builder(name, physical)
        .with_converted_type(converted)
        .with_repetition(repetition)
        .build()
        .map(Arc::new)
}

fn write(sink: &mut Sink<'_>, values: Values<'_>) -> Result<()> {
    match values {
        Values::Integers(integers) => sink.integers(integers),
        Values::Numbers(numbers) => {
            let levels = numbers.iter().map(|number| i16::from(!number.is_nan()));
            let present = numbers.iter().copied().filter(|number| !number.is_nan());
            sink.numbers(&Vec::from_iter(present), &Vec::from_iter(levels))
        }
        Values::Texts(texts) => {
            let levels: Vec<i16> = texts.iter().map(|text| (!text.is_empty()).into()).collect();
            let present = texts.iter().filter(|text| !text.is_empty());
            let present: Vec<ByteArray> = present.map(|text| text.as_str().into()).collect();
            sink.texts(&present, Some(&levels))
        }
    }
}

impl GroupWriter {
    pub fn new(file: File, columns: &[(&str, Kind)]) -> Result<Self> {
        let fields = columns.iter().map(|(name, kind)| field(name, *kind));
        let schema = Type::group_type_builder("row")
            .with_fields(fields.collect::<Result<_>>()?)
            .build()?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .build();

        SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties)).map(Self)
    }

    /// Writes one row group.
    pub fn add(&mut self, columns: &[Values<'_>]) -> Result<()> {
        let mut group = self.0.next_row_group()?;
        for values in columns {
            let column = group.next_column()?;
            let column =
                column.ok_or_else(|| ParquetError::General("too many columns".to_owned()))?;
            let mut sink = Sink(column);
            write(&mut sink, *values)?;
            sink.0.close()?;
        }

        group.close().map(drop)
    }

    pub fn finish(self) -> Result<()> {
        self.0.close().map(drop)
    }
}
