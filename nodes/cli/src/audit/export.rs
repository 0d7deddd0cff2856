//! The audit as a file, and such a file checked by anybody: JSON lines or CSV, oldest first, each record with its position, its
//! hash and that of the record before. What was changed, left out or put in breaks the chain; what was cut off at the end
//! does not, so the head is printed, to be kept elsewhere and compared.

use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use featureops_datafile::reading::{open, shown};
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::v1::{self, AuditRecord, Principal, principal};
use featureops_server::backup::hex;
use featureops_state::audit_hash;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::render::{json_line, parse_message};
use featureops_terminal::session::{Session, progress};
use featureops_terminal::surroundings::stdout;
use featureops_text::format::{count_text, word_of};
use featureops_text::internal::sheet::{self, Cell};

/// Longest line of an export, in bytes. A record may name every flag.
const LINE_BYTES_MAX: u64 = 16 << 20;
/// Earlier releases wrote only these first columns.
const FIRST_COLUMNS: usize = 12;
const COLUMNS: [&str; 14] = [
    "number",
    "position",
    "time",
    "principal_kind",
    "principal_id",
    "verified",
    "action",
    "resource",
    "detail",
    "refused",
    "previous_hash",
    "hash",
    "title",
    "flags",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON record per line.
    Jsonl,
    /// A header row, then one record per row.
    Csv,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Output file, or - for standard output. An existing file is never overwritten.
    #[arg(value_name = "FILE")]
    to: PathBuf,
    /// Export format [default: from the file extension, otherwise jsonl]
    #[arg(long, value_enum)]
    format: Option<Format>,
}

fn format_of(path: &Path, given: Option<Format>) -> Format {
    let by_ending = || match path
        .extension()
        .is_some_and(|ending| ending.eq_ignore_ascii_case("csv"))
    {
        true => Format::Csv,
        false => Format::Jsonl,
    };
    given.unwrap_or_else(by_ending)
}

/// Follows records, each of which must be linked to the one before.
#[derive(Default)]
struct Chain {
    first: u64,
    last: u64,
    head: Vec<u8>,
    /// Hash of the record before the first.
    begins_behind: Vec<u8>,
    /// The hash of each record from `first` on, because a restore continues from an earlier one.
    hashes: Vec<Vec<u8>>,
    /// The numbers of the records that restores undid.
    undone: Vec<RangeInclusive<u64>>,
}

impl Chain {
    fn add(&mut self, record: &AuditRecord) -> Result<(), String> {
        let number = record.number;
        if audit_hash(record) != record.hash {
            return Err(format!(
                "record {number} does not match its hash: it was changed"
            ));
        }

        if AuditAction::ClusterRestore.is_in(record) && number <= self.last {
            self.go_back_before(number);
        }

        if self.first == 0 {
            self.first = number;
            self.begins_behind.clone_from(&record.previous_hash);
            if number == 1 && !record.previous_hash.is_empty() {
                return Err("record 1 refers to a previous record".to_owned());
            }
        } else if number != self.last + 1 || record.previous_hash != self.head {
            return Err(format!(
                "record {number} is not linked to record {}: a record was removed or inserted",
                self.last
            ));
        }

        self.last = number;
        self.head.clone_from(&record.hash);
        self.hashes.push(record.hash.clone());
        Ok(())
    }

    /// A file that `audit tail` wrote still has the records that a restore undid.
    fn go_back_before(&mut self, number: u64) {
        self.undone.push(number.max(self.first)..=self.last);
        self.hashes
            .truncate(number.saturating_sub(self.first) as usize);
        self.last = number.saturating_sub(1);
        match self.hashes.last() {
            Some(hash) => self.head.clone_from(hash),
            None => self.first = 0,
        }
    }
}

fn csv_header() -> String {
    sheet::line(COLUMNS.map(Cell::id))
}

fn csv_line(record: &AuditRecord) -> String {
    let principal = record.principal.clone().unwrap_or_default();
    let time = record.time.map(|time| time.to_string());
    let cells: [Cell<'_>; COLUMNS.len()] = [
        Cell::Count(record.number),
        Cell::Count(record.position),
        time.map_or(Cell::Empty, Cell::id),
        Cell::id(word_of(principal.kind().as_str_name(), "KIND_")),
        Cell::id(&principal.id),
        Cell::id(principal.verified.to_string()),
        Cell::id(&record.action),
        Cell::id(&record.resource),
        Cell::text(&record.detail),
        Cell::id(&record.refused),
        Cell::id(hex(&record.previous_hash)),
        Cell::id(hex(&record.hash)),
        Cell::text(&record.title),
        Cell::id(record.flags.join(" ")),
    ];
    sheet::line(cells)
}

/// Older exports have no escapes. The record's hash tells which reading is right.
fn record_of(row: &csv::StringRecord) -> Result<AuditRecord, String> {
    let record = parse_row(&row.iter().map(sheet::unescaped).collect())?;
    if audit_hash(&record) == record.hash {
        Ok(record)
    } else {
        parse_row(row)
    }
}

fn parse_row(row: &csv::StringRecord) -> Result<AuditRecord, String> {
    let field = |at: usize| row.get(at).unwrap_or_default();
    let number = |at: usize| {
        let name = COLUMNS.get(at).copied().unwrap_or_default();
        field(at)
            .parse::<u64>()
            .map_err(|_| format!("{name} '{}' is not a number", field(at)))
    };

    let kind = field(3).to_ascii_uppercase();

    // As the table shows it: without what stands before each name, if anything does.
    let kind = principal::Kind::from_str_name(&kind)
        .or_else(|| principal::Kind::from_str_name(&format!("KIND_{kind}")))
        .ok_or_else(|| format!("principal_kind '{}'", field(3)))?;
    Ok(AuditRecord {
        number: number(0)?,
        position: number(1)?,
        time: match field(2) {
            "" => None,
            text => Some(
                text.parse()
                    .map_err(|_| format!("time '{text}' is not a valid time"))?,
            ),
        },
        principal: Some(Principal {
            kind: kind.into(),
            id: field(4).to_owned(),
            verified: field(5)
                .parse()
                .map_err(|_| format!("verified '{}'", field(5)))?,
        }),
        action: field(6).to_owned(),
        resource: field(7).to_owned(),
        detail: field(8).to_owned(),
        refused: field(9).to_owned(),
        previous_hash: hex::decode(field(10))
            .ok()
            .ok_or("previous_hash is not a valid hash")?,
        hash: hex::decode(field(11))
            .ok()
            .ok_or("hash is not a valid hash")?,
        title: field(12).to_owned(),
        flags: field(13).split_whitespace().map(str::to_owned).collect(),
        facts: None,
    })
}

/// Writes the records, from the first that is kept to the last of now.
pub async fn export(session: &Session, args: ExportArgs) -> Result<(), Failure> {
    let ExportArgs { to, format } = args;
    let format = format_of(&to, format);
    let said = |error: std::io::Error| {
        Failure::refused(format!("'{}' cannot be written: {error}", to.display()))
    };
    if to.as_os_str() == "-" {
        let chain = written(session, stdout(), format).await?;
        progress(&format!(
            "records {} to {}, head {}",
            chain.first,
            chain.last,
            hex(&chain.head)
        ));

        return Ok(());
    }

    let folder = to
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));

    if to.symlink_metadata().is_ok() {
        return Err(said(std::io::Error::new(
            std::io::ErrorKind::AlreadyExists,
            "the file already exists",
        )));
    }

    let draft = tempfile::NamedTempFile::new_in(folder).map_err(said)?;
    let chain = written(session, draft.as_file(), format).await?;
    draft.as_file().sync_all().map_err(said)?;
    draft
        .persist_noclobber(&to)
        .map_err(|error| said(error.error))?;
    std::fs::File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(said)?;
    let value = serde_json::json!({
        "file": to.display().to_string(),
        "first": chain.first,
        "last": chain.last,
        "head": hex(&chain.head),
    });

    session.show_value(&value, |page| {
        let first = count_text(chain.first);
        let last = count_text(chain.last);
        page.line(
            Tone::Good,
            format!("records {first} to {last} written to {}", to.display()),
        );

        page.facts([("head", hex(&chain.head))]);
    })
}

async fn written(session: &Session, to: impl Write, format: Format) -> Result<Chain, Failure> {
    let kept = session.read(v1::VerifyAuditRequest {}).await?;
    let broken = |why: String| Failure::refused(format!("the audit chain is broken: {why}"));
    if !kept.intact {
        return Err(broken(kept.fault));
    }
    let mut to = BufWriter::new(to);
    let mut chain = Chain::default();
    let mut put = |line: &str| {
        to.write_all(line.as_bytes())
            .map_err(|error| Failure::output(&error))
    };

    if format == Format::Csv {
        put(&csv_header())?;
    }
    if kept.last > 0 {
        let mut records = super::records_from(session, kept.first.max(1)).await?;
        while chain.last < kept.last {
            let record = match records.message().await {
                Ok(Some(record)) => record,
                Ok(None) => return Err(broken(format!("it ended after record {}", chain.last))),
                Err(status) => return Err(session.client.stream_failure(&status)),
            };

            if chain.first == 0 && record.number != kept.first {
                return Err(Failure::refused(
                    "the oldest records expired during the export; try again",
                ));
            }

            chain.add(&record).map_err(broken)?;
            match format {
                Format::Jsonl => put(&format!("{}\n", json_line(&record)?))?,
                Format::Csv => put(&csv_line(&record))?,
            }
        }

        if chain.head != kept.head {
            return Err(broken(
                "its last hash differs from the one the node reported".to_owned(),
            ));
        }
    }

    to.flush().map_err(|error| Failure::output(&error))?;
    Ok(chain)
}

/// Prints some records, which need not form a chain.
pub fn print_csv(records: &[AuditRecord]) -> Result<(), Failure> {
    let mut lines = std::iter::once(csv_header()).chain(records.iter().map(csv_line));
    lines.try_for_each(|line| {
        stdout()
            .write_all(line.as_bytes())
            .map_err(|error| Failure::output(&error))
    })
}

/// Checks an export, by itself and against a head that was kept elsewhere.
pub fn verify(session: &Session, path: &Path, head: Option<&str>) -> Result<(), Failure> {
    let refused = |why: String| Failure::refused(format!("{}: {why}", shown(path)));
    let source = open(path).map_err(|error| Failure::usage(format!("{}: {error}", shown(path))))?;
    let chain = checked(source).map_err(refused)?;
    let is_whole = chain.first == 1;
    let found = hex(&chain.head);
    let value = serde_json::json!({
        "intact": true,
        "first": chain.first,
        "last": chain.last,
        "head": found,
        "previousHash": hex(&chain.begins_behind),
        "undone": Vec::from_iter(chain.undone.iter().map(|numbers| [numbers.start(), numbers.end()])),
    });

    if let Some(head) = head
        && !found.eq_ignore_ascii_case(head)
    {
        return Err(refused(format!(
            "its head is {found}, of record {}, not {head}: records at its end are missing, or it is another chain",
            chain.last
        )));
    }

    session.show_value(&value, |page| {
        let first = count_text(chain.first);
        let last = count_text(chain.last);
        page.line(Tone::Good, format!("intact: records {first} to {last}"));
        page.facts([("head", found.clone())]);
        for numbers in &chain.undone {
            let line = format!(
                "a restore undid the earlier records {} to {}, which the file also has",
                numbers.start(),
                numbers.end()
            );
            page.line(Tone::Plain, line);
        }

        if !is_whole {
            page.line(
                Tone::Plain,
                format!("it starts after hash {}", hex(&chain.begins_behind)),
            );
        }

        if head.is_none() {
            page.line(
                Tone::Warn,
                "to detect truncation, pass --head HASH with the hash that 'audit verify' prints",
            );
        }
    })
}

fn checked(source: impl Read) -> Result<Chain, String> {
    let mut source = BufReader::new(source);
    let mut chain = Chain::default();
    let begin = source.fill_buf().map_err(|error| error.to_string())?;
    if begin.first().is_some_and(|first| *first == b'{') {
        for number in 1.. {
            let mut line = Vec::new();
            let read = source
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line);

            if read.map_err(|error| error.to_string())? == 0 {
                break;
            }
            let text =
                String::from_utf8(line).map_err(|_| format!("line {number} is not UTF-8"))?;
            if text.trim().is_empty() {
                continue;
            }
            let record: AuditRecord = parse_message(text.trim())
                .map_err(|why| format!("line {number} is not an audit record: {why}"))?;
            chain
                .add(&record)
                .map_err(|why| format!("line {number}: {why}"))?;
        }
    } else {
        let mut reader = csv::ReaderBuilder::new().from_reader(source.take(u64::MAX));
        let names = reader.headers().map_err(|error| error.to_string())?;
        if !names.iter().eq(COLUMNS) && !names.iter().eq(COLUMNS.into_iter().take(FIRST_COLUMNS)) {
            let wanted = COLUMNS.join(",");
            return Err(format!(
                "not an audit export: its first line is neither a record in JSON nor {wanted}"
            ));
        }

        for (number, row) in reader.records().enumerate() {
            let at = number + 2;
            let row = row.map_err(|error| format!("line {at}: {error}"))?;
            let record = record_of(&row)
                .map_err(|why| format!("line {at} is not an audit record: {why}"))?;
            chain
                .add(&record)
                .map_err(|why| format!("line {at}: {why}"))?;
        }
    }

    if chain.first == 0 {
        return Err("it contains no records".to_owned());
    }
    Ok(chain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(count: u64) -> Vec<AuditRecord> {
        let mut before = Vec::new();
        (1..=count)
            .map(|number| {
                let mut record = AuditRecord {
                    number,
                    position: number * 3,
                    time: Some(prost_types::Timestamp {
                        seconds: 1_780_272_000,
                        nanos: 123_000_000,
                    }),
                    principal: Some(Principal {
                        kind: principal::Kind::Human.into(),
                        id: "ada, \"the\" first\nof all".into(),
                        verified: number % 2 == 0,
                    }),
                    action: "flag.set".into(),
                    detail: if number == 2 {
                        "=1+1".into()
                    } else {
                        String::new()
                    },
                    refused: if number == 3 {
                        "NOT_FOUND".into()
                    } else {
                        String::new()
                    },
                    previous_hash: before.clone(),
                    ..AuditRecord::default()
                };

                record.hash = audit_hash(&record);
                before.clone_from(&record.hash);
                record
            })
            .collect()
    }

    fn lines(records: &[AuditRecord], format: Format) -> Vec<String> {
        match format {
            Format::Jsonl => records
                .iter()
                .map(|record| json_line(record).unwrap() + "\n")
                .collect(),
            Format::Csv => std::iter::once(csv_header())
                .chain(records.iter().map(csv_line))
                .collect(),
        }
    }

    #[test]
    fn formulas_are_escaped_and_unescaped_exports_still_verify() {
        for detail in ["=2*3", "+1", "-1", "@SUM(A1)", "\t=1", "'=1", "'quoted'"] {
            let mut record = AuditRecord {
                detail: detail.into(),
                ..records(1).remove(0)
            };
            record.hash = audit_hash(&record);
            let file = csv_header() + &csv_line(&record);
            let mut reader = csv::Reader::from_reader(file.as_bytes());
            let read = reader.records().next().unwrap().unwrap();
            let mut row: Vec<String> = read.iter().map(str::to_owned).collect();
            assert_eq!(row[8], format!("'{detail}"));
            assert_eq!(record_of(&row.iter().collect()).unwrap(), record);
            row[8] = detail.into();
            assert_eq!(record_of(&row.iter().collect()).unwrap(), record);
        }
    }

    #[test]
    fn json_lines_keep_the_facts_and_both_forms_verify() {
        let change = v1::FlagChange {
            cause: v1::flag_change::Cause::Version.into(),
            reason: "Spring sale".to_owned(),
            ..Default::default()
        };
        let mut all = records(2);
        all[1].facts = Some(Box::new(v1::AuditFacts {
            changes: vec![change],
            share: Some(0),
            ..Default::default()
        }));

        let read: AuditRecord = parse_message(&lines(&all, Format::Jsonl)[1]).unwrap();
        assert_eq!(read, all[1]);
        for format in [Format::Jsonl, Format::Csv] {
            let chain = checked(lines(&all, format).concat().as_bytes()).unwrap();
            assert_eq!(chain.head, all[1].hash, "{format:?}");
        }
    }

    #[test]
    fn an_export_is_checked_by_itself_in_both_forms() {
        let all = records(5);
        for format in [Format::Jsonl, Format::Csv] {
            let of = |records: &[AuditRecord]| lines(records, format).concat();
            let text = of(&all);
            let chain = checked(text.as_bytes()).unwrap_or_else(|why| panic!("{format:?}: {why}"));
            assert_eq!((chain.first, chain.last, &chain.head), (1, 5, &all[4].hash));
            assert_eq!(
                checked(of(&all[2..]).as_bytes()).unwrap().begins_behind,
                all[1].hash
            );

            let mut changed = all.clone();
            changed[2].detail = "x".into();
            let without = [&all[..2], &all[3..]].concat();
            let doubled = [&all[..2], &all[1..]].concat();
            for (wrong, part) in [
                (changed, "record 3 does not match"),
                (without, "not linked to record 2"),
                (doubled, "not linked"),
            ] {
                let why = checked(of(&wrong).as_bytes()).err().unwrap();
                assert!(why.contains(part), "{format:?}: {why}");
            }

            // At the end only the head tells.
            assert_ne!(checked(of(&all[..4]).as_bytes()).unwrap().head, all[4].hash);
        }

        for wrong in ["", "a,b\n1,2\n", "{}\n", "{\"number\": \"x\"}\n", "\u{0}\n"] {
            assert!(checked(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
    }
}
