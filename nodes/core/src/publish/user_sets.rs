//! User sets: the lists and links that providers and relays receive, as sorted client hashes.
//!
//! ```text
//!   production/lists/blocked   the users on the list of the segment `blocked`
//!   production/links/7/1       the signed-in users who keep arm 1 of experiment 7
//! ```
//!
//! A client names the digest of what it holds, and gets the difference. Digests depend only on the content, so every node agrees on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_evaluation::flagd::extension::{is_list_name, links_name};
use featureops_evaluation::{StickyArms, UnitKey};
use featureops_proto::v1::{Flag, UserSetChange, UserSetsUpdate};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Clones share the hashes.
#[derive(Debug, Clone, Default)]
pub struct UserSet {
    /// Rising.
    hashes: Arc<[u64]>,
    digest: u64,
}

impl UserSet {
    #[must_use]
    pub fn new(mut hashes: Vec<u64>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        Self {
            // The hashes are uniform, so two sets seldom have the same sum.
            digest: hashes.iter().fold(0, |sum, hash| sum.wrapping_add(*hash)),
            hashes: hashes.into(),
        }
    }

    #[must_use]
    pub const fn hashes(&self) -> &Arc<[u64]> {
        &self.hashes
    }

    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The hashes that `other` lacks, packed.
    fn beyond(&self, other: &Self) -> Vec<u8> {
        let beyond = without(&self.hashes, &other.hashes);
        beyond.flat_map(u64::to_le_bytes).collect()
    }

    fn changed(&self, change: &UserSetChange) -> Self {
        let removed = unpacked(&change.removed);
        let mut hashes = Vec::from_iter(without(&self.hashes, &removed));
        hashes.extend(unpacked(&change.added));
        // This sort merges the two rising runs.
        hashes.sort();
        Self::new(hashes)
    }
}

/// The items of one rising slice that are not in another.
fn without<'h>(all: &'h [u64], unwanted: &'h [u64]) -> impl Iterator<Item = u64> + 'h {
    let mut unwanted = unwanted.iter().peekable();
    all.iter().copied().filter(move |hash| {
        while unwanted.next_if(|other| *other < hash).is_some() {}
        unwanted.peek() != Some(&hash)
    })
}

fn unpacked(bytes: &[u8]) -> Vec<u64> {
    let (hashes, _) = bytes.as_chunks();
    hashes.iter().copied().map(u64::from_le_bytes).collect()
}

/// Sets by name, with the key of their hashes. Without a key there are none.
#[derive(Debug, Clone, Default)]
pub struct UserSets {
    pub key: Option<UnitKey>,
    pub by_name: BTreeMap<String, UserSet>,
}

impl UserSets {
    /// 0 without a key.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest_of(|_| true)
    }

    /// Changes only with segments' lists.
    #[must_use]
    pub fn lists_digest(&self) -> u64 {
        self.digest_of(is_list_name)
    }

    fn digest_of(&self, counts: impl Fn(&str) -> bool) -> u64 {
        let Some(key) = &self.key else { return 0 };
        let sets = self.by_name.iter().filter(|(name, _)| counts(name));
        sets.fold(key.id(), |digest, (name, set)| {
            xxh3_64_with_seed(name.as_bytes(), digest ^ set.digest)
        })
    }

    /// What a client that holds `before` needs. With empty sets as `before`, that is everything.
    #[must_use]
    pub fn update_from(&self, before: &Self) -> UserSetsUpdate {
        let change = |(name, set): (&String, &UserSet)| {
            let held = before.by_name.get(name);
            if held.is_some_and(|held| held.digest == set.digest) {
                return None;
            }
            let held = held.cloned().unwrap_or_default();
            Some(UserSetChange {
                name: name.clone(),
                added: set.beyond(&held),
                removed: held.beyond(set),
            })
        };

        let key = self.key.as_ref().map_or(&[][..], UnitKey::client_bytes);
        let held_names = before.by_name.keys();
        UserSetsUpdate {
            key: key.to_vec(),
            base: before.digest(),
            digest: self.digest(),
            changes: self.by_name.iter().filter_map(change).collect(),
            dropped: held_names
                .filter(|name| !self.by_name.contains_key(*name))
                .cloned()
                .collect(),
        }
    }

    /// The sets after an update. `None` if it was made for other sets than these.
    #[must_use]
    pub fn updated(&self, update: &UserSetsUpdate) -> Option<Self> {
        let mut by_name = match update.base {
            0 => BTreeMap::new(),
            _ => self.by_name.clone(),
        };
        by_name.retain(|name, _| !update.dropped.contains(name));
        for change in &update.changes {
            let set = by_name.entry(change.name.clone()).or_default();
            *set = set.changed(change);
        }

        let key = UnitKey::from_client_bytes(&update.key);
        Some(Self { key, by_name }).filter(|sets| sets.digest() == update.digest)
    }
}

/// What a relay knows of the users of each experiment, by the experiment's number.
#[derive(Debug, Default)]
pub struct RelayedUsers {
    pub key: Option<UnitKey>,
    experiments: BTreeMap<u32, RelayedExperiment>,
}

#[derive(Debug)]
struct RelayedExperiment {
    is_closed: bool,
    /// By arm. An arm whose set was not sent has an empty one.
    linked: Vec<UserSet>,
}

impl RelayedUsers {
    #[must_use]
    pub fn new(environment: &str, flags: &[Flag], sets: &UserSets) -> Self {
        let allocations = flags.iter().filter_map(|flag| flag.allocation.as_ref());
        let experiments = allocations.map(|allocation| {
            let number = allocation.experiment_number;
            let set_of = |arm| sets.by_name.get(&links_name(environment, number, arm));
            let experiment = RelayedExperiment {
                is_closed: allocation.enrollment_closed,
                linked: (0..allocation.variants.len())
                    .map(|arm| set_of(arm).cloned().unwrap_or_default())
                    .collect(),
            };
            (number, experiment)
        });

        Self {
            key: sets.key.clone(),
            experiments: experiments.collect(),
        }
    }
}

impl StickyArms for RelayedUsers {
    fn covers(&self, _experiment: u32) -> bool {
        false
    }

    fn arm(&self, _experiment: u32, _unit_hash: u64, _bucket: u16) -> Option<u16> {
        None
    }

    fn has_links(&self, experiment: u32) -> bool {
        self.experiments.contains_key(&experiment)
    }

    /// A relay does not know who enrolled before a close. It guesses that everyone did, so that those users keep their variant.
    fn is_enrolled(&self, experiment: u32, _generation: u32, _unit_hash: u64) -> bool {
        self.experiments
            .get(&experiment)
            .is_some_and(|experiment| experiment.is_closed)
    }

    fn linked_arm(&self, experiment: u32, hash: u64) -> Option<u16> {
        (0..)
            .zip(&self.experiments.get(&experiment)?.linked)
            .find(|(_, set)| set.hashes.binary_search(&hash).is_ok())
            .map(|(arm, _)| arm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets(named: &[(&str, &[u64])]) -> UserSets {
        let named = named.iter();
        UserSets {
            key: Some(UnitKey::new([1; 16]).client_key()),
            by_name: named
                .map(|(name, hashes)| ((*name).to_owned(), UserSet::new(hashes.to_vec())))
                .collect(),
        }
    }

    #[test]
    fn an_update_holds_only_the_difference_and_fits_only_its_base() {
        let before = sets(&[("kept", &[1]), ("changed", &[9, 3, 5]), ("gone", &[2])]);
        let after = sets(&[("kept", &[1]), ("changed", &[3, 4, 9, 70]), ("new", &[])]);

        let update = after.update_from(&before);
        let sizes = |change: &UserSetChange| (change.added.len(), change.removed.len());
        assert_eq!(
            Vec::from_iter(update.changes.iter().map(sizes)),
            [(16, 8), (0, 0)]
        );

        let updated = before.updated(&update).unwrap();
        assert_eq!(**updated.by_name["changed"].hashes(), [3, 4, 9, 70]);
        assert!(updated.by_name.keys().eq(["changed", "kept", "new"]));
        assert!(sets(&[("changed", &[3])]).updated(&update).is_none());

        let whole = after.update_from(&UserSets::default());
        assert_eq!(before.updated(&whole).unwrap().digest(), after.digest());
    }
}
