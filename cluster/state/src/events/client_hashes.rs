//! The second hash of listed and linked ids, under which providers and relays know them.
//!
//! Lists and links hold unit hashes, which only nodes can compute. From feature level 9, the node that hashes an id also
//! computes its client hash. One table maps the first to the second, so a list keeps them when it is copied to another environment.

use featureops_proto::log::LinkFact;

use crate::State;
use crate::flags::segments::{Shards, Units};
use crate::hash_table::HashTable;
use crate::ledger::Ledger;
use crate::replay::levels;

/// From this feature level on, commands carry client hashes.
pub(crate) const LEVEL: u32 = levels::CLIENT_HASHES;
/// The most hashes that the clients of one environment receive.
pub const MAX_SENT: usize = 2_000_000;
/// The table takes no more ids. A list or an experiment that lacks one is not sent.
const MAX_STORED: usize = 8 << 20;
/// So few unused entries are not worth a sweep.
const SWEEP_SLACK: u64 = 1_024;

/// Client hashes by unit hash. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct ClientHashes(pub(crate) HashTable<u64>);

impl ClientHashes {
    /// `None` for an id that was listed or linked below feature level 9.
    #[must_use]
    pub fn get(&self, unit_hash: u64) -> Option<u64> {
        self.0.get(unit_hash)
    }
}

impl State {
    #[must_use]
    pub fn client_hashes(&self) -> ClientHashes {
        self.client_hashes.clone()
    }

    /// The lists that a flag or a segment of the environment asks about, by the segment's id.
    #[must_use]
    pub fn used_lists(&self, environment: &str) -> Vec<(String, Shards)> {
        self.environment_segments(environment)
            .map(|record| &record.segment)
            .filter(|id| self.segment_users.of(environment, id).next().is_some())
            .filter_map(|id| Some((id.clone(), self.segment_units(environment, id)?.0)))
            .collect()
    }

    /// Stores pairs of a unit hash and a client hash. 0 stands for no client hash.
    pub(crate) fn note_client_hashes(&mut self, pairs: impl IntoIterator<Item = (u64, u64)>) {
        if self.feature_level() < LEVEL {
            return;
        }
        let table = &mut self.client_hashes.0;
        for (unit_hash, client_hash) in pairs {
            if client_hash != 0 && table.len() < MAX_STORED && table.get(unit_hash).is_none() {
                table.insert(unit_hash, client_hash);
            }
        }
    }

    pub(crate) fn note_linked_ids(&mut self, link: &LinkFact) {
        self.note_client_hashes([
            (link.anonymous_hash, link.anonymous_client_hash),
            (link.user_hash, link.user_client_hash),
        ]);
    }

    /// Forgets erased ids. An erasure in one environment keeps those that a list or a link elsewhere still has.
    pub(crate) fn erase_client_hashes(&mut self, unit_hashes: &[u64]) {
        for unit_hash in unit_hashes.iter().copied() {
            let is_on = |list: &Units| list.contains(unit_hash);
            let is_linked_in = |ledger: &Ledger| ledger.identity.links.get(unit_hash).is_some();
            if !self.segment_units.values().any(is_on) && !self.ledgers.values().any(is_linked_in) {
                self.client_hashes.0.remove(unit_hash);
            }
        }
    }

    /// Drops the entries that no list or link uses, once they are the majority.
    pub(crate) fn sweep_client_hashes(&mut self) {
        let stored = self.client_hashes.0.len() as u64;
        if stored <= SWEEP_SLACK {
            return;
        }
        let links: u64 = self.ledgers.values().map(Ledger::links).sum();
        let recent_users = (self.devices.young.len() + self.devices.old.len()) as u64;
        let recent_devices = (self.partners.young.len() + self.partners.old.len()) as u64;
        if stored
            <= 2 * (self.listed_units + links + recent_users + 2 * recent_devices) + SWEEP_SLACK
        {
            return;
        }

        let mut used: Vec<u64> = self.segment_units.values().flat_map(Units::iter).collect();
        for ledger in self.ledgers.values() {
            used.extend(ledger.identity.links.iter().map(|(id, _)| id));
        }
        // Their link is applied when either of its ids enrolls.
        used.extend(self.devices.iter().map(|(_, user)| user));
        let sign_ins = self.partners.iter();
        used.extend(sign_ins.flat_map(|(_, sign_in)| [sign_in.device, sign_in.user]));

        used.sort_unstable();
        self.client_hashes
            .0
            .retain(|unit_hash, _| used.binary_search(&unit_hash).is_ok());
    }
}
