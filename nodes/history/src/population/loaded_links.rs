//! Links the ids of a loaded row that names both a user and a visitor.
//!
//! These links are read from the rows that count, so a corrected table corrects them. They never move an id that is enrolled
//! itself, and they yield to the experiment's own links.

use parking_lot::Mutex;

use super::{Link, Loading, push};
use crate::Result;
use crate::format::{Key, Read, Row, Table};
use crate::sorted::Part;
use crate::source::Source;

impl Loading<'_> {
    fn add_links_of_row(&mut self, row: &Row, outward: bool) {
        let population = &self.population;
        let is_enrolled = |id: i64| {
            population.units.find(id).is_some() || population.directory.binary_search(&id).is_ok()
        };
        for (id, target, is_user) in [
            (row.user, row.anonymous(), true),
            (row.anonymous(), row.user, false),
        ] {
            let is_needed = if outward {
                !self.order.part.contains(target)
                    && population.links.find(id).is_some()
                    && is_enrolled(target)
            } else {
                population.units.find(target).is_some()
            };

            if is_needed && !is_enrolled(id) {
                // The earliest row decides.
                let link = Link {
                    id,
                    target,
                    rank: (row.event_time, 0),
                    arrival_ms: row.time,
                    unit: None,
                    is_user,
                };

                push(&mut self.links, link, 0);
            }
        }
    }

    /// Call it when the units are loaded. `outward` is as for [`Self::add_links`].
    pub(super) fn add_loaded_links(&mut self, source: &Source, outward: bool) -> Result<()> {
        let subject = self.order.subject;
        if self.is_full
            || subject.linking_events.is_empty()
            || (outward && self.order.part == Part::WHOLE)
        {
            return Ok(());
        }

        let (from_ms, until_ms) = subject.period();
        let wanted = |key: &Key| {
            (key.environment == subject.environment && subject.linking_events.contains(&key.name))
                .then_some(Read::Numbers)
        };

        let shared = Mutex::new(self);
        source.each(Table::Events, &wanted, &|key, columns| {
            let mut loading = shared.lock();
            if !loading.is_full {
                let linking = columns.rows().filter(|row| {
                    row.anonymous() != 0 && (from_ms..=until_ms).contains(&row.event_time)
                });
                let known = loading.links.len();
                linking.for_each(|row| loading.add_links_of_row(&row, outward));
                if loading.links.iter().skip(known).any(|link| link.is_user) {
                    loading.population.linking_events.insert(key.name.clone());
                }
                loading.check_room();
            }
        })?;

        shared.into_inner().settle();
        Ok(())
    }
}
