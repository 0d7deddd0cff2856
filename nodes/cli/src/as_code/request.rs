//! Turns a file's plan into its one change request, and reports what became of it.

use featureops_proto::internal::token::adds;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::file_plan::Remark;
use featureops_proto::v1::plan_file_request::Keys;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{self, AppliedFile, ChangeRequest, FilePlan};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, progress};
use featureops_terminal::{client, render, session};
use featureops_text::format::{key_of, plural};
use serde_json::{Value as Json, json};

use super::source::Source;
use super::{FileArgs, change_of, exclusions, planning, preview};
use crate::change;
use crate::listing::{MAX_LISTED, read_pages};

/// Refuses to create an environment by a slip of the hand, where no released file depends on that.
fn check_environment(
    source: &Source,
    args: &FileArgs,
    caller: &v1::Caller,
    id: &str,
) -> Result<(), Failure> {
    let exists = caller
        .environments
        .iter()
        .any(|environment| environment == id)
        || id == featureops_proto::internal::PRODUCTION;

    if exists || source.environments.contains(id) {
        return Ok(());
    }
    if source.says_keep || args.file.is_dir() {
        return Err(Failure::new(
            Exit::NotFound,
            format!("there is no environment {id}; check --environment"),
        )
        .note(format!(
            "to create it, list it at the top of the file, as in 'environments: [{id}]'"
        )));
    }

    progress(&format!(
        "warning: there is no environment {id} yet, so applying the file creates it"
    ));
    Ok(())
}

/// Whether the files stand for all that is applied under their name. Files that only add flags can share a name.
const fn owns_name(source: &Source, args: &FileArgs) -> bool {
    source.says_keep || args.prune
}

async fn make_plan(
    session: &Session,
    source: &Source,
    args: &FileArgs,
) -> Result<(FilePlan, v1::Caller), Failure> {
    let id = &session.settings.environment;
    let file = source.read(id)?;
    let caller = session.read(v1::GetCallerRequest {}).await?;
    check_environment(source, args, &caller, id)?;

    let live = match source.first_export_time(id) {
        Some(_) => Some(super::fetch(session).await?),
        None => None,
    };
    let request = v1::PlanFileRequest {
        prune: args.prune,
        keep: args.keep,
        overwrite: args.overwrite.clone().map(|keys| Keys { keys }),
        tripped: args.tripped,
        ..planning::request_for(session, source, &file, live.as_ref())?
    };
    let mut plan = planning::plan(session, request).await?;

    if plan.is_of_other_files {
        let message = format!(
            "other flags were applied to {id} under the name '{}'",
            source.name
        );

        return Err(Failure::new(Exit::Conflict, message)
            .note("give these files a name of their own, as in 'name: payments'; if they are the same files, add --keep"));
    }

    for lost in exclusions::lost(source, id, &file.flags) {
        let note = format!("flag {} in {id}: {}", lost.flag, lost.message());
        plan.notes.push(note);
    }

    if !plan.missing_list.is_empty() {
        let segment = &plan.missing_list;
        let message = format!(
            "{}: it uses the segment {segment}, whose list {id} lacks",
            source.place("flags", &plan.flag_without_list)
        );

        return Err(Failure::new(Exit::Invalid, message).note(format!(
            "name the file of its users with 'list: FILE' in place of 'hasList', or first run 'featureops segment add {segment} --file FILE'"
        )));
    }

    Ok((plan, caller))
}

async fn waiting(session: &Session, name: &str) -> Result<Vec<ChangeRequest>, Failure> {
    let filters = v1::ListChangesRequest {
        state: State::Pending.into(),
        ..Default::default()
    };
    let all = read_pages(session, MAX_LISTED, 100, filters).await?;
    let mut found = Vec::new();
    for listed_change in all
        .changes
        .iter()
        .filter(|change| change.file.as_ref().is_some_and(|file| file.id == name))
    {
        found.push(change::get(session, key_of(&listed_change.name)).await?);
    }
    Ok(found)
}

/// Whether a waiting request records flags, and none that these files have.
fn is_of_other_flags(waiting: &ChangeRequest, source: &Source) -> bool {
    let paths = waiting.file.iter().flat_map(|file| file.entries.keys());
    let mut keys = paths
        .filter_map(|path| path.strip_prefix("flags."))
        .peekable();

    keys.peek().is_some() && keys.all(|key| source.entry("flags", key).is_none())
}

/// Whether a waiting request can still be approved, and does what the new one would.
fn is_current(waiting: &ChangeRequest, new: &ChangeRequest) -> bool {
    let said = |file: &AppliedFile| {
        Vec::from_iter(
            file.entries
                .iter()
                .map(|(path, entry)| (path.clone(), entry.parts.clone(), entry.differs)),
        )
    };
    waiting.conflict.is_empty()
        && waiting.operations.len() == new.operations.len()
        && waiting.file.as_ref().map(said) == new.file.as_ref().map(said)
}

async fn withdraw(session: &Session, change: &ChangeRequest) -> Result<(), Failure> {
    use featureops_api::rpc::change_service_client::ChangeServiceClient as Client;
    let request = v1::ReviewChangeRequest {
        name: change.name.clone(),
        etag: change.etag.clone(),
        comment: "The flags file or the environment has changed since.".to_owned(),
        request_id: client::new_request_id()?,
        validate_only: false,
    };
    let call = |channel, request| async move { Client::new(channel).cancel_change(request).await };
    session
        .client
        .write(&request.request_id.clone(), request, call)
        .await
        .map(drop)
}

/// Adds the file, line and entry to a refusal, if one operation alone is refused in the same way.
async fn located(session: &Session, source: &Source, plan: &FilePlan, failure: Failure) -> Failure {
    if matches!(failure.exit, Exit::Invalid | Exit::NotFound | Exit::Refused) {
        for (path, step) in plan.paths.iter().zip(&plan.operations) {
            let alone = preview(session, change_of(step.request.clone())).await;
            if alone.is_err_and(|error| error.message == failure.message) {
                return Failure {
                    message: format!("{}: {}", source.place_at(path), failure.message),
                    ..failure
                };
            }
        }
    }
    failure
}

/// Sends the request. For a dry run, someone who may not make it gets its review.
async fn send(
    session: &Session,
    caller: &v1::Caller,
    request: ChangeRequest,
    write: &WriteArgs,
) -> Result<ChangeRequest, Failure> {
    let may_edit = caller.roles().any(|role| role == Role::Edit)
        || adds(
            &caller.environment_roles,
            Role::Edit,
            &session.settings.environment,
        );

    if write.dry_run && !may_edit {
        return preview(session, request).await;
    }
    match change::send(session, request.clone(), write).await {
        Err(failure) if write.dry_run && failure.exit == Exit::NotPermitted => {
            preview(session, request).await
        }
        sent => sent,
    }
}

/// Each remark as a line that starts with its file, line and entry.
fn with_places(source: &Source, remarks: &[Remark]) -> Vec<String> {
    let line = |remark: &Remark| format!("{}: {}", source.place_at(&remark.path), remark.text);
    remarks.iter().map(line).collect()
}

/// What a plan found.
pub struct Outcome {
    pub has_changes: bool,
    /// The differences that stay as they were changed in the environment.
    pub drift_count: usize,
    /// The keys of the flags whose edit waits.
    pub held_flags: Vec<String>,
}

/// Submits the plan, or only previews it, and shows it.
pub async fn submit(
    session: &Session,
    args: &FileArgs,
    reason: String,
    write: &WriteArgs,
) -> Result<Outcome, Failure> {
    let source = Source::open(&args.file)?;
    let (mut plan, caller) = make_plan(session, &source, args).await?;
    let file = plan.record.take().unwrap_or_default();
    let kept = with_places(&source, &plan.kept);
    let conflicts = with_places(&source, &plan.conflicts);

    let count = if conflicts.is_empty() {
        plan.operations.len()
    } else {
        0
    };

    let has_record = !file.entries.is_empty() && conflicts.is_empty() && !write.dry_run;
    let operations = plan
        .operations
        .iter()
        .take(count)
        .filter_map(|step| step.request.clone());

    let request = ChangeRequest {
        reason,
        file: Some(file),
        warnings: plan.notes.clone(),
        ..change_of(operations)
    };

    let mut outdated = waiting(session, &source.name).await?;
    if !owns_name(&source, args) {
        outdated.retain(|waiting_change| !is_of_other_flags(waiting_change, &source));
    }

    let current = outdated
        .iter()
        .position(|waiting_change| conflicts.is_empty() && is_current(waiting_change, &request));
    let mut change = current.map(|at| outdated.remove(at));
    for outdated_change in outdated.iter().filter(|_| !write.dry_run) {
        withdraw(session, outdated_change).await?;
    }
    if change.is_none() && (count > 0 || has_record) {
        match send(session, &caller, request, write).await {
            Ok(sent) => {
                change = Some(sent)
                    .filter(|sent_change| count > 0 || sent_change.state() == State::Pending)
            }
            Err(failure) => return Err(located(session, &source, &plan, failure).await),
        }
    }

    change
        .iter_mut()
        .flat_map(|change| &mut change.file)
        .for_each(|file| file.entries.clear());

    let state = match &change {
        _ if !conflicts.is_empty() => "conflict",
        None => "unchanged",
        Some(_) if write.dry_run && current.is_none() => "planned",
        Some(change) if change.state() == State::Pending => "waiting",
        Some(_) => "applied",
    };

    let withdrawn: Vec<&str> = outdated
        .iter()
        .map(|outdated_change| key_of(&outdated_change.name))
        .collect();

    let written = change
        .as_ref()
        .map(render::json_line)
        .transpose()?
        .and_then(|text| serde_json::from_str::<Json>(&text).ok());

    let report = json!({
        "operations": count, "change": written, "notes": plan.notes,
        "state": state, "drift": kept, "conflicts": conflicts, "withdrawn": withdrawn, "held": plan.held,
    });

    session.show_value(&report, |page| {
        match &change {
            Some(change) => describe(page, change, count, state),
            None => describe_no_change(
                page,
                &session.settings.environment,
                &conflicts,
                !plan.held.is_empty(),
            ),
        }

        let verb = session::verb(write.dry_run, "withdrew", "would withdraw");
        withdrawn.iter().for_each(|id| {
            page.line(
                Tone::Warn,
                format!("{verb} change {id}, which waited but is out of date"),
            )
        });

        kept.iter()
            .for_each(|line| page.line(Tone::Warn, format!("drift: {line}")));
        let shown = change
            .as_ref()
            .and_then(|change| change.review.as_ref())
            .map_or(&[][..], |review| &review.warnings);

        page.lines(
            Tone::Warn,
            plan.notes.iter().filter(|note| !shown.contains(note)),
        );
    })?;

    if !conflicts.is_empty() {
        let message = format!(
            "nothing was applied, because of {}",
            plural(conflicts.len() as u64, "conflict")
        );

        return Err(Failure::new(Exit::Conflict, message).note(
            "take the environment's side into the files with 'featureops export --into FOLDER', or add --keep for the environment's side or --overwrite for the file's",
        ));
    }

    Ok(Outcome {
        has_changes: count > 0 || !withdrawn.is_empty(),
        drift_count: kept.len(),
        held_flags: plan.held.into_keys().collect(),
    })
}

/// Says why nothing is applied: the files conflict with the environment, an edit waits, or they agree.
fn describe_no_change(
    page: &mut Page,
    environment: &str,
    conflicts: &[String],
    has_held_edits: bool,
) {
    if !conflicts.is_empty() {
        page.lines(
            Tone::Warn,
            conflicts.iter().map(|line| format!("conflict: {line}")),
        );
    } else if has_held_edits {
        page.line(
            Tone::Warn,
            format!("nothing to apply to {environment} yet; an edit waits"),
        );
    } else {
        page.line(Tone::Good, format!("nothing to apply to {environment}"));
    }
}

fn describe(page: &mut Page, change: &ChangeRequest, count: usize, state: &str) {
    let review = change.review.clone().unwrap_or_default();
    review
        .diff
        .lines()
        .for_each(|line| page.line(Tone::Plain, line));

    change::describe_effect(page, &review);
    let count = plural(count as u64, "operation");
    let id = key_of(&change.name);
    match state {
        "planned" => page.line(
            Tone::Warn,
            format!("{count} to apply: {:.500}", review.summary),
        ),
        "waiting" => page.line(
            Tone::Warn,
            format!("{count} in change {id}, which waits for approval"),
        ),
        _ => page.line(Tone::Good, format!("applied {count} as change {id}")),
    }
}
