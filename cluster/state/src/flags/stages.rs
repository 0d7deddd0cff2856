//! The pace of scheduled changes that widen a rollout. They keep their order and their spacing when they are late.

use std::sync::Arc;

use featureops_proto::internal::flag::off_variant;
use featureops_proto::log::ScheduleRecord;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{Flag, Rule, ScheduledChange};
use featureops_proto::{Collection, Name};

use crate::State;
use crate::access::changes::{STRICT_LEVEL, is_end};
use crate::experiments::allocation::BUCKETS;
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::guards::{GuardPlan, shares};
use crate::state::key;

/// A stage that ran at most this late does not delay the next.
const ON_TIME_MS: i64 = 5_000;
/// The fields that decide what a flag serves.
const SERVING_FIELDS: [&str; 8] = [
    "rules",
    "targeting",
    "default_variant",
    "variants",
    "prerequisites",
    "forced",
    "disabled",
    "safe_variant",
];

fn change_of(record: &ScheduleRecord) -> Option<&ScheduledChange> {
    match record.definition.as_ref()?.action.as_ref()? {
        Action::Change(change) => Some(change),
        Action::Archive(_) => None,
    }
}

fn writes(change: &ScheduledChange, field: &str) -> bool {
    let paths = change
        .update_mask
        .as_ref()
        .map_or(&[][..], |mask| &mask.paths);
    paths.is_empty()
        || paths
            .iter()
            .any(|path| path == "*" || path.split('.').next() == Some(field))
}

/// Whether a schedule changes what its flag serves.
fn serves(record: &ScheduleRecord) -> bool {
    change_of(record).is_none_or(|change| SERVING_FIELDS.iter().any(|field| writes(change, field)))
}

/// Whether a schedule gives its flag prerequisites that do not name this flag.
pub(crate) fn drops_prerequisite(record: &ScheduleRecord, required: &str) -> bool {
    change_of(record).is_some_and(|change| {
        let mut written = change.flag.iter().flat_map(|flag| &flag.prerequisites);
        writes(change, "prerequisites") && written.all(|kept| kept.flag != required)
    })
}

/// Whether a schedule takes back the start of its change request.
pub(crate) fn ends_a_change(record: &ScheduleRecord) -> bool {
    is_end(&Name::format(
        &record.environment,
        Collection::Schedules,
        &record.schedule,
    ))
}

/// Whether a schedule only takes a variant from users. It leaves nothing that must be watched before the next stage.
fn only_takes_away(record: &ScheduleRecord) -> bool {
    match intent_of(record) {
        Some(end) if end.is_end => !end.gives_back,
        Some(_) => !is_launch(record),
        None => change_of(record).is_some_and(|change| {
            writes(change, "disabled") && change.flag.as_ref().is_some_and(|flag| flag.disabled)
        }),
    }
}

/// Whether a schedule changes who gets what, and leaves the flag on or off as it finds it.
pub(crate) fn is_launch(record: &ScheduleRecord) -> bool {
    if let Some(intent) = intent_of(record) {
        return featureops_proto::internal::targeting::is_launch(intent);
    }
    let fields = ["rules", "targeting", "default_variant"];
    change_of(record).is_some_and(|change| {
        !writes(change, "disabled") && fields.iter().any(|field| writes(change, field))
    })
}

/// The largest share that a rule gives to anything but `safe`, at either time.
pub(crate) fn reach(flag: &Flag, rule: &Rule, safe: &str, times_ms: [i64; 2]) -> u32 {
    match &rule.serve {
        Some(Serve::Variant(variant)) if variant == safe => 0,
        Some(Serve::Variant(_)) | None => BUCKETS,
        _ => BUCKETS.saturating_sub(
            times_ms
                .map(|time_ms| shares::share(&shares::weights(flag, rule, safe, time_ms), safe))
                .into_iter()
                .min()
                .unwrap_or(0),
        ),
    }
}

/// Whether a change may give something other than `safe` to more users than get it now. In doubt it may.
pub(crate) fn widens(old: &Flag, change: &ScheduledChange, safe: &str, now_ms: i64) -> bool {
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
pub(crate) fn widens_overrides(old: &Flag, new: &Flag, safe: &str) -> bool {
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

impl State {
    /// Whether a schedule ends an edit that gave users a variant. The end was approved with the edit, so it waits for no
    /// freeze or guardrail, and outlasts its author's rights.
    pub(crate) fn is_withdrawal(&self, record: &ScheduleRecord) -> bool {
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

    fn is_stage(&self, record: &ScheduleRecord) -> bool {
        let flag = flag_of(record);
        let definition = self
            .flags
            .get(&flag)
            .and_then(|flag| flag.definition.as_ref());

        let (Some(change), Some(definition), Some(plan)) = (
            change_of(record),
            definition,
            self.guard_plan(&flag.0, &flag.1),
        ) else {
            return false;
        };

        if let Some(end) = intent_of(record).filter(|intent| intent.is_end) {
            return end.gives_back;
        }
        let may_widen = intent_of(record).is_none() || is_launch(record);
        may_widen
            && serves(record)
            && widens(definition, change, plan.control(), self.log_time_ms())
    }

    /// The largest share that the flag's next stage gives to anything but control, or 0 if it is due after `by_ms`.
    pub(crate) fn next_scheduled_share(&self, plan: &GuardPlan, by_ms: i64) -> Option<u32> {
        let id = Some(key(&plan.environment, &plan.flag))
            .filter(|id| self.schedules.pending_of(id) > 0)?;
        let pending = self.schedules(&id.0, "", usize::MAX, &id.1, false);
        let records = pending.iter().filter_map(|schedule| {
            self.schedules
                .get(&key(&id.0, crate::access::changes::part(&schedule.name, 3)))
        });

        let next = records
            .filter(|record| self.is_stage(record) && !self.is_withdrawal(record))
            .min_by_key(|record| time_ms(record))?;
        let change = change_of(next)?;
        let old = self.flags.get(&id)?.definition.as_ref()?;
        let from = |field: &str| match change.flag.as_ref() {
            Some(written) if writes(change, field) => written,
            _ => old,
        };

        let changed = from("rules")
            .rules
            .iter()
            .filter(|rule| !old.rules.contains(rule));

        let share = changed
            .map(|rule| reach(old, rule, plan.control(), [by_ms; 2]))
            .max();
        if time_ms(next) > by_ms {
            return Some(0);
        }
        let changes_default = from("default_variant").default_variant != old.default_variant;
        if changes_default {
            return Some(BUCKETS);
        }
        Some(share.unwrap_or(BUCKETS))
    }

    /// The changes of the same flag that ran while this one was pending, newest first.
    fn ran_meanwhile<'a>(
        &'a self,
        record: &'a ScheduleRecord,
    ) -> impl Iterator<Item = &'a ScheduleRecord> {
        let flag = flag_of(record);
        let done = self
            .schedules
            .finished()
            .take_while(|old| old.finish_ms >= record.create_ms);
        done.filter(move |old| old.state() == Phase::Done && flag_of(old) == flag && serves(old))
    }

    /// Whether a schedule is a stage that waits for the one before it. An overtaken one does not, because it will fail.
    pub(crate) fn keeps_pace(&self, record: &ScheduleRecord) -> bool {
        let is_overtaken = || {
            self.ran_meanwhile(record)
                .any(|old| time_ms(old) > time_ms(record))
        };
        self.is_stage(record) && !self.is_withdrawal(record) && !is_overtaken()
    }

    /// Whether a schedule whose time has come is as far from a late stage before it as was planned.
    pub(crate) fn is_spaced(&self, record: &ScheduleRecord) -> bool {
        let lateness_ms = self
            .ran_meanwhile(record)
            .next()
            .filter(|old| !only_takes_away(old))
            .map_or(0, |old| old.finish_ms - time_ms(old));

        ends_a_change(record)
            || lateness_ms <= ON_TIME_MS
            || self.log_time_ms() >= time_ms(record).saturating_add(lateness_ms)
            || !self.keeps_pace(record)
    }

    /// The ends of a pending start's change whose time has come.
    fn passed_ends(&self, start: &ScheduleRecord) -> Vec<Arc<ScheduleRecord>> {
        if ends_a_change(start) {
            return Vec::new();
        }
        let passed = time_ms(start).saturating_add(1)..=self.log_time_ms();
        let mut ends = self.rest_of_change(start);
        ends.retain(|end| ends_a_change(end) && passed.contains(&time_ms(end)));
        ends
    }

    /// Whether a start that has missed its time lets its end run first, as in a hold. The end then overtakes the start, and
    /// also the steps that were scheduled between the two, which would otherwise never end.
    pub(crate) fn yields_to_end(&self, start: &ScheduleRecord) -> bool {
        let ends = self.passed_ends(start);
        !ends.is_empty()
            && ends
                .iter()
                .all(|end| serves(end) && self.is_withdrawal(end))
    }

    /// When a change was to end, if that has passed before its start could run.
    #[must_use]
    pub fn missed_end_ms(&self, environment: &str, schedule: &str) -> Option<i64> {
        let start = self.schedules.get(&key(environment, schedule))?;
        self.passed_ends(start).iter().map(|end| time_ms(end)).min()
    }

    /// The id of a later schedule of the same flag that ran while this one waited. Running this one now would undo it.
    #[must_use]
    pub fn overtaking_schedule(&self, environment: &str, schedule: &str) -> Option<String> {
        let record = self
            .schedules
            .get(&key(environment, schedule))
            .filter(|record| serves(record))?;
        if intent_of(record).is_some_and(|intent| intent.is_end) {
            return None;
        }
        self.ran_meanwhile(record)
            .find(|old| time_ms(old) > time_ms(record))
            .map(|old| old.schedule.clone())
    }
}
