//! Divides a flag's users into parts that do not overlap, each of which one rule serves before a change and one after it.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Flag, Rule};

use super::audiences::{Shares, shares_by};
use super::shadow::{contradiction, covers};

/// Bounds the search for a user who is in a part. A part is listed unless it is known to be empty.
const MAX_STEPS: usize = 200;

#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Part {
    /// Empty: the users who are in no other part.
    pub conditions: Vec<Condition>,
    /// Whoever meets all conditions of one of these is in another part.
    pub exceptions: Vec<Vec<Condition>>,
    pub before: Shares,
    pub after: Shares,
}

/// The condition that holds exactly where this one does not, if an operator says that.
#[must_use]
pub fn opposite(condition: &Condition) -> Option<Condition> {
    use Operator::{Equals, Exists, In, InSegment, NotEquals, NotExists, NotIn, NotInSegment};
    let pairs = [
        (Equals, NotEquals),
        (In, NotIn),
        (Exists, NotExists),
        (InSegment, NotInSegment),
    ];
    let mut both_ways = pairs
        .into_iter()
        .flat_map(|(one, other)| [(one, other), (other, one)]);
    let (_, other) = both_ways
        .find(|(operator, _)| *operator == condition.operator() && condition.options.is_none())?;
    Some(Condition {
        operator: other.into(),
        ..condition.clone()
    })
}

/// The conditions of `more` that do not follow from `known`.
fn beyond(known: &[Condition], more: &[Condition]) -> Vec<Condition> {
    more.iter()
        .filter(|condition| !covers(std::slice::from_ref(condition), known))
        .cloned()
        .collect()
}

/// `None` if nobody can meet both.
fn both(one: &[Condition], other: &[Condition]) -> Option<Vec<Condition>> {
    let added = beyond(one, other);
    let all = [beyond(&added, one), added].concat();
    contradiction(&all).is_none().then_some(all)
}

/// Whether it is known that everyone who meets the conditions also meets those of one of the others.
fn is_covered(conditions: &[Condition], others: &[Vec<Condition>], steps: &mut usize) -> bool {
    if others.iter().any(|other| covers(other, conditions)) {
        return true;
    }
    if *steps >= MAX_STEPS {
        return false;
    }
    let Some((first, rest)) = others.split_first() else {
        return false;
    };
    *steps += 1;
    beyond(conditions, first)
        .iter()
        .all(|missed| match opposite(missed) {
            Some(negation) => both(conditions, &[negation])
                .is_none_or(|outside| is_covered(&outside, rest, steps)),
            None => is_covered(conditions, rest, steps),
        })
}

/// A flag's rules with their conditions, and last the users whom none matches.
fn choices(flag: &Flag) -> impl Iterator<Item = (&[Condition], Option<&Rule>)> {
    let skips_rules = flag.disabled || flag.archived || flag.trip.is_some();
    let rules = if skips_rules {
        &[][..]
    } else {
        flag.rules.as_slice()
    };
    rules
        .iter()
        .map(|rule| (rule.conditions.as_slice(), Some(rule)))
        .chain([(&[][..], None)])
}

/// The parts whose shares change come first.
#[must_use]
pub fn partition(before: &Flag, after: &Flag) -> Vec<Part> {
    // Each user is in the first of these whose conditions they meet.
    let mut parts = Vec::new();
    let mut earlier = Vec::<Vec<Condition>>::new();
    for (at, (old, old_rule)) in choices(before).enumerate() {
        let is_passed = |new: &[Condition]| {
            choices(before)
                .take(at)
                .any(|(earlier_conditions, _)| earlier_conditions == new)
        };

        for (new, new_rule) in choices(after).filter(|(new, _)| !is_passed(new)) {
            let Some(conditions) = both(old, new) else {
                continue;
            };
            let overlapping = earlier
                .iter()
                .filter(|other| both(&conditions, other).is_some());
            let exceptions: Vec<_> = overlapping
                .map(|other| beyond(&conditions, other))
                .collect();
            if !is_covered(&conditions, &exceptions, &mut 0) {
                earlier.push(conditions.clone());
                let before = shares_by(before, old_rule);
                let after = shares_by(after, new_rule);
                parts.push(shortened(Part {
                    conditions,
                    exceptions,
                    before,
                    after,
                }));
            }

            if covers(new, old) {
                break;
            }
        }
    }

    parts.sort_by_key(|part| part.before == part.after);
    parts
}

/// Says an exception as a condition where it can, and leaves out those that others contain.
fn shortened(mut part: Part) -> Part {
    let negated = |conditions: &[Condition]| {
        if let [only] = conditions {
            opposite(only)
        } else {
            None
        }
    };

    let mut waiting = std::mem::take(&mut part.exceptions);
    if part.conditions.is_empty() {
        waiting.clear();
    }
    waiting.sort_by_key(Vec::len);
    for exception in &waiting {
        let Some(inside) = both(&part.conditions, exception) else {
            continue;
        };
        let exception = beyond(&part.conditions, exception);
        match negated(&exception).and_then(|negation| both(&part.conditions, &[negation])) {
            Some(narrower) if part.conditions.len() < 4 => part.conditions = narrower,
            _ if part.exceptions.iter().any(|known| covers(known, &inside)) => {}
            _ => part.exceptions.push(exception),
        }
    }

    part.conditions = with_one_list(part.conditions);
    part
}

/// Says "one of a, b, and not a" as "b".
fn with_one_list(conditions: Vec<Condition>) -> Vec<Condition> {
    let includes = |condition: &Condition| match condition.operator() {
        Operator::In | Operator::Equals if condition.options.is_none() => Some(true),
        Operator::NotIn | Operator::NotEquals if condition.options.is_none() => Some(false),
        _ => None,
    };
    let mut kept = Vec::<Condition>::new();
    for condition in conditions {
        let list = kept
            .iter_mut()
            .find(|list| list.attribute == condition.attribute && includes(list) == Some(true));
        let stays = |value: &_| Some(condition.values.contains(value)) == includes(&condition);
        match list.filter(|list| list.values.iter().any(stays)) {
            Some(list) => list.values.retain(stays),
            None => kept.push(condition),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::{describe_clause, parse_rule};

    use super::*;

    fn lines(before: &[&str], after: &[&str]) -> Vec<String> {
        let flag = |rules: &[&str]| Flag {
            rules: rules
                .iter()
                .map(|text| parse_rule(text, "rule").unwrap())
                .collect(),
            default_variant: Some("off".to_owned()),
            ..Flag::default()
        };

        let on = |shares: &Shares| shares.get("on").copied().unwrap_or(0.0);
        let line = |part: &Part| {
            format!(
                "{}: {} to {}",
                describe_clause(&part.conditions),
                on(&part.before),
                on(&part.after)
            )
        };

        partition(&flag(before), &flag(after))
            .iter()
            .map(line)
            .collect()
    }

    #[test]
    fn an_audience_without_users_is_left_out() {
        let team = "tier = 1 -> on";
        let half = "always -> split on=50%,off=50%";
        assert_eq!(
            lines(&[team, half], &["tier != 1 -> off", team, half]),
            ["tier != 1: 0.5 to 0", "tier = 1: 1 to 1"]
        );
    }

    #[test]
    fn the_users_who_lose_the_flag_come_first() {
        let all = lines(&["tier = 1 -> on"], &["zone = 2 -> off", "tier = 1 -> on"]);
        assert_eq!(
            all[..2],
            [
                "tier = 1 and zone = 2: 1 to 0",
                "tier = 1 and zone != 2: 1 to 1"
            ]
        );
    }
}
