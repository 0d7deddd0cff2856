//! Adds an uplift model's rules to a flag, for the command line and the console alike.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Flag, Rule};

/// How the ids of a model's rules begin.
const ID_PREFIX: &str = "uplift-";

/// Replaces the rules of an earlier model. `audience` is the experiment's segment, or empty.
///
/// The model saw only the audience's users whom none of the flag's own rules matched, so its rules serve only those.
pub fn add_rules(flag: &mut Flag, audience: &str, rules: &[Rule]) {
    let in_audience = (!audience.is_empty()).then(|| Condition {
        operator: Operator::InSegment.into(),
        values: vec![audience.into()],
        ..Condition::default()
    });

    flag.rules.retain(|rule| !rule.id.starts_with(ID_PREFIX));
    flag.rules.extend(rules.iter().cloned().map(|mut rule| {
        rule.conditions.extend(in_audience.clone());
        rule
    }));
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
                rule("always -> off", "uplift-7"),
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
}
