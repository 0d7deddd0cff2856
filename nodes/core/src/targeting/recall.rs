//! Recalls how an audience was divided, when it gets a share again after 100% or an exclusion.
//!
//! The state machine recalls the buckets. What the split was by, who had the other variant, and which rules came first is read
//! here from `past`, the flag's definitions from the newest on.

use std::collections::BTreeMap;

use featureops_evaluation::lint::covers;
use featureops_proto::internal::flag::off_variant;
use featureops_proto::internal::targeting::variant_of_rest;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Split};

use super::exclusion::excludes;
use super::share::{ALL, Target, is_partial, same_conditions, serves};
use crate::definition::widens;

pub(super) fn own_place(flag: &Flag, audience: &[Condition]) -> Option<usize> {
    flag.rules
        .iter()
        .position(|rule| same_conditions(&rule.conditions, audience))
}

pub(super) fn serving_rule<'a>(flag: &'a Flag, audience: &[Condition]) -> Option<&'a Rule> {
    flag.rules
        .iter()
        .find(|rule| covers(&rule.conditions, audience))
}

/// Whether a share of the audience has no present split to go on from.
pub(super) fn starts_split(flag: &Flag, audience: &[Condition]) -> bool {
    // Turning on a flag that is off drops the wider rules that divided the audience.
    !serving_rule(flag, audience).is_some_and(is_partial)
        || flag.disabled && own_place(flag, audience).is_none()
}

/// The rules ahead of the audience's last own split or ramp, and that rule.
fn last_division<'a>(past: &'a [Flag], audience: &[Condition]) -> Option<(&'a [Rule], &'a Rule)> {
    past.iter().find_map(|flag| {
        let (ahead, rest) = flag.rules.split_at_checked(own_place(flag, audience)?)?;
        let rule = rest.first()?;
        is_partial(rule).then_some((ahead, rule))
    })
}

/// The split that a share of the audience goes on from: the last that served it, or else the last that was written for it,
/// or else that of a narrower audience which has lost its rule.
pub(super) fn last_split<'a>(
    flag: &'a Flag,
    past: &'a [Flag],
    audience: &[Condition],
) -> Option<&'a Split> {
    let rule = if starts_split(flag, audience) {
        let versions = || std::iter::once(flag).chain(past);
        let divisions = || {
            versions()
                .flat_map(|version| &version.rules)
                .filter(|rule| is_partial(rule))
        };
        let is_absorbed = |rule: &&Rule| {
            widens(audience, &rule.conditions)
                && (flag.disabled
                    || serving_rule(flag, &rule.conditions) == serving_rule(flag, audience))
        };
        versions()
            .filter_map(|version| serving_rule(version, audience))
            .find(|rule| is_partial(rule))
            .or_else(|| last_division(past, audience).map(|(_, rule)| rule))
            .or_else(|| divisions().find(|rule| covers(&rule.conditions, audience)))
            .or_else(|| divisions().find(is_absorbed))
    } else {
        serving_rule(flag, audience)
    };
    match &rule?.serve {
        Some(Serve::Split(split)) => Some(split),
        _ => None,
    }
}

/// The other variant of the two between which an audience was last split, if all of it has `variant` now.
pub(super) fn earlier_partner<'a>(
    flag: &Flag,
    past: &'a [Flag],
    audience: &[Condition],
    variant: &str,
) -> Option<&'a str> {
    let present = flag.rules.get(own_place(flag, audience)?)?;
    let (_, last) = last_division(past, audience)?;
    let Some(Serve::Split(split)) = &last.serve else {
        return None;
    };

    let partner = match split.variants.as_slice() {
        [first, second] if first.variant == variant => &second.variant,
        [first, second] if second.variant == variant => &first.variant,
        _ => return None,
    };
    (serves(present, variant) && flag.variants.contains_key(partner)).then_some(partner)
}

/// The default that everyone had before `variant` became the default.
pub(super) fn earlier_default<'a>(flag: &Flag, past: &'a [Flag], variant: &str) -> Option<&'a str> {
    let mut defaults = past.iter().map(Flag::default_variant);
    let earlier = defaults.find(|default| *default != variant)?;
    flag.variants.contains_key(earlier).then_some(earlier)
}

/// How an audience is served, unless that is by a ramp or by JsonLogic.
fn division(flag: &Flag, audience: &[Condition]) -> Option<Serve> {
    let serve = match serving_rule(flag, audience) {
        Some(rule) => rule.serve.clone()?,
        None => Serve::Variant(flag.default_variant.clone()?),
    };
    (flag.targeting.is_empty() && !matches!(serve, Serve::Ramp(_))).then_some(serve)
}

/// Basis points by variant, without the variants that have none.
fn weights(serve: &Serve) -> BTreeMap<&str, u32> {
    let mut weights = BTreeMap::<&str, u32>::new();
    match serve {
        Serve::Variant(variant) => weights.extend([(variant.as_str(), ALL)]),
        Serve::Split(split) => {
            for entry in &split.variants {
                *weights.entry(entry.variant.as_str()).or_default() += entry.weight_basis_points;
            }
        }
        Serve::Ramp(_) => {}
    }
    weights.retain(|_, weight| *weight > 0);
    weights
}

/// The audience's split when `variant` last had this share, if nothing but that variant's share has been changed since.
/// Directly after 100%, a split of two variants returns at any share. After an exclusion, a split returns at its own share.
fn split_at_share(
    held: &Flag,
    past: &[Flag],
    audience: &[Condition],
    (variant, basis_points): (&str, u32),
) -> Option<Serve> {
    let share_in = |serve: &Serve| weights(serve).get(variant).copied().unwrap_or(0);
    let mut newer = division(held, audience)?;
    let mut follows_exclusion =
        basis_points > 0 && serving_rule(held, audience).is_some_and(|rule| excludes(held, rule));
    for version in past {
        let older = division(version, audience)?;
        if weights(&older) == weights(&newer) {
            continue;
        }
        if follows_exclusion && share_in(&older) == basis_points {
            return Some(older);
        }
        follows_exclusion = false;

        let resized = |serve: &Serve, basis_points: u32| {
            let target = Target {
                variant: variant.to_owned(),
                other: version.default_variant().to_owned(),
                basis_points,
                ..Target::default()
            };
            target.serve(Some(serve))
        };
        let leads_to =
            |from: &Serve, to: &Serve| weights(&resized(from, share_in(to))) == weights(to);

        // 100% follows from any split, so it does not connect the splits on either side of it.
        let is_connected = leads_to(&older, &newer) || leads_to(&newer, &older);
        if share_in(&older) == ALL || !is_connected {
            return None;
        }
        if share_in(&older) == basis_points {
            return Some(older);
        }
        let is_pair = matches!(&older, Serve::Split(split) if split.variants.len() == 2);
        if share_in(&newer) == ALL && share_in(&older) > 0 && is_pair {
            return Some(resized(&older, basis_points));
        }
        newer = older;
    }
    None
}

/// Gives the other variants of the audience's new split the weights that they had when `variant` last had its share.
pub(super) fn restore_others(
    edited: &mut Flag,
    held: &Flag,
    past: &[Flag],
    audience: &[Condition],
    share: (&str, u32),
) {
    let Some(earlier) = split_at_share(held, past, audience, share) else {
        return;
    };
    let wanted = weights(&earlier);
    let Serve::Split(Split { variants, .. }) = &earlier else {
        return;
    };
    let can_return = variants.iter().enumerate().all(|(at, entry)| {
        let mut later = variants.iter().skip(at + 1);
        held.variants.contains_key(&entry.variant)
            && later.all(|other| other.variant != entry.variant)
    });

    let own_rule = own_place(edited, audience).and_then(|place| edited.rules.get_mut(place));
    let differing = own_rule
        .and_then(|rule| rule.serve.as_mut())
        .filter(|serve| can_return && weights(serve) != wanted);
    if let Some(Serve::Split(split)) = differing {
        split.variants.clone_from(variants);
        split.sticky = true;
    }
}

/// Moves the audience's new split behind the rules that came before its last one.
///
/// After an exclusion that happens only for the same weights, which undo it. Any other share is all that those users get.
pub(super) fn restore_place(edited: &mut Flag, held: &Flag, past: &[Flag], audience: &[Condition]) {
    let (Some((ahead, last)), Some(place)) =
        (last_division(past, audience), own_place(edited, audience))
    else {
        return;
    };
    let shares = |rule: &Rule| {
        let mut entries = featureops_state::guards::shares::weights(held, rule, "", 0);
        entries.sort_by(|one, other| one.variant.cmp(&other.variant));
        entries
    };
    let was_excluded = held
        .rules
        .iter()
        .any(|rule| same_conditions(&rule.conditions, audience) && excludes(held, rule));
    if was_excluded && edited.rules.get(place).map(shares) != Some(shares(last)) {
        return;
    }

    let came_first = |rule: &Rule| {
        ahead
            .iter()
            .any(|old| same_conditions(&old.conditions, &rule.conditions))
    };
    let followers = edited.rules.iter().enumerate().skip(place + 1);
    let last_to_pass = followers
        .take_while(|(_, rule)| !covers(&rule.conditions, audience))
        .filter(|(_, rule)| came_first(rule))
        .map(|(at, _)| at)
        .last();
    if let Some(rules) = last_to_pass.and_then(|at| edited.rules.get_mut(place..=at)) {
        rules.rotate_left(1);
    }
}

/// The rules that a release to everyone replaced, if `new` lowers that release to a share. They do not come back by themselves.
/// Returns them with the version that had them last.
pub fn replaced_by_release(
    old: &Flag,
    new: &Flag,
    mut versions: impl Iterator<Item = (u64, Flag)>,
) -> Option<(u64, Vec<Rule>)> {
    let released = variant_of_rest(old).filter(|rest| Some(*rest) != off_variant(old))?;
    if old.disabled || new.disabled || variant_of_rest(new).is_some() {
        return None;
    }

    let (version, before) = versions.find(|(_, flag)| variant_of_rest(flag) != Some(released))?;
    let is_lost = |rule: &&Rule| {
        !rule.conditions.is_empty()
            && !excludes(&before, rule)
            && own_place(old, &rule.conditions).is_none()
            && own_place(new, &rule.conditions).is_none()
    };
    let lost: Vec<Rule> = before.rules.iter().filter(is_lost).cloned().collect();
    (!before.disabled && !lost.is_empty()).then_some((version, lost))
}
