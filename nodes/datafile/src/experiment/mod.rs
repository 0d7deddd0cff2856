//! Reduces a table to the per-arm and per-segment sums that an analysis needs, in one pass.

mod count;
mod tally;
#[cfg(test)]
mod tests;
mod units;

use std::path::Path;

use featureops_analysis::InputError;
use featureops_analysis::input::{Layout, Read};
use featureops_analysis::metrics::Kind;
use tally::Tally;

use crate::options::same_name;
use crate::reading::shown;
use crate::{Options, Table};

/// Reads an experiment's rows.
///
/// # Errors
/// Names the file, line and column that could not be read.
pub fn read_file(path: &Path, layout: &Layout, options: &Options) -> Result<Read, InputError> {
    read_file_with(path, layout, options, &mut |_| {})
}

/// Like [`read_file`], and shows each batch to `inspect`, because a pipe can be read only once.
///
/// # Errors
/// As [`read_file`].
pub fn read_file_with(
    path: &Path,
    layout: &Layout,
    options: &Options,
    inspect: &mut dyn FnMut(&Table),
) -> Result<Read, InputError> {
    read(path, layout, options, inspect).map_err(|message| {
        let is_json = path
            .extension()
            .is_some_and(|extension| extension == "json");
        let hint = if is_json {
            "; for summary statistics, use --stats FILE"
        } else {
            ""
        };
        InputError::new(format!("{}: {message}{hint}", shown(path)))
    })
}

fn read(
    path: &Path,
    layout: &Layout,
    options: &Options,
    inspect: &mut dyn FnMut(&Table),
) -> Result<Read, String> {
    let counted: Vec<String> = numeric_columns(layout)
        .filter_map(|(name, _)| counted_column(name))
        .map(str::to_owned)
        .collect();
    let labels = || {
        std::iter::once(&layout.arm)
            .chain(&layout.unit)
            .chain(&layout.segments)
            .chain(&counted)
    };

    let numeric = numeric_columns(layout).map(|(name, _)| name);
    let numeric: Vec<String> = numeric
        .filter(|name| counted_column(name).is_none())
        .filter(|name| !labels().any(|label| same_name(label, name)))
        .cloned()
        .collect();

    let mut expected: Vec<String> = labels().chain(&numeric).cloned().collect();
    expected.sort();
    expected.dedup();
    let mut table = Table::open(
        path,
        &Options {
            expected,
            only_expected: true,
            numeric,
            ..options.clone()
        },
    )?;

    let mut tally = Tally::new(layout, &table)?;
    loop {
        tally.add_batch(&table)?;
        inspect(&table);
        if !table.next_batch()? {
            return tally.close(&table);
        }
    }
}

/// `rows with order_id` stands for a column that is 1 in each row that has an `order_id`, and 0 in the others.
pub const ROWS_WITH: &str = "rows with ";

fn counted_column(name: &str) -> Option<&str> {
    name.strip_prefix(ROWS_WITH)
}

/// The covariates, then each metric's value and denominator; with whether only 0 and 1 are allowed.
fn numeric_columns(layout: &Layout) -> impl Iterator<Item = (&String, bool)> {
    let metrics = layout.metrics.iter().flat_map(|metric| {
        let denominator = if let Kind::Ratio(name) = &metric.kind {
            Some((name, false))
        } else {
            None
        };
        std::iter::once((&metric.column, metric.kind == Kind::Proportion)).chain(denominator)
    });
    layout
        .covariates
        .iter()
        .map(|name| (name, false))
        .chain(metrics)
}
