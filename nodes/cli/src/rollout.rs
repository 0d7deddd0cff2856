//! `rollout start|status|pause|resume|advance|cancel`: releases a flag in stages.

use clap::{Args, Subcommand};
use featureops_api::internal::unary;
use featureops_guard::{text, wording};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::rollout::{Stage, State};
use featureops_proto::v1::rollout_status::Wait;
use featureops_proto::v1::{self, ChangeRequest, Rollout};
use featureops_proto::{Collection, unix_ms};
use featureops_state::rollouts::DEFAULT_STAGES;
use featureops_text::internal::review::{parse_stages, stages};
use featureops_text::span::span_text;
use featureops_text::words;

use crate::change;
use crate::failure::{Exit, Failure, present};
use crate::guardrail::{self, RuleArg, parse_rule};
use crate::page::{Cell, Page, Tone};
use crate::render::{count_text, key_of, word_of};
use crate::session::{Session, WriteArgs, progress, rehearsed};
use crate::telemetry::parse_seconds;

#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Serve a variant to a growing share of users. It completes, or is rolled back, by itself.
    Start(StartArgs),
    /// Show a rollout's stage, its evidence and what it waits for.
    #[command(alias = "show", alias = "get")]
    Status {
        /// The flag's key.
        flag: String,
    },
    /// Keep the present share. The guardrails stay.
    Pause(ChangeArgs),
    /// Go on after a pause.
    Resume(ChangeArgs),
    /// Go to the next stage now, whatever the evidence.
    Advance(ChangeArgs),
    /// End a rollout, and go back to the share before it.
    Cancel {
        #[command(flatten)]
        change: ChangeArgs,
        /// Keep the present share, without the rollout's guardrails.
        #[arg(long)]
        keep: bool,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops rollout start checkout
  featureops rollout start checkout --for 'country = \"DE\"' --stages 5,25:2h,100 --guardrail refund
  featureops rollout start banner --by-time --stage-time 1d

A stage ends when its time has passed and, beyond 25%, when the data exclude gross harm. After the last stage the
guardrails retire. With -o json it prints the rollout, or the change request for a dry run and while approval is pending.")]
pub struct StartArgs {
    /// The flag's key.
    flag: String,
    /// Only for users who meet these conditions [default: everyone whom no other rule serves].
    #[arg(long = "for", value_name = "CONDITIONS")]
    audience: Option<String>,
    /// Rising percentages, each with an optional time [default: 1,5,25,50,100].
    #[arg(long, value_name = "PERCENT[:SPAN],...")]
    stages: Option<String>,
    /// A guardrail beside the environment's defaults, as for 'guardrail set --metric'. Repeatable.
    #[arg(long, value_name = "METRIC[:OPTIONS]", value_parser = parse_rule)]
    guardrail: Vec<RuleArg>,
    /// Advance by time alone, without the default guardrails.
    #[arg(long)]
    by_time: bool,
    /// The variant to serve [default: the one that means on].
    #[arg(long)]
    variant: Option<String>,
    /// Choose users by this attribute, so that all users of an account get the same [default: the targeting key].
    #[arg(long, value_name = "ATTRIBUTE")]
    by: Option<String>,
    /// The least time at each stage [default: 15m, or 1h without guardrails].
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds)]
    stage_time: Option<u32>,
    /// How long the last stage is watched [default: 1h].
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds)]
    watch: Option<u32>,
    /// Use only the guardrails that are named.
    #[arg(long)]
    no_default_guardrails: bool,
    /// Why, for the history. Required where the change needs approval.
    #[arg(long, default_value = "", hide_default_value = true)]
    reason: String,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The flag's key.
    flag: String,
    /// Why, for the history. Required where the change needs approval.
    #[arg(long, default_value = "", hide_default_value = true)]
    reason: String,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: RolloutCommand) -> Result<(), Failure> {
    let (args, action) = match command {
        RolloutCommand::Start(args) => return start(session, args).await,
        RolloutCommand::Status { flag } => return status(session, &flag).await,
        RolloutCommand::Pause(args) => (args, Action::Pause),
        RolloutCommand::Resume(args) => (args, Action::Resume),
        RolloutCommand::Advance(args) => (args, Action::Advance),
        RolloutCommand::Cancel { change, keep } => (change, if keep { Action::Keep } else { Action::Cancel }),
    };
    let seen = fetch(session, &args.flag).await?;
    let request = v1::ChangeRolloutRequest {
        name: seen.name,
        action: action.into(),
        reason: args.reason.clone(),
        // An approval that comes late must not skip a further stage.
        basis_points: (action == Action::Advance).then_some(seen.basis_points),
        ..Default::default()
    };
    if matches!(action, Action::Advance | Action::Cancel)
        || args.write.dry_run
        || session.client.recording().is_some()
    {
        return submit(session, &args.flag, Operation::ChangeRollout(request), args.reason, &args.write)
            .await;
    }
    let id = args.write.id()?;
    let _: Rollout = session
        .client
        .write(&id, v1::ChangeRolloutRequest { request_id: id.clone(), ..request }, unary)
        .await?;
    status(session, &args.flag).await
}

fn name(session: &Session, flag: &str) -> Result<String, Failure> {
    Ok(session.name(Collection::Flags, flag)?.replacen("/flags/", "/rollouts/", 1))
}

async fn fetch(session: &Session, flag: &str) -> Result<Rollout, Failure> {
    let found =
        present(session.client.read(v1::GetRolloutRequest { name: name(session, flag)? }, unary).await)?;
    if found.is_none() {
        crate::flag::fetch(session, flag).await?;
    }
    found.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("{flag} has had no rollout"))
            .note(format!("start one with: featureops rollout start {flag}"))
    })
}

async fn status(session: &Session, flag: &str) -> Result<(), Failure> {
    let rollout = fetch(session, flag).await?;
    session.show(&rollout, |page| describe(page, &rollout))
}

fn planned(args: &StartArgs) -> Result<Vec<Stage>, Failure> {
    let mut stages = match &args.stages {
        Some(text) => parse_stages(text).map_err(|error| Failure::usage(format!("--stages: {error}")))?,
        None => DEFAULT_STAGES.map(|basis_points| Stage { basis_points, seconds: 0 }).into(),
    };
    for (at, stage) in stages.iter_mut().rev().enumerate().filter(|(_, stage)| stage.seconds == 0) {
        stage.seconds = if at == 0 { args.watch } else { args.stage_time }.unwrap_or(0);
    }
    Ok(stages)
}

async fn start(session: &Session, args: StartArgs) -> Result<(), Failure> {
    let rollout = Rollout {
        name: name(session, &args.flag)?,
        stages: planned(&args)?,
        variant: args.variant.unwrap_or_default(),
        conditions: crate::flag::everyday::conditions(args.audience.as_deref())?,
        attribute: args.by.unwrap_or_default(),
        guardrails: guardrail::resolved(session, args.guardrail).await?,
        no_default_guardrails: args.no_default_guardrails,
        by_time: args.by_time,
        ..Rollout::default()
    };
    let request = v1::StartRolloutRequest { rollout: Some(rollout), ..Default::default() };
    submit(session, &args.flag, Operation::StartRollout(request), args.reason, &args.write).await
}

async fn submit(
    session: &Session,
    flag: &str,
    operation: Operation,
    reason: String,
    write: &WriteArgs,
) -> Result<(), Failure> {
    if let Some(recording) = session.client.recording() {
        return recording.push(operation, write.dry_run);
    }
    let is_start = matches!(operation, Operation::StartRollout(_));
    let operations = vec![v1::AskStep { description: String::new(), request: Some(operation) }];
    let change =
        change::send(session, ChangeRequest { reason, operations, ..Default::default() }, write).await?;
    if write.dry_run || change.state() != v1::change_request::State::Applied {
        return session.show(&change, |page| {
            change::describe(page, &change);
            rehearsed(page, write);
        });
    }
    let rollout = fetch(session, flag)
        .await
        .map_err(|failure| failure.note("the change was applied; only reading the rollout failed"))?;
    if !is_start {
        return session.show(&rollout, |page| describe(page, &rollout));
    }
    session.show(&rollout, |page| {
        let flag = key_of(&rollout.name);
        page.line(Tone::Good, format!("started the rollout of {flag}: {}", served(&rollout)));
        page.facts([("stages", stages(&rollout.stages)), ("guardrails", guardrails(&rollout))]);
        page.line(Tone::Plain, format!("Follow it with: featureops rollout status {flag}"));
    })?;
    change
        .review
        .iter()
        .flat_map(|review| &review.warnings)
        .for_each(|warning| progress(&format!("warning: {warning}")));
    Ok(())
}

fn served(rollout: &Rollout) -> String {
    let audience = if rollout.conditions.is_empty() {
        String::new()
    } else {
        format!(" where {}", words::conditions(&rollout.conditions))
    };
    let apart = match rollout.earlier_rules.as_slice() {
        [] => String::new(),
        rules => format!(", apart from those of {}", rules.join(", ")),
    };
    format!("{} for {} of users{audience}{apart}", rollout.variant, words::basis_points(rollout.basis_points))
}

fn guardrails(rollout: &Rollout) -> String {
    let describe = |rule: &v1::GuardRule| {
        format!(
            "{}{} ({})",
            wording::name(rule),
            if rule.by_route { " and of each route" } else { "" },
            text::limit(rule)
        )
    };
    match rollout.guardrails.iter().map(describe).collect::<Vec<_>>().join("; ") {
        text if !text.is_empty() => text,
        _ if rollout.status.as_ref().is_some_and(|status| status.guard.is_some()) => {
            "those of the flag".to_owned()
        }
        _ => "none; it advances by time alone".to_owned(),
    }
}

fn checks(page: &mut Page, checks: &[v1::GateCheck]) {
    let row = |check: &v1::GateCheck| {
        let rule = check.rule.clone().unwrap_or_default();
        let amount = |value: f64| Cell::number(wording::amount(&rule, value));
        let known = |value: Option<f64>| {
            value.filter(|_| check.events > 0.0).map_or_else(|| Cell::number(""), amount)
        };
        let (verdict, tone) =
            if check.passed { ("excluded", Tone::Good) } else { ("not excluded", Tone::Warn) };
        vec![
            Cell::new(wording::name(&rule)),
            Cell::number(count_text(check.events.round() as u64)),
            known(Some(check.value)),
            amount(check.expected),
            known(check.worst),
            amount(check.limit),
            Cell::new(verdict).tone(tone),
        ]
    };
    if !checks.is_empty() {
        page.heading("Evidence since the start");
        page.table(
            &["MEASURE", "EVENTS", "VARIANT", "CONTROL", "AT WORST", "GROSS HARM", ""],
            checks.iter().map(row).collect(),
            "",
        );
    }
}

fn describe(page: &mut Page, rollout: &Rollout) {
    let (flag, state) =
        (key_of(&rollout.name), word_of(rollout.state().as_str_name(), "").replace(['-', '_'], " "));
    match rollout.state() {
        State::RolledBack => page.line(
            Tone::Bad,
            format!("the rollout of {flag} was rolled back at {}", words::basis_points(rollout.basis_points)),
        ),
        State::Cancelled => page.line(
            Tone::Warn,
            format!(
                "the rollout of {flag} ended at {}: {}",
                words::basis_points(rollout.basis_points),
                rollout.note
            ),
        ),
        State::Paused => {
            page.line(Tone::Warn, format!("the rollout of {flag} is {state}: {}", served(rollout)))
        }
        _ => page.line(Tone::Good, format!("the rollout of {flag} is {state}: {}", served(rollout))),
    }
    let status = rollout.status.clone().unwrap_or_default();
    let expected = status.expected_time.zip(rollout.stage_time).map(|(end, start)| {
        format!("{}, after {}", words::time(Some(&end)), span_text((unix_ms(&end) - unix_ms(&start)) / 1_000))
    });
    let time =
        |time: Option<prost_types::Timestamp>| time.map(|time| words::time(Some(&time))).unwrap_or_default();
    let command = match (rollout.state(), status.wait()) {
        (State::RolledBack, _) => format!("featureops resume {flag} --reason TEXT"),
        (State::Paused, _) => format!("featureops rollout resume {flag}"),
        (_, Wait::Evidence | Wait::Person | Wait::Guardrail) => format!("featureops rollout advance {flag}"),
        (_, Wait::Time | Wait::Freeze | Wait::Unspecified) => String::new(),
    };
    page.facts([
        ("next", status.next_step),
        ("by hand", command),
        ("stage ends", expected.unwrap_or_default()),
        ("stages", stages(&rollout.stages)),
        ("control", rollout.control.clone()),
        ("guardrails", guardrails(rollout)),
        ("started", time(rollout.start_time)),
        ("ended", time(rollout.end_time)),
    ]);
    let Some(guard) = status.guard else { return };
    checks(page, &guard.gate);
    let harmed: Vec<_> = guard.readings.iter().filter(|reading| reading.onset_time.is_some()).collect();
    harmed.iter().for_each(|reading| page.line(Tone::Bad, wording::finding(reading)));
    if guard.gate.is_empty() && harmed.is_empty() {
        guardrail::readings(page, "Readings", &guard.readings);
    }
}
