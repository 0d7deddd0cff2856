//! Stores scheduled changes: the pending ones in time order, and the most recent finished ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_proto::log::ScheduleRecord;
use featureops_proto::v1::Schedule;
use featureops_proto::v1::schedule::State as Phase;
use featureops_proto::{Collection, Name, timestamp_if_set, unix_ms};
use prost::Message as _;

use crate::State;
use crate::flags::above;
use crate::flags::stages::{drops_prerequisite, ends_a_change};
use crate::state::{Key, key};
use crate::traffic::{ActiveHold, HoldEnd, Mover};

/// Maximum pending schedules over all environments.
pub const MAX_PENDING: usize = 10_000;
/// Maximum pending schedules per flag.
pub const MAX_PENDING_OF_FLAG: usize = 100;
/// Maximum finished schedules over all environments.
pub const MAX_FINISHED: usize = 1_000;
/// Encoded bytes of one schedule.
pub const MAX_SCHEDULE_BYTES: usize = 512 << 10;
/// Encoded bytes of all schedules.
pub const MAX_SCHEDULES_BYTES: usize = 64 << 20;

/// All schedules. The indexes are derived from the records.
#[derive(Debug, Clone, Default)]
pub struct Schedules {
    records: BTreeMap<Key, Arc<ScheduleRecord>>,
    /// Pending schedules by time.
    due: BTreeSet<(i64, Key)>,
    /// The ids of the pending schedules, by flag.
    of_flag: BTreeMap<Key, BTreeSet<String>>,
    /// Finished schedules, in order of completion.
    finished: BTreeSet<(u64, Key)>,
    bytes: usize,
}

impl Schedules {
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// All records, by name.
    pub fn all(&self) -> impl Iterator<Item = &ScheduleRecord> {
        self.records.values().map(AsRef::as_ref)
    }

    pub fn get(&self, key: &Key) -> Option<&Arc<ScheduleRecord>> {
        self.records.get(key)
    }

    /// The number of pending schedules over all environments.
    pub fn pending(&self) -> usize {
        self.due.len()
    }

    /// The number of a flag's pending schedules.
    pub fn pending_of(&self, flag: &Key) -> usize {
        self.of_flag.get(flag).map_or(0, BTreeSet::len)
    }

    /// A flag's pending schedules, in the order in which they run.
    pub fn queue_of(&self, flag: &Key) -> Vec<Arc<ScheduleRecord>> {
        let ids = self.of_flag.get(flag).into_iter().flatten();
        let mut queue: Vec<_> = ids
            .filter_map(|id| self.records.get(&key(&flag.0, id)))
            .cloned()
            .collect();
        queue.sort_by_key(|record| time_ms(record));
        queue
    }

    /// Encoded bytes of all.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Inserts or replaces a record.
    pub fn put(&mut self, record: Arc<ScheduleRecord>) {
        let key = key(&record.environment, &record.schedule);
        self.take(&key);
        self.bytes += record.encoded_len();
        if record.state() == Phase::Pending {
            self.due.insert((time_ms(&record), key.clone()));
            self.of_flag
                .entry(flag_of(&record))
                .or_default()
                .insert(record.schedule.clone());
        } else {
            self.finished.insert((record.finish_position, key.clone()));
        }
        self.records.insert(key, record);
    }

    /// Removes a record, if there is one.
    pub fn take(&mut self, key: &Key) -> Option<Arc<ScheduleRecord>> {
        let record = self.records.remove(key)?;
        self.bytes = self.bytes.saturating_sub(record.encoded_len());
        if record.state() == Phase::Pending {
            self.due.remove(&(time_ms(&record), key.clone()));
            let flag = flag_of(&record);
            if let Some(ids) = self.of_flag.get_mut(&flag) {
                ids.remove(&record.schedule);
                if ids.is_empty() {
                    self.of_flag.remove(&flag);
                }
            }
        } else {
            self.finished.remove(&(record.finish_position, key.clone()));
        }
        Some(record)
    }

    /// Evicts and returns the oldest finished schedules that exceed the limits.
    pub fn forget_oldest(&mut self) -> Vec<Arc<ScheduleRecord>> {
        let mut gone = Vec::new();
        while self.finished.len() > MAX_FINISHED {
            let Some((_, key)) = self.finished.first().cloned() else {
                break;
            };
            gone.extend(self.take(&key));
        }
        gone
    }

    /// Finished schedules, newest first.
    pub fn finished(&self) -> impl Iterator<Item = &ScheduleRecord> {
        self.finished
            .iter()
            .rev()
            .filter_map(|(_, key)| self.records.get(key))
            .map(AsRef::as_ref)
    }

    /// Due schedules, in time order.
    fn due(&self, now_ms: i64) -> impl Iterator<Item = &ScheduleRecord> {
        let come = self
            .due
            .iter()
            .take_while(move |(time_ms, _)| *time_ms <= now_ms);
        come.filter_map(|(_, key)| self.records.get(key))
            .map(AsRef::as_ref)
    }

    /// Its bounds, for Q1.
    pub fn check(&self) -> Result<(), String> {
        let most = |name: &str, value: usize, bound: usize| {
            if value <= bound {
                Ok(())
            } else {
                Err(format!("{name}: {value}, bound {bound}"))
            }
        };

        most("schedules to come", self.due.len(), MAX_PENDING)?;
        most("schedules that are over", self.finished.len(), MAX_FINISHED)?;

        // Finishing adds a reason, so a full table may exceed the limit by the finished schedules' reasons.
        most(
            "bytes of schedules",
            self.bytes,
            MAX_SCHEDULES_BYTES + (MAX_FINISHED + 1) * 4_096,
        )?;

        most(
            "schedules of a flag",
            self.of_flag.values().map(BTreeSet::len).max().unwrap_or(0),
            MAX_PENDING_OF_FLAG,
        )
    }
}

/// The log time at which it is due.
pub fn time_ms(record: &ScheduleRecord) -> i64 {
    record
        .definition
        .as_ref()
        .and_then(|definition| definition.time.as_ref())
        .map_or(0, unix_ms)
}

/// The flag that it changes.
pub fn flag_of(record: &ScheduleRecord) -> Key {
    key(
        &record.environment,
        record
            .definition
            .as_ref()
            .map_or("", |definition| definition.flag.as_str()),
    )
}

pub fn intent_of(record: &ScheduleRecord) -> Option<&featureops_proto::v1::ScheduleIntent> {
    record.definition.as_ref()?.intent.as_deref()
}

/// Changes with its state.
pub fn etag(record: &ScheduleRecord) -> String {
    format!("s{}", record.version)
}

impl State {
    /// A schedule with its output fields.
    #[must_use]
    pub fn schedule(&self, environment: &str, schedule: &str) -> Option<Schedule> {
        self.schedules
            .get(&key(environment, schedule))
            .map(|record| message(record))
    }

    /// Schedules of an environment whose id is above `after`, by id; of one flag only, if one is named.
    #[must_use]
    pub fn schedules(
        &self,
        environment: &str,
        after: &str,
        limit: usize,
        flag: &str,
        finished: bool,
    ) -> Vec<Schedule> {
        above(&self.schedules.records, environment, after)
            .filter(|record| finished || record.state() == Phase::Pending)
            .filter(|record| {
                flag.is_empty()
                    || record
                        .definition
                        .as_ref()
                        .is_some_and(|definition| definition.flag == flag)
            })
            .take(limit)
            .map(|record| message(record))
            .collect()
    }

    /// A flag's pending schedules, in the order in which they run.
    #[must_use]
    pub fn pending_schedules(&self, environment: &str, flag: &str) -> Vec<Schedule> {
        self.schedules
            .queue_of(&key(environment, flag))
            .iter()
            .map(|record| message(record))
            .collect()
    }

    /// A flag's finished schedules in the order in which they finished, if one of them has passed a schedule that still waits.
    /// Otherwise none.
    #[must_use]
    pub fn schedules_out_of_order(&self, environment: &str, flag: &str) -> Vec<Schedule> {
        let id = key(environment, flag);
        let is_passed = |record: &Arc<ScheduleRecord>| {
            time_ms(record) < self.log_time_ms() && self.was_passed(record)
        };
        if !self.schedules.queue_of(&id).iter().any(is_passed) {
            return Vec::new();
        }

        let of_flag = self
            .schedules
            .finished()
            .filter(|record| flag_of(record) == id);
        let mut finished: Vec<Schedule> = of_flag.map(message).collect();
        finished.reverse();
        finished
    }

    /// Schedules that may run now, in the order of their times: their time has come, and no hold stops them.
    /// One that may widen a rollout also waits for the stage before it.
    #[must_use]
    pub fn due_schedules(&self, limit: usize) -> Vec<Schedule> {
        let mut flags = BTreeSet::new();
        self.schedules
            .due(self.clock.now_ms())
            .filter(|record| {
                let is_first = flags.insert(flag_of(record));
                self.schedule_holds(record).is_empty()
                    && (is_first || !self.keeps_pace(record))
                    && self.is_spaced(record)
                    && !self.yields_to_end(record)
            })
            .take(limit)
            .map(message)
            .collect()
    }

    /// The holds that keep a pending schedule from running, if its time has come. None stops a decrease.
    /// It runs in one entry with its companions, so it waits for their holds too.
    pub(crate) fn schedule_holds(&self, record: &ScheduleRecord) -> Vec<ActiveHold> {
        let companions = self.companions(record);
        let together: Vec<&ScheduleRecord> =
            companions.iter().map(Arc::as_ref).chain([record]).collect();

        let mut holds: Vec<ActiveHold> = together
            .iter()
            .flat_map(|part| self.holds_of_part(part, &together))
            .collect();
        // Until the raise, the state machine refuses a decrease in a freeze too.
        if self.is_below_current_level()
            && together
                .iter()
                .any(|part| self.schedule_frozen_until(part).is_some())
        {
            holds.extend(self.environment_holds(&record.environment));
        }

        holds.sort_by_key(|active| active.hold);
        holds.dedup_by_key(|active| active.hold);
        holds
    }

    fn holds_of_part(
        &self,
        part: &ScheduleRecord,
        together: &[&ScheduleRecord],
    ) -> Vec<ActiveHold> {
        let flag = flag_of(part);
        let mover = if ends_a_change(part) {
            Mover::End
        } else {
            Mover::Schedule
        };

        let mut holds = self.holds_against(&flag.0, &flag.1, mover);
        holds.retain(|active| match &active.end {
            HoldEnd::PrerequisiteMet(required) => !self.may_lift(part, together, required),
            _ => true,
        });
        if !holds.is_empty() && !self.obeys_holds(part) {
            holds.clear();
        }
        holds
    }

    /// Whether a hold can stop this schedule itself. An overtaken one does not wait, because it will fail.
    pub(crate) fn obeys_holds(&self, part: &ScheduleRecord) -> bool {
        let is_overtaken = self
            .overtaking_schedule(&part.environment, &part.schedule)
            .is_some();
        !is_overtaken && !self.is_withdrawal(part) && self.schedule_raises_exposure(part)
    }

    /// Whether a change may be what lets users past an unmet prerequisite, for which it would then wait for ever.
    fn may_lift(
        &self,
        part: &ScheduleRecord,
        together: &[&ScheduleRecord],
        required: &str,
    ) -> bool {
        let reaches_required = |other: &&ScheduleRecord| {
            let (environment, flag) = flag_of(other);
            flag == required || self.resting_on(&environment, &flag).contains(required)
        };
        drops_prerequisite(part, required) || together.iter().any(reaches_required)
    }

    /// Whether any schedule is due.
    #[must_use]
    pub fn is_schedule_due(&self) -> bool {
        self.schedules.due(self.clock.now_ms()).next().is_some()
    }
}

fn message(record: &ScheduleRecord) -> Schedule {
    Schedule {
        name: Name::format(&record.environment, Collection::Schedules, &record.schedule),
        state: record.state,
        reason: record.reason.clone(),
        author: record.author.clone(),
        flag_version: record.flag_version,
        create_time: timestamp_if_set(record.create_ms),
        finish_time: timestamp_if_set(record.finish_ms),
        etag: etag(record),
        ..record.definition.clone().unwrap_or_default()
    }
}
