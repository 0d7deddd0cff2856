//! Collects rows and encodes them as one Parquet file, and removes users from such a file.

use bytes::Bytes;
use featureops_columns::internal::{Kind, Sink, Spread, encode};
use parquet::basic::{ConvertedType, Type};
use parquet::column::reader::ColumnReader;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader as _, RowGroupReader, SerializedFileReader};

use super::internal::{Erased, Events};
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
    name: String,
    kind: Kind,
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
    fn new(name: &str, cell: Cell<'_>) -> Self {
        let (kind, values) = match cell {
            Cell::Integer(_) => (
                Kind::Integer(Spread::Distinct),
                Values::Integers(Vec::new()),
            ),
            Cell::Time(_) => (Kind::Time(Spread::Distinct), Values::Integers(Vec::new())),
            Cell::Number(_) => (Kind::OptionalNumber, Values::Numbers(Vec::new())),
            Cell::Text(_) => (Kind::OptionalText, Values::Texts(Vec::new())),
        };
        Self {
            name: name.to_owned(),
            kind,
            levels: Vec::new(),
            values,
        }
    }

    fn read(group: &dyn RowGroupReader, at: usize) -> parquet::errors::Result<Self> {
        let described = group.metadata().column(at).column_descr();
        let cell = match (
            described.physical_type(),
            described.converted_type(),
            described.max_def_level(),
        ) {
            (Type::INT64, ConvertedType::NONE, 0) => Cell::Integer(0),
            (Type::INT64, ConvertedType::TIMESTAMP_MILLIS, 0) => Cell::Time(0),
            (Type::DOUBLE, _, 1) => Cell::Number(None),
            (Type::BYTE_ARRAY, ConvertedType::UTF8, 1) => Cell::Text(""),
            _ => return Err(foreign()),
        };

        let mut column = Self::new(described.name(), cell);
        let rows = group.metadata().num_rows() as usize;
        let levels = Some(&mut column.levels);
        let (read, ..) = match (group.get_column_reader(at)?, &mut column.values) {
            (ColumnReader::Int64ColumnReader(mut reader), Values::Integers(to)) => {
                reader.read_records(rows, None, None, to)?
            }
            (ColumnReader::DoubleColumnReader(mut reader), Values::Numbers(to)) => {
                reader.read_records(rows, levels, None, to)?
            }
            (ColumnReader::ByteArrayColumnReader(mut reader), Values::Texts(to)) => {
                reader.read_records(rows, levels, None, to)?
            }
            _ => return Err(foreign()),
        };

        if read == rows {
            Ok(column)
        } else {
            Err(ParquetError::General("rows are missing".to_owned()))
        }
    }

    fn integers(&self) -> &[i64] {
        if let Values::Integers(values) = &self.values {
            values
        } else {
            &[]
        }
    }

    /// One for each row. A null is empty.
    fn texts(&self) -> impl Iterator<Item = &[u8]> {
        let mut values = if let Values::Texts(values) = &self.values {
            values.iter()
        } else {
            [].iter()
        };
        let text = move |level: &i16| if *level == 0 { None } else { values.next() };
        self.levels
            .iter()
            .map(text)
            .map(|text| text.map(ByteArray::data).unwrap_or_default())
    }

    fn retain(&mut self, kept: &[bool]) {
        fn retain<'k, T>(values: &mut Vec<T>, mut kept: impl Iterator<Item = &'k bool>) {
            values.retain(|_| kept.next() == Some(&true));
        }
        let present = kept
            .iter()
            .zip(&self.levels)
            .filter(|(_, level)| **level != 0)
            .map(|(kept, _)| kept);
        match &mut self.values {
            Values::Integers(values) => retain(values, kept.iter()),
            Values::Numbers(values) => retain(values, present),
            Values::Texts(values) => retain(values, present),
        }
        retain(&mut self.levels, kept.iter());
    }

    fn write(&self, sink: &mut Sink<'_>) -> parquet::errors::Result<()> {
        match &self.values {
            Values::Integers(values) => sink.integers(values),
            Values::Numbers(values) => sink.numbers(values, &self.levels),
            Values::Texts(values) => sink.texts(values, Some(&self.levels)),
        }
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
                let recent = values
                    .iter()
                    .rev()
                    .take(RECENT_TEXTS)
                    .find(|recent| recent.data() == text.as_bytes());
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
            self.0 = row
                .iter()
                .map(|&(name, cell)| Column::new(name, cell))
                .collect();
        }
        for (column, &(_, cell)) in self.0.iter_mut().zip(row) {
            column.push(cell);
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        let columns: Vec<_> = self
            .0
            .iter()
            .map(|column| (column.name.as_str(), column.kind))
            .collect();
        encode(
            &columns,
            &mut |at, sink| self.0.get(at).map_or(Ok(()), |column| column.write(sink)),
            &|_| Vec::new(),
        )
    }

    /// A file of events without the erased users' rows. `None` if it has none of them.
    pub(super) fn without(bytes: Bytes, erased: &Erased) -> parquet::errors::Result<Option<Self>> {
        read_rows(bytes, |group| {
            Self::of_kept(group, &kept_rows(group, erased)?)
        })
    }

    /// A file without the rows of these events. `None` if it has none of them.
    pub(super) fn without_events(
        bytes: Bytes,
        events: &Events,
    ) -> parquet::errors::Result<Option<Self>> {
        read_rows(bytes, |group| {
            let rows = events_of(group)?.into_iter();
            let kept: Vec<bool> = rows.map(|event| !events.contains(&event)).collect();
            Self::of_kept(group, &kept)
        })
    }

    /// The events of the rows that [`Self::without`] removes.
    pub(super) fn erased_events(bytes: Bytes, erased: &Erased) -> parquet::errors::Result<Events> {
        read_rows(bytes, |group| {
            let rows = events_of(group)?.into_iter().zip(kept_rows(group, erased)?);
            Ok(rows
                .filter(|(_, is_kept)| !is_kept)
                .map(|(event, _)| event)
                .collect())
        })
    }

    /// `None` if every row is kept.
    fn of_kept(group: &dyn RowGroupReader, kept: &[bool]) -> parquet::errors::Result<Option<Self>> {
        if !kept.contains(&false) {
            return Ok(None);
        }
        let columns = (0..group.num_columns()).map(|at| Column::read(group, at));
        let mut columns = columns.collect::<parquet::errors::Result<Vec<_>>>()?;
        columns.iter_mut().for_each(|column| column.retain(kept));
        Ok(Some(Self(columns)))
    }
}

fn foreign() -> ParquetError {
    ParquetError::General("the export did not write it".to_owned())
}

/// The export writes one row group a file.
fn read_rows<T>(
    bytes: Bytes,
    read: impl FnOnce(&dyn RowGroupReader) -> parquet::errors::Result<T>,
) -> parquet::errors::Result<T> {
    let file = SerializedFileReader::new(bytes)?;
    if file.num_row_groups() != 1 {
        return Err(foreign());
    }
    let group = file.get_row_group(0)?;
    read(group.as_ref())
}

fn find_column(group: &dyn RowGroupReader, name: &str) -> Option<usize> {
    let mut columns = group.metadata().columns().iter();
    columns.position(|column_chunk| column_chunk.column_descr().name() == name)
}

fn named_column(group: &dyn RowGroupReader, name: &str) -> parquet::errors::Result<Column> {
    Column::read(group, find_column(group, name).ok_or_else(foreign)?)
}

/// Each row's `log_position` and `log_index`.
fn events_of(group: &dyn RowGroupReader) -> parquet::errors::Result<Vec<(i64, i64)>> {
    let positions = named_column(group, "log_position")?;
    let indices = named_column(group, "log_index")?;
    let rows = positions.integers().iter().zip(indices.integers());
    let events: Vec<_> = rows.map(|(position, index)| (*position, *index)).collect();

    if events.len() != group.metadata().num_rows() as usize {
        return Err(foreign());
    }
    Ok(events)
}

/// For each row, whether it outlasts the erasures.
fn kept_rows(group: &dyn RowGroupReader, erased: &Erased) -> parquet::errors::Result<Vec<bool>> {
    // A row of `sign_ins` or `accounts` names two ids, and goes with either.
    let users = named_column(group, "user_hash")?;
    let others = find_column(group, "anonymous_hash")
        .or_else(|| find_column(group, "account_hash"))
        .map(|at| Column::read(group, at))
        .transpose()?;
    let others = others.as_ref().unwrap_or(&users).integers();
    let mut ids = users.integers().iter().chain(others);
    if !ids.any(|id| erased.names(*id)) {
        return Ok(vec![true; users.integers().len()]);
    }

    let environments = named_column(group, "environment")?;
    let positions = named_column(group, "log_position")?;
    let times = named_column(group, "time")?;
    let rows = users
        .integers()
        .iter()
        .zip(others)
        .zip(environments.texts())
        .zip(positions.integers().iter().zip(times.integers()));

    let kept: Vec<bool> = rows
        .map(|(((user, other), environment), (position, time))| {
            let is_erased = |id: &i64| erased.holds(*id, environment, *position, *time);
            !is_erased(user) && !is_erased(other)
        })
        .collect();

    if kept.len() != users.integers().len() {
        return Err(foreign());
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::SerializedFileReader;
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

        let reader =
            SerializedFileReader::new(bytes::Bytes::from(table.encode().unwrap())).unwrap();
        let fields = reader
            .get_row_iter(None)
            .unwrap()
            .flat_map(|row| row.unwrap().into_columns())
            .map(|(_, field)| field);

        let expected = [
            [
                Field::Long(1),
                Field::TimestampMillis(7),
                Field::Null,
                Field::Null,
            ],
            [
                Field::Long(-1),
                Field::TimestampMillis(7),
                Field::Double(0.5),
                Field::Str("é".into()),
            ],
        ];

        assert_eq!(fields.collect::<Vec<_>>(), expected.concat());
    }
}
