//! A Bloom filter over a table of rows, about a byte for each, that rules out most absent units with one read.
//!
//! An event is offered to every experiment that uses its metric, and most of them do not hold its user. The filter is
//! derived from the rows and never stored, and no result depends on its content.

use super::pages::Pages;

/// Rows for each word after a rebuild, and at most. At the latter, 6% of absent units pass.
const ROWS_PER_WORD: usize = 7;
const ROWS_PER_WORD_MAX: usize = 9;

#[derive(Debug, Clone, Default)]
pub struct Presence {
    words: Pages<u64>,
    word_count: usize,
    /// Includes rows that were removed since.
    added: usize,
}

impl Presence {
    pub fn of(count: usize, hashes: impl Iterator<Item = u64>) -> Self {
        let mut words = vec![0; count / ROWS_PER_WORD + 1];
        for hash in hashes {
            let (at, bits) = place(hash, words.len());
            words.get_mut(at).into_iter().for_each(|word| *word |= bits);
        }
        Self {
            words: Pages::of(&words),
            word_count: words.len(),
            added: count,
        }
    }

    pub fn bytes(&self) -> usize {
        self.words.bytes()
    }

    /// Returns false, and adds nothing, if the filter must be rebuilt to take another row.
    pub fn try_add(&mut self, hash: u64) -> bool {
        let (at, bits) = place(hash, self.word_count);
        let has_room = self.added < self.word_count * ROWS_PER_WORD_MAX;
        if !has_room {
            return false;
        }
        let Some(word) = self.words.get(at).copied() else {
            return false;
        };
        self.words.set(at, word | bits);
        self.added += 1;
        true
    }

    pub fn may_have(&self, hash: u64) -> bool {
        let (at, bits) = place(hash, self.word_count);
        self.words.get(at).is_some_and(|word| word & bits == bits)
    }
}

/// The word rises with the 48-bit hash, so sorted events read the filter in order. The lowest bits choose two of its bits.
fn place(hash: u64, words: usize) -> (usize, u64) {
    let at = (u64::from((hash >> 16) as u32) * words as u64) >> 32;
    (at as usize, (1 << (hash & 63)) | (1 << ((hash >> 6) & 63)))
}
