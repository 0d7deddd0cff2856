//! Generic replicated storage, by data shape. A new kind of data needs no command or snapshot format of its own.
//!
//! | shape | for | declared by |
//! |---|---|---|
//! | records | small typed resources | a [`Resource`] implementation |
//! | blobs | large immutable bytes, kept while a record refers to them | [`Resource::blobs`] |
//! | aggregates | numbers merged per series and period | an [`AggregateKind`] |
//!
//! Every command is fully checked before it changes anything, so none needs an undo.

pub(crate) mod aggregates;
pub(crate) mod blobs;
pub(crate) mod budget;
mod capacity;
pub(crate) mod kinds;
pub(crate) mod records;
mod resource;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use aggregates::{AggregateKind, MAX_BATCH_POINTS, MAX_LABEL_BYTES, Merge, Point};
pub use blobs::{MAX_BLOB_BYTES, blob_digest, put_blob};
pub use budget::StoreUsage;
use featureops_proto::log::StoredBlob;
use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::principal::Kind;
pub use records::etag_at;
pub(crate) use resource::split_name;
pub use resource::{
    ABSENT, CLUSTER, Change, Resource, Stored, WhenFull, delete_record, parse_record_name,
    put_record, record_name,
};

use crate::replay::levels;
use crate::{Command, State};

/// The feature level that introduced generic storage.
pub(crate) const STORE_LEVEL: u32 = levels::STORE;

/// All records, blobs and aggregates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    /// By collection.
    pub tables: BTreeMap<&'static str, Arc<records::Table>>,
    /// By digest.
    pub blobs: BTreeMap<String, Arc<StoredBlob>>,
    /// By connector.
    pub outboxes: BTreeMap<String, crate::events::connectors::Outbox>,
    /// By kind, then by start of the period.
    pub aggregates: BTreeMap<&'static str, BTreeMap<i64, Arc<aggregates::Period>>>,
}

impl State {
    /// Applies retention after log time has moved on from `before_ms`.
    pub(crate) fn expire_stored(&mut self, before_ms: i64) {
        let now_ms = self.log_time_ms();
        self.store.expire_records(now_ms, self.feature_level());
        self.store.expire_aggregates(now_ms);
        if before_ms / blobs::GRACE_MS != now_ms / blobs::GRACE_MS {
            self.store.collect_blobs(now_ms);
        }
    }

    /// Whether a command is routine storage traffic, which would push people's changes out of the bounded audit log.
    pub(crate) fn is_unaudited(&self, command: &Command) -> bool {
        let name = match &command.kind {
            C::PutBlobChunk(_) | C::AddAggregates(_) => return true,
            // It writes a record of its own.
            C::NoteRefusal(_) => return command.principal.kind() == Kind::System,
            C::PutRecord(put) => &put.name,
            C::DeleteRecord(delete) => &delete.name,
            _ => return false,
        };
        command.principal.kind() == Kind::System
            && self
                .locate_record(name)
                .is_ok_and(|(kind, _)| !kind.audit_system_writes)
    }
}
