//! What the state knows about files outside it: erasures that the warehouse export still owes, and restored history files.

use std::collections::BTreeSet;

use featureops_proto::log::{ConnectorCheckpoint, ExportErasure, HistoryPart, Refusal};

use crate::State;
use crate::apply::limit_reached;
use crate::events::connectors::WAREHOUSE;
use crate::replay::levels;

const MAX_ERASURES: usize = 65_536;

impl State {
    /// The erasures that have not reached the exported files, oldest first. `None` if erasures do not reach an export.
    #[must_use]
    pub fn export_erasures(&self) -> Option<&[ExportErasure]> {
        if self.feature_level() < levels::ERASED_EXPORTS {
            return None;
        }
        let outbox = self.outbox(WAREHOUSE)?;
        Some(&outbox.header.erasures)
    }

    pub(crate) fn check_room_for_export_erasure(&self) -> Result<(), Refusal> {
        if self
            .export_erasures()
            .is_none_or(|pending| pending.len() < MAX_ERASURES)
        {
            return Ok(());
        }
        let message = "too many erasures have not reached the warehouse export; see 'featureops connector list'";
        limit_reached("unit", "", message)
    }

    /// Asks the exporter to remove the rows of a user's ids.
    pub(crate) fn erase_from_export(&mut self, environment: Option<&str>, ids: &BTreeSet<u64>) {
        let position = self.position;
        let time_ms = self.log_time_ms();
        let reaches = self.feature_level() >= levels::ERASED_EXPORTS;
        if reaches && let Some(outbox) = self.store.outboxes.get_mut(WAREHOUSE) {
            outbox.header.erasures.push(ExportErasure {
                environment: environment.unwrap_or_default().to_owned(),
                user_hashes: ids.iter().copied().collect(),
                position,
                time_ms,
                sequence: outbox.header.last_sequence,
            });
        }
    }

    /// Makes all that waits for the export in a restored state one interrupted batch, because the original cluster may have
    /// exported any of it. The exporter then looks for those files.
    pub(crate) fn interrupt_export(&mut self) {
        let newest = self
            .outbox(WAREHOUSE)
            .and_then(|outbox| outbox.entries().last());
        let Some(writing) = newest.map(|entry| entry.sequence) else {
            return;
        };

        self.rewrite(|mut checkpoint: ConnectorCheckpoint| {
            if checkpoint
                .status
                .as_ref()
                .is_some_and(|status| status.id == WAREHOUSE)
            {
                checkpoint.writing = writing;
            }
            checkpoint
        });
    }

    /// Notes in a restored state that all of the history's files are in the data folder.
    pub fn hold_history_locally(&mut self) {
        self.rewrite(|part| HistoryPart {
            root: String::new(),
            ..part
        });
    }
}
