//! `unit erase|hash`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use featureops_api::unary;
use featureops_datafile::{Options, Table};
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs, print, progress, verb};
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::{TableArgs, in_file};
use featureops_text::format::count_text;
use featureops_text::internal::sheet::{Cell, Sheet};
use featureops_values::UnitId;
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum UnitCommand {
    /// Erase users from experiments, samples, segment lists, overrides, conditions and the event history, in every environment. Requires a human caller.
    #[command(
        after_help = "Deletes the user's exposures, metric values and pending events, and removes its contribution to experiment results. The audit log records the erasure but not the key. A new exposure enrolls the user again, so stop sending its events first.

Examples:
  featureops unit erase --key user-17 --dry-run
  featureops unit erase --key user-17 --environment staging --all-environments=false
  featureops unit erase --file requests.csv --column user_id"
    )]
    Erase {
        /// The user's targeting key. Repeatable.
        #[arg(long, required_unless_present = "file", conflicts_with = "file")]
        key: Vec<String>,
        /// A table with the keys.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// The table's column with the keys.
        #[arg(long, default_value = "user_id")]
        column: String,
        /// The key is a value of this attribute, which an experiment is randomized by.
        #[arg(long)]
        attribute: Option<String>,
        /// Erase it in every environment. With false, only in the one that --environment names [default: true].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        all_environments: Option<bool>,
        #[command(flatten)]
        write: WriteArgs,
        #[command(flatten)]
        table: TableArgs,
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
        UnitCommand::Erase {
            key,
            file,
            column,
            attribute,
            all_environments,
            write,
            table,
        } => {
            let keys = match file {
                Some(path) => read_keys(&path, &column, &table)?.ids,
                None => key,
            };
            erase(
                session,
                keys,
                attribute.unwrap_or_default(),
                all_environments.unwrap_or(true),
                write,
            )
            .await
        }
        UnitCommand::Hash {
            keys,
            file,
            column,
            attribute,
            table,
        } => {
            let Keys { written, ids } = match file {
                Some(path) => read_keys(&path, &column, &table)?,
                None => Keys {
                    written: keys.clone(),
                    ids: keys,
                },
            };
            hash(session, &written, &ids, &attribute.unwrap_or_default()).await
        }
    }
}

/// Users' keys as they were given, and the id that each stands for.
#[derive(Default)]
struct Keys {
    written: Vec<String>,
    ids: Vec<String>,
}

fn read_keys(path: &Path, column: &str, args: &TableArgs) -> Result<Keys, Failure> {
    let options = Options {
        expected: vec![column.to_owned()],
        ..args.options()
    };
    let mut table = Table::open(path, &options).map_err(in_file(path))?;
    let column = table.column(column).map_err(in_file(path))?;
    let mut keys = Keys::default();
    while let Some(row) = table.next_row().map_err(in_file(path))? {
        let cell = row
            .text(column)
            .ok_or_else(|| in_file(path)(row.error("has no id")))?;
        let id = UnitId::of_cell(cell)
            .map_err(|flaw| in_file(path)(row.error(&format!("has an id that {flaw}"))))?;
        keys.ids.push(id.as_str().to_owned());
        keys.written.push(cell.to_owned());
    }
    Ok(keys)
}

/// Prints each key as it was given, with the hash of its id.
async fn hash(
    session: &Session,
    keys: &[String],
    ids: &[String],
    attribute: &str,
) -> Result<(), Failure> {
    let mut hashes = Vec::with_capacity(keys.len());
    for units in ids.chunks(2_000) {
        let request = v1::HashUnitsRequest {
            units: units.to_vec(),
            attribute: attribute.to_owned(),
        };

        hashes.extend(
            session
                .read(request)
                .await?
                .hashes
                .iter()
                .map(i64::to_string),
        );
    }

    let pairs = keys.iter().zip(&hashes);
    if session.settings.output != Output::Table {
        let units: Vec<_> = pairs
            .map(|(key, hash)| json!({ "userId": key, "userHash": hash }))
            .collect();
        return session.show_value(&json!({ "units": units }), |_| {});
    }

    let mut sheet = Sheet::new(["user_id", "user_hash"]);
    for (key, hash) in pairs {
        sheet.push([Cell::id(key), Cell::id(hash)]);
    }
    print(&sheet.into_text())
}

fn add(sum: &mut v1::EraseUnitResponse, one: v1::EraseUnitResponse) {
    sum.experiments += one.experiments;
    sum.stays += one.stays;
    sum.sums += one.sums;
    sum.marks += one.marks;
    sum.sampled += one.sampled;
    sum.waiting += one.waiting;
    sum.segments += one.segments;
    sum.definitions += one.definitions;
    sum.change_requests += one.change_requests;
    sum.position = one.position;
    sum.history = one.history;
    for line in one.stays_until {
        if !sum.stays_until.contains(&line) {
            sum.stays_until.push(line);
        }
    }
}

async fn erase(
    session: &Session,
    mut keys: Vec<String>,
    attribute: String,
    all_environments: bool,
    write: WriteArgs,
) -> Result<(), Failure> {
    let id = write.id()?;
    let mut seen = BTreeSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    if keys.is_empty() {
        return Err(Failure::usage("the file has no keys"));
    }
    let parent = if all_environments {
        names::EVERY_ENVIRONMENT.to_owned()
    } else {
        session.parent()
    };

    let total = keys.len();
    let mut erased = v1::EraseUnitResponse::default();
    let mut found = 0_u64;
    let batch = xxhash_rust::xxh3::xxh3_64(id.as_bytes());
    let batch_size = u32::try_from(total).unwrap_or(u32::MAX);
    for (at, unit) in keys.into_iter().enumerate() {
        if at > 0 && at % 500 == 0 {
            progress(&format!(
                "{} of {} users",
                count_text(at as u64),
                count_text(total as u64)
            ));
        }

        let request = v1::EraseUnitRequest {
            parent: parent.clone(),
            unit,
            attribute: attribute.clone(),
            request_id: if total == 1 {
                id.clone()
            } else {
                format!("{at}-{id}")
            },
            validate_only: write.dry_run,
            batch,
            batch_size,
        };

        let one = session
            .client
            .write(&id, request, unary)
            .await
            .map_err(|mut failure| {
                if total > 1 {
                    failure.message = format!(
                        "key {} of {total}: {}; those before it are done",
                        at + 1,
                        failure.message
                    );
                }

                if all_environments && failure.exit == Exit::NotPermitted {
                    return failure
                        .note("with rights in only one environment, add --all-environments=false");
                }
                failure
            })?;

        let namings = one.definitions + one.change_requests;
        found += u64::from(one.experiments + one.waiting + one.segments + namings > 0);
        add(&mut erased, one);
    }

    session.show(&erased, |page| {
        let verb = verb(write.dry_run, "erased", "would erase");
        if total > 1 {
            let tone = if found == 0 { Tone::Warn } else { Tone::Good };
            let total = count_text(total as u64);
            page.line(tone, format!("{verb} {total} users; live experiments or segments had {} of them", count_text(found)));
        } else if found == 0 {
            page.line(
                Tone::Warn,
                if erased.history {
                    "no live experiment or segment has this user; check that the key matches what your services send"
                } else {
                    "no data found for this user; check that the key matches what your services send"
                },
            );
        } else {
            page.line(Tone::Good, format!("{verb} the user, at position {}", erased.position));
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
            ("definitions", some(erased.definitions)),
            ("change requests", some(erased.change_requests)),
            ("event history", if erased.history { "hidden from queries at once, then removed from the files" } else { "" }.to_owned()),
        ]);

        page.heading("Not erased");
        if let Some(only) = parent.strip_prefix(names::ENVIRONMENTS).filter(|environment| *environment != "-") {
            page.line(Tone::Warn, format!("- only {only} was searched, because of --all-environments=false"));
        }
        for stays in &erased.stays_until {
            page.line(Tone::Plain, format!("- {stays}"));
        }
    })
}
