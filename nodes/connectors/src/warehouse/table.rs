//! Collects rows and encodes them as one Parquet file.

use std::sync::Arc;

use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, DoubleType, Int64Type};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use crate::Result;

/// A value. Its variant is the column's type.
#[derive(Clone, Copy)]
pub enum Cell<'a> {
    /// Stored as signed, because some warehouses have no unsigned type.
    Integer(u64),
    /// Unix milliseconds.
    Time(i64),
    Number(Option<f64>),
    /// Empty text is stored as null.
    Text(&'a str),
}

/// Strings repeat, and this many recent ones are shared instead of copied.
const RECENT_TEXTS: usize = 8;

struct Column {
    name: &'static str,
    declaration: String,
    /// For nullable columns, 1 per value and 0 per null.
    levels: Vec<i16>,
    values: Values,
}

enum Values {
    Integers(Vec<i64>),
    Numbers(Vec<f64>),
    Texts(Vec<ByteArray>),
}

impl Column {
    fn new(name: &'static str, cell: Cell<'_>) -> Self {
        let (physical, logical, values) = match cell {
            Cell::Integer(_) => ("required int64", "", Values::Integers(Vec::new())),
            Cell::Time(_) => ("required int64", "(TIMESTAMP(MILLIS,true))", Values::Integers(Vec::new())),
            Cell::Number(_) => ("optional double", "", Values::Numbers(Vec::new())),
            Cell::Text(_) => ("optional binary", "(STRING)", Values::Texts(Vec::new())),
        };
        Self { name, declaration: format!("{physical} {name} {logical};"), levels: Vec::new(), values }
    }

    fn push(&mut self, cell: Cell<'_>) {
        match (&mut self.values, cell) {
            (Values::Integers(values), Cell::Integer(value)) => values.push(value.cast_signed()),
            (Values::Integers(values), Cell::Time(value)) => values.push(value),
            (Values::Numbers(values), Cell::Number(Some(value))) => {
                values.push(value);
                self.levels.push(1);
            }
            (Values::Texts(values), Cell::Text(text)) if !text.is_empty() => {
                let recent =
                    values.iter().rev().take(RECENT_TEXTS).find(|recent| recent.data() == text.as_bytes());
                values.push(recent.cloned().unwrap_or_else(|| text.into()));
                self.levels.push(1);
            }
            _ => self.levels.push(0),
        }
    }
}

/// The first row sets the schema. All others must have the same columns.
#[derive(Default)]
pub struct Table(Vec<Column>);

impl Table {
    pub fn push(&mut self, row: &[(&'static str, Cell<'_>)]) {
        if self.0.is_empty() {
            self.0 = row.iter().map(|&(name, cell)| Column::new(name, cell)).collect();
        }
        for (column, &(_, cell)) in self.0.iter_mut().zip(row) {
            column.push(cell);
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        self.write().map_err(|error| format!("cannot encode Parquet: {error}"))
    }

    fn write(&self) -> parquet::errors::Result<Vec<u8>> {
        let fields: String = self.0.iter().map(|column| column.declaration.as_str()).collect();
        let schema = parse_message_type(&format!("message row {{ {fields} }}"))?;
        // Files are small and partitioned by day, so statistics would cost more than they save.
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_statistics_enabled(EnabledStatistics::None);
        for column in self.0.iter().filter(|column| matches!(column.values, Values::Integers(_))) {
            properties = properties.set_column_dictionary_enabled(column.name.into(), false);
        }
        let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties.build()))?;
        let mut group = file.next_row_group()?;
        for column in &self.0 {
            let Some(mut writer) = group.next_column()? else { break };
            let levels = Some(column.levels.as_slice());
            match &column.values {
                Values::Integers(values) => writer.typed::<Int64Type>().write_batch(values, None, None)?,
                Values::Numbers(values) => writer.typed::<DoubleType>().write_batch(values, levels, None)?,
                Values::Texts(values) => writer.typed::<ByteArrayType>().write_batch(values, levels, None)?,
            };
            writer.close()?;
        }
        group.close()?;
        file.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::{FileReader as _, SerializedFileReader};
    use parquet::record::Field;

    use super::*;

    #[test]
    fn values_and_nulls_are_read_back() {
        let mut table = Table::default();
        for (id, value, text) in [(1, None, ""), (u64::MAX, Some(0.5), "é")] {
            table.push(&[
                ("id", Cell::Integer(id)),
                ("time", Cell::Time(7)),
                ("value", Cell::Number(value)),
                ("text", Cell::Text(text)),
            ]);
        }
        let reader = SerializedFileReader::new(bytes::Bytes::from(table.encode().unwrap())).unwrap();
        let fields = reader
            .get_row_iter(None)
            .unwrap()
            .flat_map(|row| row.unwrap().into_columns())
            .map(|(_, field)| field);
        let expected = [
            [Field::Long(1), Field::TimestampMillis(7), Field::Null, Field::Null],
            [Field::Long(-1), Field::TimestampMillis(7), Field::Double(0.5), Field::Str("é".into())],
        ];
        assert_eq!(fields.collect::<Vec<_>>(), expected.concat());
    }
}
