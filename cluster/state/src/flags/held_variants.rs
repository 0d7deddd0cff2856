//! The variants that holdouts keep from before a ship.
//!
//! A flag stores one entry per holdout, made by the first ship under it. An entry applies while the flag's default is one that
//! was shipped since, so a default that a person chooses reaches everyone, and a revert between two ships keeps the holdout.
//!
//! Held-out users do not enroll in a later experiment on the flag, even if it does not name the holdout. They also keep
//! their variant when a prerequisite fails.

use std::collections::BTreeMap;

use featureops_proto::log::FlagRecord;
use featureops_proto::v1::{Flag, HeldVariant};

use crate::State;
use crate::experiments::layers::limited;
use crate::flags::above;
use crate::state::{Key, key};

/// Of one flag's stored entries, those that apply to its definition.
fn applying(record: &FlagRecord) -> impl Iterator<Item = &HeldVariant> {
    let definition = super::unarchived_definition(record);
    record
        .held_variants
        .iter()
        .filter(move |held| definition.is_some_and(|flag| held.applies_to(flag)))
}

impl State {
    /// Call it before the experiment ends and makes `shipped` the default, or adds `rules`.
    pub(crate) fn hold_variants(
        &mut self,
        number: u32,
        flag: &Key,
        shipped: &str,
        rules: &[String],
    ) {
        if self.feature_level() < crate::experiments::results::LEVEL {
            return;
        }
        let (Some(experiment), Some(record)) =
            (self.experiments.get(&number), self.flags.get(flag))
        else {
            return;
        };

        let Some((design, definition)) = experiment
            .definition
            .as_ref()
            .zip(record.definition.as_ref())
        else {
            return;
        };

        let control = design.arms.first().map(|arm| &arm.variant);
        let Some(before) = definition.default_variant.as_ref().or(control) else {
            return;
        };
        let mut all: Vec<HeldVariant> = applying(record).cloned().collect();
        let mut holdouts = self.holdouts_of(experiment);
        let is_change = before != shipped || !rules.is_empty();
        holdouts.retain(|share| is_change && all.iter().all(|held| held.holdout != share.holdout));
        all.extend(holdouts.into_iter().map(|share| HeldVariant {
            holdout: share.holdout,
            variant: before.clone(),
            experiment: experiment.experiment.clone(),
            experiment_number: number,
            follows_sign_in: experiment.follows_sign_in,
            unit_attribute: self.holdout_attribute(number).to_owned(),
            ..HeldVariant::default()
        }));

        for held in &mut all {
            held.shipped_variants
                .retain(|variant| variant != shipped && definition.variants.contains_key(variant));
            held.shipped_variants.push(shipped.to_owned());
            held.shipped_rules
                .retain(|id| definition.rules.iter().any(|rule| rule.id == *id));
            held.shipped_rules.extend_from_slice(rules);
        }

        if let Some(record) = self.flag_mut(flag) {
            record.held_variants = all;
        }
    }

    /// The attribute by which holdouts take an experiment's units. Empty: they take users.
    #[must_use]
    pub fn holdout_attribute(&self, experiment: u32) -> &str {
        let record = self.experiments.get(&experiment);
        record
            .filter(|record| record.holds_out_accounts)
            .and_then(|record| record.definition.as_ref())
            .map_or("", |design| &design.unit_attribute)
    }

    /// What the flag's held-out users get, with the holdouts' current sizes. A holdout does not grow into a running experiment.
    pub(crate) fn held_variants(&self, record: &FlagRecord) -> Vec<HeldVariant> {
        let experiment = self.experiments.get(&record.experiment);
        let limits = experiment.map_or(&[][..], |running| running.held_variant_limits.as_slice());
        let sized = |held: &HeldVariant| {
            let holdout = self
                .holdouts
                .get(&key(&record.environment, &held.holdout))?
                .definition
                .as_ref()?;
            Some(HeldVariant {
                basis_points: limited(limits, &held.holdout, holdout.basis_points),
                ..held.clone()
            })
        };
        applying(record).filter_map(sized).collect()
    }

    /// By holdout, then by flag.
    pub(crate) fn held_variants_in(
        &self,
        environment: &str,
    ) -> BTreeMap<String, BTreeMap<String, HeldVariant>> {
        let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
        for record in above(&self.flags, environment, "") {
            for held in self.held_variants(record) {
                all.entry(held.holdout.clone())
                    .or_default()
                    .insert(record.flag.clone(), held);
            }
        }
        all
    }

    /// The holdouts that keep a variant of the flag, and would not under the new definition.
    pub(crate) fn holdouts_released_by(&self, flag: &Key, definition: &Flag) -> Vec<String> {
        let held = self
            .flags
            .get(flag)
            .into_iter()
            .flat_map(|record| applying(record));
        held.filter(|held| !held.applies_to(definition))
            .map(|held| held.holdout.clone())
            .collect()
    }

    /// The flags on which the holdout keeps a variant.
    pub(crate) fn flags_held_by(&self, holdout: &Key) -> Vec<Key> {
        let is_held = |record: &FlagRecord| applying(record).any(|held| held.holdout == holdout.1);
        let flags = above(&self.flags, &holdout.0, "").filter(|record| is_held(record));
        flags.map(|record| key(&holdout.0, &record.flag)).collect()
    }

    /// Removes the holdout's entries, so that a later one of the same name starts afresh.
    pub(crate) fn release_variants(&mut self, holdout: &Key) {
        let is_own = |held: &HeldVariant| held.holdout == holdout.1;
        let flags = above(&self.flags, &holdout.0, "")
            .filter(|record| record.held_variants.iter().any(is_own));
        for flag in flags
            .map(|record| key(&holdout.0, &record.flag))
            .collect::<Vec<_>>()
        {
            if let Some(record) = self.flag_mut(&flag) {
                record.held_variants.retain(|held| !is_own(held));
            }
        }
    }
}
