//! Deduplicates batches by random id, for clients that are too many to have a producer each, such as web pages.
//!
//! In the log such a batch has no producer, and its sequence is the id with [`BATCH_ID_BIT`] set.

use std::collections::{BTreeSet, VecDeque};

pub const BATCH_ID_BIT: u64 = 1 << 63;
const MAX_IDS: usize = 1 << 18;

pub const fn is_batch_id(producer: &str, sequence: u64) -> bool {
    producer.is_empty() && sequence & BATCH_ID_BIT != 0
}

/// The most recent ids.
#[derive(Debug, Clone, Default)]
pub struct BatchIds {
    order: VecDeque<u64>,
    known: BTreeSet<u64>,
}

impl BatchIds {
    pub fn contains(&self, id: u64) -> bool {
        self.known.contains(&id)
    }

    pub fn insert(&mut self, id: u64) {
        if self.known.insert(id) {
            self.order.push_back(id);
        }
        if self.order.len() > MAX_IDS
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }

    /// Little-endian, oldest first.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.order.iter().flat_map(|id| id.to_le_bytes()).collect()
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else {
            return None;
        };
        let mut ids = Self::default();
        words
            .iter()
            .for_each(|word| ids.insert(u64::from_le_bytes(*word)));
        Some(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::producers::{Admission, Producers};

    #[test]
    fn ids_survive_a_snapshot_expire_oldest_first_and_use_no_producer() {
        let id = |number: usize| (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | BATCH_ID_BIT;
        let mut before = Producers::default();
        let mut after = Producers::default();
        (0..MAX_IDS).for_each(|number| before.remember("", id(number), 0, &Default::default(), 0));
        assert!(before.records().all(|record| after.restore(record)));
        assert!(matches!(after.admit("", id(0), 0), Admission::Answered(reply) if reply.duplicate));
        after.remember("", id(MAX_IDS), 0, &Default::default(), 0);
        assert_eq!(after.admit("", id(0), 0), Admission::New);
        assert!(matches!(after.admit("", id(1), 0), Admission::Answered(_)));
        assert_eq!(after.len(), 0);
    }
}
