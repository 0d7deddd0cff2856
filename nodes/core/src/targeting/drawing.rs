//! Brings back how an audience was divided, when it gets a share again after 100%, an exclusion or another share.
//!
//! Everything here is looked up in `all`: the flag's draws with its present splits. The planner then chooses the buckets.

use std::collections::BTreeMap;

use featureops_evaluation::lint::covers;
use featureops_proto::log::{Draw, Draws};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Split, WeightedVariant};
use featureops_state::draws::{self, Match, audience_of, last_split};

use super::exclusion::excludes;
use super::share::{ALL, Target, hashes, is_partial, same_conditions, serves};

fn own_place(flag: &Flag, audience: &[Condition]) -> Option<usize> {
    flag.rules
        .iter()
        .position(|rule| same_conditions(&rule.conditions, audience))
}

fn serving_rule<'a>(flag: &'a Flag, audience: &[Condition]) -> Option<&'a Rule> {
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

/// Whether all of the audience gets the variant while the flag is on.
pub(super) fn all_get(flag: &Flag, audience: &[Condition], variant: &str) -> bool {
    serving_rule(flag, audience).map_or_else(
        || flag.default_variant() == variant,
        |rule| serves(rule, variant),
    )
}

/// The draw of the audience's last own split or ramp.
fn own_draw<'a>(all: &'a Draws, audience: &[Condition]) -> Option<&'a Draw> {
    let mut known = all.draws.iter();
    known.find(|draw| same_conditions(audience_of(draw), audience))
}

/// The draw that an edit's share of the audience goes on from. If there are several, the planner refuses to guess.
fn draw_for<'a>(
    all: &'a Draws,
    held: &Flag,
    edited: &Flag,
    audience: &[Condition],
) -> Option<&'a Draw> {
    // An edit names its users, and no rule.
    let rule = Rule {
        conditions: audience.to_vec(),
        ..Rule::default()
    };
    match draws::find(all, held, &edited.rules, &rule, covers) {
        Match::One(draw) => Some(draw),
        Match::New | Match::Several(_) => None,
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
pub(super) fn restore(
    edited: &mut Flag,
    held: &Flag,
    all: &Draws,
    audience: &[Condition],
    given: &str,
) {
    if !starts_split(held, audience) {
        return;
    }
    let (Some(last), Some(split)) = (
        draw_for(all, held, edited, audience).and_then(last_split),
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

    keep_order(split, last);
}

/// The other variant of the two between which an audience was last split, if all of it has `variant` now.
pub(super) fn earlier_partner<'a>(
    flag: &Flag,
    all: &'a Draws,
    audience: &[Condition],
    variant: &str,
) -> Option<&'a str> {
    let present = flag.rules.get(own_place(flag, audience)?)?;
    let partner = match last_split(own_draw(all, audience)?)?.variants.as_slice() {
        [first, second] if first.variant == variant => &second.variant,
        [first, second] if second.variant == variant => &first.variant,
        _ => return None,
    };
    (serves(present, variant) && flag.variants.contains_key(partner)).then_some(partner)
}

/// The default that everyone had before the present one, if the flag still has that variant.
pub(super) fn earlier_default<'a>(flag: &Flag, all: &'a Draws) -> Option<&'a str> {
    let earlier = all.earlier_default.as_str();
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

/// How the audience has been served, from the newest on: by its draw, and before that by the draws of wider audiences.
fn earlier_divisions(
    all: &Draws,
    held: &Flag,
    edited: &Flag,
    audience: &[Condition],
) -> Vec<Serve> {
    let has_served = |draw: &&Draw| covers(audience_of(draw), audience);
    let Some(newest) = draw_for(all, held, edited, audience).filter(has_served) else {
        return Vec::new();
    };

    let mut divisions = Vec::new();
    if !newest.earlier_variant.is_empty() {
        divisions.push(Serve::Variant(newest.earlier_variant.clone()));
    }
    let wider = all.draws.iter().filter(has_served);
    for draw in std::iter::once(newest).chain(wider.filter(|draw| *draw != newest)) {
        let splits = last_split(draw).into_iter().chain(&draw.orders);
        divisions.extend(splits.cloned().map(Serve::Split));
    }
    divisions
}

/// The audience's split when `variant` last had this share, if nothing but that variant's share has been changed since.
/// Directly after 100%, a split of two variants returns at any share. After an exclusion, a split returns at its own share.
fn split_at_share(
    held: &Flag,
    all: &Draws,
    earlier: Vec<Serve>,
    audience: &[Condition],
    variant: &str,
    basis_points: u32,
) -> Option<Serve> {
    let default = match held.default_variant() {
        released if released == variant => all.earlier_default.as_str(),
        other => other,
    };
    let resized = |serve: &Serve, basis_points: u32| {
        let target = Target {
            variant: variant.to_owned(),
            other: default.to_owned(),
            basis_points,
            ..Target::default()
        };
        target.serve(Some(serve))
    };
    let share_in = |serve: &Serve| weights(serve).get(variant).copied().unwrap_or(0);
    let leads_to = |from: &Serve, to: &Serve| weights(&resized(from, share_in(to))) == weights(to);

    let mut newer = division(held, audience)?;
    let is_lowered = basis_points < share_in(&newer);
    let mut follows_exclusion =
        basis_points > 0 && serving_rule(held, audience).is_some_and(|rule| excludes(held, rule));
    for older in earlier {
        if weights(&older) == weights(&newer) {
            continue;
        }
        if follows_exclusion && share_in(&older) == basis_points {
            return Some(older);
        }
        follows_exclusion = false;

        // 100% follows from any split, so it does not connect the splits on either side of it.
        let is_connected = leads_to(&older, &newer) || leads_to(&newer, &older);
        if share_in(&older) == ALL || !is_connected {
            return None;
        }
        if share_in(&older) == basis_points {
            return Some(older);
        }

        let at_share = resized(&older, basis_points);
        let ends_release = share_in(&newer) == ALL && is_pair_with(&older, variant);

        // A draw keeps one order for all shares of two variants, so such a share is worked out from the split that it grew from.
        let was_passed = is_lowered
            && (share_in(&older)..share_in(&newer)).contains(&basis_points)
            && weights(&newer).len() == 2
            && weights(&at_share).len() == 2;
        if ends_release || was_passed {
            return Some(at_share);
        }
        newer = older;
    }
    None
}

/// Whether it is a split between `variant` and one other variant.
fn is_pair_with(serve: &Serve, variant: &str) -> bool {
    let Serve::Split(split) = serve else {
        return false;
    };
    split.variants.len() == 2 && split.variants.iter().any(|entry| entry.variant == variant)
}

/// Gives the other variants of the audience's new split the weights that they had when `variant` last had its share.
pub(super) fn restore_others(
    edited: &mut Flag,
    held: &Flag,
    all: &Draws,
    audience: &[Condition],
    variant: &str,
    basis_points: u32,
) {
    let divisions = earlier_divisions(all, held, edited, audience);
    let Some(earlier) = split_at_share(held, all, divisions, audience, variant, basis_points)
    else {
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
pub(super) fn restore_place(edited: &mut Flag, held: &Flag, all: &Draws, audience: &[Condition]) {
    let (Some(draw), Some(place)) = (own_draw(all, audience), own_place(edited, audience)) else {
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
    if was_excluded && edited.rules.get(place).map(shares) != draw.last.as_ref().map(shares) {
        return;
    }

    let followers = edited.rules.iter().enumerate().skip(place + 1);
    let last_to_pass = followers
        .take_while(|(_, rule)| !covers(&rule.conditions, audience))
        .filter(|(_, rule)| draw.behind.contains(&rule.id))
        .map(|(at, _)| at)
        .last();
    if let Some(rules) = last_to_pass.and_then(|at| edited.rules.get_mut(place..=at)) {
        rules.rotate_left(1);
    }
}
