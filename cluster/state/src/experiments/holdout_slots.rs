//! Where users first fell in each holdout, so that they stay there with another anonymous id, or with none.
//!
//! Nodes report each user's first slot, and a sign-in passes it on to the person's ids that have none. Below feature level 10
//! they report only those of held-out users and of users who have two ids.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::log::{Batch, HoldoutSlotsRecord};

use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::hash_table::HashTable;
use crate::state::{Key, key};

/// Over all holdouts, at 16 bytes each. Further users are placed by the ids in each evaluation.
const MAX_SLOTS: usize = 1 << 22;
/// From feature level 10, when other users take room too, held-out users are remembered up to this number of slots.
const MAX_SLOTS_WITH_HELD: usize = 2 * MAX_SLOTS;

type ByHoldout = BTreeMap<String, HashTable<u16>>;

/// By environment, holdout and user. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct HoldoutSlots {
    tables: Arc<BTreeMap<String, ByHoldout>>,
    len: usize,
}

impl HoldoutSlots {
    pub fn get(&self, environment: &str, holdout: &str, user: u64) -> Option<u16> {
        self.tables.get(environment)?.get(holdout)?.get(user)
    }

    /// Returns whether the slot is new, and fitted among `most`.
    fn remember(
        &mut self,
        environment: &str,
        holdout: &str,
        user: u64,
        slot: u16,
        most: usize,
    ) -> bool {
        let is_new = self.len < most && self.get(environment, holdout, user).is_none();
        if is_new {
            let tables = Arc::make_mut(&mut self.tables)
                .entry(environment.to_owned())
                .or_default();
            tables
                .entry(holdout.to_owned())
                .or_default()
                .insert(user, slot);
            self.len += 1;
        }
        is_new
    }

    /// An id's slots, by holdout.
    fn of(&self, environment: &str, id: u64) -> Vec<(String, u16)> {
        let tables = self.tables.get(environment).into_iter().flatten();
        tables
            .filter_map(|(holdout, table)| table.get(id).map(|slot| (holdout.clone(), slot)))
            .collect()
    }

    /// Gives a user who signs in the slots of their device, unless they have their own. That is all below feature level 10.
    pub fn link(&mut self, environment: &str, anonymous: u64, user: u64) {
        for (holdout, slot) in self.of(environment, anonymous) {
            self.remember(environment, &holdout, user, slot, MAX_SLOTS);
        }
    }

    /// `is_gone` takes an environment and an id.
    pub fn erase(&mut self, is_gone: impl Fn(&str, u64) -> bool) {
        self.change(|environment, tables| {
            tables
                .values_mut()
                .for_each(|table| table.retain(|user, _| !is_gone(environment, user)));
        });
    }

    pub fn remove(&mut self, holdout: &Key) {
        self.change(|environment, tables| {
            tables.retain(|id, _| environment != holdout.0 || *id != holdout.1)
        });
    }

    fn change(&mut self, change: impl Fn(&str, &mut ByHoldout)) {
        let all = Arc::make_mut(&mut self.tables);
        all.retain(|environment, tables| {
            change(environment, tables);
            tables.retain(|_, table| !table.is_empty());
            !tables.is_empty()
        });
        self.len = all
            .values()
            .flat_map(BTreeMap::values)
            .map(HashTable::len)
            .sum();
    }

    pub fn records(&self) -> Vec<HoldoutSlotsRecord> {
        let all = self.tables.iter().flat_map(|(environment, tables)| {
            tables.iter().map(|(holdout, table)| HoldoutSlotsRecord {
                environment: environment.clone(),
                holdout: holdout.clone(),
                slots: table.pack(),
            })
        });
        all.collect()
    }

    /// `None` if a table is malformed.
    pub fn restore(records: Vec<HoldoutSlotsRecord>) -> Option<Self> {
        let mut tables = BTreeMap::<_, ByHoldout>::new();
        let mut len = 0;
        for record in records {
            let table = HashTable::unpack(&record.slots)?;
            len += table.len();
            tables
                .entry(record.environment)
                .or_default()
                .insert(record.holdout, table);
        }
        Some(Self {
            tables: Arc::new(tables),
            len,
        })
    }
}

impl State {
    pub(crate) fn remember_holdout_slots(&mut self, batch: &Batch) {
        if self.feature_level() < crate::experiments::results::LEVEL {
            return;
        }
        for event in batch
            .holdout_slots
            .iter()
            .filter(|event| event.slot < BUCKETS)
        {
            let environment = &batch.environment;
            if self.remember_slot(
                environment,
                &event.holdout,
                event.user_hash,
                event.slot as u16,
            ) {
                self.share_holdout_slots(environment, event.user_hash);
            }
        }
    }

    fn remember_slot(&mut self, environment: &str, holdout: &str, id: u64, slot: u16) -> bool {
        let Some(record) = self.holdouts.get(&key(environment, holdout)) else {
            return false;
        };
        let mut definition = record.definition.iter();
        let is_held = definition.any(|definition| u32::from(slot) < definition.basis_points);
        let most = if is_held && self.unifies_ids() {
            MAX_SLOTS_WITH_HELD
        } else {
            MAX_SLOTS
        };
        self.holdout_slots
            .remember(environment, holdout, id, slot, most)
    }

    /// Gives an id's slots to the person's other ids that have none.
    pub(crate) fn share_holdout_slots(&mut self, environment: &str, id: u64) {
        if !self.unifies_ids() {
            return;
        }
        for (holdout, slot) in self.holdout_slots.of(environment, id) {
            let mut reached = vec![id];
            while let Some(id) = reached.pop() {
                let sign_ins = self.sign_ins_of(environment, id).into_iter();
                let first = sign_ins.filter(|sign_in| sign_in.is_first);
                for other in first.map(|sign_in| sign_in.other_than(id)) {
                    if self.needs_slot(environment, &holdout, other)
                        && self.remember_slot(environment, &holdout, other, slot)
                    {
                        reached.push(other);
                    }
                }
            }
        }
    }

    /// An id that is enrolled without a slot was placed by its own hash, and must not lose its variant.
    fn needs_slot(&self, environment: &str, holdout: &str, id: u64) -> bool {
        let mut ledgers = self
            .live_in(environment)
            .filter_map(|record| self.ledgers.get(&record.number));
        self.holdout_slots.get(environment, holdout, id).is_none()
            && ledgers.all(|ledger| ledger.row(id).is_none())
    }
}
