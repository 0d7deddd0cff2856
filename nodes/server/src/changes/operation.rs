//! Calls the handlers of the catalogue's operations.

use std::sync::Arc;

use featureops_api::rpc::administration_service_server::AdministrationService as _;
use featureops_api::rpc::campaign_service_server::CampaignService as _;
use featureops_api::rpc::decision_service_server::DecisionService as _;
use featureops_api::rpc::environment_service_server::EnvironmentService as _;
use featureops_api::rpc::experiment_service_server::ExperimentService as _;
use featureops_api::rpc::flag_service_server::FlagService as _;
use featureops_api::rpc::guardrail_service_server::GuardrailService as _;
use featureops_api::rpc::layer_service_server::LayerService as _;
use featureops_api::rpc::metric_service_server::MetricService as _;
use featureops_api::rpc::rollout_service_server::RolloutService as _;
use featureops_api::rpc::schedule_service_server::ScheduleService as _;
use featureops_api::rpc::segment_service_server::SegmentService as _;
use featureops_api::rpc::summary_service_server::SummaryService as _;
use featureops_cluster::environment::BoxFuture;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{AskStep, ChangeCampaignRequest};
use tonic::Status;

use crate::caller::Caller;
use crate::services::administration::Administration;
use crate::services::campaign::Campaigns;
use crate::services::decision::Decisions;
use crate::services::environment::Environments;
use crate::services::experiment::Experiments;
use crate::services::flag::Flags;
use crate::services::guardrail::Guardrails;
use crate::services::layer::Layers;
use crate::services::metric::Metrics;
use crate::services::rollout::Rollouts;
use crate::services::schedule::Schedules;
use crate::services::segment::Segments;
use crate::services::summary::Summaries;

/// Refuses an operation that would store a secret in a change request.
fn check_has_no_secret(operation: &Operation) -> Result<(), Status> {
    if let Operation::SetGuardSettings(set) = operation
        && set
            .settings
            .iter()
            .any(|settings| settings.prometheus.is_some())
    {
        let message = "a change request cannot name a Prometheus server, because its readers would see the secrets; run that command by itself";
        return Err(Status::invalid_argument(message));
    }
    Ok(())
}

/// A warning for each step that asks for a dry run of its own. Only the whole request can be one.
pub fn ignored_dry_runs(steps: &[AskStep]) -> Vec<String> {
    (1_usize..)
        .zip(steps)
        .filter(|(_, step)| step.request.as_ref().is_some_and(is_dry_run))
        .map(|(number, _)| {
            format!(
                "validate_only has no effect on operation {number}, which is applied like the others. For a dry run, set it on the whole request."
            )
        })
        .collect()
}

/// Brings the counts of evaluations up to date before steps that can archive a flag are tried.
pub async fn count_evaluations(caller: &Caller, steps: &[AskStep]) {
    let may_archive = |step: &AskStep| match &step.request {
        Some(Operation::ArchiveFlag(_)) => true,
        Some(Operation::ImportFlags(import)) => import.prune || !import.archived.is_empty(),
        Some(Operation::PromoteFlags(promote)) => promote.prune,
        Some(Operation::CreateSchedule(create)) => {
            let mut created = create.schedule.iter();
            created.any(|schedule| matches!(schedule.action, Some(Action::Archive(_))))
        }
        _ => false,
    };
    if steps.iter().any(may_archive) {
        Box::pin(featureops_core::usage::flush(&caller.host)).await;
    }
}

macro_rules! operations {
    ($($variant:ident $kind:ident, $handler:ident.$method:ident, |$request:ident| $name:expr;)*) => {
        const fn is_dry_run(operation: &Operation) -> bool {
            match operation {
                $(Operation::$variant(request) => request.validate_only,)*
                Operation::ResumeCampaign(request) | Operation::StopCampaign(request) => request.validate_only,
                Operation::EditFlag(_) | Operation::Announce(_) => false,
            }
        }

        /// Calls the operation's ordinary handler, which does not authorize it.
        pub fn call<'a>(caller: &'a Caller, operation: &Operation, request_id: String, validate_only: bool) -> BoxFuture<'a, Result<(), Status>> {
            if let Err(refused) = check_has_no_secret(operation) {
                return Box::pin(std::future::ready(Err(refused)));
            }
            match operation.clone() {
                $(Operation::$variant(mut request) => Box::pin(async move {
                    request.request_id = request_id;
                    request.validate_only = validate_only;
                    $handler(Arc::clone(&caller.host)).$method(caller.request(request)).await.map(drop)
                }),)*
                Operation::ResumeCampaign(request) => Box::pin(async move {
                    let request = ChangeCampaignRequest { request_id, validate_only, ..request };
                    Campaigns(Arc::clone(&caller.host)).resume_campaign(caller.request(request)).await.map(drop)
                }),
                Operation::StopCampaign(request) => Box::pin(async move {
                    let request = ChangeCampaignRequest { request_id, validate_only, ..request };
                    Campaigns(Arc::clone(&caller.host)).stop_campaign(caller.request(request)).await.map(drop)
                }),
                Operation::EditFlag(_) => {
                    let refused = Status::invalid_argument("an edit of a flag must be submitted as a change request");
                    Box::pin(std::future::ready(Err(refused)))
                }
                Operation::Announce(_) => Box::pin(std::future::ready(Ok(()))),
            }
        }
    };
}

featureops_proto::for_each_operation!(operations);
