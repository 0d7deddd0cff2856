//! The pace of scheduled changes that widen a rollout. They keep their order and their spacing when they are late.

use std::sync::Arc;

use featureops_proto::log::ScheduleRecord;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{Flag, Rule, ScheduledChange};
use featureops_proto::{Collection, Name};

use crate::State;
use crate::access::changes::{self, is_end};
use crate::experiments::allocation::BUCKETS;
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::guards::{GuardPlan, shares};
use crate::state::key;

/// A stage that ran at most this late does not delay the next.
pub(crate) const ON_TIME_MS: i64 = 5_000;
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

/// The change that a schedule stores. `None` if it archives its flag.
pub(crate) fn change_of(record: &ScheduleRecord) -> Option<&ScheduledChange> {
    match record.definition.as_ref()?.action.as_ref()? {
        Action::Change(change) => Some(change),
        Action::Archive(_) => None,
    }
}

/// Whether a scheduled change writes this field of its flag.
pub(crate) fn writes(change: &ScheduledChange, field: &str) -> bool {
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

/// Whether the `later` schedule leaves nothing of a start, whatever the flag is then: it is the start's own end, archives the flag,
/// or overwrites every field that the start writes.
pub(crate) fn overtakes(later: &ScheduleRecord, start: &ScheduleRecord) -> bool {
    let is_an_end = intent_of(start).map_or_else(|| ends_a_change(start), |intent| intent.is_end);
    if is_an_end || !serves(start) || time_ms(later) <= time_ms(start) {
        return false;
    }
    if ends_a_change(later) {
        return changes::change_of(&later.schedule) == changes::change_of(&start.schedule);
    }

    let Some(last) = change_of(later) else {
        return true;
    };
    let is_overwritten = |first: &ScheduledChange| {
        SERVING_FIELDS
            .iter()
            .all(|field| writes(last, field) || !writes(first, field))
    };
    intent_of(later).is_none()
        && last.base.is_none()
        && change_of(start).is_some_and(is_overwritten)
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

impl State {
    /// Whether a schedule ends an edit that gave users a variant. The end was approved with the edit, so it waits for no
    /// freeze or guardrail, and outlasts its author's rights.
    pub(crate) fn is_withdrawal(&self, record: &ScheduleRecord) -> bool {
        if self.is_below_current_level() {
            return self.is_withdrawal_by_form(record);
        }
        ends_a_change(record) && !self.schedule_raises_exposure(record)
    }

    /// Whether a schedule raises the exposure of a guarded flag.
    fn is_stage(&self, record: &ScheduleRecord) -> bool {
        let flag = flag_of(record);
        serves(record)
            && self.guard_plan(&flag.0, &flag.1).is_some()
            && self.schedule_raises_exposure(record)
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

    /// Whether a schedule that was planned for a later time ran while this one waited.
    pub(crate) fn was_passed(&self, record: &ScheduleRecord) -> bool {
        self.ran_meanwhile(record)
            .any(|old| time_ms(old) > time_ms(record))
    }

    /// Whether a schedule is a stage that waits for the one before it. An overtaken one does not, because it will fail.
    pub(crate) fn keeps_pace(&self, record: &ScheduleRecord) -> bool {
        self.is_stage(record)
            && !self.is_withdrawal(record)
            && !self.ran_meanwhile(record).any(|old| overtakes(old, record))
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

    /// When an overdue schedule will run, if the overdue stages before it begin now. `None` if it runs at once.
    pub(crate) fn spaced_time_ms(&self, record: &ScheduleRecord) -> Option<i64> {
        if !self.keeps_pace(record) {
            return None;
        }
        let queue = self.schedules.queue_of(&flag_of(record));
        let stages = queue
            .iter()
            .take_while(|stage| time_ms(stage) <= time_ms(record))
            .filter(|stage| self.keeps_pace(stage) && !self.yields_to_end(stage));

        let mut run_ms = self.log_time_ms();
        let mut lateness_ms = 0;
        for stage in stages {
            if lateness_ms > ON_TIME_MS && !ends_a_change(stage) {
                run_ms = run_ms.max(time_ms(stage).saturating_add(lateness_ms));
            }
            lateness_ms = if only_takes_away(stage) {
                0
            } else {
                run_ms - time_ms(stage)
            };
        }
        (run_ms > self.log_time_ms()).then_some(run_ms)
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
    /// also takes back the steps that were scheduled between the two, which would otherwise never end.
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

    /// The id of a later schedule of the same flag that ran while this one waited, and has left it nothing to do.
    #[must_use]
    pub fn overtaking_schedule(&self, environment: &str, schedule: &str) -> Option<String> {
        let record = self.schedules.get(&key(environment, schedule))?;
        self.ran_meanwhile(record)
            .find(|old| overtakes(old, record))
            .map(|old| old.schedule.clone())
    }
}
