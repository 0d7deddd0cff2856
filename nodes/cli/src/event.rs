//! `event list|tail|load`.

use std::time::Duration;

use clap::Subcommand;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_text::format::{count_text, number_text, plural, word_of};
use featureops_text::internal::consequences::with_nearest;
use featureops_text::nearest::misspelt;
use featureops_text::span::moment_text;
use featureops_tools::facts::load;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum EventCommand {
    /// List the event names received, with counts and the reasons why events did not count.
    List,
    /// Show a sample of the latest events and what became of each.
    Tail {
        /// Only events with this name.
        name: Option<String>,
        /// Keep printing new events until interrupted.
        #[arg(long, short)]
        follow: bool,
    },
    /// Load past events, such as a warehouse's orders, from a data file. Overlapping loads count once.
    Load(Box<load::LoadArgs>),
}

pub async fn run(session: &Session, command: EventCommand) -> Result<(), Failure> {
    match command {
        EventCommand::List => {
            let listed = received(session).await?;
            session.show(&listed, |page| describe(page, &listed))
        }
        EventCommand::Tail { name, follow } => tail(session, name.as_deref(), follow).await,
        EventCommand::Load(args) => load::run(session, *args).await,
    }
}

/// The event names that have arrived.
pub async fn received(session: &Session) -> Result<v1::ListEventsResponse, Failure> {
    session
        .read(v1::ListEventsRequest {
            parent: session.parent(),
        })
        .await
}

fn verdict_text(verdict: v1::Verdict) -> String {
    word_of(verdict.as_str_name(), "")
}

fn describe(page: &mut Page, listed: &v1::ListEventsResponse) {
    page.list(
        &listed.events,
        "no events have arrived in this environment",
        |event| {
            [
                ("EVENT", Cell::new(&event.name)),
                ("RECEIVED", Cell::number(count_text(event.received))),
                ("COUNTED", Cell::number(count_text(event.counted))),
                (
                    "LAST SEEN",
                    Cell::new(moment_text(event.last_time.as_ref())),
                ),
                ("METRICS", Cell::new(event.metrics.join(", "))),
            ]
        },
    );

    let reasons = listed
        .events
        .iter()
        .flat_map(|event| event.reasons.iter().map(move |reason| (event, reason)));

    let reasons = reasons.map(|(event, reason)| {
        let events = count_text(reason.events);
        let verdict = verdict_text(reason.verdict());
        format!("{}: {events} {verdict}: {}", event.name, reason.detail)
    });

    page.section("Not counted on arrival", Tone::Plain, reasons);
    let partly_kept = listed
        .events
        .iter()
        .filter(|event| !event.properties_not_kept.is_empty());

    page.section(
        "Properties that the history does not keep (add one with: featureops history set --keep NAME)",
        Tone::Plain,
        partly_kept.map(|event| format!("{}: {}", event.name, event.properties_not_kept.join(", "))),
    );

    if listed.evicted_names > 0 {
        page.line(
            Tone::Warn,
            format!(
                "{} made room for newer ones",
                plural(listed.evicted_names, "older name")
            ),
        );
    }
}

fn event_line(page: &mut Page, event: &v1::RecentEvent) {
    let is_counted = event.verdict() == v1::Verdict::Counted;
    let parts = [
        moment_text(event.time.as_ref()),
        event.name.clone(),
        event.value.map(number_text).unwrap_or_default(),
        event.properties.clone(),
        verdict_text(event.verdict()),
        if is_counted || event.detail.is_empty() {
            String::new()
        } else {
            format!("({})", event.detail)
        },
    ];
    let text: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    page.line(
        if is_counted { Tone::Plain } else { Tone::Warn },
        text.join("  "),
    );
}

/// An event may be awaited before its first arrival, so only a slip gets a warning.
async fn warn_of_slip(session: &Session, name: &str) -> Result<(), Failure> {
    let events = received(session).await?.events;
    let known = || events.iter().map(|event| event.name.as_str());
    if known().all(|other| other != name)
        && let Some(meant) = misspelt(name, known())
    {
        let statement = format!("No '{name}' event has been received");
        let warnings = session.client.warnings();
        warnings.print(&with_nearest(&statement, Some(meant)));
    }
    Ok(())
}

async fn tail(session: &Session, name: Option<&str>, follow: bool) -> Result<(), Failure> {
    if let Some(name) = name {
        warn_of_slip(session, name).await?;
    }

    let mut after = 0;
    loop {
        let mut recent = session
            .read(v1::TailEventsRequest {
                parent: session.parent(),
                after,
            })
            .await?;

        let last = recent.events.last().map_or(after, |event| event.sequence);
        let skipped = (last - after).saturating_sub(recent.events.len() as u64);
        if after > 0 && skipped > 0 {
            progress(&format!("{} not in the sample", plural(skipped, "event")));
        }
        after = last;
        recent
            .events
            .retain(|event| name.is_none_or(|name| event.name == name));
        if !follow {
            return session.show(&recent, |page| {
                recent
                    .events
                    .iter()
                    .for_each(|event| event_line(page, event));

                if recent.events.is_empty() {
                    page.line(
                        Tone::Faint,
                        "no recent events; see all names with: featureops event list",
                    );
                }
            });
        }

        for event in &recent.events {
            session.show_next(event, |page| event_line(page, event))?;
        }
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return Ok(()),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}
