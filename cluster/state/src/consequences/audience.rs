//! Who reaches an experiment, and whether a write can take enrolled users out of it.
//!
//! Rules and prerequisites come before an experiment. The check reads conditions and evaluates no user, so it reports what can
//! move someone. It stays silent about a change that can only let more users in, such as a narrower rule or a wider audience.
//!
//! The state machine ends a phase by this check, so a change here alters how logs of feature level 11 replay.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use featureops_proto::internal::value::string_of;
use featureops_proto::log::{EnvironmentRecord, FlagRecord, SegmentRecord};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Allocation, Condition, Flag, Prerequisite, Rule, SegmentClause};
use featureops_rules::covers;

use super::flags::live;
use super::{Kind, Mover};
use crate::State;
use crate::access::changes::part;
use crate::experiments::allocation::{BUCKETS, runs_of};
use crate::experiments::layers::share_of;
use crate::experiments::optimizer::is_sticky;
use crate::flags::segments::Units;
use crate::guards::{rollouts, shares};
use crate::state::{Before, key};

/// A time at which every ramp has its final share.
const AFTER_RAMPS_MS: i64 = i64::MAX;

/// Whom a command can have taken out of an experiment.
#[derive(Debug)]
pub(crate) enum Departures {
    /// It has turned the flag off.
    Everyone,
    /// Users whom only an evaluation could name.
    Unknown,
    /// At most the users with these hashes, whose place on a segment's list has changed.
    Listed(BTreeSet<u64>),
}

/// What decides whether a user reaches the experiment of a flag.
#[derive(Debug, Clone)]
pub(super) struct Audience {
    flag: Arc<FlagRecord>,
    /// The flags that it requires, at any depth.
    required: BTreeMap<String, Required>,
    /// The segments that all of these flags use, at any depth.
    segments: BTreeMap<String, Members>,
    environment: Option<Arc<EnvironmentRecord>>,
    now_ms: i64,
}

#[derive(Debug, Clone)]
struct Required {
    record: Arc<FlagRecord>,
    allocation: Option<Allocation>,
}

#[derive(Debug, Clone)]
struct Members {
    record: Arc<SegmentRecord>,
    list: Units,
}

impl Members {
    fn clauses(&self) -> &[SegmentClause] {
        let definition = self.record.definition.as_ref();
        definition.map_or(&[], |segment| segment.clauses.as_slice())
    }
}

/// The users for whom these conditions are the first that hold, and the share of them that passes, in basis points.
#[derive(Debug, Clone, PartialEq)]
struct Band<'a> {
    rule: &'a str,
    conditions: &'a [Condition],
    passing: u32,
    draw: Draw<'a>,
    /// The buckets that pass, in order, if a split or a ramp decides.
    buckets: Vec<Range<u32>>,
}

/// What picks the users who pass, where only some do. Another draw picks others, even at the same share.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Draw<'a> {
    /// A hash of this attribute, or of the targeting key if it is empty.
    Split(&'a str),
    /// Another product's hash: its function, its seed and its attributes.
    Imported(i32, &'a str, &'a [String]),
    Experiment(u32),
}

impl<'a> Draw<'a> {
    fn of(rule: &'a Rule) -> Self {
        let Some(Serve::Split(split)) = &rule.serve else {
            return Self::Split("");
        };
        match &split.hashing {
            Some(hashing) => Self::Imported(hashing.function, &hashing.seed, &hashing.attributes),
            None => Self::Split(&split.attribute),
        }
    }
}

impl Band<'_> {
    const fn everyone(passing: u32) -> Self {
        Self {
            rule: "",
            conditions: &[],
            passing,
            draw: Draw::Split(""),
            buckets: Vec::new(),
        }
    }

    /// Whether a user who passed in `source` can fail here.
    fn can_lose(&self, source: &Band<'_>) -> bool {
        let is_kept = |old: &Range<u32>| {
            let mut kept = self.buckets.iter();
            kept.any(|new| new.start <= old.start && old.end <= new.end)
        };
        let keeps_users = source.draw == self.draw && source.buckets.iter().all(is_kept);
        let is_redrawn = source.passing > 0 && self.passing < BUCKETS && !keeps_users;
        source.passing > self.passing || is_redrawn
    }
}

/// A required flag whose ramp or rollout takes users from a wanted variant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fading {
    flag: String,
    by_rollout: bool,
}

impl Fading {
    pub fn into_kind(self) -> Kind {
        Kind::RampAhead {
            flag: self.flag,
            by_rollout: self.by_rollout,
        }
    }
}

/// How the members of a segment may have changed.
#[derive(Debug, Clone, Copy, Default)]
struct Shift {
    gains: bool,
    loses: bool,
}

impl State {
    /// Whom the command in hand can have taken out of the flag's experiment. Call it once the command has applied.
    pub(crate) fn departures(&self, flag: &Arc<FlagRecord>) -> Option<Departures> {
        let now = Audience::of(self, flag, None);
        let mut before = now.before_command(self);
        let is_on = |audience: &Audience| live(&audience.flag).is_some_and(|flag| !flag.disabled);
        if is_on(&before) && !is_on(&now) {
            return Some(Departures::Everyone);
        }
        if now.narrowed_since(&before).is_empty() {
            return None;
        }

        let mut listed = BTreeSet::new();
        for (earlier, present) in before.segments.values_mut().zip(now.segments.values()) {
            listed.extend(others(&earlier.list, &present.list));
            listed.extend(others(&present.list, &earlier.list));
            earlier.list.clone_from(&present.list);
        }

        // With today's lists on both sides, only the other causes are left.
        if now.narrowed_since(&before).is_empty() {
            Some(Departures::Listed(listed))
        } else {
            Some(Departures::Unknown)
        }
    }

    /// Whether a flag's new rules can take enrolled users out of an experiment that goes on serving the others.
    pub(crate) fn takes_enrolled_users(&self, new: &Flag) -> bool {
        let id = key(part(&new.name, 1), part(&new.name, 3));
        let Some(record) = self.flags.get(&id) else {
            return false;
        };
        let ledger = self.ledgers.get(&record.experiment);
        let has_users = ledger.is_some_and(|ledger| ledger.rows > 0);
        let loses_users =
            |old: &Flag| !losing_bands(&experiment_bands(old), &experiment_bands(new)).is_empty();

        has_users && !new.disabled && record.trip.is_none() && live(record).is_some_and(loses_users)
    }

    /// What an experiment served before the command in hand. A move that only new users follow counts as none.
    fn allocation_before_command(&self, number: u32) -> Option<Allocation> {
        let present = self.experiments.get(&number)?;
        let earlier = self.before.iter().find_map(|before| match before {
            Before::Experiment(changed, record) if *changed == number => Some(record),
            _ => None,
        });
        let earlier = earlier.unwrap_or(present);

        let keeps_users = is_sticky(present)
            && earlier.state == present.state
            && earlier.generations.len() == present.generations.len();
        self.allocation_from(if keeps_users { present } else { earlier })
    }
}

impl Audience {
    /// `instead` takes the place of the stored record of a flag that this one requires.
    pub fn of(state: &State, flag: &Arc<FlagRecord>, instead: Option<&Arc<FlagRecord>>) -> Self {
        let environment = flag.environment.as_str();
        let mut required = BTreeMap::new();
        let mut waiting = Vec::from_iter(prerequisites(flag));
        while let Some(prerequisite) = waiting.pop() {
            if !required.contains_key(&prerequisite.flag)
                && let Some(stored) = state.flags.get(&key(environment, &prerequisite.flag))
            {
                let record = instead
                    .filter(|other| other.flag == stored.flag)
                    .unwrap_or(stored);
                waiting.extend(prerequisites(record));
                let found = Required {
                    record: Arc::clone(record),
                    allocation: state.allocation_of(record.experiment),
                };
                required.insert(prerequisite.flag.clone(), found);
            }
        }

        let records = required.values().map(|other| &other.record).chain([flag]);
        let members = |segment: String| {
            let id = key(environment, &segment);
            let members = Members {
                record: Arc::clone(state.segments.get(&id)?),
                list: state.segment_units.get(&id).cloned().unwrap_or_default(),
            };
            Some((segment, members))
        };
        let segments = state
            .segments_asked(environment, records.filter_map(|record| live(record)))
            .into_iter()
            .filter_map(members)
            .collect();

        Self {
            flag: Arc::clone(flag),
            required,
            segments,
            environment: state.environments.get(environment).cloned(),
            now_ms: state.log_time_ms(),
        }
    }

    /// The flags and segments of this audience, as the command in hand found them.
    fn before_command(&self, state: &State) -> Self {
        let environment = &self.flag.environment;
        let mut earlier = self.clone();

        // The oldest entry of a record comes last, and so stands.
        for before in state.before.iter().rev() {
            match before {
                Before::Flag(id, record) if id.0 == *environment => {
                    if id.1 == self.flag.flag {
                        earlier.flag = Arc::clone(record);
                    } else if let Some(required) = earlier.required.get_mut(&id.1) {
                        required.record = Arc::clone(record);
                    }
                }
                Before::Segment(id, Some(record), list) if id.0 == *environment => {
                    if let Some(members) = earlier.segments.get_mut(&id.1) {
                        members.record = Arc::clone(record);
                        members.list = list.clone().unwrap_or_default();
                    }
                }
                Before::Environment(id, record) if id == environment => {
                    earlier.environment.clone_from(record);
                }
                _ => {}
            }
        }

        for required in earlier.required.values_mut() {
            required.allocation = state.allocation_before_command(required.record.experiment);
        }
        earlier
    }

    /// What can keep a user from the experiment who reached it before.
    pub fn narrowed_since(&self, before: &Self) -> Vec<Mover> {
        let Some((old, new)) = live(&before.flag).zip(live(&self.flag)) else {
            return Vec::new();
        };
        let shifts = &mut BTreeMap::new();
        let bands = experiment_bands(new);

        let mut movers = Vec::new();
        for band in losing_bands(&experiment_bands(old), &bands) {
            movers.push(Mover::Rule(band.rule.to_owned()));
        }
        if self.has_new_logic(before, old, new) {
            movers.push(Mover::Targeting);
        }
        movers.extend(self.losing_segments(before, &bands, shifts));
        movers.extend(stricter_prerequisites(old, new));
        movers.extend((old.for_clients && !new.for_clients).then_some(Mover::Clients));

        let others = self.required.values().map(|other| &other.record);
        for wanted in others
            .chain([&self.flag])
            .flat_map(|record| prerequisites(record))
        {
            movers.extend(self.losses_by(before, wanted, shifts));
        }

        let mut distinct = Vec::new();
        for mover in movers {
            if !distinct.contains(&mover) {
                distinct.push(mover);
            }
        }
        distinct
    }

    /// The required flags whose rollouts, or whose ramps by this time, can take users from the experiment.
    pub fn ramping_out(&self, until_ms: i64) -> BTreeSet<Fading> {
        self.fading(until_ms, |now, then| !losing_bands(now, then).is_empty())
    }

    /// Those of them that leave nobody a wanted variant.
    pub fn phasing_out(&self, until_ms: i64) -> BTreeSet<Fading> {
        self.fading(until_ms, |now, then| {
            now.iter().any(|band| band.passing > 0) && then.iter().all(|band| band.passing == 0)
        })
    }

    /// `loses` compares the present bands of a required flag with those that its rollout and its ramps lead to.
    fn fading(
        &self,
        until_ms: i64,
        loses: impl Fn(&[Band<'_>], &[Band<'_>]) -> bool,
    ) -> BTreeSet<Fading> {
        let fades = |wanted: &Prerequisite| {
            let required = self.required.get(&wanted.flag)?;
            let rolled_out = required.rolled_out();
            let last = rolled_out.as_ref().unwrap_or(required);
            let now = required.bands(&wanted.variants, self.now_ms);
            let then = last.bands(&wanted.variants, until_ms);

            loses(&now, &then).then(|| Fading {
                flag: wanted.flag.clone(),
                by_rollout: rolled_out.is_some(),
            })
        };

        let others = self.required.values().map(|other| &other.record);
        others
            .chain([&self.flag])
            .flat_map(|record| prerequisites(record))
            .filter_map(fades)
            .collect()
    }

    /// What can make a user fail a prerequisite who met it before.
    fn losses_by(
        &self,
        before: &Self,
        wanted: &Prerequisite,
        shifts: &mut BTreeMap<String, Shift>,
    ) -> Vec<Mover> {
        let [old, new] = [before, self].map(|audience| audience.required.get(&wanted.flag));
        let Some((old, new)) = old.zip(new) else {
            return Vec::new();
        };
        let bands = new.bands(&wanted.variants, self.now_ms);
        let mut movers = self.losing_segments(before, &bands, shifts);

        let has_new_logic = live(&old.record)
            .zip(live(&new.record))
            .is_some_and(|(old, new)| {
                self.has_new_logic(before, old, new)
                    || (!old.targeting.is_empty()
                        && (new.targeting.is_empty() || new.disabled && !old.disabled))
                    || stricter_prerequisites(old, new).next().is_some()
            });
        let loses = |old_ms: i64, new_ms: i64| {
            let old_bands = old.bands(&wanted.variants, old_ms);
            !losing_bands(&old_bands, &new.bands(&wanted.variants, new_ms)).is_empty()
        };

        // A ramp takes its users later. That is news only if the flag would otherwise have kept them.
        let loses_later =
            loses(self.now_ms, AFTER_RAMPS_MS) && loses(AFTER_RAMPS_MS, AFTER_RAMPS_MS);
        if has_new_logic || loses(self.now_ms, self.now_ms) || loses_later {
            movers.push(Mover::Prerequisite(wanted.flag.clone()));
        }
        movers
    }

    /// Whether the flag has JsonLogic that is new, or that refers to shared rules of which one has changed.
    fn has_new_logic(&self, before: &Self, old: &Flag, new: &Flag) -> bool {
        let [old_shared, new_shared] = [before, self].map(|audience| {
            let definition = audience.environment.as_ref()?.definition.as_ref()?;
            Some(&definition.evaluators)
        });
        let is_edited = |(name, rule): (&String, &String)| {
            new.targeting.contains(name.as_str())
                && new_shared.and_then(|shared| shared.get(name)) != Some(rule)
        };

        !new.targeting.is_empty()
            && (old.targeting != new.targeting || old_shared.into_iter().flatten().any(is_edited))
    }

    /// The segments whose change can move a user to a band in which fewer pass.
    fn losing_segments(
        &self,
        before: &Self,
        bands: &[Band<'_>],
        shifts: &mut BTreeMap<String, Shift>,
    ) -> Vec<Mover> {
        let mut movers = Vec::new();
        for (position, band) in bands.iter().enumerate() {
            let later = || bands.iter().skip(position + 1).map(|other| other.passing);
            for (segment, operator) in band.conditions.iter().flat_map(segments_of) {
                let shift = as_seen_by(operator, self.shift(before, segment, shifts));
                if (shift.gains && later().any(|passing| passing > band.passing))
                    || (shift.loses && later().any(|passing| passing < band.passing))
                {
                    movers.push(Mover::Segment(segment.to_owned()));
                }
            }
        }
        movers
    }

    /// Segments are nested at most 16 deep, without cycles. `known` keeps one from being compared twice.
    fn shift(&self, before: &Self, segment: &str, known: &mut BTreeMap<String, Shift>) -> Shift {
        if let Some(shift) = known.get(segment) {
            return *shift;
        }
        let Some((old, new)) = before.segments.get(segment).zip(self.segments.get(segment)) else {
            return Shift::default();
        };

        let exceeds = |one: &Members, other: &Members| {
            admits_others(one.clauses(), other.clauses()) || has_others(&one.list, &other.list)
        };
        let mut shift = Shift::default();
        if !Arc::ptr_eq(&old.record, &new.record) {
            shift.gains = exceeds(new, old);
            shift.loses = exceeds(old, new);
        }

        let conditions = new.clauses().iter().flat_map(|clause| &clause.conditions);
        for (inner, operator) in conditions.flat_map(segments_of) {
            let inner_shift = as_seen_by(operator, self.shift(before, inner, known));
            shift.gains |= inner_shift.gains;
            shift.loses |= inner_shift.loses;
        }

        known.insert(segment.to_owned(), shift);
        shift
    }
}

impl Required {
    /// The flag at the last stage of its rollout, if it has one that was not undone.
    fn rolled_out(&self) -> Option<Self> {
        let rollout = rollouts::active(&self.record).filter(|rollout| rollout.undone.is_none())?;
        let share = rollout.stages.last()?.basis_points;
        let mut record = FlagRecord::clone(&self.record);
        record.definition = Some(rollouts::at_share(live(&self.record)?, rollout, share).ok()?);

        Some(Self {
            record: Arc::new(record),
            allocation: self.allocation.clone(),
        })
    }

    /// A user passes by getting one of the wanted variants.
    fn bands(&self, wanted: &[String], now_ms: i64) -> Vec<Band<'_>> {
        let is_wanted = |variant: &str| wanted.iter().any(|name| name == variant);
        let all_if_wanted = |variant: &str| BUCKETS * u32::from(is_wanted(variant));
        let flag = match live(&self.record) {
            Some(flag) if self.record.trip.is_some() => {
                return vec![Band::everyone(all_if_wanted(flag.safe_variant()))];
            }
            Some(flag) if !flag.disabled => flag,
            _ => return vec![Band::everyone(0)],
        };

        // JsonLogic can give any user a wanted variant.
        if !flag.targeting.is_empty() {
            return vec![Band::everyone(BUCKETS)];
        }

        let by_rule = |rule: &Rule| match &rule.serve {
            Some(Serve::Variant(variant)) => (all_if_wanted(variant), Vec::new()),
            _ => {
                let buckets = wanted_buckets(flag, rule, wanted, now_ms);
                let passing: u32 = buckets.iter().map(|range| range.end - range.start).sum();
                (passing, buckets)
            }
        };
        let by_default = all_if_wanted(flag.default_variant());
        let Some(allocation) = &self.allocation else {
            return bands(flag, by_rule, Band::everyone(by_default));
        };

        let of_enrolled: u32 = allocation
            .variants
            .iter()
            .zip(&allocation.weights_basis_points)
            .filter(|(variant, _)| is_wanted(variant))
            .map(|(_, weight)| *weight)
            .sum();
        let enrolled = enrolled_share(allocation);
        let passing = (of_enrolled * enrolled + by_default * (BUCKETS - enrolled)) / BUCKETS;
        let rest = Band {
            draw: Draw::Experiment(allocation.experiment_number),
            ..Band::everyone(passing)
        };
        bands(flag, by_rule, rest)
    }
}

/// The buckets in which a split, or a ramp at this time, serves a wanted variant. Neighboring ranges are joined.
fn wanted_buckets(flag: &Flag, rule: &Rule, wanted: &[String], now_ms: i64) -> Vec<Range<u32>> {
    let weights = shares::weights(flag, rule, "", now_ms);
    let runs = match &rule.serve {
        Some(Serve::Split(split)) if !split.runs.is_empty() => split.runs.clone(),
        _ => {
            let lengths = weights.iter().map(|part| part.weight_basis_points);
            runs_of(&Vec::from_iter(lengths))
        }
    };

    let mut buckets: Vec<Range<u32>> = Vec::new();
    let mut start = 0_u32;
    for run in runs {
        let end = start.saturating_add(run.length);
        let served = weights.get(run.arm as usize);
        if served.is_some_and(|part| wanted.contains(&part.variant)) {
            match buckets.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => buckets.push(start..end),
            }
        }
        start = end;
    }
    buckets
}

/// The share of an audience that an experiment's layer and holdouts leave to it, in basis points.
fn enrolled_share(allocation: &Allocation) -> u32 {
    let of_layer = if allocation.layer.is_empty() {
        BUCKETS
    } else {
        share_of(&allocation.slots).min(BUCKETS)
    };
    allocation.holdouts.iter().fold(of_layer, |share, holdout| {
        share * BUCKETS.saturating_sub(holdout.basis_points) / BUCKETS
    })
}

pub(super) fn prerequisites(record: &FlagRecord) -> impl Iterator<Item = &Prerequisite> {
    live(record)
        .into_iter()
        .flat_map(|flag| &flag.prerequisites)
}

fn stricter_prerequisites<'a>(old: &'a Flag, new: &'a Flag) -> impl Iterator<Item = Mover> + 'a {
    let was_implied = move |wanted: &Prerequisite| {
        old.prerequisites.iter().any(|earlier| {
            let mut variants = earlier.variants.iter();
            earlier.flag == wanted.flag && variants.all(|variant| wanted.variants.contains(variant))
        })
    };
    new.prerequisites
        .iter()
        .filter(move |wanted| !was_implied(wanted))
        .map(|wanted| Mover::Prerequisite(wanted.flag.clone()))
}

/// A user passes by matching no rule.
fn experiment_bands(flag: &Flag) -> Vec<Band<'_>> {
    bands(flag, |_| (0, Vec::new()), Band::everyone(BUCKETS))
}

/// A flag's rules, and then the users whom none serves. The bands end with the first that has no conditions.
fn bands<'a>(
    flag: &'a Flag,
    passing: impl Fn(&Rule) -> (u32, Vec<Range<u32>>),
    rest: Band<'a>,
) -> Vec<Band<'a>> {
    let mut bands = Vec::new();
    for rule in &flag.rules {
        let (passing, buckets) = passing(rule);
        bands.push(Band {
            rule: &rule.id,
            conditions: &rule.conditions,
            passing,
            draw: Draw::of(rule),
            buckets,
        });
        if rule.conditions.is_empty() {
            return bands;
        }
    }
    bands.push(rest);
    bands
}

/// The new bands that a user can have come to from an old band in which more or other users passed.
fn losing_bands<'a>(old: &[Band<'_>], new: &[Band<'a>]) -> Vec<Band<'a>> {
    if old.len() == new.len() && old.iter().zip(new).all(|(old, new)| old == new) {
        return Vec::new();
    }

    // The users of a band get no further than the first band of the other list that covers them.
    let last_in = |bands: &[Band<'_>], band: &Band<'_>| {
        let mut covering = bands.iter();
        covering
            .position(|wider| covers(wider.conditions, band.conditions))
            .unwrap_or(bands.len())
    };
    let last_new: Vec<usize> = old.iter().map(|band| last_in(new, band)).collect();

    let loses = |position: usize, band: &Band<'_>| {
        let mut sources = old.iter().zip(&last_new).take(last_in(old, band) + 1);
        sources.any(|(source, last)| band.can_lose(source) && position <= *last)
    };
    new.iter()
        .enumerate()
        .filter(|(position, band)| loses(*position, band))
        .map(|(_, band)| band.clone())
        .collect()
}

fn segments_of(condition: &Condition) -> impl Iterator<Item = (&str, Operator)> {
    let operator = condition.operator();
    let values = match operator {
        Operator::InSegment | Operator::NotInSegment => condition.values.as_slice(),
        _ => &[],
    };
    values
        .iter()
        .filter_map(string_of)
        .map(move |segment| (segment, operator))
}

/// How the users for whom a condition holds change with the members of its segment.
fn as_seen_by(operator: Operator, shift: Shift) -> Shift {
    match operator {
        Operator::NotInSegment => Shift {
            gains: shift.loses,
            loses: shift.gains,
        },
        _ => shift,
    }
}

/// Whether a segment's clauses can hold for a user for whom none of the `others` holds.
fn admits_others(clauses: &[SegmentClause], others: &[SegmentClause]) -> bool {
    let is_covered = |clause: &SegmentClause| {
        let mut candidates = others.iter();
        candidates.any(|wider| covers(&wider.conditions, &clause.conditions))
    };
    !clauses.iter().all(is_covered)
}

/// Whether one list has a user that the other lacks.
pub(super) fn has_others(list: &Units, other: &Units) -> bool {
    list.len() > other.len() || !others(list, other).is_empty()
}

/// The users of one list whom the other lacks. Shards that both share are not read.
fn others(list: &Units, other: &Units) -> Vec<u64> {
    let other_shards = other.shards();
    let is_shared = |position: usize, shard: &Arc<[u64]>| {
        let counterpart = other_shards.get(position);
        counterpart.is_some_and(|counterpart| Arc::ptr_eq(shard, counterpart))
    };
    list.shards()
        .iter()
        .enumerate()
        .filter(|(position, shard)| !is_shared(*position, shard))
        .flat_map(|(_, shard)| shard.iter().copied())
        .filter(|hash| !other.contains(*hash))
        .collect()
}
