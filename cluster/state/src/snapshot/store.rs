//! Snapshot sections of records, blobs and aggregates. Empty storage writes none, so older states keep their digests.

use std::sync::Arc;

use featureops_proto::log::{AggregatePoint, OutboxEntry, StoredBlob, StoredPeriod, StoredRecord};

use super::{Section, SnapshotError, error, records, section};
use crate::store::aggregates::Limit;
use crate::store::kinds::{AGGREGATES, RECORDS};
use crate::store::{MAX_BLOB_BYTES, Store, blob_digest};

const UNKNOWN_KIND: &str = "this build does not know this kind of data; start a newer release";

impl Store {
    /// Adds all but the aggregates, which are large and are written one period at a time.
    pub(super) fn write_sections(&self, sections: &mut Vec<Section>) {
        for (collection, table) in &self.tables {
            if table.oldest_first().next().is_some() {
                sections.push(section(
                    &format!("records/{collection}"),
                    table.oldest_first(),
                ));
            }
        }
        for (id, outbox) in &self.outboxes {
            sections.push(section(&format!("outboxes/{id}"), [&outbox.header]));
            sections.push(section::<OutboxEntry>(
                &format!("outbox-entries/{id}"),
                outbox.entries().map(AsRef::as_ref),
            ));
        }
        for (digest, blob) in &self.blobs {
            sections.push(section(&format!("blobs/{digest}"), [blob.as_ref()]));
        }
    }

    /// The section name, kind and start of every stored period, sorted by name.
    pub(super) fn period_sections(&self) -> Vec<(String, &'static str, i64)> {
        let periods = self
            .aggregates
            .iter()
            .flat_map(|(kind, periods)| periods.keys().map(move |start_ms| (*kind, *start_ms)));
        let mut all: Vec<_> = periods
            .map(|(kind, start_ms)| (format!("aggregates/{kind}/{start_ms:015}"), kind, start_ms))
            .collect();
        all.sort();
        all
    }

    /// About the periods' encoded size, and no less.
    pub(super) fn period_bytes(&self) -> usize {
        let size = |labels: &[String]| labels.iter().map(|label| label.len() + 3).sum::<usize>();
        let points = self
            .aggregates
            .values()
            .flat_map(|periods| periods.values())
            .flat_map(|period| &period.series);
        points
            .map(|(labels, values)| size(labels) + 8 * values.len() + 8)
            .sum()
    }

    pub(super) fn period_section(&self, name: &str, kind: &str, start_ms: i64) -> Option<Section> {
        let period = self.aggregates.get(kind)?.get(&start_ms)?;
        let points = period.series.iter().map(|(labels, values)| AggregatePoint {
            labels: labels.to_vec(),
            time_ms: 0,
            values: values.to_vec(),
        });
        Some(section(
            name,
            [&StoredPeriod {
                start_ms,
                points: points.collect(),
                dropped: period.dropped,
            }],
        ))
    }

    pub(super) fn from_sections(sections: &[Section]) -> Result<Self, SnapshotError> {
        let mut store = Self::default();
        for section in sections {
            let mut parts = section.name.split('/');
            match (parts.next(), parts.next()) {
                (Some("records"), Some(collection)) => store.restore_table(collection, section)?,
                (Some("blobs"), Some(digest)) => store.restore_blob(digest, section)?,
                (Some("outboxes"), Some(id)) => {
                    store.outboxes.entry(id.to_owned()).or_default().header =
                        records(section)?.pop().unwrap_or_default();
                }
                (Some("outbox-entries"), Some(id)) => {
                    let outbox = store.outboxes.entry(id.to_owned()).or_default();
                    records(section)?
                        .into_iter()
                        .for_each(|entry| outbox.restore(entry));
                }
                (Some("aggregates"), Some(kind)) => store.restore_period(kind, section)?,
                _ => {}
            }
        }

        Ok(store)
    }

    fn restore_table(&mut self, collection: &str, section: &Section) -> Result<(), SnapshotError> {
        let kind = RECORDS.iter().find(|kind| kind.collection == collection);
        let kind = kind.ok_or_else(|| error(&section.name, UNKNOWN_KIND))?;
        let mut last_position = 1;
        for record in records::<StoredRecord>(section)? {
            if record.position < last_position || !(kind.decodes)(&record.value) {
                return Err(error(
                    &section.name,
                    "a record is malformed or out of order",
                ));
            }
            last_position = record.position;
            self.table_mut(kind.collection).insert(record);
        }
        Ok(())
    }

    fn restore_blob(&mut self, digest: &str, section: &Section) -> Result<(), SnapshotError> {
        let is_valid = |blob: &StoredBlob| {
            blob.size <= MAX_BLOB_BYTES
                && ((blob.data.len() as u64) < blob.size || blob_digest(&blob.data) == digest)
        };
        let blob = records(section)?.pop().filter(is_valid);
        let blob =
            blob.ok_or_else(|| error(&section.name, "the blob does not match its digest"))?;
        self.blobs.insert(digest.to_owned(), Arc::new(blob));
        Ok(())
    }

    fn restore_period(&mut self, name: &str, section: &Section) -> Result<(), SnapshotError> {
        let kind = AGGREGATES.iter().find(|kind| kind.name == name);
        let kind = kind.ok_or_else(|| error(&section.name, UNKNOWN_KIND))?;
        for period in records::<StoredPeriod>(section)? {
            self.period_mut(kind, period.start_ms).dropped = period.dropped;
            for point in &period.points {
                if !kind.accepts(&point.labels, &point.values) {
                    return Err(error(&section.name, "a point is malformed"));
                }
                self.add_point(kind, period.start_ms, point, Limit::None);
            }
        }
        Ok(())
    }
}
