//! Chooses what each new split hashes, and the order of its buckets, so that it goes on with the users that its audience had.
//!
//! The state machine settles a split from the present one with the same id. So the ids are aligned first, and a split that must
//! not inherit from its namesake gets another id, or says that it has no other product's hash.

use std::collections::BTreeMap;

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_evaluation::lint::covers;
use featureops_proto::ErrorCode;
use featureops_proto::internal::targeting::new_rule_id;
use featureops_proto::log::{Draw, Draws};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Hashing, Rule, Split};
use featureops_state::draws::{self, Match, audience_of, last_split, rule_id};
use featureops_state::settle_sticky_splits;
use featureops_text::format::key_of;
use featureops_text::words;
use tonic::Status;

use super::{Current, Source};
use crate::refusal::{self, Hinted as _};
use crate::targeting::share::is_partial;

/// Completes the new splits of `flag` from the draws of their audiences.
///
/// # Errors
/// A split names no attribute and no hash, and could go on from several draws.
pub(crate) fn choose(flag: &mut Flag, source: Source<'_>, current: &Current) -> Result<(), Status> {
    let Some(present) = &current.flag else {
        return Ok(());
    };

    // The flag that the author has edited. Only its attributes can have been removed on purpose.
    let mut original = None;
    match source {
        Source::Exact => return Ok(()),
        Source::Written => {}
        Source::Edited { read } => original = Some(read),
        Source::File { said } => {
            original = said.or(Some(present));
            take_live_ids(&mut flag.rules, present);
        }
        Source::Copied => keep_seeds(&mut flag.rules, present),
    }
    if !flag.rules.iter().any(|rule| is_new_split(rule, present)) {
        return Ok(());
    }

    // The first run of a command may have given its splits other numbers, which the second one keeps.
    if matches!(source, Source::Written) && has_present_shares(&flag.rules, present) {
        take_live_ids(&mut flag.rules, present);
    }
    align_ids(&mut flag.rules, present);

    let wanted = flag.rules.clone();
    let all = draws::with_present(&current.draws, present, current.now_ms);
    let mut fresh = Vec::new();
    for rule in &mut flag.rules {
        if !is_new_split(rule, present) {
            continue;
        }
        let draw = match draws::find(&all, present, &wanted, rule, covers) {
            Match::One(draw) => Some(draw),
            Match::Several(several) if leaves_draw_open(rule) => {
                return Err(ambiguous(present, rule, &several));
            }
            Match::New | Match::Several(_) => None,
        };

        let was_by_attribute = original
            .and_then(|read| draws::rewritten(read, &wanted, rule, covers))
            .and_then(split_of)
            .is_some_and(|old| !old.attribute.is_empty());
        if let (Some(Serve::Split(split)), Some(draw)) = (&mut rule.serve, draw) {
            if matches!(source, Source::Copied) {
                keep_draw(split, draw);
            } else {
                inherit(split, draw, present, was_by_attribute);
            }
        }

        if inherits_from_stranger(rule, draw, present) {
            rule.id = unused_id(&[&wanted, &present.rules, &fresh], &all);
            fresh.push(rule.clone());
        }
        finish(rule, present, &current.draws);
    }
    Ok(())
}

pub(super) const fn split_of(rule: &Rule) -> Option<&Split> {
    match &rule.serve {
        Some(Serve::Split(split)) => Some(split),
        _ => None,
    }
}

fn is_hashed(rule: &Rule) -> bool {
    split_of(rule).is_some_and(|split| split.hashing.is_some())
}

/// Whether the split names neither an attribute nor a hash.
pub(super) const fn names_nothing(split: &Split) -> bool {
    split.attribute.is_empty() && split.hashing.is_none()
}

/// Whether it is a plain split that names another product's hash. It then has that product's ranges, in the listed order.
fn has_fixed_ranges(split: &Split) -> bool {
    !split.sticky && imported_hash(split).is_some()
}

fn leaves_draw_open(rule: &Rule) -> bool {
    split_of(rule).is_some_and(names_nothing)
}

/// Whether a rule's id only gives its place, because nobody has named it.
fn is_numbered(rule: &Rule) -> bool {
    rule.id.starts_with("rule-")
}

fn is_same_audience(one: &[Condition], other: &[Condition]) -> bool {
    covers(one, other) && covers(other, one)
}

/// The present split from which the state machine settles a rule.
fn namesake<'a>(rule: &Rule, present: &'a Flag) -> Option<&'a Rule> {
    let mut rules = present.rules.iter();
    rules.find(|old| old.id == rule.id && split_of(old).is_some())
}

/// Whether the rule has a split that the flag lacks. A label or a bucket map makes no difference.
fn is_new_split(rule: &Rule, present: &Flag) -> bool {
    let Some(new) = split_of(rule) else {
        return false;
    };
    let old = namesake(rule, present).filter(|old| old.conditions == rule.conditions);
    old.and_then(split_of).is_none_or(|old| {
        old.variants != new.variants
            || old.sticky != new.sticky
            || old.attribute != new.attribute
            || old.hashing != new.hashing
    })
}

/// Whether each rule serves the same shares as the present rule at its place.
fn has_present_shares(rules: &[Rule], present: &Flag) -> bool {
    let mut pairs = rules.iter().zip(&present.rules);
    pairs.all(|(new, old)| match (split_of(new), split_of(old)) {
        (Some(one), Some(other)) => {
            let mut shares = one.variants.iter();
            shares.all(|share| other.variants.contains(share))
        }
        _ => new.serve == old.serve,
    })
}

/// Gives rules that are numbered by their place the present ids, if they are for the same audiences in the same order.
fn take_live_ids(rules: &mut [Rule], present: &Flag) {
    let is_same = |(new, old): (&Rule, &Rule)| {
        new.conditions == old.conditions
            && (new.id == old.id || is_numbered(new) && is_numbered(old))
    };
    if rules.len() != present.rules.len() || !rules.iter().zip(&present.rules).all(is_same) {
        return;
    }
    for (new, old) in rules.iter_mut().zip(&present.rules) {
        new.id.clone_from(&old.id);
    }
}

/// The id of the present split for a rule's audience, if the rule needs it: that split is imported, or the rule has moved to the
/// place of another split, whose buckets or hash it would get with that split's id.
fn id_of_audience(rule: &Rule, wanted: &[Rule], present: &Flag) -> Option<String> {
    let split = split_of(rule)?;
    let is_of_audience = |other: &Rule| is_same_audience(&other.conditions, &rule.conditions);
    let mut rules = present.rules.iter();
    let old = rules.find(|old| split_of(old).is_some() && is_of_audience(old))?;

    let holder = wanted.iter().find(|other| other.id == old.id);
    if holder.is_some_and(is_of_audience) {
        return None;
    }
    let has_moved = namesake(rule, present).is_some_and(|other| !is_of_audience(other));
    let inherits = !has_fixed_ranges(split);
    (is_hashed(old) && holder.is_none() || has_moved && inherits).then(|| old.id.clone())
}

/// Gives splits the ids of their audiences' present splits. A rule that had such an id gets the split's own in exchange.
fn align_ids(rules: &mut [Rule], present: &Flag) {
    for place in 0..rules.len() {
        let Some(rule) = rules.get(place) else {
            return;
        };
        let Some(id) = id_of_audience(rule, rules, present) else {
            continue;
        };

        let former_id = rule.id.clone();
        for (at, other) in rules.iter_mut().enumerate() {
            if at == place {
                other.id.clone_from(&id);
            } else if other.id == id {
                other.id.clone_from(&former_id);
            }
        }
    }
}

/// Whether a split has the number of a present split for other users, and would get that one's hash or buckets with it.
fn inherits_from_stranger(rule: &Rule, draw: Option<&Draw>, present: &Flag) -> bool {
    let (Some(split), Some(old)) = (split_of(rule), namesake(rule, present)) else {
        return false;
    };
    let goes_on = draw.is_some_and(|draw| is_same_audience(audience_of(draw), &old.conditions));
    let takes_hash = is_hashed(old) && names_nothing(split);
    let loses_order = split.sticky && draw.is_some();
    is_numbered(rule) && !goes_on && (takes_hash || loses_order)
}

/// A number that none of the rules has, and no draw.
fn unused_id(lists: &[&Vec<Rule>], all: &Draws) -> String {
    let earlier = all.draws.iter().flat_map(|draw| &draw.last);
    let taken = lists.iter().copied().flatten().chain(earlier);
    new_rule_id(&Vec::from_iter(taken.cloned()), 0)
}

/// Writes a chosen split so that the state machine stores it as it is.
fn finish(rule: &mut Rule, present: &Flag, stored: &Draws) {
    let mut probe = Flag {
        rules: vec![rule.clone()],
        ..Flag::default()
    };
    draws::keep_hashing(&mut probe, present, stored);
    let old = namesake(rule, present);
    let would_get_hash = old.is_some_and(is_hashed) || probe.rules.iter().any(is_hashed);

    let Some(Serve::Split(split)) = &mut rule.serve else {
        return;
    };
    if would_get_hash && names_nothing(split) {
        // A hashing without a function is the flag's own hash.
        split.hashing = Some(Box::default());
    }
    if old.is_some() {
        // The state machine moves that split's buckets itself.
        split.runs.clear();
    }
}

/// Gives a split what it does not name. `was_by_attribute`: its author has taken its attribute away, which means single users.
fn inherit(split: &mut Split, draw: &Draw, present: &Flag, was_by_attribute: bool) {
    let Some(last) = last_split(draw) else {
        return;
    };
    let keeps_users = !has_fixed_ranges(split);
    if names_nothing(split) && last.hashing.is_some() {
        split.hashing.clone_from(&last.hashing);
    } else if names_nothing(split) && !last.attribute.is_empty() {
        if was_by_attribute {
            // A write is planned again when it is submitted or due, so it must say that it names no attribute.
            split.hashing = Some(Box::default());
        } else {
            split.attribute.clone_from(&last.attribute);
        }
    }

    // A file's buckets apply unless a present split has those users.
    let is_present = present
        .rules
        .iter()
        .any(|old| is_partial(old) && old.conditions == audience_of(draw));
    let has_buckets = !split.runs.is_empty() && !is_present;
    let is_placed_alike = hashed_attributes(split) == hashed_attributes(last)
        && imported_hash(split) == imported_hash(last);
    if keeps_users && is_placed_alike && !has_buckets {
        take_order(split, draw, last);
    }
}

/// Gives a split from another environment the hash and the order of this environment's draw, if both are by the same attribute.
fn keep_draw(split: &mut Split, draw: &Draw) {
    let Some(last) = last_split(draw).filter(|last| is_by_same_attribute(split, last)) else {
        return;
    };

    // Boundaries that are finer than a basis point belong to the share.
    let exact_ends = imported_hash(split).map(|hashing| hashing.exact_ends.clone());
    split.attribute.clone_from(&last.attribute);
    split.hashing.clone_from(&last.hashing);
    if let (Some(hashing), Some(exact_ends)) = (&mut split.hashing, exact_ends) {
        hashing.exact_ends = exact_ends;
    }
    take_order(split, draw, last);
}

fn imported_hash(split: &Split) -> Option<&Hashing> {
    let hashing = split.hashing.as_deref();
    hashing.filter(|hashing| hashing.function != 0)
}

/// The attributes that a split hashes. It takes the first of them that a user has.
fn hashed_attributes(split: &Split) -> Vec<&str> {
    match imported_hash(split) {
        Some(hashing) if !hashing.attributes.is_empty() => {
            hashing.attributes.iter().map(String::as_str).collect()
        }
        None if !split.attribute.is_empty() => vec![split.attribute.as_str()],
        _ => vec![TARGETING_KEY_ATTRIBUTE],
    }
}

/// Whether two splits divide the same kind of user. A product's own name for the user's id, such as Unleash's `userId`, falls back
/// to the targeting key, and counts as that.
fn is_by_same_attribute(one: &Split, other: &Split) -> bool {
    let ones = hashed_attributes(one);
    let others = hashed_attributes(other);
    let key = TARGETING_KEY_ATTRIBUTE;

    ones.first() == others.first()
        || ones == [key] && others.contains(&key)
        || others == [key] && ones.contains(&key)
}

/// Moves the buckets of a draw's `last` split to the weights of `split`. A plain split becomes sticky only if it needs a map for that.
fn take_order(split: &mut Split, draw: &Draw, last: &Split) {
    let flag_of = |only: Split| Flag {
        rules: vec![Rule {
            serve: Some(Serve::Split(only)),
            ..Rule::default()
        }],
        ..Flag::default()
    };
    let mut settled = flag_of(Split {
        sticky: true,
        ..split.clone()
    });

    // The write itself names a fault in a split.
    if settle_sticky_splits(&mut settled, Some(&flag_of(last.clone()))).is_err() {
        return;
    }
    let Some(Serve::Split(mut next)) = settled.rules.pop().and_then(|rule| rule.serve) else {
        return;
    };
    if next.sticky
        && let Some(runs) = draws::drawn_runs(draw, &next)
    {
        next.runs = runs;
    }

    // At 0%, only a sticky split can show an imported order again.
    let stays_sticky = split.sticky || last.sticky && last.hashing.is_some();
    let is_in_listed_order = next.runs.is_sorted_by(|one, other| one.arm < other.arm);
    split.sticky = next.sticky && (stays_sticky || !is_in_listed_order);
    split.runs = if split.sticky { next.runs } else { Vec::new() };
    split.variants = next.variants;
}

/// The hashes by which a rule's conditions select buckets.
fn bucket_hashes(rule: &Rule) -> Vec<&Hashing> {
    let options = rule.conditions.iter().flat_map(|one| &one.options);
    options.flat_map(|options| &options.hashing).collect()
}

fn without_buckets(rule: &Rule) -> Vec<Condition> {
    let mut conditions = rule.conditions.clone();
    conditions.retain(|condition| condition.operator() != Operator::InBuckets);
    conditions
}

/// The present rule that selects buckets of the same users as `rule`, by the same functions of the same attributes.
fn bucket_rule<'a>(rule: &Rule, present: &'a Flag) -> Option<&'a Rule> {
    let hashes = bucket_hashes(rule);
    if hashes.is_empty() {
        return None;
    }
    let is_alike = |old: &&Rule| {
        let old_hashes = bucket_hashes(old);
        let mut pairs = old_hashes.iter().zip(&hashes);
        old_hashes.len() == hashes.len()
            && pairs.all(|(one, other)| {
                one.function == other.function && one.attributes == other.attributes
            })
            && is_same_audience(&without_buckets(old), &without_buckets(rule))
    };

    let alike: Vec<&Rule> = present.rules.iter().filter(is_alike).collect();
    let with_its_id = alike.iter().find(|old| old.id == rule.id);
    with_its_id.or(alike.first()).copied()
}

/// Gives the bucket conditions of another environment the seeds that they have here. Ranges of one seed do not overlap, so a seed is
/// replaced in all rules or in none, and never by one that is in use.
fn keep_seeds(rules: &mut [Rule], present: &Flag) {
    let has_seed = |all: &[Rule], seed: &str| {
        let mut hashes = all.iter().flat_map(bucket_hashes);
        hashes.any(|hashing| hashing.seed == seed)
    };
    let mut seeds = BTreeMap::<String, String>::new();
    for rule in rules.iter() {
        let old_hashes = bucket_rule(rule, present).map(bucket_hashes);
        for (new, old) in bucket_hashes(rule)
            .into_iter()
            .zip(old_hashes.unwrap_or_default())
        {
            let is_in_use = has_seed(&present.rules, &new.seed)
                || has_seed(rules, &old.seed)
                || seeds.values().any(|seed| *seed == old.seed);
            if !is_in_use {
                let seed = seeds.entry(new.seed.clone());
                seed.or_insert_with(|| old.seed.clone());
            }
        }
    }

    for condition in rules.iter_mut().flat_map(|rule| &mut rule.conditions) {
        if let Some(options) = &mut condition.options
            && let Some(hashing) = &mut options.hashing
            && let Some(seed) = seeds.get(&hashing.seed)
        {
            hashing.seed.clone_from(seed);
        }
    }
}

fn ambiguous(flag: &Flag, rule: &Rule, several: &[&Draw]) -> Status {
    let mut ids: Vec<&str> = several.iter().map(|draw| rule_id(draw)).collect();
    ids.sort_unstable();
    let example = ids.first().copied().unwrap_or_default();

    let message = format!(
        "{}: the rule for {:.200} could go on from the rules {:.200}, which choose their users differently; \
         give it the name of one, as in '{example}: …'",
        key_of(&flag.name),
        words::conditions(&rule.conditions),
        ids.join(" or "),
    );
    refusal::coded(ErrorCode::WrongState, message)
        .hint("or say what it splits by, with 'by ATTRIBUTE' in the rule or with --by")
}
