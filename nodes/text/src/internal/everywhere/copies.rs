//! What stays behind when a flag is copied.

use std::collections::BTreeSet;

use featureops_proto::internal::flag::running_audience_rule;
use featureops_proto::v1::{Environment, Flag};
use serde_json::Value as Json;

use crate::format::key_of;

/// Warns that the copy of a stopped flag is not stopped.
#[must_use]
pub fn uncopied_kill_switch(flag: &Flag, from: &str) -> Option<String> {
    (flag.trip.is_some() && !flag.disabled).then(|| {
        format!(
            "The kill switch of {} is on in {from}. It is not copied, so the copy has the rules that it has stopped.",
            key_of(&flag.name)
        )
    })
}

/// Warns that the copy of a flag stays at the stage that its rollout has reached.
#[must_use]
pub fn uncopied_rollout(flag: &Flag, from: &str) -> Option<String> {
    (flag.rollout_basis_points.is_some() && flag.trip.is_none() && !flag.disabled).then(|| {
        format!(
            "The rollout of {} is under way in {from}. It is not copied, so the copy stays at the present share, without the rollout's guardrails.",
            key_of(&flag.name)
        )
    })
}

/// The shared rules that a flag refers to, also through others, and that the two environments define differently.
#[must_use]
pub fn differing_shared_rules(flag: &Flag, from: &Environment, to: &Environment) -> Vec<String> {
    let parse = |text: &str| serde_json::from_str::<Json>(text).ok();
    let rule = |environment: &Environment, name: &str| parse(environment.evaluators.get(name)?);

    let mut names = BTreeSet::new();
    let mut waiting = Vec::from_iter(parse(&flag.targeting));
    while let Some(logic) = waiting.pop() {
        if let Some(name) = logic.get("$ref").and_then(Json::as_str)
            && names.insert(name.to_owned())
        {
            waiting.extend(rule(from, name));
        }
        match logic {
            Json::Array(items) => waiting.extend(items),
            Json::Object(fields) => waiting.extend(fields.into_values()),
            _ => {}
        }
    }

    names
        .into_iter()
        .filter(|name| rule(from, name) != rule(to, name))
        .collect()
}

/// Warns of one of the [`differing_shared_rules`].
#[must_use]
pub fn uncopied_shared_rule(name: &str, to: &str) -> String {
    format!(
        "The shared rule {name} is different in {to}, and is not copied. To change it there, use 'featureops environment set {to} --evaluator {name}=FILE'."
    )
}

/// Warns of a prerequisite that stays behind, and decides differently in the target.
#[must_use]
pub fn uncopied_prerequisite(key: &str, to: &str) -> String {
    format!(
        "The prerequisite {key} is different in {to}, and is not copied, so the flags that need it may reach other users there."
    )
}

/// Removes the rule that keeps the flag's experiment to its audience. In a copy, nothing would ever remove it.
pub fn remove_audience_rule(flag: &mut Flag) {
    if let Some(id) = running_audience_rule(flag).cloned() {
        flag.rules.retain(|rule| rule.id != id);
    }
}
