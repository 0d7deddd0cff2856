//! The event history's part of the state: its settings, the list of its files, and the outbox that holds what is in no file yet.
//!
//! Every acknowledged event is in exactly one of three places: a part's files, the outbox, or a gap.

use featureops_proto::log::outbox_entry::Kind;
use featureops_proto::log::{
    Batch, GenerationRecord, HistoryCheck, HistoryEntry, HistoryErasure, HistoryHeader,
    HistoryIdentity, HistoryPart, HistoryProgress, Ingested, OutboxEntry, Refusal, history_entry,
};
use featureops_proto::v1::HistorySettings;
use prost::Message as _;

use crate::State;
use crate::apply::{invalid, limit_reached};
use crate::experiments::optimizer::has_phases;
use crate::replay::levels;
use crate::store::{CLUSTER, Change, Resource, WhenFull};

/// The feature level of links, metric definitions and the history.
pub(crate) const LEVEL: u32 = levels::HISTORY;
/// The feature level from which the history checks its store.
pub(crate) const CHECK_LEVEL: u32 = levels::HISTORY_CHECK;
/// The id of the outbox, and of the settings.
pub const HISTORY: &str = "history";
/// The id of the writer's [`HistoryProgress`].
pub const WRITER: &str = "writer";
/// The id of the [`HistoryProgress`] that asks for a flush.
pub const FLUSH: &str = "flush";
pub const MAX_PARTS: usize = 60_000;
pub const MAX_RETENTION_DAYS: u32 = 400;
const DEFAULT_RETENTION_DAYS: u32 = 90;
const DEFAULT_MAX_BYTES: u64 = 10 << 30;
const BUFFER_BYTES: u64 = 64 << 20;
const MAX_ERASURES: usize = 65_536;
const MAX_KEPT: usize = 128;

impl Resource for HistorySettings {
    const COLLECTION: &'static str = "history-settings";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = 16 << 10;
    const AUDIT_NAME: &'static str = "history";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let mut lines = vec![
            format!("enabled {}", self.enabled),
            format!("url {}", self.url),
            format!("retention {}d", self.retention_days),
            format!("max bytes {}", self.max_bytes),
            format!("keep {}", self.keep.join(",")),
            format!("clickhouse {}", self.clickhouse_url),
        ];
        lines.extend(
            (!self.no_keep.is_empty()).then(|| format!("no keep {}", self.no_keep.join(","))),
        );
        lines
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let Some(new) = change.new else {
            return invalid("settings", "", "cannot be deleted; turn the history off");
        };
        if new.retention_days > MAX_RETENTION_DAYS {
            return invalid("retention_days", new.retention_days, "must be 1 to 400");
        }
        if (1..1 << 20).contains(&new.max_bytes) {
            return invalid("max_bytes", new.max_bytes, "must be at least 1 MiB");
        }
        for (field, names) in [("keep", &new.keep), ("no_keep", &new.no_keep)] {
            if names.len() > MAX_KEPT || names.iter().any(|name| name.is_empty() || name.len() > 64)
            {
                return invalid(field, names.len(), "at most 128 names of 1 to 64 bytes");
            }
        }

        match new
            .keep
            .iter()
            .find(|name| ["targetingKey", "anonymousId"].contains(&name.as_str()))
        {
            Some(name) => invalid(
                "keep",
                name,
                "user ids are kept only as hashes; see 'featureops unit hash'",
            ),
            None => Ok(()),
        }
    }

    fn after_write(state: &mut State, _environment: &str, _id: &str) {
        let enabled = state.history_settings().enabled;
        let now_ms = state.log_time_ms();
        if enabled == state.records_history() {
            return;
        }
        let outbox = state.store.outboxes.entry(HISTORY.to_owned()).or_default();
        outbox.header.max_bytes = BUFFER_BYTES;
        let header = outbox.header.history.get_or_insert_with(|| HistoryHeader {
            start_ms: now_ms,
            ..HistoryHeader::default()
        });

        header.recording = enabled;
        let stop_ms = std::mem::replace(&mut header.stop_ms, if enabled { 0 } else { now_ms });
        if stop_ms != 0 {
            outbox.append(OutboxEntry {
                kind: Kind::Gap.into(),
                time_ms: stop_ms,
                end_ms: now_ms,
                ..OutboxEntry::default()
            });
        }
    }
}

impl Resource for HistoryPart {
    const COLLECTION: &'static str = "history-parts";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = MAX_PARTS + 16;
    const MAX_BYTES: usize = 64 << 10;
    const ESSENTIAL: bool = true;

    fn after_write(state: &mut State, _environment: &str, id: &str) {
        if let Some(part) = state
            .stored::<Self>(CLUSTER, id)
            .filter(|part| !part.value.pending)
            && let Some(outbox) = state.store.outboxes.get_mut(HISTORY)
        {
            outbox.acknowledge(part.value.last_sequence);
        }
    }
}

impl Resource for HistoryProgress {
    const COLLECTION: &'static str = "history-progress";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 8;
    const MAX_BYTES: usize = 8 << 10;
    const ESSENTIAL: bool = true;

    fn after_write(state: &mut State, _environment: &str, _id: &str) {
        let erased = state.history_progress(WRITER).erased_position;
        if let Some(header) = state.history_header_mut() {
            header.erasures.retain(|erasure| erasure.position > erased);
        }
    }
}

impl Resource for HistoryCheck {
    const COLLECTION: &'static str = "history-checks";
    const LEVEL: u32 = CHECK_LEVEL;
    const MAX_RECORDS: usize = 128;
    const MAX_BYTES: usize = 64 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const ESSENTIAL: bool = true;
}

/// When one phase of an experiment ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PhaseSpan {
    /// As the history's files number it.
    pub id: u32,
    pub generation: GenerationRecord,
}

impl State {
    #[must_use]
    pub fn history_settings(&self) -> HistorySettings {
        self.stored(CLUSTER, HISTORY)
            .map(|stored| stored.value)
            .unwrap_or_default()
    }

    /// The settings, with the default limits filled in.
    #[must_use]
    pub fn history_limits(&self) -> HistorySettings {
        let mut settings = self.history_settings();
        if settings.retention_days == 0 {
            settings.retention_days = DEFAULT_RETENTION_DAYS;
        }
        if settings.max_bytes == 0 {
            settings.max_bytes = DEFAULT_MAX_BYTES;
        }
        settings
    }

    #[must_use]
    pub fn history_progress(&self, id: &str) -> HistoryProgress {
        self.stored(CLUSTER, id)
            .map(|stored| stored.value)
            .unwrap_or_default()
    }

    /// The part with the latest events.
    #[must_use]
    pub fn history_newest_part(&self) -> Option<HistoryPart> {
        let record = self
            .store
            .tables
            .get(HistoryPart::COLLECTION)?
            .last_by_key()?;
        HistoryPart::decode(&*record.value).ok()
    }

    /// `None` if the history was never on.
    #[must_use]
    pub fn history_header(&self) -> Option<&HistoryHeader> {
        self.outbox(HISTORY)?.header.history.as_ref()
    }

    fn history_header_mut(&mut self) -> Option<&mut HistoryHeader> {
        self.store
            .outboxes
            .get_mut(HISTORY)?
            .header
            .history
            .as_mut()
    }

    /// The records that the outbox is dropping, because it is full.
    #[must_use]
    pub fn history_open_gap(&self) -> Option<&OutboxEntry> {
        self.outbox(HISTORY)?.header.gap.as_ref()
    }

    #[must_use]
    pub fn records_history(&self) -> bool {
        self.history_header().is_some_and(|header| header.recording)
    }

    /// The phases that had users, and the last one. An experiment without phases has one, which ends with its last window.
    #[must_use]
    pub fn phase_spans(&self, number: u32) -> Vec<PhaseSpan> {
        let Some(record) = self.experiments.get(&number) else {
            return Vec::new();
        };
        let spans = (1..)
            .zip(&record.generations)
            .map(|(id, generation)| PhaseSpan {
                id,
                generation: *generation,
            });

        if let Some(closed_ms) = crate::experiments::external_end_ms(record) {
            let ended = |span: PhaseSpan| PhaseSpan {
                generation: GenerationRecord {
                    closed_ms,
                    closed_position: 0,
                    ..span.generation
                },
                ..span
            };

            return spans.map(ended).collect();
        }

        if !has_phases(record) {
            let open = |span: PhaseSpan| PhaseSpan {
                generation: GenerationRecord {
                    closed_ms: 0,
                    ..span.generation
                },
                ..span
            };

            return spans.take(1).map(open).collect();
        }

        let earlier = self.earlier_phases(number);
        let mut next = 0;
        let had_users = |span: &PhaseSpan| {
            let is_next = earlier
                .get(next)
                .is_some_and(|phase| phase.start_ms == span.generation.opened_ms);
            next += usize::from(is_next);
            is_next || span.id as usize == record.generations.len()
        };

        spans.filter(had_users).collect()
    }

    /// Notes in a restored state that the history lacks everything from the backup's time to now.
    pub fn add_restore_gap(&mut self, now_ms: i64) {
        let time_ms = self.log_time_ms();
        let is_recording = self.records_history();
        let begun = self
            .history_newest_part()
            .filter(|part| part.pending)
            .map_or(0, |part| part.last_sequence);

        if is_recording && let Some(outbox) = self.store.outboxes.get_mut(HISTORY) {
            let kind = Kind::Gap.into();
            let end_ms = now_ms.max(time_ms + 1);
            let value = b"restore".to_vec();
            outbox.append(OutboxEntry {
                kind,
                time_ms,
                end_ms,
                value,
                ..OutboxEntry::default()
            });

            // A file is named after its first entry, and the backup's cluster may have written files from these entries.
            outbox.delay_after(begun);
        }
    }

    pub(crate) fn history_phase(&self, number: u32) -> u32 {
        let phased = self
            .experiments
            .get(&number)
            .filter(|record| has_phases(record));
        phased.map_or(1, |record| record.generations.len() as u32)
    }

    pub(crate) fn note_identity(&mut self, identity: impl FnOnce() -> HistoryIdentity) {
        if self.records_history() {
            self.journal.push(identity());
        }
    }

    /// Adds an applied log entry of events to the catalog and the history.
    pub(crate) fn record_events(&mut self, batches: Vec<Batch>, ingested: &Ingested) {
        let mut identities = std::mem::take(&mut self.journal);
        // No query can name a rollout's measurement, so the history does not keep its users.
        identities.retain(|identity| !self.measurements.contains(&identity.experiment));
        let mut entry = HistoryEntry {
            position: self.position,
            events: Vec::new(),
            identities,
        };

        let mut records = entry.identities.len();
        for (batch, reply) in batches.into_iter().zip(&ingested.batches) {
            if reply.duplicate || reply.refusal.is_some() {
                continue;
            }
            let Some(log) = batch.events else {
                continue;
            };

            self.catalog_events(&batch.environment, &log, reply);
            let kept = log.users.iter().filter(|user| **user != 0).count();
            if kept > 0 {
                records += kept;
                entry.events.push(history_entry::Events {
                    environment: batch.environment,
                    log: Some(log),
                });
            }
        }

        if records > 0 && self.records_history() {
            let entry = self.outbox_entry(Kind::History, entry.encode_to_vec());
            self.queue(
                HISTORY,
                OutboxEntry {
                    records: records as u64,
                    ..entry
                },
            );
        }
    }

    pub(crate) fn check_room_for_erasure(&self) -> Result<(), Refusal> {
        if self
            .history_header()
            .is_none_or(|header| header.erasures.len() < MAX_ERASURES)
        {
            return Ok(());
        }
        let message = "too many erasures have not reached the history's files; see 'featureops history status'";
        limit_reached("unit", "", message)
    }

    /// Asks the writer to remove a user's rows. Returns whether there is a history.
    pub(crate) fn erase_from_history(&mut self, environment: Option<&str>, user_hash: u64) -> bool {
        let position = self.position;
        let sequence = self
            .outbox(HISTORY)
            .map_or(0, |outbox| outbox.header.last_sequence);
        let Some(header) = self.history_header_mut() else {
            return false;
        };
        let environment = environment.unwrap_or_default().to_owned();
        header.erasures.push(HistoryErasure {
            environment,
            user_hash,
            position,
            sequence,
        });
        true
    }
}
