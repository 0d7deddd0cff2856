//! Recalls how an audience was divided, when it gets a share again after 100% or an exclusion.
//!
//! The state machine recalls the buckets. What the split was by, who had the other variant, and which rules came first is read
//! here from `past`, the flag's definitions from the newest on.

use featureops_evaluation::lint::covers;
use featureops_proto::internal::flag::off_variant;
use featureops_proto::internal::targeting::variant_of_rest;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule};

use super::exclusion::excludes;
use super::share::{is_partial, same_conditions, serves};

fn own_place(flag: &Flag, audience: &[Condition]) -> Option<usize> {
    flag.rules
        .iter()
        .position(|rule| same_conditions(&rule.conditions, audience))
}

/// Whether the audience has one variant now.
pub fn is_undivided(flag: &Flag, audience: &[Condition]) -> bool {
    let serving = flag
        .rules
        .iter()
        .find(|rule| covers(&rule.conditions, audience));
    !serving.is_some_and(is_partial)
}

/// The rules ahead of the audience's last own split or ramp, and that rule.
fn last_division<'a>(past: &'a [Flag], audience: &[Condition]) -> Option<(&'a [Rule], &'a Rule)> {
    past.iter().find_map(|flag| {
        let (ahead, rest) = flag.rules.split_at_checked(own_place(flag, audience)?)?;
        let rule = rest.first()?;
        is_partial(rule).then_some((ahead, rule))
    })
}

/// What the audience was last split by, or else what a wider rule last split it by. Empty: the targeting key.
pub fn attribute(flag: &Flag, past: &[Flag], audience: &[Condition]) -> String {
    let own_rule = last_division(past, audience).map(|(_, rule)| rule);
    let wider = || {
        std::iter::once(flag)
            .chain(past)
            .flat_map(|version| &version.rules)
            .find(|rule| is_partial(rule) && covers(&rule.conditions, audience))
    };
    match own_rule.or_else(wider).and_then(|rule| rule.serve.as_ref()) {
        Some(Serve::Split(split)) => split.attribute.clone(),
        _ => String::new(),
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

/// Moves the audience's new split behind the rules that came before its last one.
///
/// After an exclusion that happens only for the same weights, which undo it. Any other share is all that those users get.
pub(super) fn restore_place(edited: &mut Flag, held: &Flag, past: &[Flag], audience: &[Condition]) {
    let (Some((ahead, last)), Some(place)) =
        (last_division(past, audience), own_place(edited, audience))
    else {
        return;
    };
    let weights = |rule: &Rule| {
        let mut entries = featureops_state::guards::shares::weights(held, rule, "", 0);
        entries.sort_by(|one, other| one.variant.cmp(&other.variant));
        entries
    };
    let was_excluded = held
        .rules
        .iter()
        .any(|rule| same_conditions(&rule.conditions, audience) && excludes(held, rule));
    if was_excluded && edited.rules.get(place).map(weights) != Some(weights(last)) {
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
