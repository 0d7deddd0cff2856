//! What the cluster knows of loads: up to when their events are complete, which load owns a period, and who was erased.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::ErasedUser;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{LoadedEvent, LoadedExperiment, ReplacedPeriod, ReplacedRows};
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::replay::levels;
use crate::state::key;
use crate::store::{CLUSTER, Resource, WhenFull};

/// The feature level of loads, and of event ids in the history.
pub(crate) const LEVEL: u32 = levels::LOADS;
/// The feature level of replacing loads, loaded exposures, and erasures that loads respect.
pub(crate) const REPLACING_LEVEL: u32 = levels::REPLACING_LOADS;
/// The feature level from which loads record their columns and periods, and loaded experiments follow their rows.
pub(crate) const TABLES_LEVEL: u32 = levels::LOADED_TABLES;

impl Resource for LoadedExperiment {
    const COLLECTION: &'static str = "loaded-experiments";
    const LEVEL: u32 = TABLES_LEVEL;
    const MAX_RECORDS: usize = 100_000;
    const MAX_BYTES: usize = 16 << 10;
    const ESSENTIAL: bool = true;
}

impl Resource for LoadedEvent {
    const COLLECTION: &'static str = "event-loads";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 4_096;
    const MAX_BYTES: usize = 128 << 10;
    const ESSENTIAL: bool = true;
}

/// The id of an event's [`LoadedEvent`].
#[must_use]
pub fn record_id(event: &str) -> String {
    format!("e{:016x}", xxh3_64(event.as_bytes()))
}

/// `None` for an event that arrives as it happens.
#[must_use]
pub fn complete_ms(state: &State, environment: &str, event: &str) -> Option<i64> {
    let stored = state.stored::<LoadedEvent>(environment, &record_id(event))?;
    Some(stored.value.complete_ms).filter(|ms| *ms != 0)
}

impl Resource for ReplacedRows {
    const COLLECTION: &'static str = "replaced-rows";
    const LEVEL: u32 = REPLACING_LEVEL;
    const MAX_RECORDS: usize = 4_096;
    const MAX_BYTES: usize = 768 << 10;
    const AUDIT_NAME: &'static str = "load";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let rows = match self.event.as_str() {
            "" => format!("exposures of {}", self.experiment),
            event => format!("event {event}"),
        };

        let time = featureops_proto::timestamp;
        let describe = |period: &ReplacedPeriod| {
            format!(
                "replaced {rows} from {} until {} by load {}",
                time(period.start_ms),
                time(period.end_ms),
                period.load
            )
        };

        Vec::from_iter(
            self.periods
                .iter()
                .max_by_key(|period| period.position)
                .map(describe),
        )
    }
}

impl Resource for ErasedUser {
    const COLLECTION: &'static str = "erased-users";
    const LEVEL: u32 = REPLACING_LEVEL;
    const MAX_RECORDS: usize = 1_000_000;
    const MAX_BYTES: usize = 64;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    /// The longest retention of the history. No load takes older rows.
    const RETENTION_MS: Option<i64> = Some(400 * DAY_MS);
    const ESSENTIAL: bool = true;
}

/// The id of the [`ReplacedRows`] of an experiment's exposures. An event's is its [`record_id`].
#[must_use]
pub fn exposures_id(experiment: &str) -> String {
    format!("x{:016x}", xxh3_64(experiment.as_bytes()))
}

/// The id of a user's [`ErasedUser`].
#[must_use]
pub fn erased_id(user_hash: u64) -> String {
    format!("u{user_hash:016x}")
}

/// The periods once `new` has taken its time from the others.
#[must_use]
pub fn with_period(periods: &[ReplacedPeriod], new: ReplacedPeriod) -> Vec<ReplacedPeriod> {
    let before = periods.iter().map(|period| ReplacedPeriod {
        end_ms: period.end_ms.min(new.start_ms),
        ..*period
    });
    let after = periods.iter().map(|period| ReplacedPeriod {
        start_ms: period.start_ms.max(new.end_ms),
        ..*period
    });
    before
        .chain([new])
        .chain(after)
        .filter(|period| period.start_ms < period.end_ms)
        .collect()
}

/// An experiment that has stopped or was tripped, for the exposures that were still under way.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StoppedExperiment {
    pub number: u32,
    pub flag: String,
    /// From the start of its last phase to its stop.
    pub span_ms: std::ops::RangeInclusive<i64>,
    /// Its flag's rules may no longer be those of that time.
    pub is_flag_changed: bool,
    /// Its flag serves the safe variant now, whatever its rules say.
    pub is_flag_tripped: bool,
    /// A layer, a holdout or a tripped flag's rules kept users out, and an evaluation no longer shows whom.
    pub has_outsiders: bool,
}

impl State {
    /// An environment's experiments whose late events may still arrive. Empty below [`REPLACING_LEVEL`].
    #[must_use]
    pub fn lately_stopped(&self, environment: &str) -> Vec<StoppedExperiment> {
        if self.feature_level() < REPLACING_LEVEL {
            return Vec::new();
        }

        let mut numbers: Vec<u32> = self.ended.iter().map(|(_, _, number)| *number).collect();
        let tripped = self
            .unarchived_experiments()
            .filter(|record| record.state() == Phase::Tripped);
        numbers.extend(tripped.map(|record| record.number));
        numbers.sort_unstable();
        numbers.dedup();
        let describe = |number: u32| {
            let record = self
                .experiments
                .get(&number)
                .filter(|record| record.environment == environment)?;

            let definition = record.definition.as_ref()?;
            let end_ms = crate::experiments::optimizer::follow_up_end_ms(record)?;
            let holds_everywhere = || {
                self.holdouts(environment, "", usize::MAX)
                    .iter()
                    .any(|holdout| holdout.everywhere)
            };

            let flag = self.flag_record(environment, &definition.flag)?;
            let has_rules = || {
                self.flag(environment, &definition.flag)
                    .is_none_or(|flag_definition| !flag_definition.rules.is_empty())
            };

            Some(StoppedExperiment {
                number,
                flag: definition.flag.clone(),
                span_ms: crate::experiments::optimizer::phase_start_ms(record)..=end_ms,
                is_flag_changed: flag.update_ms > record.end_ms.max(end_ms),
                is_flag_tripped: flag.trip.is_some(),
                has_outsiders: !(definition.layer.is_empty() && definition.holdouts.is_empty())
                    || holds_everywhere()
                    || (flag.trip.is_some() && has_rules()),
            })
        };

        numbers.into_iter().filter_map(describe).collect()
    }

    /// The log time of an event's first replacing load.
    pub fn replaced_since_ms(&self, environment: &str, event: &str) -> Option<i64> {
        self.store
            .get(
                ReplacedRows::COLLECTION,
                &key(environment, &record_id(event)),
            )
            .map(|record| record.create_ms)
    }

    /// The log time from which an event has arrived by loads, if it still does.
    pub(crate) fn loaded_since_ms(&self, environment: &str, event: &str) -> Option<i64> {
        let plain = self.store.get(
            LoadedEvent::COLLECTION,
            &key(environment, &record_id(event)),
        );
        let is_complete = || complete_ms(self, environment, event).is_some();
        let plain = match plain {
            Some(record) if is_complete() => Some(record.create_ms),
            _ => None,
        };
        plain
            .into_iter()
            .chain(self.replaced_since_ms(environment, event))
            .min()
    }

    /// The first period within `span` that replacing loads have skipped, although they have brought later rows.
    pub(crate) fn skipped_period(
        &self,
        environment: &str,
        event: &str,
        span: (i64, i64),
    ) -> Option<(i64, i64)> {
        complete_ms(self, environment, event)?;
        let periods = self
            .stored::<ReplacedRows>(environment, &record_id(event))?
            .value
            .periods;

        // Plain loads may have brought the rows before the first period.
        let has_plain =
            self.loaded_since_ms(environment, event) < self.replaced_since_ms(environment, event);
        let first = if has_plain { i64::MAX } else { i64::MIN };
        let ends = std::iter::once(first).chain(periods.iter().map(|period| period.end_ms));
        let skipped = ends
            .zip(&periods)
            .map(|(end_ms, next)| (end_ms.max(span.0), next.start_ms.min(span.1)));
        skipped
            .into_iter()
            .find(|(start_ms, end_ms)| start_ms < end_ms)
    }

    /// The log time of a user's last erasure, from [`REPLACING_LEVEL`] on.
    pub fn erased_ms(&self, environment: &str, user_hash: u64) -> Option<i64> {
        let id = erased_id(user_hash);
        let found = [environment, CLUSTER]
            .map(|scope| self.store.get(ErasedUser::COLLECTION, &key(scope, &id)));
        found
            .into_iter()
            .flatten()
            .map(|record| record.update_ms)
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_period_cuts_and_splits_the_earlier_ones() {
        let period = |(start_ms, end_ms, load)| ReplacedPeriod {
            start_ms,
            end_ms,
            load,
            ..Default::default()
        };

        let after = |loads: &[(i64, i64, u32)]| {
            loads
                .iter()
                .fold(Vec::new(), |all, load| with_period(&all, period(*load)))
        };

        assert_eq!(
            after(&[(0, 10, 1), (4, 6, 2)]),
            [(0, 4, 1), (4, 6, 2), (6, 10, 1)].map(period)
        );

        assert_eq!(
            after(&[(0, 3, 1), (5, 9, 2), (2, 9, 3)]),
            [(0, 2, 1), (2, 9, 3)].map(period)
        );

        assert_eq!(
            after(&[(5, 9, 1), (0, 2, 2)]),
            [(0, 2, 2), (5, 9, 1)].map(period)
        );
    }
}
