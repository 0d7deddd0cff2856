//! The users whom a draft names by their keys. They are often so few that a sample has none of them.

use std::collections::BTreeSet;

use featureops_core::Core;
use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::v1::{Condition, Flag};
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use tonic::Status;

use super::differences;
use crate::learning::draft::{self, Comparison};

/// With more, the count is a lower bound.
const MAX_EVALUATED: usize = 10_000;

fn keys_of(conditions: &[Condition]) -> impl Iterator<Item = String> + '_ {
    conditions
        .iter()
        .filter(|condition| condition.attribute == TARGETING_KEY_ATTRIBUTE)
        .flat_map(|condition| &condition.values)
        .filter_map(|value| {
            if let Some(Kind::StringValue(key)) = &value.kind {
                Some(key.clone())
            } else {
                None
            }
        })
}

/// The keys in the changed overrides, rules and their segments, and whether such a segment also has a list of hashes.
fn named(
    core: &Core,
    environment: &str,
    flags @ [before, after]: [&Flag; 2],
) -> (BTreeSet<String>, bool) {
    let changed = differences(flags);
    let is_reordered =
        before.rules != after.rules && changed.iter().all(|part| part.rules.is_empty());
    let parts = if is_reordered {
        flags
    } else {
        changed.each_ref()
    };

    let overridden = before.forced.keys().chain(after.forced.keys());
    let mut keys: BTreeSet<String> = overridden
        .filter(|key| before.forced.get(*key) != after.forced.get(*key))
        .cloned()
        .collect();
    for rule in parts.iter().flat_map(|part| &part.rules) {
        keys.extend(keys_of(&rule.conditions));
    }

    let mut has_list = false;
    core.replica.read(|state| {
        let asked = state.segments_asked(environment, parts);
        for segment in asked.iter().filter_map(|id| state.segment(environment, id)) {
            has_list |= segment.unit_count > 0;
            for clause in &segment.clauses {
                keys.extend(keys_of(&clause.conditions));
            }
        }
    });
    (keys, has_list)
}

/// `None` if no named user can get another variant. The console finds the note by its first two words.
pub(super) fn note(
    core: &Core,
    environment: &str,
    flags @ [before, after]: [&Flag; 2],
) -> Result<Option<String>, Status> {
    let (keys, has_list) = named(core, environment, flags);
    if keys.is_empty() && !has_list {
        return Ok(None);
    }

    let comparison = Comparison::new(core, environment, before, after)?;
    let changes = |key: &&String| {
        let value = Value {
            kind: Some(Kind::StringValue((*key).clone())),
        };
        let context = Struct {
            fields: [(TARGETING_KEY_ATTRIBUTE.to_owned(), value)].into(),
        };
        comparison.change(&context).is_some()
    };
    let count = keys.iter().take(MAX_EVALUATED).filter(changes).count();
    let is_partial = has_list || keys.len() > MAX_EVALUATED;
    let reads_attributes = flags
        .iter()
        .any(|flag| !draft::attributes(core, environment, flag).is_empty());

    if count == 0 {
        let note = "Named users may get another variant, but they could not be counted.";
        return Ok((is_partial || reads_attributes).then(|| note.to_owned()));
    }

    let bound = if is_partial { "at least " } else { "" };
    let are_overridden = !is_partial && keys.iter().all(|key| after.forced.contains_key(key));
    let doubt = if !reads_attributes {
        ""
    } else if are_overridden {
        ", or fewer if a rule already gives them that variant"
    } else {
        ", unless their attributes decide otherwise"
    };
    Ok(Some(format!(
        "Named users who get another variant: {bound}{count}{doubt}."
    )))
}
