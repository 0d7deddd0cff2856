//! Groups a file's rows by unit without holding them in memory.
//!
//! Rows are sorted by unit to combine them, and then back into the order in which the units first appeared. That
//! order decides which batch an event is in, so changing it would make a repeated replay count events twice.

use std::collections::BTreeMap;

use featureops_terminal::failure::Failure;
use featureops_terminal::table_args::LISTED;
use prost::Message;
use prost_types::Timestamp;

use super::sorter::{Sorted, Sorter};

/// A well-formed row of the file.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(string, tag = "1")]
    pub key: String,
    /// Empty if the node assigns arms.
    #[prost(string, tag = "2")]
    pub arm: String,
    #[prost(message, optional, tag = "3")]
    pub time: Option<Timestamp>,
    /// By outcome; NaN if missing.
    #[prost(double, repeated, tag = "4")]
    pub values: Vec<f64>,
    /// Counted over all parts of the table.
    #[prost(uint64, tag = "5")]
    pub index: u64,
    /// The start of an error message about this row, such as `line 7: `.
    #[prost(string, tag = "6")]
    pub position: String,
}

/// The rows of one unit, combined.
#[derive(Clone, PartialEq, Message)]
pub struct Unit {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub arm: String,
    /// The time of its earliest row, which is its exposure.
    #[prost(message, optional, tag = "3")]
    pub time: Option<Timestamp>,
    #[prost(message, repeated, tag = "4")]
    pub totals: Vec<Total>,
    /// How many of [`Grouped::rows`] are this unit's.
    #[prost(uint64, tag = "5")]
    pub rows: u64,
    #[prost(string, tag = "6")]
    pub receipt: String,
}

/// One outcome of one unit.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Total {
    #[prost(uint64, tag = "1")]
    pub values: u64,
    #[prost(double, tag = "2")]
    pub sum: f64,
    /// Whether any value is not 0.
    #[prost(bool, tag = "3")]
    pub success: bool,
}

/// One outcome over all units that are kept.
#[derive(Debug, Clone, Copy, Default)]
pub struct Coverage {
    /// Units without a value.
    pub gaps: u64,
    /// Whether any value is neither 0 nor 1.
    pub has_amounts: bool,
}

#[derive(Debug, Default)]
pub struct Counts {
    pub outcomes: Vec<Coverage>,
    /// Units left out because they have no value at all.
    pub left_out: u64,
    /// Rows left out because an earlier row has their unit in another arm.
    pub conflicts: usize,
    /// The errors of the first such rows, by row.
    pub errors: BTreeMap<u64, String>,
    /// The first and last time that will be sent, in Unix seconds.
    pub times: Option<(i64, i64)>,
}

impl Counts {
    fn add_time(&mut self, time: Option<Timestamp>) {
        if let Some(Timestamp { seconds, .. }) = time {
            let (first, last) = self.times.unwrap_or((seconds, seconds));
            self.times = Some((first.min(seconds), last.max(seconds)));
        }
    }

    fn add_conflict(&mut self, row: &Record) {
        self.conflicts += 1;
        let error = format!(
            "{}user {} is in another variant than before",
            row.position, row.key
        );
        self.errors.insert(row.index, error);
        if self.errors.len() > LISTED {
            self.errors.pop_last();
        }
    }

    fn add_row(&mut self, unit: &mut Unit, row: &Record) {
        unit.totals.resize(row.values.len(), Total::default());
        self.outcomes.resize(row.values.len(), Coverage::default());
        for ((value, total), outcome) in row
            .values
            .iter()
            .zip(&mut unit.totals)
            .zip(&mut self.outcomes)
        {
            if !value.is_nan() {
                total.values += 1;
                total.sum += value;
                total.success |= *value != 0.0;
                outcome.has_amounts |= *value != 0.0 && *value != 1.0;
            }
        }

        unit.time = unit
            .time
            .into_iter()
            .chain(row.time)
            .min_by_key(|time| (time.seconds, time.nanos));
    }
}

/// The units in the order of the file.
pub struct Grouped {
    pub units: Sorted<Unit>,
    /// The time and values of each row that has a value, unit by unit.
    pub rows: Sorted<Record>,
}

/// Combines records that are sorted by key. Units without any value are left out unless `keep_empty` is set.
pub fn group(mut records: Sorted<Record>, keep_empty: bool) -> Result<(Grouped, Counts), Failure> {
    let mut units = Sorter::new();
    let mut rows = Sorter::new();
    let mut counts = Counts::default();
    let mut next = records.next().transpose()?;
    while let Some(first) = &next {
        let order = first.index.to_be_bytes();
        let mut unit = Unit {
            key: first.key.clone(),
            arm: first.arm.clone(),
            ..Unit::default()
        };

        while let Some(row) = next.take_if(|row| row.key == unit.key) {
            next = records.next().transpose()?;
            if row.arm != unit.arm {
                counts.add_conflict(&row);
                continue;
            }

            counts.add_row(&mut unit, &row);
            if row.values.iter().any(|value| !value.is_nan()) {
                counts.add_time(row.time);
                unit.rows += 1;
                rows.push(
                    &order,
                    &Record {
                        time: row.time,
                        values: row.values,
                        ..Record::default()
                    },
                )?;
            }
        }

        if unit.rows == 0 && !keep_empty {
            counts.left_out += 1;
            continue;
        }

        counts.add_time(unit.time);
        for (outcome, total) in counts.outcomes.iter_mut().zip(&unit.totals) {
            outcome.gaps += u64::from(total.values == 0);
        }
        units.push(&order, &unit)?;
    }

    Ok((
        Grouped {
            units: units.finish()?,
            rows: rows.finish()?,
        },
        counts,
    ))
}
