//! `experiment find`: the query over experiments and imported results.

mod sheet;

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use featureops_proto::v1;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_filter::Moment;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::metric_condition::Direction;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::{Session, print, progress};
use featureops_terminal::settings::Output;
use featureops_text::internal::outcome::{
    conditions_text, listed_effect_text, order_text, result_text, total_text,
};
use featureops_text::internal::result::reading_text;
use featureops_text::span::{moment_text, parse_moment};
use prost_types::Timestamp;

const PAGE_SIZE: u32 = 1_000;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Outcome {
    Won,
    Lost,
    Inconclusive,
    Mixed,
    Early,
    Blocked,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Movement {
    Improved,
    Worsened,
    Raised,
    Lowered,
    Changed,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Stage {
    Draft,
    Running,
    Paused,
    Tripped,
    Stopped,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Dated {
    Ended,
    Started,
    Created,
    Ran,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Sort {
    Newest,
    Oldest,
    Best,
    Worst,
    Largest,
    Longest,
}

#[derive(Debug, Args)]
pub struct FindArgs {
    /// Only experiments with all these words in their key, flag, hypothesis, tags or primary metric.
    topic: Vec<String>,
    /// Only experiments on this flag.
    #[arg(long, value_name = "KEY")]
    flag: Option<String>,
    /// Only experiments in one of these states. Imported ones are stopped.
    #[arg(long, value_enum, value_delimiter = ',')]
    state: Vec<Stage>,
    /// Only experiments that ended at this time or later, such as 2026-03-01, or with a zone '2026-03-01 09:00 Berlin'.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Timestamp>,
    /// Only experiments that ended before this time, which may name a zone.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    until: Option<Timestamp>,
    /// What must lie between --since and --until.
    #[arg(long, value_enum, default_value = "ended")]
    when: Dated,
    /// Only experiments that this person started. `me` is you.
    #[arg(long, value_name = "PERSON")]
    author: Option<String>,
    /// Only experiments that measure this metric. Outcomes and lifts are then this metric's.
    #[arg(long, value_name = "KEY")]
    metric: Option<String>,
    /// Only experiments in which a variant significantly did this to --metric, or else to the primary metric.
    #[arg(long, value_enum)]
    direction: Option<Movement>,
    /// Only experiments with one of these results.
    #[arg(long, value_enum, value_delimiter = ',')]
    outcome: Vec<Outcome>,
    /// Only experiments that shipped a variant.
    #[arg(long, conflicts_with = "not_shipped")]
    shipped: bool,
    /// Only experiments that ended without shipping, or whose ship was reverted.
    #[arg(long)]
    not_shipped: bool,
    /// The order. Best, worst and largest go by the lift [default: those under way, then the newest].
    #[arg(long, value_enum)]
    sort: Option<Sort>,
    /// Experiments to show. All matches are counted [default: 20, or all with --csv].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: Option<u32>,
    /// Print the list as CSV, with one row for each experiment.
    #[arg(long)]
    csv: bool,
}

/// The experiments that were started and have ended, and the imported ones.
pub fn ended() -> v1::ExperimentFilter {
    v1::ExperimentFilter {
        states: vec![State::Stopped.into()],
        started: true,
        ..Default::default()
    }
}

/// Prints a query's matches as CSV: all of them, unless there is a limit.
pub async fn print_csv(
    session: &Session,
    mut request: v1::FindExperimentsRequest,
    limit: Option<u32>,
) -> Result<(), Failure> {
    request.parent = session.parent();
    request.limit = limit.unwrap_or(PAGE_SIZE);

    let mut experiments = Vec::new();
    loop {
        let found = session.read(request.clone()).await?;
        experiments.extend(found.experiments);
        if found.omitted > 0 && limit.is_none() {
            request.offset += PAGE_SIZE;
            continue;
        }

        for note in &found.notes {
            progress(&format!("note: {note}"));
        }
        if found.omitted > 0 {
            progress(&format!("note: --limit leaves out {} more", found.omitted));
        }
        return print(&sheet::of_experiments(&experiments));
    }
}

fn filter(args: FindArgs) -> v1::ExperimentFilter {
    let direction = match args.direction {
        None => Direction::Unspecified,
        Some(Movement::Improved) => Direction::Improved,
        Some(Movement::Worsened) => Direction::Worsened,
        Some(Movement::Raised) => Direction::Raised,
        Some(Movement::Lowered) => Direction::Lowered,
        Some(Movement::Changed) => Direction::Changed,
    };
    let metric = v1::MetricCondition {
        metric: args.metric.unwrap_or_default(),
        direction: direction.into(),
        negated: false,
    };

    let reading = |outcome| match outcome {
        Outcome::Won => Reading::Better,
        Outcome::Lost => Reading::Worse,
        Outcome::Inconclusive => Reading::Inconclusive,
        Outcome::Mixed => Reading::Mixed,
        Outcome::Early => Reading::Early,
        Outcome::Blocked => Reading::Blocked,
    };
    let state = |stage| match stage {
        Stage::Draft => State::Draft,
        Stage::Running => State::Running,
        Stage::Paused => State::Paused,
        Stage::Tripped => State::Tripped,
        Stage::Stopped => State::Stopped,
    };
    let moment = match args.when {
        Dated::Ended => Moment::Ended,
        Dated::Started => Moment::Started,
        Dated::Created => Moment::Created,
        Dated::Ran => Moment::Unspecified,
    };

    v1::ExperimentFilter {
        topic: args.topic.join(" "),
        flag: args.flag.unwrap_or_default(),
        states: args.state.into_iter().map(state).map(i32::from).collect(),
        start_time: args.since,
        end_time: args.until,
        moment: moment.into(),
        author: args.author.unwrap_or_default(),
        metrics: Vec::from_iter((metric != v1::MetricCondition::default()).then_some(metric)),
        outcomes: args
            .outcome
            .into_iter()
            .map(reading)
            .map(i32::from)
            .collect(),
        shipped: (args.shipped || args.not_shipped).then_some(args.shipped),
        ..Default::default()
    }
}

/// How each experiment that ran here stands, by its key. Only tables show that, so other formats ask for nothing.
pub(super) async fn outcomes(
    session: &Session,
    filter: v1::ExperimentFilter,
) -> BTreeMap<String, v1::ExperimentOutcome> {
    let mut all = BTreeMap::new();
    if session.settings.output != Output::Table {
        return all;
    }

    let mut request = v1::FindExperimentsRequest {
        parent: session.parent(),
        filter: Some(v1::ExperimentFilter {
            origin: v1::experiment_filter::Origin::RanHere.into(),
            ..filter
        }),
        limit: PAGE_SIZE,
        ..Default::default()
    };

    loop {
        let found = match session.read(request.clone()).await {
            Ok(found) => found,
            // The list is still useful without them.
            Err(failure) => {
                progress(&format!(
                    "warning: results are left out: {}",
                    failure.message
                ));
                break;
            }
        };

        for outcome in found.experiments {
            let key = outcome.entry.as_ref().map(|entry| entry.id.clone());
            all.insert(key.unwrap_or_default(), outcome);
        }
        if found.omitted == 0 {
            break;
        }
        request.offset += PAGE_SIZE;
    }
    all
}

/// Such as `on: better, large: worse`.
pub(super) fn readings_text(outcome: &v1::ExperimentOutcome) -> String {
    let readings = outcome
        .variants
        .iter()
        .map(|variant| format!("{}: {}", variant.variant, reading_text(variant.reading())));
    Vec::from_iter(readings).join(", ")
}

fn row(outcome: &v1::ExperimentOutcome) -> [(&'static str, Cell); 7] {
    let entry = outcome.entry.clone().unwrap_or_default();
    let state = match entry.source.as_str() {
        "" => outcome.state().as_str_name().to_lowercase(),
        _ => "imported".to_owned(),
    };

    [
        ("EXPERIMENT", Cell::new(&entry.id)),
        ("STATE", Cell::new(state)),
        ("RESULT", Cell::new(result_text(outcome))),
        (
            "LIFT",
            Cell::new(listed_effect_text(outcome).unwrap_or_default()),
        ),
        ("SHIPPED", Cell::new(&entry.shipped_variant)),
        ("AUTHOR", Cell::new(&outcome.author)),
        ("ENDED", Cell::new(moment_text(entry.end_time.as_ref()))),
    ]
}

pub async fn run(session: &Session, args: FindArgs) -> Result<(), Failure> {
    let order = match args.sort {
        None => Order::Unspecified,
        Some(Sort::Newest) => Order::Newest,
        Some(Sort::Oldest) => Order::Oldest,
        Some(Sort::Best) => Order::Best,
        Some(Sort::Worst) => Order::Worst,
        Some(Sort::Largest) => Order::Largest,
        Some(Sort::Longest) => Order::Longest,
    };

    let limit = args.limit;
    let is_csv = args.csv;
    let filter = filter(args);
    let mut conditions = conditions_text(&filter);
    if order != Order::Unspecified {
        conditions += &format!(", {}", order_text(order));
    }

    let request = v1::FindExperimentsRequest {
        parent: session.parent(),
        filter: Some(filter),
        order: order.into(),
        limit: limit.unwrap_or(20),
        ..Default::default()
    };
    if is_csv {
        return print_csv(session, request, limit).await;
    }

    let found = session.read(request).await?;
    session.show(&found, |page| {
        page.line(Tone::Plain, total_text(&found) + &conditions);
        if !found.experiments.is_empty() {
            page.list(&found.experiments, "", row);
        }
        page.lines(Tone::Warn, &found.notes);
    })
}
