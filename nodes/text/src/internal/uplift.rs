//! Adds an uplift model's rules to a flag, for the command line and the console alike.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Flag, Rule};

/// How the ids of a model's rules begin.
const ID_PREFIX: &str = "uplift-";

/// Replaces the rules of an earlier model for the same audience. `audience` is the experiment's segment, or empty.
///
/// The model saw only the audience's users whom none of the flag's own rules matched, so its rules serve only those.
pub fn add_rules(flag: &mut Flag, audience: &str, rules: &[Rule]) {
    let in_audience = (!audience.is_empty()).then(|| Condition {
        operator: Operator::InSegment.into(),
        values: vec![audience.into()],
        ..Condition::default()
    });

    flag.rules.retain(|rule| {
        !rule.id.starts_with(ID_PREFIX) || audience_of(rule) != in_audience.as_ref()
    });

    for mut rule in rules.iter().cloned() {
        let mut number = 0_usize;
        while flag.rules.iter().any(|other| other.id == rule.id) {
            number += 1;
            rule.id = format!("{ID_PREFIX}{number}");
        }

        rule.conditions.extend(in_audience.clone());
        flag.rules.push(rule);
    }
}

/// The condition that limits a model's rule to its audience. A model's own conditions test only attributes.
fn audience_of(rule: &Rule) -> Option<&Condition> {
    let mut conditions = rule.conditions.iter();
    conditions.find(|condition| condition.operator() == Operator::InSegment)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule::parse_rule;

    #[test]
    fn new_rules_follow_the_flags_own_and_stay_within_the_audience() {
        let rule = |text, id| parse_rule(text, id).unwrap();
        let mut flag = Flag {
            rules: vec![
                rule("in-segment(europe) -> off", "uplift-7"),
                rule(r#"plan = "pro" -> on"#, "paying"),
            ],
            ..Flag::default()
        };

        add_rules(
            &mut flag,
            "europe",
            &[rule(r#"device = "phone" -> on"#, "uplift-1")],
        );
        let expected = [
            rule(r#"plan = "pro" -> on"#, "paying"),
            rule(
                r#"device = "phone" and in-segment(europe) -> on"#,
                "uplift-1",
            ),
        ];
        assert_eq!(flag.rules, expected);
    }

    #[test]
    fn the_rules_for_another_audience_stay() {
        let rule = |text, id| parse_rule(text, id).unwrap();
        let model = [rule(r#"device = "phone" -> on"#, "uplift-1")];
        let mut flag = Flag::default();
        for audience in ["de", "fr", "fr", "", ""] {
            add_rules(&mut flag, audience, &model);
        }

        let expected = [
            rule(r#"device = "phone" and in-segment(de) -> on"#, "uplift-1"),
            rule(r#"device = "phone" and in-segment(fr) -> on"#, "uplift-2"),
            rule(r#"device = "phone" -> on"#, "uplift-3"),
        ];
        assert_eq!(flag.rules, expected);
    }
}
