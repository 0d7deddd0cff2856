//! Edits a flag's rules so that a share of an audience gets a variant.

use std::collections::BTreeSet;

use featureops_language::{self as language, Action, Intent, USER};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Split, ValueType, WeightedVariant};
use featureops_state::guards;
use featureops_text::rule::{describe_clause, describe_rule};
use prost_types::value::Kind;

use super::catalog::{Values, plain_text};

pub const ALL: u32 = 10_000;

fn boolean_variant(flag: &Flag, truth: bool) -> Option<&String> {
    flag.variants.iter().find(|(_, value)| value.kind == Some(Kind::BoolValue(truth))).map(|(name, _)| name)
}

/// The variant that "off" means.
pub fn off_variant(flag: &Flag) -> Option<&String> {
    let named = |name: &str| flag.variants.get_key_value(name).map(|(name, _)| name);
    match flag.r#type() {
        ValueType::Boolean => boolean_variant(flag, false),
        _ => named("off").or(flag.safe_variant.as_ref()).or(named("control")),
    }
}

/// The basis points of a rule's users who get the variant.
pub fn share(flag: &Flag, rule: &Rule, variant: &str, now: i64) -> u32 {
    match &rule.serve {
        Some(Serve::Variant(served)) if served == variant => ALL,
        _ => guards::shares::share(&guards::shares::weights(flag, rule, "", now * 1_000), variant),
    }
}

fn same_conditions(a: &[Condition], b: &[Condition]) -> bool {
    let canonical = |condition: &Condition| {
        let operator = match condition.operator() {
            Operator::Equals => Operator::In,
            Operator::NotEquals => Operator::NotIn,
            other => other,
        };
        (
            condition.attribute.clone(),
            operator,
            condition.values.iter().map(plain_text).collect::<BTreeSet<_>>(),
        )
    };
    a.iter().map(canonical).collect::<BTreeSet<_>>() == b.iter().map(canonical).collect::<BTreeSet<_>>()
}

fn serves(rule: &Rule, variant: &str) -> bool {
    matches!(&rule.serve, Some(Serve::Variant(served)) if served == variant)
}

fn is_partial(rule: &Rule) -> bool {
    matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_)))
}

pub struct Target {
    pub variant: String,
    /// What the rest of the audience gets.
    other: String,
    /// One rule's conditions each.
    audiences: Vec<Vec<Condition>>,
    is_exclusive: bool,
    turns_off: bool,
    overrides_exclusions: bool,
}

impl Target {
    pub fn new(
        flag: &Flag,
        intent: &Intent,
        values: &Values,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let key = &intent.flag;
        let (off, turns_off) = (off_variant(flag), intent.action == Action::Disable);
        let on = boolean_variant(flag, true).or_else(|| {
            flag.variants.keys().find(|name| flag.variants.len() == 2 && off.is_some_and(|off| off != *name))
        });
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

    fn owns(&self, rule: &Rule) -> bool {
        self.audiences.iter().any(|conditions| same_conditions(conditions, &rule.conditions))
    }

    pub fn current_share(&self, flag: &Flag, now: i64) -> u32 {
        match flag.rules.iter().find(|rule| self.owns(rule) || rule.conditions.is_empty()) {
            _ if flag.disabled => 0,
            Some(rule) => share(flag, rule, &self.variant, now),
            None => ALL * u32::from(flag.default_variant() == self.variant),
        }
    }

    pub fn apply(&self, flag: &Flag, basis_points: u32) -> Flag {
        let mut flag = flag.clone();
        // Lifting `disabled` must not revive the old rules.
        if std::mem::take(&mut flag.disabled) {
            flag.rules.clear();
            flag.disabled_serves_safe = false;
            flag.default_variant = Some(self.other.clone());
        }
        if self.is_exclusive {
            flag.rules.retain(|rule| {
                self.owns(rule)
                    || matches!(&rule.serve, Some(Serve::Variant(served)) if *served != self.variant)
            });
            flag.default_variant = Some(self.other.clone());
        }
        flag.targeting.clear();
        if basis_points == ALL && self.audiences.iter().all(Vec::is_empty) {
            self.serve_everyone(&mut flag);
        } else {
            self.audiences.iter().for_each(|conditions| self.put_rule(&mut flag, conditions, basis_points));
        }
        flag
    }

    fn serve_everyone(&self, flag: &mut Flag) {
        let excludes = |rule: &Rule| {
            !self.overrides_exclusions
                && !rule.conditions.is_empty()
                && !is_partial(rule)
                && !serves(rule, &self.variant)
        };
        let kept = flag.rules.iter().rposition(excludes).map_or(0, |at| at + 1);
        flag.rules.truncate(kept);
        for rule in flag.rules.iter_mut().filter(|rule| !excludes(rule)) {
            rule.serve = Some(Serve::Variant(self.variant.clone()));
        }
        // Users who fail a prerequisite get the default, so it must stay off for them.
        if flag.prerequisites.is_empty() || self.turns_off {
            flag.default_variant = Some(self.variant.clone());
        } else {
            self.put_rule(flag, &[], ALL);
        }
    }

    fn put_rule(&self, flag: &mut Flag, conditions: &[Condition], basis_points: u32) {
        let rules = &mut flag.rules;
        let existing = rules.iter().position(|rule| same_conditions(conditions, &rule.conditions));
        let mut rule = match existing {
            Some(at) => rules.remove(at),
            None => {
                let id = (1..=rules.len() + 1)
                    .map(|number| format!("rule-{number}"))
                    .find(|id| rules.iter().all(|rule| rule.id != *id));
                Rule { id: id.unwrap_or_default(), conditions: conditions.to_vec(), serve: None }
            }
        };
        rule.serve = Some(self.serve(rule.serve.as_ref(), basis_points));
        let catch_all = rules.iter().position(|rule| rule.conditions.is_empty()).unwrap_or(rules.len());
        let at = if self.turns_off
            || conditions.iter().any(|condition| {
                [USER, super::catalog::EMAIL].contains(&condition.attribute.as_str())
                    && matches!(condition.operator(), Operator::Equals | Operator::In)
            }) {
            0
        } else if basis_points == ALL && !conditions.is_empty() {
            // Ahead of percentage rules, but behind explicit exclusions.
            rules
                .iter()
                .rposition(|rule| !rule.conditions.is_empty() && serves(rule, &self.other))
                .map_or(0, |at| at + 1)
                .min(existing.unwrap_or(catch_all))
        } else {
            existing.unwrap_or(catch_all)
        };
        rules.insert(at.min(catch_all), rule);
    }

    /// Keeps an existing split's order, so that users who have the variant keep it as its share grows.
    fn serve(&self, before: Option<&Serve>, basis_points: u32) -> Serve {
        if basis_points == ALL {
            return Serve::Variant(self.variant.clone());
        }
        let weights = [(&self.variant, basis_points), (&self.other, ALL - basis_points)];
        let variants = weights.map(|(variant, weight_basis_points)| WeightedVariant {
            variant: variant.clone(),
            weight_basis_points,
        });
        let mut split = Split { variants: variants.into(), ..Split::default() };
        match before {
            Some(Serve::Split(before)) => {
                split.sticky = before.sticky;
                split
                    .variants
                    .sort_by_key(|entry| before.variants.iter().position(|old| old.variant == entry.variant));
            }
            Some(Serve::Ramp(ramp)) => split.variants.sort_by_key(|entry| entry.variant != ramp.variant),
            _ => {}
        }
        Serve::Split(split)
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
