//! `guardrail set|get|list|remove|defaults|prometheus`: protects any flag by its recent events.

mod options;
mod set;
pub(crate) mod settings;
mod show;

use clap::{Args, Subcommand};
use featureops_proto::internal::names;
use featureops_proto::{Collection, v1};
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::key_of;
use featureops_tools::detection;
use featureops_tools::detection::replay;

pub use self::options::{RuleArg, is_statistic, parse_limit, parse_rule};
pub use self::set::all_resolved as resolved;
pub use self::settings::get as settings;
use self::show::describe;
pub use self::show::readings;
use crate::autonomy::level_text;
use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum GuardrailCommand {
    /// Add guardrails to a flag, or change them. Without --metric, list the series that carry the flag and propose some.
    Set(SetArgs),
    /// Show a flag's guardrails and their current values.
    #[command(after_help = "Example:\n  featureops guardrail get checkout")]
    Get {
        /// The flag's key.
        flag: String,
    },
    /// List the guarded flags.
    #[command(after_help = "Example:\n  featureops guardrail list")]
    List,
    /// Show or set the guardrails that 'rollout start' and 'experiment run' use in this environment.
    Defaults(settings::DefaultsArgs),
    /// Show or name the Prometheus server that guardrails with query= ask.
    Prometheus(settings::PrometheusArgs),
    /// Run the guardrails over per-minute sums in a file. Needs no server.
    Replay(detection::ReplayArgs),
    /// Remove some or all guardrails of a flag. What it serves does not change.
    #[command(after_help = "Example:\n  featureops guardrail remove checkout --metric latency")]
    Remove {
        /// The flag's key.
        flag: String,
        /// Only the guardrails on this metric. Repeatable.
        #[arg(long)]
        metric: Vec<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops guardrail set checkout --suggested
  featureops guardrail set checkout --metric 'server_spans.error:max=1%,where=http.route=/cart'
  featureops guardrail set checkout --metric timeout --metric latency:p99,limit=20%
  featureops guardrail set checkout --metric errors_total:per=requests_total,lower --metric 'db.*:hold-only'

Options of a metric, separated by commas:
  mean, rate, p50, p99 ...   what to compare [default: by the metric's kind]
  per=METRIC                 the denominator of a rate
  limit=5%                   tolerated harm relative to control [default: 5%]
  min-change=20ms            smaller differences from control are no harm
  max=1%, min=0.9            an absolute limit; without limit=, the only one
  where=NAME=VALUE           only events with this attribute; also != and a final *
  errors=4xx+5xx             the HTTP statuses that a NAME.error rate counts [default: 5xx]
  warm-up=5m                 ignore a variant's first minutes
  minimum=N                  events needed before any action
  missing=hold               without data: hold, ignore or roll-back [default: hold]
  higher, lower              which way is better [default: the metric's direction; lower for NAME.error and durations]
  outcomes, telemetry        the source [default: outcomes if the metric is defined]
  by-route                   also judge each service and route of server_spans against itself
  query=PROMQL               last option: ask Prometheus, with max= or min=; {{flag}} and {{variant}} are filled in
  hold-only                  may hold a rollout, but never reduces traffic
  trust-browsers             outcomes from browser tokens may act, not only propose
A name that contains a colon needs options or a final colon, as in job:errors:")]
pub struct SetArgs {
    /// The flag's key.
    flag: String,
    /// A metric's key or a telemetry name, with options. Repeatable.
    #[arg(long, value_name = "METRIC[:OPTIONS]", value_parser = parse_rule)]
    metric: Vec<RuleArg>,
    /// Add the proposed error and latency guardrails.
    #[arg(long)]
    suggested: bool,
    /// The variant to compare with and roll back to, if the flag has no safe variant.
    #[arg(long, value_name = "VARIANT")]
    control: Option<String>,
    /// How far back evidence counts, in telemetry periods (minutes by default) [default: 60].
    #[arg(long, value_name = "PERIODS", value_parser = clap::value_parser!(u32).range(5..=360))]
    window: Option<u32>,
    /// Keep the options that you do not give of a guardrail that the flag already has. Dropping them takes --yes.
    #[arg(long, conflicts_with = "replace")]
    update: bool,
    /// Remove the guardrails that are not given.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: GuardrailCommand) -> Result<(), Failure> {
    match command {
        GuardrailCommand::Set(args) => Box::pin(set::run(session, args)).await,
        GuardrailCommand::Get { flag } => {
            let guard = get(session, &flag).await?;
            session.show(&guard, |page| describe(page, &guard))
        }
        GuardrailCommand::Replay(args) => replay::run(Some(session.settings.output), &args),
        GuardrailCommand::List => list(session).await,
        GuardrailCommand::Defaults(args) => Box::pin(settings::defaults(session, args)).await,
        GuardrailCommand::Prometheus(args) => Box::pin(settings::prometheus(session, args)).await,
        GuardrailCommand::Remove {
            flag,
            metric,
            write,
        } => Box::pin(remove(session, &flag, &metric, &write)).await,
    }
}

/// A flag's own guardrails, and those of its experiment.
pub async fn in_force(session: &Session, flag: &str) -> Result<Vec<v1::GuardRule>, Failure> {
    let guard = present(get(session, flag).await)?.unwrap_or_default();
    let of_experiment = guard.status.unwrap_or_default().experiment_rules;
    Ok([guard.rules, of_experiment].concat())
}

fn name(session: &Session, flag: &str) -> Result<String, Failure> {
    let name = session.name(Collection::Flags, flag)?;
    let (parent, key) = name.rsplit_once("/flags/").unwrap_or_default();
    Ok(names::child(parent, "guards", key))
}

async fn get(session: &Session, flag: &str) -> Result<v1::Guard, Failure> {
    session
        .read(v1::GetGuardRequest {
            name: name(session, flag)?,
        })
        .await
}

async fn store(
    session: &Session,
    guard: v1::Guard,
    write: &WriteArgs,
    more: impl Fn(&mut Page),
) -> Result<(), Failure> {
    let request = v1::SetGuardRequest {
        etag: guard.etag.clone(),
        guard: Some(v1::Guard {
            status: None,
            ..guard
        }),
        ..Default::default()
    };

    let guard = session.writer(write)?.change(request).await?;
    session.show(&guard, |page| {
        page.line(
            Tone::Good,
            format!(
                "{} the guardrails of {}",
                verb(write.dry_run, "set", "would set"),
                key_of(&guard.name)
            ),
        );

        describe(page, &guard);
        more(page);
    })
}

async fn remove(
    session: &Session,
    flag: &str,
    metrics: &[String],
    write: &WriteArgs,
) -> Result<(), Failure> {
    let mut etag = String::new();
    if !metrics.is_empty() {
        let mut guard = get(session, flag).await?;
        if let Some(unknown) = metrics
            .iter()
            .find(|metric| guard.rules.iter().all(|rule| rule.metric != **metric))
        {
            return Err(Failure::usage(format!(
                "{flag} has no guardrail of its own on '{unknown}'; see 'featureops guardrail get {flag}'"
            )));
        }

        guard.rules.retain(|rule| !metrics.contains(&rule.metric));
        if !guard.rules.is_empty() {
            return store(session, guard, write, |_| {}).await;
        }
        etag = guard.etag;
    }

    let writer = session.writer(write)?;
    let request = v1::DeleteGuardRequest {
        name: name(session, flag)?,
        etag,
        ..Default::default()
    };

    let response = writer.change(request).await?;
    session.show_done(
        &response,
        format!(
            "{} the guardrails of {flag}",
            verb(write.dry_run, "removed", "would remove")
        ),
    )
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = read_pages(session, MAX_LISTED, 200, v1::ListGuardsRequest::default()).await?;
    session.show(&all, |page| {
        page.list(&all.guards, "no guarded flags", |guard| {
            let status = guard.status.clone().unwrap_or_default();
            let rules: Vec<_> = guard
                .rules
                .iter()
                .chain(&status.experiment_rules)
                .chain(&status.rollout_rules)
                .map(featureops_guard::report::names::rule)
                .collect();

            [
                ("FLAG", Cell::new(key_of(&guard.name))),
                ("STATE", Cell::new(status.state.replace('_', " "))),
                ("AUTONOMY", Cell::new(level_text(status.autonomy()))),
                ("GUARDRAILS", Cell::new(rules.join(", "))),
            ]
        });

        let mut shown = std::collections::BTreeSet::new();
        for (guard, status) in all
            .guards
            .iter()
            .filter_map(|guard| Some((guard, guard.status.as_ref()?)))
        {
            let (coverage_notes, shared) = status
                .notes
                .split_at(status.coverage.len().min(status.notes.len()));
            coverage_notes
                .iter()
                .take(1)
                .for_each(|note| page.line(Tone::Warn, format!("{}: {note}", key_of(&guard.name))));

            shown.extend(shared);
        }

        shown
            .into_iter()
            .for_each(|note| page.line(Tone::Warn, note));
    })
}
