//! Divides a limited number of slots fairly among owners, such as flags, whatever their order of arrival.
//!
//! While slots are free, anybody takes them. After that, an owner takes a slot from the owner with the greatest load, as long
//! as that one's load stays at least as great as its own.

use crate::IDLE_MS;
use crate::labels::{IdMap, mix};

/// Who asks for a slot.
#[derive(Debug, Clone, Copy)]
pub struct Claim {
    pub owner: u64,
    /// What a slot adds to the owner's load. In a full room, twice the cost gets half as many slots.
    pub cost: usize,
}

#[derive(Clone, Copy)]
struct Slot {
    claim: Claim,
    seen_ms: i64,
}

#[derive(Default)]
pub struct Room {
    slots: IdMap<Slot>,
    loads: IdMap<usize>,
    /// No load is greater, so most refusals need no search.
    greatest_load: usize,
}

impl Room {
    pub fn taken(&self) -> usize {
        self.slots.len()
    }

    /// Whether the member has or gets a slot. The room has `limit` slots, and no owner's load may exceed `max_load`.
    #[inline]
    pub fn admit(
        &mut self,
        claim: Claim,
        member: u64,
        limit: usize,
        max_load: usize,
        now_ms: i64,
    ) -> bool {
        let key = mix(claim.owner, member);
        if let Some(slot) = self.slots.get_mut(&key) {
            slot.seen_ms = now_ms;
            return true;
        }

        let load = self.loads.get(&claim.owner).unwrap_or(&0) + claim.cost;
        if load > max_load || (self.slots.len() >= limit && !self.free_one(load)) {
            return false;
        }
        let slot = Slot {
            claim,
            seen_ms: now_ms,
        };
        self.slots.insert(key, slot);
        self.loads.insert(claim.owner, load);
        self.greatest_load = self.greatest_load.max(load);
        true
    }

    /// Frees the least recently used slot of the owner with the greatest load, if that is clearly above `load`.
    /// The margin keeps two owners from taking a slot back and forth.
    fn free_one(&mut self, load: usize) -> bool {
        let least = load + load / 8;
        if self.greatest_load <= least {
            return false;
        }
        let Some((&owner, &greatest)) = self.loads.iter().max_by_key(|(_, load)| **load) else {
            return false;
        };
        self.greatest_load = greatest;
        if greatest <= least {
            return false;
        }

        let of_owner = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.claim.owner == owner);
        let Some((&key, &slot)) = of_owner.min_by_key(|(_, slot)| slot.seen_ms) else {
            return false;
        };
        if greatest - slot.claim.cost < load {
            return false;
        }
        self.slots.remove(&key);
        self.loads.insert(owner, greatest - slot.claim.cost);
        true
    }

    /// Frees idle slots.
    pub fn expire(&mut self, now_ms: i64) {
        self.slots.retain(|_, slot| now_ms - slot.seen_ms < IDLE_MS);
        self.loads.clear();
        for Slot { claim, .. } in self.slots.values() {
            *self.loads.entry(claim.owner).or_default() += claim.cost;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many slots each owner holds after all have asked twice, one after the other, in a room of 300.
    fn shares(demands: &[(u64, usize)]) -> Vec<usize> {
        let mut room = Room::default();
        let mut ask = |(owner, &(members, cost)): (u64, &(u64, usize))| {
            let claim = Claim { owner, cost };
            (0..members)
                .filter(|member| room.admit(claim, *member, 300, usize::MAX, 0))
                .count()
        };
        assert!((0..).zip(demands).map(&mut ask).all(|slots| slots > 0));
        let shares: Vec<usize> = (0..).zip(demands).map(&mut ask).collect();
        assert_eq!(room.taken(), 300);
        shares
    }

    #[test]
    fn a_small_owner_gets_all_it_asks_for_and_large_ones_share_the_rest_in_any_order() {
        for (demands, small) in [
            ([(1_000, 1), (500, 1), (20, 1)], 2),
            ([(20, 1), (500, 1), (1_000, 1)], 0),
        ] {
            let mut shares = shares(&demands);
            assert_eq!(shares.remove(small), 20);
            assert!(
                shares.iter().all(|share| (125..=155).contains(share)),
                "{shares:?}"
            );
        }
    }

    #[test]
    fn a_costly_owner_yields_to_a_later_one() {
        let shares = shares(&[(1_000, 8), (1_000, 1)]);
        assert!(shares[1] > 6 * shares[0], "{shares:?}");
    }
}
