//! `memory import`: reads past results from a table.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use featureops_api::rpc::memory_service_client::MemoryServiceClient;
use featureops_datafile::{Options, Row, Table};
use featureops_memory::entry::is_usable;
use featureops_memory::variations::flag_key;
use featureops_proto::v1::{ImportMemoryRequest, MemoryEffect, MemoryEntry, MemoryImport};
use featureops_state::store::Resource as _;
use prost::Message as _;

use crate::constraints::parse_value;
use crate::failure::Failure;
use crate::page::Tone;
use crate::session::{Session, WriteArgs, progress, verb};
use crate::table_args::{RowReport, TableArgs, in_file};

const EFFECT: &[&str] = &["effect", "lift"];
const ERROR: &[&str] = &["se", "standard_error"];

#[derive(Debug, Args)]
#[command(after_help = "Each row is one variant against control on one metric.
Required columns: effect (the relative lift; 0.05 is +5%) and se (its standard error).
Optional columns: experiment, description, metric, variant, pattern, flag, tags, date, lower_is_better, value, control_value.
An experiment's first metric is its primary one.")]
pub struct ImportArgs {
    /// A table of results; `-` reads standard input.
    file: PathBuf,
    /// The import's name. Importing under the same name replaces it [default: from the file name].
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// These are other organizations' results: compare with them, but do not learn from them.
    #[arg(long)]
    benchmark: bool,
    /// Import the valid rows and list the others.
    #[arg(long)]
    skip_malformed: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    table: TableArgs,
}

fn find(table: &Table, names: &[&str]) -> Option<usize> {
    names.iter().find_map(|name| table.find(name))
}

/// The row's experiment without effects, and its effect.
fn parse(row: Row<'_>) -> Result<(MemoryEntry, MemoryEffect), String> {
    // A column that the table lacks reads as missing.
    let column = |names: &[&str]| find(row.table(), names).unwrap_or(usize::MAX);
    let text = |names: &[&str]| row.text(column(names)).unwrap_or_default().to_owned();
    let effect = MemoryEffect {
        metric: text(&["metric"]),
        variant: text(&["variant", "arm"]),
        pattern: text(&["pattern", "change_type", "category"]),
        lift: row.number(column(EFFECT))?.ok_or("the effect is missing")?,
        standard_error: row.number(column(ERROR))?.ok_or("the standard error is missing")?,
        lower_is_better: row.boolean(column(&["lower_is_better"]))?.unwrap_or(false),
        value: row.text(column(&["value"])).map(parse_value),
        ..MemoryEffect::default()
    };
    if !is_usable(&effect) {
        return Err(
            "the effect must be a relative lift above -1 (0.05 is +5%), and its standard error positive"
                .to_owned(),
        );
    }
    let descriptions =
        ["title", "description", "hypothesis"].into_iter().filter_map(|name| row.text(column(&[name])));
    let entry = MemoryEntry {
        id: text(&["experiment", "experiment_id", "id", "name"]),
        flag: text(&["flag"]),
        description: descriptions.collect::<Vec<_>>().join("; "),
        tags: text(&["tags"])
            .split([',', ';', '|'])
            .map(str::trim)
            .filter(|tag| !tag.is_empty())
            .map(str::to_owned)
            .collect(),
        end_time: row.time(column(&["date", "end_time", "end_date"]))?,
        control_value: row.text(column(&["control_value"])).map(parse_value),
        ..MemoryEntry::default()
    };
    Ok((entry, effect))
}

fn read(args: &ImportArgs, source: &str) -> Result<Vec<MemoryEntry>, Failure> {
    let in_file = in_file(&args.file);
    let expected = EFFECT.iter().chain(ERROR).map(|name| (*name).to_owned()).collect();
    let mut table =
        Table::open(&args.file, &Options { expected, ..args.table.options() }).map_err(in_file)?;
    for names in [EFFECT, ERROR] {
        let name = names.iter().find(|name| table.find(name).is_some()).or(names.first());
        table.column(name.copied().unwrap_or_default()).map_err(in_file)?;
    }
    let (mut entries, mut positions, mut bytes) = (Vec::<MemoryEntry>::new(), BTreeMap::new(), 0);
    let report = RowReport::read(&mut table, &args.file, |row| {
        let (mut entry, mut effect) = match parse(row) {
            Ok(parsed) => parsed,
            Err(message) => return Ok(Err(message)),
        };
        if entry.id.is_empty() {
            entry.id = format!("{source}-{}", entries.len() + 1);
        }
        let at = *positions.entry(entry.id.clone()).or_insert(entries.len());
        if at == entries.len() {
            bytes += entry.encoded_len() + 4;
            entries.push(entry);
        }
        if let Some(entry) = entries.get_mut(at) {
            effect.secondary = entry.effects.first().is_some_and(|first| first.metric != effect.metric);
            bytes += effect.encoded_len() + 3;
            entry.effects.push(effect);
        }
        if bytes >= MemoryImport::MAX_BYTES {
            return Err(in_file(
                row.error("the import exceeds 3 MiB; split the file, and give each part its own --source"),
            ));
        }
        Ok(Ok(()))
    })?;
    report.check(&args.file, args.skip_malformed)?;
    super::meta::warn_about_total(entries.last().map_or("", |entry| entry.id.as_str()));
    let large = entries.iter().flat_map(|entry| &entry.effects).filter(|effect| effect.lift > 1.0).count();
    if 2 * large as u64 > report.rows {
        progress(
            "warning: most effects exceed +100%; if they are percentages, divide them by 100 and import again",
        );
    }
    Ok(entries)
}

pub async fn run(session: &Session, args: &ImportArgs) -> Result<(), Failure> {
    let stem = args
        .file
        .file_stem()
        .and_then(|stem| stem.to_str())
        .filter(|stem| stem.contains(|c: char| c.is_ascii_alphanumeric()));
    let source = args
        .source
        .clone()
        .or_else(|| stem.map(flag_key))
        .ok_or_else(|| Failure::usage("name the import with --source"))?;
    let id = args.write.id()?;
    let request = ImportMemoryRequest {
        name: super::import_name(session, &source),
        entries: read(args, &source)?,
        benchmark: args.benchmark,
        request_id: id.clone(),
        validate_only: args.write.dry_run,
    };
    let call =
        |channel, request| async move { MemoryServiceClient::new(channel).import_memory(request).await };
    let stored = session.client.write(&id, request, call).await?;
    let done = verb(args.write.dry_run, "Imported", "Would import");
    session.show(&stored, |page| {
        page.line(Tone::Good, format!("{done} {} experiments as {source}", stored.experiments))
    })
}
