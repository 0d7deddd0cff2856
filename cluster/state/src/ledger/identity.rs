//! Which unit a user id or an anonymous id belongs to, and the second of the latest enrollments.
//!
//! A link always points at a unit with a row, never at another link, so there are no chains and no cycles.

use featureops_proto::internal::ids::{self, Ids, Unit, Via};
use featureops_proto::log::IdentityRecord;

use super::rows::Row;
use super::table::{Ledger, SHARDS, shard_of};
use crate::hash_table::{HashTable, Packed, Recent};

/// Enrollments whose second is known, at least.
pub const RECENT_ENROLLMENTS: usize = 1 << 14;

/// What a link says about its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A user who counts for the target.
    User,
    /// A user who counts for the target, and also has an identity in another arm.
    Ambiguous,
    /// A device that is not enrolled, and counts for the target.
    Device,
    /// An enrolled device. The target is its first user.
    Claimed,
    /// A later user of the target device. They count for it only in events that name it.
    Shared,
}

const KINDS: [Kind; 5] = [
    Kind::User,
    Kind::Ambiguous,
    Kind::Device,
    Kind::Claimed,
    Kind::Shared,
];

#[derive(Debug, Clone, Copy)]
pub struct Link {
    target: u64,
    kind: Kind,
}

impl Link {
    /// The unit that the id counts for.
    pub fn unit(self) -> Option<u64> {
        matches!(self.kind, Kind::User | Kind::Ambiguous | Kind::Device).then_some(self.target)
    }
}

impl Packed for Link {
    const BYTES: usize = 9;

    fn write(self, out: &mut Vec<u8>) {
        self.target.write(out);
        out.push(self.kind as u8);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            target: u64::read(bytes)?,
            kind: *KINDS.get(usize::from(*bytes.get(8)?))?,
        })
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Enrolled {
    /// Within the row's minute.
    pub second: u8,
    pub arm: u8,
}

impl Packed for Enrolled {
    const BYTES: usize = 2;

    fn write(self, out: &mut Vec<u8>) {
        out.extend([self.second, self.arm]);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        bytes
            .first_chunk()
            .map(|&[second, arm]| Self { second, arm })
    }
}

#[derive(Debug, Clone, Default)]
pub struct Identity {
    pub links: HashTable<Link>,
    pub recent: Recent<Enrolled, RECENT_ENROLLMENTS>,
}

impl Identity {
    /// Whether an event in the minute of the unit's enrollment came in an earlier second. `second` counts from 1; 0: unknown.
    pub fn precedes(&self, row: Row, unit: u64, minute: u32, second: u8) -> bool {
        second != 0
            && minute == row.minute
            && self
                .recent
                .get(unit)
                .is_some_and(|enrollment| second <= enrollment.second)
    }

    pub fn bytes(&self) -> usize {
        self.links.bytes() + self.recent.young.bytes() + self.recent.old.bytes()
    }

    pub fn record(&self) -> Option<IdentityRecord> {
        (!self.links.is_empty() || !self.recent.is_empty()).then(|| IdentityRecord {
            links: self.links.pack(),
            young: self.recent.young.pack(),
            old: self.recent.old.pack(),
        })
    }

    pub fn restore(record: &IdentityRecord) -> Option<Self> {
        let links = HashTable::unpack(&record.links)?;
        let recent = Recent::unpack(&record.young, &record.old)?;
        Some(Self { links, recent })
    }
}

/// Which unit a user keeps who is linked to a second one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeps {
    /// The one that enrolled first, as among a person's devices.
    EarliestUnit,
    /// The one that the user was linked to first. An account may have enrolled long before they joined it.
    FirstLink,
}

/// An id that now counts for a unit.
#[derive(Debug, Clone, Copy)]
pub struct Linked {
    pub id: u64,
    pub unit: u64,
    /// It counted for no unit before.
    pub is_new: bool,
    pub is_device: bool,
}

impl Ledger {
    pub fn links(&self) -> u64 {
        self.identity.links.len() as u64
    }

    /// Drops the links of units that thinning removed.
    pub fn thin_links(&mut self) {
        if self.identity.links.is_empty() {
            return;
        }
        let kept = self.kept;
        let unit = |id: u64, link: Link| {
            if link.kind == Kind::Claimed {
                id
            } else {
                link.target
            }
        };
        self.identity
            .links
            .retain(|id, link| shard_of(unit(id, link)) < kept);
        self.note_thinned_links();
    }

    /// Called when the ledger has or gets a link. Once it is thinned, it cannot know the links of the units outside its sample.
    pub fn note_thinned_links(&mut self) {
        let is_thinned = self.kept < SHARDS && !self.released;
        if let Some(counts) = self
            .counts
            .as_mut()
            .filter(|counts| is_thinned && !counts.links_thinned)
        {
            counts.links_thinned = true;
            self.dirty = true;
        }
    }

    /// The unit that these ids count for. It may have no row.
    #[inline]
    pub fn unit_of(&self, ids: Ids) -> Unit {
        let is_enrolled = |unit: u64| self.row(unit).is_some();
        ids::unit_of(ids, is_enrolled, |user| {
            let unit = self.identity.links.get(user)?.unit()?;
            is_enrolled(unit).then_some(unit)
        })
    }

    /// The unit that these ids count for, if it is enrolled.
    pub fn enrolled_unit(&self, ids: Ids) -> Option<u64> {
        let unit = self.unit_of(ids);
        let is_checked = matches!(unit.via, Via::Visitor | Via::Link);
        (is_checked || self.row(unit.hash).is_some()).then_some(unit.hash)
    }

    /// The enrolled unit that an id counts for.
    pub fn resolve(&self, id: u64) -> Option<u64> {
        self.enrolled_unit(Ids::of_user(id))
    }

    /// Whether the id has been part of a link, also of one that gave it no unit.
    pub fn has_link(&self, id: u64) -> bool {
        self.identity.links.get(id).is_some()
    }

    /// Notes a primary event that only a user id attributes, if that id may stand for another arm too.
    pub fn count_conflict(&mut self, user: u64) {
        let Some(link) = self.identity.links.get(user) else {
            return;
        };
        let is_doubtful =
            link.kind == Kind::Ambiguous || link.kind == Kind::Shared && self.row(user).is_none();
        if !is_doubtful {
            return;
        }
        let Some(row) = self.row(link.target) else {
            return;
        };
        let Some(counts) = &mut self.counts else {
            return;
        };
        counts.conflicts.resize(self.shape.arms, 0);
        counts
            .conflicts
            .get_mut(usize::from(row.arm))
            .into_iter()
            .for_each(|count| *count += 1);
        self.dirty = true;
    }

    fn put_link(&mut self, id: u64, target: u64, kind: Kind) -> bool {
        let has_room = self.links() < self.links_most || self.identity.links.get(id).is_some();
        if has_room {
            self.identity.links.insert(id, Link { target, kind });
        } else if let Some(counts) = &mut self.counts {
            counts.lost_links += 1;
            self.dirty = true;
        }
        has_room
    }

    /// Links two ids of one person, if either is enrolled.
    pub fn link(&mut self, anonymous: u64, user: u64, keeps: Keeps) -> Option<Linked> {
        let device = self.identity.links.get(anonymous);
        let unit = match device {
            _ if anonymous == user => return None,
            Some(Link {
                kind: Kind::Device, ..
            }) => return None,
            Some(Link {
                kind: Kind::Claimed,
                target,
            }) if target != user => {
                let is_new = self.identity.links.get(user).is_none() && self.row(user).is_none();
                if is_new
                    && self.put_link(user, anonymous, Kind::Shared)
                    && let Some(counts) = &mut self.counts
                {
                    counts.shared_device_users += 1;
                    self.dirty = true;
                }

                return None;
            }
            _ => self.resolve(anonymous),
        };

        let Some(unit) = unit else {
            if device.is_some() {
                return None;
            }
            let unit = self.resolve(user)?;
            return self
                .put_link(anonymous, unit, Kind::Device)
                .then_some(Linked {
                    id: anonymous,
                    unit,
                    is_new: true,
                    is_device: true,
                });
        };

        if device.is_none() {
            self.put_link(anonymous, user, Kind::Claimed);
        }
        self.link_user(user, unit, keeps)
    }

    /// Makes a user count for a unit, unless they have an earlier one.
    pub fn link_user(&mut self, user: u64, unit: u64, keeps: Keeps) -> Option<Linked> {
        let Some(linked_unit) = self.resolve(user) else {
            return self.put_link(user, unit, Kind::User).then_some(Linked {
                id: user,
                unit,
                is_new: true,
                is_device: false,
            });
        };

        let kind = self.identity.links.get(user).map(|link| link.kind);
        if linked_unit == unit || kind == Some(Kind::Claimed) {
            return None;
        }
        let enrollment = |unit: u64| {
            let row = self.row(unit)?;
            Some((
                (
                    row.minute,
                    self.identity
                        .recent
                        .get(unit)
                        .map_or(0, |enrolled| enrolled.second),
                ),
                row.arm,
            ))
        };

        let (new_time, new_arm) = enrollment(unit)?;
        let (own_time, own_arm) = enrollment(linked_unit)?;
        let earliest = if keeps == Keeps::EarliestUnit && new_time < own_time {
            unit
        } else {
            linked_unit
        };

        let is_ambiguous = new_arm != own_arm || kind == Some(Kind::Ambiguous);
        let is_stored = self.put_link(
            user,
            earliest,
            if is_ambiguous {
                Kind::Ambiguous
            } else {
                Kind::User
            },
        );

        (is_stored && earliest != linked_unit).then_some(Linked {
            id: user,
            unit,
            is_new: false,
            is_device: false,
        })
    }

    /// The id that first signed in on this id's device, if an alias leads from that id to this one.
    pub fn first_alias(&self, id: u64) -> Option<u64> {
        let device = self
            .identity
            .links
            .get(id)
            .filter(|link| matches!(link.kind, Kind::User | Kind::Ambiguous))?;
        let first = self
            .identity
            .links
            .get(device.target)
            .filter(|link| link.kind == Kind::Claimed)?;
        Some(first.target).filter(|first| *first != id)
    }

    /// Removes an id's links. Returns the enrolled devices that it was the first user of, and whether there was any link.
    pub fn unlink(&mut self, id: u64) -> (Vec<u64>, bool) {
        let claimed = |(_, link): &(u64, Link)| link.kind == Kind::Claimed && link.target == id;
        let devices: Vec<u64> = self
            .identity
            .links
            .iter()
            .filter(claimed)
            .map(|(device, _)| device)
            .collect();
        let is_gone = |hash: u64| hash == id || devices.contains(&hash);
        let before = self.identity.links.len();
        self.identity
            .links
            .retain(|key, link| !is_gone(key) && !is_gone(link.target));
        self.identity.recent.retain(|key, _| !is_gone(key));
        let had_links = self.identity.links.len() < before;
        (devices, had_links)
    }
}
