//! Tables keyed by uniform hashes. A clone shares everything, and a write copies one sorted shard.

use std::sync::Arc;

const FIRST_SHARDS: usize = 256;
const MAX_SHARDS: usize = 1 << 16;
/// An insertion moves half of a shard, so all shards split once one has this many rows.
const SHARD_ROWS: usize = 4_096;

/// A value with a fixed size in snapshots.
pub trait Packed: Copy {
    const BYTES: usize;
    fn write(self, out: &mut Vec<u8>);
    fn read(bytes: &[u8]) -> Option<Self>;
}

impl Packed for () {
    const BYTES: usize = 0;

    fn write(self, _: &mut Vec<u8>) {}

    fn read(_: &[u8]) -> Option<Self> {
        Some(())
    }
}

impl Packed for u16 {
    const BYTES: usize = 2;

    fn write(self, out: &mut Vec<u8>) {
        out.extend(self.to_le_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        bytes.first_chunk().copied().map(Self::from_le_bytes)
    }
}

impl Packed for u64 {
    const BYTES: usize = 8;

    fn write(self, out: &mut Vec<u8>) {
        out.extend(self.to_le_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        bytes.first_chunk().copied().map(Self::from_le_bytes)
    }
}

type Shard<V> = Arc<Vec<(u64, V)>>;

#[derive(Debug, Clone)]
pub struct HashTable<V> {
    /// A power of two of them, indexed by the leading bits of the key. Empty until the first insertion.
    shards: Arc<Vec<Shard<V>>>,
    len: usize,
}

impl<V> Default for HashTable<V> {
    fn default() -> Self {
        Self {
            shards: Arc::default(),
            len: 0,
        }
    }
}

const fn shard_of(key: u64, shards: usize) -> usize {
    ((key as u128 * shards as u128) >> 64) as usize
}

/// Copies a shard that is shared or full. Doubling it, as a vector does, would double the whole table.
fn with_room<V: Copy>(shard: &mut Shard<V>) -> &mut Vec<(u64, V)> {
    if Arc::get_mut(shard).is_none_or(|rows| rows.len() == rows.capacity()) {
        let mut rows = Vec::with_capacity(shard.len() + shard.len() / 8 + 4);
        rows.extend_from_slice(shard);
        *shard = Arc::new(rows);
    }
    Arc::make_mut(shard)
}

fn split<V: Copy>(shards: Vec<Shard<V>>) -> Vec<Shard<V>> {
    let count = 2 * shards.len();
    let halves = |shard: Shard<V>| {
        let (low, high) =
            shard.split_at(shard.partition_point(|row| shard_of(row.0, count).is_multiple_of(2)));
        [Arc::new(low.to_vec()), Arc::new(high.to_vec())]
    };
    shards.into_iter().flat_map(halves).collect()
}

impl<V: Packed> HashTable<V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: u64) -> Option<V> {
        let shard = self.shards.get(shard_of(key, self.shards.len()))?;
        shard
            .get(shard.binary_search_by_key(&key, |row| row.0).ok()?)
            .map(|row| row.1)
    }

    /// The values of the keys that share their upper 32 bits with this one. They all lie in one shard.
    pub fn with_upper_half_of(&self, key: u64) -> impl Iterator<Item = V> {
        let shard = self.shards.get(shard_of(key, self.shards.len()));
        let rows = shard.map_or(&[][..], |rows| rows.as_slice());
        rows.iter()
            .skip(rows.partition_point(|row| row.0 >> 32 < key >> 32))
            .take_while(move |row| row.0 >> 32 == key >> 32)
            .map(|row| row.1)
    }

    pub fn insert(&mut self, key: u64, value: V) {
        let shards = Arc::make_mut(&mut self.shards);
        if shards.is_empty() {
            shards.resize(FIRST_SHARDS, Arc::default());
        }
        let is_full = shards
            .get(shard_of(key, shards.len()))
            .is_some_and(|shard| shard.len() >= SHARD_ROWS);
        if is_full && shards.len() < MAX_SHARDS {
            *shards = split(std::mem::take(shards));
        }
        let number = shard_of(key, shards.len());
        let Some(shard) = shards.get_mut(number).map(with_room) else {
            return;
        };
        let at = shard.partition_point(|row| row.0 < key);
        match shard.get_mut(at).filter(|row| row.0 == key) {
            Some(row) => row.1 = value,
            None => {
                shard.insert(at, (key, value));
                self.len += 1;
            }
        }
    }

    pub fn remove(&mut self, key: u64) {
        if self.get(key).is_none() {
            return;
        }
        let shards = Arc::make_mut(&mut self.shards);
        let number = shard_of(key, shards.len());
        if let Some(shard) = shards.get_mut(number) {
            Arc::make_mut(shard).retain(|row| row.0 != key);
            self.len -= 1;
        }
    }

    /// Copies only the shards that lose a row.
    pub fn retain(&mut self, keep: impl Fn(u64, V) -> bool) {
        if self.iter().all(|(key, value)| keep(key, value)) {
            return;
        }
        for shard in Arc::make_mut(&mut self.shards) {
            if !shard.iter().all(|row| keep(row.0, row.1)) {
                let rows = Arc::make_mut(shard);
                rows.retain(|row| keep(row.0, row.1));
                rows.shrink_to_fit();
            }
        }
        self.len = self.shards.iter().map(|shard| shard.len()).sum();
    }

    /// By rising key.
    pub fn iter(&self) -> impl Iterator<Item = (u64, V)> {
        self.shards.iter().flat_map(|shard| shard.iter().copied())
    }

    /// Whether neither was written since one was cloned from the other.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shards, &other.shards)
    }

    pub fn bytes(&self) -> usize {
        self.len * size_of::<(u64, V)>()
    }

    pub fn pack(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.len * (8 + V::BYTES));
        for (key, value) in self.iter() {
            key.write(&mut out);
            value.write(&mut out);
        }
        out
    }

    pub fn unpack(bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        for row in bytes.chunks(8 + V::BYTES) {
            table.insert(u64::read(row)?, V::read(row.get(8..)?)?);
        }
        Some(table)
    }
}

/// Remembers at least the last `N` keys, and at most twice as many.
#[derive(Debug, Clone)]
pub struct Recent<V, const N: usize> {
    pub young: HashTable<V>,
    pub old: HashTable<V>,
}

impl<V, const N: usize> Default for Recent<V, N> {
    fn default() -> Self {
        Self {
            young: HashTable::default(),
            old: HashTable::default(),
        }
    }
}

impl<V: Packed, const N: usize> Recent<V, N> {
    pub fn is_empty(&self) -> bool {
        self.young.is_empty() && self.old.is_empty()
    }

    pub fn get(&self, key: u64) -> Option<V> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    pub fn insert(&mut self, key: u64, value: V) {
        if self.young.len() >= N {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, value);
    }

    pub fn remove(&mut self, key: u64) {
        self.young.remove(key);
        self.old.remove(key);
    }

    /// A key that was written again may come twice, with its earlier value first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, V)> {
        self.old.iter().chain(self.young.iter())
    }

    pub fn retain(&mut self, keep: impl Fn(u64, V) -> bool) {
        self.young.retain(&keep);
        self.old.retain(&keep);
    }

    pub fn unpack(young: &[u8], old: &[u8]) -> Option<Self> {
        Some(Self {
            young: HashTable::unpack(young)?,
            old: HashTable::unpack(old)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> u64 {
        n.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    #[test]
    fn a_clone_keeps_its_rows_and_packing_keeps_all() {
        let mut table = HashTable::default();
        (0..1_000).for_each(|number| table.insert(key(number), number));
        let before = table.clone();
        table.insert(key(1), 7);
        table.retain(|_, value| value % 2 == 1);
        assert_eq!(
            (before.len(), before.get(key(1)), before.get(key(2))),
            (1_000, Some(1), Some(2))
        );

        assert_eq!(
            (table.len(), table.get(key(1)), table.get(key(2))),
            (500, Some(7), None)
        );

        assert!(
            HashTable::<u64>::unpack(&table.pack())
                .unwrap()
                .iter()
                .eq(table.iter())
        );

        assert!(HashTable::<u64>::unpack(&[0; 15]).is_none());
    }

    #[test]
    fn crowded_keys_split_the_shards_and_leave_little_unused_room() {
        let mut table = HashTable::default();
        let mut before = HashTable::default();
        for n in 0..40_000 {
            table.insert(key(n) >> 8, n);
            if n == 3_000 {
                before = table.clone();
            }
        }

        assert!((0..40_000).all(|number| table.get(key(number) >> 8) == Some(number)));
        assert!(table.iter().map(|row| row.0).is_sorted());
        assert_eq!(
            (table.iter().count(), before.iter().count()),
            (40_000, 3_001)
        );

        assert!(table.shards.iter().all(|shard| shard.len() <= SHARD_ROWS));
        assert!(
            table
                .shards
                .iter()
                .map(|shard| shard.capacity())
                .sum::<usize>()
                < 46_000
        );
    }

    #[test]
    fn recent_keys_expire_oldest_first() {
        let mut recent = Recent::<(), 10>::default();
        (0..25).for_each(|number| recent.insert(key(number), ()));
        assert!((0..25).all(|number| recent.get(key(number)).is_some() == (number >= 10)));
    }
}
