//! Assigns experiments to owner nodes. Every assignment raises the epoch, which fences off the previous
//! owner's commands.

use featureops_proto::log::{AssignOwners, ExperimentRecord, OwnerRecord, Refusal};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::principal;

use super::{Context, Outcome, limit_reached, not_permitted};
use crate::State;
use crate::effect::Effect;
use crate::members::placement::MAX_ASSIGNMENTS;
use crate::replay::levels;

impl State {
    /// Whether an owner watches the experiment. One that is paused still serves its variants, so its guardrails must act.
    pub(crate) fn needs_owner(&self, record: &ExperimentRecord) -> bool {
        match record.state() {
            Phase::Running => true,
            Phase::Paused => self.feature_level() >= levels::LASTING_GUARDS,
            Phase::Draft | Phase::Tripped | Phase::Stopped | Phase::Unspecified => false,
        }
    }

    pub(super) fn assign_owners(
        &mut self,
        ctx: &Context,
        c: &AssignOwners,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        if ctx.principal.kind() == principal::Kind::Agent {
            let message = "an agent does not place owners; act as human:<id>";
            return not_permitted("principal", ctx.caller(), message);
        }

        if c.assignments.len() > MAX_ASSIGNMENTS {
            let count = c.assignments.len();
            return limit_reached(
                "assignments",
                count,
                format!("at most {MAX_ASSIGNMENTS} a command"),
            );
        }

        let mut assigned = 0u32;
        for assignment in &c.assignments {
            let placed = self.assign_owner(
                assignment.experiment,
                assignment.node,
                assignment.from_epoch,
                effects,
            );

            assigned += u32::from(placed);
        }

        Ok(Outcome {
            detail: format!("{assigned} experiments"),
            ..Outcome::default()
        })
    }

    /// Returns whether the owner was assigned. It is not if the experiment is not running, or the assignment
    /// was based on an old epoch.
    pub(super) fn assign_owner(
        &mut self,
        number: u32,
        node: u64,
        from_epoch: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(record) = self.experiment_mut(number) else {
            return false;
        };
        if record.end_ms != 0 || record.generations.is_empty() {
            return false;
        }
        let held = record.owner.as_ref().map_or(0, |owner| owner.epoch);
        if from_epoch.is_some_and(|from| from != held) {
            return false;
        }
        let epoch = held + 1;
        record.owner = Some(OwnerRecord {
            node,
            epoch,
            last_sequence: 0,
            last_reply: None,
        });

        effects.push(Effect::OwnerAssigned {
            number,
            node,
            epoch,
        });

        self.mark_dirty(number);
        true
    }
}
