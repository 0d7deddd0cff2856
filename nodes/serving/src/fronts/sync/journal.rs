//! A table that knows which of its entries differ from each of its recent versions.
//!
//! As with user sets, a client names the digest of what it holds, and gets the difference. The digest is made of the sum
//! of the entries' hashes, so it depends only on the content, and a change costs the same in a table of any size.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A client gets everything if it is more versions behind than this, or more changed entries.
const MAX_VERSIONS: usize = 64;
const MAX_CHANGED: usize = 4_096;

pub(crate) struct Journal<K, V> {
    /// Each with its hash.
    entries: BTreeMap<K, (u64, V)>,
    sum: u64,
    /// Of the latest version.
    digest: Option<u64>,
    /// The keys that have changed since the latest version.
    changed: BTreeSet<K>,
    /// The digests of earlier versions, each with the keys that the next version changed. The oldest comes first.
    earlier: VecDeque<(u64, BTreeSet<K>)>,
}

impl<K, V> Default for Journal<K, V> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            sum: 0,
            digest: None,
            changed: BTreeSet::new(),
            earlier: VecDeque::new(),
        }
    }
}

impl<K: Ord + Clone, V> Journal<K, V> {
    pub(crate) fn digest(&self) -> u64 {
        self.digest.unwrap_or(0)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, (_, value))| (key, value))
    }

    /// Returns the replaced value. `hash` must cover the key, and all that clients get of the value.
    pub(crate) fn put(&mut self, key: K, hash: u64, value: V) -> Option<V> {
        let replaced = self.entries.insert(key.clone(), (hash, value));
        let (replaced_hash, replaced_value) = replaced.unzip();
        if replaced_hash != Some(hash) {
            self.sum = self.sum.wrapping_sub(replaced_hash.unwrap_or(0));
            self.sum = self.sum.wrapping_add(hash);
            self.changed.insert(key);
        }
        replaced_value
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (hash, value) = self.entries.remove(key)?;
        self.sum = self.sum.wrapping_sub(hash);
        self.changed.insert(key.clone());
        Some(value)
    }

    /// Makes the entries a version. Its digest also covers `rest`, which clients get with every difference.
    pub(crate) fn commit(&mut self, rest: &[u8]) {
        let digest = xxh3_64_with_seed(rest, self.sum);
        let changed = std::mem::take(&mut self.changed);
        if let Some(before) = self.digest.replace(digest)
            && before != digest
        {
            self.earlier.push_back((before, changed));
        }

        let mut all_changed: usize = self.earlier.iter().map(|(_, keys)| keys.len()).sum();
        while (self.earlier.len() > MAX_VERSIONS || all_changed > MAX_CHANGED)
            && let Some((_, keys)) = self.earlier.pop_front()
        {
            all_changed -= keys.len();
        }
    }

    /// The keys that may differ from those of an earlier version, each with its value unless it was removed.
    /// `None` if that version is unknown.
    pub(crate) fn changed_since(&self, digest: u64) -> Option<BTreeMap<&K, Option<&V>>> {
        let first = self.earlier.iter().rposition(|(held, _)| *held == digest)?;
        let keys = self.earlier.range(first..).flat_map(|(_, keys)| keys);
        Some(keys.map(|key| (key, self.get(key))).collect())
    }
}

/// Values in their order, each as long as something uses it.
pub(crate) struct InUse<T>(BTreeMap<T, usize>);

impl<T> Default for InUse<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord + Clone> InUse<T> {
    pub(crate) fn add(&mut self, value: &T) {
        *self.0.entry(value.clone()).or_default() += 1;
    }

    /// Returns whether that was its last use.
    pub(crate) fn release(&mut self, value: &T) -> bool {
        match self.0.get_mut(value) {
            Some(uses) if *uses > 1 => {
                *uses -= 1;
                false
            }
            _ => self.0.remove(value).is_some(),
        }
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.keys()
    }
}
