//! Draws a returning share as its last split was drawn: by the same attribute or hash, and in the same order.
//!
//! `past` has the flag's definitions, from the newest on.

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Split, WeightedVariant};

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

/// The variant of the first bucket, if `last` divides its users between the two variants of `split`.
fn first_of_pair<'a>(last: &'a Split, split: &Split) -> Option<&'a str> {
    let is_shared = |old: &WeightedVariant| {
        old.weight_basis_points > 0 && split.variants.iter().any(|new| new.variant == old.variant)
    };
    let is_pair = last.variants.len() == 2 && last.variants.iter().all(is_shared);
    let first = last.runs.first().map_or(0, |run| run.arm as usize);
    let entry = last.variants.get(first)?;
    is_pair.then_some(entry.variant.as_str())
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
    if let Some(first) = first_of_pair(last, split) {
        split.variants.sort_by_key(|entry| entry.variant != first);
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
