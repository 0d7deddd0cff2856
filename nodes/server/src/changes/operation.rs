//! The catalogue of operations: each one's method, the resource that it is about, and its handler.

use std::sync::Arc;

use featureops_api::rpc::administration_service_server::AdministrationService as _;
use featureops_api::rpc::campaign_service_server::CampaignService as _;
use featureops_api::rpc::environment_service_server::EnvironmentService as _;
use featureops_api::rpc::experiment_service_server::ExperimentService as _;
use featureops_api::rpc::flag_service_server::FlagService as _;
use featureops_api::rpc::guardrail_service_server::GuardrailService as _;
use featureops_api::rpc::layer_service_server::LayerService as _;
use featureops_api::rpc::metric_service_server::MetricService as _;
use featureops_api::rpc::schedule_service_server::ScheduleService as _;
use featureops_api::rpc::segment_service_server::SegmentService as _;
use featureops_cluster::environment::BoxFuture;
use featureops_proto::v1::ask_step::Request as Operation;
use tonic::Status;

use crate::ask::Caller;
use crate::services::administration::Administration;
use crate::services::campaign::Campaigns;
use crate::services::environment::Environments;
use crate::services::experiment::Experiments;
use crate::services::flag::Flags;
use crate::services::guardrail::Guardrails;
use crate::services::layer::Layers;
use crate::services::metric::Metrics;
use crate::services::schedule::Schedules;
use crate::services::segment::Segments;

macro_rules! operations {
    ($($variant:ident, $service:literal, $handler:ident.$method:ident, |$request:ident| $name:expr;)*) => {
        /// The operation's method and the name of its resource. `None` if it is not a request.
        pub fn target(operation: &Operation) -> Option<(&'static str, &str)> {
            match operation {
                $(Operation::$variant($request) => Some((concat!($service, "/", stringify!($variant)), $name)),)*
                Operation::Announce(_) => None,
            }
        }

        /// Calls the operation's ordinary handler, which does not authorize it.
        pub fn call<'a>(caller: &'a Caller, operation: &Operation, request_id: String, validate_only: bool) -> BoxFuture<'a, Result<(), Status>> {
            match operation.clone() {
                $(Operation::$variant(mut request) => Box::pin(async move {
                    (request.request_id, request.validate_only) = (request_id, validate_only);
                    $handler(Arc::clone(&caller.host)).$method(caller.request(request)).await.map(drop)
                }),)*
                Operation::Announce(_) => Box::pin(std::future::ready(Ok(()))),
            }
        }
    };
}

operations! {
    SetFlag, "FlagService", Flags.set_flag, |r| r.flag.as_ref().map_or("", |own| &own.name);
    ArchiveFlag, "FlagService", Flags.archive_flag, |r| &r.name;
    TripFlag, "AdministrationService", Administration.trip_flag, |r| &r.name;
    ResumeFlag, "AdministrationService", Administration.resume_flag, |r| &r.name;
    CreateSchedule, "ScheduleService", Schedules.create_schedule, |r| r.schedule.as_ref().map_or("", |own| &own.name);
    CancelSchedule, "ScheduleService", Schedules.cancel_schedule, |r| &r.name;
    SetMetric, "MetricService", Metrics.set_metric, |r| r.metric.as_ref().map_or("", |own| &own.name);
    SetGuard, "GuardrailService", Guardrails.set_guard, |r| r.guard.as_ref().map_or("", |own| &own.name);
    RevertFlag, "FlagService", Flags.revert_flag, |r| &r.name;
    SetSegment, "SegmentService", Segments.set_segment, |r| r.segment.as_ref().map_or("", |own| &own.name);
    DeleteSegment, "SegmentService", Segments.delete_segment, |r| &r.name;
    UpdateSegmentUnits, "SegmentService", Segments.update_segment_units, |r| &r.name;
    StartExperiment, "ExperimentService", Experiments.start_experiment, |r| &r.name;
    PauseExperiment, "ExperimentService", Experiments.pause_experiment, |r| &r.name;
    StopExperiment, "ExperimentService", Experiments.stop_experiment, |r| &r.name;
    SetAllocation, "ExperimentService", Experiments.set_allocation, |r| &r.name;
    SetLayerShare, "ExperimentService", Experiments.set_layer_share, |r| &r.name;
    SetHoldout, "LayerService", Layers.set_holdout, |r| r.holdout.as_ref().map_or("", |own| &own.name);
    SetEnvironment, "EnvironmentService", Environments.set_environment, |r| r.environment.as_ref().map_or("", |own| &own.name);
    ImportFlags, "EnvironmentService", Environments.import_flags, |r| &r.parent;
    PromoteFlags, "EnvironmentService", Environments.promote_flags, |r| &r.to;
    CreateCampaign, "CampaignService", Campaigns.create_campaign, |r| r.campaign.as_ref().map_or("", |own| &own.name);
    CreateExperiment, "ExperimentService", Experiments.create_experiment, |r| r.experiment.as_ref().map_or("", |own| &own.name);
}
