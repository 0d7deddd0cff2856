//! Finds which events of a load the history has already.
//!
//! An event's id is a row of the links table, from the id to the event's user. So a search reads no event files, and an
//! erasure or the retention removes the id together with its event.

use parking_lot::Mutex;

use crate::Result;
use crate::entries::EVENT_ID;
use crate::format::{Key, Read, Table};
use crate::ids::IdSet;
use crate::source::Source;

/// For each of these keyed ids, whether the files have it.
///
/// # Errors
/// A file cannot be read, so an id may have been missed.
pub fn known_ids(source: &Source, environment: &str, ids: &[u64]) -> Result<Vec<bool>> {
    let asked: IdSet = ids.iter().map(|id| id.cast_signed()).collect();
    let found = Mutex::new(IdSet::default());
    let wanted = |key: &Key| (key.environment == environment && key.tag == EVENT_ID).then_some(Read::Numbers);
    source.each(Table::Links, &wanted, &|_, columns| {
        let own: Vec<i64> = columns.rows().map(|row| row.other).filter(|id| asked.contains(id)).collect();
        found.lock().extend(own);
    })?;
    if let Some(gap) = source.gaps().first() {
        return Err(format!("cannot tell which events were loaded before, because {}", gap.text));
    }
    let found = found.into_inner();
    Ok(ids.iter().map(|id| found.contains(&id.cast_signed())).collect())
}
