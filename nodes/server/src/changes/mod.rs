//! Turns a change request's operations into the record that the state machine stores and applies.

pub mod edit;
mod evidence;
pub mod exclusion;
pub mod file;
pub mod operation;
mod review;
pub mod rollout;
pub mod share;

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::capture::capture;
use featureops_core::{definition, rebase};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, Entry, change_record};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    CancelScheduleRequest, CreateScheduleRequest, Flag, Principal, SetFlagRequest, principal,
};
use featureops_proto::v1::{ChangeRequest, Schedule, ScheduledChange, schedule};
use featureops_proto::{Collection, Name, timestamp, unix_ms};
use featureops_state::State;
use featureops_state::changes::{MAX_OPERATIONS, STRICT_LEVEL};
use featureops_text::format::key_of;
use prost::Message as _;
use prost_types::{FieldMask, Timestamp};
use tonic::Status;

use crate::access::grant::check;
use crate::access::rules;
use crate::caller::Caller;
use crate::refusal;
use crate::services::required;

/// Half of the operations that any feature level allows.
const MAX_CANCELLED: usize = 32;

/// The key of the one flag that an operation is about, or nothing.
fn flag_of(state: &State, operation: &Operation, name: &str) -> String {
    let (environment, id) = (name.split('/').nth(1).unwrap_or_default(), key_of(name));
    match (operation, name.split('/').nth(2)) {
        (Operation::CreateSchedule(create), _) => create.schedule.as_ref().map(|own| own.flag.clone()),
        (Operation::CreateExperiment(create), _) => create.experiment.as_ref().map(|own| own.flag.clone()),
        (Operation::CreateCampaign(create), _) => create.campaign.as_ref().map(|own| own.flag.clone()),
        (_, Some("decisions")) => id
            .parse()
            .ok()
            .and_then(|number| state.decision(environment, number))
            .map(|own| key_of(&own.flag).to_owned()),
        (_, Some("flags" | "guards" | "rollouts")) => Some(id.to_owned()),
        (_, Some("schedules")) => state.schedule(environment, id).map(|own| own.flag),
        (_, Some("experiments")) => state.experiment(environment, id).map(|own| own.flag),
        _ => None,
    }
    .unwrap_or_default()
}

/// A change's name, and the resources that its operations name.
pub fn resources(change: &ChangeRequest) -> Vec<String> {
    let mut names = vec![change.name.clone()];
    for operation in change.operations.iter().filter_map(|step| step.request.as_ref()) {
        let parent = operation::target(operation).map(|(_, name)| name).unwrap_or_default();
        let keys: Vec<&str> = match operation {
            Operation::ImportFlags(import) => import.flags.iter().map(|own| key_of(&own.name)).collect(),
            Operation::PromoteFlags(promote) => promote.flags.iter().map(String::as_str).collect(),
            _ => Vec::new(),
        };
        names.extend(keys.into_iter().map(|key| format!("{parent}/flags/{key}")).chain([parent.to_owned()]));
    }
    names
}

/// Checks that the caller may make the operation, and returns its step without the command.
fn authorize(caller: &Caller, operation: &Operation) -> Result<change_record::Step, Status> {
    let invalid = |problem: &str| refusal::invalid("change.operations", "", problem);
    let Some((method, name)) =
        operation::target(operation).filter(|_| !matches!(operation, Operation::TripFlag(_)))
    else {
        return Err(invalid("cannot include a trip or an announcement; a kill switch never waits"));
    };
    if name.split('/').nth(1) != Some(&caller.environment) {
        return Err(invalid(&format!("must all be in {}", caller.environment)));
    }
    let flag = caller.host.replica.read(|state| flag_of(state, operation, name));
    let roles = rules::of(&format!("/featureops.v1.{method}")).map_or(&[][..], |rule| rule.roles);
    let id = (caller.environment.clone(), flag.clone());
    let may_request = roles.contains(&Role::Edit)
        && caller.host.replica.read(|state| state.may_request(&caller.principal, &id));
    if !(may_request || caller.is_viewer && file::is_definition(operation)) {
        caller.may_call(method)?;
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

/// The write as a change of only the fields that it alters. One that alters nothing keeps its own mask.
fn edit_of(set: &SetFlagRequest, base: &Flag) -> ScheduledChange {
    let flag = set.flag.clone().map(definition::flag).unwrap_or_default();
    let altered =
        Some(FieldMask { paths: rebase::changed_fields(base, &flag) }).filter(|mask| !mask.paths.is_empty());
    let own = set.update_mask.clone().filter(|mask| !mask.paths.is_empty() && mask.paths != ["*"]);
    ScheduledChange { flag: Some(flag), update_mask: own.or(altered), base: None }
}

/// Makes a write that was made from `base` apply to the flag as it is now.
pub fn rebase_write(caller: &Caller, set: &mut SetFlagRequest, base: &Flag) -> Result<(), Status> {
    let Some(current) = caller.flag(key_of(&base.name)) else { return Ok(()) };
    let ScheduledChange { flag, update_mask, .. } = edit_of(set, base);
    let mut flag = flag.unwrap_or_default();
    if update_mask.as_ref().is_some_and(|mask| mask.paths.iter().any(|path| path == "rules")) {
        flag.rules =
            rebase::rules(&base.rules, &flag.rules, &current.rules).map_err(Status::failed_precondition)?;
    }
    (set.flag, set.update_mask) = (Some(flag), update_mask);
    Ok(())
}

/// The schedule that does later what the operation does now.
fn as_schedule(caller: &Caller, operation: &Operation, flag: &str) -> Result<Schedule, Status> {
    let action = match operation {
        Operation::SetFlag(set) if caller.flag(flag).is_some() => {
            let base = definition::flag(caller.flag(flag).unwrap_or_default());
            let change = edit_of(set, &base);
            let edits_rules = change.flag.as_ref().is_some_and(|own| own.rules != base.rules)
                && change
                    .update_mask
                    .as_ref()
                    .is_some_and(|mask| mask.paths.iter().any(|path| path == "rules"));
            schedule::Action::Change(ScheduledChange {
                base: edits_rules.then(|| Flag { rules: base.rules, ..Flag::default() }),
                ..change
            })
        }
        Operation::ArchiveFlag(_) => schedule::Action::Archive(true),
        _ => {
            return Err(refusal::invalid(
                "change.apply_time",
                "",
                "can be set only for changes to existing flags",
            ));
        }
    };
    Ok(Schedule { flag: flag.to_owned(), action: Some(action), ..Schedule::default() })
}

/// Refuses a time at which the caller's token no longer allows the change.
pub fn check_rights_last(
    state: &State,
    who: &Principal,
    time: Option<&Timestamp>,
    field: &str,
) -> Result<(), Status> {
    let Some(end_ms) =
        state.rights_end_ms(who).filter(|end_ms| time.is_some_and(|time| unix_ms(time) >= *end_ms))
    else {
        return Ok(());
    };
    let end = featureops_text::words::time(Some(&timestamp(end_ms)));
    let fix = format!(
        "is after your token's rights end on {end}, so the change would fail; use a token that lasts longer"
    );
    Err(refusal::invalid(field, "", fix))
}

/// An operation that has a handler, with the schedule that takes its place if it ends the change.
struct Expanded {
    operation: Operation,
    end: Option<Schedule>,
}

/// Turns the small edits of each flag into one write, and their end into a schedule.
fn expand(caller: &Caller, state: &State, change: &ChangeRequest) -> Result<Vec<Expanded>, Status> {
    let (mut all, mut edited) = (Vec::new(), BTreeMap::<&str, (usize, Flag, Option<Timestamp>)>::new());
    for step in &change.operations {
        let operation = required(step.request.as_ref(), "change.operations.request")?;
        let Operation::EditFlag(request) = operation else {
            all.push(Expanded { operation: operation.clone(), end: None });
            continue;
        };
        authorize(caller, operation)?;
        crate::services::name(&request.name, Collection::Flags, "change.operations.name")?;
        let (at, held) = match edited.remove(request.name.as_str()) {
            Some((at, flag, end)) if end == request.end_time => (at, Some(flag)),
            Some(_) => {
                return Err(refusal::invalid("end_time", "", "must be the same for all edits of one flag"));
            }
            None => {
                all.push(Expanded { operation: operation.clone(), end: None });
                (all.len() - 1, state.flag(&caller.environment, key_of(&request.name)))
            }
        };
        let mut flag = edit::apply(
            &request.name,
            held.as_ref(),
            required(request.edit.as_ref(), "change.operations.edit")?,
        )?;
        if let Some(Edit::LiftExclusion(audience)) = &request.edit {
            let history = state.flag_history(&caller.environment, key_of(&request.name));
            let past = history.iter().flat_map(|own| own.newest_first()).filter_map(|own| own.definition);
            exclusion::restore_rule(&mut flag, &past.collect::<Vec<_>>(), &audience.conditions);
        }
        let is_switch_off =
            matches!(&request.edit, Some(Edit::TurnOff(audience)) if audience.conditions.is_empty());
        if is_switch_off && change.apply_time.is_none() {
            all.extend(overtaken(caller, state, &flag));
        }
        edited.insert(&request.name, (at, flag, request.end_time));
    }
    for (name, (at, flag, end)) in edited {
        let base = state.flag(&caller.environment, key_of(name)).map(definition::flag);
        let flag = definition::flag(flag);
        let paths = base.as_ref().map(|base| rebase::changed_fields(base, &flag)).unwrap_or_default();
        if let Some(time) = end {
            all.push(ending(state, (base.as_ref(), &flag), &paths, time, change)?);
        }
        let set = SetFlagRequest {
            flag: Some(flag),
            update_mask: Some(FieldMask { paths }),
            ..SetFlagRequest::default()
        };
        all.get_mut(at).into_iter().for_each(|own| own.operation = Operation::SetFlag(set.clone()));
    }
    Ok(all)
}

/// Cancels the schedules that would turn a flag on again after it is turned off, and the launches that would reach nobody.
fn overtaken(caller: &Caller, state: &State, flag: &Flag) -> impl Iterator<Item = Expanded> {
    let enables = |schedule: &Schedule| {
        let Some(schedule::Action::Change(change)) = &schedule.action else { return false };
        let unrebased = ScheduledChange { base: None, ..change.clone() };
        let turns_on = || definition::changed(flag.clone(), &unrebased).is_ok_and(|after| !after.disabled);
        flag.disabled && (state.is_launch(&schedule.name) || turns_on())
    };
    // An agent may cancel only its own. The review names the others.
    let may_cancel = |schedule: &Schedule| {
        caller.principal.kind() == principal::Kind::Human
            || schedule.author.as_ref().is_some_and(|author| author.id == caller.principal.id)
    };
    let pending = state.schedules(&caller.environment, "", usize::MAX, key_of(&flag.name), false);
    pending.into_iter().filter(move |own| enables(own) && may_cancel(own)).take(MAX_CANCELLED).map(|own| {
        let request = CancelScheduleRequest { name: own.name, ..Default::default() };
        Expanded { operation: Operation::CancelSchedule(request), end: None }
    })
}

/// The schedule that takes an edit back.
fn ending(
    state: &State,
    (base, flag): (Option<&Flag>, &Flag),
    paths: &[String],
    time: Timestamp,
    change: &ChangeRequest,
) -> Result<Expanded, Status> {
    let start_ms = change.apply_time.as_ref().map_or(state.log_time_ms(), unix_ms);
    let base = match base {
        _ if state.feature_level() < STRICT_LEVEL => {
            Err("needs feature level 6; see 'featureops upgrade plan'")
        }
        _ if unix_ms(&time) <= start_ms => Err("must be after the change's start"),
        Some(base) if !paths.is_empty() => Ok(base),
        _ => Err(
            "has nothing to take back, because the edit changes nothing; schedule the opposite edit with --at",
        ),
    };
    let base = base.map_err(|problem| refusal::invalid("end_time", "", problem))?;
    let undo = ScheduledChange {
        flag: Some(base.clone()),
        update_mask: Some(FieldMask { paths: paths.to_vec() }),
        base: (base.rules != flag.rules).then(|| Flag { rules: flag.rules.clone(), ..Flag::default() }),
    };
    let key = key_of(&flag.name);
    let end = Schedule {
        flag: key.to_owned(),
        time: Some(time),
        action: Some(schedule::Action::Change(undo)),
        description: format!("Take back the change {}", key_of(&change.name)),
        ..Schedule::default()
    };
    let name = Name::format(
        flag.name.split('/').nth(1).unwrap_or_default(),
        Collection::Schedules,
        format!("end-{}-{key:.64}", state.position()),
    );
    let request =
        CreateScheduleRequest { schedule: Some(Schedule { name, ..end.clone() }), ..Default::default() };
    Ok(Expanded { operation: Operation::CreateSchedule(request), end: Some(end) })
}

fn uses_shared_rules(set: &SetFlagRequest) -> bool {
    set.update_mask.is_none() && set.flag.as_ref().is_some_and(|flag| flag.targeting.contains("$ref"))
}

/// Authorizes and compiles the operations, and tries them on a copy of the state.
pub async fn prepare(caller: &Caller, mut given: ChangeRequest) -> Result<ChangeRecord, Status> {
    if given.file.is_some() && given.apply_time.is_some() {
        return Err(refusal::invalid("change.apply_time", "", "cannot be set for a flags file"));
    }
    given.request_approval |= given.file.is_some()
        && given.operations.is_empty()
        && caller.may_call("FlagService/SetFlag").is_err();
    if !(usize::from(given.file.is_none())..=MAX_OPERATIONS).contains(&given.operations.len()) {
        return Err(refusal::invalid(
            "change.operations",
            given.operations.len(),
            format!("must be 1 to {MAX_OPERATIONS}"),
        ));
    }
    // Before the handlers read, so that whatever changes in between makes the record outdated.
    let state = caller.host.replica.copy();
    let (mut record, mut environment, mut warnings) = (ChangeRecord::default(), None, Vec::new());
    check_rights_last(&state, &caller.principal, given.apply_time.as_ref(), "change.apply_time")?;
    for Expanded { operation, end } in &expand(caller, &state, &given)? {
        let mut step = authorize(caller, operation)?;
        // Whoever edits only elsewhere can but ask.
        given.request_approval |=
            operation::target(operation).is_some_and(|(method, _)| caller.may_call(method).is_err());
        if given.apply_time.is_some() && end.is_none() && record.steps.iter().any(|own| own.flag == step.flag)
        {
            return Err(refusal::invalid(
                "change.operations",
                &step.flag,
                "is written twice; a timed change writes each flag once",
            ));
        }
        let mut entry = match operation {
            // A rollout builds on what the earlier operations make of its flag.
            Operation::StartRollout(start) => {
                let (after, _) = rehearsed(caller, &state, &record.steps)?;
                let command = rollout::start_command(&after, required(start.rollout.as_ref(), "rollout")?)?;
                warnings.extend(Box::pin(rollout::check_queries(&caller.host, &command)).await?);
                Entry { command: Some(command), ..Entry::default() }
            }
            Operation::SetFlag(set) if environment.is_some() && uses_shared_rules(set) => {
                let flag = definition::flag(required(set.flag.clone(), "flag")?);
                featureops_evaluation::check(&flag, required(environment.as_ref(), "environment")?)
                    .map_err(refusal::uncompiled("flag"))?;
                let set = featureops_proto::log::SetFlag { flag: Some(flag), etag: set.etag.clone() };
                Entry { command: Some(Command::SetFlag(set)), ..Entry::default() }
            }
            _ => capture(operation::call(caller, operation, String::new(), true)).await?,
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
        step.entry = entry.encode_to_vec();
        step.schedule = match end {
            Some(end) => Some(end.clone()),
            None => given.apply_time.map(|_| as_schedule(caller, operation, &step.flag)).transpose()?,
        };
        match (operation, operation::target(operation)) {
            (Operation::SetFlag(_), _) => {
                step.base = state.flag(&caller.environment, &step.flag).map(definition::flag)
            }
            (
                Operation::SetSegment(_) | Operation::StartExperiment(_) | Operation::StopExperiment(_),
                Some((_, name)),
            ) => {
                record.pins.insert(name.to_owned(), state.pin(name));
            }
            _ => {}
        }
        record.steps.push(step);
    }
    let (request, owned) = (featureops_core::definition::change(given), caller.clone());
    let (mut record, drafts) =
        caller.host.beside(move || reviewed(&owned, &state, record, request)).await??;
    if let Some(review) = record.request.as_mut().and_then(|request| request.review.as_mut()) {
        review.warnings.extend(warnings);
        Box::pin(evidence::add_readings(caller, review, drafts)).await;
    }
    Ok(record)
}

/// The state after the steps, and their commands.
fn rehearsed(
    caller: &Caller,
    before: &State,
    steps: &[change_record::Step],
) -> Result<(State, Vec<Command>), Status> {
    let commands: Vec<_> =
        steps.iter().filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command).collect();
    let mut after = before.clone();
    for command in &commands {
        after.rehearse_step(&caller.principal, command).map_err(|refused| refusal::refused(&refused))?;
    }
    Ok((after, commands))
}

fn reviewed(
    caller: &Caller,
    before: &State,
    mut record: ChangeRecord,
    mut request: ChangeRequest,
) -> Result<(ChangeRecord, Vec<Flag>), Status> {
    let (after, commands) = rehearsed(caller, before, &record.steps)?;
    let no_effect = file::has_no_effect(&request.operations, [before, &after], &caller.environment);
    request.file.iter_mut().for_each(|own| file::complete(own, &after, &caller.environment));
    for step in &mut request.operations {
        if let Some(Operation::ImportFlags(import)) = &mut step.request {
            import.document.clear();
            import.flags.clear();
            import.segments.clear();
        }
    }
    request.flags = review::changed_flags(&caller.environment, before, &after, &commands, &record.steps);
    let etag =
        |flag: &String| (flag.clone(), before.flag(&caller.environment, flag).unwrap_or_default().etag);
    if before.feature_level() < STRICT_LEVEL {
        record.flag_etags = request.flags.iter().map(etag).collect();
    } else {
        let names = request.flags.iter().map(|flag| caller.name("flags", flag));
        let edited = request.flags.iter().filter_map(|key| after.flag(&caller.environment, key));
        let segments = after.segments_asked(&caller.environment, &edited.collect::<Vec<_>>());
        let names = names.chain(segments.iter().map(|segment| caller.name("members", segment)));
        record.pins.extend(names.map(|name| (name.clone(), before.pin(&name))));
    }
    request.needs_approval = request.request_approval
        || request.apply_time.is_some() && before.requires_approval(&caller.environment)
        || commands.iter().any(|command| before.needs_approval_for(&caller.principal, command));
    let is_end = |step: &&change_record::Step| step.schedule.as_ref().is_some_and(|own| own.time.is_some());
    let ends: Vec<Schedule> =
        record.steps.iter().filter(is_end).filter_map(|step| step.schedule.clone()).collect();
    // They come last.
    let (commands, _) = commands.split_at(commands.len().saturating_sub(ends.len()));
    let mut review = review::of(caller, (before, &after), commands, &request);
    review.no_effect = no_effect;
    if commands.is_empty() {
        "Record the flags file, and change nothing.".clone_into(&mut review.summary);
    }
    for end in &ends {
        review.summary += &format!(
            " It is taken back for {} on {}.",
            end.flag,
            featureops_text::words::time(end.time.as_ref())
        );
    }
    let drafts = evidence::add(&mut review, &caller.environment, (before, &after), commands, &request.flags);
    for schedule in
        record.steps.iter_mut().filter_map(|step| step.schedule.as_mut()).filter(|own| own.time.is_none())
    {
        schedule.description = review::schedule_description(&review, &request.reason);
    }
    // A team also hears of a change to a segment or a metric that its flag uses.
    let affected = commands.iter().flat_map(|command| before.flags_of_command(command));
    let owned = affected.filter(|flag| before.team_of(flag).is_some_and(|team| !team.is_empty()));
    request.flags = Vec::from_iter(BTreeSet::from_iter(owned.take(review::MAX_FLAGS).chain(request.flags)));
    if request.needs_approval {
        review.warnings.extend(review::lacking_approver(caller, before, &request.flags));
    }
    request.review = Some(review);
    Ok((ChangeRecord { request: Some(request), ..record }, drafts))
}
