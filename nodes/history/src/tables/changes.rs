//! Finds the rows that a replacing load adds, removes or changes, as far as metrics can tell.

use std::collections::HashMap;
use std::ops::Range;

use featureops_evaluation::events::{EventReader, Reading};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::format::{Columns, Key, Read, Row, Table};
use crate::loads::require_all_files;
use crate::replaced::{Rows, load_of_tag};
use crate::source::Source;
use crate::{Result, json};

/// Of a larger load, a sample of users is compared.
const COMPARED_ROWS: u64 = 20_000;

#[derive(Debug, Default)]
pub struct Changes {
    /// The rows that were compared.
    pub rows: usize,
    /// The own times of those that differ.
    pub times_ms: Vec<i64>,
}

/// A load that has sent its rows, and is not committed yet.
pub struct Comparison<'a> {
    pub rows: Rows<'a>,
    pub load: u32,
    pub sent_rows: u64,
    pub period: Range<i64>,
    pub readers: &'a [EventReader],
}

impl Comparison<'_> {
    /// A hash of what a row adds to each metric. 0 if it adds nothing.
    fn fingerprint(&self, names: &[String], columns: &Columns, index: usize) -> u64 {
        let mut values = vec![None; names.len()];
        json::pick(columns.json_at(index), names, &mut values);
        let property = |wanted: &str| {
            values
                .get(names.iter().position(|name| name == wanted)?)?
                .as_ref()
        };

        let value = columns
            .values
            .get(index)
            .copied()
            .filter(|value| !value.is_nan());

        let hash = |(seed, reader): (u64, &EventReader)| match reader.read(value, &property) {
            Reading::Value(amount) => xxh3_64_with_seed(&amount.to_le_bytes(), seed),
            _ => 0,
        };

        (0..).zip(self.readers).map(hash).fold(0, u64::wrapping_add)
    }

    /// # Errors
    /// A file cannot be read.
    pub fn run(&self, source: &Source) -> Result<Changes> {
        let names: Vec<String> = self
            .readers
            .iter()
            .flat_map(EventReader::names)
            .map(str::to_owned)
            .collect();

        let read = if names.is_empty() {
            Read::Numbers
        } else {
            Read::WithJson
        };

        let last_hash = u64::MAX / (self.sent_rows / COMPARED_ROWS + 1);
        let is_compared = |row: &Row| {
            row.user.cast_unsigned() <= last_hash && self.period.contains(&row.event_time)
        };

        // By user and time, the new rows' fingerprints less the earlier ones'.
        let balances = Mutex::new(HashMap::<(i64, i64), u64>::new());
        let add = |columns: &Columns, combine: fn(u64, u64) -> u64| {
            let mut balances = balances.lock();
            for (index, row) in columns
                .rows()
                .enumerate()
                .filter(|(_, row)| is_compared(row))
            {
                let key = (row.user, row.event_time / 1_000);
                if balances.len() < 4 * COMPARED_ROWS as usize || balances.contains_key(&key) {
                    let balance = balances.entry(key).or_default();
                    *balance = combine(*balance, self.fingerprint(&names, columns, index));
                }
            }
        };

        let is_new = |key: &Key| {
            (self.rows.has(key) && load_of_tag(&key.tag) == Some(self.load)).then_some(read)
        };
        source.each_file(Table::Events, &|file| {
            file.each(&is_new, &mut |_, columns| add(columns, u64::wrapping_add))
        })?;
        let is_loaded =
            |key: &Key| (self.rows.has(key) && load_of_tag(&key.tag).is_some()).then_some(read);
        source.each(Table::Events, &is_loaded, &|_, columns| {
            add(columns, u64::wrapping_sub)
        })?;
        require_all_files(source)?;

        let balances = balances.into_inner();
        let changed = balances.iter().filter(|(_, balance)| **balance != 0);
        let times_ms: Vec<i64> = changed.map(|((_, second), _)| second * 1_000).collect();

        Ok(Changes {
            rows: balances.len(),
            times_ms,
        })
    }
}
