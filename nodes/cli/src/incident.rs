//! `incident list|show|resolve|event`: what went wrong, and why.

use clap::Subcommand;
use featureops_guard::report::{incident_summary, plain_readings as wording};
use featureops_guard::suspects;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::{key_of, word_of};
use featureops_text::span::moment_text;

use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum IncidentCommand {
    /// List incidents, newest first.
    #[command(after_help = "Example:\n  featureops incident list --open")]
    List {
        /// Only those that blame this flag.
        #[arg(long, value_name = "KEY")]
        flag: Option<String>,
        /// Only those that are not resolved.
        #[arg(long)]
        open: bool,
    },
    /// Show an incident's cause, segment, logs and next actions.
    #[command(after_help = "Example:\n  featureops incident show 1")]
    Show {
        /// The incident's number.
        number: String,
    },
    /// Close an incident and record its fix. The flag is not resumed.
    #[command(
        after_help = "Example:\n  featureops incident resolve 1 --resolution 'Raised the iOS pool size'"
    )]
    Resolve {
        /// The incident's number.
        number: String,
        /// What fixed it. Similar incidents will show this.
        #[arg(long, value_name = "TEXT")]
        resolution: String,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Record a deploy or an alert, so that incidents around this time list it.
    #[command(after_help = "Example:\n  featureops incident event deploy 'payments 2.4.1'")]
    Event {
        /// The kind of event.
        #[arg(value_parser = ["deploy", "alert"])]
        kind: String,
        /// What happened.
        description: String,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: IncidentCommand) -> Result<(), Failure> {
    let name = |number: String| {
        if number.contains('/') {
            number
        } else {
            names::child(&session.parent(), "incidents", &number)
        }
    };

    match command {
        IncidentCommand::List { flag, open } => list(session, flag.unwrap_or_default(), open).await,
        IncidentCommand::Show { number } => {
            let incident = session
                .read(v1::GetIncidentRequest { name: name(number) })
                .await?;
            session.show(&incident, |page| describe(page, &incident))
        }
        IncidentCommand::Resolve {
            number,
            resolution,
            write,
        } => {
            let request = v1::ResolveIncidentRequest {
                name: name(number),
                resolution,
                ..Default::default()
            };

            let incident = session.writer(&write)?.write(request).await?;
            let verb = verb(write.dry_run, "resolved", "would resolve");
            session.show_done(
                &incident,
                format!("{verb} incident {}", key_of(&incident.name)),
            )
        }
        IncidentCommand::Event {
            kind,
            description,
            write,
        } => {
            let writer = session.writer(&write)?;
            let event = Some(v1::IncidentEvent {
                kind,
                description,
                time: None,
            });

            let request = v1::RecordIncidentEventRequest {
                parent: session.parent(),
                event,
                ..Default::default()
            };

            let event = writer.write(request).await?;
            let verb = verb(write.dry_run, "recorded", "would record");
            session.show_done(&event, format!("{verb} the {}", event.kind))
        }
    }
}

fn blamed(incident: &v1::Incident) -> &str {
    if incident.flag.is_empty() {
        "(none)"
    } else {
        &incident.flag
    }
}

async fn list(session: &Session, flag: String, open: bool) -> Result<(), Failure> {
    let state = i32::from(if open {
        v1::incident::State::Open
    } else {
        v1::incident::State::Unspecified
    });

    let filters = v1::ListIncidentsRequest {
        flag,
        state,
        ..Default::default()
    };

    let all = read_pages(session, MAX_LISTED, 200, filters).await?;

    session.show(&all, |page| {
        page.list(&all.incidents, "no incidents", |incident| {
            let finding = incident
                .findings
                .first()
                .map_or_else(|| incident.summary.clone(), wording::finding);

            [
                ("INCIDENT", Cell::number(key_of(&incident.name))),
                (
                    "STATE",
                    Cell::new(word_of(incident.state().as_str_name(), "STATE_")),
                ),
                (
                    "ONSET",
                    Cell::new(moment_text(incident.onset_time.as_ref())),
                ),
                ("FLAG", Cell::new(blamed(incident))),
                ("FINDING", Cell::new(finding)),
            ]
        });
    })
}

fn section<T>(page: &mut Page, heading: &str, items: &[T], line: impl Fn(&T) -> String) {
    page.section(
        heading,
        Tone::Plain,
        items.iter().map(|item| format!("- {}", line(item))),
    );
}

fn describe(page: &mut Page, incident: &v1::Incident) {
    page.line(Tone::Plain, &incident.summary);
    page.blank();
    page.facts([
        ("state", word_of(incident.state().as_str_name(), "STATE_")),
        ("onset", moment_text(incident.onset_time.as_ref())),
        ("flag", blamed(incident).to_owned()),
        ("variant", incident.variant.clone()),
        ("also shifted", incident.shifted_metrics.join(", ")),
        ("resolution", incident.resolution.clone()),
    ]);

    crate::guardrail::readings(page, "Metrics", &incident.findings);
    section(page, "Flags compared", &incident.suspects, |suspect| {
        format!(
            "{}, variant {}: {}",
            suspect.flag,
            suspect.variant,
            suspects::likelihood(incident, suspect)
        )
    });

    section(page, "Segments", &incident.segments, |segment| {
        format!(
            "{}: total {}, expected {}",
            incident_summary::segment(segment),
            featureops_guard::report::names::digits(segment.actual, 3),
            featureops_guard::report::names::digits(segment.expected, 3)
        )
    });

    section(
        page,
        "Exceptions that grew",
        &incident.exceptions,
        |exception| {
            format!(
                "{} ({:.0} times, expected {:.0})",
                exception.template, exception.count, exception.expected
            )
        },
    );

    section(page, "Failed traces", &incident.trace_ids, String::clone);
    section(page, "Logs that grew", &incident.logs, |log| {
        format!(
            "{} ({:.0} lines, expected {:.0})",
            log.template, log.count, log.expected
        )
    });

    section(page, "Related", &incident.related, |event| {
        format!(
            "{} {}: {}",
            moment_text(event.time.as_ref()),
            event.kind.replace('_', " "),
            event.description
        )
    });

    section(page, "Decisions", &incident.actions, |action| {
        format!(
            "{} ({}) {}",
            key_of(&action.decision),
            action.status,
            action.reason
        )
    });

    section(page, "Similar incidents", &incident.similar, |past| {
        format!(
            "{} ({:.0}% alike): {}",
            key_of(&past.incident),
            past.similarity * 100.0,
            past.resolution
        )
    });

    section(page, "Next actions", &incident.next_actions, String::clone);
}
