//! The gate as the state machine enforces it, whatever a proposer has seen.

use featureops_proto::ErrorCode;
use featureops_proto::internal::decision::only_lowers;
use featureops_proto::log::Refusal;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{Decision, Experiment};

use super::{ActiveHold, Hold, Mover};
use crate::State;
use crate::apply::refuse;
use crate::state::Key;

const fn code_of(hold: Hold) -> ErrorCode {
    match hold {
        Hold::Freeze | Hold::Restore => ErrorCode::Frozen,
        Hold::KillSwitch => ErrorCode::Tripped,
        Hold::Rollback
        | Hold::Reduction
        | Hold::StepBack
        | Hold::Pause
        | Hold::Blindness
        | Hold::LeftPause => ErrorCode::CoolDown,
        Hold::Archived | Hold::Proposal | Hold::Off | Hold::Prerequisite | Hold::Dependent => {
            ErrorCode::StaleDecision
        }
    }
}

/// Refuses an increase that this hold of `flag` blocks.
pub(crate) fn refuse_held<T>(
    active: &ActiveHold,
    flag: &str,
    field: &str,
    value: &str,
) -> Result<T, Refusal> {
    refuse(code_of(active.hold), field, value, active.cause(flag))
}

/// What changes an experiment's split.
#[must_use]
pub fn mover_of_split(definition: &Experiment) -> Mover {
    if definition.policy() == Policy::Ramp {
        Mover::Step
    } else {
        Mover::Allocation
    }
}

impl State {
    /// Refuses an experiment's decision, other than a rollback, that a hold or a person's recent command stops.
    pub(crate) fn check_experiment_may_move(
        &self,
        flag: &Key,
        definition: &Experiment,
        decision: &Decision,
    ) -> Result<(), Refusal> {
        if self.is_below_current_level() {
            return self.check_growth_not_held(flag, decision);
        }

        let record = self.flags.get(flag);
        let safe = record
            .and_then(|record| record.definition.as_ref())
            .map_or("", |served| served.safe_variant());
        let mut inputs = decision.inputs.iter();
        if !inputs.any(|inputs| only_lowers(inputs, decision, safe)) {
            let mover = match decision.action() {
                Action::Promote | Action::Stop => Mover::Ship,
                Action::Reallocate | Action::Trip | Action::Unspecified => {
                    mover_of_split(definition)
                }
            };
            if let Some(active) = self.holds_against(&flag.0, &flag.1, mover).first() {
                return refuse_held(active, &flag.1, "decision", &decision.experiment);
            }
        }

        let until_ms = record.map_or(0, |record| record.cool_down_until_ms);
        if until_ms > self.log_time_ms() {
            let message = format!("growth is held off until {until_ms} ms of log time");
            return refuse(
                ErrorCode::CoolDown,
                "decision",
                &decision.experiment,
                message,
            );
        }

        Ok(())
    }
}
