//! Names the flags of a flagd document that hash their users, because flagd's providers may hash them differently.

use featureops_proto::internal::cut::Cut;
use serde_json::Value;

const NAMES_SHOWN: usize = 20;

/// As "banner, checkout". `None` if the document has no such flag.
#[must_use]
pub fn splitting_flags_text(document: &str) -> Option<String> {
    if !document.contains("\"fractional\":") {
        return None;
    }

    // A document can be too deep to read here.
    let Ok(document) = serde_json::from_str::<Value>(document) else {
        return Some("these flags".to_owned());
    };
    let flags = Cut::new(splitting_flags(&document), NAMES_SHOWN);
    (flags.total() > 0).then(|| flags.joined(", "))
}

/// The keys of the flags that split by their own rules or by shared ones.
fn splitting_flags(document: &Value) -> Vec<&String> {
    let shares_split = document
        .get("$evaluators")
        .is_some_and(|shared| has_operator(shared, "fractional"));
    let splits = |rule: &Value| {
        has_operator(rule, "fractional") || (shares_split && has_operator(rule, "$ref"))
    };

    let flags = document.get("flags").and_then(Value::as_object);
    flags
        .into_iter()
        .flatten()
        .filter(|(_, flag)| flag.get("targeting").is_some_and(splits))
        .map(|(key, _)| key)
        .collect()
}

fn has_operator(rule: &Value, name: &str) -> bool {
    match rule {
        Value::Object(fields) => {
            fields.contains_key(name) || fields.values().any(|inner| has_operator(inner, name))
        }
        Value::Array(items) => items.iter().any(|inner| has_operator(inner, name)),
        _ => false,
    }
}
