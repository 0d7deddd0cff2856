//! The plain-language service.

use std::sync::Arc;

use featureops_api::rpc::ask_service_server::AskService;
use featureops_automation::memory::proposals;
use featureops_core::consequences::{self, Confirmation};
use featureops_core::request::{Reply, request_id, required};
use featureops_proto::internal::audit;
use featureops_proto::v1::{ApplyPlanRequest, ApplyPlanResponse, AskRequest, AskResponse};
use featureops_serving::host::Host;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use crate::ask;
use crate::caller::Caller;
use crate::changes::operation::ignored_dry_runs;

pub struct Asks(pub Arc<Host>);

#[tonic::async_trait]
impl AskService for Asks {
    async fn ask(&self, request: Request<AskRequest>) -> Reply<AskResponse> {
        let (metadata, extensions, request) = request.into_parts();
        let caller = Caller::new(&self.0, &request.parent, metadata, extensions)?;
        Box::pin(ask::respond(&caller, &request))
            .await
            .map(Response::new)
    }

    async fn apply_plan(&self, request: Request<ApplyPlanRequest>) -> Reply<ApplyPlanResponse> {
        let (mut metadata, extensions, request) = request.into_parts();
        let plan = required(request.plan.clone(), "plan")?;
        let warnings = ignored_dry_runs(&plan.steps);
        let is_confirmed = Confirmation::of(&metadata)? == Confirmation::Given;

        // Each step is a request of its own, and most of them have no field for a reason.
        let reason = audit::kept_reason(&plan.reason);
        metadata.insert_bin(
            audit::REASON_HEADER,
            MetadataValue::from_bytes(reason.as_bytes()),
        );

        let caller = Caller::new(&self.0, &request.parent, metadata, extensions)?;
        let id = request_id(&request.request_id)?;
        let reader = caller.principal.clone();
        let forget = || {
            if !request.validate_only {
                proposals::forget_plan(&self.0, &reader, &plan);
            }
        };
        let caller = match plan.environment.as_str() {
            "" => caller,
            // Each step takes the role of its own method there, or becomes a request.
            named => caller.moved_to(named, "AskService/Ask")?,
        };

        if !request.request_approval {
            ask::submit::check_agent_may_apply(&caller)?;
        }
        if plan.flag.is_empty()
            || request.request_approval
            || ask::submit::needs_review(&caller, &plan)
        {
            let mut response = Box::pin(ask::submit::apply(&caller, &plan, &request)).await?;
            forget();
            response
                .applied
                .extend(Box::pin(ask::everywhere::apply(&caller, &plan, &request)).await?);
            response.warnings = warnings;
            return Ok(Response::new(response));
        }

        ask::apply::authorize(&caller, &plan)?;
        self.0.accepts_writes()?;
        let ask::apply::Rehearsal {
            mut flag,
            findings,
            needs_confirmation,
        } = ask::apply::dry_run(&caller, &plan, &id).await?;
        if request.validate_only {
            consequences::report(findings, caller.grant());
        } else if needs_confirmation && !is_confirmed {
            // Before the first step, so that no plan stops halfway.
            consequences::report(findings, caller.grant());
            return Err(consequences::unconfirmed());
        } else {
            Box::pin(ask::apply::execute(&caller, &plan, &id)).await?;
            forget();
            flag = caller.flag(&plan.flag);
        }

        let elsewhere = Box::pin(ask::everywhere::apply(&caller, &plan, &request)).await?;
        Ok(Response::new(ApplyPlanResponse {
            applied: plan
                .steps
                .into_iter()
                .map(|step| step.description)
                .chain(elsewhere)
                .collect(),
            flag,
            pending_change: String::new(),
            warnings,
        }))
    }
}
