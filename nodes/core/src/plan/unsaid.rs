//! Adds to a write the rules that its author has left to the node.
//!
//! A write must ask for them. One that comes from a file, an editor or a revert says all that the flag is to have.

use featureops_proto::internal::flag::{copy, is_audience_rule};
use featureops_proto::v1::{Flag, Rule};
use featureops_text::conflict::is_same_audience;
use featureops_text::internal::review;

/// The rules of `held` that limit its running experiment to an audience, and that `flag` has no rule in place of.
#[must_use]
pub fn audience_rules(flag: &Flag, held: &Flag) -> Vec<Rule> {
    if held.allocation.is_none() || !flag.targeting.is_empty() {
        return Vec::new();
    }

    let is_missing = |audience: &&Rule| {
        let replaces = |rule: &Rule| rule.id == audience.id || is_same_audience(rule, audience);
        is_audience_rule(held, &audience.id) && !flag.rules.iter().any(replaces)
    };
    held.rules.iter().filter(is_missing).cloned().collect()
}

/// Appends the [`audience_rules`] to a write of the fields at `paths`, if it replaces the rules.
pub fn keep_experiment_audience(flag: &mut Flag, paths: Option<&[String]>, held: &Flag) {
    if super::writes_rules(paths) {
        let kept = audience_rules(flag, held);
        flag.rules.extend(kept);
    }
}

/// Adds to a write of the fields at `paths` what a flag's first prerequisites need to take effect, unless it names the default.
pub fn gate_by_prerequisites(flag: &mut Flag, paths: &mut Vec<String>, held: &Flag) {
    if paths.iter().any(|path| path == "default_variant") {
        return;
    }
    let mut after = held.clone();
    for path in paths.iter() {
        copy(&mut after, flag, path);
    }

    if review::gate_by_prerequisites(held, &mut after) {
        flag.rules = after.rules;
        flag.default_variant = after.default_variant;
        paths.retain(|path| path != "rules");
        paths.extend(["rules", "default_variant"].map(str::to_owned));
    }
}
