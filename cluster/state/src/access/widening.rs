//! Whether a flag's new definition can give a user a variant other than the safe one, which they do not get now.
//!
//! The answer is yes in doubt. It limits what an agent may do in a freeze or a guardrail's pause, and which schedules run in a pause.

use featureops_proto::internal::flag::{FIELDS, copy, fixed_variant, off_variant, serving};
use featureops_proto::log::ScheduleRecord;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{Flag, Prerequisite, Rule, ScheduledChange};

use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::flags::stages;
use crate::guards::{rollouts, shares};
use crate::replay::levels;
use crate::state::Key;

/// The variant that a rollback gives to everyone.
pub(crate) fn safe_variant(flag: &Flag) -> Option<&String> {
    flag.safe_variant.as_ref().or_else(|| off_variant(flag))
}

/// Whether a new flag gives everyone its safe variant. Code may already ask for its key.
pub(super) fn starts_safe(flag: &Flag) -> bool {
    flag.rules.is_empty()
        && flag.targeting.is_empty()
        && flag.forced.is_empty()
        && flag.default_variant == flag.safe_variant
        && flag.variants.get(flag.default_variant()) != Some(&true.into())
}

/// The definition with the fields that a scheduled change writes.
pub(crate) fn as_scheduled(present: &Flag, change: &ScheduledChange) -> Flag {
    let mut after = present.clone();
    let Some(written) = &change.flag else {
        return after;
    };
    let paths: Vec<&str> = change
        .update_mask
        .iter()
        .flat_map(|mask| &mask.paths)
        .filter_map(|path| path.split('.').next())
        .collect();

    for (field, _) in FIELDS {
        if paths.is_empty() || paths.contains(&"*") || paths.contains(field) {
            copy(&mut after, written, field);
        }
    }
    after
}

/// Two definitions of a flag that have the same safe variant.
struct Edit<'a> {
    old: &'a Flag,
    new: &'a Flag,
    safe: &'a str,
    now_ms: i64,
}

impl Edit<'_> {
    fn share(&self, flag: &Flag, rule: &Rule, variant: &str, time_ms: i64) -> u32 {
        match &rule.serve {
            Some(Serve::Variant(served)) => BUCKETS * u32::from(served == variant),
            _ => shares::share(&shares::weights(flag, rule, self.safe, time_ms), variant),
        }
    }

    /// Whether a rule gives one of its variants a larger share than before, or splits by something else.
    fn widens_rule(&self, rule: &Rule) -> bool {
        let before = self.old.rules.iter().find(|old| old.id == rule.id);
        if before == Some(rule) {
            return false;
        }
        if let (Some(Serve::Split(old)), Some(Serve::Split(new))) =
            (before.and_then(|old| old.serve.as_ref()), &rule.serve)
            && (old.attribute != new.attribute || old.hashing != new.hashing)
        {
            return true;
        }

        let gains = |variant: &String| {
            let had = before.map_or(0, |old| self.share(self.old, old, variant, self.now_ms));
            [self.now_ms, i64::MAX]
                .into_iter()
                .any(|time_ms| self.share(self.new, rule, variant, time_ms) > had)
        };

        self.new
            .variants
            .keys()
            .filter(|variant| *variant != self.safe)
            .any(gains)
    }

    /// Whether the rest of the definition widens. New variants and exclusions do not count, unless a rule widens.
    fn widens_targeting(&self) -> bool {
        let is_new_exclusion = |rule: &Rule| {
            matches!(&rule.serve, Some(Serve::Variant(served)) if served == self.safe)
                && self.old.rules.iter().all(|old| old.id != rule.id)
        };

        let mut rest = self.new.clone();
        rest.rules.retain(|rule| !is_new_exclusion(rule));
        rest.variants
            .retain(|variant, _| self.old.variants.contains_key(variant));

        let change = ScheduledChange {
            flag: Some(rest),
            ..ScheduledChange::default()
        };
        stages::widens(self.old, &change, self.safe, self.now_ms)
    }

    fn widens(&self) -> bool {
        // Where the safe variant is the one that means on, turning the flag off gives everyone another.
        if self.new.disabled {
            let served = fixed_variant(self.new).filter(|variant| *variant != self.safe);
            return served.is_some() && served != fixed_variant(self.old);
        }

        (self.new.for_clients && !self.old.for_clients)
            || stages::widens_overrides(self.old, self.new, self.safe)
            || self.new.rules.iter().any(|rule| self.widens_rule(rule))
            || self.widens_targeting()
    }
}

impl State {
    /// A flag's definition without its labels. An archived flag counts as turned off.
    fn served_now(&self, flag: &Key) -> Option<Flag> {
        let record = self.flags.get(flag)?;
        let mut served = serving(record.definition.as_ref()?);
        served.disabled |= record.archived;
        Some(served)
    }

    /// Whether the definition can give more users of this flag another variant than the safe one.
    pub(crate) fn widens_flag(&self, flag: &Key, definition: &Flag) -> bool {
        let Some(old) = self.served_now(flag) else {
            return !starts_safe(definition);
        };

        // The maps of sticky splits are not sent with a definition.
        let mut new = serving(definition);
        if crate::settle_sticky_splits(&mut new, Some(&old)).is_err() {
            return true;
        }
        let Some(safe) = safe_variant(&old) else {
            return old != new && !(new.disabled && new.safe_variant.is_none());
        };

        let edit = Edit {
            old: &old,
            new: &new,
            safe,
            now_ms: self.log_time_ms(),
        };

        let keeps_safe =
            safe_variant(&new) == Some(safe) && new.variants.get(safe) == old.variants.get(safe);
        old != new && (!keeps_safe || edit.widens())
    }

    /// As [`Self::widens_flag`], also for the flags that have this one as a prerequisite.
    pub(crate) fn widens_flag_or_dependents(&self, flag: &Key, definition: &Flag) -> bool {
        let definition_of = |id: &str| self.flag_record(&flag.0, id)?.definition.as_ref();

        // More users meet such a prerequisite when its flag narrows.
        let asks_for_safe = |prerequisite: &Prerequisite| {
            definition_of(&prerequisite.flag)
                .and_then(safe_variant)
                .is_some_and(|safe| prerequisite.variants.contains(safe))
        };

        let has_inverse_dependent = || {
            self.resting_on(&flag.0, &flag.1)
                .iter()
                .filter_map(|id| definition_of(id))
                .any(|dependent| dependent.prerequisites.iter().any(asks_for_safe))
        };

        self.widens_flag(flag, definition)
            || (self.served_now(flag) != Some(serving(definition)) && has_inverse_dependent())
    }

    /// Whether a schedule can give a user another variant than the safe one, which that user does not get now.
    fn schedule_widens(&self, record: &ScheduleRecord) -> bool {
        if self.is_withdrawal(record) {
            return false;
        }
        match intent_of(record) {
            Some(intent) if intent.is_end => return true,
            Some(_) if !stages::is_launch(record) => return false,
            _ => {}
        }

        let flag = flag_of(record);
        let action = record
            .definition
            .as_ref()
            .and_then(|schedule| schedule.action.as_ref());
        let (Some(Action::Change(change)), Some(present)) = (action, self.served_now(&flag)) else {
            return false;
        };
        self.widens_flag(&flag, &as_scheduled(&present, change))
    }

    /// Whether a guardrail keeps a schedule from running at its time. An overtaken one does not wait, because it will fail.
    pub(crate) fn guardrail_holds(&self, record: &ScheduleRecord) -> bool {
        let flag = flag_of(record);

        // A rollout stores its own step back or undo, which is no hold of the flag.
        let is_taken_back = self
            .flag_record(&flag.0, &flag.1)
            .and_then(rollouts::active)
            .is_some_and(|rollout| {
                rollout.undone.is_some()
                    || rollout.course.iter().any(|course| course.breach.is_some())
            });
        let is_paused = is_taken_back || self.guard_hold_ms(&flag) > time_ms(record);

        self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && is_paused
            && self.schedule_widens(record)
            && self
                .overtaking_schedule(&record.environment, &record.schedule)
                .is_none()
    }
}
