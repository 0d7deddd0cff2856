//! Makes the same share mean the same users.
//!
//! A flag stores one draw for each audience that it has divided: the attribute or hash that placed the users, and the orders in
//! which the buckets were handed over. A draw outlasts its rule, so a share finds its users again after 0%, 100% or an exclusion.
//!
//! Evaluation never reads a draw. [`find`] tells which draw a new split goes on from, and the planner writes that draw's attribute
//! and hash into the split. The state machine keeps the draws with [`record`], and gives a sticky split its buckets with [`order`]:
//! with two variants for any share, and with more for weights that the audience has had before.

use featureops_proto::log::{Draw, Draws, Forgotten};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Run, Split};
use featureops_rules::conditions::contradiction;
use prost::Message as _;

use super::audiences::{self, same_audience};
use super::bucket_order::{BucketMap, weights};
use super::sticky::split_of;
use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::guards::{rollouts, shares};
use crate::state::{Key, key};

/// The audiences whose draws one flag keeps, and their encoded size.
const MAX_DRAWS: usize = 256;
const MAX_BYTES: usize = 256 << 10;
/// The bucket orders that one audience keeps.
const MAX_ORDERS: usize = 32;

/// Whether the first conditions are known to hold for everyone who meets the second ones.
pub type Covers = fn(&[Condition], &[Condition]) -> bool;

/// The draw that a split goes on from.
#[derive(Debug, Clone, PartialEq)]
pub enum Match<'a> {
    /// The split's users have not been divided before.
    New,
    One(&'a Draw),
    /// The split joins audiences whose draws differ in their attribute or their hash.
    Several(Vec<&'a Draw>),
}

/// The conditions of a draw's audience.
#[must_use]
pub fn audience_of(draw: &Draw) -> &[Condition] {
    match &draw.last {
        Some(rule) => &rule.conditions,
        None => &[],
    }
}

/// The split that last divided a draw's audience.
#[must_use]
pub fn last_split(draw: &Draw) -> Option<&Split> {
    split_of(draw.last.as_ref()?)
}

/// The id of the rule that last divided a draw's audience.
#[must_use]
pub fn rule_id(draw: &Draw) -> &str {
    draw.last.as_ref().map_or("", |rule| rule.id.as_str())
}

const fn divides(rule: &Rule) -> bool {
    matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_)))
}

/// A split's map, unless one variant has every bucket.
fn divided_map(split: &Split) -> Option<BucketMap<'_>> {
    BucketMap::of(split).filter(|map| !map.is_undivided())
}

fn is_divided(rule: &Rule) -> bool {
    split_of(rule).and_then(divided_map).is_some()
}

/// The flag's rules, with each ramp as the split that it serves now. A finished ramp keeps one bucket back, which shows its order.
fn present_rules(flag: &Flag, now_ms: i64) -> Vec<Rule> {
    let mut rules = flag.rules.clone();
    for rule in &mut rules {
        if !matches!(rule.serve, Some(Serve::Ramp(_))) {
            continue;
        }
        let mut variants = shares::weights(flag, rule, "", now_ms);
        if let [growing, shrinking] = variants.as_mut_slice()
            && shrinking.weight_basis_points == 0
        {
            growing.weight_basis_points = BUCKETS - 1;
            shrinking.weight_basis_points = 1;
        }
        rule.serve = Some(Serve::Split(Split {
            variants,
            ..Split::default()
        }));
    }
    rules
}

/// Puts a split's order first. If the split is a share in an order of its own audience, or of a `related` one, that order stays,
/// because a share shows only part of it. Returns false for a split that shows no order, as at 0%.
fn remember_order<'a>(
    orders: &mut Vec<Split>,
    split: &Split,
    mut related: impl Iterator<Item = &'a Split>,
) -> bool {
    let Some(map) = divided_map(split) else {
        return false;
    };
    let present_weights = map.weights();
    let has_this_map = |known: &Split| {
        BucketMap::of(known).is_some_and(|base| base.at(&present_weights).as_ref() == Some(&map))
    };
    let known = match orders.iter().position(has_this_map) {
        Some(place) => Some(orders.remove(place)),
        None => related.find(|known| has_this_map(known)).cloned(),
    };

    let mut remembered = split.clone();
    if let Some(base) = known {
        remembered.variants = base.variants;
        remembered.runs = base.runs;
    }
    orders.insert(0, remembered);
    true
}

/// Makes the split at `place` of `rules` the last one of its audience.
fn remember(draws: &mut Vec<Draw>, rules: &[Rule], place: usize) {
    let Some(rule) = rules.get(place) else {
        return;
    };
    let Some(split) = split_of(rule) else {
        return;
    };

    let old_place = draws
        .iter()
        .position(|draw| same_audience(audience_of(draw), &rule.conditions));
    let mut orders = old_place.map_or_else(Vec::new, |at| draws.remove(at).orders);
    let related = draws
        .iter()
        .filter(|draw| {
            rule_id(draw) == rule.id || audiences::covers(audience_of(draw), &rule.conditions)
        })
        .flat_map(|draw| &draw.orders);
    let shows_order = remember_order(&mut orders, split, related);

    let ahead = rules.iter().take(place);
    let draw = Draw {
        last: Some(rule.clone()),
        orders,
        behind: ahead.map(|other| other.id.clone()).collect(),
        earlier_variant: String::new(),
    };

    // A narrower audience borrows the newest order, and a split that shows none does not make the old ones newer.
    match old_place {
        Some(at) if !shows_order => draws.insert(at, draw),
        _ => draws.insert(0, draw),
    }
}

/// A wide rule follows narrower ones, so it goes in first and can lend them its order.
fn remember_all(draws: &mut Vec<Draw>, rules: &[Rule]) {
    for place in (0..rules.len()).rev() {
        remember(draws, rules, place);
    }
}

/// The stored draws, brought up to date with the splits and ramps that the flag has now. A draw is stored only when a split is
/// replaced, so every lookup starts here.
#[must_use]
pub fn with_present(stored: &Draws, present: &Flag, now_ms: i64) -> Draws {
    let mut all = stored.clone();
    if present.rules.iter().any(divides) {
        remember_all(&mut all.draws, &present_rules(present, now_ms));
    }
    all
}

/// The split or ramp of `flag` that `rule` rewrites: the one for the same audience, or else the one with its id.
/// `wanted` are the rules that are written together with it.
///
/// Rules without a name are numbered by their place. So a number does not count if that split's users cannot meet the rule's
/// conditions, or have another of the wanted rules.
#[must_use]
pub fn rewritten<'a>(
    flag: &'a Flag,
    wanted: &[Rule],
    rule: &Rule,
    covers: Covers,
) -> Option<&'a Rule> {
    let is_for = |one: &Rule, other: &Rule| {
        covers(&one.conditions, &other.conditions) && covers(&other.conditions, &one.conditions)
    };
    let mut splits = flag.rules.iter().filter(|old| divides(old));
    if let Some(same) = splits.clone().find(|old| is_for(old, rule)) {
        return Some(same);
    }

    let namesake = splits.find(|old| old.id == rule.id)?;
    let both = [namesake.conditions.as_slice(), rule.conditions.as_slice()].concat();
    let is_for_others = contradiction(&both, |_, _| None).is_some()
        || wanted.iter().any(|other| is_for(namesake, other));
    (!(rule.id.starts_with("rule-") && is_for_others)).then_some(namesake)
}

/// The draw that a wanted rule's split goes on from. `all` comes from [`with_present`], and `wanted` are the rules that are
/// written together with `rule`. The first of these decides:
///
/// 1. the present split that the rule [rewrites](rewritten), unless the rule gets its users from a wider split ahead of that one,
/// 2. the present split that serves its audience,
/// 3. the draw of the same audience,
/// 4. the draw of a wider audience that served these users last,
/// 5. the draws of the audiences that the rule takes in by looser conditions, such as one more country in its list.
#[must_use]
pub fn find<'a>(
    all: &'a Draws,
    present: &Flag,
    wanted: &[Rule],
    rule: &Rule,
    covers: Covers,
) -> Match<'a> {
    let serving = |audience: &[Condition]| {
        let mut rules = present.rules.iter();
        rules
            .find(|old| covers(&old.conditions, audience))
            .filter(|old| divides(old))
    };
    let has_users = wanted
        .iter()
        .find(|other| covers(&other.conditions, &rule.conditions))
        .is_none_or(|first| covers(&rule.conditions, &first.conditions));
    let source = match rewritten(present, wanted, rule, covers) {
        Some(old) if has_users => serving(&old.conditions).unwrap_or(old),
        Some(old) => old,
        None => serving(&rule.conditions).unwrap_or(rule),
    };

    let of_audience = all.draws.iter().find(|draw| {
        covers(audience_of(draw), &source.conditions)
            && covers(&source.conditions, audience_of(draw))
    });
    match of_audience.or_else(|| last_to_serve(all, rule, covers)) {
        Some(draw) => Match::One(draw),
        None => taken_in(all, wanted, rule, covers),
    }
}

/// The newest draw that covers a rule's audience, unless the rule of another such draw came before it, and so served those users.
fn last_to_serve<'a>(all: &'a Draws, rule: &Rule, covers: Covers) -> Option<&'a Draw> {
    let wider: Vec<&Draw> = all
        .draws
        .iter()
        .filter(|draw| covers(audience_of(draw), &rule.conditions))
        .collect();
    let newest = *wider.first()?;

    let ahead = newest.behind.iter().find_map(|id| {
        let mut others = wider.iter().copied();
        others.find(|draw| rule_id(draw) == id.as_str())
    });
    Some(ahead.unwrap_or(newest))
}

/// The draws of the narrower audiences whose users reach `rule`, and which differ from its audience only by stricter conditions.
fn taken_in<'a>(all: &'a Draws, wanted: &[Rule], rule: &Rule, covers: Covers) -> Match<'a> {
    let is_taken_in = |draw: &&Draw| {
        let audience = audience_of(draw);
        let first = wanted
            .iter()
            .find(|other| covers(&other.conditions, audience));
        audience.len() == rule.conditions.len()
            && covers(&rule.conditions, audience)
            && first.is_none_or(|other| covers(&other.conditions, &rule.conditions))
    };
    let narrower: Vec<&Draw> = all.draws.iter().filter(is_taken_in).collect();

    let namesake = narrower.iter().find(|draw| rule_id(draw) == rule.id);
    let Some(&chosen) = namesake.or(narrower.first()) else {
        return Match::New;
    };
    if namesake.is_some() || narrower.iter().all(|draw| places_alike(draw, chosen)) {
        Match::One(chosen)
    } else {
        Match::Several(narrower)
    }
}

fn places_alike(one: &Draw, other: &Draw) -> bool {
    let both = last_split(one).zip(last_split(other));
    both.is_some_and(|(one, other)| {
        one.attribute == other.attribute && one.hashing == other.hashing
    })
}

/// The rule whose buckets a split must keep: the split with its id, from which it was settled, or else the first rule for all its users.
fn predecessor<'a>(present: &'a [Rule], rule: &Rule) -> Option<&'a Rule> {
    let namesake = present
        .iter()
        .find(|old| old.id == rule.id && split_of(old).is_some());
    namesake.or_else(|| {
        present
            .iter()
            .find(|old| audiences::covers(&old.conditions, &rule.conditions))
    })
}

/// The orders of the draws whose audience stands in `relation` to `audience`, newest first.
fn orders_of<'a>(
    draws: &'a Draws,
    relation: Covers,
    audience: &'a [Condition],
) -> impl Iterator<Item = &'a Split> {
    draws
        .draws
        .iter()
        .filter(move |draw| relation(audience_of(draw), audience))
        .flat_map(|draw| &draw.orders)
}

/// The first map for a split's weights, from `orders` or else `fallback`, that moves the fewest of the `served` users.
fn fitting_runs<'a>(
    split: &Split,
    orders: impl Iterator<Item = &'a Split>,
    fallback: Option<BucketMap<'a>>,
    served: Option<&BucketMap<'_>>,
) -> Option<Vec<Run>> {
    let wanted = weights(split);
    orders
        .filter_map(|known| BucketMap::of(known)?.at(&wanted))
        .chain(fallback)
        .filter(|next| served.is_none_or(|map| map.moves_fewest_to(next)))
        .find_map(|next| next.runs_in(split))
}

/// The buckets of a sticky split that goes on from a draw. `None` if neither the draw's orders nor the listed one move the fewest
/// users of the draw's last split.
#[must_use]
pub fn drawn_runs(draw: &Draw, split: &Split) -> Option<Vec<Run>> {
    let served = last_split(draw).and_then(divided_map);
    let listed = BucketMap::in_listed_order(split);
    fitting_runs(split, draw.orders.iter(), listed, served.as_ref())
}

/// The remembered buckets for a sticky split's weights. `None` leaves the split with the map that it has.
///
/// The audience's own orders come first, and then those of the draw that it `goes_on_from`. A draw may have no order for these
/// weights, as after 0% or with other variants, so the wider audiences lend theirs last.
fn remembered_runs(
    rule: &Rule,
    goes_on_from: Option<&Draw>,
    present: &[Rule],
    all: &Draws,
) -> Option<Vec<Run>> {
    let split = split_of(rule).filter(|split| split.sticky)?;
    let previous = predecessor(present, rule);
    let listed = BucketMap::in_listed_order(split);
    let has_given_map = previous.and_then(split_of).is_none() && BucketMap::of(split) != listed;
    if has_given_map {
        return None;
    }

    let divided = previous.filter(|old| is_divided(old));
    let audience = &divided.unwrap_or(rule).conditions;
    let orders = orders_of(all, same_audience, audience)
        .chain(goes_on_from.into_iter().flat_map(|draw| &draw.orders))
        .chain(orders_of(all, audiences::covers, audience));
    let served = divided.and_then(split_of).and_then(BucketMap::of);

    // From 0% or 100% every map moves equally few users, so a split without a past starts as a new one does.
    let first_map = if divided.is_none() { listed } else { None };
    fitting_runs(split, orders, first_map, served.as_ref())
}

/// Gives the settled sticky splits of `definition` the buckets that their shares have in `present`, or had before.
pub fn order(definition: &mut Flag, present: &Flag, stored: &Draws, now_ms: i64) {
    let is_new_split = |rule: &Rule| {
        split_of(rule).is_some_and(|split| split.sticky) && !present.rules.contains(rule)
    };
    if !definition.rules.iter().any(is_new_split) {
        return;
    }

    let served = present_rules(present, now_ms);
    let mut all = stored.clone();
    remember_all(&mut all.draws, &served);
    let wanted = definition.rules.clone();
    for rule in definition
        .rules
        .iter_mut()
        .filter(|rule| is_new_split(rule))
    {
        let draw = match find(&all, present, &wanted, rule, featureops_rules::covers) {
            Match::One(draw) => Some(draw),
            Match::New | Match::Several(_) => None,
        };
        let runs = remembered_runs(rule, draw, &served, &all);
        if let (Some(Serve::Split(split)), Some(runs)) = (&mut rule.serve, runs) {
            split.runs = runs;
        }
    }
}

/// Gives another product's hashing back to a sticky split that returns after 100% or an exclusion, and names none.
///
/// It serves the definitions that no planner has seen: a rollout's stages, and requests that were submitted before the raise.
/// Those must get the hash that level 10 gave them, which passes over a split at 0% or 100%. So it does not ask [`find`], and the
/// planner overrules it where the two differ.
pub fn keep_hashing(definition: &mut Flag, present: &Flag, stored: &Draws) {
    for rule in &mut definition.rules {
        let names_none = split_of(rule).is_some_and(|split| {
            split.sticky && split.hashing.is_none() && split.attribute.is_empty()
        });
        let follows_one_variant = || {
            predecessor(&present.rules, rule)
                .is_none_or(|old| matches!(old.serve, Some(Serve::Variant(_))))
        };
        if !(names_none && follows_one_variant()) {
            continue;
        }

        let present_wider = present
            .rules
            .iter()
            .filter(|old| audiences::covers(&old.conditions, &rule.conditions))
            .filter_map(split_of);
        let hashing = orders_of(stored, same_audience, &rule.conditions)
            .chain(present_wider)
            .chain(orders_of(stored, audiences::covers, &rule.conditions))
            .next()
            .and_then(|last| last.hashing.clone());
        if let Some(Serve::Split(split)) = &mut rule.serve {
            split.hashing = hashing;
        }
    }
}

/// The first rule for all of an audience.
fn serving_rule<'a>(flag: &'a Flag, audience: &[Condition]) -> Option<&'a Rule> {
    let mut rules = flag.rules.iter();
    rules.find(|rule| featureops_rules::covers(&rule.conditions, audience))
}

/// The one variant that an audience gets while the flag is on.
fn only_variant<'a>(flag: &'a Flag, audience: &[Condition]) -> Option<&'a String> {
    let Some(rule) = serving_rule(flag, audience) else {
        return flag.default_variant.as_ref();
    };
    match &rule.serve {
        Some(Serve::Variant(variant)) => Some(variant),
        _ => None,
    }
}

/// Whether a wider split serves a draw's audience now. Its shares then go on from that split.
fn is_superseded(draw: &Draw, present: &Flag) -> bool {
    let audience = audience_of(draw);
    serving_rule(present, audience).is_some_and(|rule| {
        is_divided(rule) && !featureops_rules::covers(audience, &rule.conditions)
    })
}

/// Keeps each audience's newest orders within the limit. Returns how many it drops.
fn keep_newest_orders(draws: &mut [Draw]) -> u64 {
    let mut dropped = 0;
    for draw in draws {
        dropped += draw.orders.len().saturating_sub(MAX_ORDERS) as u64;
        draw.orders.truncate(MAX_ORDERS);
    }
    dropped
}

/// Keeps the newest draws within the limits. Those of the audiences that `rules` still name go last.
fn keep_newest(draws: &mut Vec<Draw>, rules: &[Rule]) {
    let size: usize = draws.iter().map(Draw::encoded_len).sum();
    if draws.len() <= MAX_DRAWS && size <= MAX_BYTES {
        return;
    }

    // The default stands in for the rule of everyone.
    let has_rule = |audience: &[Condition]| {
        let mut named = rules.iter();
        audience.is_empty() || named.any(|rule| same_audience(&rule.conditions, audience))
    };
    let mut ranked = Vec::from_iter(std::mem::take(draws).into_iter().enumerate());
    ranked.sort_by_cached_key(|(_, draw)| !has_rule(audience_of(draw)));

    let mut bytes = 0;
    ranked.retain(|(_, draw)| {
        let fits = bytes + draw.encoded_len() <= MAX_BYTES;
        bytes += if fits { draw.encoded_len() } else { 0 };
        fits
    });
    ranked.truncate(MAX_DRAWS);

    ranked.sort_by_key(|(place, _)| *place);
    draws.extend(ranked.into_iter().map(|(_, draw)| draw));
}

/// Stores what a flag would otherwise lose when its definition changes from `present` to `new`.
/// Returns what no longer fits.
pub fn record(stored: &mut Draws, present: &Flag, new: &Flag, now_ms: i64) -> Forgotten {
    let mut forgotten = Forgotten::default();
    stored.draws.retain(|draw| !is_superseded(draw, present));
    let keeps_default = present.default_variant == new.default_variant;
    if keeps_default && present.rules == new.rules {
        return forgotten;
    }
    if !keeps_default {
        present
            .default_variant()
            .clone_into(&mut stored.earlier_default);
    }

    let is_replaced = |rule: &Rule| divides(rule) && !new.rules.contains(rule);
    if present.rules.iter().any(is_replaced) {
        let served = present_rules(present, now_ms);
        remember_all(&mut stored.draws, &served);
        for (place, rule) in present.rules.iter().enumerate() {
            if is_replaced(rule) {
                remember(&mut stored.draws, &served, place);
            }
        }

        forgotten.bucket_orders = keep_newest_orders(&mut stored.draws);
        let known_count = stored.draws.len();
        keep_newest(&mut stored.draws, &new.rules);
        forgotten.draws = (known_count - stored.draws.len()) as u64;
    }

    for draw in &mut stored.draws {
        let had = only_variant(present, audience_of(draw));
        let gets = only_variant(new, audience_of(draw));
        if let (Some(had), Some(gets)) = (had, gets)
            && had != gets
        {
            draw.earlier_variant.clone_from(had);
        }
    }
    forgotten
}

impl State {
    /// A flag's stored draws, which lack its present splits: see [`with_present`]. Empty if there is no such flag.
    #[must_use]
    pub fn draws(&self, environment: &str, flag: &str) -> Draws {
        match self.flags.get(&key(environment, flag)) {
            Some(stored) if self.is_below_current_level() => self.converted_draws(stored),
            Some(stored) => stored.draws.clone().unwrap_or_default(),
            None => Draws::default(),
        }
    }

    /// Calls `read` with the flag's definition and its stored draws, if it has a definition.
    fn read_draws(&self, flag: &Key, read: impl FnOnce(&Flag, &Draws)) {
        if let Some(stored) = self.flags.get(flag)
            && let Some(present) = &stored.definition
        {
            read(present, stored.draws.as_ref().unwrap_or(&Draws::default()));
        }
    }

    /// Gives the settled sticky splits of a flag's next definition their buckets: see [`order`].
    pub(crate) fn nest_shares(&self, flag: &Key, definition: &mut Flag) {
        if self.is_below_current_level() {
            self.earlier_nest_shares(flag, definition);
            return;
        }

        // A rollout that comes down from 100% writes its split anew.
        let stored = self.flags.get(flag);
        if stored.is_some_and(|stored| rollouts::active(stored).is_some()) {
            self.recall_hashing(flag, definition);
        }
        self.read_draws(flag, |present, draws| {
            order(definition, present, draws, self.log_time_ms());
        });
    }

    /// Gives the returning splits of a flag's next definition their hashing: see [`keep_hashing`].
    pub(crate) fn recall_hashing(&self, flag: &Key, definition: &mut Flag) {
        if self.is_below_current_level() {
            self.earlier_recall_hashing(flag, definition);
            return;
        }
        self.read_draws(flag, |present, draws| {
            keep_hashing(definition, present, draws);
        });
    }

    /// Stores the draws of the splits that a new definition changes or removes. Call it before the flag gets that definition.
    pub(crate) fn remember_splits(&mut self, flag: &Key, new: &Flag) {
        if self.is_below_current_level() {
            self.earlier_remember_splits(flag, new);
            return;
        }

        let mut changed = None;
        let mut forgotten = Forgotten::default();
        self.read_draws(flag, |present, stored| {
            // The draws can be larger than the flag, and `record` leaves them as they are after such a write.
            if present.default_variant == new.default_variant
                && present.rules == new.rules
                && !stored.draws.iter().any(|draw| is_superseded(draw, present))
            {
                return;
            }

            let mut draws = stored.clone();
            forgotten = record(&mut draws, present, new, self.log_time_ms());
            changed = (draws != *stored).then_some(draws);
        });

        // Changing a flag's record copies it, which most writes can do without here.
        if let Some(draws) = changed
            && let Some(stored) = self.flag_mut(flag)
        {
            stored.draws = (draws != Draws::default()).then_some(draws);
        }
        if forgotten != Forgotten::default()
            && let Some(stored) = self.flag_mut(flag)
        {
            let total = stored.forgotten.get_or_insert_default();
            total.draws += forgotten.draws;
            total.bucket_orders += forgotten.bucket_orders;
        }
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::internal::flag::plain_condition;
    use featureops_proto::v1::condition::Operator;

    use super::*;

    fn rule(number: usize, name_bytes: usize) -> Rule {
        let zone = number.to_string();
        Rule {
            conditions: vec![plain_condition(
                "zone",
                Operator::Equals,
                vec![zone.as_str().into()],
            )],
            id: zone,
            name: "x".repeat(name_bytes),
            ..Rule::default()
        }
    }

    #[test]
    fn the_draws_are_bounded_and_those_of_present_rules_go_last() {
        for (name_bytes, expected) in [(10, MAX_DRAWS), (10_000, 26)] {
            let draw = |number: usize| Draw {
                last: Some(rule(number, name_bytes)),
                ..Draw::default()
            };
            let mut draws: Vec<Draw> = (0..300).map(draw).collect();
            keep_newest(&mut draws, &[rule(299, 0)]);

            let kept = (0..expected - 1).chain([299]);
            assert!(draws.into_iter().eq(kept.map(draw)), "{name_bytes}");
        }
    }
}
