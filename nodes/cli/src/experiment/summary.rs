//! `experiment summary get|list`: the stored results of ended experiments.

use clap::Subcommand;
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::Session;
use featureops_text::format::{count_text, key_of, word_of};
use featureops_text::span::moment_text;

use super::find;
use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum SummaryCommand {
    /// Show an ended experiment's design and result.
    #[command(after_help = "Example:\n  featureops experiment summary get checkout-test")]
    Get {
        /// The experiment's key.
        key: String,
    },
    /// List ended experiments with their results.
    #[command(after_help = "Example:\n  featureops experiment summary list --flag checkout")]
    List {
        /// Only experiments on this flag.
        #[arg(long, value_name = "KEY")]
        flag: Option<String>,
        /// Print the list as CSV, with one row for each experiment.
        #[arg(long)]
        csv: bool,
    },
}

pub async fn run(session: &Session, command: SummaryCommand) -> Result<(), Failure> {
    match command {
        SummaryCommand::Get { key } => get(session, key).await,
        SummaryCommand::List { flag, csv: true } => {
            let request = v1::FindExperimentsRequest {
                filter: Some(v1::ExperimentFilter {
                    flag: flag.unwrap_or_default(),
                    origin: v1::experiment_filter::Origin::RanHere.into(),
                    ..find::ended()
                }),
                ..Default::default()
            };
            find::print_csv(session, request, None).await
        }
        SummaryCommand::List { flag, csv: false } => list(session, flag.unwrap_or_default()).await,
    }
}

async fn get(session: &Session, key: String) -> Result<(), Failure> {
    let name = if key.contains('/') {
        key
    } else {
        format!("{}/summaries/{key}", session.parent())
    };
    let hint = |failure: Failure| {
        if failure.exit == Exit::NotFound {
            failure.note("a summary is written a few seconds after an experiment ends; until then, use `experiment analyze`")
        } else {
            failure
        }
    };
    let summary = session
        .read(v1::GetExperimentSummaryRequest { name })
        .await
        .map_err(hint)?;
    session.show(&summary, |page| describe(page, &summary))
}

async fn list(session: &Session, flag: String) -> Result<(), Failure> {
    let ended = v1::ExperimentFilter {
        flag: flag.clone(),
        states: vec![v1::experiment::State::Stopped.into()],
        ..Default::default()
    };
    let filters = v1::ListExperimentSummariesRequest {
        flag,
        ..Default::default()
    };

    let all = read_pages(session, MAX_LISTED, 200, filters).await?;
    let mut outcomes = find::outcomes(session, ended).await;
    let mut rows: Vec<Vec<Cell>> = all
        .summaries
        .iter()
        .map(|summary| row(summary, outcomes.remove(key_of(&summary.name)).as_ref()))
        .collect();
    if all.next_page_token.is_empty() {
        let started = outcomes
            .values()
            .filter(|outcome| outcome.start_time.is_some());
        rows.extend(started.map(unwritten_row));
    }

    session.show(&all, |page| {
        let headings = [
            "EXPERIMENT",
            "FLAG",
            "ENDED",
            "USERS",
            "RESULTS",
            "SHIPPED",
            "SUMMARY",
        ];

        page.table(&headings, rows, "no summaries yet");
    })
}

fn row(summary: &v1::ExperimentSummary, outcome: Option<&v1::ExperimentOutcome>) -> Vec<Cell> {
    let experiment = summary.experiment.clone().unwrap_or_default();
    let analysis = summary.analysis.clone().unwrap_or_default();
    let mut readings = outcome.map(find::readings_text).unwrap_or_default();
    let overall = analysis.outcome.as_ref();
    let users = overall.map(|overall| count_text(overall.users));
    if let Some(overall) = overall.filter(|overall| overall.earlier_decides) {
        readings += &format!(" (phase {})", overall.earlier_phase);
    } else if let Some(earlier) = analysis.earlier_phases.last() {
        readings += &format!(" (phase {})", earlier.number + 1);
    }

    vec![
        Cell::new(key_of(&summary.name)),
        Cell::new(&experiment.flag),
        Cell::new(moment_text(experiment.end_time.as_ref())),
        Cell::number(users.unwrap_or_default()),
        Cell::new(readings),
        Cell::new(&experiment.shipped_variant),
        Cell::new(if summary.archived {
            "final"
        } else {
            "provisional"
        }),
    ]
}

/// An experiment that has just ended.
fn unwritten_row(outcome: &v1::ExperimentOutcome) -> Vec<Cell> {
    let entry = outcome.entry.clone().unwrap_or_default();
    vec![
        Cell::new(&entry.id),
        Cell::new(&entry.flag),
        Cell::new(moment_text(entry.end_time.as_ref())),
        Cell::number(count_text(outcome.users)),
        Cell::new(find::readings_text(outcome)),
        Cell::new(&entry.shipped_variant),
        Cell::new("not written yet"),
    ]
}

fn describe(page: &mut Page, summary: &v1::ExperimentSummary) {
    let experiment = summary.experiment.clone().unwrap_or_default();
    let status = if summary.archived {
        "final"
    } else {
        "provisional until no more late events can arrive"
    };

    page.facts([
        ("summary", status.to_owned()),
        (
            "policy",
            word_of(experiment.policy().as_str_name(), "POLICY_"),
        ),
        ("flag", experiment.flag),
        ("hypothesis", experiment.hypothesis),
        ("started", moment_text(experiment.start_time.as_ref())),
        ("ended", moment_text(experiment.end_time.as_ref())),
        ("served", summary.served_variant.clone()),
    ]);

    super::conclusion::describe(page, summary.conclusion.as_ref());
    page.blank();
    match &summary.analysis {
        Some(analysis) => super::analyze::describe(page, analysis, true),
        None => page.line(
            Tone::Warn,
            format!("no analysis: {}", summary.analysis_unavailable),
        ),
    }
}
