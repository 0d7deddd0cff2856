//! The lines of a flag's definition, under the names that the other pages use.

use std::collections::BTreeSet;

use featureops_proto::internal::flag::rule_name;
use featureops_text::words::{Line, Part};

use crate::pages::prelude::*;

/// The rule's number, and its name if a person chose one.
fn rule_label(index: usize, rule: &v1::Rule) -> String {
    if words::is_unnamed(rule) {
        format!("Rule {}", index + 1)
    } else {
        format!("Rule {} ({})", index + 1, rule_name(rule))
    }
}

/// The lines of `words::flag`, with the labels of Targeting.
pub fn as_in_targeting(flag: &v1::Flag) -> String {
    let has_rule_for_all = flag.rules.iter().any(|rule| rule.conditions.is_empty());
    words::flag_lines(flag).text(|part| match part {
        Part::Rule(index) => Some(rule_label(index, flag.rules.get(index)?)),
        Part::Default if has_rule_for_all => Some("Fallback".to_owned()),
        _ => None,
    })
}

fn part_name(line: &Line, are_both_off: bool) -> String {
    let name = match line.part {
        Part::Rule(_) => "rules",
        Part::Variant => "variants",
        Part::Override => "overrides",
        Part::Prerequisite => "prerequisites",
        Part::Metadata => "metadata",
        Part::Clients => "whether browsers and apps see it",
        Part::State if are_both_off => "what it serves while it is off",
        Part::State => "whether it is turned off",
        Part::Default => "default variant",
        _ => return line.label.to_lowercase(),
    };
    name.to_owned()
}

/// Names the parts in which two unequal flags differ.
pub fn differences(one: &v1::Flag, other: &v1::Flag) -> String {
    let are_both_off = one.disabled && other.disabled;
    let [one, other] = [one, other].map(|flag| {
        let lines = words::flag_lines(flag).0.into_iter();
        lines
            .map(|line| (part_name(&line, are_both_off), line.label, line.value))
            .collect::<BTreeSet<_>>()
    });
    let parts: BTreeSet<&str> = one
        .symmetric_difference(&other)
        .map(|(part, ..)| part.as_str())
        .collect();

    if parts.is_empty() {
        "the order of rules or prerequisites".to_owned()
    } else {
        Vec::from_iter(parts).join(", ")
    }
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    #[test]
    fn flags_that_are_both_off_differ_in_what_they_serve() {
        let flag = |disabled, disabled_serves_safe| v1::Flag {
            disabled,
            disabled_serves_safe,
            ..Default::default()
        };

        assert_eq!(
            differences(&flag(true, true), &flag(true, false)),
            "what it serves while it is off"
        );
        assert_eq!(
            differences(&flag(true, true), &flag(false, false)),
            "whether it is turned off"
        );
    }

    #[test]
    fn a_new_rule_renumbers_the_others_without_marking_them() {
        let flag = |rules: &[(&str, &str)]| v1::Flag {
            rules: rules
                .iter()
                .map(|(id, text)| parse_rule(text, id).unwrap())
                .collect(),
            ..Default::default()
        };
        let old = ("rule-7", "always -> on");
        let before = flag(&[old]);
        let after = flag(&[("beta", "beta exists -> off"), old]);

        assert_eq!(
            Vec::from_iter(crate::pages::flags::review::diff(Some(&before), &after).lines()),
            [
                "  State: serving by its rules",
                "+ Rule 1 (beta): if beta is set, serve off",
                "  Rule 2: serve everyone on",
                "  Fallback: the fallback value",
            ]
        );
        assert_eq!(differences(&before, &after), "rules");
    }
}
