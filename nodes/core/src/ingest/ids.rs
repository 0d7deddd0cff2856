//! The hashes of event ids and of loaded rows.

use featureops_evaluation::UnitKey;
use featureops_proto::unix_ms;
use featureops_proto::v1::Outcome;
use prost::Message as _;
use prost_types::value::Kind;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::validation::value_of;

/// Order 7 and refund 7 are different events.
pub(super) fn named_id(name: &str, id_hash: u64) -> u64 {
    id_hash ^ xxh3_64(name.as_bytes())
}

/// An event's id as `FindEvents` takes it.
#[must_use]
pub fn event_id(event: &Outcome) -> u64 {
    named_id(&event.metric, xxh3_64(event.id.as_bytes()))
}

/// An event's id as the log and the history hold it. It is keyed, because an id may contain a user's.
#[must_use]
pub fn keyed_id(key: &UnitKey, id: u64) -> u64 {
    key.digest(id)
}

/// The fingerprint of a row's user, time, value and properties. It is never 0.
///
/// A new metric may change the spelling of a column's name, or read its numbers as text. Neither changes the fingerprint.
#[must_use]
pub fn content(event: &Outcome) -> u32 {
    let number = |number: f64, seed| xxh3_64_with_seed(&(number + 0.0).to_le_bytes(), seed);
    let property = |(name, value): (&String, &prost_types::Value)| {
        let letters = name.bytes().filter(u8::is_ascii_alphanumeric);
        let seed = letters.fold(0_u64, |seed, letter| {
            seed.wrapping_mul(131)
                .wrapping_add(letter.to_ascii_lowercase().into())
        });

        match (featureops_evaluation::events::number(value), &value.kind) {
            (Some(numeric_value), _) => number(numeric_value, seed),
            (None, Some(Kind::StringValue(text))) => xxh3_64_with_seed(text.as_bytes(), seed),
            // An empty cell has no kind, and so the fingerprint of empty text.
            _ => xxh3_64_with_seed(&value.encode_to_vec(), seed),
        }
    };

    let properties = event
        .attributes
        .iter()
        .map(property)
        .fold(0, u64::wrapping_add);

    let time = event.event_time.as_ref().map_or(0, unix_ms).cast_unsigned();
    let seed = number(value_of(event).unwrap_or(f64::INFINITY), properties ^ time);
    (xxh3_64_with_seed(event.unit.as_bytes(), seed) as u32).max(1)
}

/// A row's fingerprint as the log and the history hold it, where it must not reveal the row.
#[must_use]
pub fn keyed_content(key: &UnitKey, id: u64, content: u32) -> u32 {
    (key.digest(id ^ u64::from(content).rotate_left(17)) as u32).max(1)
}

/// The replacing load that a producer's name stands for.
#[must_use]
pub fn replacing_load(producer: &str) -> Option<u32> {
    let (id, _) = producer
        .strip_prefix(featureops_proto::REPLACING_PRODUCER_PREFIX)?
        .split_once('-')?;
    id.parse()
        .ok()
        .filter(|id| featureops_proto::REPLACING_LOAD_IDS.contains(id))
}
