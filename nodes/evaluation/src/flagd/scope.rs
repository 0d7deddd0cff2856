//! Keeps a document's `$evaluators` and `metadata` from changing flags that are not in it.
//!
//! flagd keeps both per file; an environment has one set of each. Where replacing that set would affect other flags,
//! it stays, and the document's parts are copied into the document's own flags.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::{Environment, Flag, ImportWarning};
use prost_types::{Struct, Value};
use serde_json::Value as Json;

use super::export::{SyncForm, key, parsed};
use super::import::Imported;

/// Adjusts an import so that `others`, the flags that stay in the `present` environment, answer as before.
/// A document without flags can only be meant to edit the shared parts, so it is applied, with a warning per flag.
pub fn confine(read: &mut Imported, present: &Environment, others: &[Flag]) -> Vec<ImportWarning> {
    let mut warnings = Vec::new();
    let mut warn = |path: String, message: String, hint: &str| {
        warnings.push(ImportWarning {
            path,
            message,
            hint: hint.to_owned(),
        });
    };
    let mut used = BTreeMap::new();
    let mut metadata_differs = false;
    for flag in others {
        let id = key(flag).unwrap_or_default();
        let rules = rules_used(flag, present);
        let differs = metadata(present, flag) != metadata(&read.environment, flag);
        let changed = |name: &&String| {
            read.environment.evaluators.get(*name) != present.evaluators.get(*name)
        };
        if read.flags.is_empty() && (differs || rules.iter().any(changed)) {
            warn(
                format!("flags.{id}"),
                "uses shared rules or metadata that this document changes".to_owned(),
                "",
            );
        }

        metadata_differs |= differs;
        used.extend(rules.into_iter().map(|name| (name, id)));
    }

    if read.flags.is_empty() {
        return warnings;
    }
    let mut conflict = false;
    for (name, rule) in &present.evaluators {
        let Some(user) = used.get(name) else { continue };
        if parsed(
            read.environment
                .evaluators
                .entry(name.clone())
                .or_insert_with(|| rule.clone()),
        ) != parsed(rule)
        {
            conflict = true;
            let message = format!(
                "flag {user} is not in this file and keeps the existing rule of this name; this file's flags get \
                 their own copy"
            );

            warn(
                format!("$evaluators.{name}"),
                message,
                "to change it for all flags, use `environment set --evaluator`",
            );
        }
    }

    if conflict {
        let form = SyncForm::of(&read.environment);
        for flag in read
            .flags
            .iter_mut()
            .filter(|flag| flag.targeting.contains("$ref"))
        {
            let mut rule = parsed(&flag.targeting);
            form.put_in(&mut rule);
            flag.targeting = rule.to_string();
        }

        read.environment.evaluators.clone_from(&present.evaluators);
    }

    if metadata_differs {
        for flag in &mut read.flags {
            flag.metadata = Some(Struct {
                fields: metadata(&read.environment, flag),
            });
        }

        read.environment.metadata.clone_from(&present.metadata);
    }

    warnings
}

/// The metadata that clients see.
fn metadata(environment: &Environment, flag: &Flag) -> BTreeMap<String, Value> {
    environment
        .metadata
        .iter()
        .chain(&flag.metadata)
        .flat_map(|metadata| metadata.fields.clone())
        .collect()
}

/// The flag set that selectors find a flag in.
#[must_use]
pub fn flag_set(environment: &Environment, flag: &Flag) -> Option<String> {
    match metadata(environment, flag).remove("flagSetId")?.kind? {
        prost_types::value::Kind::StringValue(set) => Some(set),
        _ => None,
    }
}

/// The shared rules that a flag uses, directly or through others.
pub(super) fn rules_used<'e>(flag: &Flag, environment: &'e Environment) -> BTreeSet<&'e String> {
    let mut used = BTreeSet::new();
    let mut pending = Vec::from_iter(
        flag.targeting
            .contains("$ref")
            .then(|| parsed(&flag.targeting)),
    );

    while let Some(rule) = pending.pop() {
        let name = rule.get("$ref").and_then(Json::as_str);
        if let Some((name, text)) = name.and_then(|name| environment.evaluators.get_key_value(name))
            && used.insert(name)
            && text.contains("$ref")
        {
            pending.push(parsed(text));
        }

        match rule {
            Json::Array(items) => pending.extend(items),
            Json::Object(fields) => pending.extend(fields.into_values()),
            _ => {}
        }
    }

    used
}
