//! Applies links to the ledgers, and drops events whose message id was seen before.
//!
//! A link always points at an enrolled unit, so an event counts at most once even if links form a chain or a cycle. A link
//! that arrives before either of its ids is enrolled is remembered in [`crate::events::sign_ins`], and applied when one is.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::internal::ids::Ids;
use featureops_proto::log::{
    Batch, ExperimentRecord, GroupFact, HeldOutFact, HistoryIdentity, OutcomeFact,
};
use featureops_proto::v1::Verdict;
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::events::sign_ins::{SignIn, scoped};
use crate::experiments::optimizer::has_phases;
use crate::hash_table::Recent;
use crate::ledger::{Keeps, Ledger, Linked};

pub type MessageIds = Recent<(), { 1 << 19 }>;

/// Identifies the attribute in a `GroupFact`.
#[must_use]
pub fn attribute_id(name: &str) -> u32 {
    xxh3_64(name.as_bytes()) as u32
}

/// Those of a batch's groups that belong to an outcome.
pub fn groups_of<'g>(
    event: &OutcomeFact,
    groups: &'g [GroupFact],
) -> impl Iterator<Item = &'g GroupFact> + use<'g> {
    let index = event.index;
    groups
        .iter()
        .skip(groups.partition_point(|group| group.index < index))
        .take_while(move |group| group.index == index)
}

/// How an experiment finds an event's unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Units {
    /// By the event's key alone: it was started below feature level 5.
    Key,
    Links,
    Attribute(u32),
}

impl Units {
    pub fn of(record: &ExperimentRecord) -> Self {
        match record
            .definition
            .as_ref()
            .map_or("", |definition| &definition.unit_attribute)
        {
            _ if !has_phases(record) => Self::Key,
            "" => Self::Links,
            attribute => Self::Attribute(attribute_id(attribute)),
        }
    }

    /// Whether every event of a run counts for its own key.
    pub fn are_plain(self, ledger: &Ledger, has_anonymous: bool) -> bool {
        self == Self::Key
            || self == Self::Links && !has_anonymous && ledger.identity.links.is_empty()
    }

    /// Those of an event's ids that the experiment reads. `visitor` is 0 if the event has none.
    pub fn ids(self, user: u64, visitor: u64, account: impl FnOnce(u32) -> Option<u64>) -> Ids {
        let ids = Ids::of_user(user);
        match self {
            Self::Key => ids,
            Self::Links => Ids { visitor, ..ids },
            Self::Attribute(attribute) => Ids {
                account: account(attribute),
                ..ids
            },
        }
    }

    #[inline]
    pub fn ids_of(self, event: &OutcomeFact, groups: &[GroupFact]) -> Ids {
        self.ids(event.unit_hash, event.anonymous_hash, |attribute| {
            groups_of(event, groups)
                .find(|group| group.attribute == attribute)
                .map(|group| group.hash)
        })
    }
}

impl State {
    /// Rejects the events whose message id is known, and remembers the others' ids.
    pub(super) fn drop_repeated_messages(&mut self, batch: &mut Batch) {
        if batch.message_ids.is_empty() {
            return;
        }

        // An event from the future counts nowhere, so its sender may correct its time.
        let exposures = batch
            .exposures
            .iter()
            .map(|event| (event.index, event.minute));
        let outcomes = batch
            .outcomes
            .iter()
            .map(|event| (event.index, event.minute));
        let early: BTreeSet<u32> = exposures
            .chain(outcomes)
            .filter(|(_, minute)| {
                self.timed(*minute, 0) == Err(Verdict::Early) && self.unifies_ids()
            })
            .map(|(index, _)| index)
            .collect();

        let mut repeated = Vec::new();
        for (index, id) in (0u32..).zip(&batch.message_ids).filter(|(_, id)| **id != 0) {
            let key = scoped(&batch.environment, *id);
            match self.message_ids.get(key) {
                Some(()) => repeated.push(index),
                None if early.contains(&index) => {}
                None => self.message_ids.insert(key, ()),
            }
        }
        super::loaded::drop_events(batch, &repeated, Verdict::Duplicate);
    }

    /// Applies a batch's links to every experiment of its environment, and notes whom holdouts held.
    pub(super) fn apply_links(&mut self, batch: &Batch) {
        let environment = batch.environment.as_str();
        let mut experiments = None;
        for link in batch
            .links
            .iter()
            .filter(|link| link.anonymous_hash != link.user_hash)
        {
            self.note_linked_ids(link);
            if !self.unifies_ids() {
                self.holdout_slots
                    .link(environment, link.anonymous_hash, link.user_hash);
            }

            // A known one has reached every ledger already, or will with an exposure.
            let Some(sign_in) = self.note_sign_in(environment, link.anonymous_hash, link.user_hash)
            else {
                continue;
            };
            if sign_in.is_first {
                self.share_holdout_slots(environment, sign_in.user);
                self.share_holdout_slots(environment, sign_in.device);
            }

            let experiments: &Vec<(u32, Units)> = experiments.get_or_insert_with(|| {
                let is_phased_in_environment = |record: &&ExperimentRecord| {
                    record.environment == environment && has_phases(record)
                };
                self.unarchived_experiments()
                    .chain(self.measurement_records())
                    .filter(is_phased_in_environment)
                    .map(|record| (record.number, Units::of(record)))
                    .collect()
            });

            // Most ids are in no other sign-in, which is then looked up once for all experiments.
            let mut without_others = None;
            for (number, units) in experiments {
                let linked = self.apply_sign_in(*number, *units, sign_in);
                let Some(id) = linked.filter(|id| Some(*id) != without_others) else {
                    continue;
                };
                if self.unifies_ids()
                    && self
                        .sign_ins_of(environment, id)
                        .iter()
                        .any(|other| *other != sign_in)
                {
                    self.follow_sign_ins(*number, id);
                } else {
                    without_others = Some(id);
                }
            }
        }

        for held in &batch.held_out {
            self.note_held_out(environment, held);
        }
    }

    fn note_held_out(&mut self, environment: &str, held: &HeldOutFact) {
        let account = Some(held.account_hash).filter(|account| *account != 0);
        let record = self.experiments.get(&held.experiment).filter(|record| {
            record.environment == environment && record.holds_out_accounts == account.is_some()
        });

        let Some(design) = record.and_then(|record| record.definition.as_ref()) else {
            return;
        };

        // A user who got what was shipped has its arm, and no phase.
        let shipped = design
            .arms
            .iter()
            .position(|arm| arm.variant == design.shipped_variant);
        let arm = match shipped {
            Some(arm) if held.holdout.is_empty() => arm as u32,
            _ => 0,
        };

        let time_ms = Some(held.time_ms)
            .filter(|ms| *ms != 0)
            .unwrap_or(self.log_time_ms());
        let identity = || HistoryIdentity {
            experiment: held.experiment,
            user_hash: held.user_hash,
            unit_hash: account.unwrap_or(held.user_hash),
            ..HistoryIdentity::default()
        };

        self.note_identity(|| HistoryIdentity {
            arm,
            time_ms,
            attributes: held.attributes.clone(),
            holdout: held.holdout.clone(),
            ..identity()
        });
        if account.is_some_and(|account| account != held.user_hash) {
            self.note_identity(|| HistoryIdentity {
                is_link: true,
                ..identity()
            });
        }
    }

    pub(super) fn keeps(&self, units: Units) -> Keeps {
        match units {
            Units::Attribute(_) if self.unifies_ids() => Keeps::FirstLink,
            _ => Keeps::EarliestUnit,
        }
    }

    /// Applies a sign-in to one ledger. Returns the id that has a unit only now.
    fn apply_sign_in(&mut self, number: u32, units: Units, sign_in: SignIn) -> Option<u64> {
        let keeps = self.keeps(units);
        let is_later_user = !sign_in.is_first && self.unifies_ids();
        self.change_links(number, |ledger| {
            // A later user neither takes the device from its first user, nor joins that user's account.
            if is_later_user && (units != Units::Links || ledger.resolve(sign_in.device).is_none())
            {
                return None;
            }
            ledger.link(sign_in.device, sign_in.user, keeps)
        })
    }

    /// Applies the sign-ins that arrived before an id had a unit, and then those of each id that they give one.
    pub(super) fn follow_sign_ins(&mut self, number: u32, id: u64) {
        let has_sign_ins = self.unifies_ids() && !self.devices.is_empty();
        if !has_sign_ins {
            return;
        }
        let record = self.experiments.get(&number);
        let Some(record) = record.filter(|record| has_phases(record)).map(Arc::clone) else {
            return;
        };

        let units = Units::of(&record);
        let mut reached = Vec::new();
        let mut next = Some(id);
        while let Some(id) = next {
            for sign_in in self.sign_ins_of(&record.environment, id) {
                reached.extend(self.apply_sign_in(number, units, sign_in));
            }
            next = reached.pop();
        }
    }

    /// Changes one ledger's links, and follows the earlier sign-ins of an id that thereby has a unit.
    pub(super) fn link_in(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut Ledger) -> Option<Linked>,
    ) {
        if let Some(id) = self.change_links(number, change) {
            self.follow_sign_ins(number, id);
        }
    }

    /// Changes one ledger's links, and counts the events that waited for that. Returns the id that has a unit only now.
    fn change_links(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut Ledger) -> Option<Linked>,
    ) -> Option<u64> {
        self.make_room_for_link(number);
        let ledger = self
            .ledgers
            .get_mut(&number)
            .filter(|ledger| !ledger.released);

        let linked = ledger.and_then(change)?;
        let phase = self.history_phase(number);
        self.note_identity(|| HistoryIdentity {
            experiment: number,
            phase,
            user_hash: linked.id,
            unit_hash: linked.unit,
            is_device: linked.is_device,
            is_link: true,
            ..HistoryIdentity::default()
        });

        if linked.is_new {
            self.join_waiting(number, linked.id, linked.unit, false);
        }
        linked.is_new.then_some(linked.id)
    }

    /// Below feature level 10, the only early link that applies is that of a device to its first user.
    pub(super) fn link_earlier_user(&mut self, environment: &str, number: u32, device: u64) {
        if let Some(user) = self.devices.get(scoped(environment, device)) {
            self.link_in(number, |ledger| {
                ledger.link(device, user, Keeps::EarliestUnit)
            });
        }
    }
}
