//! Which loaded rows count: in a period that a replacing load has committed, its rows and no other load's.
//!
//! An event's row names its load in the tag. An exposure's row holds the load's id in the place of its phase, and a plain
//! load's has no allocation version. So the rows of a load that never committed are invisible without any record of it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use featureops_proto::REPLACING_LOAD_IDS;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{ReplacedPeriod, ReplacedRows};
use parking_lot::Mutex;

use crate::Result;
use crate::entries::LOAD;
use crate::format::{Columns, Key, Read, Row, Table};
use crate::ids::IdSet;
use crate::loads::require_all_files;
use crate::source::Source;

/// The one phase of an experiment that another system assigned.
pub(crate) const PHASE: i64 = 1;
/// The allocation version of a link that came with a loaded exposure. That of a live one is higher, and a link of version 0
/// has neither its exposure's time nor its load.
pub(crate) const LOADED_LINK: i64 = 1;
/// Bounds the memory of a search for moved rows.
const IDS_PER_PASS: u64 = 1_500_000;

/// The tag of a replacing load's events.
pub(crate) fn tag(load: u32) -> String {
    format!("{LOAD}:{load}")
}

/// The load that sent an event: 0 for a plain one, and `None` if it arrived live.
pub(crate) fn load_of_tag(tag: &str) -> Option<u32> {
    match tag.strip_prefix(LOAD)? {
        "" => Some(0),
        rest => rest.strip_prefix(':')?.parse().ok(),
    }
}

/// The load that sent an exposure of an experiment that another system assigned, or the link in such an exposure.
fn load_of_identity(table: Table, row: &Row) -> Option<u32> {
    let loaded_version = if table == Table::Links {
        LOADED_LINK
    } else {
        0
    };
    let replacing = u32::try_from(row.kind)
        .ok()
        .filter(|id| REPLACING_LOAD_IDS.contains(id));
    replacing.or((row.allocation_version() == loaded_version).then_some(0))
}

/// The committed periods of all events and experiments.
#[derive(Debug, Clone, Default)]
pub struct Replaced(BTreeMap<(Table, String, String), Vec<ReplacedPeriod>>);

impl Replaced {
    pub fn add(&mut self, environment: String, rows: ReplacedRows) {
        let (table, name) = if rows.event.is_empty() {
            (Table::Exposures, rows.experiment)
        } else {
            (Table::Events, rows.event)
        };
        self.0.insert((table, environment, name), rows.periods);
    }

    pub(crate) fn periods(&self, table: Table, environment: &str, name: &str) -> &[ReplacedPeriod] {
        if self.0.is_empty() {
            return &[];
        }
        self.0
            .get(&(table, environment.to_owned(), name.to_owned()))
            .map_or(&[], Vec::as_slice)
    }

    /// Whether a group is of a replacing load that owns no period.
    pub(crate) fn hides(&self, table: Table, key: &Key) -> bool {
        let load = load_of_tag(&key.tag).filter(|load| *load != 0 && table == Table::Events);
        load.is_some_and(|load| {
            self.periods(table, &key.environment, &key.name)
                .iter()
                .all(|period| period.load != load)
        })
    }

    /// The rows that count. `None` if all do, as they are.
    pub(crate) fn filter(&self, table: Table, key: &Key, columns: &Columns) -> Option<Columns> {
        let (of_group, replaced_table) = match table {
            Table::Events => (Some(load_of_tag(&key.tag)?), Table::Events),
            Table::Exposures | Table::Links => (None, Table::Exposures),
        };

        let periods = Some(self.periods(replaced_table, &key.environment, &key.name))
            .filter(|periods| !periods.is_empty())?;
        let counts = |row: &Row| {
            let period =
                periods.get(periods.partition_point(|period| period.end_ms <= row.event_time));
            let owner = period
                .filter(|period| period.start_ms <= row.event_time)
                .map_or(0, |period| period.load);
            of_group
                .or_else(|| load_of_identity(table, row))
                .is_none_or(|load| load == owner)
        };

        if table == Table::Events && columns.rows().all(|row| counts(&row)) {
            return None;
        }
        let phased = |row: Row| {
            if table == Table::Events {
                row
            } else {
                row.with_phase(PHASE)
            }
        };

        Some(columns.select(|row| counts(&row).then(|| phased(row))))
    }
}

/// The loaded rows of one event, or the exposures of one experiment.
pub struct Rows<'a> {
    pub table: Table,
    pub environment: &'a str,
    pub name: &'a str,
}

/// What a period holds before it is replaced.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Earlier {
    /// Loaded rows by UTC day.
    pub by_day: BTreeMap<i64, u64>,
    /// Those before the new table's first row, and after its last.
    pub outside: [u64; 2],
    /// Events that arrived live.
    pub live: u64,
}

impl Rows<'_> {
    pub(crate) fn has(&self, key: &Key) -> bool {
        key.environment == self.environment && key.name == self.name
    }

    /// `span` has the times of the new table's first and last row.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn earlier(
        &self,
        source: &Source,
        period: &Range<i64>,
        span: (i64, i64),
    ) -> Result<Earlier> {
        let found = Mutex::new(Earlier::default());
        source.each(
            self.table,
            &|key| self.has(key).then_some(Read::Numbers),
            &|key, columns| {
                let found = &mut *found.lock();
                let is_loaded = load_of_tag(&key.tag).is_some();
                for row in columns
                    .rows()
                    .filter(|row| period.contains(&row.event_time))
                {
                    match self.table {
                        Table::Events if !is_loaded => found.live += 1,
                        Table::Exposures if row.kind != PHASE || row.allocation_version() != 0 => {}
                        _ => {
                            let [before, after] = &mut found.outside;
                            *found
                                .by_day
                                .entry(row.event_time.div_euclid(DAY_MS))
                                .or_default() += 1;

                            // An exposure's time is cut to the second.
                            *before +=
                                u64::from(row.event_time < span.0 - span.0.rem_euclid(1_000));
                            *after += u64::from(row.event_time > span.1);
                        }
                    }
                }
            },
        )?;

        require_all_files(source)?;
        Ok(found.into_inner())
    }

    /// The rows outside a load's period that count and have the id of one of its own rows: their number, and the times
    /// of the first and the last. `own` has the `sent` rows of the load, and `others` the rest.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn moved(
        &self,
        load_source: &Source,
        others: &Source,
        load: u32,
        sent: u64,
        period: &Range<i64>,
    ) -> Result<Option<(u64, i64, i64)>> {
        let passes = sent.div_ceil(IDS_PER_PASS);
        let found = Mutex::new(None);
        for pass in 0..passes {
            let ids = Mutex::new(IdSet::default());
            load_source.each_file(Table::Events, &|file| {
                let wanted = |key: &Key| {
                    (self.has(key) && load_of_tag(&key.tag) == Some(load)).then_some(Read::Numbers)
                };
                file.each(&wanted, &mut |_, columns| {
                    let is_taken = |id: &i64| (id.cast_unsigned() >> 32) % passes == pass;
                    ids.lock().extend(
                        columns
                            .rows()
                            .filter_map(|row| row.loaded_id())
                            .filter(is_taken),
                    );
                })
            })?;

            let ids = ids.into_inner();
            let has_others = AtomicBool::new(false);
            if ids.is_empty() {
                continue;
            }
            let wanted = |key: &Key| {
                (self.has(key) && load_of_tag(&key.tag).is_some()).then_some(Read::Numbers)
            };
            others.each(Table::Events, &wanted, &|_, columns| {
                let outside = || {
                    columns.rows().filter(|row| {
                        row.loaded_id().is_some() && !period.contains(&row.event_time)
                    })
                };

                has_others.fetch_or(outside().next().is_some(), Relaxed);
                for row in
                    outside().filter(|row| row.loaded_id().is_some_and(|id| ids.contains(&id)))
                {
                    let found = &mut *found.lock();
                    let time = row.event_time;
                    let (count, first, last) = found.unwrap_or((0, time, time));
                    *found = Some((count + 1, first.min(time), last.max(time)));
                }
            })?;

            if !has_others.into_inner() {
                break;
            }
        }

        require_all_files(load_source)?;
        require_all_files(others)?;
        Ok(found.into_inner())
    }

    /// The events that count in a load's period: all, and those whose user or id the load lacks. Of a large load, a sample.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn lacking(
        &self,
        source: &Source,
        (load, sent): (u32, u64),
        period: &Range<i64>,
    ) -> Result<[u64; 2]> {
        let is_sampled = |row: &Row| {
            (row.user.cast_unsigned() >> 32).is_multiple_of(sent / IDS_PER_PASS * 2 + 1)
        };
        let load_ids = Mutex::new([IdSet::default(), IdSet::default()]);
        let counts = Mutex::new([0; 2]);
        source.each_file(Table::Events, &|file| {
            let wanted = |key: &Key| {
                (self.has(key) && load_of_tag(&key.tag) == Some(load)).then_some(Read::Numbers)
            };
            file.each(&wanted, &mut |_, columns| {
                let [users, ids] = &mut *load_ids.lock();
                users.extend(columns.rows().filter(is_sampled).map(|row| row.user));
                ids.extend(
                    columns
                        .rows()
                        .filter(is_sampled)
                        .filter_map(|row| row.loaded_id()),
                );
            })
        })?;

        let [users, ids] = load_ids.into_inner();
        let wanted =
            |key: &Key| (self.has(key) && load_of_tag(&key.tag).is_some()).then_some(Read::Numbers);
        source.each(Table::Events, &wanted, &|_, columns| {
            let [all, lacking] = &mut *counts.lock();
            for row in columns
                .rows()
                .filter(|row| period.contains(&row.event_time) && is_sampled(row))
            {
                let lacks_id =
                    !ids.is_empty() && row.loaded_id().is_some_and(|id| !ids.contains(&id));
                *all += 1;
                *lacking += u64::from(lacks_id || !users.contains(&row.user));
            }
        })?;

        require_all_files(source)?;
        Ok(counts.into_inner())
    }

    /// The rows that the history has of a load, committed or not.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn sent_by(&self, source: &Source, load: u32) -> Result<u64> {
        let found = Mutex::new(0);
        source.each_file(self.table, &|file| {
            if self.table == Table::Events {
                let load_groups = file.groups.iter().filter(|group| {
                    self.has(&group.key) && load_of_tag(&group.key.tag) == Some(load)
                });
                *found.lock() += load_groups.map(|group| group.rows).sum::<usize>();
                return Ok(());
            }

            file.each(
                &|key| self.has(key).then_some(Read::Numbers),
                &mut |_, columns| {
                    *found.lock() += columns
                        .rows()
                        .filter(|row| row.kind == i64::from(load))
                        .count();
                },
            )
        })?;

        require_all_files(source)?;
        Ok(found.into_inner() as u64)
    }
}
