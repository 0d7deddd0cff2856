//! `outcome send` and `exposure send`: events from a file or standard input, each counted once.
//!
//! ```text
//! table rows -> spool -> batches of 1,000 -> sender (bounded window, same sequence on every retry)
//! ```
//!
//! A batch is named by (producer, sequence), and the server counts a name once. So that repeating the whole command after
//! a failure counts nothing twice, both follow from the content: the producer is a hash of what is sent, the sequence the
//! batch's place in it. The consequence is said in the help: the same input gives the same events. A file that grew is another
//! file; send only the new lines, or name the producer.

pub mod batch;
mod date_order;
pub mod events;
pub mod exposure_load;
mod layout;
mod links;
pub mod load;
mod loaded_experiment;
mod period;
mod property;
mod repeats;
mod replace;
mod rows;
pub mod sender;
mod spool;
#[cfg(test)]
mod tests;
pub(crate) mod versions;

use std::path::PathBuf;

use batch::{Batch, Facts};
use clap::{Args, Subcommand, ValueEnum};
use featureops_datafile::{self as datafile, Row, Table};
use featureops_terminal::failure::Failure;
use featureops_terminal::page;
use featureops_terminal::session::Session;
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use prost::Message;
use rows::{Columns, EXPOSURE_COLUMNS, OUTCOME_COLUMNS};
use sender::Summary;
use spool::Spool;

#[derive(Debug, Subcommand)]
pub enum OutcomeCommand {
    /// Send metric events from a data file.
    Send(SendOutcomes),
}

#[derive(Debug, Subcommand)]
pub enum ExposureCommand {
    /// Send exposures from a data file.
    Send(SendExposures),
}

const EXACTLY_ONCE: &str = "Exactly once:
  Batches are deduplicated by producer name for 96 hours, so it is safe to repeat the command. The default name is a
  hash of the content. To count the same content again, or to send the new part of a file that grew, choose
  a new name: --producer shop-2025-03-01.";

#[derive(Debug, Args)]
#[command(after_help = format!("Columns: unit, metric, value (default 1), event_time or eventTime (RFC 3339, unix seconds or \
 milliseconds),\nreceipt, id (an event with the metric and id of a recent one counts once), attribute.NAME.\nJSONL: one object per line with the same names; attributes \
 may be an object.\n\n{EXACTLY_ONCE}"))]
pub struct SendOutcomes {
    #[command(flatten)]
    source: SourceArgs,
    /// Metric for rows that do not name one.
    #[arg(long)]
    metric: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = format!("Columns: unit, variant, experiment, event_time (RFC 3339, unix seconds or milliseconds), \
 receipt,\nforced, attribute.NAME. JSONL: one object per line with the same names; attributes may be \
 an object.\n\n{EXACTLY_ONCE}"))]
pub struct SendExposures {
    #[command(flatten)]
    source: SourceArgs,
    /// Experiment for rows that do not name one.
    #[arg(long)]
    experiment: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Csv,
    Jsonl,
}

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, a folder of parts, or `-` for standard input.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    /// Format of a text file [default: detected].
    #[arg(long, value_enum)]
    format: Option<Format>,
    #[command(flatten)]
    table: TableArgs,
    /// Producer name used to deduplicate batches [default: a hash of the content].
    #[arg(long)]
    producer: Option<String>,
    /// Skip malformed rows and send the rest.
    #[arg(long)]
    skip_malformed: bool,
    /// Check the file and send nothing.
    #[arg(long)]
    dry_run: bool,
}

#[inline(never)]
pub fn run_outcome(session: &Session, command: OutcomeCommand) -> crate::Running<'_> {
    let OutcomeCommand::Send(args) = command;
    Box::pin(async move {
        let spool = read(session, &args.source, OUTCOME_COLUMNS, |columns, row| {
            columns.outcome(row, args.metric.as_deref())
        })?;
        send(session, &args.source, spool, Facts::Outcomes).await
    })
}

#[inline(never)]
pub fn run_exposure(session: &Session, command: ExposureCommand) -> crate::Running<'_> {
    let ExposureCommand::Send(args) = command;
    Box::pin(async move {
        let spool = read(session, &args.source, EXPOSURE_COLUMNS, |columns, row| {
            columns.exposure(row, args.experiment.as_deref())
        })?;
        send(session, &args.source, spool, Facts::Exposures).await
    })
}

/// Reads everything before anything is sent: an error in line 90,000 should not leave 89,999 lines counted.
fn read<T: Message>(
    session: &Session,
    args: &SourceArgs,
    known: &[&'static str],
    event: impl Fn(&Columns, Row<'_>) -> Result<T, String>,
) -> Result<Spool, Failure> {
    let invalid = in_file(&args.file);
    let options = datafile::Options {
        format: args.format.map(|format| match format {
            Format::Csv => datafile::Format::Csv,
            Format::Jsonl => datafile::Format::Json,
        }),
        expected: known.iter().map(ToString::to_string).collect(),
        ..args.table.options()
    };

    let mut table = Table::open(&args.file, &options).map_err(invalid)?;
    let mut columns = Columns::default();
    let mut spool = Spool::new(&session.parent());
    let report = RowReport::read(&mut table, &args.file, |row| {
        columns.update(row.table(), known).map_err(invalid)?;
        match event(&columns, row) {
            Ok(event) => spool
                .push(row.line(), &event)
                .map(Ok)
                .map_err(spool_failure),
            Err(message) => Ok(Err(message)),
        }
    })?;

    report.check(&args.file, args.skip_malformed)?;
    if spool.events == 0 {
        return Err(invalid("no rows to send".to_owned()));
    }
    Ok(spool)
}

pub fn spool_failure(error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!(
        "cannot keep the events in a temporary file: {error}"
    ))
    .note("set TMPDIR to a writable folder with free space")
}

/// Faults and refusals listed by line; the rest is counted.
pub const MAX_SHOWN: usize = 10;

async fn send<T: Message + Default>(
    session: &Session,
    args: &SourceArgs,
    spool: Spool,
    wrap: fn(Vec<T>) -> Facts,
) -> Result<(), Failure> {
    let count = spool.events;
    let kind = wrap(Vec::new()).word();
    if args.dry_run {
        return session.show_value(&serde_json::json!({ "events": count, "sent": 0 }), |page| {
            page.line(
                page::Tone::Good,
                format!("would send {count} events; nothing was sent"),
            );
        });
    }

    // A producer chosen by name still must not mix exposures and outcomes under one sequence.
    let producer = match &args.producer {
        Some(name) => format!("{name}:{kind}"),
        None => format!("content-{:032x}:{kind}", spool.digest()),
    };

    let batches = spool
        .into_chunks()
        .map_err(spool_failure)?
        .enumerate()
        .map(|(index, chunk)| {
            let (lines, events) = chunk.map_err(spool_failure)?;
            Ok(Batch::new(
                &session.parent(),
                &producer,
                index,
                wrap(events),
                lines,
            ))
        });

    let mut summary = Summary::default();
    sender::send(session, batches, count as u64, &mut summary).await?;
    session.show_value(&summary.json(), |page| summary.describe(page))?;

    // Outcomes keep arriving after a trip or a stop. They are reported, but the sender has nothing to correct.
    let after_the_end = summary
        .verdicts
        .get("NOT_RUNNING")
        .filter(|_| kind == "outcomes");

    if summary.refused() > after_the_end.copied().unwrap_or(0) {
        return Err(Failure::refused(format!(
            "{} of {count} events were not counted",
            summary.refused()
        )));
    }

    Ok(())
}
