//! Draws a returning share as its last split was drawn: by the same attribute or hash, and in the same order.
//!
//! `past` has the flag's definitions, from the newest on.

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Split, WeightedVariant};

use super::recall::{last_split, own_place, serving_rule, starts_split};
use super::share::serves;

/// Whether the split has another product's hash of this attribute.
fn hashes(split: &Split, attribute: &str) -> bool {
    split.hashing.as_ref().is_some_and(|hashing| {
        let first = hashing.attributes.first();
        first.map_or(TARGETING_KEY_ATTRIBUTE, String::as_str) == attribute
    })
}

/// What an edit that asks for `given` splits the audience by. Empty: as its last split does, or else by the targeting key.
#[must_use]
pub fn attribute(flag: &Flag, past: &[Flag], audience: &[Condition], given: &str) -> String {
    match last_split(flag, past, audience) {
        // A split with an attribute has no other product's hashing.
        Some(split) if hashes(split, given) => String::new(),
        Some(split) if given.is_empty() && starts_split(flag, audience) => split.attribute.clone(),
        _ => given.to_owned(),
    }
}

fn own_split<'a>(flag: &'a mut Flag, audience: &[Condition]) -> Option<&'a mut Split> {
    let place = own_place(flag, audience)?;
    match flag.rules.get_mut(place)?.serve.as_mut()? {
        Serve::Split(split) => Some(split),
        _ => None,
    }
}

/// Lists the variants of `split` so that they keep their ends of the buckets, if `last` divides its users between two variants.
fn keep_order(split: &mut Split, last: &Split) {
    let (first, second) = match last.variants.as_slice() {
        [one, other] if last.runs.first().is_none_or(|run| run.arm == 0) => (one, other),
        [one, other] => (other, one),
        _ => return,
    };
    let is_listed =
        |old: &WeightedVariant| split.variants.iter().any(|new| new.variant == old.variant);
    if first.weight_basis_points == 0 || second.weight_basis_points == 0 || !is_listed(second) {
        return;
    }

    if is_listed(first) {
        split
            .variants
            .sort_by_key(|entry| entry.variant != first.variant);
    } else if split.variants.len() == 2 {
        split
            .variants
            .sort_by_key(|entry| entry.variant == second.variant);
    }
}

/// Draws the audience's new split as its last one, unless the edit asks for another attribute with `given`.
pub fn restore(edited: &mut Flag, held: &Flag, past: &[Flag], audience: &[Condition], given: &str) {
    if !starts_split(held, audience) {
        return;
    }
    let (Some(last), Some(split)) = (
        last_split(held, past, audience),
        own_split(edited, audience),
    ) else {
        return;
    };
    if !given.is_empty() && !hashes(last, given) {
        given.clone_into(&mut split.attribute);
        split.hashing = None;
        split.sticky = true;
        return;
    }

    // Only a sticky split gets the buckets that the state machine remembers.
    split.sticky |= split.hashing != last.hashing;
    split.attribute.clone_from(&last.attribute);
    split.hashing.clone_from(&last.hashing);

    // The state machine does not see that `age >= 18` covers `age >= 21`. It then takes the listed order.
    keep_order(split, last);
}

/// Starts the audience's new split from the buckets of its last one, if that had more than two variants.
/// The state machine recalls those buckets only for the same weights.
pub fn keep_users(edited: &mut Flag, held: &Flag, past: &[Flag], audience: &[Condition]) {
    let last = last_split(held, past, audience).filter(|last| last.variants.len() > 2);
    let (Some(last), Some(split)) = (last, own_split(edited, audience)) else {
        return;
    };
    if !starts_split(held, audience) || !split.runs.is_empty() {
        return;
    }

    let flag_of = |only: Split| Flag {
        rules: vec![Rule {
            serve: Some(Serve::Split(only)),
            ..Rule::default()
        }],
        ..Flag::default()
    };
    let mut settled = flag_of(split.clone());
    if featureops_state::settle_sticky_splits(&mut settled, Some(&flag_of(last.clone()))).is_ok()
        && let Some(Serve::Split(mapped)) = settled.rules.pop().and_then(|rule| rule.serve)
    {
        split.runs = mapped.runs;
    }
}

/// Whether all of the audience gets the variant while the flag is on.
pub(super) fn all_get(flag: &Flag, audience: &[Condition], variant: &str) -> bool {
    serving_rule(flag, audience).map_or_else(
        || flag.default_variant() == variant,
        |rule| serves(rule, variant),
    )
}

/// Gives the rest of the audience the other variant of the ramp that `variant` had directly before 100%.
pub(super) fn restore_ramp_partner(
    edited: &mut Flag,
    held: &Flag,
    past: &[Flag],
    audience: &[Condition],
    variant: &str,
) {
    let before = past
        .iter()
        .find(|version| !all_get(version, audience, variant))
        .and_then(|version| serving_rule(version, audience));
    let Some(Serve::Ramp(ramp)) = before.and_then(|rule| rule.serve.as_ref()) else {
        return;
    };

    let can_return = all_get(held, audience, variant)
        && ramp.variant == variant
        && ramp.otherwise != variant
        && held.variants.contains_key(&ramp.otherwise);
    if let Some(split) = own_split(edited, audience)
        && can_return
        && split.variants.len() == 2
        && let Some(rest) = split
            .variants
            .iter_mut()
            .find(|entry| entry.variant != variant)
    {
        rest.variant.clone_from(&ramp.otherwise);
    }
}
