//! `guardrail set|get|list|remove`: protects any flag by its recent events.

use clap::{Args, Subcommand};
use featureops_api::rpc::guardrail_service_client::GuardrailServiceClient;
use featureops_guard::text;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::{Collection, v1};
use featureops_text::format::{key_of, share_text};
use featureops_text::span::moment_text;

use crate::autonomy::level_text;
use crate::failure::{Failure, present};
use crate::listing::{MAX_LISTED, listed};
use crate::page::{Cell, Page, Tone};
use crate::session::{Session, WriteArgs, progress, verb};

#[derive(Debug, Subcommand)]
pub enum GuardrailCommand {
    /// Add guardrails to a flag, or change them.
    Set(SetArgs),
    /// Show a flag's guardrails and their current readings.
    #[command(alias = "show", after_help = "Example:\n  featureops guardrail get checkout")]
    Get {
        /// The flag's key.
        flag: String,
    },
    /// List the guarded flags.
    #[command(after_help = "Example:\n  featureops guardrail list")]
    List,
    /// Run the guardrails over per-minute sums in a file. Needs no server.
    Replay(crate::detection::ReplayArgs),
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
  featureops guardrail set checkout --metric timeout --metric latency:p99,limit=20%
  featureops guardrail set checkout --metric errors_total:per=requests_total --metric 'db.*:hold-only'

Options of a metric, separated by commas:
  mean, rate, p50, p99 ...   what to compare [default: by the metric's kind]
  per=METRIC                 the denominator of a rate
  limit=5%                   tolerated harm relative to control [default: 5%]
  minimum=N                  events needed before any action
  higher, lower              which way is better [default: the metric's direction, or lower]
  outcomes, telemetry        the source [default: outcomes if the metric is defined]
  hold-only                  may hold a rollout, but never reduces traffic
A name that contains a colon needs options or a final colon, as in job:errors:")]
pub struct SetArgs {
    /// The flag's key.
    flag: String,
    /// A metric's key or a telemetry name, with options. Repeatable.
    #[arg(long, required = true, value_name = "METRIC[:OPTIONS]", value_parser = parse_rule)]
    metric: Vec<v1::GuardRule>,
    /// The variant to compare with and roll back to, if the flag has no safe variant.
    #[arg(long, value_name = "VARIANT")]
    control: Option<String>,
    /// How far back evidence counts, in telemetry periods (minutes by default) [default: 60].
    #[arg(long, value_name = "PERIODS", value_parser = clap::value_parser!(u32).range(5..=360))]
    window: Option<u32>,
    /// Remove the guardrails that are not given.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub fn is_statistic(text: &str) -> bool {
    matches!(text, "mean" | "rate")
        || text.strip_prefix('p').is_some_and(|percent| percent.parse::<f64>().is_ok())
}

/// A percentage or whole basis points, as basis points.
pub fn parse_limit(text: &str) -> Option<u32> {
    let Some(percent) = text.strip_suffix('%') else { return text.parse().ok() };
    percent
        .parse::<f64>()
        .ok()
        .filter(|percent| (0.01..=1e4).contains(percent))
        .map(|percent| (percent * 100.0).round() as u32)
}

fn parse_rule(text: &str) -> Result<v1::GuardRule, String> {
    let before_values = text.split('=').next().unwrap_or(text);
    let (metric, options) = text.split_at(before_values.rfind(':').unwrap_or(text.len()));
    let mut rule = v1::GuardRule { metric: metric.to_owned(), ..v1::GuardRule::default() };
    for option in options.trim_start_matches(':').split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=').unwrap_or((option, "")) {
            ("limit", limit) => {
                let limit = parse_limit(limit).filter(|limit| *limit > 0);
                rule.limit_basis_points =
                    limit.ok_or("write the limit as a percentage above 0, as in limit=5%")?;
            }
            ("minimum", events) => {
                rule.minimum_events = events.parse().map_err(|_| "minimum needs a whole number of events")?
            }
            ("per", metric) if !metric.is_empty() => metric.clone_into(&mut rule.per),
            ("higher" | "lower", "") => rule.higher_is_better = Some(option == "higher"),
            ("outcomes", "") => rule.set_source(Source::Outcomes),
            ("telemetry", "") => rule.set_source(Source::Telemetry),
            ("hold-only", "") => rule.hold_only = true,
            _ if is_statistic(option) => option.clone_into(&mut rule.statistic),
            _ => return Err(format!("'{option}' is not an option of a guardrail; --help lists them")),
        }
    }
    Ok(rule)
}

pub async fn run(session: &Session, command: GuardrailCommand) -> Result<(), Failure> {
    match command {
        GuardrailCommand::Set(args) => Box::pin(set(session, args)).await,
        GuardrailCommand::Get { flag } => {
            let guard = get(session, &flag).await?;
            session.show(&guard, |page| describe(page, &guard))
        }
        GuardrailCommand::Replay(args) => crate::detection::replay::run(Some(session.settings.output), &args),
        GuardrailCommand::List => list(session).await,
        GuardrailCommand::Remove { flag, metric, write } => {
            Box::pin(remove(session, &flag, &metric, &write)).await
        }
    }
}

fn name(session: &Session, flag: &str) -> Result<String, Failure> {
    let name = session.name(Collection::Flags, flag)?;
    let (parent, key) = name.rsplit_once("/flags/").unwrap_or_default();
    Ok(format!("{parent}/guards/{key}"))
}

async fn get(session: &Session, flag: &str) -> Result<v1::Guard, Failure> {
    let call =
        |channel, request| async move { GuardrailServiceClient::new(channel).get_guard(request).await };
    session.client.read(v1::GetGuardRequest { name: name(session, flag)? }, call).await
}

async fn store(session: &Session, guard: v1::Guard, write: &WriteArgs) -> Result<(), Failure> {
    let id = write.id()?;
    let request = v1::SetGuardRequest {
        etag: guard.etag.clone(),
        guard: Some(v1::Guard { status: None, ..guard }),
        request_id: id.clone(),
        validate_only: write.dry_run,
    };
    let call =
        |channel, request| async move { GuardrailServiceClient::new(channel).set_guard(request).await };
    let guard = session.client.write(&id, request, call).await?;
    session.show(&guard, |page| {
        page.line(
            Tone::Good,
            format!("{} the guardrails of {}", verb(write.dry_run, "set", "would set"), key_of(&guard.name)),
        );
        describe(page, &guard);
    })
}

async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let new = v1::Guard { name: name(session, &args.flag)?, etag: "r0".to_owned(), ..v1::Guard::default() };
    let mut guard = present(get(session, &args.flag).await)?.unwrap_or(new);
    guard
        .rules
        .retain(|old| !args.replace && args.metric.iter().all(|rule| text::rule(rule) != text::rule(old)));
    for rule in &args.metric {
        note_undefined(session, rule).await;
    }
    guard.rules.extend(args.metric);
    guard.control = args.control.unwrap_or(guard.control);
    guard.window_periods = args.window.unwrap_or(guard.window_periods);
    store(session, guard, &args.write).await
}

/// A misspelled metric is a valid telemetry name, and its guardrail would never act.
async fn note_undefined(session: &Session, rule: &v1::GuardRule) {
    if rule.source() != Source::Unspecified {
        return;
    }
    for name in [&rule.metric, &rule.per] {
        if matches!(present(crate::metric::fetch(session, name).await), Ok(None)) {
            progress(&format!(
                "note: '{name}' is not a defined metric, so the guardrail reads telemetry of that name; if it \
                 is misspelled, see 'featureops metric list'"
            ));
        }
    }
}

async fn remove(session: &Session, flag: &str, metrics: &[String], write: &WriteArgs) -> Result<(), Failure> {
    let mut etag = String::new();
    if !metrics.is_empty() {
        let mut guard = get(session, flag).await?;
        if let Some(unknown) =
            metrics.iter().find(|metric| guard.rules.iter().all(|rule| rule.metric != **metric))
        {
            return Err(Failure::usage(format!(
                "{flag} has no guardrail of its own on '{unknown}'; see 'featureops guardrail get {flag}'"
            )));
        }
        guard.rules.retain(|rule| !metrics.contains(&rule.metric));
        if !guard.rules.is_empty() {
            return store(session, guard, write).await;
        }
        etag = guard.etag;
    }
    let id = write.id()?;
    let request = v1::DeleteGuardRequest {
        name: name(session, flag)?,
        etag,
        request_id: id.clone(),
        validate_only: write.dry_run,
    };
    let call =
        |channel, request| async move { GuardrailServiceClient::new(channel).delete_guard(request).await };
    let response = session.client.write(&id, request, call).await?;
    session.show(&response, |page| {
        page.line(
            Tone::Good,
            format!("{} the guardrails of {flag}", verb(write.dry_run, "removed", "would remove")),
        )
    })
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = listed(MAX_LISTED, 200, async |page_size, page_token| {
        let call =
            |channel, request| async move { GuardrailServiceClient::new(channel).list_guards(request).await };
        session
            .client
            .read(v1::ListGuardsRequest { parent: session.parent(), page_size, page_token }, call)
            .await
    })
    .await?;
    let row = |guard: &v1::Guard| {
        let status = guard.status.clone().unwrap_or_default();
        let rules: Vec<_> = guard.rules.iter().chain(&status.experiment_rules).map(text::rule).collect();
        vec![
            Cell::new(key_of(&guard.name)),
            Cell::new(status.state.replace('_', " ")),
            Cell::new(level_text(status.autonomy())),
            Cell::new(rules.join(", ")),
        ]
    };
    session.show(&all, |page| {
        page.table(
            &["FLAG", "STATE", "AUTONOMY", "GUARDRAILS"],
            all.guards.iter().map(row).collect(),
            "no guarded flags",
        )
    })
}

pub fn readings(page: &mut Page, heading: &str, readings: &[v1::GuardReading]) {
    let row = |reading: &v1::GuardReading| {
        vec![
            Cell::new(reading.rule.as_ref().map(text::rule).unwrap_or_default()),
            Cell::new(if reading.variant.is_empty() { "all traffic" } else { &reading.variant }),
            Cell::number(text::digits(reading.value, 3)),
            Cell::number(text::digits(reading.expected, 3)),
            Cell::number(text::change(reading)),
            Cell::new(reading.onset_time.map(|time| moment_text(Some(&time))).unwrap_or_default())
                .tone(Tone::Bad),
        ]
    };
    if !readings.is_empty() {
        page.heading(heading);
        page.table(
            &["METRIC", "VARIANT", "VALUE", "EXPECTED", "CHANGE", "WORSE SINCE"],
            readings.iter().map(row).collect(),
            "",
        );
    }
}

fn describe(page: &mut Page, guard: &v1::Guard) {
    let status = guard.status.clone().unwrap_or_default();
    let owner =
        (status.owner_node != 0).then(|| format!("node {}, epoch {}", status.owner_node, status.owner_epoch));
    let risk =
        status.breach_probability.map(|probability| format!("{:.0}% within 15 periods", probability * 100.0));
    page.facts([
        ("state", status.state.replace('_', " ")),
        ("control", status.control.clone()),
        ("autonomy", level_text(status.autonomy()).to_owned()),
        ("owner", owner.unwrap_or_default()),
        ("breach forecast", risk.unwrap_or_default()),
        ("last decision", key_of(&status.last_decision).to_owned()),
    ]);
    let row = |rule: &v1::GuardRule, from: &str| {
        let limit = share_text(if rule.limit_basis_points == 0 { 500 } else { rule.limit_basis_points });
        vec![
            Cell::new(text::rule(rule)),
            Cell::number(limit),
            Cell::new(if rule.hold_only { "hold" } else { "roll back" }),
            Cell::new(from),
        ]
    };
    let rows = guard
        .rules
        .iter()
        .map(|rule| row(rule, "flag"))
        .chain(status.experiment_rules.iter().map(|rule| row(rule, "experiment")));
    page.heading("Guardrails");
    page.table(&["METRIC", "LIMIT", "ACTION", "SET ON"], rows.collect(), "");
    readings(page, "Readings", &status.readings);
    for note in &status.notes {
        page.line(Tone::Warn, note);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_has_options_and_its_names_may_contain_colons() {
        let rule = parse_rule("latency:p99.9,limit=12.5%,minimum=200").unwrap();
        assert_eq!(
            (text::rule(&rule).as_str(), rule.limit_basis_points, rule.minimum_events),
            ("p99.9 latency", 1_250, 200)
        );
        assert_eq!(
            text::rule(&parse_rule("job:errors:per=job:requests").unwrap()),
            "job:errors per job:requests"
        );
        for bad in ["a:limit=0.05", "a:limit=-1%", "a:limit=NaN%", "a:limit=0", "a:median", "a:per="] {
            assert!(parse_rule(bad).is_err(), "{bad}");
        }
    }
}
