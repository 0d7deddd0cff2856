//! `export`, `plan` and `apply`: an environment's definitions as files.
//!
//! These commands read and write the files. The node decides what a file changes.

mod copies;
mod entry;
pub mod exclusions;
mod file;
mod folder;
mod planning;
mod request;
mod schema;
pub mod source;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{ArgAction, Args};
use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_core::files::hold;
use featureops_core::targeting::intent::uncopied_end;
use featureops_proto::unix_ms;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, ChangeRequest};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::render;
use featureops_terminal::session::{RequestArgs, Session, WriteArgs, print, progress};
use featureops_terminal::settings::Output;
use featureops_text::format::plural;
use featureops_text::internal::everywhere::remove_audience_rule;
use featureops_text::internal::pages;
use file::{Definitions, by_key};
use prost_types::Timestamp;
use serde_json::{Value as Json, json};

use crate::listing::{MAX_LISTED, read_pages};

const CLOCK_POLL: std::time::Duration = std::time::Duration::from_millis(100);
/// Together they take longer than two ticks of the cluster's clock.
const MAX_CLOCK_POLLS: usize = 12;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops export --into flags --environments staging,production   # create the folder that CI applies
  featureops export --into flags                                     # copy later changes in the console back into it
  featureops export > flags.yaml                                     # one environment, as one file

A trip, an experiment and a segment's list are not definitions, and are not in the file.")]
pub struct ExportArgs {
    /// Print the file's JSON Schema instead.
    #[arg(long)]
    schema: bool,
    /// Write `drift: keep` into the file, so that even `apply --overwrite` replaces only what conflicts with it.
    #[arg(long, value_name = "keep", value_parser = ["keep"], hide_possible_values = true)]
    drift: Option<String>,
    /// Create this folder of flags files, or update it with what was changed outside git. Comments stay.
    #[arg(long, value_name = "FOLDER", conflicts_with = "schema")]
    into: Option<PathBuf>,
    /// With --into, the environments to add to the files [default: those that they list, or --environment].
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        requires = "into"
    )]
    environments: Vec<String>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The exit code is 4 if applying the file would change anything or be refused, and 5 for a conflict."
)]
pub struct PlanArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Exit with 0 also if there is something to apply, so that only a refused plan fails.
    #[arg(long)]
    allow_changes: bool,
    /// Exit with 4 if something in the files was changed in the environment, as a nightly check does.
    #[arg(long)]
    fail_on_drift: bool,
}

#[derive(Debug, Args)]
struct FileArgs {
    /// A file as `export` writes it, or a folder of them; `-` reads standard input.
    file: PathBuf,
    /// Also archive the flags and delete the segments that the file once had, and now lacks.
    #[arg(long)]
    prune: bool,
    /// Where the file and the environment have both changed, keep the environment's.
    #[arg(long)]
    keep: bool,
    /// Overwrite these entries, or else all that was changed elsewhere; --prune then removes whatever the file lacks. Without keys, a file that says `drift: keep` only wins its conflicts.
    #[arg(long, value_name = "KEY,...", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    overwrite: Option<Vec<String>>,
    /// Also write the rules of tripped flags, so that a fix is in place before the resume. They stay tripped.
    #[arg(long)]
    tripped: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "What the file has changed becomes one change request, and what was changed elsewhere stays. A flag that is tripped, rolling out or in an experiment stays as it is.
With -o json, `state` is applied, waiting, unchanged or conflict."
)]
pub struct ApplyArgs {
    #[command(flatten)]
    plan: FileArgs,
    /// Why, for the audit log and for whoever approves it.
    #[arg(long, default_value = "Apply the flags file")]
    reason: String,
    /// Apply the rest, but exit with 4 while an edit waits for a trip, rollout or experiment to end. With =false, exit with 0.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = ArgAction::Set, value_name = "BOOL")]
    fail_on_held: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub fn change_of(operations: impl IntoIterator<Item = Operation>) -> ChangeRequest {
    let step = |operation| v1::AskStep {
        description: String::new(),
        request: Some(operation),
    };
    ChangeRequest {
        operations: operations.into_iter().map(step).collect(),
        ..Default::default()
    }
}

/// Takes only the role `view`.
pub async fn preview(session: &Session, change: ChangeRequest) -> Result<ChangeRequest, Failure> {
    let change = Some(ChangeRequest {
        name: crate::change::name(session, "plan"),
        ..change
    });

    let call = |channel, request| async move {
        ChangeServiceClient::new(channel)
            .preview_change(request)
            .await
    };

    session
        .client
        .read(
            v1::SubmitChangeRequest {
                change,
                as_viewer: true,
                ..Default::default()
            },
            call,
        )
        .await
}

/// With archived flags.
async fn fetch(session: &Session) -> Result<Definitions, Failure> {
    let mut flags = by_key(crate::flag::fetch_all(session, true).await?.flags, |flag| {
        &flag.name
    });
    // The rule ends with its experiment. From a file, a later `apply` would write it back.
    flags.values_mut().for_each(remove_audience_rule);

    let guards = read_pages(session, MAX_LISTED, 500, v1::ListGuardsRequest::default()).await?;
    let mut guardrails = by_key(guards.guards, |guard| &guard.name);
    guardrails.retain(|key, guard| {
        !guard.rules.is_empty() && flags.get(key).is_some_and(|flag| !flag.archived)
    });
    Ok(Definitions {
        environment: Some(crate::environment::fetch(session, &session.parent()).await?),
        segments: by_key(
            crate::segment::fetch_all(session).await?.segments,
            |segment| &segment.name,
        ),
        metrics: by_key(crate::metric::all(session).await?.metrics, |metric| {
            &metric.name
        }),
        flags,
        guardrails,
        lists: Default::default(),
    })
}

/// The keys of the flags that have a timed change under way.
async fn timed_flags(session: &Session) -> Result<BTreeSet<String>, Failure> {
    let environment = &session.settings.environment;
    let filters = v1::ListSchedulesRequest {
        parent: session.parent(),
        ..Default::default()
    };
    let pending = pages::all(filters, |page| session.read(page)).await?;

    let ends = pending
        .schedules
        .into_iter()
        .filter(|schedule| uncopied_end(schedule, environment).is_some());
    Ok(ends.map(|schedule| schedule.flag).collect())
}

/// A file holds what a flag serves during a timed change, but not the end. Applied elsewhere, the change would last for ever.
fn confirm_lost_ends<'k>(
    session: &Session,
    keys: impl Iterator<Item = &'k String>,
) -> Result<(), Failure> {
    let keys: Vec<&String> = keys.collect();
    if keys.is_empty() {
        return Ok(());
    }

    let environment = &session.settings.environment;
    for key in keys {
        progress(&format!(
            "warning: flag {key} has a timed change in {environment}, and a file cannot hold its end"
        ));
    }
    let confirmed = session.confirm("Export the flags as they are now, without an end?");
    confirmed.map_err(|failure| {
        Failure::new(failure.exit, "nothing was exported")
            .note("export once the change has ended, or add --yes to export it without its end")
    })
}

/// The time of the last change to a flag or segment.
fn last_change(live: &Definitions) -> Option<Timestamp> {
    let of_flags = live.flags.values().map(|flag| flag.update_time);
    let of_segments = live.segments.values().map(|segment| segment.update_time);
    of_flags
        .chain(of_segments)
        .flatten()
        .max_by_key(|time| (time.seconds, time.nanos))
}

/// Waits until no further change can get this time, because the cluster's clock moves in ticks. Only a change of the present
/// tick causes a wait.
async fn wait_until_after(session: &Session, time: Timestamp) -> Result<(), Failure> {
    for _ in 0..MAX_CLOCK_POLLS {
        let clock = session.read(v1::GetClockRequest {}).await?;
        if clock
            .cluster_time
            .is_some_and(|now| unix_ms(&now) > unix_ms(&time))
        {
            break;
        }
        tokio::time::sleep(CLOCK_POLL).await;
    }
    Ok(())
}

/// The definitions, and the value of `exported` for them. They include every change up to its time.
async fn fetch_stamped(session: &Session) -> Result<(Definitions, Option<String>), Failure> {
    let first = fetch(session).await?;
    let Some(time) = last_change(&first) else {
        return Ok((first, None));
    };
    wait_until_after(session, time).await?;

    let live = fetch(session).await?;
    let stamp = copies::stamp(&session.settings.environment, time, &live)?;
    Ok((live, Some(stamp)))
}

pub async fn export(session: &Session, args: ExportArgs) -> Result<(), Failure> {
    if args.schema {
        return print(&format!("{:#}\n", schema::schema()));
    }
    if let Some(path) = &args.into {
        return Box::pin(folder::export(session, path, &args.environments)).await;
    }

    let (mut live, stamp) = Box::pin(fetch_stamped(session)).await?;
    live.flags.retain(|_, flag| !flag.archived);
    for (key, reason) in live
        .flags
        .iter()
        .filter_map(|(key, flag)| Some((key, hold(flag)?)))
    {
        progress(&format!(
            "warning: flag {key} {reason}; export again once that has ended"
        ));
    }

    let timed = timed_flags(session).await?;
    let is_exported = |key: &&String| live.flags.contains_key(*key);
    confirm_lost_ends(session, timed.iter().filter(is_exported))?;

    for (key, _) in live
        .segments
        .iter()
        .filter(|(_, segment)| segment.unit_count > 0)
    {
        progress(&format!(
            "warning: the list of segment {key} is kept as hashes, so it is not in the file; name its source there with 'list:'"
        ));
    }

    let mut sections = live.write()?;
    let settings = [("drift", args.drift), ("exported", stamp)].into_iter();
    sections.splice(
        ..0,
        settings.filter_map(|(name, value)| Some((name, Json::from(value?)))),
    );

    if matches!(session.settings.output, Output::Json) {
        return print(&format!("{:#}\n", sections.into_iter().collect::<Json>()));
    }
    let texts = sections
        .into_iter()
        .map(|(name, section)| render::yaml_text(&json!({ name: section })));
    print(&texts.collect::<Result<Vec<_>, _>>()?.join("\n"))
}

pub async fn plan(session: &Session, args: PlanArgs) -> Result<(), Failure> {
    let preview = WriteArgs {
        dry_run: true,
        request: RequestArgs { request_id: None },
    };

    let outcome = Box::pin(request::submit(
        session,
        &args.file,
        "Plan".to_owned(),
        &preview,
    ))
    .await?;

    if args.fail_on_drift && outcome.drift_count > 0 {
        let message = format!(
            "{} has drifted from the files in {}",
            session.settings.environment,
            plural(outcome.drift_count as u64, "place")
        );
        return Err(Failure::refused(message)
            .note("copy the changes into git with 'featureops export --into FOLDER'"));
    }

    if outcome.has_changes && !args.allow_changes {
        progress(&format!(
            "{} differs from the file",
            session.settings.environment
        ));

        return Err(Failure::new(Exit::Refused, ""));
    }

    Ok(())
}

pub async fn apply(session: &Session, args: ApplyArgs) -> Result<(), Failure> {
    let outcome = Box::pin(request::submit(
        session,
        &args.plan,
        args.reason,
        &args.write,
    ))
    .await?;
    if args.fail_on_held && !outcome.held_flags.is_empty() {
        let message = format!(
            "the edit to {} is not in effect in {} yet",
            outcome.held_flags.join(", "),
            session.settings.environment
        );
        return Err(Failure::refused(message)
            .note("if it cannot wait, make it with 'featureops flag' or in the console; otherwise apply again once the trip, rollout or experiment has ended"));
    }

    Ok(())
}
