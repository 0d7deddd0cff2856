//! `audit tail|list|verify|export`: the hash-linked record of every command, refused ones too.

mod export;
mod tail;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::cut::Cut;
use featureops_proto::{timestamp, v1};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session;
use featureops_terminal::session::{Session, principal_text};
use featureops_terminal::surroundings::now_ms;
use featureops_text::format::count_text;
use featureops_text::span::{moment_text, parse_moment, parse_span};
use featureops_text::stored;
use prost_types::Timestamp;

use super::listing::{note_older, parse_limit, read_pages};

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Stream new audit records until interrupted. It reconnects when its node stops, and warns of any gap.
    #[command(after_help = "Example:
  featureops audit tail --from 1 --cursor audit.cursor -o json >> audit.jsonl")]
    Tail(tail::TailArgs),
    /// List records, newest first.
    #[command(after_help = "Examples:
  featureops audit list --action cluster.members --since 7d
  featureops audit list --action flag --in staging")]
    List(ListArgs),
    /// Verify the hash chain of the server's audit log, or of an exported file (needs no server).
    Verify {
        /// An exported audit log; - reads standard input.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        /// Expected hash of the last record, as printed by 'audit verify' or 'audit export'.
        #[arg(long, value_name = "HASH", requires = "file")]
        head: Option<String>,
    },
    /// Export all retained records with their hashes, oldest first, as JSON Lines or CSV.
    #[command(after_help = "Example:
  featureops audit export audit.jsonl
  featureops audit verify audit.jsonl --head HASH")]
    Export(export::ExportArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[arg(long, default_value_t = 50, value_parser = parse_limit)]
    limit: usize,
    /// Only records about this flag.
    #[arg(long, value_name = "KEY")]
    flag: Option<String>,
    /// Only records whose resource or flags contain this text.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only records of people or tokens whose name contains this text.
    #[arg(long, value_name = "PERSON")]
    by: Option<String>,
    /// Only records of this action, such as flag.trip, or of this group of actions, such as cluster. Repeatable.
    #[arg(long, value_name = "ACTION", value_delimiter = ',')]
    action: Vec<String>,
    /// Only records about this environment. --environment does not limit the list.
    #[arg(long = "in", value_name = "ENVIRONMENT")]
    within: Option<String>,
    /// Only records from this time on: a span before now, as 7d, RFC 3339, Unix seconds, or a time with a zone, as '2027-03-01 09:00 Berlin'.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Time>,
    /// Only records from before this time, which may be a span before now, or name a zone.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Time>,
    /// Only records of what was refused.
    #[arg(long)]
    refused: bool,
    /// Print the records as CSV. To verify them, use 'audit export' instead.
    #[arg(long)]
    csv: bool,
}

#[derive(Debug, Clone, Copy)]
enum Time {
    At(Timestamp),
    Ago(Duration),
}

impl Time {
    fn timestamp(self) -> Timestamp {
        match self {
            Self::At(moment) => moment,
            Self::Ago(span) => {
                let span_ms = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
                timestamp(now_ms().saturating_sub(span_ms).max(0))
            }
        }
    }
}

/// A bare number is Unix time, and not a span.
fn parse_time(text: &str) -> Result<Time, String> {
    parse_moment(text).map(Time::At).or_else(|message| {
        let span = parse_span(text).map(Time::Ago);
        span.map_err(|_| format!("{message}, or a span before now (30m, 12h, 7d)"))
    })
}

const MAX_FLAGS: usize = 5;
const HEADINGS: [&str; 7] = [
    "NUMBER", "TIME", "BY", "ACTION", "RESOURCE", "REFUSED", "DETAIL",
];

pub async fn run(session: &Session, command: AuditCommand) -> Result<(), Failure> {
    match command {
        AuditCommand::Tail(args) => tail::run(session, args).await,
        AuditCommand::List(args) => list(session, args).await,
        AuditCommand::Verify { file: None, .. } => verify(session).await,
        AuditCommand::Verify {
            file: Some(file),
            head,
        } => export::verify(session, &file, head.as_deref()),
        AuditCommand::Export(args) => export::export(session, args).await,
    }
}

/// Who, and whether a token or the node itself stands for it.
fn caller_text(record: &v1::AuditRecord) -> String {
    let name = principal_text(record.principal.as_ref());
    match &record.principal {
        Some(principal) if !principal.verified => format!("{name} (unverified)"),
        _ => name,
    }
}

/// What happened, with the flags that its resource does not name.
fn told(record: &v1::AuditRecord) -> String {
    let is_named = record
        .flags
        .iter()
        .all(|flag| record.resource.ends_with(&format!("/{flag}")));

    let flags = Cut::new(&record.flags, MAX_FLAGS).lines();

    let flags = if is_named {
        String::new()
    } else {
        format!("flags: {}", flags.join(", "))
    };

    // A change request's detail has its summary.
    let title = if AuditAction::of(record).is_some_and(AuditAction::moves_change_request) {
        ""
    } else {
        &record.title
    };

    let parts = [title, &stored::detail(&record.detail), &flags];
    parts
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("; ")
}

fn row(record: &v1::AuditRecord) -> Vec<Cell> {
    vec![
        Cell::number(record.number.to_string()),
        Cell::new(moment_text(record.time.as_ref())),
        Cell::new(caller_text(record)),
        Cell::new(&record.action),
        Cell::new(&record.resource),
        Cell::new(record.refused.to_lowercase()).tone(Tone::Warn),
        Cell::new(told(record)),
    ]
}

async fn list(session: &Session, args: ListArgs) -> Result<(), Failure> {
    let filters = v1::ListAuditRequest {
        flag: args.flag.unwrap_or_default(),
        resource: args.search.unwrap_or_default(),
        principal: args.by.unwrap_or_default(),
        start_time: args.since.map(Time::timestamp),
        end_time: args.until.map(Time::timestamp),
        actions: args.action,
        environment: args.within.unwrap_or_default(),
        refused: args.refused,
        ..Default::default()
    };

    let empty = if filters == v1::ListAuditRequest::default() {
        "no records yet"
    } else {
        "no record matches"
    };

    let all = read_pages(session, args.limit, 500, filters).await?;
    if args.csv {
        if !all.next_page_token.is_empty() {
            session::progress(&format!(
                "warning: more than {} records match; raise --limit",
                args.limit
            ));
        }

        return export::print_csv(&all.records);
    }

    session.show(&all, |page| {
        page.table(&HEADINGS, all.records.iter().map(row).collect(), empty);
        note_older(page, &all.next_page_token, "records");
    })
}

async fn verify(session: &Session) -> Result<(), Failure> {
    let answer = session.read(v1::VerifyAuditRequest {}).await?;
    let head = hex::encode(&answer.head);
    session.show(&answer, |page| {
        if answer.intact {
            page.line(
                Tone::Good,
                format!(
                    "intact: records {} to {}",
                    count_text(answer.first),
                    count_text(answer.last)
                ),
            );
        } else {
            page.line(Tone::Bad, format!("broken: {}", answer.fault));
        }

        page.facts([("head", head)]);
    })?;

    if answer.intact {
        return Ok(());
    }
    Err(Failure::refused(format!("the audit chain is broken: {}", answer.fault)).note(
        "records were changed outside the log, or storage is damaged; keep a copy of the data directory",
    ))
}

/// A record from before level 11 may name every flag.
const MAX_RECORD_BYTES: usize = 16 << 20;

async fn records_from(
    session: &Session,
    from: u64,
) -> Result<tonic::Streaming<v1::AuditRecord>, Failure> {
    let call = |channel, request| async move {
        AdministrationServiceClient::new(channel)
            .max_decoding_message_size(MAX_RECORD_BYTES)
            .tail_audit(request)
            .await
    };
    session
        .client
        .stream(v1::TailAuditRequest { from }, call)
        .await
}
