//! Segments: their references, the validation of writes, and their API view.
//!
//! ```text
//!   checkout ── references ──> beta ── references ──> staff
//!   Links: (environment, beta, flag checkout), (environment, staff, segment beta)
//! ```
//!
//! After every write, every segment referenced by a live flag or segment exists, there is no cycle, and no
//! chain has more than [`MAX_LEVELS`](crate::flags::dependency_graph::MAX_LEVELS) links. A referenced segment thus cannot be
//! deleted, even by an import. The index is derived from the definitions and is not in snapshots.

mod units;

use std::collections::BTreeSet;

use featureops_proto::internal::names;
use featureops_proto::internal::value::string_of;
use featureops_proto::log::{FlagRecord, Refusal, SegmentRecord};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Flag, Segment};
use featureops_proto::{Collection, Name, timestamp_if_set};
use prost_types::value::Kind;
pub use units::{Shards, Units, hashes_of};

use crate::State;
use crate::apply::{invalid, wrong_state};
use crate::flags::above;
use crate::flags::dependency_graph::check_levels;
use crate::replay::levels;
use crate::state::{Key, key};

/// Segments of an environment.
pub const MAX_SEGMENTS: usize = 1_000;
/// Segments over all environments.
pub const MAX_SEGMENTS_OVER_ALL: usize = 100_000;
/// Clauses of a segment.
pub const MAX_CLAUSES: usize = 64;
/// Maximum other segments that one segment references.
pub const MAX_NAMED: usize = 64;
/// Bytes of one encoded definition.
pub const MAX_SEGMENT_BYTES: usize = 64 << 10;
/// Units on the list of one segment.
pub const MAX_UNITS: u64 = 4 << 20;
/// Units on all lists.
pub const MAX_UNITS_OVER_ALL: u64 = 16 << 20;
/// Units of one change of a list.
pub const MAX_CHANGED: usize = 10_000;
/// Maximum referrers listed with a segment, except by [`State::segment_with_users`].
const MAX_USERS_TOLD: usize = 100;

/// A referrer of a segment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    /// A live flag, by id.
    Flag(String),
    /// Another segment, by id.
    Segment(String),
}

impl Default for User {
    /// Sorts before every other value.
    fn default() -> Self {
        Self::Flag(String::new())
    }
}

/// A live flag's segment references.
pub fn links_of_flag(record: &FlagRecord) -> impl Iterator<Item = (String, String, User)> + '_ {
    let live = super::unarchived_definition(record).into_iter();
    live.flat_map(named_by_flag).map(|named| {
        (
            record.environment.clone(),
            named.to_owned(),
            User::Flag(record.flag.clone()),
        )
    })
}

/// A segment's segment references.
pub fn links_of_segment(
    record: &SegmentRecord,
) -> impl Iterator<Item = (String, String, User)> + '_ {
    record
        .definition
        .iter()
        .flat_map(named_by_segment)
        .map(|named| {
            (
                record.environment.clone(),
                named.to_owned(),
                User::Segment(record.segment.clone()),
            )
        })
}

/// A time after which a segment's clauses have not changed. Without a recorded one, any write but the first may have changed them.
const fn defined_ms(record: &SegmentRecord) -> i64 {
    match (record.clauses_ms, record.definition_version) {
        (0, 1) => record.create_ms,
        (0, _) => record.update_ms,
        (recorded_ms, _) => recorded_ms,
    }
}

/// Whether a condition references segments.
fn asks(condition: &Condition) -> bool {
    matches!(
        condition.operator(),
        Operator::InSegment | Operator::NotInSegment
    )
}

fn named_by(condition: &Condition) -> impl Iterator<Item = &str> {
    let values = if asks(condition) {
        condition.values.as_slice()
    } else {
        &[]
    };
    values.iter().filter_map(string_of)
}

pub(crate) fn named_by_flag(flag: &Flag) -> impl Iterator<Item = &str> {
    flag.rules
        .iter()
        .flat_map(|rule| &rule.conditions)
        .flat_map(named_by)
}

/// The segments that a segment references.
pub fn named_by_segment(segment: &Segment) -> impl Iterator<Item = &str> {
    segment
        .clauses
        .iter()
        .flat_map(|clause| &clause.conditions)
        .flat_map(named_by)
}

/// Rejects a condition that references a missing segment.
fn check_condition(
    state: &State,
    environment: &str,
    condition: &Condition,
    itself: Option<&str>,
    path: impl Fn(usize) -> String,
) -> Result<(), Refusal> {
    if !asks(condition) {
        return Ok(());
    }
    for (nth, value) in condition.values.iter().enumerate() {
        let Some(Kind::StringValue(id)) = &value.kind else {
            let message = "name segments by their ids, as texts";
            return invalid(&path(nth), "", message);
        };

        if itself != Some(id.as_str()) && !state.segments.contains_key(&key(environment, id)) {
            let message = "no such segment in this environment; create it first, or name another";
            return invalid(&path(nth), id, message);
        }
    }

    Ok(())
}

impl State {
    /// When any segment that a flag references, however indirectly, last changed. 0 without segments.
    pub(crate) fn segments_update_ms(&self, environment: &str, definition: &Flag) -> i64 {
        let names = self.segments_asked(environment, [definition]);
        let records = names
            .iter()
            .filter_map(|name| self.segments.get(&key(environment, name)));
        records.map(|record| record.update_ms).max().unwrap_or(0)
    }

    /// Rejects a flag that references a missing segment.
    pub(crate) fn check_segments_of_flag(
        &self,
        environment: &str,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        for (at, rule) in definition.rules.iter().enumerate() {
            for (nth, condition) in rule.conditions.iter().enumerate() {
                let path = |value| format!("flag.rules[{at}].conditions[{nth}].values[{value}]");
                check_condition(self, environment, condition, None, path)?;
            }
        }
        Ok(())
    }

    /// Rejects a segment with a cycle, or with too many or missing references.
    pub(crate) fn check_segments_of_segment(
        &self,
        id: &Key,
        definition: &Segment,
    ) -> Result<(), Refusal> {
        let environment = id.0.as_str();
        let segment = id.1.as_str();
        for (at, clause) in definition.clauses.iter().enumerate() {
            for (nth, condition) in clause.conditions.iter().enumerate() {
                let path =
                    |value| format!("segment.clauses[{at}].conditions[{nth}].values[{value}]");

                // The cycle check reports a self-reference.
                check_condition(self, environment, condition, Some(segment), path)?;
            }
        }

        let named = named_by_segment(definition).collect::<BTreeSet<_>>().len();
        if named == 0 {
            return Ok(());
        }
        if named > MAX_NAMED {
            let message =
                format!("a segment asks about at most {MAX_NAMED} others; put some of them in one");
            return invalid("segment.clauses", named, message);
        }

        let below = |id: &str| {
            let held = || {
                self.segments
                    .get(&key(environment, id))?
                    .definition
                    .as_ref()
            };

            if id == segment {
                Some(definition)
            } else {
                held()
            }
            .map(named_by_segment)
        };

        let above = |id| {
            self.segment_users
                .of(environment, id)
                .filter_map(|user| match user {
                    User::Flag(_) => None,
                    User::Segment(id) => Some(id.as_str()),
                })
        };

        check_levels(segment, below, above, "segments", "segment.clauses")
    }

    /// Refuses to delete a referenced segment.
    pub(crate) fn check_segment_unnamed(&self, id: &Key, name: &str) -> Result<(), Refusal> {
        let message = match self.segment_users.of(&id.0, &id.1).next() {
            None => return Ok(()),
            Some(User::Flag(flag)) => {
                format!("flag {flag} asks about it; change or archive that flag first")
            }
            Some(User::Segment(segment)) => {
                format!("segment {segment} asks about it; change or delete that segment first")
            }
        };
        wrong_state("name", name, message)
    }

    /// The ids of the live flags that reference a segment, directly or indirectly.
    #[must_use]
    pub fn flags_asking(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        let mut flags = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut waiting = vec![segment.to_owned()];
        while let Some(next) = waiting.pop() {
            for user in self.segment_users.of(environment, &next) {
                match user {
                    User::Flag(flag) => {
                        flags.insert(flag.clone());
                    }
                    User::Segment(other) if seen.insert(other.clone()) => {
                        waiting.push(other.clone())
                    }
                    User::Segment(_) => {}
                }
            }
        }
        flags
    }

    /// The segments that these flags reference, directly or indirectly, by id.
    #[must_use]
    pub fn segments_asked<'f>(
        &self,
        environment: &str,
        flags: impl IntoIterator<Item = &'f Flag>,
    ) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut waiting: Vec<String> = flags
            .into_iter()
            .flat_map(named_by_flag)
            .map(ToOwned::to_owned)
            .collect();

        while let Some(next) = waiting.pop() {
            if found.contains(&next) {
                continue;
            }
            let Some(record) = self.segments.get(&key(environment, &next)) else {
                continue;
            };
            waiting.extend(
                record
                    .definition
                    .iter()
                    .flat_map(named_by_segment)
                    .map(ToOwned::to_owned),
            );

            found.insert(next);
        }

        found
    }

    /// The segments that these flags need, each after those that it names.
    #[must_use]
    pub fn segments_in_order<'f>(
        &self,
        environment: &str,
        flags: impl IntoIterator<Item = &'f Flag>,
    ) -> Vec<String> {
        let mut waiting = self.segments_asked(environment, flags);
        let mut ordered = Vec::new();
        loop {
            let is_ready = |id: &&String| {
                let definition = self
                    .segments
                    .get(&key(environment, id))
                    .and_then(|record| record.definition.as_ref());

                !definition
                    .into_iter()
                    .flat_map(named_by_segment)
                    .any(|named| waiting.contains(named))
            };

            let Some(next) = waiting.iter().find(is_ready).cloned() else {
                return ordered;
            };
            waiting.remove(&next);
            ordered.push(next);
        }
    }

    /// What identifies a segment's conditions and list.
    #[must_use]
    pub fn members_pin(&self, environment: &str, segment: &str) -> String {
        self.pin(&names::resource(environment, "members", segment))
    }

    /// Whether a segment has the same conditions and the same list in two environments.
    #[must_use]
    pub fn is_same_segment(&self, segment: &str, environments: [&str; 2]) -> bool {
        let [one, other] = environments.map(|environment| {
            (
                self.segment(environment, segment)
                    .map(|found| found.clauses),
                self.segment_units(environment, segment)
                    .map(|(list, _)| list.concat())
                    .unwrap_or_default(),
            )
        });
        one == other
    }

    /// A segment with its output fields.
    #[must_use]
    pub fn segment(&self, environment: &str, segment: &str) -> Option<Segment> {
        self.segments
            .get(&key(environment, segment))
            .map(|record| self.segment_message(record, MAX_USERS_TOLD))
    }

    /// Like [`Self::segment`], with all flags and segments that use it. For answers to people.
    #[must_use]
    pub fn segment_with_users(&self, environment: &str, segment: &str) -> Option<Segment> {
        self.segments
            .get(&key(environment, segment))
            .map(|record| self.segment_message(record, usize::MAX))
    }

    /// A time after which a segment's clauses have not changed. Its labels and its list may have.
    #[must_use]
    pub fn segment_defined_ms(&self, environment: &str, segment: &str) -> Option<i64> {
        let record = self.segments.get(&key(environment, segment))?;
        Some(defined_ms(record))
    }

    /// The time of its clauses that a segment records when it is written. `kept` is its record, if the write keeps the clauses.
    pub(crate) fn clauses_ms(&self, kept: Option<&SegmentRecord>, now_ms: i64) -> i64 {
        if self.feature_level() < levels::DATED_CLAUSES {
            return 0;
        }
        kept.map_or(now_ms, defined_ms)
    }

    /// Segments of an environment whose id is above `after`, by id.
    #[must_use]
    pub fn segments(&self, environment: &str, after: &str, limit: usize) -> Vec<Segment> {
        let records = above(&self.segments, environment, after);
        records
            .take(limit)
            .map(|record| self.segment_message(record, MAX_USERS_TOLD))
            .collect()
    }

    /// Borrows an environment's segments by key.
    pub fn environment_segments<'s>(
        &'s self,
        environment: &'s str,
    ) -> impl Iterator<Item = &'s SegmentRecord> {
        above(&self.segments, environment, "").map(AsRef::as_ref)
    }

    /// A segment's shared list and the version at which it last changed; `None` if it is empty.
    #[must_use]
    pub fn segment_units(&self, environment: &str, segment: &str) -> Option<(Shards, u64)> {
        let key = key(environment, segment);
        let units = self.segment_units.get(&key)?;
        let version = self
            .segments
            .get(&key)
            .map_or(0, |record| record.units_version);
        Some((units.shards(), version))
    }

    fn segment_message(&self, record: &SegmentRecord, most_users: usize) -> Segment {
        let mut segment = record.definition.clone().unwrap_or_default();
        segment.name = Name::format(&record.environment, Collection::Segments, &record.segment);
        segment.segment_version = record.version;
        segment.etag = etag(record);
        segment.create_time = timestamp_if_set(record.create_ms);
        segment.update_time = timestamp_if_set(record.update_ms);
        segment.unit_count = self
            .segment_units
            .get(&key(&record.environment, &record.segment))
            .map_or(0, Units::len);

        for user in self.segment_users.of(&record.environment, &record.segment) {
            let (told, id) = match user {
                User::Flag(id) => (&mut segment.used_by_flags, id),
                User::Segment(id) => (&mut segment.used_by_segments, id),
            };

            if told.len() < most_users {
                told.push(id.clone());
            }
        }

        let mut flags = self.flags_excluding(&record.environment, &record.segment);
        flags.extend(std::mem::take(&mut segment.used_by_flags));
        segment.used_by_flags = flags.into_iter().take(most_users).collect();

        segment
    }
}

/// Changes with the definition, not with the list.
pub fn etag(record: &SegmentRecord) -> String {
    format!("s{}", record.definition_version)
}
