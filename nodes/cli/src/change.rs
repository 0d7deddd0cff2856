//! `change submit|list|show|approve|reject|cancel|refresh|comment|policy`.

use clap::{Args, Subcommand};
use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_api::unary;
use featureops_proto::internal::names;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::{self, ChangeRequest};
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::recording::Recording;
use featureops_terminal::session::{Session, WriteArgs, principal_text, rehearsed};
use featureops_terminal::settings::Output;
use featureops_text::format::{key_of, word_of};
use featureops_text::span::moment_text;
use featureops_text::words;

use crate::listing::{MAX_LISTED, note_older_changes, read_pages};
use prost_types::Timestamp;

use crate::experiment::results;

/// Separates the commands of one change.
const AND: &str = "+";

#[derive(Debug, Subcommand)]
pub enum ChangeCommand {
    /// Submit commands as one change, with a reason. It waits for approval where the environment requires that.
    Submit(SubmitArgs),
    /// List changes, newest first.
    List {
        /// Only those that wait for approval.
        #[arg(long)]
        pending: bool,
        /// Only changes to this flag.
        #[arg(long, value_name = "KEY")]
        flag: Option<String>,
        /// The most changes to show.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(i32).range(1..=1_000))]
        limit: i32,
    },
    /// Show a change with its diff, audiences and warnings.
    Show {
        /// The change's id.
        id: String,
    },
    /// Approve another person's change, which applies or schedules it.
    Approve(ReviewArgs),
    /// Reject another person's change.
    Reject(ReviewArgs),
    /// Withdraw a change that is pending or scheduled.
    Cancel(ReviewArgs),
    /// Review your pending change again, after its flag has changed.
    Refresh(ReviewArgs),
    /// Comment on a change. That approves nothing.
    Comment {
        /// The change's id.
        id: String,
        /// At most 2,000 bytes.
        text: String,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Show or set whether the environment requires approval.
    Policy {
        /// Whether changes to what users get need a second person. The kill switch never does.
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        require_approval: Option<bool>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops change submit --reason 'Beta is stable' -- flag set checkout --update --default on
  featureops change submit --reason Launch --at +2h -- flag set checkout --update --default on
  featureops change submit --reason 'New testers' -- segment add beta --unit ann + segment remove beta --unit bob")]
pub struct SubmitArgs {
    /// Why, for the reviewer and the audit log.
    #[arg(long)]
    reason: String,
    /// When to apply it: RFC 3339, Unix seconds, an offset such as +2h, or a time with a zone, as '2027-03-01 09:00 Berlin' [default: at once, or on approval].
    #[arg(long, value_name = "TIME", value_parser = crate::schedule::moment)]
    at: Option<Timestamp>,
    /// Wait for approval although the environment does not require it.
    #[arg(long)]
    request_approval: bool,
    /// The person whom you ask to review it, by their token's name or email address. Implies --request-approval.
    #[arg(long, value_name = "PERSON")]
    reviewer: Option<String>,
    /// The change's id [default: generated].
    #[arg(long)]
    id: Option<String>,
    /// Replace your pending, scheduled or rejected change of this id. That keeps its comments, and voids its approval.
    #[arg(long, requires = "id")]
    replace: bool,
    #[command(flatten)]
    write: WriteArgs,
    /// The commands, without `featureops`, separated by +.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    commands: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ReviewArgs {
    /// The change's id.
    id: String,
    /// Shown to the author.
    #[arg(long, default_value = "", hide_default_value = true)]
    comment: String,
    /// The etag of the version that you reviewed. Required to approve a change that was edited.
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub fn name(session: &Session, id: &str) -> String {
    if id.contains('/') {
        id.to_owned()
    } else {
        names::child(&session.parent(), "changes", id)
    }
}

/// Each team's approval stores a request once more.
const fn was_edited(change: &ChangeRequest) -> bool {
    change.version > 1 + change.approvals.len() as u64
}

pub async fn get(session: &Session, id: &str) -> Result<ChangeRequest, Failure> {
    session
        .read(v1::GetChangeRequest {
            name: name(session, id),
        })
        .await
}

pub async fn run(session: &Session, command: ChangeCommand) -> Result<(), Failure> {
    macro_rules! review {
        ($args:ident, $method:ident) => {{
            let (id, request) = review_request(session, &$args)?;
            // These methods share one request type, so `unary` cannot tell them apart.
            let call = |channel, request| async move {
                ChangeServiceClient::new(channel).$method(request).await
            };
            (
                session.client.write(&id, request, call).await?,
                Some($args.write),
            )
        }};
    }

    let (mut change, write) = match command {
        ChangeCommand::Submit(args) => (submit(session, &args).await?, Some(args.write)),
        ChangeCommand::Show { id } => (get(session, &id).await?, None),
        ChangeCommand::Approve(args) => {
            let current = get(session, &args.id).await?;
            if args.etag.is_none() && current.state() == State::Pending && was_edited(&current) {
                let hint = format!(
                    "read it with 'featureops change show {}', then add --etag {}",
                    args.id, current.etag
                );

                return Err(
                    Failure::usage("this change was edited after it was requested").note(hint),
                );
            }

            let args = ReviewArgs {
                etag: args.etag.or(Some(current.etag)),
                ..args
            };

            review!(args, approve_change)
        }
        ChangeCommand::Reject(args) => review!(args, reject_change),
        ChangeCommand::Cancel(args) => review!(args, cancel_change),
        ChangeCommand::Refresh(args) => review!(args, refresh_change),
        ChangeCommand::Comment { id, text, write } => {
            let args = ReviewArgs {
                id,
                comment: text,
                etag: None,
                write,
            };

            review!(args, comment_on_change)
        }
        ChangeCommand::List {
            pending,
            flag,
            limit,
        } => {
            let state = if pending {
                State::Pending
            } else {
                State::Unspecified
            }
            .into();

            let filters = v1::ListChangesRequest {
                flag: flag.unwrap_or_default(),
                state,
                ..Default::default()
            };

            let all = read_pages(session, limit.unsigned_abs() as usize, limit, filters).await?;
            return session.show(&all, |page| {
                list(page, &all.changes);
                note_older_changes(page, &all);
            });
        }
        ChangeCommand::Policy {
            require_approval,
            write,
        } => {
            return policy(session, require_approval, &write).await;
        }
    };

    remove_printed_warnings(session, &mut change);
    session.show(&change, |page| {
        describe(page, &change);
        write.iter().for_each(|write| rehearsed(page, write));
    })?;

    if write.is_none() && change.state() == State::Pending {
        warn_of_shipping(session, &change).await;
    }
    Ok(())
}

/// Tells a reviewer what speaks against the variants that the change ships.
async fn warn_of_shipping(session: &Session, change: &ChangeRequest) {
    for step in &change.operations {
        if let Some(Operation::StopExperiment(v1::StopExperimentRequest {
            name,
            serve: Some(variant),
            ..
        })) = &step.request
            && let Ok(status) = calls::experiment_status(session, name).await
        {
            results::warn_of_shipping(&status, variant);
        }
    }
}

async fn submit(session: &Session, args: &SubmitArgs) -> Result<ChangeRequest, Failure> {
    let recording = Recording::default();
    for words in args.commands.split(|word| word == AND) {
        Box::pin(crate::record(&session.recording_into(&recording), words)).await?;
    }
    let operations = recording.take();
    if operations.is_empty() {
        return Err(Failure::usage("these commands change nothing"));
    }
    let replaced = args.id.as_ref().filter(|_| args.replace);
    let etag = if let Some(id) = replaced {
        get(session, id).await?.etag
    } else {
        String::new()
    };

    let change = ChangeRequest {
        name: args
            .id
            .as_ref()
            .map(|id| name(session, id))
            .unwrap_or_default(),
        reason: args.reason.clone(),
        operations,
        warnings: recording.take_warnings(),
        apply_time: args.at,
        request_approval: args.request_approval || args.reviewer.is_some(),
        requested_reviewer: args.reviewer.clone().unwrap_or_default(),
        etag,
        ..ChangeRequest::default()
    };

    send(session, change, &args.write).await
}

/// Submits a change. Without a name it gets one, and with an etag it replaces the stored change.
pub async fn send(
    session: &Session,
    mut change: ChangeRequest,
    write: &WriteArgs,
) -> Result<ChangeRequest, Failure> {
    let request_id = write.id()?;
    if change.name.is_empty() {
        // A retry with the same request id must name the same change.
        change.name = name(
            session,
            &format!(
                "{:010x}",
                xxhash_rust::xxh3::xxh3_64(request_id.as_bytes()) >> 24
            ),
        );
    }

    let has_end = |step: &v1::AskStep| match &step.request {
        Some(Operation::EditFlag(edit)) => edit.end_time.is_some(),
        _ => false,
    };
    let is_timed = change.apply_time.is_some() || change.operations.iter().any(has_end);
    let request = v1::SubmitChangeRequest {
        etag: std::mem::take(&mut change.etag),
        change: Some(change),
        request_id: request_id.clone(),
        validate_only: write.dry_run,
        as_viewer: false,
    };

    let mut change = session.client.write(&request_id, request, unary).await?;
    if is_timed {
        // The change is stored, so a failure to read the clock must not fail the command.
        let _ = crate::clock::warn_if_behind(session).await;
    }

    // The state machine does not know the memory, so only the review names a past loser.
    let reviewed = change.review.iter().flat_map(|review| &review.consequences);
    for finding in reviewed.flat_map(|found| &found.findings) {
        if finding.code() == v1::consequence::Code::RepeatsLoss {
            session.client.warnings().print(&finding.text);
        }
    }

    // A change that waits for its time or for approval has disturbed nothing yet, so only its review has its consequences.
    if change.state() != State::Applied
        && let Some(found) = change
            .review
            .iter()
            .find_map(|review| review.consequences.as_ref())
    {
        session.client.warnings().print_all(found);
    }
    remove_printed_warnings(session, &mut change);
    Ok(change)
}

/// Keeps a person at a terminal from reading a warning twice.
fn remove_printed_warnings(session: &Session, change: &mut ChangeRequest) {
    if session.settings.output == Output::Table
        && let Some(review) = &mut change.review
    {
        session
            .client
            .warnings()
            .remove_printed(&mut review.warnings);
    }
}

/// The changes to a flag that wait for approval, with their operations.
pub async fn pending(session: &Session, flag: &str) -> Result<Vec<ChangeRequest>, Failure> {
    let request = v1::ListChangesRequest {
        flag: flag.to_owned(),
        state: State::Pending.into(),
        ..Default::default()
    };
    let mut changes = Vec::new();
    for listed in read_pages(session, MAX_LISTED, 100, request).await?.changes {
        changes.push(get(session, &listed.name).await?);
    }
    Ok(changes)
}

fn review_request(
    session: &Session,
    args: &ReviewArgs,
) -> Result<(String, v1::ReviewChangeRequest), Failure> {
    let request = v1::ReviewChangeRequest {
        name: name(session, &args.id),
        etag: args.etag.clone().unwrap_or_default(),
        comment: args.comment.clone(),
        request_id: args.write.id()?,
        validate_only: args.write.dry_run,
    };
    Ok((request.request_id.clone(), request))
}

async fn policy(
    session: &Session,
    require_approval: Option<bool>,
    write: &WriteArgs,
) -> Result<(), Failure> {
    let parent = session.parent();
    let writer = session.writer(write)?;
    let policy = match require_approval {
        None => session.read(v1::GetChangePolicyRequest { parent }).await?,
        Some(require_approval) => {
            let policy = Some(v1::ChangePolicy { require_approval });
            let request = v1::SetChangePolicyRequest {
                parent,
                policy,
                ..Default::default()
            };

            writer.write(request).await?
        }
    };

    // The policy cancels nothing that is scheduled already.
    let mut scheduled = v1::ListSchedulesResponse::default();
    if require_approval == Some(true) {
        let filters = v1::ListSchedulesRequest::default();
        scheduled = read_pages(session, MAX_LISTED, 200, filters).await?;
    }

    session.show(&policy, |page| {
        let verb = if policy.require_approval {
            "requires"
        } else {
            "does not require"
        };

        page.line(
            Tone::Plain,
            format!("{} {verb} approval", session.settings.environment),
        );
        for schedule in &scheduled.schedules {
            let id = key_of(&schedule.name);
            let when = moment_text(schedule.time.as_ref());
            let what = crate::schedule::what(schedule);
            page.line(
                Tone::Warn,
                format!(
                    "the schedule {id} of {} still runs at {when}, without a new approval: {what}",
                    schedule.flag
                ),
            );
        }

        rehearsed(page, write);
    })
}

pub fn list(page: &mut Page, changes: &[ChangeRequest]) {
    let headings = [
        "CHANGE",
        "STATE",
        "AUTHOR",
        "SUBMITTED",
        "SUMMARY",
        "REASON",
        "REVIEWER",
        "COMMENT",
    ];
    page.table(&headings, changes.iter().map(row).collect(), "no changes");
}

/// Who gets what before and after, and what else to know.
pub fn describe_effect(page: &mut Page, review: &v1::ChangeReview) {
    if !review.audiences.is_empty() {
        let row = |audience_share: &v1::AudienceShare| {
            [
                &audience_share.flag,
                &audience_share.audience,
                &words::shares(&audience_share.before),
                &words::shares(&audience_share.after),
            ]
            .map(Cell::new)
            .into()
        };

        page.blank();
        page.table(
            &["FLAG", "AUDIENCE", "BEFORE", "AFTER"],
            review.audiences.iter().map(row).collect(),
            "",
        );
    }

    let impacts = review
        .impacts
        .iter()
        .filter_map(|(flag, impact)| featureops_text::internal::review::impact(flag, impact));

    page.lines(Tone::Plain, impacts);
    for experiment_review in &review.experiments {
        page.blank();
        page.listed_facts(featureops_text::internal::review::plan(experiment_review));
        experiment_review
            .result
            .iter()
            .for_each(|result| results::describe(page, result, None));
    }

    describe_timeline(page, &review.timeline);
    page.lines(Tone::Plain, &review.notes);
    page.lines(
        Tone::Warn,
        featureops_text::internal::hints::review_warnings(review),
    );
}

pub fn describe_timeline(page: &mut Page, timeline: &[v1::TimelineStep]) {
    for step in timeline {
        if step.time.is_none() {
            page.blank();
            page.line(Tone::Strong, format!("Timeline of {}", step.flag));
            page.line(Tone::Plain, &step.title);
        } else {
            page.line(
                Tone::Plain,
                format!("{}: {}", words::time(step.time.as_ref()), step.title),
            );
        }

        if !step.failure.is_empty() {
            page.line(Tone::Warn, format!("  It will fail: {}.", step.failure));
            continue;
        }

        page.lines(
            Tone::Plain,
            step.audiences
                .iter()
                .map(|served| format!("  {}: {}", served.audience, words::shares(&served.shares))),
        );

        if step.omitted_audiences > 0 {
            page.line(
                Tone::Plain,
                format!("  Audiences that are not shown: {}", step.omitted_audiences),
            );
        }
    }
}

fn row(change: &ChangeRequest) -> Vec<Cell> {
    let summary = change.review.as_ref().map_or("", |review| &review.summary);
    let state = word_of(change.state().as_str_name(), "");
    let author = principal_text(change.author.as_ref());
    [
        key_of(&change.name),
        &state,
        &author,
        &words::time(change.create_time.as_ref()),
        summary,
        &change.reason,
        &change
            .reviewer
            .as_ref()
            .map(|reviewer| principal_text(Some(reviewer)))
            .unwrap_or_default(),
        &change.comment,
    ]
    .map(Cell::new)
    .into()
}

pub fn describe(page: &mut Page, change: &ChangeRequest) {
    let review = change.review.clone().unwrap_or_default();
    let id = key_of(&change.name);
    page.heading(&format!("Change {id}: {}", review.summary));
    page.facts([
        ("state", word_of(change.state().as_str_name(), "")),
        ("reason", change.reason.clone()),
        ("author", principal_text(change.author.as_ref())),
        (
            "applies at",
            change
                .apply_time
                .map(|time| words::time(Some(&time)))
                .unwrap_or_default(),
        ),
        ("asked to review", change.requested_reviewer.clone()),
        (
            "reviewer",
            change
                .reviewer
                .as_ref()
                .map(|reviewer| principal_text(Some(reviewer)))
                .unwrap_or_default(),
        ),
        (
            "approvals",
            change
                .approvals
                .iter()
                .map(|who| principal_text(Some(who)))
                .collect::<Vec<_>>()
                .join(", "),
        ),
        (
            "waits for",
            featureops_text::internal::review::awaited_teams(change),
        ),
        ("comment", change.comment.clone()),
        ("etag", change.etag.clone()),
    ]);

    page.blank();
    review
        .diff
        .lines()
        .for_each(|line| page.line(Tone::Plain, line));

    describe_effect(page, &review);
    for comment in &change.comments {
        let author = principal_text(comment.author.as_ref());
        let time = words::time(comment.time.as_ref());
        page.line(
            Tone::Plain,
            format!(
                "Comment by {author}, {time}: {}",
                comment.text.replace('\n', " ")
            ),
        );
    }

    if !change.conflict.is_empty() {
        page.line(Tone::Warn, &change.conflict);
    }
    if change.state() == State::Pending {
        let etag = if was_edited(change) {
            format!(" --etag {}", change.etag)
        } else {
            String::new()
        };

        page.line(
            Tone::Warn,
            format!(
                "Nothing has changed yet. Another person must run 'featureops change approve {id}{etag}'."
            ),
        );
    }
}
