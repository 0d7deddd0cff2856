//! `memory search|similar|search-by-meaning|stats|import|forget|meta`, `design goal` and `variation generate`.

pub mod design;
mod import;
mod meaning;
mod meta;
pub mod variation;

use clap::{Args, Subcommand};
use featureops_automation::memory::text;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_terminal::settings::Output;
use featureops_text::format::key_of;
use featureops_text::internal::outcome::win_rate_text;

use crate::experiment;

const DEFAULT_LIMIT: u32 = 10;

#[derive(Debug, Subcommand)]
pub enum MemoryCommand {
    /// Search ended and imported experiments. Without words, list the newest.
    Search {
        words: Vec<String>,
        /// Only this kind of change, such as social-proof.
        #[arg(long)]
        pattern: Option<String>,
        /// Print the matches as CSV, with one row for each experiment.
        #[arg(long)]
        csv: bool,
        #[command(flatten)]
        options: MatchArgs,
    },
    /// Find experiments like an existing or described one, and forecast its result.
    Similar {
        /// An experiment's id, a description of a change, or two texts as 'OLD -> NEW'.
        #[arg(required = true)]
        subject: Vec<String>,
        /// The two texts are headlines or subject lines, so the built-in model of headlines may compare them.
        #[arg(long)]
        headline: bool,
        #[command(flatten)]
        options: MatchArgs,
    },
    /// Let searches also find texts that mean the same in other words. Each node downloads a model of 91 MB.
    #[command(after_help = "Example:\n  featureops memory search-by-meaning on")]
    SearchByMeaning(meaning::MeaningArgs),
    /// Show success rates by pattern, effects by pattern and metric, calibration and benchmarks.
    Stats {
        /// Only results for this metric [default: each experiment's primary metric].
        #[arg(long)]
        metric: Option<String>,
        /// Print the graph from patterns to metrics in Graphviz format.
        #[arg(long)]
        dot: bool,
    },
    /// Import results from another system, or benchmarks to compare with.
    Import(import::ImportArgs),
    /// Remove an import.
    Forget {
        source: String,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Pool the `effect` and `se` columns of a file by random-effects meta-analysis. Needs no server.
    Meta(meta::MetaArgs),
}

#[derive(Debug, Args)]
pub struct MatchArgs {
    /// The metric of interest.
    #[arg(long)]
    metric: Option<String>,
    /// Experiments to show [default: 10, or all in CSV].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: Option<u32>,
}

fn import_name(session: &Session, source: &str) -> String {
    format!("{}/memory-imports/{source}", session.parent())
}

pub async fn run(session: &Session, command: MemoryCommand) -> Result<(), Failure> {
    let parent = session.parent();
    let found = match command {
        MemoryCommand::Search {
            words,
            pattern,
            csv: true,
            options,
        } => return search_as_csv(session, &words, pattern, options).await,
        MemoryCommand::Search {
            words,
            pattern,
            csv: false,
            options: MatchArgs { metric, limit },
        } => {
            let metric = metric.unwrap_or_default();
            let pattern = pattern.unwrap_or_default();
            let request = v1::SearchMemoryRequest {
                parent,
                query: words.join(" "),
                limit: limit.unwrap_or(DEFAULT_LIMIT),
                metric,
                pattern,
            };

            session.read(request).await?
        }
        MemoryCommand::Similar {
            subject,
            headline,
            options: MatchArgs { metric, limit },
        } => {
            let request = v1::FindSimilarExperimentsRequest {
                parent,
                query: subject.join(" "),
                limit: limit.unwrap_or(DEFAULT_LIMIT),
                metric: metric.unwrap_or_default(),
                headline,
            };

            session.read(request).await?
        }
        MemoryCommand::SearchByMeaning(args) => return meaning::run(session, &args).await,
        MemoryCommand::Stats { metric, dot } => {
            let request = v1::GetMemoryStatsRequest {
                parent,
                metric: metric.clone().unwrap_or_default(),
            };

            let stats = session.read(request).await?;
            let win_rate = win_rate(session, metric).await;
            return session.show(&stats, |page| {
                if dot {
                    graph(page, &stats)
                } else {
                    page.lines(Tone::Strong, win_rate);
                    describe(page, &stats)
                }
            });
        }
        MemoryCommand::Import(args) => return import::run(session, &args).await,
        MemoryCommand::Forget { source, write } => return forget(session, &source, &write).await,
        MemoryCommand::Meta(args) => return meta::run(Some(session.settings.output), &args),
    };

    session.show(&found, |page| {
        page.lines(Tone::Plain, text::matches(&found).lines())
    })
}

/// The ended and imported experiments, or those of them that measure a metric.
fn remembered(metric: Option<String>) -> v1::ExperimentFilter {
    let condition = metric.map(|metric| v1::MetricCondition {
        metric,
        ..Default::default()
    });
    v1::ExperimentFilter {
        metrics: Vec::from_iter(condition),
        ..experiment::ended()
    }
}

async fn search_as_csv(
    session: &Session,
    words: &[String],
    pattern: Option<String>,
    options: MatchArgs,
) -> Result<(), Failure> {
    let request = v1::FindExperimentsRequest {
        filter: Some(v1::ExperimentFilter {
            pattern: pattern.unwrap_or_default(),
            ..remembered(options.metric)
        }),
        search: words.join(" "),
        ..Default::default()
    };
    experiment::print_csv(session, request, options.limit).await
}

/// The share of experiments that won, as `ask` gives it. Only the table shows it, so other formats ask for nothing.
async fn win_rate(session: &Session, metric: Option<String>) -> Option<String> {
    if session.settings.output != Output::Table {
        return None;
    }
    let request = v1::FindExperimentsRequest {
        parent: session.parent(),
        filter: Some(remembered(metric)),
        limit: 1,
        ..Default::default()
    };

    match session.read(request).await {
        Ok(ended) => win_rate_text(&ended),
        Err(failure) => Some(format!("The win rate is unknown: {}", failure.message)),
    }
}

async fn forget(session: &Session, source: &str, write: &WriteArgs) -> Result<(), Failure> {
    let request = v1::DeleteMemoryImportRequest {
        name: import_name(session, source),
        ..Default::default()
    };
    let removed = session.writer(write)?.write(request).await?;
    session.show_done(
        &removed,
        format!(
            "{} import {source}",
            verb(write.dry_run, "Removed", "Would remove")
        ),
    )
}

fn or_all(name: &str) -> Cell {
    Cell::new(if name.is_empty() { "all" } else { name })
}

fn improvement(group: &v1::MemoryGroup) -> String {
    group.improvement.map(text::lift).unwrap_or_default()
}

fn success_rate(group: &v1::MemoryGroup) -> String {
    let rate = |rate: v1::MemoryEstimate| {
        format!(
            "{:.0}% ({:.0}-{:.0}%)",
            rate.estimate * 100.0,
            rate.lower * 100.0,
            rate.upper * 100.0
        )
    };
    group.success_rate.map(rate).unwrap_or_default()
}

fn describe(page: &mut Page, stats: &v1::MemoryStats) {
    let imports: Vec<_> = stats
        .imports
        .iter()
        .map(|import| format!("{} ({})", key_of(&import.name), import.experiments))
        .collect();

    let calibration = stats.calibration.as_ref().map(|found| {
        format!(
            "error {:.3}, Brier score {:.3}, over {} backtested forecasts",
            found.error, found.brier_score, found.forecasts
        )
    });

    page.facts([
        ("experiments", stats.experiments.to_string()),
        ("imports", imports.join(", ")),
        ("calibration", calibration.unwrap_or_default()),
    ]);

    let row = |group: &v1::MemoryGroup| {
        let [variants, wins, losses] =
            [group.variants, group.wins, group.losses].map(|count| Cell::number(count.to_string()));
        [
            ("PATTERN", or_all(&group.pattern)),
            ("METRIC", or_all(&group.metric)),
            ("VARIANTS", variants),
            ("WINS", wins),
            ("LOSSES", losses),
            ("SUCCESS RATE", success_rate(group).into()),
            ("MEAN IMPROVEMENT", improvement(group).into()),
        ]
    };

    page.heading("Variants by pattern");
    page.list(
        stats.overall.iter().chain(&stats.patterns),
        "no results",
        row,
    );

    page.heading("Variants by pattern and metric");
    page.list(
        stats.graph.iter().filter(|edge| !edge.metric.is_empty()),
        "no results",
        row,
    );

    page.list_under(
        "Mean improvement against benchmarks",
        &stats.benchmarks,
        |comparison| {
            let [own_group, other] = [&comparison.own, &comparison.benchmark]
                .map(|group| group.clone().unwrap_or_default());
            [
                ("SOURCE", Cell::new(&comparison.source)),
                ("PATTERN", or_all(&other.pattern)),
                ("YOURS", improvement(&own_group).into()),
                ("BENCHMARK", improvement(&other).into()),
                ("VERDICT", Cell::new(&comparison.verdict)),
            ]
        },
    );

    page.lines(Tone::Warn, &stats.notes);
    if !stats.notes.is_empty() {
        page.line(
            Tone::Plain,
            "`featureops memory import` adds results from another system.",
        );
    }
}

fn graph(page: &mut Page, stats: &v1::MemoryStats) {
    page.line(Tone::Plain, "digraph evidence { rankdir=LR;");
    for edge in &stats.graph {
        let metric = format!("metric {}", edge.metric);
        let label = format!("{}, n={}", improvement(edge), edge.experiments);
        page.line(
            Tone::Plain,
            format!("  {:?} -> {metric:?} [label={label:?}];", edge.pattern),
        );
    }
    page.line(Tone::Plain, "}");
}

/// Warns before a model's new answer is saved, which takes a confirmation.
fn confirm_unread(session: &Session, what: &str) -> Result<(), Failure> {
    featureops_terminal::session::progress(&format!(
        "warning: the language model has just written {what}, because this node has no earlier list of yours"
    ));
    session.confirm("Save it?")
}
