//! What each audience of a flag gets, worked out from its rules alone. A ramp counts as it ends.
//! [`super::Serving`] says what users get at a given time.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{fixed_variant, serves_safe};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, FlagStatus, Rule};

use super::shadow;

/// More audiences are not compared in pairs.
const MAX_PAIRED: usize = 16;

/// Shares of 1 by variant. The empty name is the default in the caller's code. Empty if the shares are
/// unknown.
pub type Shares = BTreeMap<String, f64>;

/// Users who meet these conditions, and those of no other rule unless that follows from them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Audience {
    /// Empty: everyone else.
    pub conditions: Vec<Condition>,
    pub before: Shares,
    pub after: Shares,
}

/// One audience for each set of conditions in either definition, and everyone else last. Overrides and prerequisites are left aside.
#[must_use]
pub fn audiences(before: &Flag, after: &Flag) -> Vec<Audience> {
    let audience = |conditions: Vec<Condition>| Audience {
        before: shares(before, &conditions),
        after: shares(after, &conditions),
        conditions,
    };

    let mut all: Vec<Audience> = Vec::new();
    for rule in after
        .rules
        .iter()
        .chain(&before.rules)
        .filter(|rule| !rule.conditions.is_empty())
    {
        if all.iter().all(|known| known.conditions != rule.conditions) {
            all.push(audience(rule.conditions.clone()));
        }
    }

    // The order of two rules shows only in the users who match both.
    let unchanged: Vec<&Audience> = all
        .iter()
        .filter(|audience| audience.before == audience.after)
        .take(MAX_PAIRED)
        .collect();

    let pairs = unchanged.iter().enumerate().flat_map(|(at, one)| {
        unchanged
            .iter()
            .skip(at + 1)
            .map(|other| [&one.conditions[..], &other.conditions].concat())
    });

    let possible = pairs.filter(|both| shadow::contradiction(both).is_none());
    let overlaps: Vec<Audience> = possible
        .map(audience)
        .filter(|overlap| overlap.before != overlap.after)
        .collect();

    all.extend(overlaps);
    all.push(audience(Vec::new()));
    all
}

/// Like [`audiences`], for a reader who takes each audience literally: a list of values that changes is cut where another audience's list overlaps it.
#[doc(hidden)]
#[must_use]
pub fn literal_audiences(before: &Flag, after: &Flag) -> Vec<Audience> {
    let all = audiences(before, after);
    let mut literal = Vec::<Audience>::new();
    for audience in &all {
        let mut parts = vec![audience.conditions.clone()];
        if audience.before != audience.after {
            for other in all.iter().take(MAX_PAIRED) {
                parts = parts
                    .into_iter()
                    .flat_map(|part| cut(part, &other.conditions))
                    .collect();
            }
        }

        for conditions in parts {
            let is_same = |known: &Audience| {
                shadow::covers(&known.conditions, &conditions)
                    && shadow::covers(&conditions, &known.conditions)
            };

            if conditions.is_empty() || !literal.iter().any(is_same) {
                literal.push(Audience {
                    before: shares(before, &conditions),
                    after: shares(after, &conditions),
                    conditions,
                });
            }
        }
    }

    literal
}

/// The users outside and inside `other`, if the two differ only in one list of values that they partly share.
fn cut(conditions: Vec<Condition>, other: &[Condition]) -> Vec<Vec<Condition>> {
    let is_list =
        |condition: &Condition| matches!(condition.operator(), Operator::In | Operator::Equals);
    let mut differing = conditions
        .iter()
        .zip(other)
        .enumerate()
        .filter(|(_, (one, two))| one != two);

    let (Some((at, (list, others))), None, true) = (
        differing.next(),
        differing.next(),
        conditions.len() == other.len(),
    ) else {
        return vec![conditions];
    };

    let is_comparable = is_list(list)
        && is_list(others)
        && (&list.attribute, &list.options) == (&others.attribute, &others.options);
    let (inside, outside): (Vec<_>, Vec<_>) = list
        .values
        .iter()
        .cloned()
        .partition(|value| others.values.contains(value));

    if !is_comparable || inside.is_empty() || outside.is_empty() {
        return vec![conditions];
    }
    let with = |values| {
        let mut part = conditions.clone();
        part.splice(
            at..=at,
            [Condition {
                values,
                ..list.clone()
            }],
        );

        part
    };

    vec![with(outside), with(inside)]
}

/// What users get who meet no rule's conditions.
#[must_use]
pub fn shares_of_everyone_else(flag: &Flag) -> Shares {
    shares(flag, &[])
}

/// Who gets the flag at this time.
#[doc(hidden)]
#[must_use]
pub fn status(flag: &Flag, now_ms: i64) -> FlagStatus {
    super::Serving::of(flag, now_ms).status()
}

/// What the [`Audience`] with these conditions gets.
#[must_use]
pub fn shares(flag: &Flag, conditions: &[Condition]) -> Shares {
    shares_by(
        flag,
        flag.rules
            .iter()
            .find(|rule| shadow::covers(&rule.conditions, conditions)),
    )
}

/// What the users get for whom this rule is the first that matches.
pub(super) fn shares_by(flag: &Flag, rule: Option<&Rule>) -> Shares {
    let whole = |variant: &str| vec![(variant.to_owned(), crate::BUCKETS)];
    let parts = match (rule.and_then(|rule| rule.serve.as_ref()), &flag.allocation) {
        _ if flag.archived => whole(""),
        _ if serves_safe(flag) => whole(fixed_variant(flag).map_or("", String::as_str)),
        _ if flag.disabled => whole(""),
        _ if !flag.targeting.is_empty() => Vec::new(),
        (Some(Serve::Variant(variant)), _) => whole(variant),
        (Some(Serve::Split(split)), _) => split
            .variants
            .iter()
            .map(|part| (part.variant.clone(), part.weight_basis_points))
            .collect(),
        (Some(Serve::Ramp(ramp)), _) => {
            let last = ramp
                .end_basis_points
                .unwrap_or(crate::BUCKETS)
                .min(crate::BUCKETS);

            let otherwise = if ramp.otherwise.is_empty() {
                flag.default_variant()
            } else {
                &ramp.otherwise
            };

            vec![
                (ramp.variant.clone(), last),
                (otherwise.to_owned(), crate::BUCKETS - last),
            ]
        }
        (None, Some(allocation)) => allocation
            .variants
            .iter()
            .cloned()
            .zip(allocation.weights_basis_points.iter().copied())
            .collect(),
        (None, None) => whole(flag.default_variant()),
    };

    let mut shares = Shares::new();
    for (variant, weight) in parts.into_iter().filter(|(_, weight)| *weight > 0) {
        *shares.entry(variant).or_default() += f64::from(weight) / f64::from(crate::BUCKETS);
    }
    shares
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::{describe_clause, parse_rule};

    use super::*;

    fn changes(before: &[&str], after: &[&str]) -> Vec<String> {
        let flag = |rules: &[&str]| Flag {
            rules: rules
                .iter()
                .map(|text| parse_rule(text, "rule").unwrap())
                .collect(),
            default_variant: Some("off".to_owned()),
            ..Flag::default()
        };

        let on = |shares: &Shares| shares.get("on").copied().unwrap_or(0.0);
        let line = |audience: &Audience| {
            format!(
                "{}: {} to {}",
                describe_clause(&audience.conditions),
                on(&audience.before),
                on(&audience.after)
            )
        };

        audiences(&flag(before), &flag(after))
            .iter()
            .map(line)
            .collect()
    }

    #[test]
    fn a_rollout_after_a_rule_reaches_everyone_else_and_one_before_it_hides_the_rule() {
        let pro = r#"plan = "pro" -> on"#;
        let fifth = "always -> split on=20%,off=80%";
        assert_eq!(
            changes(&[pro], &[pro, fifth]),
            [r#"plan = "pro": 1 to 1"#, ": 0 to 0.2"]
        );
        assert_eq!(
            changes(&[pro], &[fifth, pro]),
            [r#"plan = "pro": 1 to 0.2"#, ": 0 to 0.2"]
        );
    }

    #[test]
    fn a_new_order_shows_in_users_who_match_two_rules() {
        let pro = r#"plan = "pro" -> on"#;
        let german = r#"country = "DE" -> off"#;
        assert_eq!(
            changes(&[german, pro], &[pro, german])[2],
            r#"plan = "pro" and country = "DE": 0 to 1"#
        );
    }
}
