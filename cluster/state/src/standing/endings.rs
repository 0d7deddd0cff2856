//! Finds the pending schedule that will cut a rollout or an experiment short, or turn a flag on again.

use featureops_proto::internal::targeting::{edits, is_active};
use featureops_proto::internal::units::{DAY_MS, WEEK_MS};
use featureops_proto::log::{ExperimentRecord, FlagRecord, ScheduleRecord};
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{Flag, Rollout, ScheduledChange};

use super::Reason;
use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::duration::planned_close_ms;
use crate::flags::schedules::{intent_of, time_ms};
use crate::state::key;

/// A rollout may need this much longer than its stages' times.
const ROLLOUT_MARGIN_MS: i64 = DAY_MS;
/// An experiment without a planned end is expected to need at least this much more time.
const EXPERIMENT_HORIZON_MS: i64 = 4 * WEEK_MS;

/// `None` for a schedule that archives its flag.
fn written_change(record: &ScheduleRecord) -> Option<&ScheduledChange> {
    match record.definition.as_ref()?.action.as_ref()? {
        Action::Change(change) => Some(change),
        Action::Archive(_) => None,
    }
}

/// The flag that a change carries, if it writes this field.
fn written<'a>(change: &'a ScheduledChange, field: &str) -> Option<&'a Flag> {
    let is_written = change.update_mask.as_ref().is_none_or(|mask| {
        mask.paths.is_empty() || mask.paths.iter().any(|path| path == "*" || path == field)
    });
    if is_written {
        change.flag.as_ref()
    } else {
        None
    }
}

const fn is_switch_off(edit: &Edit) -> bool {
    matches!(edit, Edit::TurnOff(audience) if audience.conditions.is_empty())
}

pub(crate) fn turns_off(record: &ScheduleRecord) -> bool {
    match intent_of(record) {
        Some(end) if end.is_end => end.before.as_ref().is_some_and(|before| before.disabled),
        Some(start) => edits(start).any(is_switch_off),
        None => written_change(record)
            .and_then(|change| written(change, "disabled"))
            .is_some_and(|flag| flag.disabled),
    }
}

/// Whether the schedule turns a flag that is off on again, with the rules that it has kept.
fn restores(record: &ScheduleRecord) -> bool {
    match intent_of(record) {
        Some(end) if end.is_end => {
            is_active(end) && edits(end).any(is_switch_off) && !turns_off(record)
        }
        Some(start) => edits(start).any(|edit| matches!(edit, Edit::Restore(_))),
        None => written_change(record)
            .and_then(|change| written(change, "disabled"))
            .is_some_and(|flag| !flag.disabled),
    }
}

/// Whether the schedule sets the share of the rollout's audience.
fn rewrites_rule(record: &ScheduleRecord, present: &Flag, rollout: &Rollout) -> bool {
    if let Some(intent) = intent_of(record) {
        return edits(intent).any(|edit| match edit {
            Edit::TurnOn(share) => {
                let is_for_all = share.conditions.is_empty()
                    && share.split.is_empty()
                    && share.basis_points.is_none_or(|share| share == BUCKETS);
                share.conditions == rollout.conditions
                    || (!intent.is_end && (share.only || is_for_all))
            }
            Edit::TurnOff(audience) => audience.conditions == rollout.conditions,
            _ => false,
        });
    }

    let served = |flag: &Flag| {
        let mut rules = flag.rules.iter();
        let rule = rules.find(|rule| rule.conditions == rollout.conditions)?;
        rule.serve.clone()
    };
    written_change(record).is_some_and(|change| {
        // Only what differs from the reviewed rules is written.
        let base = change.base.as_ref().unwrap_or(present);
        written(change, "rules").is_some_and(|flag| served(flag) != served(base))
    })
}

impl State {
    fn first_schedule(
        &self,
        flag: &FlagRecord,
        by_ms: i64,
        is_wanted: impl Fn(&ScheduleRecord) -> bool,
    ) -> Option<Reason> {
        let queue = self.schedules.queue_of(&key(&flag.environment, &flag.flag));
        let record = queue
            .iter()
            .take_while(|record| time_ms(record) <= by_ms)
            .find(|record| is_wanted(record) && !self.lacks_rights(record))?;

        Some(Reason::CutShort {
            schedule: record.schedule.clone(),
            time_ms: time_ms(record),
        })
    }

    /// When a pending schedule is to turn the flag on again.
    pub(super) fn restore_time_ms(&self, flag: &FlagRecord) -> Option<i64> {
        let queue = self.schedules.queue_of(&key(&flag.environment, &flag.flag));
        let record = queue
            .iter()
            .find(|record| restores(record) && !self.lacks_rights(record))?;
        Some(time_ms(record))
    }

    /// By when a rollout can be expected to complete.
    pub(crate) fn rollout_end_ms(&self, flag: &FlagRecord, rollout: &Rollout) -> i64 {
        let remaining_ms: i64 = rollout
            .stages
            .iter()
            .filter(|stage| stage.basis_points >= rollout.basis_points)
            .map(|stage| i64::from(stage.seconds) * 1_000)
            .sum();
        let start_ms = self
            .freeze_at(&flag.environment, self.log_time_ms())
            .and_then(|freeze| freeze.until_ms())
            .unwrap_or(self.log_time_ms());

        start_ms + remaining_ms + ROLLOUT_MARGIN_MS
    }

    /// Until when an experiment can be expected to enroll users.
    pub(crate) fn enrollment_end_ms(&self, experiment: &ExperimentRecord) -> i64 {
        planned_close_ms(experiment).unwrap_or(self.log_time_ms() + EXPERIMENT_HORIZON_MS)
    }

    /// The schedule that will end the rollout before it can be expected to complete.
    pub(super) fn rollout_ending(&self, flag: &FlagRecord, rollout: &Rollout) -> Option<Reason> {
        let present = flag.definition.as_ref()?;
        self.first_schedule(flag, self.rollout_end_ms(flag, rollout), |record| {
            let archives = written_change(record).is_none();
            archives || turns_off(record) || rewrites_rule(record, present, rollout)
        })
    }

    /// The schedule that will turn the experiment's flag off for good, while it still enrolls users.
    pub(super) fn experiment_ending(
        &self,
        flag: &FlagRecord,
        experiment: &ExperimentRecord,
    ) -> Option<Reason> {
        let is_taken_back = |record: &ScheduleRecord| {
            let Some(start) = intent_of(record).filter(|intent| !intent.is_end) else {
                return false;
            };
            let queue = self.schedules.queue_of(&key(&flag.environment, &flag.flag));
            let mut intents = queue.iter().filter_map(|other| intent_of(other));
            intents.any(|other| other.is_end && other.change == start.change)
        };

        self.first_schedule(flag, self.enrollment_end_ms(experiment), |record| {
            turns_off(record) && !is_taken_back(record)
        })
    }
}
