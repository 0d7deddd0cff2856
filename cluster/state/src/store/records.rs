//! Records: one table per collection. Values stay encoded, so replicas hold the same bytes whatever fields they know.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::ErrorCode;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{DeleteRecord, PutRecord, Refusal, StoredRecord};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Store;
use super::budget::BUDGET_LEVEL;
use super::kinds::RECORDS;
use super::resource::{ABSENT, Change, RecordKind, Resource, Stored, WhenFull, split_name};
use crate::State;
use crate::apply::{Context, Outcome, done, invalid, limit_reached, not_found, refuse};
use crate::flags::{above, check_etag};
use crate::guards::settings::TRIPS_ON_HARM;
use crate::replay::levels;
use crate::state::{Key, key};

/// Records of one collection that one tick may expire.
const EXPIRED_PER_TICK: usize = 1_024;
/// Bytes for a record's key, metadata and index entries.
const RECORD_OVERHEAD: usize = 300;

#[derive(Debug, Clone, Default)]
pub struct Table {
    by_key: BTreeMap<Key, Arc<StoredRecord>>,
    /// By [`place_of`], because one entry may write several.
    by_position: BTreeMap<(u64, u64), Arc<StoredRecord>>,
    /// An estimate of the memory that it takes.
    pub bytes: u64,
}

fn bytes_of(record: &StoredRecord) -> u64 {
    (record.value.len() + RECORD_OVERHEAD) as u64
}

/// A record's log position, and a hash of its key.
fn place_of(record: &StoredRecord) -> (u64, u64) {
    let seed = xxh3_64(record.environment.as_bytes());
    (
        record.position,
        xxh3_64_with_seed(record.id.as_bytes(), seed),
    )
}

impl Table {
    /// The keys of the records that a level below 10 left out of the index, and so out of lists and snapshots.
    fn unindexed(&self) -> impl Iterator<Item = &Key> {
        self.by_key
            .iter()
            .filter(|(_, record)| !self.by_position.contains_key(&place_of(record)))
            .map(|(id, _)| id)
    }

    /// Least recently written first.
    pub fn oldest_first(&self) -> impl Iterator<Item = &StoredRecord> {
        self.by_position.values().map(AsRef::as_ref)
    }

    pub fn last_by_key(&self) -> Option<&StoredRecord> {
        self.by_key.values().next_back().map(AsRef::as_ref)
    }

    pub fn written_at(&self, position: u64) -> Option<&StoredRecord> {
        let mut written = self.by_position.range((position, 0)..=(position, u64::MAX));
        written.next().map(|(_, record)| record.as_ref())
    }

    /// Those written after a log position, in that order.
    pub fn written_after(&self, position: u64) -> impl Iterator<Item = &StoredRecord> {
        self.by_position
            .range((position.saturating_add(1), 0)..)
            .map(|(_, record)| record.as_ref())
    }

    pub fn insert(&mut self, record: StoredRecord) {
        let id = key(&record.environment, &record.id);
        let record = Arc::new(record);
        self.remove(&id);
        self.bytes += bytes_of(&record);
        self.by_position
            .insert(place_of(&record), Arc::clone(&record));
        self.by_key.insert(id, record);
    }

    pub fn remove(&mut self, id: &Key) {
        if let Some(record) = self.by_key.remove(id) {
            self.by_position.remove(&place_of(&record));
            self.bytes -= bytes_of(&record);
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, record)) = self.by_position.pop_first() {
            self.by_key.remove(&key(&record.environment, &record.id));
            self.bytes -= bytes_of(&record);
        }
    }
}

impl Store {
    pub fn table_mut(&mut self, collection: &'static str) -> &mut Table {
        Arc::make_mut(self.tables.entry(collection).or_default())
    }

    pub fn get(&self, collection: &str, id: &Key) -> Option<&StoredRecord> {
        self.tables
            .get(collection)?
            .by_key
            .get(id)
            .map(AsRef::as_ref)
    }

    pub fn count(&self, collection: &str) -> usize {
        self.tables
            .get(collection)
            .map_or(0, |table| table.by_key.len())
    }

    pub fn counts_by_environment(&self, collection: &str) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for (environment, _) in self
            .tables
            .get(collection)
            .into_iter()
            .flat_map(|table| table.by_key.keys())
        {
            *counts.entry(environment.as_str()).or_default() += 1;
        }
        counts
    }

    pub(crate) fn unindexed(&self, collection: &str) -> impl Iterator<Item = &Key> {
        let table = self.tables.get(collection);
        table.into_iter().flat_map(|table| table.unindexed())
    }

    /// They cannot be indexed instead, because a node that has started from a snapshot no longer has them.
    pub(crate) fn drop_unindexed_records(&mut self) {
        for table in self.tables.values_mut() {
            let unindexed: Vec<Key> = table.unindexed().cloned().collect();
            for id in &unindexed {
                Arc::make_mut(table).remove(id);
            }
        }
    }

    pub(super) fn expire_records(&mut self, now_ms: i64, level: u32) {
        for kind in RECORDS {
            if level >= crate::flags::relays::LASTING_LEVEL
                && kind.collection == featureops_proto::v1::RelayStatus::COLLECTION
            {
                continue;
            }

            let (Some(retention_ms), Some(table)) =
                (kind.retention_ms, self.tables.get_mut(kind.collection))
            else {
                continue;
            };

            let is_expired =
                |record: &&StoredRecord| record.update_ms.saturating_add(retention_ms) <= now_ms;
            let expired = table
                .oldest_first()
                .take(EXPIRED_PER_TICK)
                .take_while(is_expired)
                .count();

            for _ in 0..expired {
                Arc::make_mut(table).remove_oldest();
            }
        }
    }
}

impl State {
    /// One record.
    #[must_use]
    pub fn stored<R: Resource>(&self, environment: &str, id: &str) -> Option<Stored<R>> {
        decode(self.store.get(R::COLLECTION, &key(environment, id))?)
    }

    /// The records of an environment whose id sorts after `after`, by id. Each is decoded when it is reached.
    pub fn stored_in<'a, R: Resource>(
        &'a self,
        environment: &'a str,
        after: &'a str,
    ) -> impl Iterator<Item = Stored<R>> {
        let table = self.store.tables.get(R::COLLECTION).into_iter();
        table
            .flat_map(move |table| above(&table.by_key, environment, after))
            .filter_map(|record| decode(record))
    }

    /// The records of all environments, least recently written first.
    pub fn all_stored<R: Resource>(&self) -> impl Iterator<Item = Stored<R>> {
        let table = self.store.tables.get(R::COLLECTION).into_iter();
        table
            .flat_map(|table| table.oldest_first())
            .filter_map(decode)
    }

    /// The number of records in a collection and the position of the newest. Equal revisions mean equal contents.
    #[must_use]
    pub fn stored_revision<R: Resource>(&self) -> (usize, u64) {
        let newest = self
            .store
            .tables
            .get(R::COLLECTION)
            .and_then(|table| table.by_position.keys().next_back());
        (self.stored_count::<R>(), newest.map_or(0, |place| place.0))
    }

    pub(crate) fn insert_record(&mut self, collection: &'static str, record: StoredRecord) {
        let id = key(&record.environment, &record.id);
        self.vacate_positions(collection, &id, Some(record.position));
        self.store.table_mut(collection).insert(record);
    }

    /// Changes the environment's records for which `change` returns true. They keep their etags.
    pub(crate) fn amend_stored<R: Resource>(
        &mut self,
        environment: &str,
        change: impl Fn(&mut R) -> bool,
    ) {
        let amend = |mut stored: Stored<R>| {
            if !change(&mut stored.value) {
                return None;
            }
            let id = key(environment, &stored.id);
            Some(StoredRecord {
                value: prost::Message::encode_to_vec(&stored.value),
                ..self.store.get(R::COLLECTION, &id)?.clone()
            })
        };
        let amended: Vec<StoredRecord> = self
            .stored_in::<R>(environment, "")
            .filter_map(amend)
            .collect();

        for record in amended {
            self.insert_record(R::COLLECTION, record);
        }
    }

    /// Below feature level 10 the index has one record for each position, because older nodes refuse a snapshot with more.
    /// A write there clears the position that the record leaves, and the one that it takes.
    fn vacate_positions(&mut self, collection: &'static str, id: &Key, taken: Option<u64>) {
        if self.feature_level() >= levels::SHARED_POSITIONS {
            return;
        }
        let left = self.store.get(collection, id).map(|record| record.position);
        let table = self.store.table_mut(collection);
        for position in left.into_iter().chain(taken) {
            if let Some(place) = table.written_at(position).map(place_of) {
                table.by_position.remove(&place);
            }
        }
    }

    /// The number of records in a collection.
    #[must_use]
    pub fn stored_count<R: Resource>(&self) -> usize {
        self.store.count(R::COLLECTION)
    }

    /// A collection of a later level gets the same answer as an unknown one, because older replicas cannot tell them apart.
    pub(super) fn locate_record(&self, name: &str) -> Result<(&'static RecordKind, Key), Refusal> {
        let (environment, collection, id) = split_name(name)?;
        let level = self.feature_level();
        let Some(kind) = RECORDS
            .iter()
            .find(|kind| kind.collection == collection && kind.level <= level)
        else {
            let message =
                format!("feature level {level} has no {collection}; see 'featureops upgrade plan'");
            return refuse(ErrorCode::FeatureLevelTooLow, "name", name, message);
        };
        Ok((kind, key(environment, id)))
    }

    pub(crate) fn put_record(
        &mut self,
        ctx: &Context,
        put: &PutRecord,
    ) -> Result<Outcome, Refusal> {
        let (kind, id) = self.locate_record(&put.name)?;
        if put.value.len() > kind.max_bytes {
            let message = format!(
                "has {} bytes; the limit is {}",
                put.value.len(),
                kind.max_bytes
            );

            return invalid("name", &put.name, message);
        }

        let blobs = self.check_record(ctx, kind, &id, &put.etag, Some(&put.value))?;
        if let Some(missing) = blobs.iter().find(|digest| self.blob(digest).is_none()) {
            return not_found("blob", missing, "upload the blob before the record");
        }
        let old = self.store.get(kind.collection, &id);
        let is_full = old.is_none() && self.store.count(kind.collection) >= kind.max_records;
        if is_full && kind.when_full == WhenFull::Reject {
            let message = format!(
                "the limit of {} {} is reached",
                kind.max_records, kind.collection
            );

            return limit_reached("name", &put.name, message);
        }

        if old.is_none() && kind.when_full == WhenFull::Reject && !kind.essential {
            self.check_record_budget(&put.name, put.value.len())?;
        }
        let changes = self.changes(kind, old, Some(&put.value));
        let record = StoredRecord {
            environment: id.0.clone(),
            id: id.1.clone(),
            value: put.value.clone(),
            version: old.map_or(1, |old| old.version.saturating_add(1)),
            position: ctx.position,
            create_ms: old.map_or(ctx.now_ms, |old| old.create_ms),
            update_ms: ctx.now_ms,
            blobs,
        };

        let done = done(&put.name, record.version, etag(&record));
        if is_full {
            self.store.table_mut(kind.collection).remove_oldest();
        }
        self.insert_record(kind.collection, record);
        (kind.after_write)(self, &id.0, &id.1);
        let detail = std::iter::once(format!("version {}", done.version))
            .chain(changes)
            .collect::<Vec<_>>()
            .join("; ");

        Ok(Outcome {
            detail,
            done,
            touched: Vec::new(),
        })
    }

    pub(crate) fn delete_record(
        &mut self,
        ctx: &Context,
        delete: &DeleteRecord,
    ) -> Result<Outcome, Refusal> {
        let (kind, id) = self.locate_record(&delete.name)?;
        if self.store.get(kind.collection, &id).is_none() {
            return not_found("name", &delete.name, "does not exist");
        }
        self.check_record(ctx, kind, &id, &delete.etag, None)?;
        let detail = self
            .changes(kind, self.store.get(kind.collection, &id), None)
            .join("; ");
        self.vacate_positions(kind.collection, &id, None);
        self.store.table_mut(kind.collection).remove(&id);
        Ok(Outcome {
            detail,
            ..done(&delete.name, 0, ABSENT.to_owned()).into()
        })
    }

    /// The settings that a write replaces and those that it brings, for the audit log.
    fn changes(
        &self,
        kind: &RecordKind,
        old: Option<&StoredRecord>,
        new: Option<&[u8]>,
    ) -> Vec<String> {
        if self.feature_level() < BUDGET_LEVEL {
            return Vec::new();
        }
        let [old, new] = [old.map(|old| old.value.as_slice()), new].map(|value| {
            let mut lines = value.map(kind.audited).unwrap_or_default();

            // Earlier releases left out what was their default.
            if self.is_below_current_level() {
                lines.retain(|line| line != TRIPS_ON_HARM);
            }
            lines
        });
        let only = |label: &str, lines: &[String], other: &[String]| {
            let unique_lines: Vec<&str> = lines
                .iter()
                .filter(|line| !other.contains(line))
                .map(String::as_str)
                .collect();

            (!unique_lines.is_empty()).then(|| format!("{label} {}", unique_lines.join(" and ")))
        };

        only("was", &old, &new)
            .into_iter()
            .chain(only("now", &new, &old))
            .collect()
    }

    /// Every action that a write of a stored record can have in the audit log.
    pub fn record_actions() -> impl Iterator<Item = String> {
        let kinds = super::kinds::RECORDS.iter();
        kinds.flat_map(|kind| ["set", "remove"].map(|verb| format!("{}.{verb}", kind.audit_name)))
    }

    /// The audit action of a command that writes a record.
    pub(crate) fn record_action(&self, command: &Command) -> Option<String> {
        let (name, verb) = match command {
            Command::PutRecord(put) => (&put.name, "set"),
            Command::DeleteRecord(delete) => (&delete.name, "remove"),
            _ => return None,
        };
        if self.feature_level() < BUDGET_LEVEL {
            return None;
        }
        let (kind, _) = self.locate_record(name).ok()?;
        Some(format!("{}.{verb}", kind.audit_name))
    }

    fn check_record(
        &self,
        ctx: &Context,
        kind: &RecordKind,
        id: &Key,
        expected_etag: &str,
        new: Option<&[u8]>,
    ) -> Result<Vec<String>, Refusal> {
        let old = self.store.get(kind.collection, id);
        check_etag(expected_etag, &old.map_or_else(|| ABSENT.to_owned(), etag))?;
        let old = old.map(|old| old.value.as_slice());
        (kind.check)(&Change {
            state: self,
            principal: &ctx.principal,
            environment: &id.0,
            id: &id.1,
            old,
            new,
        })
    }
}

/// Derived from the position, so a record that is deleted and created again never repeats an etag.
fn etag(record: &StoredRecord) -> String {
    etag_at(record.position)
}

/// The etag of the record that the log entry at `position` wrote.
#[must_use]
pub fn etag_at(position: u64) -> String {
    format!("r{position}")
}

/// Values are checked when they are written or restored, so this does not fail for the collection's own type.
fn decode<R: Resource>(record: &StoredRecord) -> Option<Stored<R>> {
    Some(Stored {
        environment: record.environment.clone(),
        id: record.id.clone(),
        value: R::decode(record.value.as_slice()).ok()?,
        version: record.version,
        etag: etag(record),
        create_ms: record.create_ms,
        update_ms: record.update_ms,
    })
}
