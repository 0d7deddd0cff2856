//! `guardrail defaults|prometheus`: an environment's default guardrails, and the server that queries go to.

use clap::Args;
use featureops_proto::internal::stages::{effective_stages, stages_option};
use featureops_proto::v1::guard_settings::{Defaults, Prometheus, Stage, Stages};
use featureops_proto::v1::{self, GuardSettings};
use featureops_state::guards::rules::option_text;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_text::internal::review::parse_stages;

use super::set::{loses_options, replaces};
use super::{RuleArg, parse_rule};
use crate::metric::confirm_reset;
use crate::rollout::OnHarmArg;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops guardrail defaults
  featureops guardrail defaults --metric refund --metric server_spans.duration:limit=50%
  featureops guardrail defaults --stages 5:30m,25:2h,100:approve

Rollouts and experiments that have started keep their guardrails and stages.")]
pub struct DefaultsArgs {
    /// A guardrail to add or change, as for 'guardrail set'. Repeatable.
    #[arg(long, value_name = "METRIC[:OPTIONS]", value_parser = parse_rule)]
    metric: Vec<RuleArg>,
    /// Remove the defaults that are not given.
    #[arg(long, requires = "metric")]
    replace: bool,
    /// Go back to the errors, latency and p99 of the requests that the environment reports.
    #[arg(long, conflicts_with = "metric")]
    reset: bool,
    /// What a rollback does in rollouts that do not choose [default: undo].
    #[arg(long, value_name = "WHAT")]
    on_harm: Option<OnHarmArg>,
    /// The stages of rollouts that name none, as for 'rollout start'. Needs approval where changes do.
    #[arg(long, value_name = "PERCENT[:SPAN],...")]
    stages: Option<String>,
    /// Go back to the stages 1,5,25,50,100.
    #[arg(long, conflicts_with = "stages")]
    reset_stages: bool,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  featureops guardrail prometheus http://prometheus:9090")]
pub struct PrometheusArgs {
    /// The address before /api/v1/query. Naming it takes the role admin.
    url: Option<String>,
    /// A request header, as 'Authorization: Bearer KEY'. Repeatable.
    #[arg(long, value_name = "NAME: VALUE", requires = "url")]
    header: Vec<String>,
    /// Stop asking it. Guardrails on a query then have no data.
    #[arg(long, conflicts_with = "url")]
    remove: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn get(session: &Session) -> Result<GuardSettings, Failure> {
    session
        .read(v1::GetGuardSettingsRequest {
            parent: session.parent(),
            ..Default::default()
        })
        .await
}

async fn set(
    session: &Session,
    settings: GuardSettings,
    write: &WriteArgs,
) -> Result<GuardSettings, Failure> {
    if settings == GuardSettings::default() {
        return get(session).await;
    }
    let has_secrets = settings.prometheus.is_some();
    let request = v1::SetGuardSettingsRequest {
        parent: session.parent(),
        settings: Some(settings),
        ..Default::default()
    };
    // The readers of a change request would see a server's headers.
    if has_secrets {
        session.writer(write)?.write(request).await
    } else {
        session.writer(write)?.change(request).await
    }
}

fn parsed_stages(text: &str) -> Result<Stages, Failure> {
    let stages =
        parse_stages(text).map_err(|error| Failure::usage(format!("--stages: {error}")))?;
    let stages = stages.into_iter().map(|stage| Stage {
        basis_points: stage.basis_points,
        seconds: stage.seconds,
        needs_approval: stage.needs_approval,
    });
    Ok(Stages {
        stages: stages.collect(),
    })
}

/// Fails if the successor of an earlier default lacks some of its options, unless that is confirmed.
fn confirm_lost_options(
    session: &Session,
    write: &WriteArgs,
    rules: &[v1::GuardRule],
    earlier: &[v1::GuardRule],
) -> Result<(), Failure> {
    for old in earlier.iter().filter(|old| !rules.contains(old)) {
        let successor = rules.iter().find(|rule| replaces(rule, old));
        if successor.is_some_and(|rule| loses_options(rule, old)) {
            let effect = format!(
                "this replaces the default guardrail {} with all its options; repeat those that should stay",
                option_text(old)
            );
            confirm_reset(session, write, &effect)?;
        }
    }
    Ok(())
}

pub async fn defaults(session: &Session, args: DefaultsArgs) -> Result<(), Failure> {
    let default_stages = match &args.stages {
        Some(text) => Some(parsed_stages(text)?),
        None => args.reset_stages.then(Stages::default),
    };
    let mut rules = super::resolved(session, args.metric).await?;
    if !rules.is_empty() && !args.replace {
        let now = get(session).await?;
        let others = now
            .defaults
            .map(|defaults| defaults.rules)
            .or(Some(now.effective_rules).filter(|rules| !rules.is_empty()))
            .unwrap_or_else(featureops_guard::suggest::requests);

        rules = featureops_guard::suggest::with_defaults(rules, others.clone());
        confirm_lost_options(session, &args.write, &rules, &others)?;
    }

    let defaults = (args.reset || !rules.is_empty()).then_some(Defaults { rules });
    let settings = set(
        session,
        GuardSettings {
            defaults,
            on_harm: OnHarmArg::number(args.on_harm),
            default_stages,
            ..Default::default()
        },
        &args.write,
    )
    .await?;

    session.show(&settings, |page| {
        let environment = &session.settings.environment;
        let (heading, rules) = match &settings.defaults {
            Some(defaults) => (format!("The default guardrails of {environment}:"), &defaults.rules),
            None if settings.effective_rules.is_empty() => (format!("{environment} has no default guardrails, because it has received no telemetry of requests in the last day."), &settings.effective_rules),
            None => (format!("The default guardrails of {environment}, from its telemetry:"), &settings.effective_rules),
        };

        page.line(Tone::Plain, heading);
        rules.iter().for_each(|rule| page.line(Tone::Plain, format!("  {}", option_text(rule))));
        if settings.default_stages.is_some() || args.reset_stages {
            let stages = stages_option(&effective_stages(&settings));
            page.line(Tone::Plain, format!("Rollouts that name no stages use {stages}."));
        }
        match settings.on_harm() {
            v1::OnHarm::Undo => page.line(Tone::Plain, "A rollback undoes only the rollout, unless that says otherwise."),
            v1::OnHarm::Trip => page.line(Tone::Plain, "A rollback turns on the kill switch, unless the rollout says otherwise."),
            v1::OnHarm::Unspecified => {}
        }
        rehearsed(page, &args.write);
    })
}

pub async fn prometheus(session: &Session, args: PrometheusArgs) -> Result<(), Failure> {
    let headers = args
        .header
        .iter()
        .map(|line| crate::webhook::parse_header(line))
        .collect::<Result<_, _>>()?;

    let prometheus = args
        .url
        .or(args.remove.then(String::new))
        .map(|url| Prometheus { url, headers });

    let settings = set(
        session,
        GuardSettings {
            prometheus,
            ..Default::default()
        },
        &args.write,
    )
    .await?;

    session.show(&settings, |page| {
        let server = settings
            .prometheus
            .as_ref()
            .map_or("no server", |server| &server.url);

        page.line(
            Tone::Plain,
            format!(
                "guardrails on a query in {} ask {server}",
                session.settings.environment
            ),
        );

        rehearsed(page, &args.write);
    })
}
