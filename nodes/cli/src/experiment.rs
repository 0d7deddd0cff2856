//! `experiment create|start|pause|stop|status|analyze|series|sample|list|get|set-allocation|layer-share`.

pub mod analyze;
pub mod check;
mod end;
pub mod policy;
pub mod ramp;
pub mod series;
pub mod status;
pub mod summary;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;

use self::policy::Policy;
use super::autonomy::Level;
use super::failure::Failure;
use super::layer::{self, PlacementArgs, parse_share};
use super::listing::{MAX_LISTED, listed};
use super::page::{Cell, Page, Tone};
use super::render::{self, basis_points_of_percent, key_of, share_text, word_of};
use super::session::{Session, WriteArgs, progress, verb};
use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_text::span::{moment_text, parse_span, span_text};

#[derive(Debug, Subcommand)]
pub enum ExperimentCommand {
    /// Show an experiment's definition.
    Get { key: String },
    /// List the environment's experiments.
    List,
    /// Create a draft experiment on a flag.
    Create(Box<CreateArgs>),
    /// Start or resume an experiment.
    Start {
        key: String,
        /// The flag's growth autonomy while the experiment runs [default: unchanged, initially A2].
        #[arg(long, value_enum, ignore_case = true)]
        autonomy: Option<Level>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Pause automatic decisions and keep the current traffic split.
    Pause {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Stop an experiment. The flag serves its default variant again, or the one given with --ship.
    Stop {
        key: String,
        /// The variant that becomes the flag's default. For a contextual bandit, `personalized` adds its rules to the flag.
        #[arg(long = "ship", visible_alias = "serve", value_name = "VARIANT")]
        serve: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Show arms, metrics, lifts and confidence intervals.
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
    Uplift(crate::uplift::live::LiveArgs),
    /// Analyze the results and recommend whether to ship.
    Analyze(analyze::AnalyzeArgs),
    /// Show a metric by minute or hour.
    Series(series::SeriesArgs),
    /// Break a sample of units down by the experiment's dimensions.
    Sample(series::SampleArgs),
    /// Change an experiment's share of its layer
    ///
    /// An increase keeps all enrolled units; a decrease starts a new generation. On a running or paused
    /// experiment, this starts a cool-down.
    LayerShare {
        key: String,
        /// The new share, e.g. 30% or 3000 basis points.
        #[arg(value_parser = parse_share)]
        share: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set the traffic split manually. Starts a new phase, and a cool-down for automatic decisions.
    SetAllocation {
        key: String,
        /// Each arm's share in percent or basis points, e.g. off=75% on=25%.
        #[arg(required = true, value_name = "ARM=SHARE")]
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

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment create checkout-test --flag checkout --arm off --arm on \\
    --primary-metric conversion --guardrail latency:limit=5%,minimum=2000 --control-floor 10%
  featureops experiment create new-cart-ramp --flag checkout --arm off --arm on --primary-metric conversion \\
    --guardrail errors --policy ramp --step 1%:1h:1000 --step 5%:1h --step 50%:24h:approve --step 100%:24h")]
pub struct CreateArgs {
    key: String,
    /// The whole definition as JSON or YAML; `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["flag", "arm", "established", "primary_metric", "guardrail", "secondary_metric", "policy", "step", "control_floor", "min_duration", "no_sticky", "new_arm_cap", "hypothesis", "planned_units", "cool_down", "bulk_exposes", "seed", "layer", "layer_share", "holdout", "dimension", "covariate"])]
    file: Option<PathBuf>,
    /// The flag's key.
    #[arg(long)]
    flag: Option<String>,
    /// A variant of the flag; the first is control. Repeatable.
    #[arg(long, value_name = "VARIANT")]
    arm: Vec<String>,
    /// An arm known to be safe: it does not count against the cap on new variants. Repeatable.
    #[arg(long, value_name = "VARIANT")]
    established: Vec<String>,
    /// The metric that determines the winner.
    #[arg(long, value_name = "METRIC")]
    primary_metric: Option<String>,
    /// A metric that stops an arm when it regresses, e.g. latency:limit=5%,minimum=1000 (tolerated
    /// regression, minimum units). Repeatable. The option mean, rate or a quantile such as p99 compares
    /// recent events; per-user compares users' totals.
    #[arg(long, value_name = "METRIC[:OPTIONS]")]
    guardrail: Vec<String>,
    /// An additional metric to report. Repeatable.
    #[arg(long, value_name = "METRIC")]
    secondary_metric: Vec<String>,
    #[arg(long, value_enum, default_value = "thompson")]
    policy: Policy,
    /// A step of --policy ramp: SHARE:HOLD[:UNITS][:approve], e.g. 5%:1h:1000. Repeat in increasing order.
    /// UNITS is the number of treatment units required before the next step; `approve` makes the step wait
    /// for human approval.
    #[arg(long, value_name = "STEP")]
    step: Vec<String>,
    /// Minimum traffic to control, e.g. 10% or 1000 basis points [default: 5% for the bandit].
    #[arg(long, value_name = "SHARE", value_parser = crate::layer::parse_basis_points)]
    control_floor: Option<u32>,
    /// The earliest automatic promotion at A5, counted from the start [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    min_duration: Option<Duration>,
    /// Let the bandit move returning users too: more reward, weaker evidence.
    #[arg(long)]
    no_sticky: bool,
    /// Maximum total traffic to arms not marked --established, in percent or basis points [default: 20%].
    #[arg(long, value_name = "SHARE", value_parser = crate::layer::parse_basis_points)]
    new_arm_cap: Option<u32>,
    #[arg(long)]
    hypothesis: Option<String>,
    /// Planned total sample size, at which confidence intervals are tightest [default: 20000].
    #[arg(long, value_name = "UNITS")]
    planned_units: Option<u64>,
    /// How long automatic traffic increases pause after a manual change [default: 5m].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    cool_down: Option<Duration>,
    /// Also record exposures for bulk evaluations.
    #[arg(long)]
    bulk_exposes: bool,
    /// Random seed for automatic decisions [default: generated].
    #[arg(long)]
    seed: Option<u64>,
    /// A context attribute to break results down by, such as country or plan. Repeatable, at most 8.
    #[arg(long, value_name = "ATTRIBUTE")]
    dimension: Vec<String>,
    /// A numeric context attribute measured before exposure, used to reduce variance (CUPED). Append the
    /// decimal places to keep, e.g. spend_last_month:2 [default: 6]. Repeatable, at most 4.
    #[arg(long, value_name = "ATTRIBUTE[:PLACES]")]
    covariate: Vec<String>,
    #[command(flatten)]
    placement: PlacementArgs,
    #[command(flatten)]
    bandit: policy::BanditArgs,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: ExperimentCommand) -> Result<(), Failure> {
    match command {
        ExperimentCommand::Get { key } => {
            let experiment = fetch(session, &key).await?;
            session.show(&experiment, |page| describe(page, &experiment))
        }
        ExperimentCommand::List => list(session).await,
        ExperimentCommand::Create(args) => {
            let dry_run = args.write.dry_run;
            let experiment = definition(session, &args)?;
            let created = create(session, args.write.request.id()?, experiment, dry_run).await?;
            show_written(session, &created, verb(dry_run, "created", "would create"))?;
            if created.rules_version == 0 {
                progress(
                    "warning: sticky assignment and automatic promotion need feature level 4; see: featureops upgrade plan",
                );
            }
            layer::warn_of_place(session, &created).await
        }
        ExperimentCommand::Start { key, autonomy, change } => {
            let dry_run = change.write.dry_run;
            let request = v1::StartExperimentRequest {
                name: session.name(Experiments, &key)?,
                autonomy: autonomy.map_or(v1::AutonomyLevel::Unspecified, Level::message).into(),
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
                let levels = status::fetch(session, &key).await.ok().and_then(|s| s.autonomy);
                if let Some(levels) = levels {
                    progress(&format!("while it runs: {}", super::autonomy::levels_text(&levels)));
                }
            }
            Ok(())
        }
        ExperimentCommand::Pause { key, change } => {
            let id = change.write.request.id()?;
            let request = v1::PauseExperimentRequest {
                name: session.name(Experiments, &key)?,
                request_id: id.clone(),
                validate_only: change.write.dry_run,
                etag: change.etag.unwrap_or_default(),
            };
            let paused = session
                .client
                .write(&id, request, |channel, request| async move {
                    ExperimentServiceClient::new(channel).pause_experiment(request).await
                })
                .await?;
            show_written(session, &paused, verb(change.write.dry_run, "paused", "would pause"))
        }
        ExperimentCommand::Stop { key, serve, change } => end::run(session, &key, serve, change).await,
        ExperimentCommand::Status { key, watch } => status::run(session, &key, watch).await,
        ExperimentCommand::Check(args) => check::run(session, args).await,
        ExperimentCommand::Uplift(args) => Box::pin(crate::uplift::live::run(session, args)).await,
        ExperimentCommand::Summary(command) => summary::run(session, command).await,
        ExperimentCommand::Analyze(args) => analyze::run(session, args).await,
        ExperimentCommand::Series(args) => series::series(session, args).await,
        ExperimentCommand::Sample(args) => series::sample(session, args).await,
        ExperimentCommand::LayerShare { key, share, change } => {
            layer::set_share(session, &key, share, change).await
        }
        ExperimentCommand::SetAllocation { key, shares, new_users_only, change } => {
            set_allocation(session, &key, &shares, new_users_only, change).await
        }
    }
}

/// Reads one experiment.
pub async fn fetch(session: &Session, key: &str) -> Result<v1::Experiment, Failure> {
    let request = v1::GetExperimentRequest { name: session.name(Experiments, key)? };
    session
        .client
        .read(request, |channel, request| async move {
            ExperimentServiceClient::new(channel).get_experiment(request).await
        })
        .await
}

/// Creates one experiment.
pub async fn create(
    session: &Session,
    id: String,
    experiment: v1::Experiment,
    validate_only: bool,
) -> Result<v1::Experiment, Failure> {
    let request =
        v1::CreateExperimentRequest { experiment: Some(experiment), request_id: id.clone(), validate_only };
    session
        .client
        .write(&id, request, |channel, request| async move {
            ExperimentServiceClient::new(channel).create_experiment(request).await
        })
        .await
}

/// Starts one experiment.
pub async fn start(
    session: &Session,
    request: v1::StartExperimentRequest,
) -> Result<v1::Experiment, Failure> {
    let id = request.request_id.clone();
    session
        .client
        .write(&id, request, |channel, request| async move {
            ExperimentServiceClient::new(channel).start_experiment(request).await
        })
        .await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = listed(MAX_LISTED, 200, async |page_size, page_token| {
        let request = v1::ListExperimentsRequest { parent: session.parent(), page_size, page_token };
        let act = |channel, request| async move {
            ExperimentServiceClient::new(channel).list_experiments(request).await
        };
        session.client.read(request, act).await
    })
    .await?;
    session.show(&all, |page| {
        let rows = all
            .experiments
            .iter()
            .map(|experiment| {
                let (state, tone) = state(experiment);
                vec![
                    Cell::new(key_of(&experiment.name)),
                    Cell::new(state).tone(tone),
                    Cell::new(&experiment.flag),
                    Cell::new(&experiment.primary_metric),
                    Cell::new(allocation_text(experiment)),
                    Cell::new(moment_text(experiment.start_time.as_ref())),
                ]
            })
            .collect();
        let headings = ["EXPERIMENT", "STATE", "FLAG", "PRIMARY METRIC", "ALLOCATION", "STARTED"];
        page.table(
            &headings,
            rows,
            "no experiments in this environment; create one with: featureops experiment create",
        );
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

/// `off 75 %, on 25 %`, or the arms while nothing is allocated.
fn allocation_text(experiment: &v1::Experiment) -> String {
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
        ("primary metric", experiment.primary_metric.clone()),
        ("secondary", experiment.secondary_metrics.join(", ")),
        ("dimensions", experiment.dimensions.join(", ")),
        (
            "covariates",
            experiment.covariates.iter().map(|c| c.attribute.as_str()).collect::<Vec<_>>().join(", "),
        ),
        ("policy", policy::text(experiment)),
        ("allocation", allocation_text(experiment)),
        ("layer", layer::layer_text(experiment)),
        ("held out by", layer::holdouts_text(experiment)),
        ("control floor", share_text(featureops_state::control_floor(experiment))),
        (
            "min duration",
            if experiment.rules_version == 0 {
                String::new()
            } else {
                span_text(featureops_state::min_duration_seconds(experiment))
            },
        ),
        ("sticky", if experiment.no_sticky { "no".to_owned() } else { String::new() }),
        ("shipped", experiment.shipped_variant.clone()),
        ("new-arm cap", share_text(ramp::cap(experiment))),
        (
            "planned units",
            render::count_text(if experiment.planned_units == 0 { 20_000 } else { experiment.planned_units }),
        ),
        ("cool-down", span_text(experiment.cool_down_seconds.unwrap_or(300))),
        ("started", moment_text(experiment.start_time.as_ref())),
        ("ended", moment_text(experiment.end_time.as_ref())),
        ("etag", experiment.etag.clone()),
    ]);
    page.heading("Arms");
    let rows = experiment
        .arms
        .iter()
        .enumerate()
        .map(|(place, arm)| {
            vec![
                Cell::new(&arm.variant),
                Cell::new(if place == 0 { "control" } else { "" }),
                Cell::new(if arm.established { "established" } else { "new" }),
            ]
        })
        .collect();
    page.table(&["ARM", "ROLE", "STATUS"], rows, "no arms");
    ramp::steps(page, &experiment.ramp_steps);
    if !experiment.guardrails.is_empty() {
        page.heading("Guardrails");
        let rows = experiment
            .guardrails
            .iter()
            .map(|guardrail| {
                let limit =
                    if guardrail.limit_basis_points == 0 { 500 } else { guardrail.limit_basis_points };
                let units = if guardrail.minimum_units == 0 && experiment.rules_version == 0 {
                    1_000
                } else {
                    guardrail.minimum_units
                };
                vec![
                    Cell::new(format!("{} {}", guardrail.statistic, guardrail.metric).trim()),
                    Cell::number(share_text(limit)),
                    Cell::number(render::count_text(units)),
                ]
            })
            .collect();
        page.table(&["METRIC", "MAX REGRESSION", "MIN UNITS"], rows, "");
    }
}

fn show_written(session: &Session, experiment: &v1::Experiment, verb: &str) -> Result<(), Failure> {
    session.show(experiment, |page| {
        let (state, _) = state(experiment);
        page.line(
            Tone::Good,
            format!(
                "{verb} experiment {}: {state}, {}",
                key_of(&experiment.name),
                allocation_text(experiment)
            ),
        );
        if experiment.state() == v1::experiment::State::Draft && verb == "created" {
            page.line(
                Tone::Plain,
                format!("start it with: featureops experiment start {}", key_of(&experiment.name)),
            );
        }
    })
}

fn definition(session: &Session, args: &CreateArgs) -> Result<v1::Experiment, Failure> {
    let name = session.name(Experiments, &args.key)?;
    if let Some(path) = &args.file {
        let mut experiment: v1::Experiment = render::read_message(path)?;
        if !experiment.name.is_empty() && experiment.name != name {
            return Err(Failure::usage(format!("the file defines {}, not {name}", experiment.name)));
        }
        experiment.name = name;
        return Ok(experiment);
    }
    let (Some(flag), Some(primary_metric)) = (&args.flag, &args.primary_metric) else {
        return Err(Failure::usage(
            "a definition needs --flag, --arm (twice or more) and --primary-metric, or --file",
        ));
    };
    if let Some(stranger) = args.established.iter().find(|variant| !args.arm.contains(variant)) {
        return Err(Failure::usage(format!("--established {stranger} is not an --arm")));
    }
    let guardrails = args.guardrail.iter().map(|text| guardrail(text)).collect::<Result<_, _>>()?;
    Ok(v1::Experiment {
        name,
        flag: flag.clone(),
        arms: args
            .arm
            .iter()
            .map(|variant| v1::Arm {
                variant: variant.clone(),
                established: args.established.contains(variant),
            })
            .collect(),
        primary_metric: primary_metric.clone(),
        guardrails,
        secondary_metrics: args.secondary_metric.clone(),
        policy: match args.policy {
            Policy::Fixed => v1::experiment::Policy::Fixed,
            Policy::Ramp => v1::experiment::Policy::Ramp,
            _ => v1::experiment::Policy::Thompson,
        }
        .into(),
        bandit: args.bandit.settings(args.policy)?,
        ramp_steps: args.step.iter().map(|text| ramp::step(text)).collect::<Result<_, _>>()?,
        control_floor_basis_points: args.control_floor.unwrap_or_default(),
        no_control_floor: args.control_floor == Some(0),
        no_sticky: args.no_sticky,
        min_duration_seconds: args.min_duration.map(|span| i64::try_from(span.as_secs()).unwrap_or(i64::MAX)),
        new_arm_cap_basis_points: args.new_arm_cap,
        hypothesis: args.hypothesis.clone().unwrap_or_default(),
        planned_units: args.planned_units.unwrap_or_default(),
        cool_down_seconds: args.cool_down.map(|span| i64::try_from(span.as_secs()).unwrap_or(i64::MAX)),
        bulk_exposes: args.bulk_exposes,
        seed: args.seed.unwrap_or_default(),
        layer: args.placement.layer.clone().unwrap_or_default(),
        layer_share_basis_points: args.placement.layer_share.unwrap_or_default(),
        holdouts: args.placement.holdout.clone(),
        dimensions: args.dimension.clone(),
        covariates: args.covariate.iter().map(|text| covariate(text)).collect::<Result<_, _>>()?,
        ..v1::Experiment::default()
    })
}

/// `spend:2`.
fn covariate(text: &str) -> Result<v1::Covariate, Failure> {
    let (attribute, decimal_scale) = match text.split_once(':') {
        None => (text, None),
        Some((name, places)) => {
            let places = places.parse::<u32>().map_err(|_| {
                Failure::usage(format!(
                    "covariate '{text}': '{places}' is not a number of decimal places; for example {name}:2"
                ))
            })?;
            (name, Some(places))
        }
    };
    Ok(v1::Covariate { attribute: attribute.to_owned(), decimal_scale })
}

/// `latency:limit=500,minimum=1000`.
pub fn guardrail(text: &str) -> Result<v1::Guardrail, Failure> {
    let (metric, options) = text.split_once(':').unwrap_or((text, ""));
    let mut guardrail = v1::Guardrail { metric: metric.to_owned(), ..v1::Guardrail::default() };
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let parsed = option.split_once('=').and_then(|(key, value)| {
            Some((
                key,
                if key == "limit" { crate::guardrail::parse_limit(value)? } else { value.parse().ok()? },
            ))
        });
        match parsed {
            Some(("limit", value)) => guardrail.limit_basis_points = value,
            Some(("minimum", value)) => guardrail.minimum_units = value.into(),
            _ if option == "per-user" || crate::guardrail::is_statistic(option) => {
                guardrail.statistic = option.to_owned()
            }
            _ => {
                return Err(Failure::usage(format!(
                    "--guardrail {metric}: '{option}' is not a valid option; use limit=5%, minimum=UNITS, \
                     mean, rate, p99 or per-user"
                )));
            }
        }
    }
    Ok(guardrail)
}

async fn set_allocation(
    session: &Session,
    key: &str,
    shares: &[String],
    new_users_only: bool,
    change: ChangeArgs,
) -> Result<(), Failure> {
    // The request wants weights in the order of the arms; people name the arms.
    let experiment = fetch(session, key).await?;
    let arms: Vec<&str> = experiment.arms.iter().map(|arm| arm.variant.as_str()).collect();
    let weights = weights(&arms, shares)?;
    let id = change.write.request.id()?;
    let request = v1::SetAllocationRequest {
        name: experiment.name.clone(),
        weights_basis_points: weights,
        new_users_only,
        request_id: id.clone(),
        validate_only: change.write.dry_run,
        etag: change.etag.unwrap_or_default(),
    };
    let set = session
        .client
        .write(&id, request, |channel, request| async move {
            ExperimentServiceClient::new(channel).set_allocation(request).await
        })
        .await?;
    show_written(session, &set, verb(change.write.dry_run, "allocated", "would allocate"))
}

/// `off=7500 on=25%` in the order of the arms.
fn weights(arms: &[&str], shares: &[String]) -> Result<Vec<u32>, Failure> {
    let mut given = std::collections::BTreeMap::new();
    for text in shares {
        let wrong = || {
            Failure::usage(format!("'{text}' is not ARM=SHARE, e.g. on=2500 or on=25%"))
                .note(format!("arms: {}", arms.join(", ")))
        };
        let (arm, share) = text.rsplit_once('=').ok_or_else(wrong)?;
        let weight = match share.strip_suffix('%') {
            Some(percent) => percent.trim().parse::<f64>().ok().map(basis_points_of_percent),
            None => share.parse::<u32>().ok().map(f64::from),
        };
        let weight = weight.filter(|weight| (0.0..=10_000.0).contains(weight)).ok_or_else(wrong)?;
        if weight.fract() != 0.0 {
            let message =
                format!("'{text}': a share must be a whole number of basis points, e.g. 3333 or 33.33%");
            return Err(Failure::usage(message));
        }
        if !arms.contains(&arm) {
            return Err(Failure::usage(format!(
                "'{arm}' is not an arm; {}",
                featureops_text::nearest::suggestion(arm, arms)
            )));
        }
        // In range and whole: checked just above.
        if given.insert(arm, weight as u32).is_some() {
            return Err(Failure::usage(format!("{arm} is given twice")));
        }
    }
    if let Some(missing) = arms.iter().find(|arm| !given.contains_key(**arm)) {
        return Err(Failure::usage(format!("{missing} is missing: name every arm, with 0 for none")));
    }
    let sum: u32 = given.values().sum();
    if sum != 10_000 {
        return Err(Failure::usage(format!(
            "shares must sum to 100% (10000 basis points); these sum to {}%",
            f64::from(sum) / 100.0
        )));
    }
    Ok(arms.iter().filter_map(|arm| given.get(*arm).copied()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(texts: &[&str]) -> Result<Vec<u32>, Failure> {
        weights(&["off", "on"], &texts.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn shares_are_put_in_the_order_of_the_arms() {
        assert_eq!(shares(&["on=25%", "off=7500"]).unwrap(), [7_500, 2_500]);
        assert_eq!(shares(&["on=12.34%", "off=87.66%"]).unwrap(), [8_766, 1_234]);
        for (texts, part) in [
            (vec!["on=25%"], "off is missing"),
            (vec!["on=1", "off=2"], "sum to 0.03%"),
            (vec!["no=1", "off=2"], "did you mean 'on'?"),
            (vec!["on=x", "off=2"], "ARM=SHARE"),
            (vec!["on=1", "on=2"], "twice"),
            (vec!["on=-1%", "off=2"], "ARM=SHARE"),
            (vec!["on=33.333%", "off=66.667%"], "33.33%"),
        ] {
            let failure = shares(&texts).unwrap_err();
            assert!(failure.render().contains(part), "{texts:?}: {}", failure.render());
        }
    }

    #[test]
    fn guardrails_have_named_options() {
        let parsed = guardrail("latency:limit=300,minimum=2000").unwrap();
        assert_eq!((parsed.limit_basis_points, parsed.minimum_units), (300, 2_000));
        assert_eq!(guardrail("latency").unwrap().metric, "latency");
        assert!(guardrail("latency:max=3").is_err());
    }
}
