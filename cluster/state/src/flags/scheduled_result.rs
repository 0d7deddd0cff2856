//! What a flag will be after a schedule, as far as the state machine can tell.
//!
//! The leader works a schedule's edit out when it is due. Whether the schedule has to wait must be known earlier, and on every node.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{
    FIELDS, clear_maps, copy, differing, off_variant, on_variant,
};
use featureops_proto::internal::targeting::{edits, is_active};
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, ScheduleIntent, ScheduledChange};
use featureops_rules::{covers, safe_variant};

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
    with_merged_rules(&after, &present.rules, &base.rules, &written.rules)
}

/// The flag with the merged rules, once for each [`Place`].
fn with_merged_rules(flag: &Flag, present: &[Rule], base: &[Rule], written: &[Rule]) -> Vec<Flag> {
    let with_rules = |place: Place| Flag {
        rules: merged_rules(present, base, written, place),
        ..flag.clone()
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

/// The flag with each of a start's edits ahead of all its rules. Whoever gains a variant by the start gains it there too.
/// `None` if the stored change does not tell what an edit serves.
pub(crate) fn with_edits_first(
    present: &Flag,
    change: &ScheduledChange,
    start: &ScheduleIntent,
) -> Option<Flag> {
    let mut after = present.clone();
    for edit in edits(start) {
        match edit {
            Edit::TurnOff(audience) => turn_off(&mut after, &audience.conditions),
            // With more variants, the flag's present state decides what the rest of the audience gets.
            Edit::TurnOn(share) if present.variants.len() <= 2 => {
                let mut written = change.flag.iter().flat_map(|flag| &flag.rules);
                let rule =
                    written.find(|rule| is_same_audience(&rule.conditions, &share.conditions))?;
                put_first(&mut after.rules, rule.clone());
                after.disabled = false;
            }
            _ => return None,
        }
    }
    Some(after)
}

fn turn_off(flag: &mut Flag, audience: &[Condition]) {
    let Some(off) = off_variant(flag).cloned() else {
        return;
    };
    if audience.is_empty() {
        flag.disabled = true;
        flag.disabled_serves_safe = true;
        flag.disabled_serves_off = true;
        return;
    }

    let exclusion = Rule {
        conditions: audience.to_vec(),
        serve: Some(Serve::Variant(off)),
        ..Rule::default()
    };
    put_first(&mut flag.rules, exclusion);
}

/// The rule replaces that of its audience, whose id and buckets it keeps.
fn put_first(rules: &mut Vec<Rule>, mut rule: Rule) {
    if let Some(position) = position_in(rules, &rule) {
        rule.id = rules.remove(position).id;
    }
    rules.insert(0, rule);
}

/// The definitions that an end with an intent can leave, before [`drop_capped_variants`]. Empty until its start has run.
pub(crate) fn ended_results(
    present: &Flag,
    change: &ScheduledChange,
    end: &ScheduleIntent,
) -> Vec<Flag> {
    let earlier = match &end.before {
        Some(earlier) if is_active(end) => earlier,
        _ => return Vec::new(),
    };
    let mut after = present.clone();
    if earlier.disabled {
        after.disabled = true;
        return vec![after];
    }

    for field in ["default_variant", "targeting"] {
        if writes(change, field) {
            copy(&mut after, earlier, field);
        }
    }
    match &change.base {
        Some(started) if writes(change, "rules") => {
            with_merged_rules(&after, &present.rules, &started.rules, &earlier.rules)
        }
        _ => vec![after],
    }
}

/// Replaces the variant that a start gave to one audience with the safe one. Its end adds rules until that variant's share rises
/// nowhere, whatever others have changed. So only the remaining variants can gain users.
pub(crate) fn drop_capped_variants(ended: &mut Flag, present: &Flag, end: &ScheduleIntent) {
    // The end of an edit of JsonLogic caps nothing.
    if !(present.targeting.is_empty() && ended.targeting.is_empty()) {
        return;
    }
    let Some(safe) = safe_variant(present) else {
        return;
    };
    let capped: Vec<&String> = edits(end)
        .filter_map(|edit| match edit {
            Edit::TurnOn(share) if share.only || !share.split.is_empty() => None,
            Edit::TurnOn(share) if share.variant.is_empty() => on_variant(present),
            Edit::TurnOn(share) => Some(&share.variant),
            _ => None,
        })
        .collect();

    let mut served: Vec<&mut String> = ended.default_variant.iter_mut().collect();
    for rule in &mut ended.rules {
        match &mut rule.serve {
            Some(Serve::Variant(variant)) => served.push(variant),
            Some(Serve::Split(split)) => {
                served.extend(split.variants.iter_mut().map(|entry| &mut entry.variant));
            }
            Some(Serve::Ramp(ramp)) => served.extend([&mut ramp.variant, &mut ramp.otherwise]),
            None => {}
        }
    }

    for variant in served {
        if capped.contains(&&*variant) {
            variant.clone_from(safe);
        }
    }
}
