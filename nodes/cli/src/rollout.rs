//! `rollout start|status|list|pause|resume|advance|cancel`: releases a flag in stages.

mod release;
mod show;
mod wait;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use featureops_api::unary;
use featureops_guard::report::plain_readings::command_line;
use featureops_proto::Collection;
use featureops_proto::internal::stages::effective_stages;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::rollout::Stage;
use featureops_proto::v1::{self, ChangeRequest, OnHarm, Rollout};
use featureops_terminal::calls;
use featureops_terminal::failure::{Exit, Failure, present};
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs, progress};
use featureops_text::format::key_of;
use featureops_text::internal::review::{parse_stages, rollouts_cut_note, stages};
use featureops_text::span::parse_moment;
use prost_types::Timestamp;

use self::show::{describe, guardrails, on_harm, served};
use crate::change;
use crate::guardrail::{self, RuleArg, parse_rule};
use crate::listing::{MAX_LISTED, read_pages};
use crate::telemetry::parse_seconds;

/// What a rollback does.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum OnHarmArg {
    /// Everyone gets the flag's safe variant.
    Trip,
    /// The rollout returns to its starting share, or keeps the lower one that a step down left. Other rules stay.
    Undo,
}

impl OnHarmArg {
    pub fn number(given: Option<Self>) -> i32 {
        match given {
            None => OnHarm::Unspecified,
            Some(Self::Trip) => OnHarm::Trip,
            Some(Self::Undo) => OnHarm::Undo,
        }
        .into()
    }
}

#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Serve a variant to a growing share of users. It completes, or is rolled back, by itself.
    Start(StartArgs),
    /// Show a rollout's stage, its evidence and what it waits for.
    #[command(after_help = "Example:
  featureops rollout status checkout --wait --wait-at-most 6h

With --wait, the exit code is 0 if it has completed, 4 if it was rejected, rolled back or cancelled, and 7 if it waits for a
person or an approval, is overdue, or is still running at the time limit.")]
    Status(StatusArgs),
    /// List the rollouts that have not ended, or past ones with their outcomes.
    List(ListArgs),
    /// Stop increasing the share. The guardrails keep watching.
    Pause(ChangeArgs),
    /// Continue after a pause, or try again after the traffic was reduced.
    Resume(ChangeArgs),
    /// Go to the next stage now, whatever the evidence. This also approves a stage that waits for approval.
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
  featureops rollout start checkout --guardrail revenue --stages 5,25,50,100:approve
  featureops rollout start banner --by-time --stage-time 1d
  featureops rollout start checkout --release build-8 --after-rollback

A stage ends when its time has passed and, beyond 25%, when the data rule out serious harm. After the last stage the
guardrails retire. With -o json it prints the rollout, or the change request for a dry run and while approval is pending.")]
pub struct StartArgs {
    /// The flag's key.
    flag: String,
    /// Only for users who meet these conditions [default: everyone whom no other rule serves].
    #[arg(long = "for", value_name = "CONDITIONS")]
    audience: Option<String>,
    /// Rising percentages, each with an optional time. One that ends in ':approve' waits for a person [default: the environment's, or else 1,5,25,50,100].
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
    /// Choose users by this attribute, so that all users of an account get the same variant [default: the targeting key].
    #[arg(long, value_name = "ATTRIBUTE")]
    by: Option<String>,
    /// The minimum time at each stage [default: 15m, or 1h without guardrails].
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds)]
    stage_time: Option<u32>,
    /// How long the guardrails keep watching at the last stage, before the rollout completes [default: 1h].
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds)]
    watch: Option<u32>,
    /// What a rollback does: give users what they had before the rollout (undo), or use the kill switch (trip) [default: the environment's, or else undo].
    #[arg(long, value_name = "WHAT")]
    on_harm: Option<OnHarmArg>,
    /// How long it may wait beyond a stage's time before an incident opens [default: 1d].
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds)]
    deadline: Option<u32>,
    /// A name for this release, such as a commit, by which 'rollout status' can ask for exactly this one.
    /// Repeating the command changes nothing while that release runs, or after it has completed.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    release: Option<String>,
    /// If the flag's last release was rolled back, replace it with this one. Needs the right to resume the flag.
    #[arg(long, requires = "release")]
    after_rollback: bool,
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
#[command(after_help = "Example:\n  featureops rollout list --since 2026-03-01")]
pub struct ListArgs {
    /// Also those that have ended, newest first.
    #[arg(long)]
    all: bool,
    /// All that were under way at this time or later, such as 2026-03-01.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Timestamp>,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The flag's key.
    flag: String,
    /// Wait until it has ended, or needs a person.
    #[arg(long)]
    wait: bool,
    /// Give up after this time. The rollout goes on.
    #[arg(long, value_name = "SPAN", value_parser = parse_seconds, requires = "wait")]
    wait_at_most: Option<u32>,
    /// Only the release that was started with this name [default: the last one that was started or requested].
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    release: Option<String>,
    /// Stop waiting, with exit code 0, once the variant has this share.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100), requires = "wait")]
    until: Option<u32>,
    /// Also show the stages, the guardrails and the checks of every route.
    #[arg(long)]
    details: bool,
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
        RolloutCommand::Status(args) if args.wait => return wait::run(session, &args).await,
        RolloutCommand::Status(args) => {
            let rollout = fetch_release(session, &args).await?;
            return session.show(&rollout, |page| describe(page, &rollout, args.details));
        }
        RolloutCommand::List(args) => return list(session, &args).await,
        RolloutCommand::Pause(args) => (args, Action::Pause),
        RolloutCommand::Resume(args) => (args, Action::Resume),
        RolloutCommand::Advance(args) => (args, Action::Advance),
        RolloutCommand::Cancel { change, keep } => {
            (change, if keep { Action::Keep } else { Action::Cancel })
        }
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

    if matches!(action, Action::Advance | Action::Cancel | Action::Keep)
        || args.write.dry_run
        || session.client.recording().is_some()
    {
        return submit(
            session,
            &args.flag,
            vec![Operation::ChangeRollout(request)],
            args.reason,
            &args.write,
        )
        .await;
    }

    let id = args.write.id()?;
    let _: Rollout = session
        .client
        .write(
            &id,
            v1::ChangeRolloutRequest {
                request_id: id.clone(),
                ..request
            },
            unary,
        )
        .await?;

    status(session, &args.flag).await
}

fn name(session: &Session, flag: &str) -> Result<String, Failure> {
    Ok(session
        .name(Collection::Flags, flag)?
        .replacen("/flags/", "/rollouts/", 1))
}

async fn fetch(session: &Session, flag: &str) -> Result<Rollout, Failure> {
    let found = present(
        session
            .read(v1::GetRolloutRequest {
                name: name(session, flag)?,
                ..Default::default()
            })
            .await,
    )?;
    if found.is_none() {
        calls::flag(session, flag).await?;
    }
    found.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("{flag} has had no rollout")).note(format!(
            "start one with: {}",
            command_line(
                &session.settings.environment,
                &format!("rollout start {flag}")
            )
        ))
    })
}

/// The release that was asked for, also if it has not started.
async fn fetch_release(session: &Session, args: &StatusArgs) -> Result<Rollout, Failure> {
    let release = args.release.clone().unwrap_or_default();
    let request = v1::GetRolloutRequest {
        name: name(session, &args.flag)?,
        include_requests: true,
        release,
    };
    match (present(session.read(request).await)?, &args.release) {
        (Some(rollout), _) => Ok(rollout),
        (None, Some(release)) => Err(Failure::new(
            Exit::NotFound,
            format!("{} has no release named {release}", args.flag),
        )
        .note("it was never started, or a later rollout has replaced it")),
        (None, None) => fetch(session, &args.flag).await,
    }
}

async fn status(session: &Session, flag: &str) -> Result<(), Failure> {
    let rollout = fetch(session, flag).await?;
    session.show(&rollout, |page| describe(page, &rollout, false))
}

async fn list(session: &Session, args: &ListArgs) -> Result<(), Failure> {
    let show_ended = args.all || args.since.is_some();
    let filters = v1::ListRolloutsRequest {
        show_ended,
        show_earlier: show_ended,
        start_time: args.since,
        ..Default::default()
    };
    let all = read_pages(session, MAX_LISTED, 500, filters).await?;
    session.show(&all, |page| {
        show::list(page, &all.rollouts, show_ended);
        if !all.next_page_token.is_empty() {
            let shown = all.rollouts.len();
            page.line(
                Tone::Plain,
                format!("Only the first {shown} rollouts are shown."),
            );
        }
        if let Some(note) = rollouts_cut_note(all.complete_from_time.as_ref()) {
            page.line(Tone::Plain, note);
        }
    })
}

/// The stages that were given, or else the environment's, whose times yield to the options.
async fn planned(session: &Session, args: &StartArgs) -> Result<Vec<Stage>, Failure> {
    let mut stages = match &args.stages {
        Some(text) => {
            parse_stages(text).map_err(|error| Failure::usage(format!("--stages: {error}")))?
        }
        None => effective_stages(&guardrail::settings::get(session).await?),
    };

    let last_at = stages.len().saturating_sub(1);
    let (earlier, last) = stages.split_at_mut(last_at);
    for (option, given, part) in [
        ("--stage-time", args.stage_time, earlier),
        ("--watch", args.watch, last),
    ] {
        let Some(seconds) = given else {
            continue;
        };
        let is_open = |stage: &Stage| stage.seconds == 0 || args.stages.is_none();
        if !part.iter().any(is_open) {
            progress(&format!(
                "warning: {option} has no effect, because the stages leave no time for it to set"
            ));
        }
        for stage in part.iter_mut().filter(|stage| is_open(stage)) {
            stage.seconds = seconds;
        }
    }

    Ok(stages)
}

async fn start(session: &Session, args: StartArgs) -> Result<(), Failure> {
    let rollout = Rollout {
        name: name(session, &args.flag)?,
        stages: planned(session, &args).await?,
        variant: args.variant.unwrap_or_default(),
        conditions: crate::flag::everyday::conditions(args.audience.as_deref())?,
        attribute: args.by.unwrap_or_default(),
        guardrails: guardrail::resolved(session, args.guardrail).await?,
        no_default_guardrails: args.no_default_guardrails,
        by_time: args.by_time,
        on_harm: OnHarmArg::number(args.on_harm),
        deadline_seconds: args.deadline.unwrap_or(0),
        release: args.release.unwrap_or_default(),
        ..Rollout::default()
    };

    // Inside `change submit`, an earlier step may end the last release.
    let is_collected = session.client.recording().is_some();
    let last = release::last(session, &rollout).await?;
    if !is_collected && release::show_if_repeated(session, last.as_ref(), &rollout).await? {
        return Ok(());
    }

    if is_collected && !args.reason.is_empty() && !args.after_rollback {
        progress("note: --reason has no effect after the --; the change's own reason is kept");
    }

    let mut operations = Vec::new();
    let rolled_back = last.filter(|last| last.state() == v1::rollout::State::RolledBack);
    if let Some(rolled_back) = &rolled_back
        && args.after_rollback
    {
        let reason = match args.reason.as_str() {
            "" => format!("release {} replaces it", rollout.release),
            given => given.to_owned(),
        };
        operations.extend(release::clear_rollback(session, rolled_back, &reason)?);
    }

    operations.push(Operation::StartRollout(v1::StartRolloutRequest {
        rollout: Some(rollout),
        ..Default::default()
    }));

    let result = submit(session, &args.flag, operations, args.reason, &args.write).await;
    match result {
        Err(failure) if rolled_back.is_some() && !args.after_rollback => {
            Err(failure.note(release::FIX_HINT))
        }
        result => result,
    }
}

/// Submits the operations as one change, and shows the rollout afterwards.
async fn submit(
    session: &Session,
    flag: &str,
    operations: Vec<Operation>,
    reason: String,
    write: &WriteArgs,
) -> Result<(), Failure> {
    if let Some(recording) = session.client.recording() {
        return operations
            .into_iter()
            .try_for_each(|operation| recording.push(operation, write.dry_run));
    }

    let is_start = matches!(operations.last(), Some(Operation::StartRollout(_)));
    let step = |operation| v1::AskStep {
        description: String::new(),
        request: Some(operation),
    };
    let operations = operations.into_iter().map(step).collect();

    let change = change::send(
        session,
        ChangeRequest {
            reason,
            operations,
            ..Default::default()
        },
        write,
    )
    .await?;

    if write.dry_run || change.state() != v1::change_request::State::Applied {
        return session.show_write(&change, write, change::describe);
    }
    let rollout = fetch(session, flag).await.map_err(|failure| {
        failure.note("the change was applied; only reading the rollout failed")
    })?;
    if !is_start {
        return session.show(&rollout, |page| describe(page, &rollout, false));
    }
    session.show(&rollout, |page| {
        let flag = key_of(&rollout.name);
        page.line(
            Tone::Good,
            format!("started the rollout of {flag}: {}", served(&rollout)),
        );

        page.facts([
            ("stages", stages(&rollout.stages)),
            ("guardrails", guardrails(&rollout)),
            ("on harm", on_harm(&rollout)),
        ]);

        page.line(
            Tone::Plain,
            format!(
                "Follow it with: {}",
                command_line(
                    &session.settings.environment,
                    &format!("rollout status {flag}")
                )
            ),
        );
    })?;

    change
        .review
        .iter()
        .flat_map(featureops_text::internal::hints::review_warnings)
        .for_each(|warning| session.client.warnings().print(&warning));

    Ok(())
}
