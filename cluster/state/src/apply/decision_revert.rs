//! A person reverts a decision, which undoes that decision and no other.
//!
//! What rests on it stays, and `consequences/reverts.rs` names it.

use featureops_proto::ErrorCode;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Decision, Experiment, Flag, LearnerRecord};

use super::{Context, flag_changed, refuse, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::{BUCKETS, move_exactly, weights_of};
use crate::experiments::exclusions;
use crate::flags::Change;
use crate::replay::levels;
use crate::state::Key;

fn stale<T>(decision: &Decision, message: impl Into<String>) -> Result<T, Refusal> {
    refuse(
        ErrorCode::StaleDecision,
        "decision",
        &decision.name,
        message.into(),
    )
}

/// The allocation version on which a decision was made.
fn decided_on(decision: &Decision) -> u32 {
    let inputs = decision.inputs.as_ref();
    inputs.map_or(0, |inputs| inputs.allocation_version)
}

/// Scales the chosen treatments down until they have at most `most` together. Control gets what they lose.
fn limit(weights: &mut [u32], most: u32, is_chosen: impl Fn(usize) -> bool) {
    let Some((control, treatments)) = weights.split_first_mut() else {
        return;
    };
    let chosen: Vec<&mut u32> = (1..)
        .zip(treatments)
        .filter(|(arm, _)| is_chosen(*arm))
        .map(|(_, weight)| weight)
        .collect();
    let sum: u32 = chosen.iter().map(|weight| **weight).sum();
    if sum <= most {
        return;
    }

    for weight in chosen {
        let scaled = *weight * most / sum;
        *control += *weight - scaled;
        *weight = scaled;
    }
}

/// The present weights, in which these arms have their share from before the decision again, as far as floor and cap allow.
///
/// A flag's guardrail gave that share to control and held the policy, so control returns it if it can. Otherwise the
/// policy has divided it since, and all others shrink in proportion.
fn weights_with_arms_back(
    definition: &Experiment,
    present: Vec<u32>,
    decision: &Decision,
    arms: &[u32],
    cap: u32,
) -> Vec<u32> {
    let earlier = |arm: u32| {
        if !arms.contains(&arm) {
            return None;
        }
        decision.weights_before.get(arm as usize).copied()
    };
    let returning: u32 = arms.iter().filter_map(|arm| earlier(*arm)).sum();
    let is_with_control =
        decision.guard.is_some() && present.first().is_some_and(|control| *control > returning);
    let kept = if is_with_control {
        BUCKETS
    } else {
        BUCKETS.saturating_sub(returning)
    };

    let mut weights: Vec<u32> = (0..)
        .zip(present)
        .map(|(arm, weight)| earlier(arm).unwrap_or(weight * kept / BUCKETS))
        .collect();
    if let Some((control, treatments)) = weights.split_first_mut() {
        *control = BUCKETS.saturating_sub(treatments.iter().sum());
    }

    let is_new = |arm: usize| definition.arms.get(arm).is_some_and(|arm| !arm.established);
    limit(&mut weights, cap, is_new);
    let above_floor = BUCKETS.saturating_sub(definition.control_floor_basis_points);
    limit(&mut weights, above_floor, |_| true);
    weights
}

/// The present definition without what a ship changed between `before` and `after`. Later edits stay.
/// If one of them has replaced the ship, the error names the part of the flag.
fn without_ship(present: &Flag, before: &Flag, after: &Flag) -> Result<Flag, &'static str> {
    let mut undone = present.clone();
    if before.default_variant != after.default_variant {
        if present.default_variant != after.default_variant {
            return Err("default variant");
        }
        undone.default_variant.clone_from(&before.default_variant);
    }
    if before.targeting != after.targeting {
        if present.targeting != after.targeting {
            return Err("targeting");
        }
        undone.targeting.clone_from(&before.targeting);
    }

    for shipped in after
        .rules
        .iter()
        .filter(|rule| !before.rules.contains(rule))
    {
        let earlier = before.rules.iter().find(|rule| rule.id == shipped.id);
        let place = undone
            .rules
            .iter()
            .position(|rule| rule.id == shipped.id && rule.serve == shipped.serve);

        match (earlier, place) {
            // The ship named the old default in this ramp.
            (Some(earlier), Some(place)) => {
                if let Some(rule) = undone.rules.get_mut(place) {
                    rule.serve.clone_from(&earlier.serve);
                }
            }
            (Some(_), None) => {}
            (None, Some(place)) => drop(undone.rules.remove(place)),
            (None, None) => return Err("rule for everyone"),
        }
    }
    Ok(undone)
}

impl State {
    pub(super) fn revert(
        &mut self,
        ctx: &Context,
        flag: &Key,
        experiment: u32,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        match decision.action() {
            Action::Reallocate if self.only_excludes(experiment, decision) => {
                self.revert_allocation(ctx, flag, experiment, decision, effects)
            }
            Action::Reallocate if decision.guard.is_some() => {
                self.revert_guard_decision(ctx, flag, decision, effects)
            }
            Action::Reallocate => self.revert_allocation(ctx, flag, experiment, decision, effects),
            Action::Trip => {
                let trip = self.flags.get(flag).and_then(|record| record.trip.as_ref());
                if trip.is_some_and(|trip| trip.decision != decision.name) {
                    return stale(
                        decision,
                        "the flag was tripped again since, by something else; resume that",
                    );
                }

                let undone = self
                    .active_rollout(flag)
                    .and_then(|(rollout, _)| rollout.undone.as_ref());
                let reverts_undo = trip.is_none() && self.feature_level() >= levels::SINGLE_REVERTS;
                if reverts_undo && undone.is_some_and(|undone| undone.decision != decision.name) {
                    return stale(
                        decision,
                        "the rollout was undone again since, by another decision; revert that",
                    );
                }
                self.resume(ctx, flag, &decision.name, effects)
            }
            Action::Promote => self.revert_ship(ctx, flag, experiment, decision, effects),
            Action::Stop => {
                let message = "a stopped experiment cannot run again; start a new one, or set the flag's default by hand";
                wrong_state("decision", &decision.name, message)
            }
            Action::Unspecified => Ok(()),
        }
    }

    /// Whether the decision keeps a variant out of the experiment, and has changed no rule of the flag.
    fn only_excludes(&self, experiment: u32, decision: &Decision) -> bool {
        let record = self.experiments.get(&experiment);
        let mut exclusions = record.iter().flat_map(|record| &record.exclusions);
        let mut guard = decision.guard.iter();
        exclusions.any(|exclusion| exclusion.decision == decision.name)
            && guard.all(|guard| guard.rules_before.is_empty())
    }

    fn revert_ship(
        &mut self,
        ctx: &Context,
        flag: &Key,
        experiment: u32,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        if self.revert_campaign_promotion(ctx, flag, decision, effects)
            || !self.flags.contains_key(flag)
        {
            return Ok(());
        }
        if self.feature_level() >= levels::SINGLE_REVERTS {
            let undone = self.definition_without_ship(flag, decision)?;
            self.define(flag, Some(undone));
            self.remove_audience_rule(experiment, flag, None);
        } else {
            self.restore_unedited_flag(flag, decision)?;
        }

        let record = self.experiment_mut(experiment);
        if let Some(definition) = record.and_then(|record| record.definition.as_mut()) {
            definition.shipped_variant.clear();
        }
        self.change_flag(ctx, flag, Change::Set, &decision.name);
        effects.push(flag_changed(flag));
        Ok(())
    }

    /// The flag's definitions just before and after a ship, while its history has both.
    pub(crate) fn definitions_around(&self, flag: &Key, ship: &Decision) -> Option<(Flag, Flag)> {
        let history = self.history(flag);
        let mut definitions = history
            .newest_first()
            .skip_while(|version| version.flag_version > ship.flag_version_after)
            .filter_map(|version| version.definition);
        let after = definitions.next()?;
        Some((definitions.next()?, after))
    }

    fn definition_without_ship(&self, flag: &Key, ship: &Decision) -> Result<Flag, Refusal> {
        let live = self.flags.get(flag).filter(|record| !record.archived);
        let Some((record, present)) =
            live.and_then(|record| Some((record, record.definition.as_ref()?)))
        else {
            return stale(ship, "the flag is archived");
        };

        let mut later = self
            .decisions
            .of_flag(flag)
            .take_while(|(_, other)| other.name != ship.name);
        if let Some((number, _)) = later.find(|(_, other)| {
            other.action() == Action::Promote && other.status() == Status::Applied
        }) {
            return stale(
                ship,
                format!("decision {number} has shipped another winner since; revert that first"),
            );
        }

        // Without the history, only a ship that changed the default can be undone.
        let with_default = |default_variant| Flag {
            default_variant,
            ..present.clone()
        };
        let (before, after) = self.definitions_around(flag, ship).unwrap_or_else(|| {
            let earlier = ship
                .inverse
                .as_ref()
                .and_then(|inverse| inverse.default_variant.clone());
            (
                with_default(earlier),
                with_default(Some(ship.variant.clone())),
            )
        });

        let mut undone = match without_ship(present, &before, &after) {
            Ok(undone) => undone,
            Err(part) => {
                return stale(
                    ship,
                    format!(
                        "the flag's {part} was changed since, which replaced this ship; edit the flag by hand"
                    ),
                );
            }
        };
        if let Some(gone) = undone
            .default_variant
            .as_ref()
            .filter(|variant| !undone.variants.contains_key(*variant))
        {
            return stale(
                ship,
                format!(
                    "the earlier default '{gone}' is no longer a variant of the flag; set its default by hand"
                ),
            );
        }

        // The users outside a later experiment's audience get the default through a rule.
        let outside = self.audience_rule_id(record, record.experiment);
        let shipped = Some(Serve::Variant(ship.variant.clone()));
        let default = undone.default_variant.clone().map(Serve::Variant);
        for rule in &mut undone.rules {
            if outside.as_ref() == Some(&rule.id) && rule.serve == shipped && default.is_some() {
                rule.serve.clone_from(&default);
            }
        }
        Ok(undone)
    }

    /// The revert of a ship below feature level 10, which any later edit prevents.
    fn restore_unedited_flag(&mut self, flag: &Key, ship: &Decision) -> Result<(), Refusal> {
        let default = ship
            .inverse
            .as_ref()
            .and_then(|inverse| inverse.default_variant.clone());
        let is_unedited = self.flags.get(flag).is_some_and(|record| {
            let has_variant = |variant: &String| {
                let definition = record.definition.as_ref();
                definition.is_some_and(|definition| definition.variants.contains_key(variant))
            };
            record.definition_version == ship.flag_version_after
                && default.as_ref().is_none_or(has_variant)
        });
        if !is_unedited {
            return stale(
                ship,
                "the flag was changed since; set its default variant by hand",
            );
        }

        // A flag with prerequisites got a rule in place of a new default.
        let may_have_rule = self.feature_level() >= crate::access::changes::INTENT_LEVEL;
        let earlier = self
            .history(flag)
            .newest_first()
            .filter_map(|version| version.definition)
            .nth(1);
        if let Some(definition) = self
            .flag_mut(flag)
            .and_then(|record| record.definition.as_mut())
        {
            // So did one whose ramp needs it to stay without a default.
            let kept_default =
                !definition.prerequisites.is_empty() || definition.default_variant.is_none();
            if may_have_rule
                && kept_default
                && let Some(earlier) = earlier
            {
                definition.rules = earlier.rules;
                definition.targeting = earlier.targeting;
            }
            definition.default_variant = default;
        }
        Ok(())
    }

    /// The numbers of the policy's decisions that moved traffic after this one, in the same phase. Newest first.
    pub(crate) fn later_moves(&self, flag: &Key, decision: &Decision) -> Vec<u64> {
        let is_later = |other: &Decision| {
            other.action() == Action::Reallocate
                && other.status() == Status::Applied
                && other.generation == decision.generation
                && other.experiment == decision.experiment
                && decided_on(other) > decided_on(decision)
        };
        self.decisions
            .of_flag(flag)
            .filter(|(_, other)| is_later(other))
            .map(|(number, _)| number)
            .collect()
    }

    /// Serves the map from before the decision, except to variants that something else has excluded.
    /// If later moves follow a removal, they stay, and only the removed variant returns.
    fn revert_allocation(
        &mut self,
        ctx: &Context,
        flag: &Key,
        experiment: u32,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Some(record) = self.experiments.get(&experiment) else {
            return Ok(());
        };
        let mut wanted = ExperimentRecord::clone(record);
        let returning = exclusions::lift(&mut wanted, &decision.name);
        let is_removal_in_force = wanted.exclusions != record.exclusions;

        let is_of_phase = decision.generation as usize == record.generations.len();
        if record.end_ms != 0 || !(is_of_phase || is_removal_in_force) {
            return stale(
                decision,
                "its generation is closed: what it changed is no longer served",
            );
        }
        let is_overruled = decided_on(decision) < record.human_allocation_version;
        if is_overruled && !is_removal_in_force {
            return stale(
                decision,
                "a person set the allocation since; set it by hand",
            );
        }

        let inverse = decision.inverse.clone().unwrap_or_default();
        let later = self.later_moves(flag, decision);
        let is_newest = is_of_phase && !is_overruled && later.is_empty();
        let restores_all = !is_removal_in_force || (is_newest && decision.guard.is_none());
        let runs = if restores_all {
            exclusions::runs_without_excluded(&wanted, inverse.runs)
        } else {
            let definition = record.definition.clone().unwrap_or_default();
            let present = weights_of(&record.runs, definition.arms.len());
            let cap = self.new_arm_cap(record);
            let weights = weights_with_arms_back(&definition, present, decision, &returning, cap);
            move_exactly(&record.runs, &weights)
        };
        self.check_bounds(&wanted, &runs)?;

        if self.feature_level() < levels::SINGLE_REVERTS {
            let note = format!("with {}", decision.name);
            for number in later {
                self.resolve(ctx, number, Status::Reverted, &note, effects);
            }
        }
        if let Some(record) = self.experiment_mut(experiment) {
            record.exclusions = wanted.exclusions;
        }
        self.reallocate_everyone(ctx, experiment, runs)?;

        if restores_all {
            self.revert_policy_state(experiment, decision);
            self.align_policy_state(experiment);
        }
        if let Some(record) = self.experiment_mut(experiment) {
            record.human_allocation_version = record.allocation_version;
            record.version += 1;

            // The learner's version rises even when an earlier record is restored.
            let version = record.learner.map_or(0, |learner| learner.version) + 1;
            if restores_all {
                record.learner = inverse
                    .learner
                    .map(|learner| LearnerRecord { version, ..learner });
            }
        }

        self.change_flag(
            ctx,
            flag,
            Change::Other(ChangeKind::RevertDecision.as_str()),
            &decision.name,
        );
        effects.push(Effect::ExperimentChanged { number: experiment });
        effects.push(flag_changed(flag));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{Arm, GuardDecision};

    use super::*;

    fn four_arms(floor: u32) -> Experiment {
        Experiment {
            arms: vec![Arm::default(); 4],
            control_floor_basis_points: floor,
            ..Experiment::default()
        }
    }

    fn removal(weights_before: [u32; 4], guard: Option<GuardDecision>) -> Decision {
        Decision {
            weights_before: weights_before.into(),
            guard,
            ..Decision::default()
        }
    }

    #[test]
    fn reverting_two_removals_of_a_guardrail_in_either_order_restores_the_split() {
        let of_third = removal([2_500; 4], Some(GuardDecision::default()));
        let of_fourth = removal([5_000, 2_500, 0, 2_500], Some(GuardDecision::default()));
        for order in [
            [(&of_third, 2), (&of_fourth, 3)],
            [(&of_fourth, 3), (&of_third, 2)],
        ] {
            let mut weights = vec![7_500, 2_500, 0, 0];
            for (decision, arm) in order {
                weights = weights_with_arms_back(&four_arms(0), weights, decision, &[arm], BUCKETS);
            }
            assert_eq!(weights, [2_500; 4]);
        }
    }

    #[test]
    fn a_variant_returns_within_the_cap_and_the_floor() {
        let decision = removal([4_000, 2_000, 2_000, 2_000], None);
        for (floor, cap, expected) in [
            (0, BUCKETS, [2_000, 3_000, 2_000, 3_000]),
            (0, 4_000, [6_000, 1_500, 1_000, 1_500]),
            (4_000, BUCKETS, [4_000, 2_250, 1_500, 2_250]),
        ] {
            let present = vec![2_500, 3_750, 0, 3_750];
            let weights = weights_with_arms_back(&four_arms(floor), present, &decision, &[2], cap);
            assert_eq!(weights, expected);
        }
    }
}
