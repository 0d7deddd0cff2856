//! What a flag will be after a schedule, as far as the state machine can tell.
//!
//! The leader works a schedule's edit out when it is due. Whether the schedule has to wait must be known earlier, and on every node.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{FIELDS, clear_maps, copy, differing};
use featureops_proto::internal::targeting::edits;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{Condition, Flag, Rule, ScheduleIntent, ScheduledChange};
use featureops_rules::covers;

use super::stages::writes;

/// Where a rule that a change adds stands among the rules that others have added since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Earliest,
    Latest,
}

/// The definition with the whole fields that a scheduled change writes.
pub(crate) fn as_scheduled(present: &Flag, change: &ScheduledChange) -> Flag {
    let mut after = present.clone();
    if let Some(written) = &change.flag {
        for (field, _) in FIELDS.iter().filter(|(field, _)| writes(change, field)) {
            copy(&mut after, written, field);
        }
    }
    after
}

/// The definitions that a change of fields can leave, when it is merged with the edits that others have made since.
pub(crate) fn merged_results(present: &Flag, change: &ScheduledChange) -> Vec<Flag> {
    let mut after = as_scheduled(present, change);
    let (Some(base), Some(written)) = (&change.base, &change.flag) else {
        return vec![after];
    };
    // A base without a name holds only the rules.
    if !base.name.is_empty() && !writes_all(change) {
        merge_fields(&mut after, present, base, written);
    }

    let has_other_rules = differing(base, present).contains(&"rules".to_owned());
    if !writes(change, "rules") || !has_other_rules {
        return vec![after];
    }
    let with_rules = |place: Place| Flag {
        rules: merged_rules(&present.rules, &base.rules, &written.rules, place),
        ..after.clone()
    };
    vec![with_rules(Place::Earliest), with_rules(Place::Latest)]
}

fn writes_all(change: &ScheduledChange) -> bool {
    FIELDS.iter().all(|(field, _)| writes(change, field))
}

/// Puts back into `after` what the change leaves as it found it, apart from rules.
fn merge_fields(after: &mut Flag, present: &Flag, base: &Flag, written: &Flag) {
    let edited = differing(base, written);
    for field in differing(after, present) {
        match field.as_str() {
            "rules" => {}
            "forced" => after.forced = merged_map(&present.forced, &base.forced, &written.forced),
            "variants" => {
                after.variants = merged_map(&present.variants, &base.variants, &written.variants);
            }
            "prerequisites" => {
                let added_since = present.prerequisites.iter().filter(|required| {
                    let mut known = base.prerequisites.iter().chain(&written.prerequisites);
                    known.all(|other| other.flag != required.flag)
                });
                after.prerequisites.retain(|required| {
                    present.prerequisites.contains(required)
                        || !base.prerequisites.contains(required)
                });
                after.prerequisites.extend(added_since.cloned());
            }
            _ if edited.contains(&field) => {}
            _ => {
                copy(after, present, &field);
            }
        }
    }
}

fn merged_map<V: Clone + PartialEq>(
    present: &BTreeMap<String, V>,
    base: &BTreeMap<String, V>,
    written: &BTreeMap<String, V>,
) -> BTreeMap<String, V> {
    let mut merged = present.clone();
    merged.retain(|name, _| written.contains_key(name) || !base.contains_key(name));
    for (name, value) in written {
        if base.get(name) != Some(value) {
            merged.insert(name.clone(), value.clone());
        }
    }
    merged
}

fn is_same_audience(one: &[Condition], other: &[Condition]) -> bool {
    covers(one, other) && covers(other, one)
}

/// The position of the rule that has the same audience.
fn position_in(rules: &[Rule], rule: &Rule) -> Option<usize> {
    rules
        .iter()
        .position(|other| is_same_audience(&other.conditions, &rule.conditions))
}

/// The present rules with the difference between `base` and `written`.
fn merged_rules(present: &[Rule], base: &[Rule], written: &[Rule], place: Place) -> Vec<Rule> {
    let [base, written] = [base, written].map(|rules| {
        let mut rules = rules.to_vec();
        clear_maps(&mut rules);
        rules
    });
    let mut merged = present.to_vec();
    merged
        .retain(|rule| position_in(&base, rule).is_none() || position_in(&written, rule).is_some());

    for (at, rule) in written.iter().enumerate() {
        let known = position_in(&base, rule).and_then(|position| base.get(position));
        if known.is_some_and(|known| known.serve == rule.serve) {
            continue;
        }
        let existing = position_in(&merged, rule).and_then(|position| merged.get_mut(position));
        if let Some(existing) = existing {
            existing.serve.clone_from(&rule.serve);
            continue;
        }

        let (ahead, behind) = written.split_at(at);
        let position = match place {
            Place::Earliest => merged
                .iter()
                .rposition(|other| position_in(ahead, other).is_some())
                .map_or(0, |position| position + 1),
            Place::Latest => merged
                .iter()
                .position(|other| position_in(behind, other).is_some())
                .unwrap_or(merged.len()),
        };
        merged.insert(position, rule.clone());
    }
    merged
}

fn audience_of(edit: &Edit) -> &[Condition] {
    match edit {
        Edit::TurnOn(share) => &share.conditions,
        Edit::TurnOff(audience) | Edit::LiftExclusion(audience) => &audience.conditions,
        _ => &[],
    }
}

/// Whether the change that a start stored is still what its edits will do. It is, unless the flag has changed since the review
/// in a way that this change does not overwrite.
pub(crate) fn is_still_accurate(
    present: &Flag,
    change: &ScheduledChange,
    start: &ScheduleIntent,
) -> bool {
    let Some(reviewed) = &start.before else {
        return false;
    };
    let overwrites = |rule: &Rule| {
        writes(change, "rules")
            && edits(start).any(|edit| is_same_audience(audience_of(edit), &rule.conditions))
    };
    let [old_rules, new_rules] = [reviewed, present].map(|flag| {
        let mut rules = flag.rules.clone();
        rules.retain(|rule| !overwrites(rule));
        clear_maps(&mut rules);
        rules
    });

    let mut written_rules = change.flag.iter().flat_map(|flag| &flag.rules);
    let replaces_default = writes(change, "default_variant")
        || (writes(change, "rules") && written_rules.any(|rule| rule.conditions.is_empty()));

    old_rules == new_rules
        && (reviewed.default_variant == present.default_variant || replaces_default)
        && (reviewed.disabled == present.disabled || writes(change, "disabled"))
        && reviewed.targeting == present.targeting
}
