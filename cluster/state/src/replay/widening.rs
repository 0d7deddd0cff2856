//! The tests of whether a write, an end or a revert gives users a variant, which judged it by its form.

use featureops_proto::internal::flag::{fixed_variant, off_variant, serving};
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{Refusal, ScheduleRecord};
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Decision, Environment, Flag, Prerequisite, Rule, ScheduledChange};
use featureops_proto::{Collection, Name};

use super::levels;
use crate::State;
use crate::access::approval::starts_safe;
use crate::access::changes::{STRICT_LEVEL, is_end, part};
use crate::apply::{Context, not_permitted};
use crate::experiments::allocation::{BUCKETS, weights_of};
use crate::flags::schedules::{flag_of, intent_of};
use crate::flags::stages::{change_of, reach, writes};
use crate::guards::{EVIDENCE_LEVEL, shares};
use crate::state::{Key, key};

/// The variant that a rollback gives to everyone.
fn safe_variant(flag: &Flag) -> Option<&String> {
    flag.safe_variant.as_ref().or_else(|| off_variant(flag))
}

/// Whether a change may give something other than `safe` to more users than get it now. In doubt it may.
fn widens(old: &Flag, change: &ScheduledChange, safe: &str, now_ms: i64) -> bool {
    let peak = |rule: &Rule| reach(old, rule, safe, [now_ms, i64::MAX]);
    let Some(written) = &change.flag else {
        return false;
    };
    let from = |field: &str| if writes(change, field) { written } else { old };
    let rules = &from("rules").rules;
    let default = from("default_variant").default_variant.as_deref();
    let is_safe = default.is_none_or(|default| default == safe);
    let keeps_safe = from("safe_variant").safe_variant == old.safe_variant
        && from("variants").variants.get(safe) == old.variants.get(safe);
    let is_off = is_safe
        && from("targeting").targeting.is_empty()
        && rules.iter().all(|rule| peak(rule) == 0);
    if from("disabled").disabled || (is_off && keeps_safe) {
        return false;
    }
    let shrinks = |(new, before): (&Rule, &Rule)| {
        new == before
            || (new.conditions == before.conditions
                && peak(new) < reach(old, before, safe, [now_ms; 2]))
    };

    let is_narrower = keeps_safe
        && !old.disabled
        && (is_safe || default == old.default_variant.as_deref())
        && from("variants").variants == old.variants
        && from("targeting").targeting == old.targeting
        && from("prerequisites").prerequisites == old.prerequisites
        && rules.len() == old.rules.len()
        && rules.iter().zip(&old.rules).all(shrinks);

    !is_narrower
}

/// Whether `new` adds an override to another variant than `safe`, or lifts one to `safe`.
fn widens_overrides(old: &Flag, new: &Flag, safe: &str) -> bool {
    let is_added = |(user, variant): (&String, &String)| {
        variant != safe && (old.disabled || old.forced.get(user) != Some(variant))
    };
    let is_lifted =
        |(user, variant): (&String, &String)| variant == safe && !new.forced.contains_key(user);

    new.forced.iter().any(is_added) || old.forced.iter().any(is_lifted)
}

/// Whether an end brings back rules or exceptions that its edit removed, reordered or gave to other users, or lifts what the edit
/// required. Shares do not show whom that reaches. Only ends from feature level 10 have a named base, and can do this.
fn restores_audiences(earlier: &Flag, end: &ScheduledChange, safe: &str) -> bool {
    let Some(edited) = end.base.as_ref().filter(|base| !base.name.is_empty()) else {
        return false;
    };

    let mut kept = edited.rules.iter();
    let keeps_rules = earlier.rules.iter().all(|rule| {
        kept.any(|kept_rule| kept_rule.id == rule.id && kept_rule.conditions == rule.conditions)
    });
    let keeps_exceptions = earlier
        .forced
        .iter()
        .all(|(user, variant)| variant == safe || edited.forced.get(user) == Some(variant));
    let gates = ["prerequisites", "targeting", "safe_variant", "for_clients"];

    writes(end, "rules") && !keeps_rules
        || writes(end, "forced") && !keeps_exceptions
        || gates.iter().any(|field| writes(end, field))
}

/// Whether taking an edit back gives users a variant again that the edit took from them.
fn gives_back(now: &Flag, end: &ScheduledChange, now_ms: i64) -> bool {
    let (Some(earlier), Some(safe)) = (&end.flag, off_variant(now)) else {
        return true;
    };
    if writes(end, "disabled") {
        return !earlier.disabled;
    }
    if restores_audiences(earlier, end, safe) {
        return true;
    }
    let reach = |rule: &Rule| reach(now, rule, safe, [now_ms; 2]);
    let has_safe_default = earlier
        .default_variant
        .as_ref()
        .is_none_or(|default| default == safe);

    let of_everyone = earlier
        .rules
        .iter()
        .find(|rule| rule.conditions.is_empty())
        .map(reach);

    let of_everyone = of_everyone.unwrap_or(if has_safe_default { 0 } else { BUCKETS });
    let has_narrowed = |rule: &Rule| match earlier
        .rules
        .iter()
        .find(|earlier_rule| earlier_rule.id == rule.id)
    {
        Some(before) => reach(rule) < reach(before),
        None => reach(rule) < of_everyone.max(1),
    };

    let lifts_exception = |(user, variant): (&String, &String)| {
        variant == safe && earlier.forced.get(user) != Some(safe)
    };
    writes(end, "default_variant") && !has_safe_default
        || writes(end, "forced") && now.forced.iter().any(lifts_exception)
        || end
            .base
            .iter()
            .flat_map(|edited| &edited.rules)
            .any(has_narrowed)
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
        widens(self.old, &change, self.safe, self.now_ms)
    }

    fn widens(&self) -> bool {
        // Where the safe variant is the one that means on, turning the flag off gives everyone another.
        if self.new.disabled {
            let served = fixed_variant(self.new).filter(|variant| *variant != self.safe);
            return served.is_some() && served != fixed_variant(self.old);
        }

        (self.new.for_clients && !self.old.for_clients)
            || widens_overrides(self.old, self.new, self.safe)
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
    fn widens_flag(&self, flag: &Key, definition: &Flag) -> bool {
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
    fn widens_flag_or_dependents(&self, flag: &Key, definition: &Flag) -> bool {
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

    /// Whether a schedule ends an edit that gave users a variant.
    pub(crate) fn is_withdrawal_by_form(&self, record: &ScheduleRecord) -> bool {
        let name = Name::format(&record.environment, Collection::Schedules, &record.schedule);
        if let Some(intent) = intent_of(record) {
            return is_end(&name) && !intent.gives_back;
        }
        let definition = self
            .flags
            .get(&flag_of(record))
            .and_then(|flag| flag.definition.as_ref());
        self.feature_level() >= STRICT_LEVEL
            && is_end(&name)
            && definition
                .zip(change_of(record))
                .is_some_and(|(now, end)| !gives_back(now, end, self.log_time_ms()))
    }

    /// Refuses an agent's write that may widen one of these flags, if a guardrail has paused that flag or one that depends on it.
    pub(crate) fn check_none_paused(
        &self,
        ctx: &Context,
        environment: &str,
        flags: impl IntoIterator<Item = String>,
        what: &str,
    ) -> Result<(), Refusal> {
        if !self.is_bound_agent(ctx) {
            return Ok(());
        }
        let with_dependents = |flag: String| {
            let dependents = self.resting_on(environment, &flag);
            std::iter::once(flag).chain(dependents)
        };

        let paused = flags
            .into_iter()
            .flat_map(with_dependents)
            .find(|flag| self.is_paused_by_guardrail(&key(environment, flag)));

        paused.map_or(Ok(()), |flag| {
            ctx.require_human(&format!(
                "a guardrail has paused traffic increases of flag {flag}, so {what}"
            ))
        })
    }

    pub(crate) fn check_widens_no_paused(
        &self,
        ctx: &Context,
        flag: &Key,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        if !self.is_bound_agent(ctx) {
            return Ok(());
        }
        let widened: Vec<String> = if self.widens_flag(flag, definition) {
            vec![flag.1.clone()]
        } else if self.widens_flag_or_dependents(flag, definition) {
            self.resting_on(&flag.0, &flag.1).into_iter().collect()
        } else {
            Vec::new()
        };

        self.check_none_paused(
            ctx,
            &flag.0,
            widened,
            "a change that may give it to more users",
        )
    }

    /// Refuses an agent's change of a segment that a paused flag depends on.
    pub(crate) fn check_segment_not_paused(
        &self,
        ctx: &Context,
        segment: &Key,
    ) -> Result<(), Refusal> {
        let asking = self.flags_asking(&segment.0, &segment.1);
        let is_held =
            |flag: &&String| self.guard_hold_ms(&(segment.0.clone(), (*flag).clone())) != 0;
        if ctx.principal.kind() == Kind::Agent
            && self.feature_level() >= EVIDENCE_LEVEL
            && let Some(flag) = asking.iter().find(is_held)
        {
            return ctx.require_human(&format!(
                "changing a segment of flag {flag} while a guardrail holds it"
            ));
        }

        self.check_none_paused(
            ctx,
            &segment.0,
            asking,
            "changing a segment that it depends on",
        )
    }

    /// Refuses an agent's write that widens a flag that its own guardrail holds. `named` is that guardrail's control.
    pub(crate) fn check_widens_no_guarded(
        &self,
        ctx: &Context,
        id: &Key,
        old: &Flag,
        new: &Flag,
        named: &str,
    ) -> Result<(), Refusal> {
        let change = || ScheduledChange {
            base: None,
            flag: Some(new.clone()),
            update_mask: None,
        };

        let safe = old.safe_variant.as_deref().unwrap_or(named);
        if ctx.principal.kind() == Kind::Agent
            && self.guard_hold_ms(id) != 0
            && widens(old, &change(), safe, ctx.now_ms)
        {
            let message = format!(
                "a guardrail holds this flag, so only a person may widen it; see 'featureops guardrail get {}'",
                id.1
            );

            return not_permitted("flag.rules", ctx.caller(), message);
        }
        Ok(())
    }

    /// Whether an agent's command needs approval because of a freeze. `id` is the resource that it names.
    pub(crate) fn widens_in_freeze(&self, command: &C, id: &Key) -> bool {
        self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && self.frozen_until(&id.0).is_some()
            && self.can_raise_exposure(command, &id.0, &id.1)
            && !self.raises_nothing_now(command, id)
    }

    /// Whether a command of a kind that can raise exposure is known not to do so during a freeze.
    fn raises_nothing_now(&self, command: &C, id: &Key) -> bool {
        let is_no_wider =
            |flag: &Flag| !self.widens_flag_or_dependents(&key(&id.0, part(&flag.name, 3)), flag);
        let serves_alike =
            |settings: &Environment| self.flags_changed_by_settings(&id.0, settings).is_empty();

        match command {
            C::SetFlag(set) => set.flag.iter().all(is_no_wider),
            C::ImportFlags(import) => {
                import.segments.is_empty()
                    && import.imported_segments.is_empty()
                    && import.environment.iter().all(serves_alike)
                    && import.flags.iter().all(is_no_wider)
            }
            C::SetEnvironment(set) => set.environment.iter().all(serves_alike),
            C::SetSegment(_) | C::UpdateSegmentUnits(_) | C::DeleteSegment(_) => {
                self.flags_asking(&id.0, &id.1).is_empty()
            }
            // A schedule waits for the freeze to end, and an archived flag serves no variant.
            C::CreateSchedule(_) | C::ArchiveFlag(_) => true,
            _ => false,
        }
    }

    /// Whether the users whom a started experiment lets go get another variant than the safe one.
    pub(crate) fn has_unsafe_default(&self, environment: &str, id: &str) -> bool {
        let started = self
            .experiment(environment, id)
            .filter(|experiment| experiment.start_time.is_some());
        let flag = started.and_then(|experiment| self.flag(environment, &experiment.flag));
        flag.is_some_and(|flag| {
            flag.default_variant.is_some() && flag.default_variant != flag.safe_variant
        })
    }

    /// Whether the split from before a decision gives another variant than the safe one more traffic than it has now.
    pub(crate) fn revert_raises_weight(&self, environment: &str, decision: &Decision) -> bool {
        let record = self.experiment_record(environment, part(&decision.experiment, 3));
        let Some((record, inverse)) = record.zip(decision.inverse.as_ref()) else {
            return false;
        };
        let Some(design) = &record.definition else {
            return false;
        };

        let flag = self.flag(environment, &design.flag).unwrap_or_default();
        let present = weights_of(&record.runs, design.arms.len());
        let restored = weights_of(&inverse.runs, design.arms.len());
        design
            .arms
            .iter()
            .zip(present.into_iter().zip(restored))
            .any(|(arm, (present, restored))| {
                restored > present && arm.variant != flag.safe_variant()
            })
    }
}
