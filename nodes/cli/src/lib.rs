//! The command line, `featureops`.
//!
//! ```text
//! arguments -> Settings (file < environment < flags) -> Session { client, printing } -> one file per command family
//! ```
//!
//! A command family is a file with a clap enum and a `run` that takes the [`Session`]; adding one is a line in [`Command`]
//! and a line in [`dispatch`]. Results go to standard output in the form asked for, progress and errors to standard
//! error, and every way to end has its exit code in [`failure::Exit`]. Nothing here decides anything: what the server
//! would refuse is refused by the server, with `--dry-run` too.

#![recursion_limit = "256"]

mod alarm;
mod as_code;
mod ask;
mod audit;
mod autonomy;
mod backup;
mod budget;
mod campaign;
mod change;
mod clock;
mod cluster;
mod completions;
mod connector;
mod console;
mod constraints;
mod decision;
mod demo;
mod design;
mod doctor;
mod embedded;
mod environment;
mod event;
mod experiment;
mod exposure;
mod files;
mod flag;
mod guardrail;
mod help;
mod history;
mod http;
mod impact;
mod incident;
mod inputs;
mod layer;
mod listing;
mod mcp;
mod memory;
mod metric;
mod model;
mod query;
mod reference;
mod relay;
mod replace_file;
mod rollout;
mod schedule;
mod segment;
mod serve;
mod signals;
mod srm;
mod stale;
mod status;
mod team;
mod telemetry;
mod token;
mod trip;
mod typed;
mod unit;
mod upgrade;
mod webhook;

use std::cell::OnceCell;
use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
pub use console::{load as load_console, mount as mount_console};
pub use embedded::CommandLine;
use featureops_terminal::failure;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::session::Session;
use featureops_terminal::settings::{GlobalArgs, Settings};
use featureops_terminal::{secrets, settings, surroundings};
use featureops_tools::{bandit, counts, detection, facts, replay, uplift};

/// Feature flags and experiments that optimize themselves, within limits you set.
#[derive(Debug, Parser)]
#[command(
    name = "featureops",
    version,
    propagate_version = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Command,
    #[arg(skip)]
    given: inputs::Given,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a server node.
    Serve(Box<serve::ServeArgs>),
    /// Run a relay: a local copy of one environment's flags that keeps serving during an outage.
    Relay(Box<relay::RelayArgs>),
    /// Run a guided demo on a temporary node.
    Demo(demo::DemoArgs),
    /// Show what runs and what waits for you, in all environments.
    Status,
    /// Ask a question or request a change in plain English.
    Ask(ask::AskArgs),
    /// Serve the Model Context Protocol for coding agents.
    Mcp(mcp::McpArgs),
    /// Create, inspect, test and revert feature flags.
    #[command(subcommand)]
    Flag(flag::FlagCommand),
    /// Find stale flags and remove them from code.
    #[command(subcommand)]
    Stale(stale::StaleCommand),
    /// Write the environment's flags, segments, metrics and guardrails as one file.
    Export(as_code::ExportArgs),
    /// Show what applying a flags file, as `export` writes it, would change.
    Plan(as_code::PlanArgs),
    /// Apply a flags file, or a folder of them, as one change.
    Apply(as_code::ApplyArgs),
    /// Manage environments, and copy flags between them.
    #[command(subcommand)]
    Environment(environment::EnvironmentCommand),
    /// Manage reusable groups of users.
    #[command(subcommand)]
    Segment(segment::SegmentCommand),
    /// Schedule flag changes.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Request, review and approve changes.
    #[command(subcommand)]
    Change(change::ChangeCommand),
    /// Define metrics.
    #[command(subcommand)]
    Metric(metric::MetricCommand),
    /// Release a flag in stages, and roll it back automatically if it does harm.
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
    /// Roll a flag back automatically when its metrics get worse.
    #[command(subcommand)]
    Guardrail(guardrail::GuardrailCommand),
    /// Investigate regressions and the flags that caused them.
    #[command(subcommand)]
    Incident(incident::IncidentCommand),
    /// Create, run and analyze experiments.
    #[command(subcommand)]
    Experiment(experiment::ExperimentCommand),
    /// Predict the impact of a change before rolling it out.
    #[command(subcommand)]
    Impact(impact::ImpactCommand),
    /// Inspect, train and roll back the models behind `stale` and `impact`.
    #[command(subcommand)]
    Model(model::ModelCommand),
    /// Search past experiments and learn from their results.
    #[command(subcommand)]
    Memory(memory::MemoryCommand),
    /// Generate copy, layouts, prices and images to test.
    #[command(subcommand)]
    Variation(memory::variation::VariationCommand),
    /// Make experiments mutually exclusive.
    #[command(subcommand)]
    Layer(layer::LayerCommand),
    /// Exclude a share of users from experiments.
    #[command(subcommand)]
    Holdout(layer::HoldoutCommand),
    /// Keep improving a flag with one automatic experiment after another.
    #[command(subcommand)]
    Campaign(campaign::CampaignCommand),
    /// Inspect and configure telemetry from OpenTelemetry and Prometheus.
    #[command(subcommand)]
    Telemetry(telemetry::TelemetryCommand),
    /// Send decisions, incidents and rollout stages to Slack or any URL.
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
    /// See which events arrive, and why some do not count.
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Store individual events, so that you can analyze experiments in new ways later.
    #[command(subcommand)]
    History(history::HistoryCommand),
    /// Erase a user's data, or compute the hash that stands for a user.
    #[command(subcommand)]
    Unit(unit::UnitCommand),
    /// Send exposure events.
    #[command(subcommand)]
    Exposure(exposure::ExposureCommand),
    /// Send metric events.
    #[command(subcommand)]
    Outcome(facts::OutcomeCommand),
    /// Replay an experiment's data file through a node and compare the results.
    Replay(replay::ReplayArgs),
    /// Kill switch: serve a flag's safe variant to all users until resumed.
    Trip(trip::TripArgs),
    /// Turn a flag's kill switch off, so that its rules apply again.
    Resume(trip::TripArgs),
    /// Report an alert on a flag from an external monitor.
    Alarm(alarm::AlarmArgs),
    /// Review, approve, reject and revert automatic decisions.
    #[command(subcommand)]
    Decision(decision::DecisionCommand),
    /// Set which decisions are applied without approval.
    #[command(subcommand)]
    Autonomy(autonomy::AutonomyCommand),
    /// Pause automatic rollouts for a period.
    #[command(subcommand)]
    Freeze(autonomy::FreezeCommand),
    /// Limit the memory used by experiment data.
    #[command(subcommand)]
    Budget(budget::BudgetCommand),
    /// Say who owns which flags, and who reviews their changes.
    #[command(subcommand)]
    Team(team::TeamCommand),
    /// Manage access tokens.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Read, export and verify the audit log.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Manage cluster membership and leadership.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show cluster time, or confirm it after a clock jump.
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Show the status of Kafka, Redis and the warehouse export.
    #[command(subcommand)]
    Connector(connector::ConnectorCommand),
    /// Create, list and verify backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Restore a backup as a new cluster.
    Restore(backup::RestoreArgs),
    /// Plan a rolling upgrade and raise the feature level.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Analyze an experiment's data file or summary statistics. Needs no server.
    Analyze(Box<counts::AnalyzeOrCountsArgs>),
    /// Estimate from a data file which users a variant helps. Needs no server.
    Uplift(Box<uplift::UpliftArgs>),
    /// Plan hypotheses, sample size, power and duration. Only `goal` and `sample-size --metric` need a server.
    #[command(subcommand)]
    Design(design::DesignCommand),
    /// Test for a sample ratio mismatch. Needs no server.
    Srm(srm::SrmArgs),
    /// Score a time series for anomalies. Needs no server.
    Detect(detection::detect::DetectArgs),
    /// Rank metrics as the root cause of an incident. Needs no server.
    Rca(detection::rca::RcaArgs),
    /// Find the segments behind a change in a total. Needs no server.
    Localize(detection::localize::LocalizeArgs),
    /// Simulate and evaluate bandit policies. Needs no server.
    #[command(subcommand)]
    Bandit(bandit::BanditCommand),
    /// Check the health of every node and suggest fixes.
    Doctor(doctor::DoctorArgs),
    /// Print a completion script for a shell.
    Completions(completions::CompletionsArgs),
    /// Print the command reference, or write man pages.
    Reference(reference::ReferenceArgs),
}

/// The commands as clap knows them, with the exit codes below every help.
fn command() -> clap::Command {
    help::grouped(with_exit_codes(help::with_examples(Cli::command()), 0))
}

fn with_exit_codes(command: clap::Command, depth: usize) -> clap::Command {
    let command = match command.get_after_help().map(ToString::to_string) {
        Some(existing_help) => {
            command.after_help(format!("{existing_help}\n\n{}", failure::exit_code_help()))
        }
        None => command.after_help(failure::exit_code_help()),
    };
    if depth > 4 {
        return command;
    }
    command.mut_subcommands(|sub| with_exit_codes(sub, depth + 1))
}

/// Runs the command line and says how it ended. Call it once, from `main`. `--version` names the commit.
pub fn run(commit: &str) -> ExitCode {
    let version = env!("CARGO_PKG_VERSION");
    let level = featureops_state::FEATURE_LEVEL;
    let text: &'static str = format!("{version} (commit {commit}, feature level {level})").leak();
    let mut command = command().long_version(text);

    let words: Vec<OsString> = std::env::args_os().collect();
    let exit = match parse(&mut command, &words) {
        Ok(cli) => report(dispatch_on_new_runtime(cli), &words),
        Err(exit) => exit,
    };
    ExitCode::from(exit as u8)
}

/// A console form calls the API on its own stack, and unoptimized handlers have large frames. Together they need about
/// the default of 2 MiB. Only the pages that a thread uses take memory.
pub const THREAD_STACK_BYTES: usize = 8 << 20;

fn dispatch_on_new_runtime(cli: Cli) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_stack_size(THREAD_STACK_BYTES)
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("runtime could not start: {error}")))?;
    let outcome = runtime.block_on(dispatch(cli));
    // A drain that was cut short must not wait for its blocked threads after all.
    runtime.shutdown_background();
    outcome
}

/// Reads a command line. If there is nothing to run, it prints the help or the mistake and returns the exit code.
fn parse(command: &mut clap::Command, words: &[OsString]) -> Result<Cli, Exit> {
    let matches = command.try_get_matches_from_mut(words).map_err(|error| {
        // Help and version are not errors; clap knows which stream each belongs on.
        let _ = secrets::print_usage(&error);
        if error.use_stderr() {
            Exit::Usage
        } else {
            Exit::Done
        }
    })?;
    let cli = check_arguments(&matches).map_err(|failure| report(Err(failure), words))?;
    let given = inputs::Given::of(command, &matches);
    Ok(Cli { given, ..cli })
}

fn check_arguments(matches: &clap::ArgMatches) -> Result<Cli, Failure> {
    let cli = Cli::from_arg_matches(matches).map_err(|error| Failure::usage(error.to_string()))?;
    let scans = matches
        .subcommand_matches("stale")
        .and_then(clap::ArgMatches::subcommand_name)
        == Some("scan");
    if cli.global.output == Some(settings::Output::Sarif) && !scans {
        return Err(Failure::usage(
            "only `stale scan` writes SARIF; use table, json or yaml",
        ));
    }
    secrets::check_arguments(matches)?;
    Ok(cli)
}

/// Prints a command's failure, if any, and returns its exit code.
fn report(outcome: Result<(), Failure>, words: &[OsString]) -> Exit {
    match outcome {
        Ok(()) => Exit::Done,
        Err(failure) if failure.quiet => Exit::Done,
        // The command has reported a finding, and only its exit code is left.
        Err(failure) if failure.message.is_empty() => failure.exit,
        Err(failure) => {
            let words: Vec<String> = words
                .iter()
                .map(|word| word.to_string_lossy().into_owned())
                .collect();
            let failure = typed::reword(failure, &words);
            let _ = surroundings::stderr().write_all(failure.render().as_bytes());
            failure.exit
        }
    }
}

/// Runs a command whose writes become operations of a change request.
async fn record(session: &Session, words: &[String]) -> Result<(), Failure> {
    let line = std::iter::once("featureops").chain(words.iter().map(String::as_str));
    let mut parser = command();
    let matches = parser
        .try_get_matches_from_mut(line)
        .map_err(|error| Failure::usage(error.to_string().trim_start_matches("error: ")))?;
    let is_given = |id: &&clap::Id| {
        matches.value_source(id.as_str()) == Some(clap::parser::ValueSource::CommandLine)
    };
    if matches.ids().any(|id| is_given(&id)) {
        return Err(Failure::usage(
            "put options such as --environment and --server before the --",
        ));
    }

    inputs::Given::of(&parser, &matches).warn_of_unread_options();
    match Cli::from_arg_matches(&matches)
        .map_err(|error| Failure::usage(error.to_string()))?
        .command
    {
        Command::Flag(command) => flag::run(session, command).await,
        Command::Environment(command) => environment::run(session, command).await,
        Command::Segment(command) => segment::run(session, command).await,
        Command::Schedule(command) => schedule::run(session, command).await,
        Command::Metric(command) => metric::run(session, command).await,
        Command::Guardrail(command) => Box::pin(guardrail::run(session, command)).await,
        Command::Rollout(command) => Box::pin(rollout::run(session, command)).await,
        Command::Experiment(command) => experiment::run(session, command).await,
        Command::Holdout(command) => layer::run_holdout(session, command).await,
        Command::Campaign(command) => Box::pin(campaign::run(session, command)).await,
        Command::Resume(args) => trip::resume(session, args).await,
        Command::Decision(command) => Box::pin(decision::run(session, command)).await,
        Command::Autonomy(command) => Box::pin(autonomy::run(session, command)).await,
        Command::Variation(command) => Box::pin(memory::variation::run(session, command)).await,
        Command::Design(design::DesignCommand::Goal(args)) => {
            Box::pin(memory::design::run(session, *args)).await
        }
        _ => Err(featureops_terminal::recording::unsupported()),
    }
}

/// A node's own variables and keys may stand beside those of the command line, so the settings are read with their names.
fn resolve_settings(args: &GlobalArgs) -> Result<Settings, Failure> {
    let node_keys = featureops_server::config::KEYS.iter();
    let node_settings: Vec<&str> = node_keys.map(|key| key.name).collect();
    Settings::resolve(args, &node_settings)
}

async fn dispatch(
    Cli {
        global,
        command: request,
        given,
    }: Cli,
) -> Result<(), Failure> {
    // These talk to no server that is there already, and a node's configuration file is not the client's.
    let default_timeout = match request {
        Command::Ask(_) | Command::Mcp(_) => Some(ask::DEFAULT_TIMEOUT),
        Command::Event(event::EventCommand::Load(_))
        | Command::Exposure(exposure::ExposureCommand::Load(_)) => {
            Some(featureops_tools::facts::load::DEFAULT_TIMEOUT)
        }
        _ => None,
    };

    // Only the commands that talk to a node read the settings.
    let opened = OnceCell::new();
    let session = || {
        let settings = resolve_settings(&GlobalArgs {
            default_timeout,
            ..global.clone()
        })?;
        let session = Session::new(settings)?;
        if session.settings.is_environment_named {
            given.check_default_environment(&session)?;
        }
        Ok(opened.get_or_init(|| session).clone())
    };

    given.check_typed_environment()?;
    given.warn_of_unread_options();
    let outcome = Box::pin(run_command(&global, request, &session)).await;
    if let Some(session) = opened.get() {
        given.conclude(session, &outcome).await;
    }
    outcome
}

async fn run_command(
    global: &GlobalArgs,
    request: Command,
    session: &dyn Fn() -> Result<Session, Failure>,
) -> Result<(), Failure> {
    match request {
        Command::Completions(args) => completions::run(&args, command()),
        Command::Reference(args) => reference::run(&args, command()),
        Command::Demo(args) => demo::run(args).await,
        Command::Serve(args) => serve::run(global.config.as_deref(), *args).await,
        Command::Relay(args) => Box::pin(relay::run(global, *args)).await,
        Command::Analyze(args) => counts::run(global.output, &args),
        Command::Detect(args) => detection::detect::run(global.output, &args),
        Command::Rca(args) => detection::rca::run(global.output, &args),
        Command::Localize(args) => detection::localize::run(global.output, &args),
        Command::Uplift(args) => uplift::run(global.output, &args),
        Command::Design(command) => Box::pin(design::run(global.output, session, command)).await,
        Command::Bandit(command) => bandit::run(global.output, &command),
        Command::Srm(args) => srm::run(global.output, &args),
        Command::Ask(args) => Box::pin(ask::run(&session()?, args)).await,
        Command::Mcp(args) => mcp::run(&session()?, args).await,
        Command::Flag(command) => flag::run(&session()?, command).await,
        Command::Stale(command) => stale::run(&session()?, command).await,
        Command::Export(args) => as_code::export(&session()?, args).await,
        Command::Plan(args) => as_code::plan(&session()?, args).await,
        Command::Apply(args) => as_code::apply(&session()?, args).await,
        Command::Environment(command) => environment::run(&session()?, command).await,
        Command::Segment(command) => segment::run(&session()?, command).await,
        Command::Schedule(command) => schedule::run(&session()?, command).await,
        Command::Change(command) => Box::pin(change::run(&session()?, command)).await,
        Command::Metric(command) => metric::run(&session()?, command).await,
        Command::Guardrail(command) => Box::pin(guardrail::run(&session()?, command)).await,
        Command::Rollout(command) => Box::pin(rollout::run(&session()?, command)).await,
        Command::Incident(command) => Box::pin(incident::run(&session()?, command)).await,
        Command::Experiment(command) => experiment::run(&session()?, command).await,
        Command::Impact(command) => impact::run(&session()?, command).await,
        Command::Model(command) => model::run(&session()?, command).await,
        Command::Memory(command) => Box::pin(memory::run(&session()?, command)).await,
        Command::Variation(command) => Box::pin(memory::variation::run(&session()?, command)).await,
        Command::Layer(command) => layer::run(&session()?, command).await,
        Command::Holdout(command) => layer::run_holdout(&session()?, command).await,
        Command::Campaign(command) => Box::pin(campaign::run(&session()?, command)).await,
        Command::Telemetry(command) => Box::pin(telemetry::run(&session()?, command)).await,
        Command::Webhook(command) => Box::pin(webhook::run(&session()?, command)).await,
        Command::Event(command) => Box::pin(event::run(&session()?, command)).await,
        Command::History(command) => Box::pin(history::run(&session()?, command)).await,
        Command::Unit(command) => unit::run(&session()?, command).await,
        Command::Exposure(command) => exposure::run(&session()?, command).await,
        Command::Outcome(command) => facts::run_outcome(&session()?, command).await,
        Command::Replay(args) => replay::run(&session()?, args).await,
        Command::Trip(args) => trip::trip(&session()?, args).await,
        Command::Resume(args) => trip::resume(&session()?, args).await,
        Command::Alarm(args) => alarm::run(&session()?, args).await,
        Command::Decision(command) => decision::run(&session()?, command).await,
        Command::Autonomy(command) => autonomy::run(&session()?, command).await,
        Command::Freeze(command) => autonomy::run_freeze(&session()?, command).await,
        Command::Budget(command) => budget::run(&session()?, command).await,
        Command::Team(command) => team::run(&session()?, command).await,
        Command::Token(command) => token::run(&session()?, command).await,
        Command::Audit(command) => audit::run(&session()?, command).await,
        Command::Cluster(command) => cluster::run(&session()?, command).await,
        Command::Clock(command) => clock::run(&session()?, command).await,
        Command::Connector(command) => connector::run(&session()?, command).await,
        Command::Backup(command) => backup::run(&session()?, command).await,
        Command::Restore(args) => backup::run_restore(&session()?, args).await,
        Command::Upgrade(command) => upgrade::run(&session()?, command).await,
        Command::Status => status::run(&session()?).await,
        Command::Doctor(args) => doctor::run(&session()?, args).await,
    }
}

/// A definition in a file has no name, or the one that the command gives.
fn check_defines(defined: &str, name: &str) -> Result<(), Failure> {
    if !defined.is_empty() && defined != name {
        return Err(Failure::usage(format!(
            "the file defines {defined}, not {name}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_sound() {
        command().debug_assert();
    }

    #[test]
    fn every_help_ends_with_the_exit_codes() {
        let mut command = command();
        assert!(
            command
                .render_long_help()
                .to_string()
                .contains("7  outcome unknown")
        );
        let flag = command.find_subcommand_mut("flag").unwrap();
        let set = flag.find_subcommand_mut("set").unwrap();
        assert!(
            set.render_long_help()
                .to_string()
                .contains("7  outcome unknown")
        );
    }

    #[test]
    fn percentages_and_level_names_equal_their_numeric_forms() {
        let parse = |line: &str| format!("{:?}", Cli::try_parse_from(line.split(' ')).unwrap());
        assert_eq!(
            parse("featureops autonomy limit --growth autopilot --new-arm-budget 12.5%"),
            parse("featureops autonomy limit --growth A5 --new-arm-budget 1250")
        );
    }

    #[test]
    fn analyze_takes_both_names_of_the_user_column() {
        let parse = |line: &str| format!("{:?}", Cli::try_parse_from(line.split(' ')).unwrap());
        assert_eq!(
            parse(
                "featureops analyze paid.csv --arm arm --control 0 --metric paid --user-column id"
            ),
            parse("featureops analyze paid.csv --arm arm --control 0 --metric paid --unit id")
        );
    }

    #[test]
    fn global_options_stand_anywhere() {
        let cli = Cli::try_parse_from([
            "featureops",
            "flag",
            "get",
            "checkout",
            "--server",
            "n1:7400",
            "-o",
            "json",
        ]);
        assert_eq!(cli.unwrap().global.server.as_deref(), Some("n1:7400"));
    }
}
