//! Streams a state's sections one at a time, to bound memory. Shards, which are most of the data, are encoded
//! on demand.

use std::iter::Peekable;

use super::shards::shard_record;
use super::{Section, section};
use crate::State;

/// The digest of a state, from its sections in their order.
#[derive(Default)]
pub struct SectionDigest(xxhash_rust::xxh3::Xxh3);

impl SectionDigest {
    /// A section begins.
    pub fn section(&mut self, name: &str, length: u64) {
        self.0.update(name.as_bytes());
        self.0.update(&length.to_le_bytes());
    }

    /// Adds the section's next bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// XXH3-64 over all of them.
    #[must_use]
    pub fn finish(&self) -> u64 {
        self.0.digest()
    }
}

/// A cursor over one state's sections.
pub struct SectionStream {
    others: Peekable<std::vec::IntoIter<Section>>,
    /// Name, kind and start of the aggregates' periods.
    periods: Peekable<std::vec::IntoIter<(String, &'static str, i64)>>,
    /// Experiment and number of the next shard that holds anything.
    shard: Option<(u32, usize)>,
    size_hint: usize,
}

impl SectionStream {
    /// Starts at the state's first section.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let others = state.sections_beside_shards();
        let other_bytes: usize = others.iter().map(|section| section.bytes.len()).sum();
        Self {
            size_hint: state.size_hint() + state.store.period_bytes() + other_bytes,
            others: others.into_iter().peekable(),
            periods: state.store.period_sections().into_iter().peekable(),
            shard: shard_from(state, 0, 0),
        }
    }

    /// The approximate total size of all sections, for preallocation.
    #[must_use]
    pub fn size_hint(&self) -> usize {
        self.size_hint
    }

    /// The next section; `None` after the last. `state` is the one that the stream was made of, unchanged.
    pub fn next(&mut self, state: &State) -> Option<Section> {
        // Their names sort before those of shards.
        if let Some((name, ..)) = self.periods.peek() {
            return self
                .others
                .next_if(|section| section.name < *name)
                .or_else(|| {
                    let (name, kind, start_ms) = self.periods.next()?;
                    state.store.period_section(&name, kind, start_ms)
                });
        }

        let Some((number, at)) = self.shard else {
            return self.others.next();
        };
        let name = format!("ledger/{number:010}/{at:03}");
        if let Some(before) = self.others.next_if(|section| section.name < name) {
            return Some(before);
        }
        self.shard = shard_from(state, number, at + 1);
        let shard = state.ledgers.get(&number)?.shards.get(at)?;
        Some(section(&name, [&shard_record(number, at, shard)]))
    }
}

/// The first nonempty shard at or after a position.
fn shard_from(state: &State, number: u32, first: usize) -> Option<(u32, usize)> {
    state.ledgers.range(number..).find_map(|(ledger, held)| {
        let skip = if *ledger == number { first } else { 0 };
        let mut shards = held.shards.iter().enumerate().skip(skip);
        shards
            .find(|(_, shard)| shard.rows.len() > 0)
            .map(|(at, _)| (*ledger, at))
    })
}
