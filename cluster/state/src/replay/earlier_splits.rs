//! How feature level 10 made the same share mean the same users.
//!
//! A flag remembers the splits that its audiences have had. A sticky split that gets new weights takes its buckets from them:
//! with two variants for any share, and with more for weights that it has had before. The memory outlasts the rule, so a share
//! also finds its users again after 0%, 100% or an exclusion.

use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Rule, Run, Split};
use prost::Message as _;

use super::levels;
use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::flags::audiences::{covers, same_audience};
use crate::flags::bucket_order::{BucketMap, weights};
use crate::flags::sticky::split_of;
use crate::guards::{rollouts, shares};
use crate::state::Key;

/// What one flag remembers. The split that changed longest ago is forgotten first.
const MAX_SPLITS: usize = 32;
const MAX_BYTES: usize = 64 << 10;

fn map_of(rule: &Rule) -> Option<BucketMap<'_>> {
    BucketMap::of(split_of(rule)?)
}

fn is_divided(rule: &Rule) -> bool {
    map_of(rule).is_some_and(|map| !map.is_undivided())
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

/// Puts the rule's split first. If it is a share in a remembered order, that order stays, because a share shows only part of it.
fn remember(earlier: &mut Vec<Rule>, rule: &Rule) {
    let Some(map) = map_of(rule).filter(|map| !map.is_undivided()) else {
        return;
    };
    let present_weights = map.weights();
    let has_this_map = |known: &Rule| {
        map_of(known).is_some_and(|base| base.at(&present_weights).as_ref() == Some(&map))
    };
    let is_related =
        |known: &Rule| known.id == rule.id || covers(&known.conditions, &rule.conditions);
    let own_place = earlier.iter().position(|known| {
        same_audience(&known.conditions, &rule.conditions) && has_this_map(known)
    });
    let order = match own_place {
        Some(place) => Some(earlier.remove(place)),
        None => earlier
            .iter()
            .find(|known| is_related(known) && has_this_map(known))
            .cloned(),
    };

    let mut remembered = rule.clone();
    if let (Some(Serve::Split(split)), Some(base)) =
        (&mut remembered.serve, order.as_ref().and_then(split_of))
    {
        split.variants.clone_from(&base.variants);
        split.runs.clone_from(&base.runs);
    }
    earlier.insert(0, remembered);
}

/// The rule that has served this rule's users so far: the split with its id, or else the first rule for all of them.
fn predecessor<'a>(present: &'a [Rule], rule: &Rule) -> Option<&'a Rule> {
    let namesake = present
        .iter()
        .find(|old| old.id == rule.id && split_of(old).is_some());
    namesake.or_else(|| {
        present
            .iter()
            .find(|old| covers(&old.conditions, &rule.conditions))
    })
}

/// The remembered buckets for a sticky split's weights. `None` leaves the split with the map that it has.
fn remembered_runs(rule: &Rule, present: &[Rule], earlier: &[Rule]) -> Option<Vec<Run>> {
    let split = split_of(rule).filter(|split| split.sticky)?;
    let previous = predecessor(present, rule);
    let listed = BucketMap::in_listed_order(split);
    let has_given_map = previous.and_then(split_of).is_none() && BucketMap::of(split) != listed;
    if has_given_map {
        return None;
    }

    let divided = previous.filter(|old| is_divided(old));
    let audience = divided.map_or(&rule.conditions, |old| &old.conditions);
    let of_audience = earlier
        .iter()
        .filter(|known| same_audience(&known.conditions, audience));
    let wider = earlier
        .iter()
        .filter(|known| covers(&known.conditions, audience));

    let wanted = weights(split);
    let served = divided.and_then(map_of);

    // From 0% or 100% every map moves equally few users, so a split without a past starts as a new one does.
    let first_map = if divided.is_none() { listed } else { None };
    of_audience
        .chain(wider)
        .filter_map(|known| map_of(known)?.at(&wanted))
        .chain(first_map)
        .filter(|next| served.as_ref().is_none_or(|map| map.moves_fewest_to(next)))
        .find_map(|next| next.runs_in(split))
}

/// `earlier` with the present splits ahead of it. A wide rule follows narrower ones, so it goes in first and can lend them its order.
fn with_present(earlier: &[Rule], present: &[Rule]) -> Vec<Rule> {
    let mut all = earlier.to_vec();
    for rule in present.iter().rev() {
        remember(&mut all, rule);
    }
    all
}

/// Gives the settled sticky splits of `definition` the buckets that their shares have in `present`, or had in `earlier`.
fn nest_shares(definition: &mut Flag, present: &Flag, earlier: &[Rule], now_ms: i64) {
    let is_new_split = |rule: &Rule| split_of(rule).is_some() && !present.rules.contains(rule);
    if !definition.rules.iter().any(is_new_split) {
        return;
    }
    let present_rules = present_rules(present, now_ms);
    let earlier = with_present(earlier, &present_rules);
    for rule in definition
        .rules
        .iter_mut()
        .filter(|rule| is_new_split(rule))
    {
        let runs = remembered_runs(rule, &present_rules, &earlier);
        if let (Some(Serve::Split(split)), Some(runs)) = (&mut rule.serve, runs) {
            split.runs = runs;
        }
    }
}

fn keep_newest(remembered: &mut Vec<Rule>) {
    let mut bytes = 0;
    remembered.retain(|rule| {
        let fits = bytes + rule.encoded_len() <= MAX_BYTES;
        bytes += if fits { rule.encoded_len() } else { 0 };
        fits
    });
    remembered.truncate(MAX_SPLITS);
}

impl State {
    /// The flag's definition and its remembered splits, from the level at which it has those.
    fn split_memory(&self, flag: &Key) -> Option<(&Flag, &[Rule])> {
        if self.feature_level() < levels::NESTED_SHARES {
            return None;
        }
        let record = self.flags.get(flag)?;
        Some((record.definition.as_ref()?, &record.earlier_splits))
    }

    pub(crate) fn earlier_nest_shares(&self, flag: &Key, definition: &mut Flag) {
        // A rollout that comes down from 100% writes its split anew.
        if self
            .flags
            .get(flag)
            .is_some_and(|record| rollouts::active(record).is_some())
        {
            self.earlier_recall_hashing(flag, definition);
        }
        if let Some((present, earlier)) = self.split_memory(flag) {
            nest_shares(definition, present, earlier, self.log_time_ms());
        }
    }

    /// A sticky split that returns after 100% or an exclusion gets another product's hashing back.
    pub(crate) fn earlier_recall_hashing(&self, flag: &Key, definition: &mut Flag) {
        let Some((present, earlier)) = self.split_memory(flag) else {
            return;
        };
        for rule in &mut definition.rules {
            let follows_one_variant = predecessor(&present.rules, rule)
                .is_none_or(|old| matches!(old.serve, Some(Serve::Variant(_))));
            let of_audience = earlier
                .iter()
                .filter(|known| same_audience(&known.conditions, &rule.conditions));
            let wider = present
                .rules
                .iter()
                .chain(earlier)
                .filter(|old| covers(&old.conditions, &rule.conditions));
            let last_split = of_audience.chain(wider).find_map(split_of);
            if let (Some(Serve::Split(split)), Some(last_split)) = (&mut rule.serve, last_split)
                && follows_one_variant
                && split.sticky
                && split.hashing.is_none()
                && split.attribute.is_empty()
            {
                split.hashing.clone_from(&last_split.hashing);
            }
        }
    }

    /// Forgets the splits of audiences that a wider split serves now. Their shares go on from that one.
    fn forget_superseded_splits(&mut self, flag: &Key) {
        let Some((present, earlier)) = self.split_memory(flag) else {
            return;
        };
        let is_superseded = |known: &Rule| {
            let mut rules = present.rules.iter();
            let serving = rules.find(|rule| covers(&rule.conditions, &known.conditions));
            serving.is_some_and(|rule| {
                is_divided(rule) && !same_audience(&rule.conditions, &known.conditions)
            })
        };
        if !earlier.iter().any(is_superseded) {
            return;
        }

        let mut kept = earlier.to_vec();
        kept.retain(|known| !is_superseded(known));
        if let Some(record) = self.flag_mut(flag) {
            record.earlier_splits = kept;
        }
    }

    /// Remembers the splits that a new definition changes or removes. Call it before the flag gets that definition.
    pub(crate) fn earlier_remember_splits(&mut self, flag: &Key, new: &Flag) {
        self.forget_superseded_splits(flag);
        let Some((present, earlier)) = self.split_memory(flag) else {
            return;
        };
        let is_replaced = |rule: &Rule| {
            !matches!(rule.serve, Some(Serve::Variant(_))) && !new.rules.contains(rule)
        };
        if !present.rules.iter().any(is_replaced) {
            return;
        }

        let served = present_rules(present, self.log_time_ms());
        let mut remembered = with_present(earlier, &served);
        for (rule, as_served) in present.rules.iter().zip(&served) {
            if is_replaced(rule) {
                remember(&mut remembered, as_served);
            }
        }

        keep_newest(&mut remembered);
        if let Some(record) = self.flag_mut(flag) {
            record.earlier_splits = remembered;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_bounded_in_splits_and_in_bytes() {
        for (name_bytes, expected) in [(10, MAX_SPLITS), (10_000, 6)] {
            let rule = |number: usize| Rule {
                id: number.to_string(),
                name: "x".repeat(name_bytes),
                ..Rule::default()
            };
            let mut remembered: Vec<Rule> = (0..40).map(rule).collect();
            keep_newest(&mut remembered);
            assert_eq!(remembered, Vec::from_iter((0..expected).map(rule)));
        }
    }
}
