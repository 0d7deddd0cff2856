//! The lines of a flag's definition, under the names that the other pages use.

use std::collections::BTreeSet;

use featureops_proto::internal::flag::rule_name;

use crate::pages::prelude::*;

const DEFAULT_LABEL: &str = "Everyone else";
/// How a line begins, and the part of the flag that it belongs to. Any other line goes by its label.
const PARTS: [(&str, &str); 8] = [
    ("Rule ", "rules"),
    ("Variant ", "variants"),
    ("Override ", "overrides"),
    ("Requires ", "prerequisites"),
    ("Metadata ", "metadata"),
    ("Browsers ", "whether browsers and apps see it"),
    ("State", "whether it is turned off"),
    (DEFAULT_LABEL, "default variant"),
];

/// The rule's number, and its name if a person chose one.
fn rule_label(index: usize, rule: &v1::Rule) -> String {
    let stem = rule
        .id
        .trim_end_matches(|letter: char| letter == '-' || letter.is_ascii_digit());
    if rule.name.is_empty() && matches!(stem, "rule" | "rollout") {
        format!("Rule {}", index + 1)
    } else {
        format!("Rule {} ({})", index + 1, rule_name(rule))
    }
}

/// `None` if the line keeps its label.
fn relabelled(line: &str, flag: &v1::Flag) -> Option<String> {
    if let Some(rest) = line.strip_prefix(DEFAULT_LABEL) {
        let is_fallback = flag.rules.iter().any(|rule| rule.conditions.is_empty());
        return is_fallback.then(|| format!("Fallback{rest}"));
    }

    let named = line.strip_prefix("Rule ")?;
    flag.rules.iter().enumerate().find_map(|(index, rule)| {
        let rest = named.strip_prefix(rule_name(rule))?.strip_prefix(": ")?;
        Some(format!("{}: {rest}", rule_label(index, rule)))
    })
}

/// Gives a diff's lines the labels of Targeting. Numbering the rules before comparing would mark every rule below a new one.
pub fn as_in_targeting(diff: &str, before: &v1::Flag, after: &v1::Flag) -> String {
    let mut text = String::new();
    for line in diff.lines() {
        let flag = if line.starts_with('-') { before } else { after };
        let bare = line.trim_start_matches(['+', '-', ' ']);
        text.push_str(line.strip_suffix(bare).unwrap_or_default());
        text.push_str(relabelled(bare, flag).as_deref().unwrap_or(bare));
        text.push('\n');
    }
    text
}

fn part_of(line: &str) -> String {
    let label = line.split_once(": ").map_or(line, |(label, _)| label);
    let known = PARTS.iter().find(|(start, _)| line.starts_with(start));
    known.map_or_else(|| label.to_lowercase(), |(_, part)| (*part).to_owned())
}

/// Names the parts in which two unequal flags differ.
pub fn differences(one: &v1::Flag, other: &v1::Flag) -> String {
    let texts = [one, other].map(words::flag);
    let [one, other] = texts
        .each_ref()
        .map(|text| BTreeSet::from_iter(text.lines()));
    let parts: BTreeSet<String> = one
        .symmetric_difference(&other)
        .copied()
        .map(part_of)
        .collect();

    if parts.is_empty() {
        "the order of rules or prerequisites".to_owned()
    } else {
        Vec::from_iter(parts).join(", ")
    }
}
