//! Applies a plan as a change request: one that is about several things, or that must wait for approval.

use std::sync::Arc;

use featureops_api::rpc::change_service_server::ChangeService as _;
use featureops_core::access::grant;
use featureops_core::{consequences, refusal, request};
use featureops_proto::ErrorCode;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{
    self, ApplyPlanResponse, AskPlan, AskStep, ChangeRequest, change_request,
};
use featureops_text::format::key_of;
use featureops_text::words;
use prost::Message as _;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use super::Caller;
use crate::changes;
use crate::consequences::kept_rules;
use crate::services::change::Changes;

fn is_trip(step: &AskStep) -> bool {
    matches!(step.request, Some(Operation::TripFlag(_)))
}

/// A kill switch never waits. Whoever edits only in another environment can but ask, also where no approval is required.
pub fn needs_review(caller: &Caller, plan: &AskPlan) -> bool {
    let flag = (caller.environment.clone(), plan.flag.clone());
    let (is_required, may_request) = caller.host.replica.read(|state| {
        (
            state.requires_approval(&caller.environment),
            state.may_request(&caller.principal, &flag),
        )
    });
    let can_only_ask = may_request
        && caller.may_call("FlagService/SetFlag").is_err()
        && super::apply::authorize(caller, plan).is_err();

    (is_required || can_only_ask) && !plan.steps.iter().any(is_trip)
}

/// All but trips and announcements. The same request id gives the same name.
fn change_of(caller: &Caller, plan: &AskPlan, request_id: &str) -> Option<ChangeRequest> {
    let mut operations: Vec<_> = plan
        .steps
        .iter()
        .filter(|step| !is_trip(step) && !matches!(step.request, Some(Operation::Announce(_))))
        .cloned()
        .collect();

    // A flag that a plan creates belongs to whoever applies it, unless it names an owner.
    for step in &mut operations {
        if let Some(Operation::EditFlag(request)) = &mut step.request
            && let Some(v1::edit_flag_request::Edit::Create(flag)) = &mut request.edit
            && flag.owner.is_empty()
        {
            flag.owner.clone_from(&caller.principal.id);
        }
    }

    let unique = if request_id.is_empty() {
        caller
            .host
            .replica
            .read(|state| state.position())
            .to_string()
    } else {
        request_id.to_owned()
    };

    let id = xxh3_64(&[unique.as_bytes(), &plan.encode_to_vec()].concat());
    let change = ChangeRequest {
        name: caller.name("changes", &format!("{:010x}", id >> 24)),
        reason: plan.reason.clone(),
        operations,
        ..ChangeRequest::default()
    };

    (!change.operations.is_empty()).then_some(change)
}

fn authorize_trips(caller: &Caller, plan: &AskPlan) -> Result<(), Status> {
    for trip in plan.steps.iter().filter_map(|step| {
        if let Some(Operation::TripFlag(trip)) = &step.request {
            Some(trip)
        } else {
            None
        }
    }) {
        if trip.name != caller.name("flags", key_of(&trip.name)) {
            return Err(refusal::invalid(
                "plan.steps",
                &trip.name,
                "is not a flag of this environment",
            ));
        }
        caller.may_call("AdministrationService/TripFlag")?;
        grant::check(caller.grant(), &caller.environment, key_of(&trip.name))?;
    }
    Ok(())
}

/// Refuses an agent that has a person's token. The state machine would take it for that person, and apply no limit of agents.
pub fn check_agent_may_apply(caller: &Caller) -> Result<(), Status> {
    if !caller.is_agent_with_persons_token() {
        return Ok(());
    }

    let message = format!(
        "{} is a person's token, so an agent can only request approval with it; give the agent a token with the role agent",
        caller.principal.id
    );
    Err(refusal::coded(ErrorCode::NotPermitted, message))
}

/// The predictions that a review of the plan would have. A kill does not wait for them.
pub async fn impacts(caller: &Caller, plan: &AskPlan) -> Vec<(String, v1::ImpactAssessment)> {
    let Some(change) = change_of(caller, plan, "").filter(|_| !plan.steps.iter().any(is_trip))
    else {
        return Vec::new();
    };
    // Trying the plan itself reports why it fails.
    let review = changes::prepare(caller, change)
        .await
        .ok()
        .and_then(|record| record.request?.review);
    review
        .into_iter()
        .flat_map(|review| review.impacts)
        .collect()
}

/// Tries the plan, completes it from the review, and returns the review with all that is left to say among its warnings.
pub async fn preview(caller: &Caller, plan: &mut AskPlan) -> Result<v1::ChangeReview, Status> {
    authorize_trips(caller, plan)?;
    let Some(change) = change_of(caller, plan, "") else {
        return Ok(v1::ChangeReview::default());
    };
    let change = changes::prepare(caller, change)
        .await?
        .request
        .unwrap_or_default();

    let mut review = change.review.unwrap_or_default();
    caller.sight().review(&mut review);
    if plan.diff.is_empty() {
        plan.diff = std::mem::take(&mut review.diff);

        // No diff shows a rollout's stages and guardrails, or what a campaign tests.
        let needs_summary = |step: &AskStep| {
            matches!(
                step.request,
                Some(Operation::StartRollout(_) | Operation::CreateCampaign(_))
            )
        };
        if plan.steps.iter().any(needs_summary) {
            review.warnings.insert(0, review.summary.clone());
        }

        let line = |audience_share: &v1::AudienceShare| {
            format!(
                "{}, {}: {} -> {}",
                audience_share.flag,
                audience_share.audience.replacen("If", "users where", 1),
                words::shares(&audience_share.before),
                words::shares(&audience_share.after)
            )
        };

        plan.audiences = review.audiences.iter().map(line).collect();
    }

    let reach = review
        .impacts
        .iter()
        .filter_map(|(flag, impact)| featureops_text::internal::review::impact(flag, impact));

    review.warnings.append(&mut review.notes);
    review.warnings.extend(reach);
    review.warnings.extend(change.needs_approval.then(|| {
        format!(
            "In {}, another person must approve this.",
            caller.environment
        )
    }));

    Ok(review)
}

pub async fn apply(
    caller: &Caller,
    plan: &AskPlan,
    request: &v1::ApplyPlanRequest,
) -> Result<ApplyPlanResponse, Status> {
    if !(1..=super::apply::MAX_STEPS).contains(&plan.steps.len())
        || (request.request_approval && plan.steps.iter().any(is_trip))
    {
        return Err(refusal::invalid(
            "plan.steps",
            plan.steps.len(),
            "must be 1 to 64, and a kill cannot wait for approval; an agent raises an alarm instead",
        ));
    }

    authorize_trips(caller, plan)?;
    let mut response = ApplyPlanResponse::default();
    for (at, step) in plan
        .steps
        .iter()
        .enumerate()
        .filter(|(_, step)| is_trip(step))
    {
        let operation = request::required(step.request.as_ref(), "plan.steps.request")?;
        changes::operation::call(
            caller,
            operation,
            super::apply::step_id(&request.request_id, at),
            request.validate_only,
        )
        .await?;

        response.applied.push(step.description.clone());
    }

    if let Some(change) = change_of(caller, plan, &request.request_id) {
        let descriptions: Vec<_> = change
            .operations
            .iter()
            .map(|step| step.description.clone())
            .collect();

        let change = Some(ChangeRequest {
            request_approval: request.request_approval,
            ..change
        });

        let submit = v1::SubmitChangeRequest {
            change,
            request_id: request.request_id.clone(),
            validate_only: request.validate_only,
            ..Default::default()
        };

        consequences::foresee(kept_rules::of_plan(&caller.environment, plan));
        let stored = Changes(Arc::clone(&caller.host))
            .submit_change(caller.request(submit))
            .await?
            .into_inner();

        if stored.state() == change_request::State::Pending {
            response.pending_change = stored.name;
        } else {
            response.applied.extend(descriptions);
        }
    }

    Ok(ApplyPlanResponse {
        flag: caller.flag(&plan.flag),
        ..response
    })
}
