//! `unit erase|hash`.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use featureops_api::rpc::history_service_client::HistoryServiceClient;
use featureops_datafile::{Options, Table};
use featureops_proto::v1;
use serde_json::json;

use super::failure::Failure;
use super::page::Tone;
use super::render::count_text;
use super::session::{Session, WriteArgs, print, verb};
use super::settings::Output;
use super::table_args::{TableArgs, in_file};
use featureops_api::rpc::ledger_service_client::LedgerServiceClient;

#[derive(Debug, Subcommand)]
pub enum UnitCommand {
    /// Erase a unit from experiments, samples, segment lists and the event history. Requires a human caller.
    #[command(
        after_help = "Deletes the unit's exposures, metric values and pending events, and removes its contribution to experiment results. The audit log records the erasure but not the key. A new exposure enrolls the unit again, so stop sending its events first.

Examples:
  featureops unit erase --key user-17 --dry-run
  featureops unit erase --key user-17 --all-environments"
    )]
    Erase {
        /// The unit's targeting key.
        #[arg(long)]
        key: String,
        /// The key is a value of this attribute, which an experiment is randomized by.
        #[arg(long)]
        attribute: Option<String>,
        /// Erase it in every environment.
        #[arg(long)]
        all_environments: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Print the hashes that stand for user ids in the history and the export, as CSV, to join them to your tables.
    Hash {
        /// User ids.
        #[arg(required_unless_present = "file", conflicts_with = "file")]
        keys: Vec<String>,
        /// A table with the ids.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// The table's column with the ids.
        #[arg(long, default_value = "user_id")]
        column: String,
        /// The ids are values of this attribute, which an experiment is randomized by.
        #[arg(long)]
        attribute: Option<String>,
        #[command(flatten)]
        table: TableArgs,
    },
}

pub async fn run(session: &Session, command: UnitCommand) -> Result<(), Failure> {
    match command {
        UnitCommand::Erase { key, attribute, all_environments, write } => {
            erase(session, key, attribute.unwrap_or_default(), all_environments, write).await
        }
        UnitCommand::Hash { keys, file, column, attribute, table } => {
            let keys = file.map_or(Ok(keys), |path| read_keys(&path, &column, &table))?;
            hash(session, &keys, &attribute.unwrap_or_default()).await
        }
    }
}

fn read_keys(path: &Path, column: &str, args: &TableArgs) -> Result<Vec<String>, Failure> {
    let options = Options { expected: vec![column.to_owned()], ..args.options() };
    let mut table = Table::open(path, &options).map_err(in_file(path))?;
    let (column, mut keys) = (table.column(column).map_err(in_file(path))?, Vec::new());
    while let Some(row) = table.next_row().map_err(in_file(path))? {
        keys.push(row.text(column).ok_or_else(|| in_file(path)(row.error("has no id")))?.to_owned());
    }
    Ok(keys)
}

async fn hash(session: &Session, keys: &[String], attribute: &str) -> Result<(), Failure> {
    let mut hashes = Vec::with_capacity(keys.len());
    for units in keys.chunks(2_000) {
        let request = v1::HashUnitsRequest { units: units.to_vec(), attribute: attribute.to_owned() };
        let call =
            |channel, request| async move { HistoryServiceClient::new(channel).hash_units(request).await };
        hashes.extend(session.client.read(request, call).await?.hashes.iter().map(i64::to_string));
    }
    let pairs = keys.iter().zip(&hashes);
    if session.settings.output != Output::Table {
        let units: Vec<_> = pairs.map(|(key, hash)| json!({ "userId": key, "userHash": hash })).collect();
        return session.show_value(&json!({ "units": units }), |_| {});
    }
    // The ids stay as given, because they are the join key.
    let mut text = String::from("user_id,user_hash\n");
    text.extend(pairs.map(|(key, hash)| format!("\"{}\",{hash}\n", key.replace('"', "\"\""))));
    print(&text)
}

async fn erase(
    session: &Session,
    key: String,
    attribute: String,
    all_environments: bool,
    write: WriteArgs,
) -> Result<(), Failure> {
    let id = write.id()?;
    let request = v1::EraseUnitRequest {
        parent: if all_environments { "environments/-".to_owned() } else { session.parent() },
        unit: key,
        attribute,
        request_id: id.clone(),
        validate_only: write.dry_run,
    };
    let erased = session
        .client
        .write(&id, request, |channel, request| async move {
            LedgerServiceClient::new(channel).erase_unit(request).await
        })
        .await?;
    session.show(&erased, |page| {
        let verb = verb(write.dry_run, "erased", "would erase");
        if erased.experiments + erased.waiting + erased.segments == 0 {
            page.line(
                Tone::Warn,
                if erased.history {
                    "no live experiment or segment has this unit; check that the key matches what your services send"
                } else {
                    "no data found for this unit; check that the key matches what your services send"
                },
            );
        } else {
            page.line(Tone::Good, format!("{verb} the unit, at position {}", erased.position));
        }
        let some = |count: u32| if count == 0 { "none".to_owned() } else { count_text(u64::from(count)) };
        page.facts([
            ("experiments", some(erased.experiments)),
            ("enrollments", some(erased.stays)),
            ("sums", some(erased.sums)),
            ("recent markers", some(erased.marks)),
            ("sampled", some(erased.sampled)),
            ("pending events", some(erased.waiting)),
            ("segments", some(erased.segments)),
            ("event history", if erased.history { "hidden from queries at once, then removed from the files" } else { "" }.to_owned()),
        ]);
        page.heading("Not erased");
        for stays in &erased.stays_until {
            page.line(Tone::Plain, format!("- {stays}"));
        }
    })
}
