//! The variants that a person or a guardrail has taken out of an experiment.
//!
//! They are stored apart from the policy's state, which new phases, refits and reverts replace. A policy is told of them, but
//! is not trusted: every map passes `check_bounds`, and every model passes [`without_excluded`] before it is served.
//!
//! An exclusion ends in three ways, each of which names the variant: a person gives it traffic, ships it, or reverts the
//! decision that removed it.

use featureops_proto::internal::decision::newly_removed_arms;
use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::exclusion::Cause;
use featureops_proto::v1::{
    Arm, ContextModel, ContextRule, Decision, DecisionInputs, Exclusion, GuardAction, Run,
};
use featureops_proto::{Collection, id_of};

use crate::State;
use crate::access::changes::part;
use crate::apply::wrong_state;
use crate::experiments::allocation::{BUCKETS, move_exactly, weights_of};
use crate::experiments::policies::is_balanced;
use crate::replay::levels;

/// LinUCB's baseline for an excluded variant. No reward is this low, so another variant always has the higher bound.
const NEVER_BEST: f32 = -1e30;

fn all_arms(record: &ExperimentRecord) -> &[Arm] {
    let definition = record.definition.as_ref();
    definition.map_or(&[], |definition| &definition.arms)
}

/// The arms that have such an exclusion, in rising order.
fn arms_where(record: &ExperimentRecord, is_wanted: impl Fn(&Exclusion) -> bool) -> Vec<u32> {
    let is_excluded = |arm: &Arm| {
        let mut exclusions = record.exclusions.iter();
        exclusions.any(|exclusion| exclusion.variant == arm.variant && is_wanted(exclusion))
    };
    (0..)
        .zip(all_arms(record))
        .filter(|(_, arm)| is_excluded(arm))
        .map(|(number, _)| number)
        .collect()
}

/// The arms that get no new users.
pub(crate) fn arms(record: &ExperimentRecord) -> Vec<u32> {
    arms_where(record, |_| true)
}

/// The arms whose enrolled users get control's variant. An arm that was excluded before the phase began has none.
pub(crate) fn removed_arms(record: &ExperimentRecord) -> Vec<u32> {
    let generation = record.generations.len() as u32;
    let mut removed = arms_where(record, |exclusion| {
        !exclusion.new_users_only && exclusion.generation == generation
    });

    // Below feature level 10, only the autopilot's state has them.
    let optimizer = record.optimizer.as_ref();
    let state = optimizer.and_then(|optimizer| optimizer.policy_state.as_ref());
    removed.extend(state.iter().flat_map(|state| &state.removed_arms));
    removed.sort_unstable();
    removed.dedup();
    removed
}

/// The arms that a decision takes out because of harm.
pub(crate) fn removed_by(record: &ExperimentRecord, decision: &Decision) -> Vec<u32> {
    if let Some(guard) = &decision.guard {
        let is_removal = guard.action() == GuardAction::RemoveArm;
        let named = |arm: &Arm| is_removal && arm.variant == decision.variant;
        let arm = all_arms(record).iter().position(named);
        return Vec::from_iter(arm.map(|arm| arm as u32));
    }

    let none = DecisionInputs::default();
    newly_removed_arms(decision.inputs.as_ref().unwrap_or(&none), decision)
}

/// Refuses weights that give an excluded variant traffic.
pub(crate) fn check_weights(record: &ExperimentRecord, weights: &[u32]) -> Result<(), Refusal> {
    let mut served = all_arms(record)
        .iter()
        .zip(weights)
        .filter(|(_, weight)| **weight > 0);
    served.try_for_each(|(arm, _)| check_variant(record, &arm.variant))
}

/// Refuses a variant that is excluded.
pub(crate) fn check_variant(record: &ExperimentRecord, variant: &str) -> Result<(), Refusal> {
    if record
        .exclusions
        .iter()
        .all(|exclusion| exclusion.variant != variant)
    {
        return Ok(());
    }
    let message = "is excluded from the experiment; only a person can give it traffic again";
    wrong_state("variant", variant, message)
}

/// The map in which control has the buckets of the excluded arms.
pub(crate) fn runs_without_excluded(record: &ExperimentRecord, runs: Vec<Run>) -> Vec<Run> {
    let mut weights = weights_of(&runs, all_arms(record).len());
    let freed: u32 = arms(record)
        .into_iter()
        .filter_map(|arm| weights.get_mut(arm as usize).map(std::mem::take))
        .sum();

    match weights.first_mut() {
        Some(control) if freed > 0 => *control += freed,
        _ => return runs,
    }
    move_exactly(&runs, &weights)
}

/// The model, changed so that it never picks an excluded variant. The other variants keep their proportions.
pub(crate) fn without_excluded(record: &ExperimentRecord, mut model: ContextModel) -> ContextModel {
    // The last arm is the model's own.
    let variants = all_arms(record).len().saturating_sub(1);
    let mut excluded = arms(record);
    excluded.retain(|arm| (*arm as usize) < variants);
    if excluded.is_empty() {
        return model;
    }

    if model.rules.is_empty() {
        model.rules.push(ContextRule {
            weights_basis_points: vec![1; variants],
            ..ContextRule::default()
        });
    }
    for rule in &mut model.rules {
        redistribute(&mut rule.weights_basis_points, &excluded);
    }

    for arm in excluded {
        let regression = model.regressions.get_mut(arm as usize);
        if let Some(baseline) =
            regression.and_then(|regression| regression.coefficients.first_mut())
        {
            *baseline = NEVER_BEST;
        }
    }
    model
}

/// Scales the other weights to 10,000. Control gets what rounding leaves over, which is everything if they are all 0.
fn redistribute(weights: &mut [u32], excluded: &[u32]) {
    for arm in excluded {
        if let Some(weight) = weights.get_mut(*arm as usize) {
            *weight = 0;
        }
    }

    let sum: u64 = weights.iter().copied().map(u64::from).sum();
    for weight in weights.iter_mut() {
        *weight = (u64::from(*weight) * u64::from(BUCKETS) / sum.max(1)) as u32;
    }
    let missing = BUCKETS - weights.iter().sum::<u32>();
    if let Some(control) = weights.first_mut() {
        *control += missing;
    }
}

/// Stores an exclusion. One that the variant already has for the same cause is never narrowed.
fn add(record: &mut ExperimentRecord, new: Exclusion) {
    let is_same = |old: &&mut Exclusion| old.variant == new.variant && old.cause == new.cause;
    match record.exclusions.iter_mut().find(is_same) {
        Some(old) if old.new_users_only && old.generation == new.generation => {
            old.new_users_only = new.new_users_only;
        }
        Some(old) => old.new_users_only &= new.new_users_only,
        None => record.exclusions.push(new),
    }
}

/// The number of arms that can be excluded, with control. A search has not chosen the values of its later arms yet.
fn arms_with_a_value(record: &ExperimentRecord) -> usize {
    let settings = record
        .definition
        .as_ref()
        .and_then(|definition| definition.bandit.as_ref());
    let optimizer = record.optimizer.as_ref();
    match optimizer.and_then(|optimizer| optimizer.policy_state.as_ref()) {
        Some(state) if settings.is_some_and(|settings| settings.is_search()) => {
            state.trials.len() + 1
        }
        _ => all_arms(record).len(),
    }
}

/// Notes a person's weights: a variant with traffic is back, and one without is excluded. Control keeps its floor.
pub(crate) fn follow_weights(record: &mut ExperimentRecord, weights: &[u32], new_users_only: bool) {
    let generation = record.generations.len() as u32;
    let arms = all_arms(record).to_vec();
    let named = arms
        .into_iter()
        .zip(weights)
        .take(arms_with_a_value(record));

    for (arm, weight) in named.skip(1) {
        if *weight > 0 {
            record
                .exclusions
                .retain(|exclusion| exclusion.variant != arm.variant);
            continue;
        }
        let exclusion = Exclusion {
            variant: arm.variant,
            cause: Cause::Person.into(),
            new_users_only,
            decision: String::new(),
            generation,
        };
        add(record, exclusion);
    }
}

/// Ends the exclusions that a decision made. Returns the arms that are then no longer excluded.
pub(crate) fn lift(record: &mut ExperimentRecord, decision: &str) -> Vec<u32> {
    let mut lifted = arms(record);
    record
        .exclusions
        .retain(|exclusion| exclusion.decision != decision);
    let remaining = arms(record);
    lifted.retain(|arm| !remaining.contains(arm));
    lifted
}

fn add_removals(record: &mut ExperimentRecord, arms: &[u32], decision: &str, generation: u32) {
    for arm in arms {
        let Some(arm) = all_arms(record).get(*arm as usize) else {
            continue;
        };
        let exclusion = Exclusion {
            variant: arm.variant.clone(),
            cause: Cause::Guardrail.into(),
            new_users_only: false,
            decision: decision.to_owned(),
            generation,
        };
        add(record, exclusion);
    }
}

impl State {
    pub(crate) fn stores_exclusions(&self) -> bool {
        self.feature_level() >= levels::EXCLUSIONS
    }

    /// The pins of a change request that gives variants of an experiment traffic, or ships one. With them, a request
    /// that was reviewed before a variant was excluded cannot bring it back.
    #[must_use]
    pub fn exclusion_pins(&self, operation: &Operation) -> Vec<(String, String)> {
        let (name, weights, shipped) = match operation {
            Operation::SetAllocation(set) => (&set.name, set.weights_basis_points.as_slice(), None),
            Operation::StopExperiment(stop) => (&stop.name, &[][..], stop.serve.as_ref()),
            _ => return Vec::new(),
        };
        let environment = part(name, 1);
        let id = part(name, 3);
        if !self.stores_exclusions() {
            return Vec::new();
        }
        let Some(record) = self.experiment_record(environment, id) else {
            return Vec::new();
        };

        let is_served = |(number, arm): &(usize, &Arm)| {
            shipped == Some(&arm.variant) || weights.get(*number).is_some_and(|weight| *weight > 0)
        };
        let pin = |(number, _): (usize, &Arm)| {
            let name = format!("environments/{environment}/exclusions/{id}/{number}");
            let pin = self.pin(&name);
            (name, pin)
        };
        let arms = all_arms(record).iter().enumerate();
        arms.filter(is_served).map(pin).collect()
    }

    /// What excludes the arm that a name from [`Self::exclusion_pins`] stands for.
    pub(crate) fn exclusion_pin(&self, name: &str) -> Option<String> {
        let record = self.experiment_record(part(name, 1), part(name, 3))?;
        let arm = all_arms(record).get(part(name, 4).parse::<usize>().ok()?)?;
        let exclusions = record.exclusions.iter();
        let causes: Vec<String> = exclusions
            .filter(|exclusion| exclusion.variant == arm.variant)
            .map(|exclusion| format!("{}:{}", exclusion.cause, exclusion.decision))
            .collect();
        Some(causes.join(" "))
    }

    /// Excludes the variants that a stored decision removes. Call it before the decision's map is served.
    pub(crate) fn exclude_removed(&mut self, number: u32, decision: u64) {
        let Some((record, (_, decision))) = self
            .experiments
            .get(&number)
            .zip(self.decisions.get(decision))
        else {
            return;
        };
        let removed = removed_by(record, decision);
        if removed.is_empty() || !self.stores_exclusions() {
            return;
        }

        let name = decision.name.clone();
        let generation = record.generations.len() as u32;
        if let Some(record) = self.experiment_mut(number) {
            add_removals(record, &removed, &name, generation);
        }
    }

    /// Makes the autopilot's state agree with the exclusions, after something else than its own decision has changed either.
    pub(crate) fn align_policy_state(&mut self, number: u32) {
        let stores_exclusions = self.stores_exclusions();
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        if !stores_exclusions || !record.definition.as_ref().is_some_and(is_balanced) {
            return;
        }

        let removed = arms_where(record, |exclusion| exclusion.cause() == Cause::Guardrail);
        let excluded = arms(record);
        let weights = weights_of(&record.runs, all_arms(record).len());
        let optimizer = record.optimizer.as_mut();
        let Some(state) = optimizer.and_then(|optimizer| optimizer.policy_state.as_mut()) else {
            return;
        };

        state
            .dropped_arms
            .retain(|arm| !excluded.contains(arm) && weights.get(*arm as usize) == Some(&0));
        state.dropped_arms.extend(&removed);
        state.removed_arms = removed;
    }

    /// At the raise to the level that stores exclusions, takes over the variants that guardrails have removed before.
    pub(crate) fn adopt_removed_arms(&mut self) {
        let running: Vec<u32> = self
            .unarchived_experiments()
            .filter(|record| record.end_ms == 0)
            .map(|record| record.number)
            .collect();

        for number in running {
            let Some(mut record) = self
                .experiments
                .get(&number)
                .map(|record| (**record).clone())
            else {
                continue;
            };
            let of_policy = removed_arms(&record);
            let weights = weights_of(&record.runs, all_arms(&record).len());
            let flag = record
                .definition
                .as_ref()
                .map_or("", |definition| &definition.flag);

            for decision in self.flag_decisions(&record.environment, flag) {
                let is_in_force = decision.status() == Status::Applied
                    && id_of(&decision.experiment, Collection::Experiments) == record.experiment;
                let mut removed = removed_by(&record, decision);
                removed.retain(|arm| {
                    let is_out = decision.guard.is_some() && weights.get(*arm as usize) == Some(&0);
                    is_in_force && (is_out || of_policy.contains(arm))
                });

                // Generation 0 leaves what is served as it is: the raise gives no flag a new version.
                add_removals(&mut record, &removed, &decision.name, 0);
            }
            add_removals(&mut record, &of_policy, "", 0);

            if !record.exclusions.is_empty()
                && let Some(stored) = self.experiment_mut(number)
            {
                stored.exclusions = record.exclusions;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_variants_of_a_leaf_keep_their_proportions() {
        for (mut weights, expected) in [
            ([1_000, 6_000, 3_000], [2_500, 0, 7_500]),
            ([0, 10_000, 0], [10_000, 0, 0]),
            ([1, 1, 2], [3_334, 0, 6_666]),
        ] {
            redistribute(&mut weights, &[1]);
            assert_eq!(weights, expected);
        }
    }
}
