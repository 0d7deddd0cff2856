//! Finds the audience and the variant that a sentence means.

use featureops_language::{self as language, Action, Intent, USER};
pub use featureops_proto::internal::flag::off_variant;
use featureops_proto::internal::flag::on_variant;
use featureops_proto::v1::{Condition, Flag, Rule};
use featureops_text::rule::{describe_clause, describe_rule};

use super::catalog::Values;
use crate::changes::share::is_partial;
pub use crate::changes::share::{ALL, Target, share};

impl Target {
    pub fn new(
        flag: &Flag,
        intent: &Intent,
        values: &Values,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let key = &intent.flag;
        let (off, turns_off) = (off_variant(flag), intent.action == Action::Disable);
        let on = on_variant(flag);
        let variant = if turns_off { off } else { intent.variant.as_ref().or(on) };
        let variant = variant.ok_or_else(|| {
            format!(
                "Which variant should {key} serve: {}?",
                flag.variants.keys().cloned().collect::<Vec<_>>().join(", ")
            )
        })?;
        let mut conditions: Vec<Condition> =
            intent.audience.iter().map(|condition| values.condition(condition)).collect();
        for named in intent
            .audience
            .iter()
            .filter(|own| own.attribute == USER && own.values.iter().any(|value| value.contains('@')))
        {
            let attribute =
                if values.means_email(named) { "the attribute email" } else { "the targeting key" };
            notes.push(format!(
                "Assumed that your application sends {} as {attribute}.",
                named.values.join(" and ")
            ));
        }
        let is_whole =
            intent.action != Action::Rollout && intent.percent.is_none_or(|percent| percent == 100.0);
        if flag.allocation.is_some() {
            return Err(format!(
                "An experiment allocates the traffic of {key}. Stop it first, or say \"kill {key}\" in an emergency."
            ));
        }
        if !(flag.targeting.is_empty() || (is_whole && conditions.is_empty())) {
            return Err(format!(
                "{key} uses JsonLogic targeting, which I cannot edit. Use `featureops flag set`, or turn it on or off for everyone."
            ));
        }
        let partial: Vec<&Rule> = flag.rules.iter().filter(|rule| is_partial(rule)).collect();
        let continues = conditions.is_empty() && !intent.everyone && (intent.percent.is_some() || !is_whole);
        if continues && partial.iter().all(|rule| !rule.conditions.is_empty()) {
            match partial.as_slice() {
                [] => {}
                [rule] => {
                    conditions.clone_from(&rule.conditions);
                    notes.push(
                        "Kept the audience of the current rollout. Add \"of all users\" to reach everyone."
                            .to_owned(),
                    );
                }
                _ => return Err(format!("{key} has several percentage rules. Which audience do you mean?")),
            }
        }
        let is_exception = !intent.audience.is_empty()
            && intent.audience.iter().all(|condition| condition.operator == language::Operator::NotIn);
        let is_exclusive = intent.only || (is_exception && !turns_off);
        let baseline = if flag.disabled { off } else { flag.default_variant.as_ref() };
        let other = [baseline, off].into_iter().flatten().find(|name| *name != variant);
        let other = other.or((is_whole && !is_exclusive).then_some(variant));
        Ok(Self {
            other: other
                .ok_or_else(|| {
                    format!(
                        "{variant} is the default of {key}. Give the share or audience of another variant."
                    )
                })?
                .clone(),
            variant: variant.clone(),
            audiences: if intent.any {
                conditions.into_iter().map(|condition| vec![condition]).collect()
            } else {
                vec![conditions]
            },
            is_exclusive,
            turns_off,
            overrides_exclusions: turns_off || intent.everyone,
            keeps_users: false,
            attribute: String::new(),
        })
    }

    pub fn describe(&self, basis_points: u32) -> String {
        let clauses: Vec<String> = self
            .audiences
            .iter()
            .filter(|conditions| !conditions.is_empty())
            .map(|conditions| describe_clause(conditions))
            .collect();
        let share = if basis_points == ALL {
            "all".to_owned()
        } else {
            format!("{}% of", f64::from(basis_points) / 100.0)
        };
        let audience =
            if clauses.is_empty() { String::new() } else { format!(" where {}", clauses.join(" or ")) };
        format!(
            "\"{}\" to {share} users{audience}{}",
            self.variant,
            if self.is_exclusive { ", and to nobody else" } else { "" }
        )
    }

    /// What else decides who gets the variant.
    pub fn caveats(&self, flag: &Flag) -> Vec<String> {
        let earlier = flag.rules.iter().take_while(|rule| !self.owns(rule)).take(5);
        let mut notes: Vec<String> =
            earlier.map(|rule| format!("This rule takes precedence: {}", describe_rule(rule))).collect();
        if !self.turns_off
            && flag.default_variant() == self.variant
            && !self.audiences.iter().all(Vec::is_empty)
        {
            notes.push(format!(
                "Other users also get \"{}\", the default. Say \"only\" to change that.",
                self.variant
            ));
        }
        if !flag.forced.is_empty() || !flag.prerequisites.is_empty() {
            notes.push("The flag's user overrides and prerequisites still apply.".to_owned());
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use featureops_language::{Parser, corpus};
    use featureops_proto::v1::ValueType;
    use featureops_text::rule::parse_rule;

    use super::*;

    #[test]
    fn rules_are_edited_in_place_and_exclusions_are_kept() {
        let parser = Parser::new(corpus::catalog().unwrap());
        let (blocked, pro) = (r#"country = "FR" -> off"#, r#"plan = "pro" -> split off=90%,on=10%"#);
        let rules = |texts: &[&str]| -> Vec<Rule> {
            texts.iter().map(|text| parse_rule(text, "r").unwrap()).collect()
        };
        let flag = Flag {
            r#type: ValueType::Boolean.into(),
            variants: [("on".to_owned(), true.into()), ("off".to_owned(), false.into())].into(),
            default_variant: Some("off".to_owned()),
            rules: rules(&[blocked, pro]),
            ..Flag::default()
        };
        for (text, default, expected) in [
            ("set dark-mode to 50%", "off", vec![blocked, r#"plan = "pro" -> split off=50%,on=50%"#]),
            (
                "enable dark-mode for 5% of all users",
                "off",
                vec![blocked, pro, "always -> split on=5%,off=95%"],
            ),
            ("enable dark-mode on iOS", "off", vec![blocked, r#"platform = "ios" -> on"#, pro]),
            ("enable dark-mode only on iOS", "off", vec![blocked, r#"platform = "ios" -> on"#]),
            ("disable dark-mode on iOS", "off", vec![r#"platform = "ios" -> off"#, blocked, pro]),
            ("enable dark-mode", "on", vec![blocked]),
            ("enable dark-mode for everyone", "on", vec![]),
            ("disable dark-mode", "off", vec![]),
        ] {
            let intent = parser.parse(text).unwrap();
            let target = Target::new(&flag, &intent, &Values::default(), &mut Vec::new()).unwrap();
            let mut after = target.apply(&flag, intent.percent.map_or(ALL, |percent| percent as u32 * 100));
            after.rules.iter_mut().for_each(|rule| rule.id = "r".to_owned());
            assert_eq!((after.default_variant(), &after.rules), (default, &rules(&expected)), "{text}");
        }
    }
}
