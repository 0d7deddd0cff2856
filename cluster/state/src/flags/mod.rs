//! Flags: versions, history, and the message a reader gets.

pub(crate) mod audiences;
pub(crate) mod bucket_order;
pub(crate) mod carried;
mod changes;
pub(crate) mod dependency_graph;
pub(crate) mod display_names;
pub mod draws;
pub(crate) mod environments;
pub(crate) mod held_variants;
pub(crate) mod intents;
pub(crate) mod named_users;
pub(crate) mod prerequisites;
pub mod relays;
pub(crate) mod scheduled_result;
pub(crate) mod schedules;
pub(crate) mod segments;
pub(crate) mod stages;
pub(crate) mod sticky;
pub(crate) mod switch;

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, FlagHistoryRecord, FlagRecord, Refusal};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{Allocation, Flag, FlagVersionRecord, Principal};
use featureops_proto::{Collection, ErrorCode, Name, timestamp, timestamp_if_set};
use prost::Message as _;

use crate::State;
use crate::access::changes::part;
use crate::access::oversight::default_levels;
use crate::apply::{Context, wrong_state};
use crate::experiments::DEFAULT_COOL_DOWN_SECONDS;
use crate::experiments::allocation::weights_of;
use crate::experiments::exclusions::removed_by;
use crate::state::{Key, key};

/// The rules that a flag may have, the same limit as in evaluation.
pub(crate) const MAX_RULES: usize = 256;
/// Versions of a flag that are kept.
pub const MAX_HISTORY: usize = 100;
/// Bytes of a flag's history: beyond them its oldest versions go, also before there are [`MAX_HISTORY`]. The same on every replica.
pub const MAX_HISTORY_BYTES: usize = 1 << 20;
/// Versions that are kept however long they are: the present one, and one to go back to.
pub const LEAST_HISTORY: usize = 2;

/// Changes of a flag, as its history names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The definition was written.
    Set,
    /// Archived.
    Archive,
    /// An earlier definition was written again.
    Revert,
    /// The definition came with a whole set.
    Import,
    /// Anything else, by name; the definition stayed.
    Other(&'static str),
}

impl Change {
    const fn name(self) -> &'static str {
        match self {
            Self::Set => ChangeKind::Set.as_str(),
            Self::Archive => ChangeKind::Archive.as_str(),
            Self::Revert => ChangeKind::Revert.as_str(),
            Self::Import => ChangeKind::Import.as_str(),
            Self::Other(name) => name,
        }
    }
}

impl State {
    /// The flag's key, if it exists and is not archived.
    pub(crate) fn live_flag(&self, name: &str) -> Result<Key, Refusal> {
        let key = parse(name, Collection::Flags)?;
        match self.flags.get(&key) {
            Some(record) if !record.archived => Ok(key),
            Some(_) => wrong_state(
                "name",
                name,
                "the flag is archived; set it again to bring it back",
            ),
            None => Err(Refusal::new(
                ErrorCode::NotFound,
                "name",
                name,
                "no such flag",
            )),
        }
    }

    /// Counts a change of the flag and puts it in its history. Returns the new version.
    pub(crate) fn change_flag(
        &mut self,
        ctx: &Context,
        key: &Key,
        change: Change,
        decision: &str,
    ) -> u64 {
        let now = ctx.now_ms;
        let Some(record) = self.flag_mut(key) else {
            return 0;
        };
        record.flag_version += 1;
        record.update_ms = now;
        let defines = matches!(
            change,
            Change::Set | Change::Archive | Change::Revert | Change::Import
        );

        if defines {
            record.definition_version = record.flag_version;
        }
        let version = record.flag_version;

        // An owner whose decision was overtaken looks again, also when no event comes.
        let held = record.experiment;
        let definition = if defines {
            record.definition.clone()
        } else {
            None
        };

        // Routine reallocations are many and have their own record, the decision.
        if change != Change::Other(ChangeKind::Reallocate.as_str())
            || self.is_notable_move(ctx, held, decision)
        {
            let is_told = self.feature_level() >= crate::replay::levels::CHANGES_TOLD;
            let history = self.histories.entry(key.clone()).or_insert_with(|| {
                let (environment, flag) = key.clone();
                Arc::new(FlagHistoryRecord {
                    environment,
                    flag,
                    ..FlagHistoryRecord::default()
                })
            });

            let history = Arc::make_mut(history);
            let record = FlagVersionRecord {
                flag_version: version,
                change: change.name().to_owned(),
                principal: Some(ctx.principal.clone()),
                time: Some(timestamp(now)),
                definition,
                decision: decision.to_owned(),
                position: if is_told { ctx.position } else { 0 },
                ..FlagVersionRecord::default()
            };

            history.versions.push(record.encode_to_vec().into());
            shorten(history);
        }

        self.update_measurement(ctx, key);
        if defines {
            self.note_edited_arms(held);
        }
        if let Some(ledger) = self.ledgers.get_mut(&held) {
            ledger.dirty = true;
        }
        version
    }

    /// Whether a reallocation is a ramp's step, removes a harmful variant, or was approved by a person.
    fn is_notable_move(&self, ctx: &Context, experiment: u32, decision: &str) -> bool {
        let number = part(decision, 3).parse().ok();
        let Some((_, decision)) = number.and_then(|number| self.decisions.get(number)) else {
            return false;
        };
        let removes = self
            .experiments
            .get(&experiment)
            .is_some_and(|record| !removed_by(record, decision).is_empty());

        self.feature_level() >= crate::replay::levels::CHANGES_TOLD
            && (removes || decision.policy.starts_with("ramp/") || ctx.is_human())
    }

    /// Flags whose histories had too many bytes for as many versions as are kept, and how many versions went for it.
    #[must_use]
    pub fn shortened_histories(&self) -> (u64, u64) {
        let shortened = self
            .histories
            .values()
            .map(|history| history.shortened)
            .filter(|gone| *gone > 0);
        shortened.fold((0, 0), |(flags, all), gone| (flags + 1, all + gone))
    }

    /// A human command on a flag that an experiment holds keeps autonomous growth off for a while.
    pub(crate) fn cool_down(&mut self, ctx: &Context, key: &Key) {
        let held = self
            .flags
            .get(key)
            .and_then(|flag| self.experiments.get(&flag.experiment));
        let Some(definition) = held.and_then(|experiment| experiment.definition.as_ref()) else {
            return;
        };
        let seconds = definition
            .cool_down_seconds
            .unwrap_or(DEFAULT_COOL_DOWN_SECONDS);
        let until = ctx.now_ms.saturating_add(seconds.saturating_mul(1_000));
        if let Some(record) = self.flag_mut(key) {
            record.cool_down_until_ms = record.cool_down_until_ms.max(until);
        }
    }

    /// A flag with its output fields.
    #[must_use]
    pub fn flag(&self, environment: &str, flag: &str) -> Option<Flag> {
        self.flags
            .get(&key(environment, flag))
            .map(|record| self.flag_message(record))
    }

    pub(crate) fn flag_message(&self, record: &FlagRecord) -> Flag {
        let mut flag = record.definition.clone().unwrap_or_default();
        flag.name = Name::format(&record.environment, Collection::Flags, &record.flag);
        flag.flag_version = record.flag_version;
        flag.etag = etag(record);
        flag.archived = record.archived;
        flag.create_time = timestamp_if_set(record.create_ms);
        flag.update_time = timestamp_if_set(record.update_ms);
        flag.trip.clone_from(&record.trip);
        flag.origin.clone_from(&record.origin);
        flag.autonomy = Some(record.autonomy.unwrap_or_else(default_levels));
        flag.allocation = self.allocation_of(record.experiment);
        flag.held_variants = self.held_variants(record);
        flag.rollout_basis_points =
            crate::guards::rollouts::active(record).map(|rollout| rollout.basis_points);
        flag.rollout_undone = crate::guards::rollouts::is_undone(record);
        flag.rollout_measurement = self.rollout_measurement(record);
        flag.audience_rules = self.audience_rules(record);
        flag.team.clone_from(&record.team);
        flag
    }

    /// The allocation that an experiment serves: while it runs or is paused.
    pub(crate) fn allocation_of(&self, number: u32) -> Option<Allocation> {
        self.allocation_from(self.experiments.get(&number)?)
    }

    /// As [`Self::allocation_of`], for a record that need not be the stored one.
    pub(crate) fn allocation_from(&self, record: &ExperimentRecord) -> Option<Allocation> {
        if !matches!(record.state(), Phase::Running | Phase::Paused) {
            return None;
        }
        let definition = record.definition.as_ref()?;
        let optimizer = record.optimizer.as_ref();
        Some(Allocation {
            salt: optimizer
                .map(|optimizer| optimizer.salt.clone())
                .unwrap_or_default(),
            reserved_salt: optimizer
                .map(|optimizer| optimizer.reserved_salt.clone())
                .unwrap_or_default(),
            reserved_buckets: optimizer.map_or(0, |optimizer| optimizer.reserved_buckets),
            generation: record.generations.len() as u32,
            allocation_version: record.allocation_version,
            runs: record.runs.clone(),
            weights_basis_points: weights_of(&record.runs, definition.arms.len()),
            variants: definition
                .arms
                .iter()
                .map(|arm| arm.variant.clone())
                .collect(),
            experiment_number: record.number,
            unit_attribute: definition.unit_attribute.clone(),
            layer: definition.layer.clone(),
            slots: record.layer_slots.clone(),
            holdouts: self.holdouts_of(record),
            model: crate::experiments::policies::served_model(record),
            removed_arms: crate::experiments::exclusions::removed_arms(record),
            follows_sign_in: record.follows_sign_in,
            layer_by_targeting_key: record.layer_by_targeting_key,
            enrollment_closed: definition.enrollment_close_time.is_some(),
        })
    }

    /// Flags of an environment whose id is above `after`, by id.
    #[must_use]
    pub fn flags(&self, environment: &str, after: &str, limit: usize, archived: bool) -> Vec<Flag> {
        above(&self.flags, environment, after)
            .filter(|record| archived || !record.archived)
            .take(limit)
            .map(|record| self.flag_message(record))
            .collect()
    }

    /// Borrows an environment's flags by key, including archived ones.
    pub fn environment_flags<'s>(
        &'s self,
        environment: &'s str,
    ) -> impl Iterator<Item = &'s FlagRecord> {
        above(&self.flags, environment, "").map(Arc::as_ref)
    }

    /// Versions of a flag; none when there is no such flag.
    #[must_use]
    pub fn flag_history(&self, environment: &str, flag: &str) -> Option<History> {
        let key = key(environment, flag);
        self.flags.get(&key).map(|_| self.history(&key))
    }

    pub(crate) fn history(&self, key: &Key) -> History {
        History(self.histories.get(key).cloned())
    }
}

/// Part of a [`FlagVersionRecord`]. It leaves out the definition, which is slow to decode.
#[derive(prost::Message)]
struct VersionHead {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(string, tag = "2")]
    change: String,
    #[prost(message, optional, tag = "3")]
    principal: Option<Principal>,
    #[prost(string, tag = "6")]
    decision: String,
    #[prost(string, tag = "7")]
    schedule: String,
    #[prost(string, tag = "8")]
    description: String,
    #[prost(uint64, tag = "10")]
    position: u64,
}

/// The kept versions of a flag, shared with State.
#[derive(Debug, Clone)]
pub struct History(Option<Arc<FlagHistoryRecord>>);

impl History {
    /// Newest first, decoded as they are asked for.
    pub fn newest_first(&self) -> impl Iterator<Item = FlagVersionRecord> {
        let versions = self
            .0
            .iter()
            .flat_map(|history| history.versions.iter().rev());
        // The state machine wrote them, and a snapshot's are decoded once when it is read.
        versions.filter_map(|bytes| FlagVersionRecord::decode(bytes.as_ref()).ok())
    }

    /// The definition that the flag had while it had this etag. `None` if that version is not kept.
    #[must_use]
    pub fn definition_with_etag(&self, etag: &str) -> Option<Flag> {
        let number: u64 = etag.strip_prefix('d')?.parse().ok()?;
        self.newest_first()
            .find(|version| version.flag_version == number)?
            .definition
    }
}

/// Records of an environment above an id, by id.
pub fn above<'a, R>(
    map: &'a BTreeMap<Key, R>,
    environment: &'a str,
    after: &str,
) -> impl Iterator<Item = &'a R> {
    use std::ops::Bound::{Excluded, Unbounded};
    map.range((Excluded(key(environment, after)), Unbounded))
        .take_while(move |((key_environment, _), _)| key_environment == environment)
        .map(|(_, record)| record)
}

/// A flag's definition, or `None` if the flag is archived.
pub(crate) fn unarchived_definition(record: &FlagRecord) -> Option<&Flag> {
    if record.archived {
        return None;
    }
    record.definition.as_ref()
}

/// Changes when the definition does, not with every reallocation.
pub fn etag(record: &FlagRecord) -> String {
    format!("d{}", record.definition_version)
}

/// Parses a resource name.
pub fn parse(name: &str, collection: Collection) -> Result<Key, Refusal> {
    let parsed = Name::parse(name, collection).map_err(|error| {
        Refusal::new(
            ErrorCode::InvalidArgument,
            "name",
            name.chars().take(80).collect::<String>(),
            error,
        )
    })?;
    Ok(key(parsed.environment, parsed.id))
}

/// Refuses another etag than the present one; an empty one is no check.
pub fn check_etag(given: &str, present: &str) -> Result<(), Refusal> {
    if given.is_empty() || given == present {
        return Ok(());
    }
    let message = format!("the present etag is {present}: read the resource again");
    Err(Refusal::new(
        ErrorCode::EtagMismatch,
        "etag",
        given,
        message,
    ))
}

/// Lets the oldest versions of a history go: those beyond the number that is kept, and those beyond its bytes.
fn shorten(history: &mut FlagHistoryRecord) {
    let versions = &mut history.versions;
    versions.drain(..versions.len().saturating_sub(MAX_HISTORY));
    let mut bytes: usize = versions.iter().map(|version| version.len()).sum();
    let mut gone = 0;
    for version in versions
        .iter()
        .take(versions.len().saturating_sub(LEAST_HISTORY))
    {
        if bytes <= MAX_HISTORY_BYTES {
            break;
        }
        bytes -= version.len();
        gone += 1;
    }
    versions.drain(..gone);
    history.shortened += gone as u64;
}

impl State {
    /// Adds the fields of `credit` to the flag's versions of this log position, unless they have a reason.
    /// With an `author`, it leaves the versions that others have made.
    pub(crate) fn credit_versions(
        &mut self,
        flag: &Key,
        position: u64,
        author: Option<&Principal>,
        credit: &FlagVersionRecord,
    ) {
        let Some(history) = self.histories.get_mut(flag).map(Arc::make_mut) else {
            return;
        };

        let credit = credit.encode_to_vec();
        for bytes in history.versions.iter_mut().rev() {
            match VersionHead::decode(bytes.as_ref()) {
                Ok(version) if version.position == position => {
                    let is_meant = author.is_none() || author == version.principal.as_ref();
                    if is_meant && version.description.is_empty() {
                        *bytes = [bytes.as_ref(), credit.as_slice()].concat().into();
                    }
                }
                _ => break,
            }
        }

        shorten(history);
    }

    /// Gives the flag's newest version its present definition, if the entry in hand wrote that version with one.
    /// Returns whether it did.
    pub(crate) fn amend_newest_version(&mut self, flag: &Key) -> bool {
        let newest = self.history(flag).newest_first().next();
        let Some(mut version) = newest
            .filter(|version| version.position == self.position && version.definition.is_some())
        else {
            return false;
        };

        version.definition = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.clone());
        self.replace_newest_version(flag, &version);
        true
    }

    fn replace_newest_version(&mut self, flag: &Key, version: &FlagVersionRecord) {
        let Some(history) = self.histories.get_mut(flag).map(Arc::make_mut) else {
            return;
        };
        if let Some(newest) = history.versions.last_mut() {
            *newest = version.encode_to_vec().into();
        }
        shorten(history);
    }

    /// Notes in the flag's newest version that this schedule made it.
    pub(crate) fn credit_schedule(
        &mut self,
        flag: &Key,
        name: &str,
        schedule: &featureops_proto::log::ScheduleRecord,
    ) {
        if self.feature_level() < crate::access::changes::INTENT_LEVEL {
            return;
        }
        let Some(history) = self.histories.get_mut(flag).map(Arc::make_mut) else {
            return;
        };

        let credit = FlagVersionRecord {
            schedule: name.to_owned(),
            description: schedule
                .definition
                .iter()
                .map(|definition| definition.description.as_str())
                .collect(),
            approver: schedule.approver.clone(),
            ..FlagVersionRecord::default()
        };

        // Decoding merges the fields of two concatenated messages.
        if let Some(newest) = history.versions.last_mut() {
            *newest = [newest.as_ref(), credit.encode_to_vec().as_slice()]
                .concat()
                .into();
        }

        shorten(history);
    }
}
