//! Authorizes, dry-runs and executes a plan. A plan comes from the client, so each step is checked like a request of its own.

use featureops_automation::webhooks;
use featureops_core::access::grant;
use featureops_core::consequences::ViableSchedules;
use featureops_core::plan::Current;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::required;
use featureops_core::{consequences, refusal};
use featureops_proto::ErrorCode;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry, reply};
use featureops_proto::v1::ask_step::Request as Step;
use featureops_proto::v1::{self, AskPlan, Flag, schedule};
use featureops_state::State;
use featureops_state::consequences::{Findings, Purposes};
use featureops_text::format::key_of;
use prost::Message as _;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_128;

use super::{Caller, describe};
use crate::consequences::kept_rules;
use crate::services::flag::set_command;

pub(super) const MAX_STEPS: usize = 64;

/// Checks that every step is about the plan's flag and that the caller may take it.
pub fn authorize(caller: &Caller, plan: &AskPlan) -> Result<(), Status> {
    featureops_proto::check_id(&plan.flag).map_err(refusal::bad_name("plan.flag"))?;
    grant::check(caller.grant(), &caller.environment, &plan.flag)?;
    if !(1..=MAX_STEPS).contains(&plan.steps.len()) {
        return Err(refusal::invalid(
            "plan.steps",
            plan.steps.len(),
            format!("must hold 1 to {MAX_STEPS} steps"),
        ));
    }

    let name = caller.name("flags", &plan.flag);
    let is_own = |schedule: &v1::Schedule| {
        schedule.flag == plan.flag && schedule.name.starts_with(&caller.name("schedules", ""))
    };
    for (at, step) in plan.steps.iter().enumerate() {
        let (method, belongs) = match required(step.request.as_ref(), "plan.steps.request")? {
            Step::SetFlag(set) => (
                "FlagService/SetFlag",
                set.update_mask.is_none()
                    && set.flag.as_ref().is_some_and(|flag| flag.name == name),
            ),
            Step::ArchiveFlag(archive) => ("FlagService/ArchiveFlag", archive.name == name),
            Step::TripFlag(trip) => ("AdministrationService/TripFlag", trip.name == name),
            Step::ResumeFlag(resume) => ("AdministrationService/ResumeFlag", resume.name == name),
            Step::CreateSchedule(create) => (
                "ScheduleService/CreateSchedule",
                create.schedule.as_ref().is_some_and(is_own),
            ),
            Step::CancelSchedule(cancel) => {
                let schedule = caller
                    .host
                    .replica
                    .read(|state| state.schedule(&caller.environment, key_of(&cancel.name)));

                (
                    "ScheduleService/CancelSchedule",
                    schedule
                        .is_some_and(|schedule| schedule.name == cancel.name && is_own(&schedule)),
                )
            }
            Step::SetMetric(set) => (
                "MetricService/SetMetric",
                set.metric
                    .as_ref()
                    .is_some_and(|metric| metric.name.starts_with(&caller.name("metrics", ""))),
            ),
            Step::SetGuard(set) => (
                "GuardrailService/SetGuard",
                set.guard
                    .as_ref()
                    .is_some_and(|guard| guard.name == caller.name("guards", &plan.flag)),
            ),
            Step::StartRollout(start) => (
                "RolloutService/StartRollout",
                start
                    .rollout
                    .as_ref()
                    .is_some_and(|rollout| rollout.name == caller.name("rollouts", &plan.flag)),
            ),
            Step::ChangeRollout(change) => (
                "RolloutService/ChangeRollout",
                change.name == caller.name("rollouts", &plan.flag),
            ),
            Step::Announce(_) => ("ScheduleService/CreateSchedule", at > 0),
            _ => ("this operation", false),
        };

        if !belongs {
            return Err(refusal::invalid(
                &format!("plan.steps[{at}]"),
                method,
                "does not belong to this plan; send the plan as Ask returned it",
            ));
        }

        caller.may_call(method)?;
    }

    Ok(())
}

pub(super) fn step_id(request_id: &str, at: usize) -> String {
    if request_id.is_empty() {
        String::new()
    } else {
        format!("plan-{:032x}-{at}", xxh3_128(request_id.as_bytes()))
    }
}

/// What a plan would do.
pub struct Rehearsal {
    /// As the steps leave it.
    pub flag: Option<Flag>,
    pub findings: Findings,
    pub needs_confirmation: bool,
}

/// Applies all steps to a copy of the state.
pub async fn dry_run(
    caller: &Caller,
    plan: &AskPlan,
    request_id: &str,
) -> Result<Rehearsal, Status> {
    crate::changes::operation::count_evaluations(caller, &plan.steps).await;
    let owned = caller.clone();
    let plan = plan.clone();
    let request_id = request_id.to_owned();
    let (mut rehearsal, commands) = caller
        .host
        .beside(move || simulate(&owned, plan, &request_id))
        .await??;

    let unknown = featureops_core::names::unknown_in(&caller.host, &commands, caller.grant()).await;
    consequences::add(&mut rehearsal.findings, unknown);
    Ok(rehearsal)
}

fn simulate(
    caller: &Caller,
    plan: AskPlan,
    request_id: &str,
) -> Result<(Rehearsal, Vec<featureops_proto::log::entry::Command>), Status> {
    let mut state = caller.host.replica.copy();
    let environment = &caller.environment;
    let mut findings = Findings {
        items: kept_rules::of_plan(environment, &plan),
        ..Findings::default()
    };
    let mut needs_confirmation = !findings.is_empty();
    let mut commands = Vec::new();
    for (at, step) in plan.steps.into_iter().enumerate() {
        let step = required(step.request, "plan.steps.request")?;

        // A plan only creates metrics, and an empty etag cannot say "must not exist".
        let is_overtaken = match &step {
            Step::SetMetric(set) => set
                .metric
                .as_ref()
                .is_some_and(|metric| state.metric(environment, key_of(&metric.name)).is_some()),
            Step::SetGuard(set) => {
                set.etag.is_empty() && state.stored::<v1::Guard>(environment, &plan.flag).is_some()
            }
            _ => false,
        };

        let is_stale =
            at == 0 && state.flag(environment, &plan.flag).unwrap_or_default().etag != plan.etag;
        let Some(command) = command(&state, environment, &plan.flag, step)? else {
            continue;
        };
        featureops_core::directions::check(&state, &command)?;
        commands.push(command.clone());
        let purposes = Purposes::of(&state, &command);
        let schedules = ViableSchedules::of(&state, std::slice::from_ref(&command));
        let entry = Entry {
            principal: Some(caller.principal.clone()),
            request_id: step_id(request_id, at),
            command: Some(command),
            ..Entry::default()
        }
        .encode_to_vec();

        if (is_stale || is_overtaken) && !state.was_done(&entry) {
            return Err(refusal::coded(
                ErrorCode::EtagMismatch,
                format!(
                    "{} has changed since this plan was made; ask again",
                    plan.flag
                ),
            ));
        }

        let position = state.position().saturating_add(1);
        let reply = state
            .apply(position, &entry, &mut Vec::new())
            .map_err(|violation| Status::internal(violation.detail))?;
        if let Some(reply::Result::Refusal(refused)) = reply.result {
            return Err(refusal::refused(&refused));
        }

        let mut of_step = state.findings_at(position);
        schedules.add_failures(&state, &mut of_step);
        needs_confirmation |= of_step
            .items
            .iter()
            .any(|finding| purposes.need_confirmation(finding));
        consequences::add(&mut findings, of_step);
    }

    let rehearsal = Rehearsal {
        flag: state.flag(environment, &plan.flag),
        findings: consequences::visible(findings, caller.grant()),
        needs_confirmation,
    };
    Ok((rehearsal, commands))
}

fn command(
    state: &State,
    environment: &str,
    key: &str,
    step: Step,
) -> Result<Option<Command>, Status> {
    Ok(Some(match step {
        Step::SetFlag(set) => {
            Command::SetFlag(set_command(set, &Current::of(state, environment, key))?)
        }
        Step::ArchiveFlag(archive) => Command::ArchiveFlag(log::ArchiveFlag {
            name: archive.name,
            etag: archive.etag,
        }),
        Step::TripFlag(trip) => Command::TripFlag(log::TripFlag {
            name: trip.name,
            reason: trip.reason,
            ..Default::default()
        }),
        Step::ResumeFlag(resume) => Command::ResumeFlag(log::ResumeFlag {
            name: resume.name,
            reason: resume.reason,
        }),
        Step::CreateSchedule(create) => {
            let action = create
                .schedule
                .as_ref()
                .and_then(|schedule| schedule.action.as_ref());

            let current = Current::of(state, environment, key);
            if let (Some(schedule::Action::Change(change)), Some(_)) = (action, &current.flag) {
                // A stage builds on the one before it, which has not run yet.
                let whole = v1::ScheduledChange {
                    base: None,
                    ..change.clone()
                };
                featureops_core::plan::scheduled(&whole, &current)?.checked(&current)?;
            }

            Command::CreateSchedule(log::CreateSchedule {
                schedule: create.schedule,
            })
        }
        Step::CancelSchedule(cancel) => Command::CancelSchedule(log::CancelSchedule {
            name: cancel.name,
            etag: cancel.etag,
        }),
        Step::SetMetric(set) => Command::SetMetric(log::SetMetric {
            metric: set.metric,
            etag: set.etag,
        }),
        Step::SetGuard(set) => crate::services::guardrail::set_command(&set)?,
        Step::StartRollout(start) => {
            crate::changes::rollout::start_command(state, &required(start.rollout, "rollout")?)?
        }
        Step::ChangeRollout(change) => crate::services::rollout::change_command(&change),
        _ => return Ok(None),
    }))
}

/// Runs the steps through the ordinary handlers.
pub async fn execute(caller: &Caller, plan: &AskPlan, request_id: &str) -> Result<(), Status> {
    consequences::foresee(kept_rules::of_plan(&caller.environment, plan));
    for (at, step) in plan.steps.iter().enumerate() {
        let result = match required(step.request.as_ref(), "plan.steps.request")? {
            Step::Announce(_) => Box::pin(announce(caller, plan)).await,
            step => {
                crate::changes::operation::call(caller, step, step_id(request_id, at), false).await
            }
        };

        match result {
            // The details are dropped because they may say that nothing was written.
            Err(status) if at > 0 => {
                return Err(Status::new(
                    status.code(),
                    format!(
                        "{at} of {} steps were applied, then: {}",
                        plan.steps.len(),
                        status.message()
                    ),
                )
                .hint(super::proposal::hint_of(&status).unwrap_or_default()));
            }
            result => result?,
        }
    }

    Ok(())
}

async fn announce(caller: &Caller, plan: &AskPlan) -> Result<(), Status> {
    let next = caller
        .schedules(&plan.flag)
        .first()
        .map(|next| format!(" Next, {}", describe::schedule_text(next)));
    let event = v1::WebhookEvent {
        id: format!("rollout-{:032x}", xxh3_128(&plan.encode_to_vec())),
        r#type: "rollout.started".to_owned(),
        flag: plan.flag.clone(),
        resource: caller.name("flags", &plan.flag),
        summary: format!(
            "{} set up a gradual rollout of {}.{}",
            caller.principal.id,
            plan.flag,
            next.unwrap_or_default()
        ),
        ..Default::default()
    };
    webhooks::publish(&caller.host.replica, &caller.environment, event).await
}
