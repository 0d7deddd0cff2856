//! `localize`: the segments behind a change in a total.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use featureops_detection::localize::{Leaf, Segment, localize};
use featureops_plot::charts::bars;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Cell;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::in_file;
use featureops_text::format::digits;
use serde_json::json;

use super::{FileArgs, note_count, read_rows};
use crate::analyze::print_value;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops localize orders.csv --dimensions platform,country --actual orders --expected forecast")]
pub struct LocalizeArgs {
    /// A table with one row per combination of dimension values, or - for standard input.
    file: PathBuf,
    /// The columns that define segments. Rows with equal values in all of them are added up.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', required = true)]
    dimensions: Vec<String>,
    /// The observed count or amount.
    #[arg(long, value_name = "COLUMN")]
    actual: String,
    /// Its forecast, or the control variant's value scaled to the same traffic.
    #[arg(long, value_name = "COLUMN")]
    expected: String,
    #[command(flatten)]
    files: FileArgs,
}

/// A spreadsheet's sum row is not a leaf.
fn is_total(label: &str) -> bool {
    ["total", "subtotal", "grand total"]
        .iter()
        .any(|word| label.eq_ignore_ascii_case(word))
}

fn read(args: &LocalizeArgs) -> Result<Vec<Leaf>, String> {
    let names: Vec<&str> = args
        .dimensions
        .iter()
        .chain([&args.actual, &args.expected])
        .map(String::as_str)
        .collect();

    if let Some(name) = names
        .iter()
        .find(|name| names.iter().filter(|other| other == name).count() > 1)
    {
        return Err(format!(
            "column '{name}' is named twice in the options; use each column once"
        ));
    }

    let mut table = args.files.open(&args.file, &names)?;
    let dimensions = args
        .dimensions
        .iter()
        .map(|name| table.column(name))
        .collect::<Result<Vec<_>, _>>()?;

    let actual = table.column(&args.actual)?;
    let expected = table.column(&args.expected)?;
    let mut totals = BTreeMap::<Vec<String>, (f64, f64)>::new();
    let mut incomplete = 0;
    let mut vanished = 0;
    let mut unforeseen = 0;
    let mut has_both = false;
    read_rows(&mut table, |row| {
        let actual = row.number(actual)?;
        let expected = row.number(expected)?;
        if actual.is_some() || expected.is_some() {
            // A join leaves a cell empty where nothing happened, as in an outage, or nothing was expected, as in a new version.
            vanished += usize::from(actual.is_none());
            unforeseen += usize::from(expected.is_none());
            has_both |= actual.is_some() && expected.is_some();
            let total = totals
                .entry(
                    dimensions
                        .iter()
                        .map(|column| row.raw(*column).to_owned())
                        .collect(),
                )
                .or_default();

            total.0 += actual.unwrap_or(0.0);
            total.1 += expected.unwrap_or(0.0);
        } else {
            incomplete += 1;
        }

        Ok(())
    })?;

    let leaves = totals.len();
    totals.retain(|values, _| !values.iter().any(|value| is_total(value)));
    note_count("rows skipped as totals", leaves - totals.len());
    if totals.is_empty() || !has_both {
        return Err("has no row with both an actual and an expected value".to_owned());
    }
    note_count("rows without an actual value, which count as 0", vanished);
    note_count(
        "rows without an expected value, which count as 0",
        unforeseen,
    );
    note_count("rows skipped for a missing value", incomplete);
    Ok(totals
        .into_iter()
        .map(|(values, (actual, expected))| Leaf {
            values,
            actual,
            expected,
        })
        .collect())
}

fn conditions<'a>(
    segment: &'a Segment,
    dimensions: &'a [String],
) -> BTreeMap<&'a String, &'a String> {
    segment
        .conditions
        .iter()
        .filter_map(|(index, value)| Some((dimensions.get(*index)?, value)))
        .collect()
}

pub fn run(output: Option<Output>, args: &LocalizeArgs) -> Result<(), Failure> {
    let segments = localize(&read(args).map_err(in_file(&args.file))?);
    let label = |segment: &Segment| {
        conditions(segment, &args.dimensions)
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect::<Vec<_>>()
            .join(" and ")
    };

    args.files.plot("localize.svg", || {
        let rows: Vec<_> = segments
            .iter()
            .map(|segment| (label(segment), segment.actual - segment.expected))
            .collect();

        bars("Actual minus expected, by segment", &rows)
    })?;

    let found = segments.iter().map(|segment| {
        json!({"where": conditions(segment, &args.dimensions), "actual": segment.actual, "expected": segment.expected, "leaves": segment.leaves})
    });
    print_value(
        output,
        &json!({"segments": found.collect::<Vec<_>>()}),
        |page| {
            page.list(segments.iter(), "No segment stands out.", |segment| {
                [
                    ("SEGMENT", Cell::new(label(segment))),
                    ("ACTUAL", Cell::number(digits(segment.actual, 4))),
                    ("EXPECTED", Cell::number(digits(segment.expected, 4))),
                    ("LEAVES", Cell::number(segment.leaves.to_string())),
                ]
            });
        },
    )
}
