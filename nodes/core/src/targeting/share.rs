//! Edits a flag's rules so that a share of an audience gets a variant.

use std::collections::BTreeSet;

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_evaluation::lint::{self, contradiction, covers};
use featureops_proto::internal::targeting::{
    KEPT_RULE_PREFIX, new_rule_id, outsiders_variant, serve_rest,
};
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
        _ => guards::shares::share(
            &guards::shares::weights(flag, rule, "", now * 1_000),
            variant,
        ),
    }
}

pub fn same_conditions(a: &[Condition], b: &[Condition]) -> bool {
    let canonical = |condition: &Condition| {
        let operator = match condition.operator() {
            Operator::Equals => Operator::In,
            Operator::NotEquals => Operator::NotIn,
            other => other,
        };

        let values = condition
            .values
            .iter()
            .map(|value| value_text(value).trim_matches('"').to_owned());

        let options = condition
            .options
            .as_deref()
            .map(prost::Message::encode_to_vec);

        (
            condition.attribute.clone(),
            operator,
            values.collect::<BTreeSet<_>>(),
            options,
        )
    };

    a.iter().map(canonical).collect::<BTreeSet<_>>()
        == b.iter().map(canonical).collect::<BTreeSet<_>>()
}

pub fn serves(rule: &Rule, variant: &str) -> bool {
    matches!(&rule.serve, Some(Serve::Variant(served)) if served == variant)
}

pub fn is_partial(rule: &Rule) -> bool {
    matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_)))
}

/// Whether the split has another product's hash of this attribute.
pub(super) fn hashes(split: &Split, attribute: &str) -> bool {
    split.hashing.as_ref().is_some_and(|hashing| {
        let first = hashing.attributes.first();
        first.map_or(TARGETING_KEY_ATTRIBUTE, String::as_str) == attribute
    })
}

/// Whether the conditions list single users.
pub(super) fn names_users(conditions: &[Condition]) -> bool {
    conditions.iter().any(|condition| {
        ["targetingKey", "email"].contains(&condition.attribute.as_str())
            && matches!(condition.operator(), Operator::Equals | Operator::In)
    })
}

/// The audience, divided wherever different rules serve the values that it lists.
pub fn parts(rules: &[Rule], conditions: &[Condition]) -> Vec<Vec<Condition>> {
    let is_list =
        |condition: &Condition| condition.operator() == Operator::In && condition.options.is_none();
    for (at, listed) in conditions
        .iter()
        .enumerate()
        .filter(|(_, condition)| is_list(condition))
    {
        let with = |values: Vec<_>| {
            let mut part = conditions.to_vec();
            part.get_mut(at)
                .into_iter()
                .for_each(|condition| condition.values.clone_from(&values));
            part
        };

        let mut groups = std::collections::BTreeMap::<_, Vec<_>>::new();
        for value in &listed.values {
            let one = with(vec![value.clone()]);
            let first = rules.iter().position(|rule| covers(&rule.conditions, &one));
            groups.entry(first).or_default().push(value.clone());
        }

        if groups.len() > 1 {
            return groups
                .into_values()
                .flat_map(|values| parts(rules, &with(values)))
                .collect();
        }
    }

    vec![conditions.to_vec()]
}

/// Lowers the weights in proportion, if they add up to more than `room`.
fn shrink_to(entries: &mut [WeightedVariant], mut room: u32) {
    let mut total: u32 = entries.iter().map(|entry| entry.weight_basis_points).sum();
    for entry in entries {
        if total <= room {
            return;
        }
        let weight = entry.weight_basis_points;
        entry.weight_basis_points = weight * room / total;
        room -= entry.weight_basis_points;
        total -= weight;
    }
}

#[derive(Default)]
pub struct Target {
    pub variant: String,
    /// What the rest of the audience gets.
    pub other: String,
    pub conditions: Vec<Condition>,
    pub basis_points: u32,
    /// If it is not empty, it takes the place of the share.
    pub split: Vec<WeightedVariant>,
    pub turns_off: bool,
    /// The flag is off, so its rules do not tell what the audience has.
    pub was_off: bool,
    pub overrides_exclusions: bool,
    /// The audience gets exactly one rule, which a rollout then grows.
    pub is_one_rule: bool,
    /// What to split by. Empty: as before.
    pub attribute: String,
    /// A new rule with the id of one that the edit removes would inherit its buckets.
    pub highest_rule_number: u32,
}

impl Target {
    pub fn apply(&self, mut flag: Flag) -> Flag {
        flag.targeting.clear();
        if self.basis_points == ALL && self.conditions.is_empty() && self.split.is_empty() {
            self.serve_everyone(&mut flag);
        } else if self.turns_off || self.is_one_rule {
            self.put_rule(&mut flag, &self.conditions);
        } else {
            parts(&flag.rules, &self.conditions)
                .iter()
                .for_each(|part| self.put_rule(&mut flag, part));
        }
        flag
    }

    /// Whether the rule can give some users of the audience another variant than the rest of it gets.
    pub(super) fn reaches_audience(&self, rule: &Rule) -> bool {
        let both = [self.conditions.as_slice(), rule.conditions.as_slice()].concat();
        !serves(rule, &self.other) && contradiction(&both).is_none()
    }

    fn serve_everyone(&self, flag: &mut Flag) {
        let excludes = |rule: &Rule| {
            !self.overrides_exclusions
                && !rule.conditions.is_empty()
                && !is_partial(rule)
                && !serves(rule, &self.variant)
        };

        let untripped = Flag {
            trip: None,
            ..flag.clone()
        };
        let raises_share = lint::shares(&untripped, &[]).get(&self.variant) > Some(&0.0);

        // Rules behind one for everyone serve nobody, and must not come to life.
        flag.rules.truncate(
            flag.rules
                .iter()
                .position(|rule| rule.conditions.is_empty())
                .unwrap_or(usize::MAX),
        );

        // Raising a share leaves the rules that give audiences the variant, so that they keep it when the share is lowered again.
        let last_exclusion = flag.rules.iter().rposition(excludes);
        let mut behind = flag.rules.split_off(last_exclusion.map_or(0, |at| at + 1));
        behind.retain(|rule| raises_share && serves(rule, &self.variant));
        flag.rules.append(&mut behind);
        for rule in flag.rules.iter_mut().filter(|rule| !excludes(rule)) {
            rule.serve = Some(Serve::Variant(self.variant.clone()));
        }
        serve_rest(flag, &self.variant, self.highest_rule_number);
    }

    fn put_rule(&self, flag: &mut Flag, conditions: &[Condition]) {
        let is_exclusion = |rule: &Rule| !rule.conditions.is_empty() && serves(rule, &self.other);
        let id = new_rule_id(&flag.rules, self.highest_rule_number);

        // What an end has left of this audience's earlier share gives way to the new one.
        let is_left_over = |rule: &Rule| {
            !conditions.is_empty()
                && rule.id.starts_with(KEPT_RULE_PREFIX)
                && covers(conditions, &rule.conditions)
        };

        let vacated = flag.rules.iter().position(is_left_over);
        flag.rules.retain(|rule| !is_left_over(rule));
        let mut existing = flag
            .rules
            .iter()
            .position(|rule| same_conditions(conditions, &rule.conditions));

        let held_place = existing;
        let held = existing.map(|at| flag.rules.remove(at));

        // A lifted exclusion gives up its place, which may be ahead of other exclusions.
        let lifts = !self.turns_off
            && self.other != self.variant
            && held.as_ref().is_some_and(is_exclusion);
        existing = existing.filter(|_| !lifts);
        let mut rule = held.filter(|_| !lifts).unwrap_or_else(|| Rule {
            id,
            conditions: conditions.to_vec(),
            ..Rule::default()
        });

        // The rule that has served these users so far, unless it is their own.
        let wider = flag
            .rules
            .iter()
            .position(|listed_rule| covers(&listed_rule.conditions, conditions));

        let wider =
            wider.filter(|at| existing.is_none_or(|existing_position| *at < existing_position));
        let donor = wider.and_then(|at| flag.rules.get(at));
        rule.serve = Some(self.serve(donor.unwrap_or(&rule).serve.as_ref()));
        let off = featureops_proto::internal::flag::off_variant(flag).cloned();
        let rules = &flag.rules;
        let catch_all = rules
            .iter()
            .position(|rule| rule.conditions.is_empty())
            .unwrap_or(rules.len());

        let is_left_by_ship = |other: &Rule| outsiders_variant(flag, other).is_some();
        let keeps_users_out = |other: &Rule| {
            let serves_off = off
                .as_ref()
                .is_some_and(|off| *off != self.variant && serves(other, off));
            is_exclusion(other) || !other.conditions.is_empty() && serves_off
        };
        let behind_exclusions = rules
            .iter()
            .rposition(|other| keeps_users_out(other) && !is_left_by_ship(other))
            .map_or(0, |at| at + 1);

        // What a ship has left stands in for the default, so it ends the rules as one for everyone does.
        let mut later = rules.iter().enumerate().skip(behind_exclusions);
        let last_place = later
            .find(|(_, other)| is_left_by_ship(other))
            .map_or(catch_all, |(at, _)| at.min(catch_all));
        let at = if self.turns_off || names_users(conditions) {
            0
        } else if lifts && is_partial(&rule) {
            // Rules that the exclusion kept from these users must not give them more than their share.
            let first_to_reach = rules.iter().position(|other| self.reaches_audience(other));
            let first_to_reach = first_to_reach.unwrap_or(catch_all);
            first_to_reach
                .max(behind_exclusions)
                .max(held_place.unwrap_or(0))
        } else if !is_partial(&rule) && !conditions.is_empty() {
            // Ahead of percentage rules, but behind explicit exclusions.
            behind_exclusions.min(existing.unwrap_or(catch_all))
        } else {
            existing
                .or(vacated.map(|at| at.max(behind_exclusions)))
                .unwrap_or(catch_all)
        };

        let place = at.min(wider.unwrap_or(catch_all)).min(last_place);
        flag.rules.insert(place, rule);
    }

    /// Keeps an existing split's order, so that users who have the variant keep it as its share grows.
    pub(super) fn serve(&self, before: Option<&Serve>) -> Serve {
        if self.basis_points == ALL && self.split.is_empty() {
            return Serve::Variant(self.variant.clone());
        }

        // The rest of an audience that has had one other variant keeps it.
        let mut others = match before {
            Some(Serve::Variant(variant)) => vec![variant],
            Some(Serve::Split(split)) => {
                split.variants.iter().map(|entry| &entry.variant).collect()
            }
            Some(Serve::Ramp(ramp))
                if !ramp.otherwise.is_empty()
                    && [&ramp.variant, &ramp.otherwise].contains(&&self.variant) =>
            {
                vec![&ramp.variant, &ramp.otherwise]
            }
            _ => Vec::new(),
        };

        others.retain(|variant| **variant != self.variant);
        let other = match others[..] {
            [only] if !self.was_off => only,
            _ => &self.other,
        };

        let weights = [
            (&self.variant, self.basis_points),
            (other, ALL - self.basis_points),
        ];

        let variants = weights.map(|(variant, weight_basis_points)| WeightedVariant {
            variant: variant.clone(),
            weight_basis_points,
        });

        let mut split = Split {
            variants: if self.split.is_empty() {
                variants.into()
            } else {
                self.split.clone()
            },
            sticky: true,
            attribute: self.attribute.clone(),
            ..Split::default()
        };

        match before {
            Some(Serve::Split(before)) => {
                // Naming the attribute that another product hashes keeps that product's buckets.
                if split.attribute.is_empty() || hashes(before, &split.attribute) {
                    split.attribute.clone_from(&before.attribute);
                    split.hashing.clone_from(&before.hashing);
                }

                // A rollout of a flag that is off compares its variant with what everyone gets now.
                let keeps_further = self.split.is_empty() && !(self.was_off && self.is_one_rule);
                let is_further = |weighted_variant: &&WeightedVariant| {
                    keeps_further
                        && weighted_variant.variant != self.variant
                        && weighted_variant.variant != *other
                };

                let mut further: Vec<WeightedVariant> =
                    before.variants.iter().filter(is_further).cloned().collect();
                if !self.was_off {
                    shrink_to(&mut further, ALL - self.basis_points);
                }
                let taken: u32 = further
                    .iter()
                    .map(|weighted_variant| weighted_variant.weight_basis_points)
                    .sum();

                if let Some(rest) = split
                    .variants
                    .last_mut()
                    .filter(|rest| rest.weight_basis_points >= taken)
                {
                    rest.weight_basis_points -= taken;
                    split.variants.extend(further);
                }

                split.variants.sort_by_key(|entry| {
                    before
                        .variants
                        .iter()
                        .position(|old| old.variant == entry.variant)
                });

                // Another product's two ranges grow at their boundary.
                let is_known = |weighted_variant: &WeightedVariant| {
                    before
                        .variants
                        .iter()
                        .any(|old| old.variant == weighted_variant.variant)
                };

                split.sticky = before.sticky
                    || split.hashing.is_none()
                    || before.variants.len() != 2
                    || !split.variants.iter().all(is_known);
            }
            Some(Serve::Ramp(ramp)) => split
                .variants
                .sort_by_key(|entry| entry.variant != ramp.variant),
            _ => {}
        }

        Serve::Split(split)
    }
}
