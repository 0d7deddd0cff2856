//! `history status|set|flush|check`.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use featureops_api::unary;
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_proto::v1;
use featureops_terminal::failure;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs};
use featureops_text::format::count_text;
use featureops_text::span::{moment_text, parse_span};
use indicatif::HumanBytes;

#[derive(Debug, Subcommand)]
pub enum HistoryCommand {
    /// Show the settings, the size and any gaps.
    Status,
    /// Change the settings. Options that are left out keep their value.
    Set(Box<SetArgs>),
    /// Write buffered events to files now, for tools that read the files.
    Flush,
    /// Compare the list of files with storage, repair what can be repaired, and report the rest. Exits with 1 if a problem remains.
    Check {
        /// Turn missing and damaged files into gaps, and stop watching earlier places. It cannot be undone.
        #[arg(long)]
        give_up: bool,
    },
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  featureops history set --on --url s3://analytics/featureops
  featureops history set --retention 180d --max-size 50GiB
  featureops history set --keep coupon --keep shipping.method")]
pub struct SetArgs {
    /// Keep events from now on.
    #[arg(long, conflicts_with = "off")]
    on: bool,
    /// Stop keeping events. Existing files stay until their retention ends.
    #[arg(long)]
    off: bool,
    /// A folder that all nodes share, or s3://bucket/prefix. An empty value selects a single node's data folder. The files move there.
    #[arg(long)]
    url: Option<String>,
    /// How long events are kept after they arrive, also loaded ones that are older, 1d to 400d [initially: 90d].
    #[arg(long, value_name = "DAYS", value_parser = parse_days)]
    retention: Option<u32>,
    /// The size at which the oldest files are deleted, such as 500MiB [initially: 10GiB].
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_size: Option<u64>,
    /// Also keep this event property or user attribute from now on. Repeatable.
    #[arg(long, value_name = "NAME")]
    keep: Vec<String>,
    /// Stop keeping a property: undo its --keep, or leave out its numbers. Existing files keep it. Repeatable.
    #[arg(long, value_name = "NAME")]
    no_keep: Vec<String>,
    /// The HTTP address of a ClickHouse server that runs queries. An empty value runs them on the node.
    #[arg(long, value_name = "URL")]
    clickhouse: Option<String>,
    /// Where ClickHouse finds the history, if not at the same path: a folder or an http(s) address on S3.
    #[arg(long, value_name = "PATH")]
    clickhouse_path: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

fn parse_days(text: &str) -> Result<u32, String> {
    let seconds = parse_span(text)?.as_secs();
    u32::try_from(seconds / (DAY_SECONDS as u64))
        .ok()
        .filter(|days| *days > 0 && seconds % (DAY_SECONDS as u64) == 0)
        .ok_or_else(|| "must be whole days, such as 90d".to_owned())
}

fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = text.split_at(
        text.find(|character: char| !character.is_ascii_digit())
            .unwrap_or(text.len()),
    );

    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        "tib" => 1 << 40,
        _ => 0,
    };

    let bytes = number
        .parse::<u64>()
        .ok()
        .and_then(|number| number.checked_mul(factor));

    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| "must be a whole number with a unit, such as 500MiB or 20GB".to_owned())
}

pub async fn run(session: &Session, command: HistoryCommand) -> Result<(), Failure> {
    let is_check = matches!(command, HistoryCommand::Check { .. });
    let write = match &command {
        HistoryCommand::Set(args) => args.write.clone(),
        _ => WriteArgs::default(),
    };
    let history = match command {
        HistoryCommand::Check { give_up } => check(session, give_up).await?,
        HistoryCommand::Status => fetch(session).await?,
        HistoryCommand::Set(args) => match set(session, args.as_ref().clone()).await {
            // A new cluster writes its first settings by itself, perhaps at this moment.
            Err(failure) if failure.exit == failure::Exit::Conflict => set(session, *args).await?,
            other => other?,
        },
        HistoryCommand::Flush => {
            session
                .client
                .stream(v1::FlushHistoryRequest {}, unary)
                .await?
        }
    };

    session.show_write(&history, &write, |page, history| {
        describe(page, history, write.dry_run);
    })?;
    if is_check && !history.problem.is_empty() {
        return Err(Failure::found("the history has a problem"));
    }
    Ok(())
}

async fn check(session: &Session, give_up: bool) -> Result<v1::History, Failure> {
    session
        .client
        .stream(v1::CheckHistoryRequest { give_up }, unary)
        .await
}

async fn fetch(session: &Session) -> Result<v1::History, Failure> {
    session.read(v1::GetHistoryRequest {}).await
}

async fn set(session: &Session, args: SetArgs) -> Result<v1::History, Failure> {
    let current = fetch(session).await?;
    let old = current.settings.unwrap_or_default();
    let unlisted = args
        .no_keep
        .iter()
        .filter(|name| !old.keep.contains(name))
        .cloned();

    let no_keep: BTreeSet<String> = old
        .no_keep
        .into_iter()
        .filter(|name| !args.keep.contains(name))
        .chain(unlisted)
        .collect();

    let mut keep: Vec<String> = old
        .keep
        .into_iter()
        .chain(args.keep)
        .filter(|name| !args.no_keep.contains(name))
        .collect();

    keep.sort();
    keep.dedup();

    let moves = args
        .url
        .as_ref()
        .is_some_and(|url| *url != old.url && (!url.is_empty() || !args.off))
        && !args.write.dry_run;

    let settings = v1::HistorySettings {
        enabled: args.on || (old.enabled && !args.off),
        url: args.url.unwrap_or(old.url),
        retention_days: args.retention.unwrap_or(old.retention_days),
        max_bytes: args.max_size.unwrap_or(old.max_bytes),
        keep,
        no_keep: no_keep.into_iter().collect(),
        clickhouse_url: args.clickhouse.unwrap_or(old.clickhouse_url),
        clickhouse_path: args.clickhouse_path.unwrap_or(old.clickhouse_path),
    };

    let request = v1::SetHistoryRequest {
        settings: Some(settings),
        etag: current.etag,
        ..Default::default()
    };

    let history = session.writer(&args.write)?.write(request).await?;
    if moves && history.files > 0 {
        check(session, false).await
    } else {
        Ok(history)
    }
}

fn describe(page: &mut Page, history: &v1::History, dry_run: bool) {
    let settings = history.settings.clone().unwrap_or_default();
    if !history.problem.is_empty() {
        page.line(
            Tone::Bad,
            format!("the event history has a problem: {}", history.problem),
        );
    } else if dry_run {
        let state = if settings.enabled { "on" } else { "off" };
        page.line(Tone::Plain, format!("the event history would be {state}"));
    } else if settings.enabled {
        page.line(Tone::Good, "the event history is on");
    } else {
        page.line(
            Tone::Warn,
            "the event history is off; turn it on with: featureops history set --on",
        );
    }

    let some = |count: u64| {
        if count == 0 {
            String::new()
        } else {
            count_text(count)
        }
    };

    page.facts([
        ("location", history.location.clone()),
        ("since", moment_text(history.start_time.as_ref())),
        (
            "retention",
            format!(
                "{}d from an event's arrival or load",
                settings.retention_days
            ),
        ),
        (
            "size",
            format!(
                "{} of {}",
                HumanBytes(history.bytes),
                HumanBytes(settings.max_bytes)
            ),
        ),
        ("files", count_text(history.files)),
        ("events written", count_text(history.events)),
        ("buffered events", count_text(history.buffered_events)),
        ("lost events", some(history.lost_events)),
        ("pending erasures", some(history.pending_erasures)),
        ("last check", moment_text(history.check_time.as_ref())),
        ("kept by default", history.default_keep.join(", ")),
        ("also kept", settings.keep.join(", ")),
        ("not kept", settings.no_keep.join(", ")),
        ("ClickHouse", settings.clickhouse_url),
    ]);

    if !history.check_problems.is_empty() || !history.check_notes.is_empty() {
        page.heading("Storage");
    }
    for (tone, lines) in [
        (Tone::Bad, &history.check_problems),
        (Tone::Plain, &history.check_notes),
    ] {
        page.lines(tone, lines.iter().map(|line| format!("- {line}")));
    }

    gaps(page, &history.gaps);
}

pub fn gaps(page: &mut Page, gaps: &[v1::HistoryGap]) {
    if !gaps.is_empty() {
        page.heading("Missing events");
    }
    for gap in gaps {
        let range = match (gap.start_time.as_ref(), gap.end_time.as_ref()) {
            (None, None) => String::new(),
            (None, end) => format!("before {}: ", moment_text(end)),
            (start, None) => format!("from {}: ", moment_text(start)),
            (start, end) => format!("{} to {}: ", moment_text(start), moment_text(end)),
        };
        page.line(Tone::Warn, format!("- {range}{}", gap.text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit_and_retention_needs_whole_days() {
        assert_eq!(
            (parse_size("2GiB"), parse_size("5 mb")),
            (Ok(2 << 30), Ok(5_000_000))
        );
        for text in ["10", "0GB", "1.5GB", "GB", "99999999999999TB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
        assert_eq!(parse_days("48h"), Ok(2));
        assert!(parse_days("36h").is_err() && parse_days("0s").is_err());
    }
}
