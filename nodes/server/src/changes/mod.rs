//! Turns a change request's operations into the record that the state machine stores and applies.

pub mod operation;
mod review;

use featureops_core::capture::capture;
use featureops_core::{definition, rebase};
use featureops_proto::log::{ChangeRecord, Entry, change_record};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{ChangeRequest, Schedule, ScheduledChange, schedule};
use featureops_proto::v1::{Flag, SetFlagRequest};
use featureops_state::State;
use featureops_text::format::key_of;
use prost::Message as _;
use prost_types::FieldMask;
use tonic::Status;

use crate::access::grant::check;
use crate::access::rules;
use crate::ask::Caller;
use crate::refusal;
use crate::services::required;

const MAX_OPERATIONS: usize = 64;

/// The key of the one flag that an operation is about, or nothing.
fn flag_of(state: &State, operation: &Operation, name: &str) -> String {
    let (environment, id) = (name.split('/').nth(1).unwrap_or_default(), key_of(name));
    match (operation, name.split('/').nth(2)) {
        (Operation::CreateSchedule(create), _) => create.schedule.as_ref().map(|own| own.flag.clone()),
        (Operation::CreateExperiment(create), _) => create.experiment.as_ref().map(|own| own.flag.clone()),
        (Operation::CreateCampaign(create), _) => create.campaign.as_ref().map(|own| own.flag.clone()),
        (_, Some("flags" | "guards")) => Some(id.to_owned()),
        (_, Some("schedules")) => state.schedule(environment, id).map(|own| own.flag),
        (_, Some("experiments")) => state.experiment(environment, id).map(|own| own.flag),
        _ => None,
    }
    .unwrap_or_default()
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
    caller.may_call(method)?;
    if let Operation::PromoteFlags(promote) = operation {
        check(caller.grant(), &promote.from, "")?;
    }
    let flag = caller.host.replica.read(|state| flag_of(state, operation, name));
    match (caller.grant(), flag.as_str()) {
        (Some(grant), "") => grant.check_all_flags()?,
        (grant, flag) => check(grant, &caller.environment, flag)?,
    }
    let roles = rules::of(&format!("/featureops.v1.{method}")).map_or(&[][..], |rule| rule.roles);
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

/// Authorizes and compiles the operations, and tries them on a copy of the state.
pub async fn prepare(caller: &Caller, given: ChangeRequest) -> Result<ChangeRecord, Status> {
    if !(1..=MAX_OPERATIONS).contains(&given.operations.len()) {
        return Err(refusal::invalid(
            "change.operations",
            given.operations.len(),
            format!("must be 1 to {MAX_OPERATIONS}"),
        ));
    }
    // Before the handlers read, so that whatever changes in between makes the record outdated.
    let state = caller.host.replica.copy();
    let mut record = ChangeRecord::default();
    for step in &given.operations {
        let operation = required(step.request.as_ref(), "change.operations.request")?;
        let mut step = authorize(caller, operation)?;
        step.entry = capture(operation::call(caller, operation, String::new(), true)).await?.encode_to_vec();
        step.schedule = given.apply_time.map(|_| as_schedule(caller, operation, &step.flag)).transpose()?;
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
    let mut request = featureops_core::definition::change(given);
    for step in &mut request.operations {
        if let Some(Operation::ImportFlags(import)) = &mut step.request {
            import.document.clear();
        }
    }
    let owned = caller.clone();
    caller.host.beside(move || reviewed(&owned, &state, record, request)).await?
}

fn reviewed(
    caller: &Caller,
    before: &State,
    mut record: ChangeRecord,
    mut request: ChangeRequest,
) -> Result<ChangeRecord, Status> {
    let commands: Vec<_> =
        record.steps.iter().filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command).collect();
    let mut after = before.clone();
    for command in &commands {
        after.rehearse_step(&caller.principal, command).map_err(|refused| refusal::refused(&refused))?;
    }
    request.flags = review::changed_flags(&caller.environment, before, &after, &commands, &record.steps);
    let etag =
        |flag: &String| (flag.clone(), before.flag(&caller.environment, flag).unwrap_or_default().etag);
    record.flag_etags = request.flags.iter().map(etag).collect();
    request.needs_approval = request.request_approval
        || request.apply_time.is_some() && before.requires_approval(&caller.environment)
        || commands.iter().any(|command| before.needs_approval(command));
    let review = review::of(caller, (before, &after), &commands, &request);
    for schedule in record.steps.iter_mut().filter_map(|step| step.schedule.as_mut()) {
        schedule.description = review::schedule_description(&review, &request.reason);
    }
    request.review = Some(review);
    Ok(ChangeRecord { request: Some(request), ..record })
}
