//! Applies an edit without the items that it conflicts over, so that the other side keeps its values.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::copy;
use featureops_proto::v1::{Flag, Rule};
use featureops_text::conflict::{Conflict, Item, Sides};
use featureops_text::words;

use super::Merged;
use super::rules::{Roles, rules};

/// A rule, by its audience.
#[must_use]
pub fn item_of(rule: &Rule) -> Item {
    Item::Rule(match rule.conditions.as_slice() {
        [] => String::new(),
        conditions => words::conditions(conditions),
    })
}

fn keep_entry<T: Clone>(into: &mut BTreeMap<String, T>, from: &BTreeMap<String, T>, name: &str) {
    into.remove(name);
    into.extend(from.get(name).map(|value| (name.to_owned(), value.clone())));
}

/// Gives an item of a merged flag the value that it has in `current`. Returns `false` for an item that it cannot address,
/// such as a rule.
pub fn keep_item(merged: &mut Flag, current: &Flag, item: &Item) -> bool {
    match item {
        Item::Field(path) => return copy(merged, current, path),
        Item::Variant(name) => keep_entry(&mut merged.variants, &current.variants, name),
        Item::Override(user) => keep_entry(&mut merged.forced, &current.forced, user),
        Item::Metadata(name) => {
            let mut metadata = merged.metadata.take().unwrap_or_default();
            let theirs = current.metadata.clone().unwrap_or_default();
            keep_entry(&mut metadata.fields, &theirs.fields, name);
            merged.metadata = Some(metadata).filter(|all| !all.fields.is_empty());
        }
        Item::Prerequisite(flag) => {
            let all = &mut merged.prerequisites;
            let place = all.iter().position(|needed| needed.flag == *flag);
            let replaced = place.map_or(all.len()..all.len(), |at| at..at + 1);
            let mut theirs = current.prerequisites.iter();
            all.splice(
                replaced,
                theirs.find(|needed| needed.flag == *flag).cloned(),
            );
        }
        Item::Tag(_) | Item::Rule(_) | Item::Clause(_) => return false,
    }
    true
}

/// Takes the change of one rule out of an edit. Returns that rule, or `None` if the edit does not change it.
fn leave_out<'a>(edited: &mut Vec<Rule>, base: &'a [Rule], id: &str) -> Option<&'a Rule> {
    let (earlier, rest) = base.split_at(base.iter().position(|rule| rule.id == id)?);
    let rule = rest.first().filter(|rule| !edited.contains(rule))?;

    if let Some(changed) = edited.iter_mut().find(|other| other.id == id) {
        changed.clone_from(rule);
    } else {
        let precedes = |other: &Rule| earlier.iter().any(|known| known.id == other.id);
        let place = edited.iter().rposition(precedes).map_or(0, |at| at + 1);
        edited.insert(place, rule.clone());
    }
    Some(rule)
}

/// Merges the rules without the edit's changes of those that the other side has removed or rewritten, and names them.
/// If the conflict is not about single rules, as with their order, all current rules stay.
#[must_use]
pub fn keep_rewritten_rules(sides: Sides<&Flag>) -> (Merged<Vec<Rule>>, Vec<Item>) {
    let mut edited = sides.edited.rules.clone();
    let mut kept = Vec::new();

    for _ in 0..=sides.base.rules.len() {
        let lists = Sides {
            base: sides.base.rules.as_slice(),
            edited: edited.as_slice(),
            current: sides.current.rules.as_slice(),
        };
        let merged = rules(lists, Roles::of(sides.current));
        let id = match merged.conflicts.first() {
            None | Some(Conflict::Changed { .. } | Conflict::RuleOvertakes(_)) => {
                return (merged, kept);
            }
            Some(Conflict::RulesReordered) => break,
            Some(
                Conflict::RuleForOthers(id)
                | Conflict::RuleRemoved(id)
                | Conflict::RuleServesOther(id),
            ) => id,
        };

        let Some(rule) = leave_out(&mut edited, &sides.base.rules, id) else {
            break;
        };
        kept.push(item_of(rule));
    }

    let unchanged = Merged {
        value: sides.current.rules.clone(),
        conflicts: Vec::new(),
    };
    (unchanged, vec![Item::Field("rules".to_owned())])
}
