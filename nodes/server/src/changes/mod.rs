//! Turns a change request's operations into the record that the state machine stores and applies.

mod action;
mod buckets;
pub(crate) mod evidence;
mod expand;
pub mod file;
mod guardrails;
pub mod merges;
mod moved_end;
pub mod operation;
pub mod outlook;
pub mod refresh;
mod review;
pub mod rollout;
mod segment_text;
pub mod timeline;
mod writes;

use std::collections::BTreeSet;

use featureops_cluster::environment::BoxFuture;
use featureops_core::access::grant::check;
use featureops_core::access::rules;
use featureops_core::capture::capture_with_warnings;
use featureops_core::plan::Current;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::required;
use featureops_core::targeting::intent;
use featureops_core::{definition, refusal};
use featureops_proto::internal::names;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, Entry, ResumeFlag, change_record};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    AskStep, ChangeRequest, Environment, Flag, Principal, Schedule, ScheduledChange, schedule,
};
use featureops_proto::{timestamp, unix_ms};
use featureops_state::State;
use featureops_state::changes::MAX_OPERATIONS;
use featureops_state::consequences::{Finding, Findings};
use featureops_text::format::{capitalized, key_of};
use prost::Message as _;
use prost_types::Timestamp;
use tonic::Status;

use self::expand::{Expanded, expand};
use self::merges::OnConflict;
use crate::caller::Caller;
use crate::services::compiled::compiled_against;
use crate::services::flag::set_command;

/// Bound what a request's commands add to its review.
const MAX_WARNINGS: usize = 200;
const MAX_WARNING_CHARS: usize = 1_500;

/// The key of the one flag that an operation is about, or nothing.
fn flag_of(state: &State, operation: &Operation, name: &str) -> String {
    let environment = name.split('/').nth(1).unwrap_or_default();
    let id = key_of(name);
    match (operation, name.split('/').nth(2)) {
        (Operation::CreateSchedule(create), _) => create
            .schedule
            .as_ref()
            .map(|schedule| schedule.flag.clone()),
        (Operation::CreateExperiment(create), _) => create
            .experiment
            .as_ref()
            .map(|experiment| experiment.flag.clone()),
        (Operation::CreateCampaign(create), _) => create
            .campaign
            .as_ref()
            .map(|campaign| campaign.flag.clone()),
        (_, Some("decisions")) => id
            .parse()
            .ok()
            .and_then(|number| state.decision(environment, number))
            .map(|decision| key_of(&decision.flag).to_owned()),
        (_, Some("flags" | "guards" | "rollouts")) => Some(id.to_owned()),
        (_, Some("campaigns")) => state
            .stored::<featureops_proto::v1::Campaign>(environment, id)
            .map(|campaign| campaign.value.flag),
        (_, Some("schedules")) => state
            .schedule(environment, id)
            .map(|schedule| schedule.flag),
        (_, Some("experiments")) => state
            .experiment(environment, id)
            .map(|experiment| experiment.flag),
        _ => None,
    }
    .unwrap_or_default()
}

/// A change's name, and the resources that its operations name.
pub fn resources(change: &ChangeRequest) -> Vec<String> {
    let mut names = vec![change.name.clone()];
    for operation in change
        .operations
        .iter()
        .filter_map(|step| step.request.as_ref())
    {
        let parent = featureops_proto::internal::operation::target(operation)
            .map(|(_, name)| name)
            .unwrap_or_default();
        let keys: Vec<&str> = match operation {
            Operation::ImportFlags(import) => {
                import.flags.iter().map(|flag| key_of(&flag.name)).collect()
            }
            Operation::PromoteFlags(promote) => promote.flags.iter().map(String::as_str).collect(),
            _ => Vec::new(),
        };

        names.extend(
            keys.into_iter()
                .map(|key| names::child(parent, "flags", key))
                .chain([parent.to_owned()]),
        );
    }

    names
}

/// The flag of the experiment that a request drafts, if an operation is about that draft, or creates a metric, a segment or a layer for it.
fn flag_of_draft(state: &State, name: &str, all: &[AskStep]) -> Option<String> {
    let mut drafts = all.iter().filter_map(|step| match &step.request {
        Some(Operation::CreateExperiment(create)) => create.experiment.as_ref(),
        _ => None,
    });

    let ["environments", environment, collection, id] = Vec::from_iter(name.split('/'))[..] else {
        return None;
    };
    let draft = drafts.find(|draft| match collection {
        "experiments" | "experiment-guards" => {
            key_of(&draft.name) == id && state.experiment(environment, id).is_none()
        }
        "segments" => draft.audience == id && state.segment(environment, id).is_none(),
        "layers" => draft.layer == id && state.layer(environment, id).is_none(),
        "metrics" => {
            let guarded = draft.guardrails.iter().map(|guardrail| &guardrail.metric);
            let mut metrics = draft
                .secondary_metrics
                .iter()
                .chain([&draft.primary_metric])
                .chain(guarded);

            metrics.any(|metric| metric == id) && state.metric(environment, id).is_none()
        }
        _ => false,
    });

    draft.map(|draft| draft.flag.clone())
}

/// A metric, a segment or a layer has a flag only if it is new and made for that flag's experiment. It then takes the right to draft one.
fn check_right(caller: &Caller, operation: &Operation, flag: &str) -> Result<(), Status> {
    match operation {
        Operation::SetMetric(_) | Operation::SetSegment(_) | Operation::SetLayer(_)
            if !flag.is_empty() =>
        {
            caller.may_call("ExperimentService/CreateExperiment")
        }
        _ => caller.may_call(
            featureops_proto::internal::operation::target(operation)
                .map_or("", |(method, _)| method),
        ),
    }
}

/// Checks that the caller may make or request the operation, and returns its step without the command. `all` are its request's.
fn authorize(
    caller: &Caller,
    operation: &Operation,
    all: &[AskStep],
) -> Result<change_record::Step, Status> {
    let invalid = |problem: &str| refusal::invalid("change.operations", "", problem);
    let Some((method, name)) = featureops_proto::internal::operation::target(operation)
        .filter(|_| !matches!(operation, Operation::TripFlag(_)))
    else {
        return Err(invalid(
            "cannot include the kill switch or an announcement; a kill switch never waits",
        ));
    };

    if name.split('/').nth(1) != Some(&caller.environment) {
        return Err(invalid(&format!(
            "must all be in {}; submit the change in the environment that it edits",
            caller.environment
        )));
    }
    let flag = caller.host.replica.read(|state| {
        let is_scoped = caller
            .grant()
            .is_some_and(|grant| !grant.flag_prefix().is_empty());
        let of_draft = is_scoped
            .then(|| flag_of_draft(state, name, all))
            .flatten()
            .filter(|_| !matches!(operation, Operation::CreateExperiment(_)));

        of_draft.unwrap_or_else(|| flag_of(state, operation, name))
    });

    let roles = rules::of(&format!("/featureops.v1.{method}")).map_or(&[][..], |rule| rule.roles);
    let id = (caller.environment.clone(), flag.clone());
    let may_request = caller.host.replica.read(|state| match operation {
        Operation::ResumeFlag(_) => {
            let resume = Command::ResumeFlag(ResumeFlag {
                name: name.to_owned(),
                ..Default::default()
            });

            state.may_only_request(&caller.principal, &resume)
        }
        _ => roles.contains(&Role::Edit) && state.may_request(&caller.principal, &id),
    });

    if !(may_request || caller.is_viewer && file::is_definition(operation)) {
        check_right(caller, operation, &flag)?;
    }
    if let Operation::PromoteFlags(promote) = operation {
        check(caller.grant(), &promote.from, "")?;
    }
    match (caller.grant(), flag.as_str()) {
        (Some(grant), "") => grant.check_all_flags()?,
        (grant, flag) => check(grant, &caller.environment, flag)?,
    }

    Ok(change_record::Step {
        roles: roles.iter().map(|role| i32::from(*role)).collect(),
        flag,
        ..Default::default()
    })
}

/// The schedule that does later what the operation does now.
fn as_schedule(caller: &Caller, operation: &Operation, flag: &str) -> Result<Schedule, Status> {
    let action = match operation {
        Operation::SetFlag(set) if caller.flag(flag).is_some() => {
            let base = definition::flag(caller.flag(flag).unwrap_or_default());
            let change = merges::edit_of(set, &base);
            let edits_rules = change
                .flag
                .as_ref()
                .is_some_and(|edited_flag| edited_flag.rules != base.rules)
                && change
                    .update_mask
                    .as_ref()
                    .is_some_and(|mask| mask.paths.iter().any(|path| path == "rules"));

            schedule::Action::Change(ScheduledChange {
                base: edits_rules.then(|| Flag {
                    rules: base.rules,
                    ..Flag::default()
                }),
                ..change
            })
        }
        Operation::ArchiveFlag(_) => schedule::Action::Archive(true),
        _ => {
            return Err(refusal::invalid(
                "change.apply_time",
                "",
                "can be set only to turn on, turn off, edit or archive an existing flag",
            )
            .hint("schedule 'flag on', 'flag off', 'flag set' or 'flag archive' instead"));
        }
    };

    Ok(Schedule {
        flag: flag.to_owned(),
        action: Some(action),
        ..Schedule::default()
    })
}

/// Refuses a time at which the caller's token no longer allows the change.
pub fn check_rights_last(
    state: &State,
    who: &Principal,
    time: Option<&Timestamp>,
    field: &str,
) -> Result<(), Status> {
    let Some(end_ms) = state
        .rights_end_ms(who)
        .filter(|end_ms| time.is_some_and(|time| unix_ms(time) >= *end_ms))
    else {
        return Ok(());
    };
    let end = featureops_text::words::time(Some(&timestamp(end_ms)));
    let fix = format!(
        "is after your token's rights end on {end}, so the change would fail; use a token that lasts longer"
    );
    Err(refusal::invalid(field, "", fix))
}

/// The entry of a write that its handler cannot plan, because the `earlier` steps change its flag or replace the settings of
/// its `environment`. Deferred writes become the step's operation. `None` for any other step.
fn entry_after_steps(
    caller: &Caller,
    state: &State,
    earlier: &[change_record::Step],
    environment: Option<&Environment>,
    step: &mut Expanded,
) -> Result<Option<Entry>, Status> {
    let mut after = None;
    if let Some(writes) = step.deferred.take() {
        let (rehearsal, _) = rehearsed(caller, state, earlier)?;
        step.operation = Operation::SetFlag(writes.after_steps(state, &rehearsal)?);
        after = Some(rehearsal);
    }
    let set = match &step.operation {
        Operation::SetFlag(set) if after.is_some() || environment.is_some() => set,
        _ => return Ok(None),
    };

    let key = key_of(&required(set.flag.as_ref(), "flag")?.name);
    let mut current = Current::of(after.as_ref().unwrap_or(state), &caller.environment, key);
    if let Some(environment) = environment {
        current.environment.clone_from(environment);
    }
    let write = set_command(set.clone(), &current)?;
    let title = |flag: &Flag| featureops_text::title::of_edit(current.flag.as_ref(), flag);

    Ok(Some(Entry {
        title: write.flag.iter().map(title).collect(),
        compiled_against: Some(compiled_against(&state.environment(&caller.environment))),
        command: Some(Command::SetFlag(write)),
        ..Entry::default()
    }))
}

/// Authorizes and compiles the operations, and tries them on a copy of the state.
pub fn prepare(
    caller: &Caller,
    given: ChangeRequest,
) -> BoxFuture<'_, Result<ChangeRecord, Status>> {
    Box::pin(prepared(caller, given))
}

/// The entry that an operation's handler would propose, and its warnings. These futures are large, and a console's save nests
/// them deeply. Boxing them outside an `async fn` keeps them out of its stack frame.
fn captured<'a>(
    caller: &'a Caller,
    operation: &Operation,
) -> BoxFuture<'a, Result<(Entry, Vec<String>), Status>> {
    let call = operation::call(caller, operation, String::new(), true);
    Box::pin(capture_with_warnings(call))
}

async fn prepared(caller: &Caller, mut given: ChangeRequest) -> Result<ChangeRecord, Status> {
    check_shape(&given)?;
    given.request_approval |= given.file.is_some()
        && given.operations.is_empty()
        && caller.may_call("FlagService/SetFlag").is_err();

    operation::count_evaluations(caller, &given.operations).await;

    // Before the handlers read, so that whatever changes in between makes the record outdated.
    let state = caller.host.replica.copy();
    merges::merge_writes(caller, &mut given.operations, OnConflict::Refuse)?;
    let mut record = ChangeRecord::default();
    let mut environment = None;
    let mut warnings = std::mem::take(&mut given.warnings);
    given.warnings = bounded(warnings.clone());
    warnings.extend(operation::ignored_dry_runs(&given.operations));
    check_rights_last(
        &state,
        &caller.principal,
        given.apply_time.as_ref(),
        "change.apply_time",
    )?;

    for mut expanded in guardrails::after_metrics(caller, &state, expand(caller, &state, &given)?) {
        let mut step = authorize(caller, &expanded.operation, &given.operations)?;
        let settings = environment.as_ref();
        let planned = entry_after_steps(caller, &state, &record.steps, settings, &mut expanded)?;
        let Expanded {
            operation,
            intent,
            end,
            ..
        } = &expanded;

        // Whoever edits only elsewhere can but ask.
        given.request_approval |= check_right(caller, operation, &step.flag).is_err();
        if given.apply_time.is_some()
            && end.is_none()
            && record
                .steps
                .iter()
                .any(|earlier_step| earlier_step.flag == step.flag)
        {
            return Err(refusal::invalid(
                "change.operations",
                &step.flag,
                "is written twice; a timed change writes each flag once",
            ));
        }

        let mut entry = match (planned, operation) {
            (Some(entry), _) => entry,
            // A rollout builds on what the earlier operations make of its flag.
            (None, Operation::StartRollout(start)) => {
                let (after, _) = rehearsed(caller, &state, &record.steps)?;
                let command =
                    rollout::start_command(&after, required(start.rollout.as_ref(), "rollout")?)?;
                warnings.extend(Box::pin(rollout::check_queries(&caller.host, &command)).await?);
                warnings.extend(unused_warm_ups(&command));
                Entry {
                    command: Some(command),
                    ..Entry::default()
                }
            }
            (None, _) => {
                let (entry, more) = captured(caller, operation).await?;
                warnings.extend(more);
                entry
            }
        };

        // Handlers read the environment as it is now, and not as an earlier operation leaves it.
        match (&mut entry.command, operation) {
            (Some(Command::SetEnvironment(set)), _) => environment.clone_from(&set.environment),
            (Some(Command::ImportFlags(import)), Operation::ImportFlags(given))
                if environment.is_some() && given.document.is_empty() =>
            {
                import.environment.clone_from(&environment);
            }
            _ => {}
        }

        file::merge_list(&state, &caller.environment, given.file.as_ref(), &mut entry)?;
        step.entry = entry.encode_to_vec();
        step.rests_on_approval = entry
            .command
            .iter()
            .any(|command| state.may_only_request(&caller.principal, command));

        given.request_approval |= step.rests_on_approval;
        step.schedule = match end {
            None if given.apply_time.is_some() => {
                let mut start = as_schedule(caller, operation, &step.flag)?;
                start.intent = intent.clone().map(Box::new);
                Some(merges::with_base(&state, &given, start))
            }
            _ => end.clone(),
        };

        pin_target(caller, &state, operation, &mut step, &mut record);
        for flag in refresh::promoted_flags(&entry) {
            pin_definition(caller, &state, key_of(&flag.name), &mut record);
        }

        record.steps.push(step);
    }

    let request = featureops_core::definition::change(given);
    let unknown = crate::consequences::review::unknown_names(caller, &record).await;
    let owned = caller.clone();
    let (mut record, drafts, to_confirm) = caller
        .host
        .beside(move || reviewed(&owned, &state, record, request, unknown))
        .await??;
    featureops_core::consequences::foresee(to_confirm);

    if let Some(review) = record
        .request
        .as_mut()
        .and_then(|request| request.review.as_mut())
    {
        review.warnings.extend(bounded(warnings));
        Box::pin(evidence::add_readings(caller, review, drafts)).await;
    }

    Ok(record)
}

/// A comparison per user counts every user from the rollout's start.
fn unused_warm_ups(command: &Command) -> Vec<String> {
    let Command::StartRollout(start) = command else {
        return Vec::new();
    };
    let rules = start.rollout.iter().flat_map(|given| &given.guardrails);
    rules
        .filter(|rule| rule.per_user && rule.warm_up_seconds > 0)
        .map(|rule| {
            format!(
                "The warm-up has no effect on the comparison of {} per user, which counts users from the rollout's start.",
                rule.metric
            )
        })
        .collect()
}

/// Refuses a file with a time, and too few or too many operations.
fn check_shape(given: &ChangeRequest) -> Result<(), Status> {
    if given.file.is_some() && given.apply_time.is_some() {
        return Err(refusal::invalid(
            "change.apply_time",
            "",
            "cannot be set for a flags file",
        ));
    }

    if !(usize::from(given.file.is_none())..=MAX_OPERATIONS).contains(&given.operations.len()) {
        return Err(refusal::invalid(
            "change.operations",
            given.operations.len(),
            format!("must be 1 to {MAX_OPERATIONS}"),
        ));
    }

    Ok(())
}

/// Makes any later write of a flag outdate the request, also one of its labels.
fn pin_definition(caller: &Caller, state: &State, key: &str, record: &mut ChangeRecord) {
    let flag = state.flag(&caller.environment, key).unwrap_or_default();
    record.flag_etags.insert(key.to_owned(), flag.etag);
}

/// Remembers what an operation's target looks like now, so that a later edit of it makes the request outdated.
fn pin_target(
    caller: &Caller,
    state: &State,
    operation: &Operation,
    step: &mut change_record::Step,
    record: &mut ChangeRecord,
) {
    record.pins.extend(state.exclusion_pins(operation));
    match (
        operation,
        featureops_proto::internal::operation::target(operation),
    ) {
        (Operation::SetFlag(set), _) => {
            let flag = state.flag(&caller.environment, &step.flag);

            // A flag's pin leaves out its labels, so approving would replace a later edit of the same label.
            if let Some(flag) = &flag
                && merges::writes_single_label(set, flag)
            {
                pin_definition(caller, state, &step.flag, record);
            }
            step.base = flag.map(merges::base_of_step);
        }
        (Operation::RevertFlag(_), _) => {
            pin_definition(caller, state, &step.flag, record);
            let flag = state.flag(&caller.environment, &step.flag);
            step.base = flag.map(merges::base_of_step);
        }
        (
            Operation::SetSegment(_) | Operation::StartExperiment(_) | Operation::StopExperiment(_),
            Some((_, name)),
        ) => {
            record.pins.insert(name.to_owned(), state.pin(name));
        }
        _ => {}
    }
}

fn bounded(mut warnings: Vec<String>) -> Vec<String> {
    if warnings.len() > MAX_WARNINGS {
        let omitted = warnings.split_off(MAX_WARNINGS - 1).len();
        warnings.push(format!(
            "{omitted} more warnings are left out. A dry run of the same command shows them all."
        ));
    }
    warnings
        .iter()
        .map(|warning| warning.chars().take(MAX_WARNING_CHARS).collect())
        .collect()
}

/// The state after the steps, and their commands.
fn rehearsed(
    caller: &Caller,
    before: &State,
    steps: &[change_record::Step],
) -> Result<(State, Vec<Command>), Status> {
    let mut commands = Vec::new();
    let mut after = before.clone();
    for step in steps {
        let entry = Entry::decode(step.entry.as_slice()).ok();
        let Some(command) = entry.and_then(|entry| entry.command) else {
            continue;
        };
        featureops_core::directions::check(&after, &command)?;
        after
            .rehearse_among(&caller.principal, &command, &step.flag, steps)
            .map_err(|refused| refusal::refused(&refused))?;
        commands.push(command);
    }
    Ok((after, commands))
}

fn reviewed(
    caller: &Caller,
    before: &State,
    mut record: ChangeRecord,
    mut request: ChangeRequest,
    unknown: Findings,
) -> Result<(ChangeRecord, Vec<Flag>, Vec<Finding>), Status> {
    let (after, commands) = rehearsed(caller, before, &record.steps)?;
    let no_effect = file::has_no_effect(&request.operations, before, &after, &caller.environment);
    file::complete(caller, &mut request, &after, record.encoded_len())?;
    merges::note_bases(before, &caller.principal, &mut request);

    for step in &mut request.operations {
        if let Some(Operation::ImportFlags(import)) = &mut step.request {
            import.document.clear();
            import.flags.clear();
            import.segments.clear();
        }
    }

    request.flags = review::changed_flags(
        &caller.environment,
        before,
        &after,
        &commands,
        &record.steps,
    );

    pin_flags(caller, before, &after, &request.flags, &mut record);

    request.needs_approval = request.request_approval
        || request.apply_time.is_some() && before.requires_approval(&caller.environment)
        || commands
            .iter()
            .any(|command| before.needs_approval_for(&caller.principal, command));

    let unsaved = timeline::unsaved_of(&record);
    let (ends, starts): (Vec<_>, Vec<_>) =
        unsaved.iter().partition(|schedule| schedule.time.is_some());

    // They come last.
    let (commands, _) = commands.split_at(commands.len().saturating_sub(ends.len()));
    let (commands, moves) = moved_end::split(before, &caller.environment, commands, &ends);
    let commands = commands.as_slice();
    let mut review = review::of(caller, before, &after, commands, &request);
    review.no_effect = no_effect;
    if commands.is_empty() {
        "Record the flags file, and change nothing.".clone_into(&mut review.summary);
    }

    // A later start is named by its intent, because other steps may come before it.
    let title = |start: &&Schedule| Some(intent::title(start.intent.as_ref()?, &start.flag));
    if let Some(titles) = starts
        .iter()
        .map(title)
        .collect::<Option<Vec<_>>>()
        .filter(|titles| !titles.is_empty())
    {
        review.summary = capitalized(&titles.join(", then ")) + ".";
    }

    if ends.len() > moves.len() {
        review.summary.pop();
        review.summary += ", for a limited time.";
    }
    moved_end::add_to(&mut review, &moves, commands.is_empty());

    timeline::add_to(
        &mut review,
        &caller.environment,
        before,
        &after,
        &request,
        &unsaved,
    );

    // So is a later edit of a definition, by what it does when it is due.
    if let [
        Schedule {
            intent: None,
            time: None,
            ..
        },
    ] = unsaved.as_slice()
        && let Some(step) = review
            .timeline
            .iter()
            .find(|step| step.time.is_some() && step.schedule.is_empty())
    {
        review.summary = format!("{}.", step.title);
    }

    let drafts = evidence::add(
        &mut review,
        &caller.environment,
        before,
        &after,
        commands,
        &request.flags,
    );

    let summary_of = |start: &Schedule| match &start.intent {
        _ if request.flags.len() == 1 => review.summary.clone(),
        Some(wanted) => capitalized(&intent::title(wanted, &start.flag)),
        None => {
            let mut of_flag = commands.to_vec();
            of_flag.retain(|command| before.flags_of_command(command).contains(&start.flag));
            review::summary(&caller.environment, before, &after, &of_flag)
        }
    };
    let schedules = record.steps.iter_mut().flat_map(|step| &mut step.schedule);
    for start in schedules.filter(|schedule| schedule.time.is_none()) {
        let summary = summary_of(start);
        start.description = review::schedule_description(&review, start, &summary, &request.reason);
    }

    // A team also hears of a change to a segment or a metric that its flag uses.
    let affected = commands
        .iter()
        .flat_map(|command| before.flags_of_command(command));
    let owned = affected.filter(|flag| before.team_of(flag).is_some_and(|team| !team.is_empty()));
    request.flags = Vec::from_iter(BTreeSet::from_iter(
        owned.take(review::MAX_FLAGS).chain(request.flags),
    ));
    if request.needs_approval && record.steps.iter().all(|step| !step.rests_on_approval) {
        let lacking = review::lacking_approver(caller, before, &request.flags);
        review::add_hinted(&mut review, lacking);
    }

    request.review = Some(review);
    let to_confirm =
        crate::consequences::review::add(caller, before, &after, &record, unknown, &mut request);
    record.request = Some(request);
    Ok((record, drafts, to_confirm))
}

/// Remembers what the changed flags and their segments look like now. The request is outdated once one of them changes.
fn pin_flags(
    caller: &Caller,
    before: &State,
    after: &State,
    flags: &[String],
    record: &mut ChangeRecord,
) {
    let names = flags.iter().map(|flag| caller.name("flags", flag));
    let edited = flags
        .iter()
        .filter_map(|key| after.flag(&caller.environment, key));

    let segments = after.segments_asked(&caller.environment, &edited.collect::<Vec<_>>());
    let names = names.chain(
        segments
            .iter()
            .map(|segment| caller.name("members", segment)),
    );

    record
        .pins
        .extend(names.map(|name| (name.clone(), before.pin(&name))));
}
