//! Applies a node's difference to the rules that a relay holds.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::{RelayRules, RulesDifference};
use featureops_proto::{Collection, id_of};

/// Both sorted by name. An item of `changed` replaces the held one of its name.
fn merged<T: Clone>(held: &[T], changed: &[T], name: fn(&T) -> &str) -> Vec<T> {
    let mut by_name = BTreeMap::new();
    for item in held.iter().chain(changed) {
        by_name.insert(name(item), item);
    }
    by_name.into_values().cloned().collect()
}

/// `held` must be the rules whose digest is the difference's base.
pub(super) fn applied(held: &RelayRules, difference: &RulesDifference) -> RelayRules {
    let mut segments = merged(&held.segments, &difference.segments, |segment| {
        &segment.name
    });
    segments.retain(|segment| !difference.dropped_segments.contains(&segment.name));

    let mut enriched = BTreeSet::from_iter(held.enriched_flags.iter().map(String::as_str));
    for flag in &difference.flags {
        enriched.remove(id_of(&flag.name, Collection::Flags));
    }
    enriched.extend(difference.enriched_flags.iter().map(String::as_str));

    let common = difference.common.as_ref().unwrap_or(held);
    RelayRules {
        flags: merged(&held.flags, &difference.flags, |flag| &flag.name),
        segments,
        enriched_flags: enriched.into_iter().map(str::to_owned).collect(),
        environment: common.environment.clone(),
        callers: common.callers.clone(),
        context: common.context.clone(),
        store_attributes: common.store_attributes.clone(),
        bulk_experiments: common.bulk_experiments.clone(),
        personal_experiments: common.personal_experiments.clone(),
        linked_experiments: common.linked_experiments.clone(),
    }
}
