//! The one catalogue of operations: the requests that a change request can hold.

use std::any::Any;

use super::Rpc;
use crate::v1;
use crate::v1::ask_step::Request as Operation;

/// Calls a macro with each operation that is a method: its variant, its request, the node's handler and its resource's name.
#[doc(hidden)]
#[macro_export]
macro_rules! for_each_operation {
    ($then:ident) => {
        $then! {
            SetFlag SetFlagRequest, Flags.set_flag, |r| r.flag.as_ref().map_or("", |own| &own.name);
            ArchiveFlag ArchiveFlagRequest, Flags.archive_flag, |r| &r.name;
            TripFlag TripFlagRequest, Administration.trip_flag, |r| &r.name;
            ResumeFlag ResumeFlagRequest, Administration.resume_flag, |r| &r.name;
            CreateSchedule CreateScheduleRequest, Schedules.create_schedule, |r| r.schedule.as_ref().map_or("", |own| &own.name);
            CancelSchedule CancelScheduleRequest, Schedules.cancel_schedule, |r| &r.name;
            SetMetric SetMetricRequest, Metrics.set_metric, |r| r.metric.as_ref().map_or("", |own| &own.name);
            SetGuard SetGuardRequest, Guardrails.set_guard, |r| r.guard.as_ref().map_or("", |own| &own.name);
            RevertFlag RevertFlagRequest, Flags.revert_flag, |r| &r.name;
            SetSegment SetSegmentRequest, Segments.set_segment, |r| r.segment.as_ref().map_or("", |own| &own.name);
            DeleteSegment DeleteSegmentRequest, Segments.delete_segment, |r| &r.name;
            UpdateSegmentUnits UpdateSegmentUnitsRequest, Segments.update_segment_units, |r| &r.name;
            StartExperiment StartExperimentRequest, Experiments.start_experiment, |r| &r.name;
            PauseExperiment PauseExperimentRequest, Experiments.pause_experiment, |r| &r.name;
            StopExperiment StopExperimentRequest, Experiments.stop_experiment, |r| &r.name;
            SetAllocation SetAllocationRequest, Experiments.set_allocation, |r| &r.name;
            SetLayerShare SetLayerShareRequest, Experiments.set_layer_share, |r| &r.name;
            SetHoldout SetHoldoutRequest, Layers.set_holdout, |r| r.holdout.as_ref().map_or("", |own| &own.name);
            SetEnvironment SetEnvironmentRequest, Environments.set_environment, |r| r.environment.as_ref().map_or("", |own| &own.name);
            ImportFlags ImportFlagsRequest, Environments.import_flags, |r| &r.parent;
            PromoteFlags PromoteFlagsRequest, Environments.promote_flags, |r| &r.to;
            CreateCampaign CreateCampaignRequest, Campaigns.create_campaign, |r| r.campaign.as_ref().map_or("", |own| &own.name);
            CreateExperiment CreateExperimentRequest, Experiments.create_experiment, |r| r.experiment.as_ref().map_or("", |own| &own.name);
            RevertDecision RevertDecisionRequest, Decisions.revert_decision, |r| &r.name;
            SetFlagAutonomy SetFlagAutonomyRequest, Administration.set_flag_autonomy, |r| &r.name;
            DeleteHoldout DeleteHoldoutRequest, Layers.delete_holdout, |r| &r.name;
            CloseEnrollment CloseEnrollmentRequest, Experiments.close_enrollment, |r| &r.name;
            StartRollout StartRolloutRequest, Rollouts.start_rollout, |r| r.rollout.as_ref().map_or("", |own| &own.name);
            ChangeRollout ChangeRolloutRequest, Rollouts.change_rollout, |r| &r.name;
            SetExperimentGuard SetExperimentGuardRequest, Guardrails.set_experiment_guard, |r| r.guard.as_ref().map_or("", |own| &own.name);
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
