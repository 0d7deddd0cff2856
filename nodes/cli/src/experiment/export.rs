//! `experiment export`: one row for each user of the result, as CSV or Parquet.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use featureops_api::rpc::history_service_client::HistoryServiceClient;
use featureops_columns::internal::groups::{GroupWriter, Values};
use featureops_columns::internal::{Kind, Spread};
use featureops_proto::v1::export_column::Type;
use featureops_proto::{Collection, v1};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_text::format::{count_text, plural};
use featureops_text::internal::hints;
use featureops_text::internal::sheet::{self, Cell};

#[derive(Debug, Args)]
#[command(
    after_help = "A metric's cell is empty for a user whom the result does not count yet. Ids are hashed: 'featureops unit hash' gives the hashes of yours.

Examples:
  featureops experiment export checkout-test users.parquet
  featureops experiment export checkout-test users.csv --limit 100000"
)]
pub struct ExportArgs {
    key: String,
    /// The file to write or replace. Its name ends in .csv or .parquet.
    file: PathBuf,
    /// Write at most this many users, as a random sample [default: all that fit in the node's memory].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Continue an export that was cut, after the hash that it printed.
    #[arg(long, value_name = "HASH", allow_negative_numbers = true)]
    after: Option<i64>,
}

#[derive(Clone, Copy)]
enum Format {
    Csv,
    Parquet,
}

impl Format {
    fn of(path: &Path) -> Result<Self, Failure> {
        let extension = path.extension().unwrap_or_default();
        if extension.eq_ignore_ascii_case("csv") {
            Ok(Self::Csv)
        } else if extension.eq_ignore_ascii_case("parquet") {
            Ok(Self::Parquet)
        } else {
            Err(Failure::usage(format!(
                "{}: the name chooses the format, so end it in .csv or .parquet",
                path.display()
            )))
        }
    }
}

enum Writer {
    Csv(File),
    Parquet(Box<GroupWriter>),
}

fn csv_cell(kind: Type, values: &v1::ExportValues, row: usize) -> Cell<'_> {
    let integer = values.integers.get(row);
    let cell = match kind {
        Type::Integer => integer.map(|integer| Cell::id(integer.to_string())),
        Type::Time => integer.map(|ms| Cell::id(time_text(*ms))),
        Type::Number => values.numbers.get(row).copied().map(Cell::number),
        Type::Text | Type::Unspecified => {
            let text = values.texts.get(row).filter(|text| !text.is_empty());
            text.map(Cell::text)
        }
    };
    cell.unwrap_or(Cell::Empty)
}

/// Always with milliseconds, because pandas expects one form in a column.
fn time_text(unix_ms: i64) -> String {
    let millisecond = unix_ms.rem_euclid(1_000);
    let second = featureops_proto::timestamp(unix_ms - millisecond).to_string();
    format!("{}.{millisecond:03}Z", second.trim_end_matches('Z'))
}

/// The first column is the user's hash.
fn rows_in(batch: &[v1::ExportValues]) -> usize {
    batch.first().map_or(0, |hashes| hashes.integers.len())
}

impl Writer {
    fn new(format: Format, mut file: File, columns: &[v1::ExportColumn]) -> io::Result<Self> {
        match format {
            Format::Csv => {
                let names = columns.iter().map(|column| Cell::text(&column.name));
                file.write_all(sheet::line(names).as_bytes())?;
                Ok(Self::Csv(file))
            }
            Format::Parquet => {
                let kind = |column: &v1::ExportColumn| match column.r#type() {
                    Type::Integer => Kind::Integer(Spread::Distinct),
                    Type::Time => Kind::Time(Spread::Distinct),
                    Type::Number => Kind::OptionalNumber,
                    Type::Text | Type::Unspecified => Kind::OptionalText,
                };

                let fields = columns
                    .iter()
                    .map(|column| (column.name.as_str(), kind(column)));
                let writer = GroupWriter::new(file, &Vec::from_iter(fields));
                Ok(Self::Parquet(Box::new(writer.map_err(io::Error::other)?)))
            }
        }
    }

    fn add(&mut self, columns: &[v1::ExportColumn], batch: &[v1::ExportValues]) -> io::Result<()> {
        let typed = || columns.iter().map(v1::ExportColumn::r#type).zip(batch);
        match self {
            Self::Csv(file) => {
                let mut lines = String::new();
                for row in 0..rows_in(batch) {
                    let cells = typed().map(|(kind, values)| csv_cell(kind, values, row));
                    lines += &sheet::line(cells);
                }
                file.write_all(lines.as_bytes())
            }
            Self::Parquet(writer) => {
                let values = typed().map(|(kind, values)| match kind {
                    Type::Integer | Type::Time => Values::Integers(&values.integers),
                    Type::Number => Values::Numbers(&values.numbers),
                    Type::Text | Type::Unspecified => Values::Texts(&values.texts),
                });
                writer
                    .add(&Vec::from_iter(values))
                    .map_err(io::Error::other)
            }
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::Csv(_) => Ok(()),
            Self::Parquet(writer) => writer.finish().map_err(io::Error::other),
        }
    }
}

pub async fn run(session: &Session, args: ExportArgs) -> Result<(), Failure> {
    let path = &args.file;
    let format = Format::of(path)?;
    let unwritable =
        |error: io::Error| Failure::usage(format!("cannot write {}: {error}", path.display()));

    // The file gets its name last, so that a failed export never looks like a small one.
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    let draft =
        tempfile::NamedTempFile::new_in(folder.unwrap_or(Path::new("."))).map_err(unwritable)?;

    let request = v1::ExportUsersRequest {
        name: session.name(Collection::Experiments, &args.key)?,
        limit: args.limit.unwrap_or(0),
        after_hash: args.after,
    };
    let call = |channel, request| async move {
        HistoryServiceClient::new(channel)
            .export_users(request)
            .await
    };
    let broken = |status: tonic::Status| session.client.stream_failure(&status);
    let stopped = || Failure::internal("the node stopped before the export ended; run it again");

    let mut messages = session.client.stream(request, call).await?;
    let first = messages.message().await.map_err(broken)?;
    let summary = first.and_then(|first| first.summary).ok_or_else(stopped)?;

    let file = draft.as_file().try_clone().map_err(unwritable)?;
    let mut writer = Writer::new(format, file, &summary.columns).map_err(unwritable)?;
    let mut rows = 0;
    while let Some(batch) = messages.message().await.map_err(broken)? {
        rows += rows_in(&batch.columns) as u64;
        writer
            .add(&summary.columns, &batch.columns)
            .map_err(unwritable)?;
    }
    if rows != summary.rows {
        return Err(stopped());
    }

    writer.finish().map_err(unwritable)?;
    draft.as_file().sync_all().map_err(unwritable)?;
    draft
        .persist(path)
        .map_err(|error| unwritable(error.error))?;

    warn(&summary);
    session.show(&summary, |page| describe(page, &summary, &args))
}

/// On standard error, so that a script that asks for JSON is warned too.
fn warn(summary: &v1::UserExport) {
    if let Some(hash) = summary.last_hash {
        progress(&format!(
            "warning: the file is cut. It holds a random sample, and lacks {}. Export the rest to another file with --after {hash}",
            plural(summary.rows_left, "user")
        ));
    }

    let of_result = summary.result.iter().flat_map(|result| &result.warnings);
    for warning in summary.warnings.iter().chain(of_result) {
        progress(&format!(
            "warning: {}",
            hints::note(&warning.id, &warning.text)
        ));
    }
}

fn describe(page: &mut Page, summary: &v1::UserExport, args: &ExportArgs) {
    let users = plural(summary.rows, "user");
    page.line(
        Tone::Good,
        format!("Wrote {users} to {}", args.file.display()),
    );

    let names = summary.columns.iter().map(|column| column.name.as_str());
    page.line(
        Tone::Plain,
        format!("Columns: {}", Vec::from_iter(names).join(", ")),
    );

    let result = summary.result.as_ref();
    if let Some(result) = result.filter(|result| result.users < result.enrolled_users) {
        let text = format!(
            "The result counts the {} of {} who have had time to convert. Its cells are empty for the others.",
            count_text(result.users),
            plural(result.enrolled_users, "user")
        );
        page.line(Tone::Plain, text);
    }
}
