//! The three Parquet tables. All have the same shape, and differ in the names of their columns.
//!
//! Rows are sorted by environment, name and tag. The footer says where each such group starts, so a reader skips the others, and
//! it holds a checksum, because Parquet notices few damaged bytes by itself.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use featureops_columns::internal::{Kind, Sink, Spread};
use parquet::column::reader::{ColumnReaderImpl, get_typed_column_reader};
use parquet::data_type::{ByteArray, ByteArrayType, DataType, DoubleType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::Result;

const GROUPS_KEY: &str = "featureops.groups";
const CHECKSUM_KEY: &str = "featureops.checksum";
/// The columns before the integers, and the integers' number.
const KEYS: usize = 3;
const INTEGERS: usize = 7;
/// A reader decodes this many rows at a time.
const CHUNK_ROWS: usize = 4_096;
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
            Self::Events => [
                "event",
                "source",
                "anonymous_hash",
                "has_time",
                "receipt_experiment",
                "properties",
            ],
            Self::Exposures => [
                "experiment",
                "variant",
                "unit_hash",
                "phase",
                "allocation_version",
                "attributes",
            ],
            Self::Links => [
                "experiment",
                "kind",
                "unit_hash",
                "phase",
                "allocation_version",
                "attributes",
            ],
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
    other: i64,
    /// Whether an event has its own time, or the phase.
    pub kind: i64,
    /// The experiment in an event's receipt, the allocation's version, or the fingerprint of the row that an id stands for.
    /// In a loaded event, a negative number is the row's keyed id.
    detail: i64,
}

/// The three tables share their columns. These methods name what `other` and `detail` hold in each.
impl Row {
    /// A row that arrived at this time and log position, and has no content yet.
    pub fn arrival(time: i64, position: i64) -> Self {
        Self {
            time,
            position,
            ..Self::default()
        }
    }

    /// An event of a user. `anonymous` is the hash of the event's anonymous id, or 0.
    pub fn event(self, event_time: i64, user: u64, anonymous: u64, kind: i64) -> Self {
        Self {
            event_time,
            user: user.cast_signed(),
            other: anonymous.cast_signed(),
            kind,
            ..self
        }
    }

    /// Adds the number of the experiment that an event's receipt names.
    pub fn with_receipt(self, experiment: u32) -> Self {
        Self {
            detail: experiment.into(),
            ..self
        }
    }

    /// Adds the hashed id of a loaded event. Its highest bit is set, which tells it from a receipt.
    pub fn with_loaded_id(self, id: u64) -> Self {
        Self {
            detail: id.cast_signed() | i64::MIN,
            ..self
        }
    }

    /// An exposure or a link. `unit` is the hash of whom the experiment counts: the user, or an account.
    pub fn identity(self, event_time: i64, user: u64, unit: u64, phase: i64) -> Self {
        Self {
            event_time,
            user: user.cast_signed(),
            other: unit.cast_signed(),
            kind: phase,
            ..self
        }
    }

    /// Moves an exposure or a link to another phase.
    pub fn with_phase(self, phase: i64) -> Self {
        Self {
            kind: phase,
            ..self
        }
    }

    /// Adds the version of the traffic split that assigned an exposure.
    pub fn with_allocation_version(self, version: i64) -> Self {
        Self {
            detail: version,
            ..self
        }
    }

    /// A row of the links table that remembers an event's id, and a fingerprint of the event's content.
    pub fn id_of_event(self, user: i64, id: u64, fingerprint: u32) -> Self {
        Self {
            event_time: self.time,
            user,
            other: id.cast_signed(),
            detail: fingerprint.into(),
            ..self
        }
    }

    /// Of an event: the hash of its anonymous id, or 0.
    pub fn anonymous(&self) -> i64 {
        self.other
    }

    /// Of an event: the number of the experiment that its receipt names.
    pub fn receipt_experiment(&self) -> Option<i64> {
        (self.detail > 0).then_some(self.detail)
    }

    /// Of a loaded event: the hash of its id.
    pub fn loaded_id(&self) -> Option<i64> {
        (self.detail < 0).then_some(self.detail)
    }

    /// Of an exposure or a link: the hash of whom the experiment counts. For a sign-in, that is the visitor.
    pub fn unit(&self) -> i64 {
        self.other
    }

    /// Of an exposure: the version of the traffic split that assigned it, or 0 if another system did.
    pub fn allocation_version(&self) -> i64 {
        self.detail
    }

    /// Of a remembered event id: the hash of that id.
    pub fn event_id(&self) -> i64 {
        self.other
    }

    /// Of a remembered event id: the fingerprint of the event's content.
    pub fn fingerprint(&self) -> u32 {
        self.detail as u32
    }
}

/// Rows of one group, by column.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    /// The first row's number in its file.
    pub start: usize,
    integers: [Vec<i64>; INTEGERS],
    /// NaN: none.
    pub values: Vec<f64>,
    /// Empty if it was not asked for.
    pub json: Vec<ByteArray>,
}

impl Columns {
    pub fn push(&mut self, row: Row, value: f64, json: ByteArray) {
        self.push_numbers(row, value);
        self.json.push(json);
    }

    fn push_numbers(&mut self, row: Row, value: f64) {
        let cells = [
            row.time,
            row.event_time,
            row.position,
            row.user,
            row.other,
            row.kind,
            row.detail,
        ];
        self.integers
            .iter_mut()
            .zip(cells)
            .for_each(|(column, cell)| column.push(cell));
        self.values.push(value);
    }

    /// The rows that `keep` returns, with their JSON if that was read.
    pub fn select(&self, keep: impl Fn(Row) -> Option<Row>) -> Self {
        let mut kept = Self {
            start: self.start,
            ..Self::default()
        };
        for (at, (row, value)) in self.rows().zip(&self.values).enumerate() {
            let Some(row) = keep(row) else { continue };
            kept.push_numbers(row, *value);
            kept.json.extend(self.json.get(at).cloned());
        }
        kept
    }

    pub fn append(&mut self, other: &Self) {
        self.integers
            .iter_mut()
            .zip(&other.integers)
            .for_each(|(column, other)| column.extend(other));
        self.values.extend(&other.values);
        self.json.extend_from_slice(&other.json);
    }

    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let [time, event_time, position, user, other, kind, detail] = &self.integers;
        let times = time.iter().zip(event_time).zip(position);
        let rest = user.iter().zip(other).zip(kind.iter().zip(detail));
        times.zip(rest).map(
            |(((&time, &event_time), &position), ((&user, &other), (&kind, &detail)))| Row {
                time,
                event_time,
                position,
                user,
                other,
                kind,
                detail,
            },
        )
    }

    pub fn json_at(&self, row: usize) -> &[u8] {
        self.json
            .get(row)
            .map_or(NO_PROPERTIES.as_bytes(), ByteArray::data)
    }
}

pub(crate) fn json_cell(json: Bytes) -> ByteArray {
    if json.is_empty() {
        Bytes::from_static(NO_PROPERTIES.as_bytes())
    } else {
        json
    }
    .into()
}

/// A table in memory.
pub(crate) type Groups = BTreeMap<Key, Columns>;

fn checksum(data: &[u8], index: &str) -> String {
    format!(
        "{}:{:016x}",
        data.len(),
        xxh3_64(data) ^ xxh3_64(index.as_bytes())
    )
}

pub(crate) fn encode(table: Table, groups: &Groups) -> Result<Vec<u8>> {
    let [name, tag, other, kind, detail, json] = table.columns();

    // Most of these columns are constant or rise, and their differences cost less to write than a dictionary.
    let spread = |at: usize| {
        let rises = groups.values().all(|columns| {
            columns
                .integers
                .get(at)
                .is_some_and(|column| column.is_sorted())
        });

        if rises {
            Spread::Close
        } else {
            Spread::Repeated
        }
    };

    let has_ids = groups.values().any(|columns| {
        columns
            .rows()
            .next()
            .is_some_and(|row| row.loaded_id().is_some())
    });
    let schema = [
        ("environment", Kind::Text),
        (name, Kind::Text),
        (tag, Kind::Text),
        ("time", Kind::Time(spread(0))),
        ("event_time", Kind::Time(Spread::Close)),
        ("log_position", Kind::Integer(spread(2))),
        ("user_hash", Kind::Integer(Spread::Distinct)),
        (
            other,
            Kind::Integer(if table == Table::Events {
                spread(4)
            } else {
                Spread::Distinct
            }),
        ),
        (kind, Kind::Integer(spread(5))),
        (
            detail,
            Kind::Integer(if has_ids { Spread::Distinct } else { spread(6) }),
        ),
        ("value", Kind::OptionalNumber),
        (json, Kind::Text),
    ];

    let mut fill = |at: usize, column: &mut Sink<'_>| {
        for (key, columns) in groups {
            if let Some(text) = [&key.environment, &key.name, &key.tag].get(at) {
                let page = vec![ByteArray::from(text.as_str()); columns.values.len().min(1_024)];
                for rows in columns.values.chunks(1_024) {
                    column.texts(page.split_at(rows.len()).0, None)?;
                }
            } else if let Some(integers) = columns.integers.get(at - KEYS) {
                column.integers(integers)?;
            } else if at == KEYS + INTEGERS {
                let levels: Vec<i16> = columns
                    .values
                    .iter()
                    .map(|value| (!value.is_nan()).into())
                    .collect();

                let present: Vec<f64> = columns
                    .values
                    .iter()
                    .copied()
                    .filter(|value| !value.is_nan())
                    .collect();

                column.numbers(&present, &levels)?;
            } else {
                column.texts(&columns.json, None)?;
            }
        }

        Ok(())
    };

    let index: Vec<(&Key, usize)> = groups
        .iter()
        .map(|(key, columns)| (key, columns.values.len()))
        .collect();

    let index = serde_json::to_string(&index).map_err(|error| error.to_string())?;
    featureops_columns::internal::encode(&schema, &mut fill, &|data| {
        vec![
            KeyValue::new(CHECKSUM_KEY.to_owned(), checksum(data, &index)),
            KeyValue::new(GROUPS_KEY.to_owned(), index.clone()),
        ]
    })
}

#[derive(Debug)]
pub(crate) struct Group {
    pub key: Key,
    start: usize,
    pub rows: usize,
}

/// The checksum does not cover the footer, and the reader may panic on a damaged one.
fn guarded<T>(read: impl FnOnce() -> Result<T>) -> Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err("is damaged".to_owned()))
}

/// A file whose checksum was verified.
pub(crate) struct File {
    reader: SerializedFileReader<Bytes>,
    pub groups: Vec<Group>,
}

impl File {
    pub fn open(bytes: Bytes) -> Result<Self> {
        guarded(|| Self::read_footer(bytes))
    }

    fn read_footer(bytes: Bytes) -> Result<Self> {
        let reader = SerializedFileReader::new(bytes.clone())
            .map_err(|error| format!("is damaged ({error})"))?;
        let is_placed = |column_chunk: &parquet::file::metadata::ColumnChunkMetaData| {
            let start = column_chunk
                .dictionary_page_offset()
                .unwrap_or(column_chunk.data_page_offset());
            let size = column_chunk.compressed_size();
            start >= 0 && size >= 0 && start.saturating_add(size) <= bytes.len() as i64
        };

        if !reader
            .metadata()
            .row_groups()
            .iter()
            .flat_map(|group| group.columns())
            .all(is_placed)
        {
            return Err("is damaged (a column lies outside it)".to_owned());
        }

        let metadata = reader.metadata().file_metadata().key_value_metadata();
        let find = |key: &str| {
            metadata?
                .iter()
                .find(|metadata_entry| metadata_entry.key == key)?
                .value
                .as_deref()
        };

        let verified = find(GROUPS_KEY)
            .zip(find(CHECKSUM_KEY))
            .and_then(|(index, stated)| {
                let data = bytes.get(..stated.split_once(':')?.0.parse().ok()?)?;
                serde_json::from_str::<Vec<(Key, usize)>>(index)
                    .ok()
                    .filter(|_| checksum(data, index) == stated)
            });

        let mut next = 0;
        let group = |(key, rows): (Key, usize)| {
            next += rows;
            Group {
                key,
                start: next - rows,
                rows,
            }
        };

        let groups = verified
            .ok_or("is damaged (its checksum does not match)")?
            .into_iter()
            .map(group)
            .collect();

        Ok(Self { reader, groups })
    }

    /// Calls `take` with the rows of the wanted groups, a few thousand at a time. No page is decoded twice.
    pub fn each(&self, wanted: Wanted<'_>, take: &mut dyn FnMut(&Key, &Columns)) -> Result<()> {
        guarded(|| {
            self.decode(wanted, take)
                .map_err(|error| format!("is damaged ({error})"))
        })
    }

    fn cursor<T: DataType>(&self, at: usize) -> parquet::errors::Result<Cursor<T>> {
        let reader =
            get_typed_column_reader::<T>(self.reader.get_row_group(0)?.get_column_reader(at)?);
        Ok(Cursor { reader, next: 0 })
    }

    fn decode(
        &self,
        wanted: Wanted<'_>,
        take: &mut dyn FnMut(&Key, &Columns),
    ) -> parquet::errors::Result<()> {
        let integers = (KEYS..KEYS + INTEGERS).map(|at| self.cursor::<Int64Type>(at));
        let mut integers = integers.collect::<parquet::errors::Result<Vec<_>>>()?;
        let mut values = self.cursor::<DoubleType>(KEYS + INTEGERS)?;
        let mut json = self.cursor::<ByteArrayType>(KEYS + INTEGERS + 1)?;
        let mut columns = Columns::default();
        let mut levels = Vec::new();
        let mut present = Vec::new();
        for group in &self.groups {
            let (Some(read), end) = (wanted(&group.key), group.start + group.rows) else {
                continue;
            };
            for start in (group.start..end).step_by(CHUNK_ROWS) {
                let rows = start..end.min(start + CHUNK_ROWS);
                columns.start = start;
                for (cursor, column) in integers.iter_mut().zip(&mut columns.integers) {
                    cursor.read(&rows, None, column)?;
                }
                levels.clear();
                values.read(&rows, Some(&mut levels), &mut present)?;
                let mut present = present.iter().copied();
                let value = |level: &i16| {
                    if *level == 0 { None } else { present.next() }.unwrap_or(f64::NAN)
                };
                columns.values.clear();
                columns.values.extend(levels.iter().map(value));
                columns.json.clear();
                if read == Read::WithJson {
                    json.read(&rows, None, &mut columns.json)?;
                }
                take(&group.key, &columns);
            }
        }

        Ok(())
    }
}

/// Which columns of a group are decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Read {
    Numbers,
    WithJson,
}

/// `None` skips the group.
pub(crate) type Wanted<'w> = &'w (dyn Fn(&Key) -> Option<Read> + Sync);

/// Reads one column, forward only.
struct Cursor<T: DataType> {
    reader: ColumnReaderImpl<T>,
    next: usize,
}

impl<T: DataType> Cursor<T> {
    fn read(
        &mut self,
        rows: &Range<usize>,
        levels: Option<&mut Vec<i16>>,
        values: &mut Vec<T::T>,
    ) -> parquet::errors::Result<()> {
        let skipped = rows.start - std::mem::replace(&mut self.next, rows.end);
        values.clear();
        if self.reader.skip_records(skipped)? != skipped
            || self
                .reader
                .read_records(rows.len(), levels, None, values)?
                .0
                != rows.len()
        {
            return Err(ParquetError::General("rows are missing".to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Groups {
        let mut groups = Groups::new();
        for n in 0..30_000_i64 {
            let key = Key {
                environment: "p".into(),
                name: format!("é{}", n % 3),
                tag: "api".into(),
            };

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
            groups.entry(key).or_default().push(
                row,
                value,
                json_cell(format!("{{\"n\":{n}}}").into()),
            );
        }

        groups
    }

    #[test]
    fn the_wanted_groups_are_read_back() {
        let groups = sample();
        let file = File::open(encode(Table::Events, &groups).unwrap().into()).unwrap();
        for skipped in ["", "é0", "é1", "é2"] {
            let mut all = Groups::new();
            let wanted = |key: &Key| (key.name != skipped).then_some(Read::WithJson);
            file.each(&wanted, &mut |key, rows| {
                all.entry(key.clone()).or_default().append(rows)
            })
            .unwrap();

            assert!(
                all.keys()
                    .eq(groups.keys().filter(|key| key.name != skipped))
            );

            for (key, read) in &all {
                let written = &groups[key];
                let bits = |columns: &Columns| {
                    Vec::from_iter(columns.values.iter().map(|value| value.to_bits()))
                };
                assert!(read.rows().eq(written.rows()) && read.json == written.json);
                assert_eq!(bits(read), bits(written));
            }
        }
    }

    #[test]
    fn a_flipped_bit_or_a_cut_is_noticed() {
        let bytes = encode(Table::Events, &sample()).unwrap();
        for at in (0..bytes.len() * 9 / 10).step_by(4_999) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(File::open(damaged.into()).is_err(), "{at}");
            assert!(
                File::open(Bytes::copy_from_slice(&bytes[..at])).is_err(),
                "{at}"
            );
        }
    }
}
