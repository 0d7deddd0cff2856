//! Merges a flag's rules. Their order matters, and a rule is known by its audience rather than by its id.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::lint;
use featureops_proto::internal::flag::{clear_maps, off_variant};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Rule};
use featureops_text::conflict::{Conflict, Sides, is_same_audience};
use featureops_text::rule::describe_rule_in_percent;

use super::Merged;
use crate::targeting::share::ALL;

/// What the current flag says about its rules. It decides where a new rule goes.
#[derive(Clone, Copy)]
pub(super) struct Roles<'a> {
    /// The variant that an exclusion serves.
    pub off: Option<&'a str>,
    /// The ids of the rules that keep users outside an experiment's audience, with the experiments' numbers.
    pub audience_rules: &'a BTreeMap<String, u32>,
}

impl<'a> Roles<'a> {
    pub fn of(current: &'a Flag) -> Self {
        Self {
            off: off_variant(current).map(String::as_str),
            audience_rules: &current.audience_rules,
        }
    }
}

fn find<'a>(rules: &'a [Rule], id: &str) -> Option<&'a Rule> {
    rules.iter().find(|rule| rule.id == id)
}

/// The rule with the same audience, among those whose ids are not `taken`. Of several, it prefers the one with the same id.
fn counterpart<'a>(rule: &Rule, others: &'a [Rule], taken: &BTreeSet<String>) -> Option<&'a Rule> {
    let is_same = |other: &&Rule| !taken.contains(&other.id) && is_same_audience(other, rule);
    find(others, &rule.id)
        .filter(is_same)
        .or_else(|| others.iter().find(is_same))
}

fn free_id(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = (2..=u32::MAX).map(|number| format!("{wanted}-{number}"));
    std::iter::once(wanted.to_owned())
        .chain(numbered)
        .find(|id| !is_taken(id))
        .unwrap_or_default()
}

/// Gives the edit's rules the ids of their audiences in `base`, because a command line or a file numbers rules by their place.
fn with_base_ids(base: &[Rule], edited: &[Rule]) -> Vec<Rule> {
    let is_in_place =
        |rule: &&Rule| find(base, &rule.id).is_some_and(|known| is_same_audience(known, rule));
    let mut taken: BTreeSet<String> = edited
        .iter()
        .filter(is_in_place)
        .map(|rule| rule.id.clone())
        .collect();

    let mut known_ids = Vec::new();
    for rule in edited {
        let known = Some(rule)
            .filter(is_in_place)
            .or_else(|| counterpart(rule, base, &taken));
        taken.extend(known.map(|known| known.id.clone()));
        known_ids.push(known.map(|known| known.id.clone()));
    }

    let mut renamed = Vec::new();
    for (rule, known_id) in edited.iter().zip(known_ids) {
        let id = match known_id {
            Some(id) => id,
            None if taken.contains(&rule.id) => free_id(&rule.id, |id| {
                taken.contains(id) || find(base, id).or(find(edited, id)).is_some()
            }),
            None => rule.id.clone(),
        };
        taken.insert(id.clone());
        renamed.push(Rule { id, ..rule.clone() });
    }
    renamed
}

/// Renames the rules of `base` and `edited` to the ids that their audiences' rules have now. Ids alone prove nothing, because
/// a file or another environment may have numbered other rules alike.
fn with_current_ids(sides: Sides<&[Rule]>) -> Result<Sides<Vec<Rule>>, Conflict> {
    let mut ids = BTreeMap::new();
    let mut taken = BTreeSet::new();
    for rule in sides.base {
        let id = match counterpart(rule, sides.current, &taken) {
            Some(same) => same.id.clone(),
            None if find(sides.current, &rule.id).is_none() => rule.id.clone(),
            None if sides.edited.contains(rule) => format!("{} (replaced)", rule.id),
            None => return Err(Conflict::RuleForOthers(rule.id.clone())),
        };

        taken.insert(id.clone());
        ids.insert(&rule.id, id);
    }

    let renamed = |rule: &Rule| {
        let id = match ids.get(&rule.id) {
            Some(id) => id.clone(),
            None if taken.contains(&rule.id) => format!("{}-new", rule.id),
            None => rule.id.clone(),
        };

        Rule { id, ..rule.clone() }
    };

    Ok(Sides {
        base: sides.base.iter().map(renamed).collect(),
        edited: sides.edited.iter().map(renamed).collect(),
        current: sides.current.to_vec(),
    })
}

/// The current rules with the difference between the base and the edit.
/// After a conflict that is not about one rule, the result has only the edit's rules.
#[must_use]
pub(super) fn rules(sides: Sides<&[Rule]>, roles: Roles<'_>) -> Merged<Vec<Rule>> {
    let plain = sides.map(|rules| {
        let mut rules = rules.to_vec();
        clear_maps(&mut rules);
        rules
    });
    let only_edited = |conflicts| Merged {
        value: sides.edited.to_vec(),
        conflicts,
    };
    if plain.current == plain.base {
        return only_edited(Vec::new());
    }

    let aligned = Sides {
        base: plain.base.as_slice(),
        edited: &with_base_ids(&plain.base, &plain.edited),
        current: &plain.current,
    };
    with_current_ids(aligned)
        .and_then(|renamed| combined(renamed, roles))
        .unwrap_or_else(|conflict| only_edited(vec![conflict]))
}

/// The conflict with a rule as the other side left it.
fn changed(current: &Rule) -> Conflict {
    let now = match &current.serve {
        Some(Serve::Variant(variant)) => variant.clone(),
        _ => describe_rule_in_percent(&Rule {
            serve: current.serve.clone(),
            ..Rule::default()
        }),
    };
    Conflict::Changed {
        item: super::kept::item_of(current),
        now: Some(now),
    }
}

/// Whether the edit's new audience would get a variant or share that the other side chose for the old one.
fn would_mix(base: &Rule, edited: &Rule, current: &Rule) -> bool {
    !is_same_audience(base, edited) && current.serve != base.serve && current.serve != edited.serve
}

/// Takes the parts that the edit changes. Returns whether the other side had given one of them another value.
fn edit_rule(current: &mut Rule, base: Option<&Rule>, edited: &Rule) -> bool {
    let Some(base) = base else {
        let differs = current.serve != edited.serve;
        current.serve.clone_from(&edited.serve);
        return differs;
    };

    let versions = Sides {
        base,
        edited,
        current: &*current,
    };
    let is_conflict = versions.map(|rule| &rule.serve).agreed().is_none()
        || versions.map(|rule| &rule.name).agreed().is_none();
    if base.serve != edited.serve {
        current.serve.clone_from(&edited.serve);
    }
    if base.name != edited.name {
        current.name.clone_from(&edited.name);
    }
    if base.conditions != edited.conditions {
        current.conditions.clone_from(&edited.conditions);
    }
    is_conflict
}

/// All three sides use the current ids.
fn combined(sides: Sides<Vec<Rule>>, roles: Roles<'_>) -> Result<Merged<Vec<Rule>>, Conflict> {
    let Sides {
        base,
        edited,
        current: mut merged,
    } = sides;
    let shared = |rules: &[Rule], other: &[Rule]| -> Vec<String> {
        rules
            .iter()
            .filter(|rule| find(other, &rule.id).is_some())
            .map(|rule| rule.id.clone())
            .collect()
    };
    if shared(&base, &edited) != shared(&edited, &base) {
        return Err(Conflict::RulesReordered);
    }

    let mut conflicts = Vec::new();
    merged.retain(|rule| {
        let removed = find(&base, &rule.id).filter(|known| find(&edited, &known.id).is_none());
        if removed.is_some_and(|known| known.serve != rule.serve) {
            conflicts.push(changed(rule));
        }
        removed.is_none()
    });

    // The edit's new rules keep their order.
    let mut first_place = 0;
    for (at, rule) in edited.iter().enumerate() {
        let before = find(&base, &rule.id);
        if before == Some(rule) {
            continue;
        }

        // Editors number new rules alike, so an equal id alone does not make two new rules the same.
        let is_same = |other: &&mut Rule| match before {
            Some(_) => other.id == rule.id,
            None => is_same_audience(other, rule) && find(&base, &other.id).is_none(),
        };
        match merged.iter_mut().find(is_same) {
            Some(current) if before.is_some_and(|known| would_mix(known, rule, current)) => {
                return Err(Conflict::RuleServesOther(rule.id.clone()));
            }
            Some(current) => {
                let conflict = changed(current);
                if edit_rule(current, before, rule) {
                    conflicts.push(conflict);
                }
            }
            None if before.is_some() => return Err(Conflict::RuleRemoved(rule.id.clone())),
            None => {
                let (preceding, following) = edited.split_at(at);
                let mut place = place_before(&merged, rule, following, &base, roles);
                if is_exclusion(rule, roles.off) {
                    place = place.min(place_after(&merged, preceding));
                }
                place = place.max(first_place);
                first_place = place + 1;
                let id = free_id(&rule.id, |id| find(&merged, id).is_some());
                merged.insert(place, Rule { id, ..rule.clone() });
            }
        }
    }

    Ok(Merged {
        value: merged,
        conflicts,
    })
}

/// A new exclusion comes before the rules that others have added, which would otherwise serve some of its users.
fn is_exclusion(rule: &Rule, off: Option<&str>) -> bool {
    !rule.conditions.is_empty()
        && matches!(&rule.serve, Some(Serve::Variant(variant)) if Some(variant.as_str()) == off)
}

/// Directly after the rules that precede a new rule in the edit.
fn place_after(merged: &[Rule], preceding: &[Rule]) -> usize {
    let precedes = |rule: &Rule| preceding.iter().any(|other| is_same_audience(other, rule));
    merged.iter().rposition(precedes).map_or(0, |at| at + 1)
}

/// The basis points of a rule's audience that get the variant `off`. A ramp keeps it from nobody for long.
fn withheld(rule: &Rule, off: Option<&str>) -> u32 {
    match &rule.serve {
        Some(Serve::Variant(variant)) if Some(variant.as_str()) == off => ALL,
        Some(Serve::Split(split)) => split
            .variants
            .iter()
            .filter(|part| Some(part.variant.as_str()) == off)
            .map(|part| part.weight_basis_points)
            .fold(0, u32::saturating_add),
        _ => 0,
    }
}

/// Whether `other` has been excluded or lowered since `base`, and the new `rule` would give some of its users more.
fn would_undo(rule: &Rule, other: &Rule, base: &[Rule], off: Option<&str>) -> bool {
    let is_lowered = match find(base, &other.id) {
        Some(known) => withheld(other, off) > withheld(known, off),
        None => is_exclusion(other, off),
    };
    let both = [rule.conditions.as_slice(), other.conditions.as_slice()].concat();
    is_lowered && withheld(other, off) > withheld(rule, off) && lint::contradiction(&both).is_none()
}

/// As [`withheld`], of the users whom no rule names. `None` if the flag has neither a rule for everyone nor a default.
fn withheld_from_rest(flag: &Flag, off: Option<&str>) -> Option<u32> {
    if let Some(rule) = flag.rules.iter().find(|rule| rule.conditions.is_empty()) {
        return Some(withheld(rule, off));
    }
    let default = flag.default_variant.as_deref()?;
    Some(if Some(default) == off { ALL } else { 0 })
}

/// The first of the `merged` rules that would undo a decrease for everyone. It cannot go behind that decrease, where it would
/// serve nobody.
pub(super) fn overtaking(sides: Sides<&Flag>, merged: &[Rule]) -> Option<Conflict> {
    let off = Roles::of(sides.current).off;
    let withheld_now = withheld_from_rest(sides.current, off)?;
    if withheld_now <= withheld_from_rest(sides.base, off)? {
        return None;
    }

    let has_audience = |rule: &&Rule| !rule.conditions.is_empty();
    let takes_from_rest = |rule: &Rule| {
        let mut present = sides.current.rules.iter().take_while(has_audience);
        !present.any(|other| lint::covers(&other.conditions, &rule.conditions))
    };
    merged
        .iter()
        .take_while(has_audience)
        .find(|rule| withheld(rule, off) < withheld_now && takes_from_rest(rule))
        .map(|rule| Conflict::RuleOvertakes(rule.id.clone()))
}

/// After what others have added, but before the rules that follow it in the edit and any that would take its users.
/// It never comes before an exclusion or a decrease that it would undo.
fn place_before(
    merged: &[Rule],
    rule: &Rule,
    following: &[Rule],
    base: &[Rule],
    roles: Roles<'_>,
) -> usize {
    let follows =
        |other: &Rule| find(following, &other.id).is_some() && find(base, &other.id).is_some();
    let is_last = |other: &Rule| {
        !rule.conditions.is_empty()
            && (other.conditions.is_empty() || roles.audience_rules.contains_key(&other.id))
    };
    let after_lowered = merged
        .iter()
        .take_while(|other| !is_last(other))
        .enumerate()
        .filter(|(_, other)| would_undo(rule, other, base, roles.off))
        .map(|(at, _)| at + 1)
        .max()
        .unwrap_or(0);
    merged
        .iter()
        .position(|other| follows(other) || is_last(other))
        .unwrap_or(merged.len())
        .max(after_lowered)
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    fn list(text: &str) -> Vec<Rule> {
        text.split_terminator("; ")
            .map(|rule| parse_rule(rule, "r").unwrap())
            .collect()
    }

    fn merged(base: &str, edited: &str, current: &str) -> Merged<Vec<Rule>> {
        let sides = Sides {
            base: &list(base)[..],
            edited: &list(edited),
            current: &list(current),
        };
        let roles = Roles {
            off: Some("off"),
            audience_rules: &BTreeMap::from([("others".to_owned(), 7)]),
        };
        rules(sides, roles)
    }

    #[test]
    fn a_new_rule_comes_before_the_rule_of_an_experiments_audience() {
        let result = merged("", "a: x = 1 -> on", "b: y = 1 -> on; others: z = 1 -> off");
        let expected = "b: y = 1 -> on; a: x = 1 -> on; others: z = 1 -> off";
        assert_eq!(result.value, list(expected));
    }

    #[test]
    fn rules_that_are_numbered_by_their_place_keep_their_audience() {
        let result = merged(
            "b: x = 1 -> off; a: y = 1 -> on",
            "a: x = 1 -> off; b: y = 1 -> on; c: z = 1 -> on",
            "c: w = 1 -> off; b: x = 1 -> off; a: y = 1 -> on",
        );
        let expected = "c: w = 1 -> off; b: x = 1 -> off; a: y = 1 -> on; c-2: z = 1 -> on";
        assert_eq!((result.value, result.conflicts), (list(expected), vec![]));
    }

    #[test]
    fn a_new_exclusion_also_holds_for_a_rule_that_others_added() {
        let result = merged("", "a: x = 1 -> off", "b: y = 1 -> on");
        assert_eq!(result.value, list("a: x = 1 -> off; b: y = 1 -> on"));
    }

    #[test]
    fn one_sides_audience_never_gets_the_other_sides_variant() {
        for edited in ["a: x in [1,2] -> on", "a: y = 1 -> on"] {
            let conflicts = merged("a: x = 1 -> on", edited, "a: x = 1 -> off").conflicts;
            assert_eq!(conflicts, [Conflict::RuleServesOther("a".to_owned())]);
        }
    }

    #[test]
    fn two_edits_of_one_rule_conflict() {
        for (base, edited, current) in [
            ("a: x = 1 -> on", "a: x = 1 -> red", "a: x = 1 -> off"),
            ("a: x = 1 -> on", "", "a: x = 1 -> off"),
            ("", "a: x = 1 -> on", "b: x = 1 -> off"),
        ] {
            let conflicts = merged(base, edited, current).conflicts;
            assert_eq!(conflicts, [changed(&list(current)[0])], "{edited}");
        }
    }
}
