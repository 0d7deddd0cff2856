//! Links the ids of a loaded row that names both a user and a visitor.
//!
//! These links are read from the rows that count, so a corrected table corrects them. They never move an id that is enrolled
//! itself, and they yield to the experiment's own links. A row or a sign-in whose other id is only linked to a unit comes last.
//!
//! An experiment that another system assigned has no ledger to turn sign-ins into links, so they are read here too.

use parking_lot::Mutex;

use super::{Link, Loading, Owners, in_sample, push};
use crate::Result;
use crate::entries::{SIGN_IN, TIMELESS};
use crate::format::{Key, Read, Row, Table};
use crate::ids::IdMap;
use crate::replaced::load_of_tag;
use crate::source::Source;

/// Added to a row's time, so that its link ranks behind every log position.
const LOADED_RANK: i64 = 1 << 60;
const SIGN_IN_RANK: i64 = 2 * LOADED_RANK;
const INDIRECT_RANK: i64 = 3 * LOADED_RANK;
/// From a device that an account has seen to its user, and from there to their other devices.
pub const MAX_INDIRECT_STEPS: usize = 2;

/// A user and a device that a row or a sign-in names together.
#[derive(Clone, Copy)]
struct Pair {
    user: i64,
    device: i64,
    time_ms: i64,
    arrival_ms: i64,
}

impl Pair {
    fn new(row: &Row, device: i64) -> Self {
        Self {
            user: row.user,
            device,
            time_ms: row.event_time,
            arrival_ms: row.time,
        }
    }

    /// From each of its ids to the other. The earliest pair decides, unless [`Loading::rank_by_entry`] does.
    fn links(self, rank: i64) -> [Link; 2] {
        let link = |id, target, is_user| Link {
            id,
            target,
            rank: (rank + self.time_ms, 0),
            arrival_ms: self.arrival_ms,
            unit: None,
            is_user,
        };
        [
            link(self.user, self.device, true),
            link(self.device, self.user, false),
        ]
    }
}

impl Loading<'_> {
    /// Calls `add` for each loaded row with both ids, and keeps the links that it makes.
    fn read_loaded_pairs(
        &mut self,
        source: &Source,
        add: impl Fn(&mut Self, Pair) + Sync,
    ) -> Result<()> {
        let subject = self.order.subject;
        if self.is_full || subject.linking_events.is_empty() {
            return Ok(());
        }

        let (from_ms, until_ms) = subject.period();
        let wanted = |key: &Key| {
            (key.environment == subject.environment && subject.linking_events.contains(&key.name))
                .then_some(Read::Numbers)
        };
        let is_linking = |key: &Key, row: &Row| {
            // Other rows have also sent their link as a sign-in.
            let is_replacing = || load_of_tag(&key.tag).is_some_and(|load| load != 0);
            let is_in_time =
                || row.event_time <= until_ms && (row.event_time >= from_ms || is_replacing());

            ![0, row.user].contains(&row.anonymous()) && (row.kind == TIMELESS || is_in_time())
        };

        let shared = Mutex::new(self);
        source.each_with_older_links(&wanted, &|key, columns| {
            let mut loading = shared.lock();
            if !loading.is_full {
                let known = loading.links.len();
                for row in columns.rows().filter(|row| is_linking(key, row)) {
                    add(&mut loading, Pair::new(&row, row.anonymous()));
                }

                let mut added = loading.links.iter().skip(known);
                if added.any(|link| link.is_user || subject.is_of_people()) {
                    loading.population.linking_events.insert(key.name.clone());
                }
                loading.check_room();
            }
        })
    }

    /// Calls `add` for each device's first sign-in, and keeps the links that it makes.
    fn read_sign_ins(
        &mut self,
        source: &Source,
        add: impl Fn(&mut Self, Pair) + Sync,
    ) -> Result<()> {
        let subject = self.order.subject;
        let wanted = |key: &Key| {
            (key.environment == subject.environment && key.tag == SIGN_IN).then_some(Read::Numbers)
        };

        let shared = Mutex::new(self);
        source.each(Table::Links, &wanted, &|_, columns| {
            let mut loading = shared.lock();
            if !loading.is_full {
                for row in columns.rows() {
                    add(&mut loading, Pair::new(&row, row.unit()));
                }
                loading.check_room();
            }
        })
    }

    /// Calls `add` with the rank of each pair that may link an id to a unit.
    fn read_direct_pairs(
        &mut self,
        source: &Source,
        add: impl Fn(&mut Self, Pair, i64) + Sync,
    ) -> Result<()> {
        self.read_loaded_pairs(source, |loading, pair| add(loading, pair, LOADED_RANK))?;
        if self.order.subject.is_external {
            self.read_sign_ins(source, |loading, pair| add(loading, pair, SIGN_IN_RANK))?;
        }
        Ok(())
    }

    /// Fills [`Loading::entries_ms`], so that all parts choose the same device for a user.
    fn read_entries_of_other_parts(&mut self, source: &Source) -> Result<()> {
        self.read_direct_pairs(source, |loading, pair, _| {
            if loading.needs_link(pair.user, pair.device, true) {
                loading.entries_ms.insert(pair.device, i64::MAX);
            }
        })?;
        if self.entries_ms.is_empty() {
            return Ok(());
        }

        let subject = self.order.subject;
        let owners = Owners::new(Table::Exposures, [(0, subject)].into_iter());
        let wanted = |key: &Key| owners.of(key).next().map(|_| Read::Numbers);
        let shared = Mutex::new(&mut self.entries_ms);
        source.each(Table::Exposures, &wanted, &|_, columns| {
            let mut entries_ms = shared.lock();
            for row in columns.rows().filter(|row| in_sample(subject, row)) {
                if let Some(entry_ms) = entries_ms.get_mut(&row.unit()) {
                    *entry_ms = row.event_time.min(*entry_ms);
                }
            }
        })
    }

    /// The rank of a user's link to an enrolled device. The device that entered first decides.
    fn rank_by_entry(&self, device: i64) -> Option<i64> {
        let units = &self.population.units;
        let unit = units.find(device).and_then(|at| units.get(at as usize));
        let entry_ms = unit
            .map(|unit| unit.time_ms)
            .or_else(|| self.entries_ms.get(&device).copied())?;

        // Without a ledger, it competes with the links in loaded exposures.
        let first = if self.order.subject.is_external {
            i64::MIN
        } else {
            LOADED_RANK
        };
        Some(first.saturating_add(entry_ms.max(0)))
    }

    fn add_direct_pair(&mut self, pair: Pair, rank: i64, outward: bool) {
        for mut link in pair.links(rank) {
            let may_move = || match self.population.is_of_people {
                true => !link.is_user,
                false => !self.population.is_enrolled(link.id),
            };
            if self.needs_link(link.id, link.target, outward) && may_move() {
                if link.is_user
                    && let Some(by_entry) = self.rank_by_entry(link.target)
                {
                    link.rank = (by_entry, 0);
                }
                push(&mut self.links, link, 0);
            }
        }
    }

    /// Call it when the units are loaded or, for people, before that. `outward` is as for [`Self::add_links`].
    pub(super) fn add_loaded_links(&mut self, source: &Source, outward: bool) -> Result<()> {
        if outward && !self.population.is_of_people {
            self.read_entries_of_other_parts(source)?;
        }
        self.read_direct_pairs(source, |loading, pair, rank| {
            loading.add_direct_pair(pair, rank, outward);
        })?;

        self.entries_ms = IdMap::default();
        self.settle();
        Ok(())
    }

    fn add_indirect_pair(&mut self, pair: Pair) {
        let population = &self.population;
        for link in pair.links(INDIRECT_RANK) {
            let Some(onward) = population.link_of(link.target) else {
                continue;
            };

            let is_needed = onward.is_user
                && population.units.find(onward.target).is_some()
                && population.links.find(link.id).is_none()
                && !population.is_enrolled(link.id);
            if is_needed {
                let link = Link {
                    target: onward.target,
                    arrival_ms: link.arrival_ms.max(onward.arrival_ms),
                    ..link
                };
                push(&mut self.links, link, 0);
            }
        }
    }

    /// Links the ids that share a row or a sign-in with a linked user. Returns whether there were any.
    pub(super) fn add_indirect_links(&mut self, source: &Source) -> Result<bool> {
        let subject = self.order.subject;
        let known = self.population.links.len();
        if !subject.has_indirect_links() || known == 0 {
            return Ok(false);
        }

        for _ in 0..MAX_INDIRECT_STEPS {
            self.read_loaded_pairs(source, Self::add_indirect_pair)?;
            self.read_sign_ins(source, Self::add_indirect_pair)?;

            let has_new_users = self.links.iter().any(|link| link.is_user);
            self.settle();
            if !has_new_users {
                break;
            }
        }

        Ok(self.population.links.len() > known)
    }
}
