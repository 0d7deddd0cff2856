//! Edits a flag's rules so that a share of an audience gets a variant.

use std::collections::BTreeSet;

use featureops_core::definition::covers;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule, Split, WeightedVariant};
use featureops_state::guards;
use featureops_text::format::value_text;

pub const ALL: u32 = 10_000;

/// The basis points of a rule's users who get the variant.
pub fn share(flag: &Flag, rule: &Rule, variant: &str, now: i64) -> u32 {
    match &rule.serve {
        Some(Serve::Variant(served)) if served == variant => ALL,
        _ => guards::shares::share(&guards::shares::weights(flag, rule, "", now * 1_000), variant),
    }
}

pub fn same_conditions(a: &[Condition], b: &[Condition]) -> bool {
    let canonical = |condition: &Condition| {
        let operator = match condition.operator() {
            Operator::Equals => Operator::In,
            Operator::NotEquals => Operator::NotIn,
            other => other,
        };
        (
            condition.attribute.clone(),
            operator,
            condition
                .values
                .iter()
                .map(|value| value_text(value).trim_matches('"').to_owned())
                .collect::<BTreeSet<_>>(),
        )
    };
    a.iter().map(canonical).collect::<BTreeSet<_>>() == b.iter().map(canonical).collect::<BTreeSet<_>>()
}

pub fn serves(rule: &Rule, variant: &str) -> bool {
    matches!(&rule.serve, Some(Serve::Variant(served)) if served == variant)
}

pub fn is_partial(rule: &Rule) -> bool {
    matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_)))
}

pub struct Target {
    pub variant: String,
    /// What the rest of the audience gets.
    pub other: String,
    /// One rule's conditions each.
    pub audiences: Vec<Vec<Condition>>,
    pub is_exclusive: bool,
    pub turns_off: bool,
    pub overrides_exclusions: bool,
    /// Makes the split sticky, and leaves further variants their shares.
    pub keeps_users: bool,
    /// What to split by. Empty: as before.
    pub attribute: String,
}

impl Target {
    pub fn owns(&self, rule: &Rule) -> bool {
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
                Rule { id: id.unwrap_or_default(), conditions: conditions.to_vec(), ..Rule::default() }
            }
        };
        // The rule that has served these users so far, unless it is their own.
        let wider = rules.iter().position(|own| self.keeps_users && covers(&own.conditions, conditions));
        let wider = wider.filter(|at| existing.is_none_or(|own| *at < own));
        let before = wider.and_then(|at| rules.get(at)).unwrap_or(&rule).serve.clone();
        rule.serve = Some(self.serve(before.as_ref(), basis_points));
        let catch_all = rules.iter().position(|rule| rule.conditions.is_empty()).unwrap_or(rules.len());
        let at = if self.turns_off
            || conditions.iter().any(|condition| {
                ["targetingKey", "email"].contains(&condition.attribute.as_str())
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
        rules.insert(at.min(wider.unwrap_or(catch_all)).min(catch_all), rule);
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
        let mut split = Split {
            variants: variants.into(),
            sticky: self.keeps_users,
            attribute: self.attribute.clone(),
            runs: Vec::new(),
            hashing: None,
        };
        match before {
            Some(Serve::Split(before)) => {
                split.sticky |= before.sticky;
                if split.attribute.is_empty() {
                    split.attribute.clone_from(&before.attribute);
                }
                let further = before
                    .variants
                    .iter()
                    .filter(|own| own.variant != self.variant && own.variant != self.other);
                let further: Vec<WeightedVariant> = further.filter(|_| self.keeps_users).cloned().collect();
                let taken: u32 = further.iter().map(|own| own.weight_basis_points).sum();
                if let Some(rest) = split.variants.last_mut().filter(|rest| rest.weight_basis_points >= taken)
                {
                    rest.weight_basis_points -= taken;
                    split.variants.extend(further);
                }
                split
                    .variants
                    .sort_by_key(|entry| before.variants.iter().position(|old| old.variant == entry.variant));
            }
            Some(Serve::Ramp(ramp)) => split.variants.sort_by_key(|entry| entry.variant != ramp.variant),
            _ => {}
        }
        Serve::Split(split)
    }
}
