//! Finds flagd documents in a file, also inside Kubernetes manifests, and combines them into one.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::fields::{Fields, embedded, entries};
use crate::{Result, choose};

pub(crate) fn has_flagd_flags(document: &Value) -> bool {
    entries(document.at("flags"))
        .any(|(_, flag)| flag.has("state") || flag.at("variants").is_object())
}

pub(crate) fn combine(documents: Vec<Value>, select: Option<&str>) -> Result<Value> {
    let mut parts = Vec::new();
    documents
        .into_iter()
        .try_for_each(|document| unwrap(document, &mut parts))?;
    if parts.is_empty() {
        return Err(
            "has no flags; expected a flagd document, a FeatureFlag resource, or a LaunchDarkly, \
                    Unleash, GrowthBook, Flipt or Flagsmith export"
                .to_owned(),
        );
    }

    if parts.len() == 1 && select.is_none() {
        return Ok(parts.remove(0).1);
    }
    let mut flags = Map::new();
    let mut evaluators = Map::new();
    let mut names = BTreeSet::new();
    for (index, (name, part)) in parts.iter().enumerate() {
        if !part.at("flags").is_object() && !part.at("flags").is_array() {
            return Err(format!("document {} has no flags", index + 1));
        }

        // Shared rules and metadata belong to their own document.
        let prefix = if parts.len() > 1 {
            format!("{}.", index + 1)
        } else {
            String::new()
        };

        for (key, rule) in entries(part.at("$evaluators")) {
            evaluators.insert(format!("{prefix}{key}"), prefixed(rule, &prefix));
        }
        for (key, flag) in entries(part.at("flags")) {
            let inherited = entries(part.at("metadata")).chain(entries(flag.at("metadata")));
            let metadata: Value = inherited.map(|(key, value)| (key, value.clone())).collect();
            let set = metadata.text("flagSetId");
            names.extend([name.clone(), set.to_owned()]);
            if select.is_some_and(|wanted| wanted != name && wanted != set) {
                continue;
            }
            let mut fields = flag
                .as_object()
                .cloned()
                .ok_or_else(|| format!("flag '{key}' must be an object"))?;

            fields.remove("key");
            fields.insert(
                "targeting".to_owned(),
                prefixed(flag.at("targeting"), &prefix),
            );

            fields.insert("metadata".to_owned(), metadata);
            if flags.insert(key.to_owned(), fields.into()).is_some() {
                return Err(format!(
                    "flag '{key}' is defined more than once; rename one, or import each resource or flag set \
                     into its own environment"
                ));
            }
        }
    }

    if select.is_some() {
        choose(
            "flag set or resource",
            names.iter().map(String::as_str),
            select,
        )?;
    }

    Ok(document(flags, evaluators))
}

/// An empty `$evaluators` is left out, because it would clear the environment's shared rules.
pub(crate) fn document(flags: Map<String, Value>, evaluators: Map<String, Value>) -> Value {
    if evaluators.is_empty() {
        json!({"flags": flags})
    } else {
        json!({"flags": flags, "$evaluators": evaluators})
    }
}

fn unwrap(document: Value, parts: &mut Vec<(String, Value)>) -> Result<()> {
    if !document.has("kind") || document.has("flags") {
        parts.push((String::new(), document));
        return Ok(());
    }
    for field in ["flagSpec", "featureFlagSpec"] {
        let spec = embedded(document.at("spec").at(field))?;
        if spec.has("flags") {
            parts.push((document.at("metadata").text("name").to_owned(), spec));
        }
    }
    document
        .list("items")?
        .iter()
        .try_for_each(|item| unwrap(item.clone(), parts))
}

fn prefixed(rule: &Value, prefix: &str) -> Value {
    match (rule, rule.at("$ref")) {
        (_, Value::String(name)) => json!({"$ref": format!("{prefix}{name}")}),
        (Value::Array(items), _) => items.iter().map(|item| prefixed(item, prefix)).collect(),
        (Value::Object(_), _) => entries(rule)
            .map(|(key, inner)| (key, prefixed(inner, prefix)))
            .collect(),
        _ => rule.clone(),
    }
}
