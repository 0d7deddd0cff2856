//! Collects the writes of commands as operations of a change request, instead of sending them.

use std::any::Any;
use std::sync::{Arc, Mutex, PoisonError};

use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, AskStep};

use crate::failure::Failure;

#[derive(Debug, Clone, Default)]
pub struct Recording(Arc<Mutex<Vec<AskStep>>>);

macro_rules! operation_of {
    ($request:ident: $($variant:ident $kind:ident),*) => {
        None$(.or_else(|| $request.downcast_ref::<v1::$kind>().cloned().map(Operation::$variant)))*
    };
}

impl Recording {
    pub(crate) fn add(&self, request: &dyn Any) -> Result<(), Failure> {
        let operation = operation_of!(request:
            SetFlag SetFlagRequest, ArchiveFlag ArchiveFlagRequest, RevertFlag RevertFlagRequest,
            ResumeFlag ResumeFlagRequest, CreateSchedule CreateScheduleRequest, CancelSchedule CancelScheduleRequest,
            SetMetric SetMetricRequest, SetGuard SetGuardRequest, SetSegment SetSegmentRequest,
            DeleteSegment DeleteSegmentRequest, UpdateSegmentUnits UpdateSegmentUnitsRequest, CreateExperiment CreateExperimentRequest,
            StartExperiment StartExperimentRequest, PauseExperiment PauseExperimentRequest, StopExperiment StopExperimentRequest,
            SetAllocation SetAllocationRequest, SetLayerShare SetLayerShareRequest, SetHoldout SetHoldoutRequest,
            SetEnvironment SetEnvironmentRequest, ImportFlags ImportFlagsRequest, PromoteFlags PromoteFlagsRequest,
            CreateCampaign CreateCampaignRequest
        );
        let step = AskStep { description: String::new(), request: Some(operation.ok_or_else(unsupported)?) };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(step);
        Ok(())
    }

    #[must_use]
    pub fn take(&self) -> Vec<AskStep> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[must_use]
pub fn unsupported() -> Failure {
    Failure::usage(
        "this command cannot be part of a change request; it needs no approval, so run it by itself",
    )
}
