//! The rules that `apply` enforces on stepped ramps, for any proposer: one step at a time, never early, and
//! never without a required approval.
//!
//! The current step is the highest that the treatment's weight reaches, so setting weights by hand needs no
//! other change. Its time restarts with every change of the weights, and does not count during a hold.

use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{Decision, Experiment, RampStep};

use crate::State;
use crate::apply::{Context, invalid, wrong_state};
use crate::experiments::DEFAULT_NEW_ARM_CAP;
use crate::experiments::allocation::{BUCKETS, runs_of, weights_of};
use crate::state::key;

/// Steps of one ramp.
pub const MAX_STEPS: usize = 32;
/// Longest hold of a step: 366 days.
const MAX_HOLD_SECONDS: i64 = 366 * 24 * 60 * 60;

/// Validates a ramp's steps, and checks that only ramps have steps.
pub fn check(given: &Experiment) -> Result<(), Refusal> {
    let steps = &given.ramp_steps;
    if given.policy() != Policy::Ramp {
        if steps.is_empty() {
            return Ok(());
        }
        return invalid(
            "experiment.ramp_steps",
            steps.len(),
            "only policy RAMP has steps",
        );
    }

    let [_, treatment] = given.arms.as_slice() else {
        return invalid(
            "experiment.arms",
            given.arms.len(),
            "a ramp has two arms: control, and what climbs",
        );
    };

    if steps.is_empty() || steps.len() > MAX_STEPS {
        return invalid(
            "experiment.ramp_steps",
            steps.len(),
            "a ramp has 1 to 32 steps",
        );
    }

    let mut below = 0;
    for (at, step) in steps.iter().enumerate() {
        if step.basis_points <= below || step.basis_points > BUCKETS {
            let message = "steps rise: each is above the one before it and at most 10000";
            return invalid(
                &format!("experiment.ramp_steps[{at}].basis_points"),
                step.basis_points,
                message,
            );
        }

        if !(0..=MAX_HOLD_SECONDS).contains(&step.hold_seconds) {
            let message = "0 to 31622400 (366 days)";
            return invalid(
                &format!("experiment.ramp_steps[{at}].hold_seconds"),
                step.hold_seconds,
                message,
            );
        }

        below = step.basis_points;
    }

    let last = steps.len() - 1;
    if below > BUCKETS.saturating_sub(given.control_floor_basis_points) {
        let message = "leaves control less than its floor; lower the floor, or end below it";
        return invalid(
            &format!("experiment.ramp_steps[{last}].basis_points"),
            below,
            message,
        );
    }

    if given
        .new_arm_cap_basis_points
        .is_some_and(|cap| below > cap)
        && !treatment.established
    {
        let message = "is above new_arm_cap_basis_points; leave that out, or end below it";
        return invalid(
            &format!("experiment.ramp_steps[{last}].basis_points"),
            below,
            message,
        );
    }

    Ok(())
}

/// Starting takes the first step, so the caller must be allowed to approve it.
pub fn check_start(ctx: &Context, definition: &Experiment) -> Result<(), Refusal> {
    match definition.ramp_steps.first() {
        Some(first) if first.approval => {
            ctx.require_human("starting a ramp whose first step takes an approval")
        }
        _ => Ok(()),
    }
}

/// Whether a ramp may give a new arm more than the default cap.
pub fn is_loose(given: &Experiment) -> bool {
    let new = given.arms.get(1).is_some_and(|arm| !arm.established);
    new && given.new_arm_cap_basis_points.is_none()
        && highest(given).is_some_and(|highest| highest > DEFAULT_NEW_ARM_CAP)
}

/// Weights of the first step; `None`: not a ramp.
pub fn first_weights(definition: &Experiment) -> Option<Vec<u32>> {
    let first = steps(definition)?.first()?;
    Some(weights(first))
}

/// The highest step's weight; `None`: not a ramp.
pub fn highest(definition: &Experiment) -> Option<u32> {
    steps(definition)?.last().map(|step| step.basis_points)
}

/// Downgrades a step that needs approval to a proposal.
pub fn at_most(status: Status, approval: bool) -> Status {
    if approval && status == Status::Applied {
        Status::Proposed
    } else {
        status
    }
}

fn steps(definition: &Experiment) -> Option<&[RampStep]> {
    (definition.policy() == Policy::Ramp).then_some(definition.ramp_steps.as_slice())
}

fn weights(step: &RampStep) -> Vec<u32> {
    vec![BUCKETS.saturating_sub(step.basis_points), step.basis_points]
}

fn treatment_weight(record: &ExperimentRecord) -> u32 {
    weights_of(&record.runs, 2).get(1).copied().unwrap_or(0)
}

/// How long the current step lasts at least. `None`: not a ramp.
pub(crate) fn step_ms(record: &ExperimentRecord) -> Option<i64> {
    let weight = treatment_weight(record);
    let current = steps(record.definition.as_ref()?)?
        .iter()
        .rev()
        .find(|step| step.basis_points <= weight);
    Some(current.map_or(0, |step| step.hold_seconds.saturating_mul(1_000)))
}

impl State {
    fn step_end_ms(&self, record: &ExperimentRecord) -> Option<i64> {
        let length_ms = step_ms(record)?;
        Some(self.step_start_ms(record).saturating_add(length_ms))
    }

    /// Whether the current step's time ends in this period, which wakes its owner even without new events.
    pub(crate) fn step_ends_within(
        &self,
        record: &ExperimentRecord,
        after_ms: i64,
        by_ms: i64,
    ) -> bool {
        self.step_end_ms(record)
            .is_some_and(|end_ms| after_ms < end_ms && end_ms <= by_ms)
    }

    /// Checks that a decision goes to exactly the next step, or promotes after the last, and that the hold
    /// time has elapsed. Returns whether a person must approve it.
    pub(crate) fn check_ramp(
        &self,
        record: &ExperimentRecord,
        decision: &Decision,
    ) -> Result<bool, Refusal> {
        let Some(definition) = record.definition.as_ref() else {
            return Ok(false);
        };
        let Some(steps) = steps(definition) else {
            return Ok(false);
        };
        if decision.action() == Action::Trip {
            return Ok(false);
        }

        if self.is_below_current_level() {
            let flag = key(&record.environment, &definition.flag);
            self.check_no_protection_awaited(&flag, decision)?;
        }

        let weight = treatment_weight(record);
        let next = steps.iter().find(|step| step.basis_points > weight);
        let approval = match (decision.action(), next) {
            (Action::Reallocate, Some(next)) => {
                let wanted = weights(next);
                if decision.weights_after != wanted {
                    let message = format!("the ramp's next step is {wanted:?}");
                    let value = format!("{:?}", decision.weights_after);
                    return wrong_state("decision.weights_after", value, message);
                }

                next.approval
            }
            (Action::Reallocate, None) => {
                let message =
                    "the ramp's last step is in force; a person promotes, or sets the allocation";
                return wrong_state("decision.weights_after", weight, message);
            }
            (_, Some(next)) => {
                let message = format!(
                    "the ramp's step of {} basis points comes first",
                    next.basis_points
                );

                return wrong_state("decision.action", weight, message);
            }
            (_, None) => true,
        };

        let until_ms = self.step_end_ms(record).unwrap_or(0);
        let now_ms = self.log_time_ms();
        if now_ms < until_ms {
            let message = format!(
                "the step in force is held until {until_ms} ms of log time, it is {now_ms}"
            );
            return wrong_state("decision", weight, message);
        }

        Ok(approval)
    }

    /// Restarts the hold time after a ramp's weights changed.
    pub(crate) fn ramp_allocated(&mut self, number: u32) {
        let now_ms = self.log_time_ms();
        if self.ramp(number).is_some()
            && let Some(record) = self.experiment_mut(number)
        {
            record.allocated_ms = now_ms;
        }
    }

    /// A new generation starts at the first step, or at the current weight if that is lower.
    pub(crate) fn ramp_begins_again(&mut self, number: u32) {
        let Some((record, definition)) = self.ramp(number) else {
            return;
        };
        let first = first_weights(definition).filter(|first| {
            first
                .get(1)
                .is_some_and(|first| *first < treatment_weight(record))
        });
        if let (Some(first), Some(record)) = (first, self.experiment_mut(number)) {
            record.runs = runs_of(&first);
        }
        self.ramp_allocated(number);
    }

    fn ramp(&self, number: u32) -> Option<(&ExperimentRecord, &Experiment)> {
        let record = self.experiments.get(&number)?;
        let definition = record
            .definition
            .as_ref()
            .filter(|definition| steps(definition).is_some())?;
        Some((record, definition))
    }
}
