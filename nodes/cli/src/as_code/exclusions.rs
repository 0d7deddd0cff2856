//! Finds the exclusions among a flag's shared rules that an environment does not get, because it has rules of its own.

use std::collections::BTreeMap;

use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Rule};
use featureops_text::rule::describe_rule_in_percent;
use prost_types::value::Kind;
use serde_json::json;

use super::file::read_flag;
use super::source::{ENVIRONMENTS, Source};

#[derive(Debug)]
pub struct LostExclusion {
    pub flag: String,
    /// The rule, as text.
    rule: String,
}

impl LostExclusion {
    pub fn message(&self) -> String {
        format!(
            "the shared rule '{}' does not apply, because the environment has its own rules; add a rule for those users there",
            self.rule
        )
    }
}

/// Whether a rule gives some users the safe variant, or `false`.
fn is_exclusion(rule: &Rule, flag: &Flag) -> bool {
    let Some(Serve::Variant(variant)) = &rule.serve else {
        return false;
    };
    let is_off = match &flag.safe_variant {
        Some(safe) => safe == variant,
        None => flag
            .variants
            .get(variant)
            .is_some_and(|value| value.kind == Some(Kind::BoolValue(false))),
    };
    is_off && !rule.conditions.is_empty()
}

/// `flags` are those that the files give the environment. A rule there with the same conditions is a decision, whatever it serves.
pub fn lost(
    source: &Source,
    environment: &str,
    flags: &BTreeMap<String, Flag>,
) -> Vec<LostExclusion> {
    let mut all = Vec::new();
    for (key, flag) in flags {
        let shared_rules = source.entry("flags", key).and_then(|entry| {
            entry.get(ENVIRONMENTS)?.get(environment)?.get("rules")?;
            entry.get("rules")
        });

        // A fault in the shared rules is named for the environments that get them.
        let Some(Ok(shared)) =
            shared_rules.map(|rules| read_flag(flag.name.clone(), json!({"rules": rules})))
        else {
            continue;
        };

        let is_decided = |rule: &Rule| {
            let mut given = flag.rules.iter();
            given.any(|other| other.conditions == rule.conditions)
        };
        for rule in &shared.rules {
            if is_exclusion(rule, flag) && !is_decided(rule) {
                all.push(LostExclusion {
                    flag: key.clone(),
                    rule: describe_rule_in_percent(rule),
                });
            }
        }
    }
    all
}
