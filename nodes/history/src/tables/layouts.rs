//! Records which periods loads have covered, and with which columns.

use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::unix_ms;
use featureops_proto::v1::{AddedRows, LoadedEvent, TableLayout, TablePeriod};
use prost::Message as _;

/// For one layout, and for all of an event.
pub const MAX_LAYOUT_BYTES: usize = 32 << 10;
const MAX_BYTES: usize = 96 << 10;
const MAX_COVERED_PERIODS: usize = 1_000;
/// A column or a period is taken to be missing, and not just empty, if it should have had so many values.
const EXPECTED_VALUES: u64 = 10;
/// A table may have no rows for a night.
const QUIET_MS: i64 = 16 * HOUR_MS;

/// Whether the table had a property, or the column that holds it.
#[must_use]
pub fn has_property(layout: &TableLayout, name: &str) -> bool {
    let holds = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    layout
        .properties
        .iter()
        .any(|property| holds(property, name) || holds(name, property))
}

/// Adds the columns that a JSON writer has probably left out only because none of these rows has a value.
#[must_use]
pub fn with_empty_columns(
    mut layout: TableLayout,
    rows: u64,
    earlier: &[TablePeriod],
) -> TableLayout {
    let latest = earlier
        .last()
        .and_then(|period| period.layout.as_ref())
        .filter(|_| layout.omits_nulls);
    for (name, rows_per_value) in latest.into_iter().flat_map(|latest| &latest.rows_per_value) {
        if rows < rows_per_value.saturating_mul(EXPECTED_VALUES)
            && !layout.properties.contains(name)
        {
            layout.properties.push(name.clone());
            layout.rows_per_value.insert(name.clone(), *rows_per_value);
        }
    }
    layout.properties.sort();
    layout
}

/// Joins neighbors with the same columns. Beyond the size limit, the oldest keep only the columns that they share.
fn compact(periods: &mut Vec<TablePeriod>) {
    let extend = |kept: &mut TablePeriod, other: &TablePeriod| {
        kept.start_ms = kept.start_ms.min(other.start_ms);
        kept.end_ms = kept.end_ms.max(other.end_ms);
    };

    let columns = |period: &TablePeriod| {
        period.layout.clone().map(|layout| TableLayout {
            rows_per_value: Default::default(),
            ..layout
        })
    };

    periods.dedup_by(|next, kept| {
        let is_same = columns(next) == columns(kept);
        if is_same {
            extend(kept, next);
            kept.layout = next.layout.take();
        }

        is_same
    });

    while periods.iter().map(TablePeriod::encoded_len).sum::<usize>() > MAX_BYTES
        && let [oldest, next, ..] = periods.as_mut_slice()
    {
        extend(next, oldest);
        if let (Some(oldest), Some(next)) = (&oldest.layout, &mut next.layout) {
            next.properties
                .retain(|name| oldest.properties.contains(name));
        }

        periods.remove(0);
    }
}

/// Gives a period the layout of the load that has replaced its rows, which has none if it was empty.
pub fn replace(layouts: &mut Vec<TablePeriod>, new: TablePeriod) {
    let TablePeriod {
        start_ms, end_ms, ..
    } = new;
    let before = layouts.iter().map(|period| TablePeriod {
        end_ms: period.end_ms.min(start_ms),
        ..period.clone()
    });
    let after = layouts.iter().map(|period| TablePeriod {
        start_ms: period.start_ms.max(end_ms),
        ..period.clone()
    });
    let all = before.chain([new]).chain(after);
    *layouts = all
        .filter(|period| period.start_ms < period.end_ms && period.layout.is_some())
        .collect();
    compact(layouts);
}

/// For how long a table with so many rows could have had none by chance.
fn quiet_ms(table: &TablePeriod, rows: u64) -> i64 {
    let ms_per_row =
        table.end_ms.saturating_sub(table.start_ms).max(DAY_MS) as f64 / rows.max(1) as f64;

    ((ms_per_row * EXPECTED_VALUES as f64) as i64).max(QUIET_MS)
}

/// Moves the time before which loads say nothing back to where this load may begin.
fn extend_earliest(record: &mut LoadedEvent, added: &AddedRows) {
    let inferred_ms = added
        .table
        .as_ref()
        .map(|table| table.start_ms.saturating_sub(quiet_ms(table, added.rows)));
    let Some(earliest_ms) = added.start_time.as_ref().map(unix_ms).or(inferred_ms) else {
        return;
    };

    let is_first_load = record.covered.is_empty() && record.complete_ms == 0;
    if is_first_load || earliest_ms < record.earliest_ms {
        record.earliest_ms = earliest_ms;
    }
}

/// The period that a load of new rows has covered. It reaches to its neighbors, unless rows must have been between them.
fn covered_period(record: &LoadedEvent, added: &AddedRows, complete_ms: i64) -> TablePeriod {
    let declared_ms = added.start_time.as_ref().map(unix_ms);
    let known_ms = record.covered.last().map_or(0, |period| period.end_ms);
    let Some(table) = &added.table else {
        return TablePeriod {
            start_ms: declared_ms.unwrap_or(known_ms),
            end_ms: complete_ms,
            layout: None,
        };
    };

    let quiet_ms = quiet_ms(table, added.rows);
    let is_near =
        |from_ms: i64, until_ms: i64| (0..=quiet_ms).contains(&until_ms.saturating_sub(from_ms));
    let first_ms = declared_ms.unwrap_or(table.start_ms);
    let start_ms = if declared_ms.is_some_and(|ms| ms > record.complete_ms) {
        first_ms
    } else if first_ms.abs_diff(record.complete_ms) <= quiet_ms.unsigned_abs() {
        // The table begins where the last load said that it was complete.
        first_ms.min(known_ms)
    } else {
        record
            .covered
            .iter()
            .map(|period| period.end_ms)
            .find(|end_ms| is_near(*end_ms, first_ms))
            .unwrap_or(first_ms)
    };

    let later = record
        .covered
        .iter()
        .map(|period| period.start_ms)
        .chain([complete_ms]);

    let end_ms = later
        .filter(|time_ms| is_near(table.end_ms, *time_ms))
        .max()
        .unwrap_or(table.end_ms);

    TablePeriod {
        start_ms,
        end_ms,
        layout: None,
    }
}

/// Records a load that only added rows, before `record.complete_ms` moves on. `None`: the events also arrive live.
pub fn add(record: &mut LoadedEvent, added: &AddedRows, complete_ms: Option<i64>) {
    if let Some(mut table) = added.table.clone() {
        table.layout = table
            .layout
            .map(|layout| with_empty_columns(layout, added.rows, &record.layouts));
        record.layouts.push(table);
        compact(&mut record.layouts);
    }

    let Some(complete_ms) = complete_ms else {
        return record.covered.clear();
    };

    extend_earliest(record, added);

    // Earlier loads that recorded nothing here, such as those of an earlier release, said only how far they reach.
    if record.covered.is_empty() && record.complete_ms != 0 {
        record.covered.push(TablePeriod {
            start_ms: 0,
            end_ms: record.complete_ms,
            layout: None,
        });
    }

    record
        .covered
        .push(covered_period(record, added, complete_ms));
    record.covered.sort_by_key(|period| period.start_ms);
    record.covered.dedup_by(|next, kept| {
        let touches = next.start_ms <= kept.end_ms;
        if touches {
            kept.end_ms = kept.end_ms.max(next.end_ms);
        }
        touches
    });

    record
        .covered
        .drain(..record.covered.len().saturating_sub(MAX_COVERED_PERIODS));
}
