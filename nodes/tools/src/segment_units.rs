//! `segment add` and `segment remove`: units from the command line or from a file, in chunks.
//!
//! ```text
//! file ── line by line ──> chunk (5,000 units or 1 MiB) ──> UpdateSegmentUnits, under --request-id and the chunk's number
//! ```
//!
//! A file is streamed, so it may be of any length. What is on the list already, or not there, is no error: so a run that ended
//! in the middle is simply repeated, and under its own request id its first chunks are not even looked at again.

use std::path::PathBuf;

use clap::Args;
use featureops_api::unary;
use featureops_datafile::{Header, Options, Table};
use featureops_proto::Collection::Segments;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, WriteArgs, progress, verb};
use featureops_terminal::table_args::{TableArgs, in_file, print_notes};
use featureops_text::format::{count_text, key_of, plural};
use featureops_values::UnitId;

/// Units and bytes of one request, far below what a node takes.
const CHUNK_UNITS: usize = 5_000;
const CHUNK_BYTES: usize = 1 << 20;
/// Units between two lines about how far it is.
const PROGRESS_UNITS: u64 = 100_000;
/// Bytes of a request id, so that a chunk's number fits behind it.
const REQUEST_ID_BYTES_MAX: usize = 100;

#[derive(Debug, Args)]
#[command(
    after_help = "The file is a list with one user per line, or a table (CSV, JSON Lines, xlsx, Parquet) with --column.
Surrounding spaces are trimmed and rows without a user are skipped. An interrupted command is safe to repeat.
Only keyed hashes are stored: membership can be tested, but the list cannot be read back."
)]
pub struct UnitsArgs {
    key: String,
    /// A targeting key. Repeatable.
    #[arg(long, required_unless_present = "file", conflicts_with = "file")]
    unit: Vec<String>,
    /// A file of users; `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The column that holds the users, if the file is a table.
    #[arg(long, requires = "file")]
    column: Option<String>,
    /// Take each line as one user, including any separators and quotes.
    #[arg(long, requires = "file", conflicts_with = "column")]
    whole_lines: bool,
    #[command(flatten)]
    table: TableArgs,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Add,
    Remove,
}

#[inline(never)]
pub fn change(session: &Session, args: UnitsArgs, change: Change) -> crate::Running<'_> {
    Box::pin(apply_change(session, args, change))
}

async fn apply_change(session: &Session, args: UnitsArgs, change: Change) -> Result<(), Failure> {
    let id = args.write.request.id()?;
    if id.len() > REQUEST_ID_BYTES_MAX {
        return Err(Failure::usage(format!(
            "--request-id has at most {REQUEST_ID_BYTES_MAX} bytes here"
        )));
    }

    let mut sending = Sending {
        session,
        name: session.name(Segments, &args.key)?,
        change,
        dry_run: args.write.dry_run,
        id,
        chunk: Vec::new(),
        bytes: 0,
        chunks: 0,
        sent: 0,
        told: v1::UpdateSegmentUnitsResponse::default(),
    };

    for unit in units(&args)? {
        let unit = unit.map_err(|failure| sending.so_far(failure))?;
        if sending.put(unit) {
            sending.send().await?;
        }
    }

    if !sending.chunk.is_empty() {
        sending.send().await?;
    }
    if sending.sent == 0 {
        return Err(Failure::usage("there are no users in the file"));
    }
    let Sending {
        told,
        sent,
        dry_run,
        ..
    } = sending;

    let (count, what, sign) = match change {
        Change::Add => (told.added, "added", "already"),
        Change::Remove => (told.removed, "removed", "not"),
    };

    let verb = verb(
        dry_run,
        what,
        if change == Change::Add {
            "would add"
        } else {
            "would remove"
        },
    );

    let others = sent.saturating_sub(u64::from(count));
    let count = plural(count.into(), "user");
    let others = count_text(others);
    let now = count_text(told.unit_count);
    let key = key_of(&args.key);
    session.show_done(
        &told,
        format!("{verb} {count}; {others} {sign} on the list of {key}, which has {now}"),
    )
}

struct Sending<'s> {
    session: &'s Session,
    name: String,
    change: Change,
    dry_run: bool,
    id: String,
    chunk: Vec<String>,
    bytes: usize,
    chunks: u64,
    sent: u64,
    told: v1::UpdateSegmentUnitsResponse,
}

impl Sending<'_> {
    /// Says whether the chunk is full.
    fn put(&mut self, unit: String) -> bool {
        self.bytes += unit.len();
        self.chunk.push(unit);
        self.chunk.len() >= CHUNK_UNITS || self.bytes >= CHUNK_BYTES
    }

    async fn send(&mut self) -> Result<(), Failure> {
        self.bytes = 0;
        let units = std::mem::take(&mut self.chunk);
        let count = units.len() as u64;
        let (add, remove) = match self.change {
            Change::Add => (units, Vec::new()),
            Change::Remove => (Vec::new(), units),
        };

        let request = v1::UpdateSegmentUnitsRequest {
            name: self.name.clone(),
            add,
            remove,
            request_id: format!("{}.{}", self.id, self.chunks),
            validate_only: self.dry_run,
        };

        let hint = format!(
            "repeat the command with --request-id {}: it takes effect once",
            self.id
        );

        let call = self.session.client.change_with_hint(&hint, request, unary);
        let told = call.await.map_err(|failure| self.so_far(failure))?;
        self.told.added += told.added;
        self.told.removed += told.removed;
        self.told.unit_count = told.unit_count;
        let before = self.sent;
        self.chunks += 1;
        self.sent += count;
        if before / PROGRESS_UNITS != self.sent / PROGRESS_UNITS && self.is_sending() {
            progress(&format!("{} users sent", count_text(self.sent)));
        }
        Ok(())
    }

    /// False while a change request is recorded.
    fn is_sending(&self) -> bool {
        self.session.client.recording().is_none()
    }

    fn so_far(&self, failure: Failure) -> Failure {
        match self.sent {
            sent if sent == 0 || !self.is_sending() => failure,
            sent => failure.note(format!(
                "{} users were already processed; it is safe to send them again",
                count_text(sent)
            )),
        }
    }
}

type Units<'a> = Box<dyn Iterator<Item = Result<String, Failure>> + 'a>;

/// The units, each checked.
fn units(args: &UnitsArgs) -> Result<Units<'_>, Failure> {
    let Some(path) = &args.file else {
        let units = args.unit.iter();
        return Ok(Box::new(units.map(|unit| {
            UnitId::of_text(unit)
                .map(|_| unit.clone())
                .map_err(|flaw| Failure::usage(format!("--unit {flaw}")))
        })));
    };

    let header = match (&args.column, args.whole_lines) {
        (Some(_), _) => Header::Present,
        (None, true) => Header::WholeLines,
        (None, false) => Header::List,
    };

    let options = Options {
        header,
        expected: args.column.iter().cloned().collect(),
        only_expected: args.column.is_some(),
        ..args.table.options()
    };

    let mut table = Table::open(path, &options).map_err(in_file(path))?;
    let column = args
        .column
        .as_ref()
        .map(|name| table.column(name))
        .transpose()
        .map_err(in_file(path))?;

    let spelling = if args.whole_lines {
        Spelling::Unchecked
    } else {
        Spelling::Unwrapped
    };
    let mut skipped = 0;
    Ok(Box::new(std::iter::from_fn(move || {
        next_unit(&mut table, column, spelling, &mut skipped)
            .map_err(in_file(path))
            .transpose()
    })))
}

/// The keys of a list that a flags file names, one on each line. They stay as written, like those in the flags file itself.
///
/// # Errors
/// Names the file and the line.
pub fn read_list(path: &std::path::Path) -> Result<Vec<String>, Failure> {
    let mut table = Table::open(
        path,
        &Options {
            header: Header::List,
            ..Options::default()
        },
    )
    .map_err(in_file(path))?;
    std::iter::from_fn(|| {
        next_unit(&mut table, None, Spelling::Kept, &mut 0)
            .map_err(in_file(path))
            .transpose()
    })
    .collect()
}

/// What becomes of a cell that a spreadsheet or a data frame may have changed.
#[derive(Clone, Copy)]
enum Spelling {
    /// `17.0` is `17`, and a rounded number is an error.
    Unwrapped,
    /// `17.0` stays, and a rounded number is an error.
    Kept,
    /// Any text is an id.
    Unchecked,
}

/// The next unit of a table's column, or of a list, in which `NA` is an ordinary key.
fn next_unit(
    table: &mut Table,
    named_column: Option<usize>,
    spelling: Spelling,
    skipped: &mut u64,
) -> Result<Option<String>, String> {
    let column = named_column.unwrap_or(0);
    while let Some(row) = table.next_row()? {
        let cell = row.raw(column).trim_ascii();
        if cell.contains('\n') || row.is_nested(column) {
            return Err(
                row.error("holds several values; write one user per row and check the quotes")
            );
        }
        if cell.is_empty() || (named_column.is_some() && row.text(column).is_none()) {
            *skipped += 1;
            continue;
        }

        let unit = match spelling {
            Spelling::Unwrapped => row.raw_id(column).map(str::trim_ascii),
            Spelling::Kept => row.raw_id(column).map(|_| cell),
            Spelling::Unchecked => UnitId::of_text(cell)
                .map(|_| cell)
                .map_err(|flaw| flaw.to_string()),
        };
        return unit
            .map(|unit| Some(unit.to_owned()))
            .map_err(|reason| row.error(&reason));
    }

    print_notes(table);
    if *skipped > 0 {
        progress(&format!(
            "note: rows without a user, left out: {}",
            count_text(*skipped)
        ));
    }

    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, header: Header) -> Result<Vec<String>, String> {
        let mut table = Table::from_bytes(
            text,
            &Options {
                header,
                ..Options::default()
            },
        )?;
        let column = table.find("unit");
        let spelling = if header == Header::WholeLines {
            Spelling::Unchecked
        } else {
            Spelling::Unwrapped
        };
        std::iter::from_fn(|| next_unit(&mut table, column, spelling, &mut 0).transpose()).collect()
    }

    #[test]
    fn a_unit_a_line_or_a_column() {
        let list = |text: &str| read(text, Header::List);
        assert_eq!(
            list("\u{feff}ada\r\n\n bob,x \r\"eve\"").unwrap(),
            ["ada", "bob,x", "eve"]
        );

        assert_eq!(
            list(" \t\n\tada lovelace \n\u{a0}bob\n").unwrap(),
            ["ada lovelace", "\u{a0}bob"]
        );

        assert_eq!(list("idp|1\nidp|2\n").unwrap(), ["idp|1", "idp|2"]);
        assert_eq!(list("17.0\nNA\n-3.0\n").unwrap(), ["17", "NA", "-3"]);
        assert_eq!(read("17.0\n", Header::WholeLines).unwrap(), ["17.0"]);
        let too_long = list(&format!("ada\n{}\n", "x".repeat(2_000))).unwrap_err();
        assert!(too_long.starts_with("line 2: ") && too_long.contains("more than 1024 bytes"));

        for separator in [",", ";", "\t", "|"] {
            let table = "id; unit\n1;ada\n2;\n3;NULL\n4; bob \n".replace(';', separator);
            assert_eq!(read(&table, Header::Present).unwrap(), ["ada", "bob"]);
            assert!(list(&table).unwrap_err().contains("--column"));
        }

        assert_eq!(
            read("\"a\",1\nb,2\n", Header::WholeLines).unwrap(),
            ["\"a\",1", "b,2"]
        );
    }
}
