//! `experiment run|create|edit|discard|start|pause|stop|status|analyze|series|sample|list|get|set-allocation|layer-share`.

mod added_metrics;
mod allocation;
pub mod analyze;
pub mod check;
mod close;
mod conclusion;
mod definition;
mod draft;
mod end;
mod export;
mod find;
pub mod phases;
pub mod policy;
pub mod ramp;
pub mod results;
mod run;
pub mod series;
pub mod status;
pub mod summary;

use clap::{Args, Subcommand};
use featureops_proto::Collection::Experiments;
use featureops_proto::internal::rules_versions;
use featureops_proto::v1;
use featureops_terminal::calls::{self, experiment as fetch, start_experiment as start};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_terminal::session::{Session, WriteArgs, progress, verb};
use featureops_text::format;
use featureops_text::format::{key_of, share_text, word_of};
use featureops_text::internal::pause;
use featureops_text::internal::result::planned_users;
use featureops_text::span::{moment_text, span_text};
use featureops_tools::uplift::live;

pub use self::definition::guardrail;
pub use self::find::{ended, print_csv};
pub use self::run::share::parse as parse_enrolled_share;
use super::autonomy::Level;
use super::layer;
use super::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum ExperimentCommand {
    /// Start an even A/B test of a flag's variants, and define its metrics if needed.
    Run(Box<run::RunArgs>),
    /// Show an experiment's definition.
    Get { key: String },
    /// List the environment's experiments.
    List,
    /// Select experiments and imported results by topic, period, author, result or shipping.
    #[command(
        after_help = "Example:\n  featureops experiment find checkout --outcome won --since 2026-01-01 --sort best"
    )]
    Find(Box<find::FindArgs>),
    /// Create a draft experiment on a flag.
    Create(Box<draft::CreateArgs>),
    /// Change a draft, or the excluded segments of a started experiment. Options that are left out keep their value.
    Edit(Box<draft::EditArgs>),
    /// Delete a draft and free its key.
    Discard {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Start or resume an experiment.
    Start {
        key: String,
        /// What the experiment may do by itself to increase traffic [default: unchanged, initially recommend].
        #[arg(long, value_enum, ignore_case = true)]
        autonomy: Option<Level>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Pause traffic changes and shipping. Users still get the variants, and guardrails keep acting.
    Pause {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Stop enrolling users, while enrolled users' windows finish
    ///
    /// Enrolled users keep their variant and their events count. New users get the flag's default. The
    /// split can no longer change, and enrollment cannot be reopened.
    Close {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Add metrics of any kind to a started experiment's result. They are computed from the event history.
    AddMetric(added_metrics::MetricsArgs),
    /// Remove metrics that were added with add-metric.
    RemoveMetric(added_metrics::MetricsArgs),
    /// Stop an experiment. The flag serves its default variant again, or the one given with --ship.
    Stop {
        key: String,
        /// The variant that becomes the flag's default. For a contextual bandit, `personalized` adds its rules to the flag.
        #[arg(long = "ship", value_name = "VARIANT")]
        serve: Option<String>,
        #[command(flatten)]
        texts: conclusion::Texts,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Record what the team decided and learned. A text that is left out stays as it is.
    #[command(
        after_help = "Example:\n  featureops experiment conclude checkout-test --learned 'Guests leave at the address form'"
    )]
    Conclude {
        key: String,
        #[command(flatten)]
        texts: conclusion::Texts,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Show the result, with every metric, and the traffic split.
    Status {
        key: String,
        /// Refresh on every change until interrupted.
        #[arg(long)]
        watch: bool,
    },
    /// Review a draft's hypothesis, guardrails, sample size and duration.
    Check(check::CheckArgs),
    /// Show the stored results of ended experiments.
    #[command(subcommand)]
    Summary(summary::SummaryCommand),
    /// Find which users a variant helps, and derive targeting rules.
    Uplift(live::LiveArgs),
    /// Analyze the results and recommend whether to ship.
    Analyze(analyze::AnalyzeArgs),
    /// Compute any metric from the event history, with filters and breakdowns. Also works after the end.
    Query(Box<crate::query::QueryArgs>),
    /// Write one row for each user of the result, with their variant, metrics and attributes, as CSV or Parquet.
    Export(export::ExportArgs),
    /// Show a metric by minute or hour.
    Series(series::SeriesArgs),
    /// Break a sample of users down by the experiment's dimensions.
    Sample(series::SampleArgs),
    /// Change the share of users that an experiment enrolls: its share of a layer, or that of 'run --share'
    ///
    /// An increase keeps every enrolled user's variant and the result; a decrease starts a new phase. On a running or paused
    /// experiment, this starts a cool-down.
    LayerShare {
        key: String,
        /// The new share, such as 30%.
        #[arg(value_parser = parse_share)]
        share: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set the traffic split manually. Starts a new phase, and a cool-down for automatic decisions.
    SetAllocation {
        key: String,
        /// Each variant's share in percent or basis points, e.g. off=75% on=25%.
        #[arg(required = true, value_name = "VARIANT=SHARE")]
        shares: Vec<String>,
        /// Let enrolled users keep their variant, and continue the current phase. In-process clients still move everyone.
        #[arg(long)]
        new_users_only: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

/// Options of a change to an existing resource.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// Fail if the experiment changed since this etag was read.
    #[arg(long)]
    pub(super) etag: Option<String>,
    #[command(flatten)]
    pub(super) write: WriteArgs,
}

pub async fn run(session: &Session, command: ExperimentCommand) -> Result<(), Failure> {
    match command {
        ExperimentCommand::Get { key } => {
            let experiment = fetch(session, &key).await?;
            session.show(&experiment, |page| describe(page, &experiment))
        }
        ExperimentCommand::Run(args) => Box::pin(run::run(session, &args)).await,
        ExperimentCommand::List => list(session).await,
        ExperimentCommand::Find(args) => find::run(session, *args).await,
        ExperimentCommand::Create(args) => draft::create(session, &args).await,
        ExperimentCommand::Edit(args) => draft::edit(session, *args).await,
        ExperimentCommand::Discard { key, change } => draft::discard(session, &key, change).await,
        ExperimentCommand::Start {
            key,
            autonomy,
            change,
        } => {
            let dry_run = change.write.dry_run;
            let request = v1::StartExperimentRequest {
                name: session.name(Experiments, &key)?,
                autonomy: autonomy
                    .map_or(v1::AutonomyLevel::Unspecified, Level::message)
                    .into(),
                request_id: change.write.request.id()?,
                validate_only: dry_run,
                etag: change.etag.unwrap_or_default(),
            };

            let started = start(session, request).await?;
            show_written(session, &started, verb(dry_run, "started", "would start"))?;
            check::warn_of_obstacles(session, &key).await;
            if !dry_run {
                // What it may do without a person depends on it, and a start without --autonomy does not say it.
                // It is started, whatever becomes of this question.
                let levels = calls::experiment_status(session, &key)
                    .await
                    .ok()
                    .and_then(|status| status.autonomy);

                if let Some(levels) = levels {
                    progress(&format!(
                        "while it runs: {}",
                        super::autonomy::levels_text(&levels)
                    ));
                }

                crate::metric::state_goal(session, &started.primary_metric).await;
            }

            Ok(())
        }
        ExperimentCommand::Pause { key, change } => {
            let writer = session.writer(&change.write)?;
            let request = v1::PauseExperimentRequest {
                name: session.name(Experiments, &key)?,
                etag: change.etag.unwrap_or_default(),
                ..Default::default()
            };

            let paused = writer.change(request).await?;
            session.show(&paused, |page| {
                let verb = verb(change.write.dry_run, "paused", "would pause");
                page.line(Tone::Good, written_line(&paused, verb));
                page.line(Tone::Plain, pause::who_is_served(&paused, str::to_owned));
                page.line(
                    Tone::Plain,
                    format!(
                        "To take the variants away, run: featureops trip {} --reason TEXT --environment {}",
                        paused.flag,
                        session.settings.environment
                    ),
                );
            })
        }
        ExperimentCommand::Close { key, change } => close::run(session, &key, change).await,
        ExperimentCommand::AddMetric(args) => added_metrics::add(session, args).await,
        ExperimentCommand::RemoveMetric(args) => added_metrics::remove(session, args).await,
        ExperimentCommand::Stop {
            key,
            serve,
            texts,
            change,
        } => Box::pin(conclusion::stop(session, &key, serve, texts, change)).await,
        ExperimentCommand::Conclude { key, texts, write } => {
            conclusion::run(session, &key, texts, &write).await
        }
        ExperimentCommand::Status { key, watch } => status::run(session, &key, watch).await,
        ExperimentCommand::Check(args) => check::run(session, args).await,
        ExperimentCommand::Uplift(args) => Box::pin(live::run(session, args)).await,
        ExperimentCommand::Summary(command) => summary::run(session, command).await,
        ExperimentCommand::Analyze(args) => analyze::run(session, args).await,
        ExperimentCommand::Query(args) => {
            Box::pin(crate::query::run(session, Experiments, *args)).await
        }
        ExperimentCommand::Export(args) => Box::pin(export::run(session, args)).await,
        ExperimentCommand::Series(args) => series::series(session, args).await,
        ExperimentCommand::Sample(args) => series::sample(session, args).await,
        ExperimentCommand::LayerShare { key, share, change } => {
            layer::set_share(session, &key, share, change).await
        }
        ExperimentCommand::SetAllocation {
            key,
            shares,
            new_users_only,
            change,
        } => allocation::run(session, &key, &shares, new_users_only, change).await,
    }
}

async fn all(session: &Session) -> Result<v1::ListExperimentsResponse, Failure> {
    read_pages(
        session,
        MAX_LISTED,
        200,
        v1::ListExperimentsRequest::default(),
    )
    .await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = all(session).await?;
    let outcomes = find::outcomes(session, v1::ExperimentFilter::default()).await;
    let none = "no experiments in this environment; start one with: featureops experiment run FLAG --metric EVENT";
    session.show(&all, |page| {
        page.list(all.experiments.iter(), none, |experiment| {
            let (state, tone) = state(experiment);
            let result = outcomes
                .get(key_of(&experiment.name))
                .map(find::readings_text);
            [
                ("EXPERIMENT", Cell::new(key_of(&experiment.name))),
                ("STATE", Cell::new(state).tone(tone)),
                ("FLAG", Cell::new(&experiment.flag)),
                ("PRIMARY METRIC", Cell::new(&experiment.primary_metric)),
                ("ALLOCATION", Cell::new(allocation_text(experiment))),
                (
                    "STARTED",
                    Cell::new(moment_text(experiment.start_time.as_ref())),
                ),
                ("RESULT", Cell::new(result.unwrap_or_default())),
                ("SHIPPED", Cell::new(&experiment.shipped_variant)),
            ]
        });
    })
}

/// The state in a word, and how it is meant.
pub fn state(experiment: &v1::Experiment) -> (String, Tone) {
    use v1::experiment::State;
    let tone = match experiment.state() {
        State::Running => Tone::Good,
        State::Paused => Tone::Warn,
        State::Tripped => Tone::Bad,
        State::Unspecified | State::Draft | State::Stopped => Tone::Faint,
    };
    (word_of(experiment.state().as_str_name(), "STATE_"), tone)
}

/// `off 50%, on 50%, within 20% of its audience`.
fn allocation_text(experiment: &v1::Experiment) -> String {
    let split = split_text(experiment);
    match experiment.layer_share_basis_points {
        share @ 1..10_000 if experiment.allocation.is_some() => {
            format!("{split}, within {} of its audience", share_text(share))
        }
        _ => split,
    }
}

/// `off 75 %, on 25 %`, or the arms while nothing is allocated.
fn split_text(experiment: &v1::Experiment) -> String {
    let arms = experiment.arms.iter().map(|arm| arm.variant.as_str());
    match &experiment.allocation {
        Some(allocation) => arms
            .zip(&allocation.weights_basis_points)
            .filter(|(_, weight)| **weight > 0 || !policy::is_search(experiment))
            .map(|(variant, weight)| format!("{variant} {}", share_text(*weight)))
            .collect::<Vec<_>>()
            .join(", "),
        None => arms.collect::<Vec<_>>().join(", "),
    }
}

fn describe(page: &mut Page, experiment: &v1::Experiment) {
    let (state, tone) = state(experiment);
    page.line(tone, format!("{} is {state}", key_of(&experiment.name)));
    page.facts([
        ("name", experiment.name.clone()),
        ("flag", experiment.flag.clone()),
        ("hypothesis", experiment.hypothesis.clone()),
        ("audience", experiment.audience.clone()),
        ("primary metric", experiment.primary_metric.clone()),
        ("secondary", experiment.secondary_metrics.join(", ")),
        ("added later", experiment.added_metrics.join(", ")),
        ("leaves out", experiment.excluded_segments.join(", ")),
        ("randomized by", experiment.unit_attribute.clone()),
        ("dimensions", experiment.dimensions.join(", ")),
        (
            "covariates",
            experiment
                .covariates
                .iter()
                .map(|covariate| covariate.attribute.as_str())
                .collect::<Vec<_>>()
                .join(", "),
        ),
        ("policy", policy::text(experiment)),
        ("allocation", split_text(experiment)),
        ("layer", layer::layer_text(experiment)),
        ("held out by", layer::holdouts_text(experiment)),
        (
            "control floor",
            share_text(featureops_state::control_floor(experiment)),
        ),
        (
            "min duration",
            if experiment.rules_version == rules_versions::FIRST {
                String::new()
            } else {
                span_text(featureops_state::min_duration_seconds(experiment))
            },
        ),
        (
            "sticky",
            if experiment.no_sticky {
                "no".to_owned()
            } else {
                String::new()
            },
        ),
        ("shipped", experiment.shipped_variant.clone()),
        ("new-arm cap", share_text(ramp::cap(experiment))),
        (
            "planned users",
            planned_users(experiment)
                .map(format::count_text)
                .unwrap_or_default(),
        ),
        (
            "cool-down",
            span_text(experiment.cool_down_seconds.unwrap_or(300)),
        ),
        ("started", moment_text(experiment.start_time.as_ref())),
        (
            "enrollment closed",
            experiment
                .enrollment_close_time
                .map(|time| moment_text(Some(&time)))
                .unwrap_or_default(),
        ),
        ("ended", moment_text(experiment.end_time.as_ref())),
        ("etag", experiment.etag.clone()),
    ]);

    page.heading("Arms");
    page.list(
        experiment.arms.iter().enumerate(),
        "no variants",
        |(place, arm)| {
            [
                ("VARIANT", Cell::new(&arm.variant)),
                ("ROLE", Cell::new(if place == 0 { "control" } else { "" })),
                (
                    "STATUS",
                    Cell::new(if arm.established {
                        "established"
                    } else {
                        "new"
                    }),
                ),
            ]
        },
    );

    ramp::steps(page, &experiment.ramp_steps);
    page.list_under("Guardrails", &experiment.guardrails, |guardrail| {
        let limit = if guardrail.limit_basis_points == 0 {
            500
        } else {
            guardrail.limit_basis_points
        };

        let units =
            if guardrail.minimum_units == 0 && experiment.rules_version == rules_versions::FIRST {
                1_000
            } else {
                guardrail.minimum_units
            };

        [
            (
                "METRIC",
                Cell::new(format!("{} {}", guardrail.statistic, guardrail.metric).trim()),
            ),
            ("MAX REGRESSION", Cell::number(share_text(limit))),
            ("MIN UNITS", Cell::number(format::count_text(units))),
        ]
    });
}

fn written_line(experiment: &v1::Experiment, verb: &str) -> String {
    format!(
        "{verb} experiment {}: {}, {}",
        key_of(&experiment.name),
        state(experiment).0,
        allocation_text(experiment)
    )
}

fn show_written(session: &Session, experiment: &v1::Experiment, verb: &str) -> Result<(), Failure> {
    session.show(experiment, |page| {
        page.line(Tone::Good, written_line(experiment, verb));

        if experiment.state() == v1::experiment::State::Draft && verb == "created" {
            page.line(
                Tone::Plain,
                format!(
                    "start it with: featureops experiment start {}",
                    key_of(&experiment.name)
                ),
            );
        }
    })
}
