//! Takes back the exclusion of an audience, so that the flag's other rules serve it again.

use featureops_evaluation::lint;
use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule};

use super::share::{ALL, same_conditions, share};

/// Whether a rule gives all of an audience the variant that means off.
#[must_use]
pub fn excludes(flag: &Flag, rule: &Rule) -> bool {
    // A ramp from 0% excludes nobody for long.
    let is_ramp = matches!(rule.serve, Some(Serve::Ramp(_)));
    !rule.conditions.is_empty()
        && !is_ramp
        && off_variant(flag).is_some_and(|off| share(flag, rule, off, 0) == ALL)
}

/// The rule's conditions without the audience, if the two differ in the values of one list at most. Empty: nobody is left.
pub(super) fn without(rule: &[Condition], audience: &[Condition]) -> Option<Vec<Condition>> {
    if same_conditions(rule, audience) {
        return Some(Vec::new());
    }
    let only_in = |conditions: &[Condition], other: &[Condition]| {
        let is_shared = |one: &&Condition| {
            other
                .chunks(1)
                .any(|two| same_conditions(std::slice::from_ref(one), two))
        };

        <[Condition; 1]>::try_from(
            conditions
                .iter()
                .filter(|one| !is_shared(one))
                .cloned()
                .collect::<Vec<_>>(),
        )
        .ok()
    };

    let [listed] = only_in(rule, audience)?;
    let [named] = only_in(audience, rule)?;
    let kind = |condition: &Condition| match condition.operator() {
        Operator::Equals | Operator::In => Some((
            Operator::In,
            condition.attribute.clone(),
            condition.options.clone(),
        )),
        Operator::InSegment => Some((Operator::InSegment, String::new(), None)),
        _ => None,
    };

    let values: Vec<_> = listed
        .values
        .iter()
        .filter(|value| !named.values.contains(value))
        .cloned()
        .collect();

    if kind(&listed)? != kind(&named)? || values.len() == listed.values.len() {
        return None;
    }
    let narrowed = |condition: &Condition| match *condition == listed {
        true => Condition {
            values: values.clone(),
            ..listed.clone()
        },
        false => condition.clone(),
    };

    Some(
        rule.iter()
            .filter(|_| !values.is_empty())
            .map(narrowed)
            .collect(),
    )
}

/// `None` if no rule excludes these users by name.
pub fn lift(flag: &Flag, audience: &[Condition]) -> Option<Flag> {
    let mut rules = Vec::new();
    for rule in &flag.rules {
        match without(&rule.conditions, audience).filter(|_| excludes(flag, rule)) {
            None => rules.push(rule.clone()),
            Some(conditions) if conditions.is_empty() => {}
            Some(conditions) => rules.push(Rule {
                conditions,
                ..rule.clone()
            }),
        }
    }
    (rules != flag.rules).then(|| Flag {
        rules,
        ..flag.clone()
    })
}

/// An exclusion takes the place of its audience's own rule. This brings that rule back from `past`, the definitions from the newest.
pub fn restore_rule(lifted: &mut Flag, past: &[Flag], audience: &[Condition]) {
    let rule_position = |flag: &Flag| {
        flag.rules
            .iter()
            .position(|rule| same_conditions(&rule.conditions, audience))
    };

    let rules = past
        .iter()
        .map_while(|flag| Some((flag, flag.rules.split_at_checked(rule_position(flag)?)?)));
    let mut rules = rules.filter_map(|(flag, (ahead, rest))| Some((flag, ahead, rest.first()?)));
    let Some((then, ahead, rule)) = rules.find(|(flag, _, rule)| !excludes(flag, rule)) else {
        return;
    };
    if rule_position(lifted).is_some()
        || then
            .variants
            .keys()
            .any(|name| !lifted.variants.contains_key(name))
    {
        return;
    }

    let has =
        |rules: &[Rule], other: &Rule| rules.iter().any(|listed_rule| listed_rule.id == other.id);

    // An exclusion moves to the top, so only a definition in which neither rule is one shows their order.
    let was_ahead = |other: &Rule| {
        past.iter().find_map(|flag| {
            let place = |id: &str| {
                flag.rules
                    .iter()
                    .position(|past_rule| past_rule.id == id && !excludes(flag, past_rule))
            };

            Some(place(&other.id)? < place(&rule.id)?)
        })
    };

    let comes_first = |other: &Rule| match excludes(lifted, other) {
        // A newer exclusion narrows it, but one of all its users would hide it.
        true => {
            let is_newer = !then
                .rules
                .iter()
                .any(|past_rule| past_rule.id == other.id && excludes(then, past_rule));

            has(ahead, other) || is_newer && !lint::covers(&other.conditions, audience)
        }
        false => was_ahead(other).unwrap_or_else(|| has(ahead, other)),
    };

    let at = lifted
        .rules
        .iter()
        .rposition(comes_first)
        .map_or(0, |at| at + 1);

    if !has(&lifted.rules, rule) {
        lifted.rules.insert(at, rule.clone());
    }
}
