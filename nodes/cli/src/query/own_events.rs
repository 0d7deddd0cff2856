//! Reads the table of `--events`.

use std::path::Path;

use featureops_datafile::Table;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::progress;
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use featureops_tools::facts::events::{EventColumns, GUEST};
use prost::Message;

pub const MAX_ROWS: usize = 5_000_000;
const BATCH_BYTES: usize = 256 << 10;

/// The rows as encoded requests, which take a fraction of the memory of decoded ones.
pub fn read(
    path: &Path,
    args: &TableArgs,
    default_name: Option<&str>,
    mut columns: EventColumns,
    skip_guests: bool,
) -> Result<Vec<Vec<u8>>, Failure> {
    let invalid = in_file(path);
    let mut batches = vec![Vec::new()];
    let mut rows = 0;
    let mut table = Table::open(path, &columns.options(args.options())).map_err(invalid)?;
    let named = |mut event: v1::Outcome| {
        if event.metric.is_empty() {
            let fix = "has no event name; add the column event, or ask for one --metric";
            default_name.ok_or(fix)?.clone_into(&mut event.metric);
        }

        Ok(event)
    };

    let report = RowReport::read(&mut table, path, |row| {
        columns.update(row.table()).map_err(invalid)?;
        if columns.unit_column(row).is_none() {
            return Ok(skip_guests.then_some(()).ok_or_else(|| GUEST.to_owned()));
        }
        rows += 1;
        if rows > MAX_ROWS {
            return Err(invalid(
                "has more than 5,000,000 rows; sum them by user first, or use --sql".to_owned(),
            ));
        }

        columns.watch_versions(row);
        Ok(columns
            .event(row)
            .and_then(named)
            .map(|event| append(&mut batches, event)))
    })?;

    require_wellformed(path, report)?;
    if rows == 0 {
        return Err(invalid("has no rows".to_owned()));
    }
    warn_of_versions(&columns, &table);
    Ok(batches)
}

pub fn warn_of_versions(columns: &EventColumns, table: &Table) {
    for warning in columns.version_warnings(table) {
        progress(&format!("warning: {warning}"));
    }
}

/// A batch that [`read`] encoded.
pub fn decode(batch: Vec<u8>) -> v1::QueryExperimentRequest {
    v1::QueryExperimentRequest::decode(bytes::Bytes::from(batch)).unwrap_or_default()
}

pub fn append(batches: &mut Vec<Vec<u8>>, event: v1::Outcome) {
    // Concatenated messages decode as one, with their lists joined.
    let encoded = v1::QueryExperimentRequest {
        events: vec![event],
        ..v1::QueryExperimentRequest::default()
    }
    .encode_to_vec();
    match batches.last_mut().filter(|batch| batch.len() < BATCH_BYTES) {
        Some(batch) => batch.extend(encoded),
        None => batches.push(encoded),
    }
}

pub fn require_wellformed(path: &Path, report: RowReport) -> Result<(), Failure> {
    if report.malformed == 0 {
        return Ok(());
    }
    let mut failure = in_file(path)(format!(
        "{} of {} rows are malformed",
        report.malformed, report.rows
    ));
    failure.notes = report.errors;
    Err(failure)
}
