//! The one catalogue of operations: the requests that a change request can hold.

use std::any::Any;

use super::Rpc;
use crate::v1;
use crate::v1::ask_step::Request as Operation;

/// The methods of the two operations that share a request type.
pub const RESUME_CAMPAIGN: &str = "CampaignService/ResumeCampaign";
pub const STOP_CAMPAIGN: &str = "CampaignService/StopCampaign";

/// No stored layer has this etag, so a write with it never replaces one.
pub const NEW_LAYER_ETAG: &str = "l0";

/// Calls a macro with each operation whose request type names its method: its variant, its request, the node's handler and its
/// resource's name.
#[macro_export]
macro_rules! for_each_operation {
    ($then:ident) => {
        $then! {
            SetFlag SetFlagRequest, Flags.set_flag, |request| request.flag.as_ref().map_or("", |flag| &flag.name);
            ArchiveFlag ArchiveFlagRequest, Flags.archive_flag, |request| &request.name;
            TripFlag TripFlagRequest, Administration.trip_flag, |request| &request.name;
            ResumeFlag ResumeFlagRequest, Administration.resume_flag, |request| &request.name;
            CreateSchedule CreateScheduleRequest, Schedules.create_schedule, |request| request.schedule.as_ref().map_or("", |schedule| &schedule.name);
            CancelSchedule CancelScheduleRequest, Schedules.cancel_schedule, |request| &request.name;
            SetMetric SetMetricRequest, Metrics.set_metric, |request| request.metric.as_ref().map_or("", |metric| &metric.name);
            SetGuard SetGuardRequest, Guardrails.set_guard, |request| request.guard.as_ref().map_or("", |guard| &guard.name);
            RevertFlag RevertFlagRequest, Flags.revert_flag, |request| &request.name;
            SetSegment SetSegmentRequest, Segments.set_segment, |request| request.segment.as_ref().map_or("", |segment| &segment.name);
            DeleteSegment DeleteSegmentRequest, Segments.delete_segment, |request| &request.name;
            UpdateSegmentUnits UpdateSegmentUnitsRequest, Segments.update_segment_units, |request| &request.name;
            StartExperiment StartExperimentRequest, Experiments.start_experiment, |request| &request.name;
            PauseExperiment PauseExperimentRequest, Experiments.pause_experiment, |request| &request.name;
            StopExperiment StopExperimentRequest, Experiments.stop_experiment, |request| &request.name;
            SetAllocation SetAllocationRequest, Experiments.set_allocation, |request| &request.name;
            SetLayerShare SetLayerShareRequest, Experiments.set_layer_share, |request| &request.name;
            SetLayer SetLayerRequest, Layers.set_layer, |request| request.layer.as_ref().map_or("", |layer| &layer.name);
            SetHoldout SetHoldoutRequest, Layers.set_holdout, |request| request.holdout.as_ref().map_or("", |holdout| &holdout.name);
            SetEnvironment SetEnvironmentRequest, Environments.set_environment, |request| request.environment.as_ref().map_or("", |environment| &environment.name);
            ImportFlags ImportFlagsRequest, Environments.import_flags, |request| &request.parent;
            PromoteFlags PromoteFlagsRequest, Environments.promote_flags, |request| &request.to;
            CreateCampaign CreateCampaignRequest, Campaigns.create_campaign, |request| request.campaign.as_ref().map_or("", |campaign| &campaign.name);
            CreateExperiment CreateExperimentRequest, Experiments.create_experiment, |request| request.experiment.as_ref().map_or("", |experiment| &experiment.name);
            UpdateExperiment UpdateExperimentRequest, Experiments.update_experiment, |request| request.experiment.as_ref().map_or("", |experiment| &experiment.name);
            RevertDecision RevertDecisionRequest, Decisions.revert_decision, |request| &request.name;
            SetFlagAutonomy SetFlagAutonomyRequest, Administration.set_flag_autonomy, |request| &request.name;
            DeleteHoldout DeleteHoldoutRequest, Layers.delete_holdout, |request| &request.name;
            CloseEnrollment CloseEnrollmentRequest, Experiments.close_enrollment, |request| &request.name;
            StartRollout StartRolloutRequest, Rollouts.start_rollout, |request| request.rollout.as_ref().map_or("", |rollout| &rollout.name);
            ChangeRollout ChangeRolloutRequest, Rollouts.change_rollout, |request| &request.name;
            SetExperimentGuard SetExperimentGuardRequest, Guardrails.set_experiment_guard, |request| request.guard.as_ref().map_or("", |guard| &guard.name);
            SetGuardSettings SetGuardSettingsRequest, Guardrails.set_guard_settings, |request| &request.parent;
            ConcludeExperiment ConcludeExperimentRequest, Summaries.conclude_experiment, |request| &request.name;
        }
    };
}

macro_rules! lookups {
    ($($variant:ident $kind:ident, $handler:ident.$method:ident, |$request:ident| $name:expr;)*) => {
        /// The method whose role the operation takes, and the name of its resource. `None` if it is not a request.
        #[must_use]
        pub fn target(operation: &Operation) -> Option<(&'static str, &str)> {
            match operation {
                $(Operation::$variant($request) => Some((v1::$kind::METHOD, $name)),)*
                Operation::EditFlag(edit) => Some((v1::SetFlagRequest::METHOD, &edit.name)),
                Operation::ResumeCampaign(request) => Some((RESUME_CAMPAIGN, &request.name)),
                Operation::StopCampaign(request) => Some((STOP_CAMPAIGN, &request.name)),
                Operation::Announce(_) => None,
            }
        }

        /// A request as an operation, and whether it is a dry run.
        #[must_use]
        pub fn of_request(request: &dyn Any) -> Option<(Operation, bool)> {
            None$(.or_else(|| {
                let request = request.downcast_ref::<v1::$kind>()?;
                Some((Operation::$variant(request.clone()), request.validate_only))
            }))*
        }
    };
}

for_each_operation!(lookups);
