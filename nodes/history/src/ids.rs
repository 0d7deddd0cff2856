//! Maps keyed by hashes that are uniform already.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

#[derive(Default)]
pub struct Uniform(u64);

impl Hasher for Uniform {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxhash_rust::xxh3::xxh3_64(bytes);
    }

    fn write_i64(&mut self, hash: i64) {
        self.0 = hash.cast_unsigned();
    }
}

pub type IdMap<V> = HashMap<i64, V, BuildHasherDefault<Uniform>>;
pub type IdSet = HashSet<i64, BuildHasherDefault<Uniform>>;
