//! Turns a backed-up state into the first state of a new cluster.
//!
//! ```text
//!   kept     flags, experiments, ledgers, producers' windows, requests, tokens, audit chain, log time, feature level (at least 2)
//!   reset    membership (the new node is alone), owners (all epochs rise, none assigned), the receipt signing key
//!   limited  the old cluster's receipts count only if issued at or before the backup's position
//! ```
//!
//! The old cluster may keep running, and its later receipts may name numbers that the new one assigns
//! differently. This is not a log command, so a running cluster cannot be marked as restored.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{
    Batch, HistoryCheck, HistoryPart, HistoryProgress, MembersRecord, ReceiptKey, Refusal,
    RestoredRecord, StoredRecord,
};
use featureops_proto::v1::{HistorySettings, Principal, Webhook, principal};

use crate::State;
use crate::apply::{Context, checked_key, invalid};
use crate::replay::levels;
use crate::store::Resource;

/// Receipt keys that are valid at once: the new one and the old cluster's.
const LIVE_KEYS: usize = 2;

/// The parameters of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restoration {
    /// The new cluster's id.
    pub cluster: String,
    /// The new receipt key, whose id must be unused ([`State::free_receipt_key_id`]).
    pub receipt_key: ReceiptKey,
    /// The release that made the backup.
    pub release: String,
    /// The log position of the restore's audit record, after the state's own.
    pub position: u64,
}

impl State {
    /// The cluster's origin, if it was restored.
    #[must_use]
    pub fn restored(&self) -> Option<&RestoredRecord> {
        self.restored.as_ref()
    }

    /// The id that the cluster got at bootstrap.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// An id that no live receipt key has.
    #[must_use]
    pub fn free_receipt_key_id(&self) -> u32 {
        let newest = self.receipt_keys.first().map_or(0, |key| key.id);
        (1..=16)
            .map(|step| (newest + step) % 16)
            .find(|id| self.receipt_keys.iter().all(|key| key.id != *id))
            .unwrap_or_default()
    }

    /// The last position at which receipts under a key are valid here; `None` if all are.
    #[must_use]
    pub fn receipts_until(&self, key_id: u32) -> Option<u64> {
        let restored = self.restored.as_ref()?;
        (restored.receipt_key_id == Some(key_id)).then_some(restored.position)
    }

    /// Whether a batch comes from a sender that has run on since the backup, whose sequence is therefore ahead.
    pub(crate) fn resumes_after_restore(&self, batch: &Batch) -> bool {
        self.feature_level() >= levels::RESTORED_RESULTS
            && self.restored.as_ref().is_some_and(|from| {
                self.producers
                    .resumes(&batch.producer, batch.sequence, from.position)
            })
    }

    /// Takes from a restored state all that would reach the original cluster's surroundings: its webhooks, and the history's
    /// store. History files that the backup did not bring count as deleted.
    pub fn isolate(&mut self) {
        self.store.tables.remove(Webhook::COLLECTION);

        // The checks remember the original's folders, which would then be reported as leftovers.
        self.store.tables.remove(HistoryCheck::COLLECTION);
        let is_elsewhere = self
            .all_stored::<HistoryPart>()
            .any(|part| !part.value.root.is_empty());
        if is_elsewhere {
            let deleted_ms = self
                .all_stored::<HistoryPart>()
                .map(|part| part.value.last_ms)
                .max()
                .unwrap_or(0);

            self.store.tables.remove(HistoryPart::COLLECTION);
            let deleted_cause =
                "a drill does not read the history's store; make the backup with --with-history"
                    .to_owned();
            self.rewrite(|progress| HistoryProgress {
                deleted_ms,
                deleted_cause: deleted_cause.clone(),
                ..progress
            });
        }

        self.rewrite(|settings| HistorySettings {
            url: String::new(),
            clickhouse_url: String::new(),
            clickhouse_path: String::new(),
            ..settings
        });
    }

    pub(crate) fn rewrite<R: Resource>(&mut self, change: impl Fn(R) -> R) {
        let table = self
            .store
            .tables
            .get(R::COLLECTION)
            .into_iter()
            .flat_map(|table| table.oldest_first());
        let changed = |record: &StoredRecord| {
            Some(StoredRecord {
                value: change(R::decode(record.value.as_slice()).ok()?).encode_to_vec(),
                ..record.clone()
            })
        };
        for record in Vec::from_iter(table.filter_map(changed)) {
            self.store.table_mut(R::COLLECTION).insert(record);
        }
    }

    /// Makes this the first state of a new cluster.
    ///
    /// # Errors
    /// The state has no identity, the new identity is the same, or the key or its id is invalid. Nothing was
    /// changed.
    pub fn restore(&mut self, new: &Restoration) -> Result<(), Refusal> {
        if !self.initialized {
            return invalid(
                "cluster",
                "",
                "the state has no identity: there is nothing to restore",
            );
        }

        if new.cluster.is_empty() || new.cluster.len() > 128 || new.cluster == self.cluster {
            return invalid(
                "cluster",
                &new.cluster,
                "1 to 128 bytes, and another id than the cluster before had",
            );
        }

        if new.position <= self.position {
            return invalid("position", new.position, "is not behind the state's");
        }
        let key = checked_key(Some(&new.receipt_key))?;
        if self.receipt_keys.iter().any(|known| known.id == key.id) {
            return invalid("receipt_key.id", key.id, "is that of a live key");
        }
        let digest = self.digest();
        let from = RestoredRecord {
            from_cluster: std::mem::replace(&mut self.cluster, new.cluster.clone()),
            position: self.position,
            receipt_key_id: self.receipt_keys.first().map(|key| key.id),
        };

        self.receipt_keys.insert(0, key);
        self.receipt_keys.truncate(LIVE_KEYS);
        self.members = MembersRecord::default();
        self.liveness.clear();
        self.close_accounts();
        self.interrupt_export();

        // Raise it only as far as needed, so that an older backup can roll back an upgrade.
        self.feature_level = self.feature_level().max(levels::RESTORED_CLUSTERS);
        let owned: Vec<u32> = self
            .experiments
            .values()
            .filter(|held| held.owner.is_some())
            .map(|held| held.number)
            .collect();

        for number in owned {
            let Some(owner) = self
                .experiment_mut(number)
                .and_then(|record| record.owner.as_mut())
            else {
                continue;
            };

            // Unassign it, and fence off the old cluster's in-flight decisions.
            owner.epoch += 1;
            owner.node = 0;
            owner.last_sequence = 0;
            owner.last_reply = None;
            if let Some(ledger) = self.ledgers.get_mut(&number) {
                ledger.dirty = true;
            }
        }

        self.before.clear();
        let ctx = Context {
            position: new.position,
            now_ms: self.clock.now_ms(),
            principal: Principal {
                kind: principal::Kind::System.into(),
                id: "restore".to_owned(),
                verified: true,
            },
            owner: None,
            is_scheduled: false,
        };

        let detail = format!(
            "restored from cluster {} at position {}, digest {digest:016x}, backup of release {}",
            from.from_cluster, from.position, new.release
        );

        self.position = new.position;
        self.restored = Some(from);
        self.record(
            &ctx,
            AuditAction::ClusterRestore,
            new.cluster.clone(),
            detail,
            String::new(),
            &mut Vec::new(),
        );

        Ok(())
    }
}
