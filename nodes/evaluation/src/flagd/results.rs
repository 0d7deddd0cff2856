//! The variants that targeting can name, by its form alone.

use std::collections::BTreeSet;

use featureops_proto::v1;
use serde_json::Value as Json;

use super::export::parsed;

/// Parts of a rule that are looked at. This also ends shared rules that refer to each other.
const MAX_PARTS: usize = 10_000;

/// Every variant that targeting may give a user with a targeting key; `None` stands for the default variant.
/// There is no answer if it computes a name.
#[must_use]
pub fn possible_results(
    targeting: &str,
    environment: &v1::Environment,
) -> Option<BTreeSet<Option<String>>> {
    let mut results = BTreeSet::new();
    let mut pending = vec![parsed(targeting)];
    for _ in 0..MAX_PARTS {
        match pending.pop() {
            None => return Some(results),
            Some(Json::Null) => drop(results.insert(None)),
            Some(Json::String(name)) => drop(results.insert(Some(name))),
            Some(Json::Bool(name)) => drop(results.insert(Some(name.to_string()))),
            Some(Json::Object(fields)) if fields.len() == 1 => {
                let (operator, given) = fields.into_iter().next()?;
                match (operator.as_str(), given) {
                    ("if" | "?:", Json::Array(arguments)) => branches(arguments, &mut pending),
                    ("fractional", Json::Array(entries)) => shares(&entries, &mut pending)?,
                    ("$ref", Json::String(name)) => {
                        pending.push(parsed(environment.evaluators.get(&name)?))
                    }
                    _ => return None,
                }
            }
            Some(_) => return None,
        }
    }

    None
}

fn branches(arguments: Vec<Json>, pending: &mut Vec<Json>) {
    let mut arguments = arguments.into_iter();
    loop {
        match (arguments.next(), arguments.next()) {
            (Some(Json::Bool(true)), Some(result)) => return pending.push(result),
            (Some(Json::Bool(false)), Some(_)) => {}
            (Some(_), Some(result)) => pending.push(result),
            (otherwise, _) => return pending.push(otherwise.unwrap_or_default()),
        }
    }
}

fn shares(entries: &[Json], pending: &mut Vec<Json>) -> Option<()> {
    let hashed = entries.first().filter(|first| !first.is_array());
    let mut total = 0_u64;
    for entry in entries.iter().skip(usize::from(hashed.is_some())) {
        let weight = entry.get(1).map_or(Some(1), Json::as_u64)?;
        total = total.saturating_add(weight);
        let variant = entry.get(0)?;
        if weight > 0 {
            pending.push(variant.clone());
        }
    }
    // Users without the hashed attribute get the default.
    let may_be_missing = |by: &Json| {
        by.get("cat").is_none() && by.get("var").and_then(Json::as_str) != Some("targetingKey")
    };
    if hashed.is_some_and(may_be_missing) || !(1..=i32::MAX as u64).contains(&total) {
        pending.push(Json::Null);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reachable_results_count() {
        let evaluators = [
            ("on", r#"{"if":[true,"on"]}"#),
            ("loop", r#"{"$ref":"loop"}"#),
        ];

        let evaluators = evaluators
            .map(|(name, rule)| (name.to_owned(), rule.to_owned()))
            .into();
        let environment = v1::Environment {
            evaluators,
            ..v1::Environment::default()
        };

        for (rule, expected) in [
            (r#"{"fractional":[["on",100],["off",0]]}"#, Some("on")),
            (r#"{"fractional":[["on",99],["off"]]}"#, Some("off on")),
            (
                r#"{"fractional":[{"var":"email"},["on",1]]}"#,
                Some("default on"),
            ),
            (r#"{"fractional":[["on",0]]}"#, Some("default")),
            (r#"{"fractional":[["on",{"var":"weight"}]]}"#, None),
            (
                r#"{"if":[{"var":"a"},"on",{"var":"b"},{"$ref":"on"},"on"]}"#,
                Some("on"),
            ),
            (r#"{"if":[{"var":"a"},"on"]}"#, Some("default on")),
            (r#"{"if":[false,{"var":"a"},"off"]}"#, Some("off")),
            (r#"{"if":[{"var":"a"},true,false]}"#, Some("false true")),
            (r#"{"cat":["o","n"]}"#, None),
            (r#"{"$ref":"loop"}"#, None),
            (r#"{"$ref":"missing"}"#, None),
        ] {
            let found = possible_results(rule, &environment).map(|results| {
                results
                    .iter()
                    .map(|name| name.as_deref().unwrap_or("default"))
                    .collect::<Vec<_>>()
                    .join(" ")
            });

            assert_eq!(found.as_deref(), expected, "{rule}");
        }
    }
}
