//! Finds which events of a load the history has already.
//!
//! An event's id is a row of the links table, from the id to the event's user. So a search reads no event files, and an
//! erasure or the retention removes the id together with its event.

use std::ops::RangeInclusive;

use parking_lot::Mutex;

use crate::Result;
use crate::entries::{EVENT_ID, LOAD};
use crate::format::{Key, Read, Table};
use crate::ids::{IdMap, IdSet};
use crate::source::Source;

/// Selects the events that a load may repeat.
pub struct Overlap<'a> {
    pub environment: &'a str,
    pub names: &'a [String],
    pub period: RangeInclusive<i64>,
    /// Besides the events that arrived live.
    pub with_loads: bool,
}

impl Overlap<'_> {
    /// How many there are, and the time of the first.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn count(&self, source: &Source) -> Result<(u64, Option<i64>)> {
        let found = Mutex::new((0, None));
        let wanted = |key: &Key| {
            let is_source = self.with_loads || key.tag != LOAD;
            (is_source && key.environment == self.environment && self.names.contains(&key.name))
                .then_some(Read::Numbers)
        };

        source.each(Table::Events, &wanted, &|_, columns| {
            let (count, first) = &mut *found.lock();
            for time in columns
                .rows()
                .map(|row| row.event_time)
                .filter(|time| self.period.contains(time))
            {
                *count += 1;
                *first = Some(time.min(first.unwrap_or(time)));
            }
        })?;

        require_all_files(source)?;
        Ok(found.into_inner())
    }
}

pub(crate) fn require_all_files(source: &Source) -> Result<()> {
    let refuse = |text| {
        Err(format!(
            "cannot tell which events were loaded before, because {text}"
        ))
    };
    source
        .gaps()
        .into_iter()
        .next()
        .map_or(Ok(()), |gap| refuse(gap.text))
}

/// For each of these keyed ids, whether the files have it.
///
/// # Errors
/// A file cannot be read, so an id may have been missed.
pub fn known_ids(source: &Source, environment: &str, ids: &[u64]) -> Result<Vec<bool>> {
    Ok(contents(source, environment, ids)?
        .iter()
        .map(Option::is_some)
        .collect())
}

/// For each of these keyed ids that the files have, the fingerprint of its row. 0: it has none.
///
/// # Errors
/// A file cannot be read, so an id may have been missed.
pub fn contents(source: &Source, environment: &str, ids: &[u64]) -> Result<Vec<Option<u32>>> {
    let asked: IdSet = ids.iter().map(|id| id.cast_signed()).collect();
    let found = Mutex::new(IdMap::default());
    let wanted = |key: &Key| {
        (key.environment == environment && key.tag == EVENT_ID).then_some(Read::Numbers)
    };
    source.each(Table::Links, &wanted, &|_, columns| {
        let asked_rows = columns.rows().filter(|row| asked.contains(&row.event_id()));
        let fingerprints: Vec<(i64, u32)> = asked_rows
            .map(|row| (row.event_id(), row.fingerprint()))
            .collect();
        found.lock().extend(fingerprints);
    })?;
    require_all_files(source)?;
    let found = found.into_inner();
    Ok(ids
        .iter()
        .map(|id| found.get(&id.cast_signed()).copied())
        .collect())
}
