//! `memory import`: reads past results from a table.

use std::path::PathBuf;

use clap::Args;
use featureops_datafile::past_results::{self, Reader, Remark};
use featureops_datafile::{Options, Table};
use featureops_memory::MAX_TEXT_BYTES;
use featureops_memory::variations::flag_key;
use featureops_proto::v1::{
    ImportMemoryRequest, ListMetricsRequest, MemoryEntry, MemoryImport, Metric,
};
use featureops_state::store::Resource as _;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, WriteArgs, progress, verb};
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use featureops_text::format;
use featureops_text::internal::overlap;

#[derive(Debug, Args)]
#[command(after_help = "Each row is one variant against control on one metric.
Its result is one of:
  effect (the relative lift; 0.05 or 5%), with se, with ci_lower and ci_upper (95%), with p_value (two-sided), or with confidence (1 minus that)
  control_visitors, control_conversions, variant_visitors and variant_conversions
  visitors and conversions, with one row per variant, control first
Optional columns: experiment, description, metric, learned, conclusion, variant, pattern, flag, tags, date, lower_is_better, value, control_value.
Under a heading with a percent sign, such as 'Lift (%)', 6.5 means 6.5%.
Usual other headings work too, such as 'Test name', 'Hypothesis', 'Primary metric', 'KPI' and 'Learnings'. The import names each column that it did not use.
An experiment's first metric is its primary one. Without lower_is_better, a metric has the direction that it has here.
For a metric that is not defined here, higher counts as better until you define it.
An experiment that the memory already has counts once. The import names those, and the ones that it removes.")]
pub struct ImportArgs {
    /// A table of results; `-` reads standard input.
    file: PathBuf,
    /// The import's name. Importing under the same name replaces it [default: from the file name].
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// These are other organizations' results: compare with them, but do not learn from them.
    #[arg(long)]
    benchmark: bool,
    /// Whether the day or the month comes first in dates such as 12/3/2026 [default: as the sheet's other dates show].
    #[arg(long, value_name = "ORDER", value_parser = ["dmy", "mdy"])]
    date_order: Option<String>,
    /// Import the valid rows and list the others.
    #[arg(long)]
    skip_malformed: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    table: TableArgs,
}

fn tell(remark: Remark) {
    let line = match remark {
        Remark::Clipped(start) => format!(
            "warning: only the first {MAX_TEXT_BYTES} bytes are kept of the note '{start}...'"
        ),
        Remark::LastRowIsTotal(label) => super::meta::note_about_total(&label),
        Remark::ReadInPercent(heading) => {
            format!("note: the column '{heading}' is read in percent, so 6.5 is +6.5%")
        }
        Remark::LargeLifts(largest) => format!(
            "warning: the lifts are unusually large, up to {:+.0}%; if they are percentages, name their column 'Lift (%)' and import again",
            largest * 100.0
        ),
        Remark::WithoutMetric(results) => format!(
            "warning: no metric is named for {}, so a rise counts as a win; add a column 'metric' and import again",
            format::plural(results, "result")
        ),
        Remark::UndefinedMetrics(names) => format!(
            "warning: higher counts as better for {:.200}; if lower is, define the metric with 'featureops metric set KEY --direction lower'",
            names.join(", ")
        ),
        Remark::UnusedColumns(columns) => format!(
            "note: these columns were not used: {:.1000}; 'featureops memory import --help' lists those that are read",
            columns.join(", ")
        ),
    };

    progress(&line);
}

fn read(args: &ImportArgs, source: &str, metrics: &[Metric]) -> Result<Vec<MemoryEntry>, Failure> {
    let in_file = in_file(&args.file);
    let options = Options {
        expected: past_results::headings(),
        ..args.table.options()
    };
    let mut table = Table::open(&args.file, &options).map_err(in_file)?;
    let mut reader = Reader::new(&table, source, metrics)
        .map_err(|error| in_file(format!("{error}, see --help")))?;
    if let Some(order) = &args.date_order {
        reader.set_day_first(order == "dmy");
    }

    let report = RowReport::read(&mut table, &args.file, |row| {
        let added = reader.add(row);
        if reader.bytes() >= MemoryImport::MAX_BYTES {
            return Err(in_file(row.error(
                "the import exceeds 3 MiB; split the file, and give each part its own --source",
            )));
        }
        Ok(added)
    })?;
    if reader.lacks_date_order() {
        progress(
            "note: no date shows whether the day or the month comes first; add --date-order dmy or mdy",
        );
    }
    report.check(&args.file, args.skip_malformed)?;

    let (entries, remarks) = reader.finish(&table);
    remarks.into_iter().for_each(tell);
    Ok(entries)
}

async fn metrics(session: &Session) -> Result<Vec<Metric>, Failure> {
    let request = ListMetricsRequest::default();
    let all = crate::listing::read_pages(session, usize::MAX, 1_000, request).await?;
    Ok(all.metrics)
}

pub async fn run(session: &Session, args: &ImportArgs) -> Result<(), Failure> {
    let stem = args
        .file
        .file_stem()
        .and_then(|stem| stem.to_str())
        .filter(|stem| stem.contains(|character: char| character.is_ascii_alphanumeric()));

    let source = args
        .source
        .clone()
        .or_else(|| stem.map(flag_key))
        .ok_or_else(|| Failure::usage("name the import with --source"))?;

    let writer = session.writer(&args.write)?;
    let request = ImportMemoryRequest {
        name: super::import_name(session, &source),
        entries: read(args, &source, &metrics(session).await?)?,
        benchmark: args.benchmark,
        ..Default::default()
    };

    let stored = writer.write(request).await?;
    let done = verb(args.write.dry_run, "Imported", "Would import");
    let experiments = format::plural(stored.experiments.into(), "experiment");
    session.show_done(&stored, format!("{done} {experiments} as {source}"))?;
    for note in stored.overlap.iter().flat_map(overlap::notes) {
        progress(&format!("note: {note}"));
    }
    Ok(())
}
