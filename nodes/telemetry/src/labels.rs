//! Labels as numbers. A text is hashed once, and its series are then found by arithmetic on such hashes.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// A cache is emptied at this many entries.
const MAX_CACHED: usize = 20_000;

/// A label's number, which is equal on every node.
pub fn id(bytes: impl AsRef<[u8]>) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes.as_ref())
}

/// The id of a pair.
#[inline]
pub fn mix(first: u64, second: u64) -> u64 {
    let both = first.rotate_left(23) ^ second ^ 0x243f_6a88_85a3_08d3;
    let product = u128::from(both).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (product >> 64) as u64 ^ product as u64
}

/// The id of a list.
#[inline]
pub fn mix_all(ids: impl IntoIterator<Item = u64>) -> u64 {
    ids.into_iter().fold(0, mix)
}

/// For keys that are hashes already.
#[derive(Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.write_u64(id(bytes));
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.0 = mix(self.0, id);
    }
}

pub type IdMap<V> = HashMap<u64, V, BuildHasherDefault<IdHasher>>;
pub type IdSet = HashSet<u64, BuildHasherDefault<IdHasher>>;

/// Puts a value in a bounded cache, and returns it.
pub fn remember<V: Clone>(cache: &mut IdMap<V>, key: u64, value: V) -> V {
    if cache.len() >= MAX_CACHED {
        cache.clear();
    }
    cache.insert(key, value.clone());
    value
}

/// A text with its [`id`].
#[derive(Debug, Clone)]
pub struct Label {
    text: Arc<str>,
    pub id: u64,
}

impl Label {
    pub fn new(text: &str) -> Self {
        Self {
            text: text.into(),
            id: id(text),
        }
    }
}

impl Deref for Label {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}
