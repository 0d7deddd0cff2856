//! The standing of a flag's pending schedules.

use std::sync::Arc;

use featureops_proto::internal::targeting::edits;
use featureops_proto::log::{FlagRecord, ScheduleRecord};
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::{Collection, Name};

use super::{Barrier, Reason, Standing, Subject};
use crate::State;
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::flags::stages::{ends_a_change, is_launch, overtakes};
use crate::state::key;
use crate::traffic::{ActiveHold, Hold, HoldEnd};

fn action_of(record: &ScheduleRecord) -> Option<&Action> {
    record.definition.as_ref()?.action.as_ref()
}

fn archives(record: &ScheduleRecord) -> bool {
    matches!(action_of(record), Some(Action::Archive(_)))
}

impl State {
    /// The standings of a flag's pending schedules, in the order in which they run.
    #[must_use]
    pub fn flag_schedule_standings(&self, environment: &str, flag: &str) -> Vec<Standing> {
        self.flag_record(environment, flag)
            .map(|record| self.schedule_standings(record))
            .unwrap_or_default()
    }

    pub(super) fn schedule_standings(&self, flag: &FlagRecord) -> Vec<Standing> {
        let queue = self.schedules.queue_of(&key(&flag.environment, &flag.flag));

        let mut all = Vec::new();
        for (position, record) in queue.iter().enumerate() {
            let (earlier, rest) = queue.split_at(position);
            let name = Name::format(&record.environment, Collection::Schedules, &record.schedule);
            let mut reasons = Vec::from_iter(self.schedule_failure(flag, record, &name, earlier));
            reasons.extend(self.schedule_waits(record, rest));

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

    /// Why the schedule does not run at its time. `rest` has the flag's schedules from this one on.
    fn schedule_waits(&self, record: &ScheduleRecord, rest: &[Arc<ScheduleRecord>]) -> Vec<Reason> {
        let is_due = time_ms(record) <= self.log_time_ms();
        let holds = self.holds_at_its_time(record);
        if holds.is_empty() {
            let is_spaced_out = is_due
                && (!self.is_spaced(record)
                    || self
                        .companions(record)
                        .iter()
                        .any(|other| !self.is_spaced(other)));
            return Vec::from_iter(is_spaced_out.then_some(Reason::Spaced));
        }

        let reason = |by: ActiveHold| {
            let flag = self.held_flag(record, &by);
            match self.missed_in_freeze(record, rest, &by) {
                Some(missed) => missed,
                None if is_due => Reason::Overdue { flag, by },
                None => Reason::Held { flag, by },
            }
        };
        holds.into_iter().map(reason).collect()
    }

    /// The holds that stop the schedule now if it is due, and otherwise those that are foreseen for its time.
    fn holds_at_its_time(&self, record: &ScheduleRecord) -> Vec<ActiveHold> {
        let due_ms = time_ms(record);
        let mut holds = self.schedule_holds(record);
        if due_ms <= self.log_time_ms() {
            return holds;
        }

        // A prerequisite is often launched by an earlier schedule or a ramp of its own.
        let (environment, flag) = flag_of(record);
        let own_record = self.flag_record(&environment, &flag);
        let definition = own_record.and_then(|stored| stored.definition.as_ref());
        let may_be_met = |active: &ActiveHold| match &active.end {
            HoldEnd::PrerequisiteMet(required) => {
                let queue = self.schedules.queue_of(&key(&record.environment, required));
                let mut prerequisites = definition.into_iter().flat_map(|flag| &flag.prerequisites);
                queue.first().is_some_and(|first| time_ms(first) <= due_ms)
                    || prerequisites.any(|wanted| {
                        wanted.flag == *required && !self.is_unmet_at(&environment, wanted, due_ms)
                    })
            }
            _ => false,
        };
        holds.retain(|active| {
            active.hold != Hold::Freeze && active.lasts_to(due_ms) && !may_be_met(active)
        });

        if let Some(freeze) = self.freeze_at(&record.environment, due_ms)
            && self.obeys_freezes(record)
        {
            holds.push(freeze);
        }
        holds
    }

    /// Whether a freeze at its time would stop the schedule.
    pub(crate) fn obeys_freezes(&self, record: &ScheduleRecord) -> bool {
        self.obeys_holds(record)
            || self
                .companions(record)
                .iter()
                .any(|other| self.obeys_holds(other))
    }

    /// The flag that has the hold: the schedule's own, or that of another part of its change.
    pub(crate) fn held_flag(&self, record: &ScheduleRecord, active: &ActiveHold) -> String {
        let (environment, flag) = flag_of(record);
        if matches!(active.hold, Hold::Freeze | Hold::Restore) {
            return flag;
        }

        let companions = self.companions(record);
        let other_flags = companions.iter().map(|other| flag_of(other).1);
        std::iter::once(flag.clone())
            .chain(other_flags)
            .find(|candidate| self.holds(&environment, candidate).contains(active))
            .unwrap_or(flag)
    }

    /// The reason if the hold is a freeze during which a later schedule overtakes this one.
    fn missed_in_freeze(
        &self,
        record: &ScheduleRecord,
        rest: &[Arc<ScheduleRecord>],
        active: &ActiveHold,
    ) -> Option<Reason> {
        if active.hold != Hold::Freeze {
            return None;
        }

        let until_ms = active.until_ms()?;
        let overtaking = rest.iter().find(|later| {
            time_ms(later) < until_ms
                && overtakes(later, record)
                && (ends_a_change(later) || !self.obeys_freezes(later))
        })?;
        Some(Reason::MissedInFreeze {
            until_ms,
            by: overtaking.schedule.clone(),
        })
    }
}
