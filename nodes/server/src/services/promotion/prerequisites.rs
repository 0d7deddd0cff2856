//! Finds the prerequisites that stay behind in a promotion, and decide differently in its target.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::plan::{Base, Current, Source, Wanted, plan};
use featureops_proto::internal::flag::{differing, serving};
use featureops_proto::v1::Flag;
use featureops_state::State;
use featureops_text::internal::everywhere::differing_shared_rules;

/// The fields that choose a user's variant. Named users belong to their environment.
const DECIDING: [&str; 5] = [
    "default_variant",
    "rules",
    "targeting",
    "prerequisites",
    "disabled",
];

/// Of the `copied` flags, also through other prerequisites.
pub fn different(
    state: &State,
    [from, to]: [&str; 2],
    copied: &BTreeMap<String, Flag>,
) -> Vec<String> {
    let mut waiting: Vec<_> = copied
        .values()
        .flat_map(|flag| flag.prerequisites.clone())
        .collect();
    let [source_environment, target_environment] = [from, to].map(|id| state.environment(id));

    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    while let Some(needed) = waiting.pop() {
        let key = needed.flag;
        if copied.contains_key(&key) || !seen.insert(key.clone()) {
            continue;
        }
        let target = Current::of(state, to, &key);
        let (Some(source), Some(_)) = (state.flag(from, &key), &target.flag) else {
            continue;
        };

        let has_same_segments = state
            .segments_in_order(from, [&source])
            .iter()
            .all(|segment| state.is_same_segment(segment, [from, to]));
        let shared_rules =
            differing_shared_rules(&source, &source_environment, &target_environment);
        if decides_alike(&source, &target) && has_same_segments && shared_rules.is_empty() {
            waiting.extend(source.prerequisites);
        } else {
            found.push(key);
        }
    }

    found.sort();
    found
}

/// Compares the target with a copy of the source, because each environment keeps its own hashes and seeds.
fn decides_alike(source: &Flag, current: &Current) -> bool {
    let wanted = Wanted {
        flag: source,
        paths: None,
        source: Source::Copied,
    };
    let (Some(target), Ok(copy)) = (&current.flag, plan(Base::Current, wanted, current)) else {
        return false;
    };

    let [one, other] = [&copy.stored, target].map(|flag| {
        let mut part = serving(flag);
        part.rules.iter_mut().for_each(|rule| rule.id.clear());
        part
    });
    let has_same_rules = differing(&one, &other)
        .iter()
        .all(|field| !DECIDING.contains(&field.as_str()));

    has_same_rules
        && source.trip.is_some() == target.trip.is_some()
        && source.allocation.is_some() == target.allocation.is_some()
}
