//! Changes to a running experiment's allocation, and the bounds that they must keep.

use featureops_proto::ErrorCode;
use featureops_proto::internal::audit::detail;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, Refusal, SetAllocation};
use featureops_proto::v1::experiment::{Policy, State as Phase};

use super::{Context, Outcome, flag_changed, invalid, not_found, refuse, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::{BUCKETS, move_buckets};
use crate::experiments::optimizer::Cause;
use crate::experiments::{exclusions, new_share};
use crate::flags::Change;

impl State {
    pub(super) fn set_allocation(
        &mut self,
        ctx: &Context,
        c: &SetAllocation,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("setting an allocation by hand")?;
        let number = self.named_experiment(&c.name)?;

        // A harmful variant can be taken out before the flag is resumed.
        let may_be_tripped = self.feature_level() >= crate::experiments::optimizer::AUTOPILOT_LEVEL
            && !c.new_users_only;
        let phases = [Phase::Running, Phase::Paused]
            .into_iter()
            .chain(may_be_tripped.then_some(Phase::Tripped));
        let flag = self.in_phase(number, &c.name, &c.etag, &phases.collect::<Vec<_>>())?;
        let Some(record) = self.experiments.get(&number) else {
            return not_found("name", &c.name, "no such experiment");
        };
        let mut wanted = ExperimentRecord::clone(record);
        if self.stores_exclusions() {
            exclusions::follow_weights(&mut wanted, &c.weights_basis_points, c.new_users_only);
        }
        let runs = self.bounded_move(&wanted, &c.weights_basis_points)?;
        if c.new_users_only {
            check_can_be_sticky(record)?;
            if self.stores_exclusions() {
                check_returns_no_removed(record, &c.weights_basis_points)?;
            }
        }

        if let Some(record) = self.experiment_mut(number) {
            record.exclusions = wanted.exclusions;
        }
        if c.new_users_only {
            self.reallocate(number, runs, Cause::Policy);
            self.align_policy_state(number);
            if let Some(optimizer) = self.optimizer_mut(number) {
                optimizer.sticky = true;
            }
        } else {
            self.reallocate_everyone(ctx, number, runs)?;
        }

        self.change_flag(
            ctx,
            &flag,
            Change::Other(ChangeKind::SetAllocation.as_str()),
            "",
        );
        self.overrule(ctx, &flag, effects);
        if let Some(record) = self.experiment_mut(number) {
            record.version += 1;
            record.human_allocation_version = record.allocation_version;
        }

        effects.push(flag_changed(&flag));
        let mut outcome = self.experiment_done(number, effects);
        outcome.detail = detail::allocation(&c.weights_basis_points, c.new_users_only);
        Ok(outcome)
    }

    /// The map after moving to the weights, if sum, exclusions, floor, cap and budget hold for what is reached.
    pub(super) fn bounded_move(
        &self,
        record: &ExperimentRecord,
        weights: &[u32],
    ) -> Result<Vec<featureops_proto::v1::Run>, Refusal> {
        let definition = record.definition.clone().unwrap_or_default();
        let field = "weights_basis_points";
        let shown = format!("{weights:?}");
        if weights.len() != definition.arms.len() {
            return invalid(
                field,
                shown,
                format!("one weight an arm: {}", definition.arms.len()),
            );
        }

        let sum: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
        if sum != u64::from(BUCKETS) {
            return invalid(field, shown, format!("they sum to {sum}, not 10000"));
        }
        exclusions::check_weights(record, weights)?;

        // A map with many runs may only approach its weights, but an excluded variant must lose every bucket.
        let runs = exclusions::runs_without_excluded(record, move_buckets(&record.runs, weights));
        self.check_bounds(record, &runs)?;
        Ok(runs)
    }

    /// Exclusions, floor, cap and budget hold for a map.
    pub(super) fn check_bounds(
        &self,
        record: &ExperimentRecord,
        runs: &[featureops_proto::v1::Run],
    ) -> Result<(), Refusal> {
        super::enrollment::check_enrolling(record)?;
        let field = "weights_basis_points";
        let definition = record.definition.clone().unwrap_or_default();
        let reached = crate::experiments::allocation::weights_of(runs, definition.arms.len());
        exclusions::check_weights(record, &reached)?;

        let control = reached.first().copied().unwrap_or(0);
        let floor = definition.control_floor_basis_points;
        if control < floor {
            let message = format!("control would have {control}, its floor is {floor}");
            return refuse(
                ErrorCode::BelowFloor,
                field,
                format!("{reached:?}"),
                message,
            );
        }

        let new = new_share(&definition, &reached);
        let cap = self.new_arm_cap(record);
        if new > cap {
            let message =
                format!("arms that are not established would have {new}, the cap is {cap}");
            return refuse(ErrorCode::OverCap, field, format!("{reached:?}"), message);
        }

        Ok(())
    }

    /// Serves another map inside the generation.
    pub(super) fn reallocate(
        &mut self,
        number: u32,
        runs: Vec<featureops_proto::v1::Run>,
        cause: Cause<'_>,
    ) {
        self.close_shares(number);
        if let Some(record) = self.experiment_mut(number) {
            record.runs = runs;
            record.allocation_version += 1;
        }
        self.ramp_allocated(number);
        self.allocation_changed(number, cause);
        self.mark_dirty(number);
    }
}

fn check_can_be_sticky(record: &ExperimentRecord) -> Result<(), Refusal> {
    let problem = match &record.definition {
        Some(definition) if definition.policy() == Policy::Ramp => {
            "a ramp moves enrolled users at every step"
        }
        Some(definition) if definition.no_sticky => "the experiment was created with no_sticky",
        _ if record.optimizer.is_none() => "the experiment started below feature level 4",
        _ => return Ok(()),
    };
    let message = format!("{problem}, so its weights apply to everyone; leave this option out");
    wrong_state("new_users_only", true, message)
}

/// Refuses to continue a phase with a variant whose users have had control in the meantime. They would count for the variant.
fn check_returns_no_removed(record: &ExperimentRecord, weights: &[u32]) -> Result<(), Refusal> {
    let generation = record.generations.len() as u32;
    let arms = record
        .definition
        .iter()
        .flat_map(|definition| &definition.arms);
    let mut returning = arms.zip(weights).filter(|(_, weight)| **weight > 0);
    let was_removed = |variant: &str| {
        record.exclusions.iter().any(|exclusion| {
            let is_of_phase = exclusion.generation == generation || exclusion.generation == 0;
            exclusion.variant == variant && !exclusion.new_users_only && is_of_phase
        })
    };

    let Some((arm, _)) = returning.find(|(arm, _)| was_removed(&arm.variant)) else {
        return Ok(());
    };
    let message = format!(
        "the users of '{}' lost it when it was excluded, so it can only return in a new phase; leave this option out",
        arm.variant
    );
    wrong_state("new_users_only", true, message)
}
