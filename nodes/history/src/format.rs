//! The three Parquet tables. All have the same shape, and differ in the names of their columns.
//!
//! Rows are sorted by environment, name and tag. The footer says where each such group starts, so a reader skips the others, and
//! it holds a checksum, because Parquet notices few damaged bytes by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding};
use parquet::column::reader::get_typed_column_reader;
use parquet::data_type::{ByteArray, ByteArrayType, DataType, DoubleType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::Result;

const GROUPS_KEY: &str = "featureops.groups";
const CHECKSUM_KEY: &str = "featureops.checksum";
/// The columns before the integers, and the integers' number.
const KEYS: usize = 3;
const INTEGERS: usize = 7;
const PAGE_ROWS: usize = 8_192;
pub const NO_PROPERTIES: &str = "{}";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Table {
    Events,
    Exposures,
    Links,
}

impl Table {
    pub const ALL: [Self; 3] = [Self::Events, Self::Exposures, Self::Links];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Exposures => "exposures",
            Self::Links => "links",
        }
    }

    /// The names of the key's name and tag, of [`Row::other`], [`Row::kind`] and [`Row::detail`], and of the JSON.
    const fn columns(self) -> [&'static str; 6] {
        match self {
            Self::Events => {
                ["event", "source", "anonymous_hash", "has_time", "receipt_experiment", "properties"]
            }
            Self::Exposures => {
                ["experiment", "variant", "unit_hash", "phase", "allocation_version", "attributes"]
            }
            Self::Links => ["experiment", "kind", "unit_hash", "phase", "allocation_version", "attributes"],
        }
    }
}

/// What the rows of a group share.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub environment: String,
    /// The event's name, or the experiment's key.
    pub name: String,
    /// An event's source, an exposure's variant, or the kind of a link.
    pub tag: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Row {
    /// When it arrived.
    pub time: i64,
    pub event_time: i64,
    pub position: i64,
    pub user: i64,
    /// An event's anonymous id, or the unit of an exposure or link.
    pub other: i64,
    /// Whether an event has its own time, or the phase.
    pub kind: i64,
    /// The experiment in an event's receipt, or the allocation's version.
    pub detail: i64,
}

/// The rows of one group, by column.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    integers: [Vec<i64>; INTEGERS],
    /// NaN: none.
    pub values: Vec<f64>,
    /// Empty if it was not asked for.
    pub json: Vec<ByteArray>,
}

impl Columns {
    pub fn push(&mut self, row: Row, value: f64, json: ByteArray) {
        let cells = [row.time, row.event_time, row.position, row.user, row.other, row.kind, row.detail];
        self.integers.iter_mut().zip(cells).for_each(|(column, cell)| column.push(cell));
        self.values.push(value);
        self.json.push(json);
    }

    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let [time, event_time, position, user, other, kind, detail] = &self.integers;
        let times = time.iter().zip(event_time).zip(position);
        let rest = user.iter().zip(other).zip(kind.iter().zip(detail));
        times.zip(rest).map(|(((&time, &event_time), &position), ((&user, &other), (&kind, &detail)))| Row {
            time,
            event_time,
            position,
            user,
            other,
            kind,
            detail,
        })
    }

    pub fn json_at(&self, row: usize) -> &[u8] {
        self.json.get(row).map_or(NO_PROPERTIES.as_bytes(), ByteArray::data)
    }
}

pub(crate) fn json_cell(json: Bytes) -> ByteArray {
    if json.is_empty() { Bytes::from_static(NO_PROPERTIES.as_bytes()) } else { json }.into()
}

/// A table in memory.
pub(crate) type Groups = BTreeMap<Key, Columns>;

pub(crate) fn encode(table: Table, groups: &Groups) -> Result<Vec<u8>> {
    write(table, groups).map_err(|error| format!("cannot encode Parquet: {error}"))
}

fn checksum(data: &[u8], index: &str) -> String {
    format!("{}:{:016x}", data.len(), xxh3_64(data) ^ xxh3_64(index.as_bytes()))
}

fn write(table: Table, groups: &Groups) -> parquet::errors::Result<Vec<u8>> {
    let [name, tag, other, kind, detail, json] = table.columns();
    let schema = parse_message_type(&format!(
        "message row {{
            required binary environment (STRING); required binary {name} (STRING); required binary {tag} (STRING);
            required int64 time (TIMESTAMP(MILLIS,true)); required int64 event_time (TIMESTAMP(MILLIS,true));
            required int64 log_position; required int64 user_hash; required int64 {other}; required int64 {kind};
            required int64 {detail}; optional double value; required binary {json} (STRING);
        }}"
    ))?;
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_data_page_row_count_limit(PAGE_ROWS)
        .set_column_dictionary_enabled("user_hash".into(), false)
        .set_column_dictionary_enabled("unit_hash".into(), false)
        .set_column_dictionary_enabled("event_time".into(), false)
        .set_column_encoding("event_time".into(), Encoding::DELTA_BINARY_PACKED);
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties.build()))?;
    let (mut row_group, mut at) = (file.next_row_group()?, 0_usize);
    while let Some(mut column) = row_group.next_column()? {
        for (key, columns) in groups {
            if let Some(text) = [&key.environment, &key.name, &key.tag].get(at) {
                let page = vec![ByteArray::from(text.as_str()); columns.values.len().min(1_024)];
                for rows in columns.values.chunks(1_024) {
                    column.typed::<ByteArrayType>().write_batch(page.split_at(rows.len()).0, None, None)?;
                }
            } else if let Some(integers) = columns.integers.get(at - KEYS) {
                column.typed::<Int64Type>().write_batch(integers, None, None)?;
            } else if at == KEYS + INTEGERS {
                let levels: Vec<i16> = columns.values.iter().map(|value| (!value.is_nan()).into()).collect();
                let present: Vec<f64> =
                    columns.values.iter().copied().filter(|value| !value.is_nan()).collect();
                column.typed::<DoubleType>().write_batch(&present, Some(&levels), None)?;
            } else {
                column.typed::<ByteArrayType>().write_batch(&columns.json, None, None)?;
            }
        }
        column.close()?;
        at += 1;
    }
    row_group.close()?;
    file.flush()?;
    let index: Vec<(&Key, usize)> = groups.iter().map(|(key, columns)| (key, columns.values.len())).collect();
    let index = serde_json::to_string(&index).map_err(|error| ParquetError::General(error.to_string()))?;
    file.append_key_value_metadata(KeyValue::new(CHECKSUM_KEY.to_owned(), checksum(file.inner(), &index)));
    file.append_key_value_metadata(KeyValue::new(GROUPS_KEY.to_owned(), index));
    file.into_inner()
}

#[derive(Debug)]
pub(crate) struct Group {
    pub key: Key,
    start: usize,
    rows: usize,
}

/// A file whose checksum was verified.
pub(crate) struct File {
    reader: SerializedFileReader<Bytes>,
    pub groups: Vec<Group>,
}

impl File {
    pub fn open(bytes: Bytes) -> Result<Self> {
        let reader =
            SerializedFileReader::new(bytes.clone()).map_err(|error| format!("is damaged ({error})"))?;
        let metadata = reader.metadata().file_metadata().key_value_metadata();
        let find = |key: &str| metadata?.iter().find(|own| own.key == key)?.value.as_deref();
        let verified = find(GROUPS_KEY).zip(find(CHECKSUM_KEY)).and_then(|(index, stated)| {
            let data = bytes.get(..stated.split_once(':')?.0.parse().ok()?)?;
            serde_json::from_str::<Vec<(Key, usize)>>(index).ok().filter(|_| checksum(data, index) == stated)
        });
        let mut next = 0;
        let group = |(key, rows): (Key, usize)| {
            next += rows;
            Group { key, start: next - rows, rows }
        };
        let groups =
            verified.ok_or("is damaged (its checksum does not match)")?.into_iter().map(group).collect();
        Ok(Self { reader, groups })
    }

    pub fn read(&self, group: &Group, with_json: bool) -> Result<Columns> {
        self.columns(group, with_json).map_err(|error| format!("is damaged ({error})"))
    }

    fn column<T: DataType>(
        &self,
        at: usize,
        group: &Group,
        levels: Option<&mut Vec<i16>>,
    ) -> parquet::errors::Result<Vec<T::T>> {
        let mut reader = get_typed_column_reader::<T>(self.reader.get_row_group(0)?.get_column_reader(at)?);
        let mut values = Vec::with_capacity(group.rows);
        reader.skip_records(group.start)?;
        if reader.read_records(group.rows, levels, None, &mut values)?.0 != group.rows {
            return Err(ParquetError::General("rows are missing".to_owned()));
        }
        Ok(values)
    }

    fn columns(&self, group: &Group, with_json: bool) -> parquet::errors::Result<Columns> {
        let (mut columns, mut levels) = (Columns::default(), Vec::new());
        for (at, integers) in (KEYS..).zip(&mut columns.integers) {
            *integers = self.column::<Int64Type>(at, group, None)?;
        }
        let mut present = self.column::<DoubleType>(KEYS + INTEGERS, group, Some(&mut levels))?.into_iter();
        columns.values = levels
            .iter()
            .map(|level| if *level == 0 { f64::NAN } else { present.next().unwrap_or(f64::NAN) })
            .collect();
        if with_json {
            columns.json = self.column::<ByteArrayType>(KEYS + INTEGERS + 1, group, None)?;
        }
        Ok(columns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Groups {
        let mut groups = Groups::new();
        for n in 0..30_000_i64 {
            let key = Key { environment: "p".into(), name: format!("é{}", n % 3), tag: "api".into() };
            let row = Row {
                time: 5,
                event_time: n * 7 % 1_000,
                position: n / 100,
                user: -n,
                other: n % 2,
                kind: 1,
                detail: 0,
            };
            let value = if n % 5 == 0 { f64::NAN } else { n as f64 };
            groups.entry(key).or_default().push(row, value, json_cell(format!("{{\"n\":{n}}}").into()));
        }
        groups
    }

    #[test]
    fn every_group_is_read_back() {
        let groups = sample();
        let file = File::open(encode(Table::Events, &groups).unwrap().into()).unwrap();
        assert_eq!(file.groups.len(), 3);
        for group in &file.groups {
            let (read, written) = (file.read(group, true).unwrap(), &groups[&group.key]);
            assert!(read.rows().eq(written.rows()) && read.json == written.json);
            assert!(
                read.values
                    .iter()
                    .map(|own| own.to_bits())
                    .eq(written.values.iter().map(|own| own.to_bits()))
            );
        }
    }

    #[test]
    fn a_flipped_bit_or_a_cut_is_noticed() {
        let bytes = encode(Table::Events, &sample()).unwrap();
        for at in (0..bytes.len() * 9 / 10).step_by(4_999) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(File::open(damaged.into()).is_err(), "{at}");
            assert!(File::open(Bytes::copy_from_slice(&bytes[..at])).is_err(), "{at}");
        }
    }
}
