//! Buffers outcomes that arrive before their exposure, for one minute of log time and up to 65,536 of them.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::GroupFact;

/// Outcomes held.
pub const MAX_HELD: usize = 65_536;
/// How long, in log time.
pub const HELD_MS: i64 = 60_000;
/// An exposure implied by an evaluation reaches the log within this time, even across a leader change.
const IN_FLIGHT_MS: i64 = 5_000;

/// An event's accounts, each after its attribute's id. Unused places are 0. An account that finds no place is found
/// through the event's user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accounts([(u32, u64); 4]);

impl Accounts {
    pub(crate) fn of<'g>(groups: impl IntoIterator<Item = &'g GroupFact>) -> Self {
        let mut accounts = Self::default();
        for (place, group) in accounts.0.iter_mut().zip(groups) {
            *place = (group.attribute, group.hash);
        }
        accounts
    }

    pub(crate) fn groups(self) -> impl Iterator<Item = GroupFact> {
        let used = self.0.into_iter().filter(|(_, hash)| *hash != 0);
        used.map(|(attribute, hash)| GroupFact {
            index: 0,
            attribute,
            hash,
        })
    }
}

/// An outcome of a unit that is not enrolled yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Held {
    /// Hash of the unit.
    pub unit: u64,
    /// Metric number.
    pub metric: u32,
    /// At the metric's scale.
    pub value: i64,
    /// Event time in unix minutes.
    pub minute: u32,
    /// Log time of its arrival.
    pub since_ms: i64,
    /// Its log position. Experiments that started later ignore it.
    pub position: u64,
    /// It was counted in at least one experiment since.
    pub joined: bool,
    /// Within the minute, from 1. 0: unknown.
    pub second: u8,
    /// The event's anonymous id and randomization attribute. 0: none.
    pub anonymous: u64,
    pub group: u64,
    /// Its sender may not trip every flag.
    pub untrusted: bool,
    /// Empty below feature level 10, where `group` stands for every attribute.
    pub accounts: Accounts,
}

impl Held {
    /// The account that the event names in this attribute.
    pub(crate) fn account(&self, attribute: u32) -> Option<u64> {
        if self.accounts == Accounts::default() {
            return (self.group != 0).then_some(self.group);
        }
        let mut groups = self.accounts.groups();
        Some(groups.find(|group| group.attribute == attribute)?.hash)
    }
}

/// The waiting outcomes, oldest first, with an index by unit.
///
/// An outcome that one experiment counted stays for the others, but is evicted first when the buffer is full.
#[derive(Debug, Clone, Default)]
pub struct Waiting {
    held: BTreeMap<u64, Held>,
    /// The next outcome's number.
    next: u64,
    /// Numbers of those that were joined.
    joined: BTreeSet<u64>,
    /// Each outcome's unit and number.
    by_unit: BTreeSet<(u64, u64)>,
}

fn numbers_of(by_unit: &BTreeSet<(u64, u64)>, unit: u64) -> impl Iterator<Item = &u64> {
    by_unit
        .range((unit, 0)..=(unit, u64::MAX))
        .map(|(_, number)| number)
}

impl Waiting {
    /// Oldest first.
    pub fn held(&self) -> impl Iterator<Item = &Held> {
        self.held.values()
    }

    /// Whether the unit has outcomes waiting.
    pub fn has(&self, unit: u64) -> bool {
        numbers_of(&self.by_unit, unit).next().is_some()
    }

    /// Less than half full.
    pub fn has_room_to_spare(&self) -> bool {
        self.held.len() < MAX_HELD / 2
    }

    /// Buffers an outcome. If the buffer is full, evicts and returns the oldest joined outcome, or else the
    /// oldest.
    pub fn hold(&mut self, held: Held) -> Option<Held> {
        let gone = if self.held.len() >= MAX_HELD {
            let oldest = self
                .joined
                .first()
                .or_else(|| self.held.keys().next())
                .copied();
            oldest.and_then(|number| self.drop_one(number))
        } else {
            None
        };
        self.by_unit.insert((held.unit, self.next));
        if held.joined {
            self.joined.insert(self.next);
        }
        self.held.insert(self.next, held);
        self.next += 1;
        gone
    }

    /// Frees a slot if the buffer is full. An outcome that some experiment has counted goes first, but not
    /// while its exposure to another experiment may still be in flight.
    pub fn make_room(&mut self, now_ms: i64) -> Option<Held> {
        if self.held.len() < MAX_HELD {
            return None;
        }
        let settled = |number: &&u64| {
            self.held
                .get(number)
                .is_some_and(|held| now_ms - held.since_ms >= IN_FLIGHT_MS)
        };
        let number = *self
            .joined
            .first()
            .filter(settled)
            .or_else(|| self.held.keys().next())?;
        self.drop_one(number)
    }

    /// Calls `join` for every outcome the unit has waiting; those for which it is true are marked as joined.
    pub fn meet(&mut self, unit: u64, mut join: impl FnMut(&Held) -> bool) {
        for number in numbers_of(&self.by_unit, unit) {
            if let Some(held) = self.held.get_mut(number)
                && join(held)
            {
                held.joined = true;
                self.joined.insert(*number);
            }
        }
    }

    /// Drops the unit's outcomes for which `gone` is true. Returns how many.
    pub fn forget(&mut self, unit: u64, gone: impl Fn(&Held) -> bool) -> u32 {
        let numbers: Vec<u64> = numbers_of(&self.by_unit, unit).copied().collect();
        let mut forgotten = 0;
        for number in numbers {
            if self.held.get(&number).is_some_and(&gone) {
                self.drop_one(number);
                forgotten += 1;
            }
        }
        forgotten
    }

    /// Removes the oldest outcome if it has expired.
    pub fn expire(&mut self, now_ms: i64) -> Option<Held> {
        let (number, oldest) = self.held.first_key_value()?;
        if now_ms.saturating_sub(oldest.since_ms) < HELD_MS {
            return None;
        }
        self.drop_one(*number)
    }

    fn drop_one(&mut self, number: u64) -> Option<Held> {
        let held = self.held.remove(&number)?;
        self.joined.remove(&number);
        self.by_unit.remove(&(held.unit, number));
        Some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(unit: u64, since_ms: i64) -> Held {
        Held {
            unit,
            metric: 1,
            value: 1,
            minute: 1,
            since_ms,
            position: 1,
            ..Held::default()
        }
    }

    #[test]
    fn outcomes_expire_in_order_after_a_minute() {
        let mut waiting = Waiting::default();
        waiting.hold(held(1, 0));
        waiting.hold(held(2, 10));
        let mut met = 0;
        waiting.meet(1, |_| {
            met += 1;
            true
        });
        waiting.meet(3, |_| unreachable!());
        assert_eq!(met, 1);
        assert_eq!(waiting.expire(HELD_MS - 1), None);
        assert!(waiting.expire(HELD_MS).unwrap().joined);
        assert_eq!(waiting.expire(HELD_MS), None);
        assert!(!waiting.expire(HELD_MS + 10).unwrap().joined);
        assert!(waiting.by_unit.is_empty());
    }

    #[test]
    fn a_full_buffer_returns_the_evicted_outcome() {
        let mut waiting = Waiting::default();
        for unit in 0..MAX_HELD as u64 {
            assert_eq!(waiting.hold(held(unit, 0)), None);
        }
        assert_eq!(waiting.hold(held(9, 1)).unwrap().unit, 0);
        waiting.meet(500, |_| true);
        waiting.meet(7, |_| true);
        let unit = |gone: Option<Held>| gone.map(|gone| (gone.unit, gone.joined));
        assert_eq!(
            unit(waiting.hold(held(9, 2))),
            Some((7, true)),
            "what was counted leaves first"
        );
        assert_eq!(unit(waiting.hold(held(9, 3))), Some((500, true)));
        assert_eq!(unit(waiting.hold(held(9, 4))), Some((1, false)));
        assert_eq!(waiting.forget(9, |held| held.since_ms > 2), 2);
        assert_eq!(waiting.held().count(), MAX_HELD - 2);
        assert_eq!(waiting.held().filter(|held| held.unit == 9).count(), 3);
    }
}
