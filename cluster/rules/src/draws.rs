//! How a rule or an experiment divides its audience, and which moves of a user two such divisions allow.
//!
//! Two splits or ramps that hash the same thing put a user at the same position, so only ranges that overlap can share a user.
//! Under different hashes, a user of any range of one can be in any range of the other.

use std::collections::BTreeSet;

use featureops_proto::v1::hashing::Function;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Allocation, Flag, Hashing, Ramp, Rule, Split};

use crate::sides::{Move, Served};

/// The end of the last range, in basis points.
const ALL: u32 = 10_000;

/// What the users of one audience get. A user who cannot be hashed, or cannot enter the experiment, gets the default.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Draw<'a> {
    Fixed(Served<'a>),
    Split(&'a Split, Served<'a>),
    Ramp(&'a Ramp, Served<'a>),
    Experiment(&'a Allocation, Served<'a>),
}

/// What gives a user a position.
#[derive(Debug, PartialEq, Eq)]
enum Hash<'a> {
    /// The flag's own hash of this attribute, or of the targeting key if it is empty.
    Native(&'a str),
    /// Another product's hash.
    Imported {
        function: i32,
        seed: &'a str,
        attributes: &'a [String],
        buckets: u32,
    },
}

/// The positions from the end of the previous range up to `end`, in basis points.
#[derive(Debug, Clone, Copy)]
struct Range<'a> {
    end: f64,
    served: Served<'a>,
}

/// The flag's default variant. An imported flag can name none with an empty name.
pub(crate) fn default_of(flag: &Flag) -> Served<'_> {
    flag.default_variant
        .as_deref()
        .filter(|name| !name.is_empty())
}

impl<'a> Draw<'a> {
    pub(crate) fn of(rule: &'a Rule, default: Served<'a>) -> Self {
        match &rule.serve {
            Some(Serve::Variant(variant)) => Self::Fixed(Some(variant.as_str())),
            Some(Serve::Split(split)) => Self::Split(split, default),
            Some(Serve::Ramp(ramp)) => Self::Ramp(ramp, default),
            None => Self::Fixed(None),
        }
    }

    fn fallback(self) -> Served<'a> {
        let (Self::Fixed(served)
        | Self::Split(_, served)
        | Self::Ramp(_, served)
        | Self::Experiment(_, served)) = self;
        served
    }

    fn hash(self) -> Option<Hash<'a>> {
        match self {
            Self::Fixed(_) | Self::Experiment(..) => None,
            Self::Ramp(..) => Some(Hash::Native("")),
            Self::Split(split, _) => Some(match hashing_of(split) {
                None => Hash::Native(&split.attribute),
                Some(hashing) => Hash::Imported {
                    function: hashing.function,
                    seed: &hashing.seed,
                    attributes: &hashing.attributes,
                    buckets: hashing.buckets,
                },
            }),
        }
    }

    fn ranges(self, time_ms: i64) -> Vec<Range<'a>> {
        match self {
            Self::Fixed(served) => vec![everyone(served)],
            Self::Split(split, _) => split_ranges(split),
            Self::Ramp(ramp, default) => ramp_ranges(ramp, default, time_ms),
            Self::Experiment(allocation, _) => allocation_ranges(allocation),
        }
    }

    /// The times after `now_ms` at which a ramp changes its pace.
    fn turns_ms(self, now_ms: i64) -> Vec<i64> {
        let Self::Ramp(ramp, _) = self else {
            return Vec::new();
        };
        let dates = [ramp.delayed_start(), ramp.delayed_end()];

        dates
            .into_iter()
            .flatten()
            .map(|date| date.seconds)
            .chain(ramp.stop_second())
            .map(|second| second.saturating_mul(1_000))
            .filter(|time_ms| *time_ms > now_ms)
            .collect()
    }

    /// All that its users can get from `now_ms` on.
    fn results(self, now_ms: i64) -> BTreeSet<Served<'a>> {
        let mut results = BTreeSet::from([self.fallback()]);
        // An enrolled user can keep a variant that has no traffic any more.
        if let Self::Experiment(allocation, _) = self {
            results.extend(arms(allocation).map(|arm| arm_variant(allocation, arm)));
            return results;
        }

        for time_ms in self.turns_ms(now_ms).into_iter().chain([now_ms]) {
            let shared = overlaps(&self.ranges(time_ms), &[everyone(None)]);
            results.extend(shared.into_iter().map(|moved| moved.before));
        }
        results
    }
}

/// The moves that a user can make who is in the audience of one draw before a change, and of the other after it.
pub(crate) fn moves<'a>(before: Draw<'a>, after: Draw<'a>, now_ms: i64) -> BTreeSet<Move<'a>> {
    let unplaced = Move::new(before.fallback(), after.fallback());

    if let (Draw::Experiment(old, _), Draw::Experiment(new, _)) = (before, after)
        && differ_only_in_shares(old, new)
    {
        let mut moves = reallocated(old, new);
        moves.insert(unplaced);
        return moves;
    }

    if before.hash().is_some() && before.hash() == after.hash() {
        // Between these times every boundary moves at a constant pace, so two of them cross at most once.
        let turns = [before.turns_ms(now_ms), after.turns_ms(now_ms)].concat();
        return turns
            .into_iter()
            .chain([now_ms])
            .flat_map(|time_ms| overlaps(&before.ranges(time_ms), &after.ranges(time_ms)))
            .chain([unplaced])
            .collect();
    }

    let later = after.results(now_ms);
    before
        .results(now_ms)
        .into_iter()
        .flat_map(|old| later.iter().map(move |new| Move::new(old, *new)))
        .collect()
}

/// The moves that a ramp's users make between `now_ms` and its end.
pub(crate) fn moves_ahead<'a>(ramp: &'a Ramp, default: Served<'a>, now_ms: i64) -> Vec<Move<'a>> {
    let present = ramp_ranges(ramp, default, now_ms);
    overlaps(&present, &ramp_ranges(ramp, default, i64::MAX))
}

/// The moves of the users at each position.
fn overlaps<'a>(before: &[Range<'a>], after: &[Range<'a>]) -> Vec<Move<'a>> {
    let mut before = before.iter().copied().peekable();
    let mut after = after.iter().copied().peekable();
    let mut moves = Vec::new();
    let mut start = 0.0;

    while let (Some(old), Some(new)) = (before.peek().copied(), after.peek().copied()) {
        let end = old.end.min(new.end);
        if end > start {
            moves.push(Move::new(old.served, new.served));
            start = end;
        }
        if old.end <= new.end {
            before.next();
        } else {
            after.next();
        }
    }
    moves
}

fn everyone(served: Served<'_>) -> Range<'_> {
    Range {
        end: f64::from(ALL),
        served,
    }
}

/// Puts lengths one behind the other. The last one reaches to the end.
fn laid_out<'a>(lengths: impl Iterator<Item = (Served<'a>, u32)>) -> Vec<Range<'a>> {
    let mut end = 0.0;
    let mut ranges: Vec<Range<'a>> = lengths
        .map(|(served, length)| {
            end += f64::from(length);
            Range { end, served }
        })
        .collect();

    if let Some(last) = ranges.last_mut() {
        last.end = f64::from(ALL);
    }
    ranges
}

fn hashing_of(split: &Split) -> Option<&Hashing> {
    let hashing = split.hashing.as_deref();
    hashing.filter(|hashing| hashing.function() != Function::Unspecified)
}

fn split_ranges(split: &Split) -> Vec<Range<'_>> {
    let mut ranges = if split.sticky && !split.runs.is_empty() {
        laid_out(split.runs.iter().map(|run| {
            let entry = split.variants.get(run.arm as usize);
            (entry.map(|entry| entry.variant.as_str()), run.length)
        }))
    } else {
        let entries = split.variants.iter();
        laid_out(entries.map(|entry| (Some(entry.variant.as_str()), entry.weight_basis_points)))
    };

    // An imported boundary can lie between two basis points. Each stands in for one boundary that it rounds to.
    let mut exact_ends: Vec<f64> = hashing_of(split)
        .into_iter()
        .flat_map(|hashing| &hashing.exact_ends)
        .map(|share| share * f64::from(ALL))
        .collect();
    let boundaries = ranges.len().saturating_sub(1);
    for range in ranges.iter_mut().take(boundaries) {
        if let Some(at) = exact_ends.iter().position(|end| end.round() == range.end) {
            range.end = exact_ends.remove(at);
        }
    }
    ranges
}

fn ramp_ranges<'a>(ramp: &'a Ramp, default: Served<'a>, time_ms: i64) -> Vec<Range<'a>> {
    let [start, end] = [ramp.start_time, ramp.end_time]
        .map(|date| i128::from(date.map_or(0, |date| date.seconds)));
    let span = (end - start).max(1);
    let elapsed = (i128::from(ramp.clock_second(time_ms)) - start).clamp(0, span);
    let from = i128::from(ramp.start_basis_points);
    let to = i128::from(ramp.end_basis_points.unwrap_or(ALL));

    // Both terms of a valid ramp are below 2^53, so equal shares give equal quotients.
    let grown = Range {
        end: (from * span + (to - from) * elapsed) as f64 / span as f64,
        served: Some(ramp.variant.as_str()),
    };
    let otherwise = match ramp.otherwise.as_str() {
        "" => default,
        named => Some(named),
    };
    vec![grown, everyone(otherwise)]
}

fn arms(allocation: &Allocation) -> std::ops::Range<u32> {
    0..allocation.variants.len() as u32
}

/// The users of an excluded variant get control.
fn arm_variant(allocation: &Allocation, arm: u32) -> Served<'_> {
    let served = if allocation.removed_arms.contains(&arm) {
        0
    } else {
        arm
    };
    allocation.variants.get(served as usize).map(String::as_str)
}

fn allocation_ranges(allocation: &Allocation) -> Vec<Range<'_>> {
    let runs = allocation.runs.iter();
    laid_out(runs.map(|run| (arm_variant(allocation, run.arm), run.length)))
}

/// Whether two allocations take the same users and put them into the same buckets.
fn differ_only_in_shares(old: &Allocation, new: &Allocation) -> bool {
    let with_old_shares = Allocation {
        runs: old.runs.clone(),
        weights_basis_points: old.weights_basis_points.clone(),
        allocation_version: old.allocation_version,
        ..new.clone()
    };
    // A model's buckets can serve any variant.
    with_old_shares == *old && (old.model.is_none() || old.runs == new.runs)
}

/// The moves of an experiment's users when its shares change, or stay as they are.
fn reallocated<'a>(old: &'a Allocation, new: &'a Allocation) -> BTreeSet<Move<'a>> {
    let has_traffic = |allocation: &Allocation, arm: u32| {
        let mut runs = allocation.runs.iter();
        runs.any(|run| run.arm == arm && run.length > 0)
    };
    let moved = |from: u32, to: u32| Move::new(arm_variant(old, from), arm_variant(new, to));
    let mut moves = BTreeSet::from_iter(overlaps(&allocation_ranges(old), &allocation_ranges(new)));

    for arm in arms(old) {
        // An enrollment or a receipt keeps a user's variant.
        moves.insert(moved(arm, arm));

        // A linked id keeps a user's variant only while that has traffic. Otherwise the user's own bucket decides.
        match (has_traffic(old, arm), has_traffic(new, arm)) {
            (true, false) => {
                let targets = arms(new).filter(|other| has_traffic(new, *other));
                moves.extend(targets.map(|other| moved(arm, other)));
            }
            (false, true) => moves.extend(arms(old).map(|other| moved(other, arm))),
            (true, true) | (false, false) => {}
        }
    }
    moves
}
