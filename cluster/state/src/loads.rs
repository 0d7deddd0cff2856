//! Up to when the events that arrive by loads are complete.

use featureops_proto::v1::LoadedEvent;
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::store::Resource;

/// The feature level of loads, and of event ids in the history.
pub const LEVEL: u32 = 6;

impl Resource for LoadedEvent {
    const COLLECTION: &'static str = "event-loads";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 4_096;
    const MAX_BYTES: usize = 2 << 10;
    const ESSENTIAL: bool = true;
}

/// The id of an event's [`LoadedEvent`].
#[must_use]
pub fn record_id(event: &str) -> String {
    format!("e{:016x}", xxh3_64(event.as_bytes()))
}

/// `None` for an event that arrives as it happens.
#[must_use]
pub fn complete_ms(state: &State, environment: &str, event: &str) -> Option<i64> {
    let stored = state.stored::<LoadedEvent>(environment, &record_id(event))?;
    Some(stored.value.complete_ms).filter(|ms| *ms != 0)
}
