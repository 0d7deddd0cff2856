//! The providers' batches whose reads this node has lately counted.
//!
//! The cluster recognizes a repeated batch by its events. A batch of plain reads writes nothing to the log, so only the
//! node that counted it can recognize it.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// In each of two generations.
const MAX_BATCHES: usize = 65_536;

/// Hashes of batch ids. When the newer generation is full, the older is forgotten.
#[derive(Default)]
pub(crate) struct CountedBatches(Mutex<[BTreeSet<u64>; 2]>);

impl CountedBatches {
    /// Remembers a batch, and returns whether it is new.
    pub fn insert(&self, environment: &str, batch_id: &str) -> bool {
        let hash = xxh3_64_with_seed(batch_id.as_bytes(), xxh3_64(environment.as_bytes()));
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= MAX_BATCHES {
            *older = std::mem::take(newer);
        }
        !older.contains(&hash) && newer.insert(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_new_once_until_two_generations_have_passed() {
        let batches = CountedBatches::default();
        assert!(batches.insert("production", "first"));
        assert!(batches.insert("staging", "first"));

        for number in 0..MAX_BATCHES {
            assert!(batches.insert("production", &number.to_string()));
        }
        assert!(!batches.insert("production", "first"));

        for number in 0..MAX_BATCHES {
            assert!(batches.insert("staging", &number.to_string()));
        }
        assert!(batches.insert("production", "first"));
    }
}
