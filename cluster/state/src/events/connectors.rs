//! Connector checkpoints, and the outboxes that hold records until a connector has delivered them.
//!
//! An outbox is part of the state, so it survives log compaction and any node can continue from it. A full one drops new
//! records, never old ones: those may be half delivered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use featureops_proto::log::outbox_entry::Kind;
use featureops_proto::log::{
    Batch, ConnectorCheckpoint, Ingested, OutboxEntry, OutboxHeader, Refusal,
};
use featureops_proto::v1::Decision;
use prost::Message as _;

use crate::apply::invalid;
use crate::replay::levels;
use crate::state::key;
use crate::store::{CLUSTER, Change, Resource};
use crate::{Effect, State};

pub const KAFKA_IN: &str = "kafka-in";
pub const KAFKA_OUT: &str = "kafka-out";
pub const WAREHOUSE: &str = "warehouse";
pub const MAX_OUTBOX_BYTES: u64 = 1 << 30;
/// Charged per entry in addition to its content.
const ENTRY_OVERHEAD_BYTES: u64 = 192;

impl Resource for ConnectorCheckpoint {
    const COLLECTION: &'static str = "connectors";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 16;
    const MAX_BYTES: usize = 1 << 20;
    const ESSENTIAL: bool = true;

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        match change.new {
            Some(new) if new.outbox_bytes > MAX_OUTBOX_BYTES => {
                invalid("outbox_bytes", new.outbox_bytes, "the limit is 1 GiB")
            }
            _ => Ok(()),
        }
    }

    fn after_write(state: &mut State, _environment: &str, id: &str) {
        if let Some(stored) = state
            .stored::<Self>(CLUSTER, id)
            .filter(|stored| stored.value.outbox_bytes > 0)
        {
            let outbox = state.store.outboxes.entry(id.to_owned()).or_default();
            outbox.header.max_bytes = stored.value.outbox_bytes;
            outbox.acknowledge(stored.value.delivered);
            outbox
                .header
                .erasures
                .retain(|erasure| erasure.position > stored.value.erased_position);
        }
    }
}

/// Undelivered records, oldest first.
#[derive(Debug, Clone, Default)]
pub struct Outbox {
    pub(crate) header: OutboxHeader,
    entries: VecDeque<Arc<OutboxEntry>>,
    bytes: u64,
    records: u64,
}

fn size(entry: &OutboxEntry) -> u64 {
    ENTRY_OVERHEAD_BYTES + (entry.value.len() + entry.reply.len()) as u64
}

impl Outbox {
    pub fn entries(&self) -> impl Iterator<Item = &Arc<OutboxEntry>> {
        self.entries.iter()
    }

    /// The oldest entries, up to and including the one that reaches `bytes`.
    pub fn oldest(&self, mut bytes: u64) -> impl Iterator<Item = &Arc<OutboxEntry>> {
        self.entries.iter().take_while(move |entry| {
            let has_room = bytes > 0;
            bytes = bytes.saturating_sub(size(entry));
            has_room
        })
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.header.max_bytes
    }

    #[must_use]
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Records dropped since the outbox was created.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.header.lost
    }

    fn offer(&mut self, entry: OutboxEntry) {
        if self.header.gap.is_none() && self.bytes < self.header.max_bytes {
            return self.append(entry);
        }
        let new_gap = || OutboxEntry {
            kind: Kind::Gap.into(),
            time_ms: entry.time_ms,
            ..OutboxEntry::default()
        };
        let gap = self.header.gap.get_or_insert_with(new_gap);
        gap.lost = gap.lost.saturating_add(entry.records);
        gap.end_ms = entry.time_ms;
        self.header.lost = self.header.lost.saturating_add(entry.records);
    }

    pub(crate) fn append(&mut self, entry: OutboxEntry) {
        self.header.last_sequence = self.header.last_sequence.saturating_add(1);
        self.restore(OutboxEntry {
            sequence: self.header.last_sequence,
            ..entry
        });
    }

    /// Makes the entries after a sequence one millisecond later.
    pub(crate) fn delay_after(&mut self, sequence: u64) {
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| entry.sequence > sequence)
        {
            Arc::make_mut(entry).time_ms += 1;
        }
    }

    pub(crate) fn restore(&mut self, entry: OutboxEntry) {
        self.bytes += size(&entry);
        self.records = self.records.saturating_add(entry.records);
        self.entries.push_back(Arc::new(entry));
    }

    pub(crate) fn acknowledge(&mut self, delivered: u64) {
        let count = self
            .entries
            .partition_point(|entry| entry.sequence <= delivered);
        for entry in self.entries.drain(..count) {
            self.bytes -= size(&entry);
            self.records = self.records.saturating_sub(entry.records);
        }
        if self.bytes < self.header.max_bytes
            && let Some(gap) = self.header.gap.take()
        {
            self.append(OutboxEntry { records: 1, ..gap });
        }
    }
}

impl State {
    #[must_use]
    pub fn outbox(&self, connector: &str) -> Option<&Outbox> {
        self.store.outboxes.get(connector)
    }

    /// The key of the metric with this number.
    #[must_use]
    pub fn metric_key(&self, number: u32) -> Option<&str> {
        self.metric_keys
            .get(&number)
            .map(|(_, metric)| metric.as_str())
    }

    /// Queues an applied log entry of events. It is only copied here; the exporter decodes it.
    pub(crate) fn queue_events(&mut self, entry: &[u8], batches: &[Batch], ingested: &Ingested) {
        if self.outbox(WAREHOUSE).is_none() {
            return;
        }
        let has_sign_ins = self.feature_level() >= levels::EXPORTED_SIGN_INS;
        let mut records = 0;
        let mut scales = BTreeMap::new();
        let answered = batches.iter().zip(&ingested.batches);
        for (batch, _) in answered.filter(|(_, reply)| !reply.duplicate && reply.refusal.is_none())
        {
            records += (batch.exposures.len() + batch.outcomes.len()) as u64;
            if has_sign_ins {
                records += batch.links.len() as u64;
            }
            for outcome in &batch.outcomes {
                scales.entry(outcome.metric).or_insert_with(|| {
                    let metric = self
                        .metric_by_number(outcome.metric)
                        .and_then(|record| record.definition.as_ref());
                    metric.map_or(0, crate::events::metrics::scale)
                });
            }
        }

        if records > 0 {
            let entry = self.outbox_entry(Kind::Events, entry.to_vec());
            self.queue(
                WAREHOUSE,
                OutboxEntry {
                    records,
                    scales,
                    reply: ingested.encode_to_vec(),
                    ..entry
                },
            );
        }
    }

    /// Queues the decisions, incidents, summaries and audit records that the current log entry wrote.
    pub(crate) fn queue_changes(&mut self, effects: &[Effect]) {
        if self
            .store
            .outboxes
            .keys()
            .all(|id| id == crate::events::history::HISTORY)
        {
            return;
        }

        let mut outboxes = std::mem::take(&mut self.store.outboxes);
        outboxes.retain(|id, _| {
            id == crate::events::history::HISTORY
                || self
                    .store
                    .get(ConnectorCheckpoint::COLLECTION, &key(CLUSTER, id))
                    .is_some()
        });

        self.store.outboxes = outboxes;

        let mut decisions = BTreeSet::new();
        for effect in effects {
            if let Effect::DecisionChanged { number } = *effect
                && decisions.insert(number)
                && let Some((_, decision)) = self.decisions.get(number)
            {
                let entry = self.outbox_entry(
                    Kind::Decision,
                    Decision {
                        inputs: None,
                        ..decision.clone()
                    }
                    .encode_to_vec(),
                );

                self.queue(KAFKA_OUT, entry.clone());
                self.queue(WAREHOUSE, entry);
            } else if let Effect::AuditAppended { number } = *effect
                && let Some(mut record) = self.audit.newest(number + 1, 1).pop()
            {
                // The changes of a large import would not fit into one Kafka message.
                if let Some(facts) = &mut record.facts {
                    facts.changes_left_out |= !facts.changes.is_empty();
                    facts.changes.clear();
                }
                self.queue(
                    KAFKA_OUT,
                    self.outbox_entry(Kind::Audit, record.encode_to_vec()),
                );
            }
        }

        for (collection, kind, connector) in [
            ("incidents", Kind::Incident, KAFKA_OUT),
            ("summaries", Kind::Summary, WAREHOUSE),
        ] {
            if let Some(record) = self
                .store
                .tables
                .get(collection)
                .and_then(|table| table.written_at(self.position))
            {
                let entry = self.outbox_entry(kind, record.value.clone());
                self.queue(connector, entry);
            }
        }
    }

    pub(crate) fn outbox_entry(&self, kind: Kind, value: Vec<u8>) -> OutboxEntry {
        OutboxEntry {
            time_ms: self.log_time_ms(),
            kind: kind.into(),
            records: 1,
            value,
            ..OutboxEntry::default()
        }
    }

    pub(crate) fn queue(&mut self, connector: &str, entry: OutboxEntry) {
        if let Some(outbox) = self.store.outboxes.get_mut(connector) {
            outbox.offer(entry);
        }
    }
}
