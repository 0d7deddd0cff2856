//! The hashes of event ids. Not a stable interface.

use featureops_evaluation::UnitKey;
use featureops_proto::v1::Outcome;
use xxhash_rust::xxh3::xxh3_64;

/// Order 7 and refund 7 are different events.
pub(super) fn named_id(name: &str, id_hash: u64) -> u64 {
    id_hash ^ xxh3_64(name.as_bytes())
}

/// An event's id as `FindEvents` takes it.
#[must_use]
pub fn event_id(event: &Outcome) -> u64 {
    named_id(&event.metric, xxh3_64(event.id.as_bytes()))
}

/// The same as the log and the history hold it. An id may contain a user's.
#[must_use]
pub fn keyed_id(key: &UnitKey, id: u64) -> u64 {
    key.hash(&id.to_le_bytes())
}
