//! A flag that is created in words exists in every environment, as after `flag create`.

use featureops_core::refusal::Hinted as _;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{
    ApplyPlanRequest, AskPlan, AskResponse, AskStep, EditFlagRequest, Flag,
};
use tonic::Status;

use super::{Caller, Turn, submit};

const METHOD: &str = "FlagService/SetFlag";

fn new_flag(plan: &AskPlan) -> Option<&Flag> {
    match plan.steps.first()?.request.as_ref()? {
        Operation::SetFlag(set) if plan.etag.is_empty() && !plan.flag.is_empty() => {
            set.flag.as_ref()
        }
        _ => None,
    }
}

/// The other environments that lack a flag and that the caller may edit.
fn lacking(caller: &Caller, key: &str) -> Vec<String> {
    let mut others = caller.environments(METHOD);
    others.retain(|other| {
        *other != caller.environment
            && caller
                .host
                .replica
                .read(|state| state.flag(other, key).is_none())
    });
    others
}

pub(super) fn plan(turn: &Turn<'_>, response: &mut AskResponse) {
    let Some(plan) = response
        .plan
        .as_mut()
        .filter(|plan| new_flag(plan).is_some())
    else {
        return;
    };
    let others = lacking(turn.caller, &plan.flag);
    if !others.is_empty() && turn.parser.environments_in(turn.text, &[]).is_empty() {
        response.notes.push(format!(
            "It is also created, with its default only, in {}.",
            others.join(", ")
        ));
        plan.also_create_in = others;
    }
}

async fn create(
    caller: &Caller,
    flag: &Flag,
    key: &str,
    request: &ApplyPlanRequest,
) -> Result<bool, Status> {
    let edit = Some(Edit::Create(Flag {
        name: String::new(),
        ..flag.clone()
    }));

    let edit = EditFlagRequest {
        name: caller.name("flags", key),
        edit,
        end_time: None,
    };

    let step = AskStep {
        description: format!("Create {key}"),
        request: Some(Operation::EditFlag(edit)),
    };

    let plan = AskPlan {
        steps: vec![step],
        reason: "New flag".to_owned(),
        ..AskPlan::default()
    };

    let request = ApplyPlanRequest {
        request_id: String::new(),
        ..request.clone()
    };

    Ok(Box::pin(submit::apply(caller, &plan, &request))
        .await?
        .pending_change
        .is_empty())
}

/// Returns what became of the flag in each other environment.
pub async fn apply(
    caller: &Caller,
    plan: &AskPlan,
    request: &ApplyPlanRequest,
) -> Result<Vec<String>, Status> {
    let mut outcomes = Vec::new();
    let Some(flag) = new_flag(plan) else {
        return Ok(outcomes);
    };
    let key = &plan.flag;
    for other in lacking(caller, key)
        .iter()
        .filter(|other| plan.also_create_in.contains(other))
    {
        outcomes.push(
            match create(&caller.moved_to(other, METHOD)?, flag, key, request).await {
                Ok(true) => format!("Create {key} in {other}"),
                Ok(false) => format!("Ask for approval to create {key} in {other}"),
                Err(status) => {
                    let message = format!(
                        "the plan was applied, but {key} was not created in {other}: {}",
                        status.message()
                    );

                    return Err(Status::new(status.code(), message)
                        .hint(format!("run 'featureops flag create {key}'")));
                }
            },
        );
    }

    Ok(outcomes)
}
