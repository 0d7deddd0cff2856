//! Applies links to the ledgers, and drops events whose message id was seen before.
//!
//! A link always points at an enrolled unit, so an event counts at most once even if links form a chain or a cycle. A link
//! that arrives before its device is enrolled is remembered among the latest 65,536.

use featureops_proto::log::{Batch, ExperimentRecord, GroupFact, HistoryIdentity, OutcomeFact};
use featureops_proto::v1::Verdict;
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::experiments::optimizer::has_phases;
use crate::hash_table::Recent;
use crate::ledger::{Ledger, Linked};

/// The first user of recently linked devices. A link may arrive before the exposure that makes it matter.
pub type Devices = Recent<u64, { 1 << 16 }>;
pub type MessageIds = Recent<(), { 1 << 19 }>;

/// Keeps one environment's ids apart from another's.
pub fn scoped(environment: &str, hash: u64) -> u64 {
    hash ^ xxh3_64(environment.as_bytes())
}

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

    /// The unit that an event names without the help of a link.
    pub fn named(self, ledger: &Ledger, event: &OutcomeFact, groups: &[GroupFact]) -> Option<u64> {
        match self {
            Self::Key => Some(event.unit_hash),
            Self::Links => {
                Some(event.anonymous_hash).filter(|hash| *hash != 0 && ledger.row(*hash).is_some())
            }
            Self::Attribute(id) => groups_of(event, groups)
                .find(|group| group.attribute == id)
                .map(|group| group.hash),
        }
    }

    /// The event's unit, which may have no row.
    pub fn find(self, ledger: &Ledger, event: &OutcomeFact, groups: &[GroupFact]) -> u64 {
        self.named(ledger, event, groups)
            .or_else(|| ledger.resolve(event.unit_hash))
            .unwrap_or(event.unit_hash)
    }
}

impl State {
    /// Rejects the events whose message id is known, and remembers the others' ids.
    pub(super) fn drop_repeated_messages(&mut self, batch: &mut Batch) {
        if batch.message_ids.is_empty() {
            return;
        }
        let mut repeated = Vec::new();
        for (index, id) in (0u32..).zip(&batch.message_ids).filter(|(_, id)| **id != 0) {
            let key = scoped(&batch.environment, *id);
            match self.message_ids.get(key) {
                Some(()) => repeated.push(index),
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
            let anonymous = link.anonymous_hash;
            let user = link.user_hash;
            self.note_linked_ids(link);
            self.holdout_slots.link(environment, anonymous, user);
            match self.devices.get(scoped(environment, anonymous)) {
                // It has reached every ledger already, or will with the device's exposure.
                Some(first) if first == user => continue,
                Some(_) => {}
                None => {
                    self.devices.insert(scoped(environment, anonymous), user);
                    self.note_identity(|| HistoryIdentity {
                        user_hash: user,
                        unit_hash: anonymous,
                        is_link: true,
                        environment: environment.to_owned(),
                        ..HistoryIdentity::default()
                    });
                }
            }

            let numbers: &Vec<u32> = experiments.get_or_insert_with(|| {
                let is_phased_in_environment = |record: &&ExperimentRecord| {
                    record.environment == environment && has_phases(record)
                };
                self.unarchived_experiments()
                    .chain(self.measurement_records())
                    .filter(is_phased_in_environment)
                    .map(|record| record.number)
                    .collect()
            });

            for number in numbers {
                self.link_in(*number, |ledger| ledger.link(anonymous, user));
            }
        }

        for held in &batch.held_out {
            let record = self
                .experiments
                .get(&held.experiment)
                .filter(|record| record.environment == environment);

            let Some(design) = record.and_then(|record| record.definition.as_ref()) else {
                continue;
            };

            // A user who got what was shipped has its arm, and no phase.
            let shipped = design
                .arms
                .iter()
                .position(|arm| arm.variant == design.shipped_variant);

            let time_ms = Some(held.time_ms)
                .filter(|ms| *ms != 0)
                .unwrap_or(self.log_time_ms());
            self.note_identity(|| HistoryIdentity {
                experiment: held.experiment,
                arm: shipped.filter(|_| held.holdout.is_empty()).unwrap_or(0) as u32,
                user_hash: held.user_hash,
                unit_hash: held.user_hash,
                time_ms,
                attributes: held.attributes.clone(),
                holdout: held.holdout.clone(),
                ..HistoryIdentity::default()
            });
        }
    }

    /// Changes one ledger's links, and counts the events that waited for that.
    pub(super) fn link_in(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut Ledger) -> Option<Linked>,
    ) {
        self.make_room_for_link(number);
        let ledger = self
            .ledgers
            .get_mut(&number)
            .filter(|ledger| !ledger.released);

        let Some(linked) = ledger.and_then(change) else {
            return;
        };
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
    }

    /// Applies a link that arrived before the device enrolled.
    pub(super) fn link_earlier_user(&mut self, environment: &str, number: u32, device: u64) {
        if let Some(user) = self.devices.get(scoped(environment, device)) {
            self.link_in(number, |ledger| ledger.link(device, user));
        }
    }
}
