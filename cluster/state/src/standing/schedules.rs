//! The standing of a flag's pending schedules.

use std::sync::Arc;

use featureops_proto::internal::flag::{FIELDS, Kind};
use featureops_proto::internal::targeting::edits;
use featureops_proto::log::{FlagRecord, ScheduleRecord};
use featureops_proto::v1::GuardAction;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::{Collection, Name};

use super::{Barrier, Reason, Standing, Subject};
use crate::State;
use crate::access::changes::change_of;
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::flags::stages::{ends_a_change, is_launch};
use crate::guards::rollouts;
use crate::state::key;

fn action_of(record: &ScheduleRecord) -> Option<&Action> {
    record.definition.as_ref()?.action.as_ref()
}

fn archives(record: &ScheduleRecord) -> bool {
    matches!(action_of(record), Some(Action::Archive(_)))
}

/// Whether the schedule fails once a later one has run. An end does not, and neither does a change of labels.
fn can_be_overtaken(record: &ScheduleRecord) -> bool {
    let is_label = |path: &String| {
        FIELDS
            .iter()
            .any(|(name, kind)| name == path && *kind == Kind::Label)
    };
    let only_labels = match action_of(record) {
        Some(Action::Change(change)) => change
            .update_mask
            .as_ref()
            .is_some_and(|mask| !mask.paths.is_empty() && mask.paths.iter().all(is_label)),
        _ => false,
    };
    !only_labels && intent_of(record).is_none_or(|intent| !intent.is_end)
}

impl State {
    pub(super) fn schedule_standings(&self, flag: &FlagRecord) -> Vec<Standing> {
        let queue = self.schedules.queue_of(&key(&flag.environment, &flag.flag));

        let mut all = Vec::new();
        for (position, record) in queue.iter().enumerate() {
            let (earlier, rest) = queue.split_at(position);
            let name = Name::format(&record.environment, Collection::Schedules, &record.schedule);
            let mut reasons = Vec::from_iter(self.schedule_failure(flag, record, &name, earlier));
            reasons.extend(self.schedule_freeze(record, rest));
            reasons.extend(
                self.schedule_hold(flag, record)
                    .or_else(|| self.cause_of_delay(record)),
            );

            all.push(Standing::new(
                Subject::Schedule,
                name,
                &flag.flag,
                time_ms(record),
                reasons,
            ));
        }
        all
    }

    /// Why the schedule would fail if its time came now, after the `earlier` ones of its flag.
    fn schedule_failure(
        &self,
        flag: &FlagRecord,
        record: &ScheduleRecord,
        name: &str,
        earlier: &[Arc<ScheduleRecord>],
    ) -> Option<Reason> {
        // Any earlier schedule but a launch may turn the flag on again.
        let stays_off = flag.definition.iter().any(|definition| definition.disabled)
            && earlier.iter().all(|other| other.was_on && is_launch(other))
            && !std::iter::once(record)
                .chain(earlier.iter().map(Arc::as_ref))
                .any(|launch| self.turns_back_on(launch));

        if flag.archived || earlier.iter().any(|other| archives(other)) {
            Some(Reason::NoUsers(Barrier::Archived))
        } else if self.lacks_rights(record) {
            Some(Reason::AuthorLacksRights)
        } else if archives(record) && self.must_stay(flag) {
            Some(Reason::CannotArchive)
        } else if stays_off && self.is_launch(name) {
            Some(Reason::NoUsers(Barrier::Off))
        } else {
            self.overtaking_schedule(&record.environment, &record.schedule)
                .map(|by| Reason::Overtaken { by })
        }
    }

    /// Whether a launch turns its flag on again. It does if a schedule turned the flag off, and fails if a person did.
    fn turns_back_on(&self, launch: &ScheduleRecord) -> bool {
        let turns_on = intent_of(launch)
            .is_some_and(|intent| edits(intent).any(|edit| matches!(edit, Edit::TurnOn(_))));
        let history = self.history(&flag_of(launch));
        let switch_off = history
            .newest_first()
            .filter_map(|version| Some((version.definition?.disabled, version.schedule)))
            .take_while(|(is_off, _)| *is_off)
            .last();
        turns_on && switch_off.is_some_and(|(_, schedule)| !schedule.is_empty())
    }

    /// Whether the flag cannot be archived. A dependent flag's own schedule may still release it in time.
    fn must_stay(&self, flag: &FlagRecord) -> bool {
        let mut dependents = self.dependents.of(&flag.environment, &flag.flag);
        flag.trip.is_some()
            || flag.experiment != 0
            || dependents
                .any(|other| self.schedules.pending_of(&key(&flag.environment, other)) == 0)
    }

    /// What a freeze does to the schedule. `rest` has the flag's schedules from this one on.
    fn schedule_freeze(
        &self,
        record: &ScheduleRecord,
        rest: &[Arc<ScheduleRecord>],
    ) -> Option<Reason> {
        let due_ms = time_ms(record);
        let now_ms = self.log_time_ms();
        let until_ms = self.thaw_ms(&record.environment, due_ms.max(now_ms))?;
        if self.is_withdrawal(record) {
            return None;
        }

        let overtaking = rest.iter().find(|later| {
            let is_own_end =
                ends_a_change(later) && change_of(&later.schedule) == change_of(&record.schedule);
            (due_ms + 1..until_ms).contains(&time_ms(later))
                && (is_own_end || self.is_withdrawal(later))
        });
        Some(match overtaking {
            Some(later) if can_be_overtaken(record) => Reason::MissedInFreeze {
                until_ms,
                by: later.schedule.clone(),
            },
            _ if due_ms <= now_ms => Reason::Overdue { until_ms },
            _ => Reason::Frozen { until_ms },
        })
    }

    /// Why a schedule whose time has come has not run. The schedules of one change apply together, so each waits for the others.
    fn cause_of_delay(&self, record: &Arc<ScheduleRecord>) -> Option<Reason> {
        if time_ms(record) > self.log_time_ms() {
            return None;
        }

        let mut together = self.rest_of_change(record);
        together.retain(|other| time_ms(other) == time_ms(record));
        together.push(Arc::clone(record));
        if together.iter().any(|part| self.guardrail_holds(part)) {
            return Some(Reason::HeldByGuardrail);
        }
        if let Some(proposal) = together.iter().find_map(|part| self.holding_rollback(part)) {
            return Some(proposal);
        }
        let waiting = together.iter().find(|part| !self.may_run(part, true))?;

        Some(match self.guard_hold_ms(&flag_of(waiting)) {
            0 => Reason::Spaced,
            _ => Reason::HeldByGuardrail,
        })
    }

    /// The proposed rollback for whose answer a schedule waits. It holds the schedules that must wait their turn.
    fn holding_rollback(&self, record: &ScheduleRecord) -> Option<Reason> {
        let flag = flag_of(record);
        if !self.awaits_protection(&flag) || self.may_run(record, false) {
            return None;
        }

        let number = *self.proposed_rollbacks(&flag).first()?;
        Some(Reason::Proposal {
            decision: Name::format(&flag.0, Collection::Decisions, number),
        })
    }

    /// What a kill switch or a guardrail does to a schedule that gives users a variant.
    fn schedule_hold(&self, flag: &FlagRecord, record: &ScheduleRecord) -> Option<Reason> {
        if flag.trip.is_some() {
            return (is_launch(record) && !self.is_withdrawal(record)).then_some(Reason::Tripped);
        }

        let hold_ms = self.guard_hold_ms(&key(&flag.environment, &flag.flag));
        let is_held_stage = hold_ms > time_ms(record) && !self.may_run(record, true);
        if !is_held_stage && !self.guardrail_holds(record) {
            return None;
        }
        Some(match &flag.guard {
            _ if rollouts::is_undone(flag) => Reason::Undone,
            Some(progress) if progress.action() > GuardAction::Hold => Reason::Reduced,
            _ if time_ms(record) <= self.log_time_ms() => Reason::HeldByGuardrail,
            _ => Reason::GuardrailPause,
        })
    }
}
