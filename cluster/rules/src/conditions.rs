//! Compares conditions: whether one audience includes another, and whether an audience is empty.
//!
//! An audience covers another if each of its conditions is implied by one of the other's. For example,
//! `a = "x"` implies itself, `a in ["x","y"]`, `a exists` and `a != "z"`. Operators behave as in evaluation:
//! types never convert, and `!=`, `not in` and `not exists` hold for a missing attribute.

use std::collections::BTreeSet;

use featureops_proto::internal::flag::is_plain;
use featureops_proto::internal::value::{number_of, string_of};
use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator as Op;
use prost_types::Value;

/// Whether a value passes `<`, `<=`, `>` or `>=` where it or the bound is text. `None` if that is not known.
/// Such text is a version, a date or a long id, which the evaluator reads.
pub type TextOrder = fn(&Condition, &Value) -> Option<bool>;

/// The [`TextOrder`] of a caller without the evaluator.
pub(crate) const fn unknown_order(_: &Condition, _: &Value) -> Option<bool> {
    None
}

/// Whether every context that matches `narrow` is known to match `wide`.
#[must_use]
pub fn covers(wide: &[Condition], narrow: &[Condition]) -> bool {
    covers_with(wide, narrow, unknown_order)
}

/// As [`covers`], for a caller that can order text.
#[must_use]
pub fn covers_with(wide: &[Condition], narrow: &[Condition], order: TextOrder) -> bool {
    wide.iter()
        .all(|wanted| narrow.iter().any(|given| implies(given, wanted, order)))
}

/// The indices of contradictory conditions in one rule: a pair, or a set that excludes every possible value
/// of an attribute.
#[must_use]
pub fn contradiction(conditions: &[Condition], order: TextOrder) -> Option<Vec<usize>> {
    let pair = conditions.iter().enumerate().find_map(|(at, one)| {
        let others = conditions.iter().enumerate().skip(at + 1);
        others
            .into_iter()
            .find(|(_, other)| excludes(one, other, order))
            .map(|(nth, _)| vec![at, nth])
    });

    pair.or_else(|| {
        conditions.iter().enumerate().find_map(|(at, one)| {
            let others: Vec<(usize, &Condition)> = conditions
                .iter()
                .enumerate()
                .filter(|(nth, other)| {
                    *nth != at && other.attribute == one.attribute && is_plain(other)
                })
                .collect();

            let survives = |value: &Value| {
                others
                    .iter()
                    .all(|(_, condition)| holds(condition, value, order) != Some(false))
            };

            let none = !only(one)?.iter().any(survives);
            let mut places: Vec<usize> = others.iter().map(|(nth, _)| *nth).collect();
            places.push(at);
            places.sort_unstable();
            none.then_some(places)
        })
    })
}

/// Whether `wanted` holds wherever `given` does.
pub(crate) fn implies(given: &Condition, wanted: &Condition, order: TextOrder) -> bool {
    if !is_plain(given) || !is_plain(wanted) {
        return given == wanted;
    }
    if given.attribute != wanted.attribute {
        return false;
    }
    if given.operator == wanted.operator && same_values(&given.values, &wanted.values) {
        return true;
    }
    let from = given.operator();
    let to = wanted.operator();

    // The values that the attribute can only have.
    if let Some(values) = only(given) {
        let passes = |value: &Value| holds(wanted, value, order) == Some(true);
        return !values.is_empty()
            && match to {
                Op::Equals | Op::In => lists_all(&wanted.values, values),
                _ => values.iter().all(passes),
            };
    }
    match (from, to) {
        (_, Op::Exists) => !matches!(
            from,
            Op::NotEquals | Op::NotIn | Op::NotExists | Op::Unspecified
        ),
        (Op::NotExists, Op::NotEquals | Op::NotIn) => true,
        // Membership in a subset of the segments implies membership in the set; the negations imply the other
        // way.
        (Op::InSegment, Op::InSegment) => lists_all(&wanted.values, &given.values),
        (Op::NotInSegment, Op::NotInSegment)
        | (Op::NotIn | Op::NotEquals, Op::NotIn | Op::NotEquals) => {
            lists_all(&given.values, &wanted.values)
        }
        (Op::StartsWith, Op::StartsWith) => texts(given, wanted)
            .is_some_and(|(given_prefix, other)| given_prefix.starts_with(other)),
        (Op::EndsWith, Op::EndsWith) => {
            texts(given, wanted).is_some_and(|(given_suffix, other)| given_suffix.ends_with(other))
        }
        (Op::Greater | Op::GreaterOrEqual, Op::Greater | Op::GreaterOrEqual) => {
            numbers(given, wanted).is_some_and(|(given_bound, other)| {
                given_bound > other
                    || given_bound == other && (from == to || to == Op::GreaterOrEqual)
            })
        }
        (Op::Less | Op::LessOrEqual, Op::Less | Op::LessOrEqual) => numbers(given, wanted)
            .is_some_and(|(given_bound, other)| {
                given_bound < other || given_bound == other && (from == to || to == Op::LessOrEqual)
            }),
        _ => false,
    }
}

/// Whether the two can never both hold.
pub(crate) fn excludes(one: &Condition, other: &Condition, order: TextOrder) -> bool {
    if !is_plain(one) || !is_plain(other) {
        return false;
    }
    if one.attribute != other.attribute {
        return false;
    }
    for (given, wanted) in [(one, other), (other, one)] {
        if let Some(values) = only(given) {
            return values
                .iter()
                .all(|value| holds(wanted, value, order) == Some(false));
        }

        if (given.operator(), wanted.operator()) == (Op::InSegment, Op::NotInSegment) {
            return lists_all(&wanted.values, &given.values);
        }

        if given.operator() == Op::NotExists
            && !matches!(
                wanted.operator(),
                Op::NotEquals | Op::NotIn | Op::NotExists | Op::Unspecified
            )
        {
            return true;
        }

        // The only text that is ordered as a number is a long id.
        let needs_number =
            is_of_numbers(wanted.operator()) && number(wanted.values.first()).is_some();
        if needs_number
            && is_of_texts(given.operator())
            && !given.values.iter().any(may_be_part_of_number)
        {
            return true;
        }

        if matches!(given.operator(), Op::StartsWith | Op::EndsWith)
            && given.operator == wanted.operator
            && let Some((one, other)) = texts(given, wanted)
        {
            let (long, short) = if one.len() < other.len() {
                (other, one)
            } else {
                (one, other)
            };

            let agree = match given.operator() {
                Op::StartsWith => long.starts_with(short),
                _ => long.ends_with(short),
            };

            return !agree;
        }

        if matches!(given.operator(), Op::Greater | Op::GreaterOrEqual)
            && matches!(wanted.operator(), Op::Less | Op::LessOrEqual)
            && let Some((least, most)) = numbers(given, wanted)
        {
            let both =
                given.operator() == Op::GreaterOrEqual && wanted.operator() == Op::LessOrEqual;
            return least > most || least == most && !both;
        }
    }

    false
}

fn may_be_part_of_number(value: &Value) -> bool {
    string_of(value).is_some_and(|part| {
        part.bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'-')
    })
}

const fn is_of_texts(operator: Op) -> bool {
    matches!(operator, Op::StartsWith | Op::EndsWith)
}

const fn is_of_numbers(operator: Op) -> bool {
    matches!(
        operator,
        Op::Less | Op::LessOrEqual | Op::Greater | Op::GreaterOrEqual
    )
}

/// The values an attribute has if the condition holds, if they can be listed.
fn only(condition: &Condition) -> Option<&[Value]> {
    (is_plain(condition) && matches!(condition.operator(), Op::Equals | Op::In))
        .then_some(condition.values.as_slice())
}

/// Whether a plain condition holds for a scalar. `None` if that is not known.
fn holds(condition: &Condition, seen: &Value, order: TextOrder) -> Option<bool> {
    let operator = condition.operator();
    let values = &condition.values;
    let has_part = |part: &Value| match (string_of(seen), string_of(part)) {
        (Some(seen), Some(part)) => match operator {
            Op::StartsWith => seen.starts_with(part),
            Op::EndsWith => seen.ends_with(part),
            _ => seen.contains(part),
        },
        _ => false,
    };

    match operator {
        Op::Equals | Op::In => Some(values.contains(seen)),
        Op::NotEquals | Op::NotIn => Some(!values.contains(seen)),
        Op::Exists => Some(true),
        Op::NotExists
        | Op::Unspecified
        | Op::InSegment
        | Op::NotInSegment
        | Op::Matches
        | Op::InNetwork
        | Op::InBuckets => Some(false),
        Op::StartsWith | Op::EndsWith | Op::Contains => Some(values.iter().any(has_part)),
        Op::Less | Op::LessOrEqual | Op::Greater | Op::GreaterOrEqual => {
            match (number_of(seen), number(values.first())) {
                (Some(seen), Some(bound)) => Some(passes_bound(seen, operator, bound)),
                _ => order(condition, seen),
            }
        }
    }
}

/// Whether a number passes `<`, `<=`, `>` or `>=`.
#[must_use]
pub fn passes_bound(seen: f64, operator: Op, bound: f64) -> bool {
    match operator {
        Op::Less => seen < bound,
        Op::LessOrEqual => seen <= bound,
        Op::Greater => seen > bound,
        _ => seen >= bound,
    }
}

/// Whether two lists have the same values, in any order.
#[must_use]
pub fn same_values(one: &[Value], other: &[Value]) -> bool {
    one.len() == other.len() && lists_all(one, other) && lists_all(other, one)
}

/// Whether `all` has each value of `some`. Both can have a thousand values, which are mostly text.
fn lists_all(all: &[Value], some: &[Value]) -> bool {
    if let [only] = some {
        return all.contains(only);
    }
    let texts: BTreeSet<&str> = all.iter().filter_map(string_of).collect();
    some.iter().all(|value| match string_of(value) {
        Some(text) => texts.contains(text),
        None => all.contains(value),
    })
}

fn number(value: Option<&Value>) -> Option<f64> {
    number_of(value?)
}

fn texts<'c>(one: &'c Condition, other: &'c Condition) -> Option<(&'c str, &'c str)> {
    Some((only_text(one)?, only_text(other)?))
}

fn only_text(condition: &Condition) -> Option<&str> {
    let [value] = condition.values.as_slice() else {
        return None;
    };
    string_of(value)
}

fn numbers(one: &Condition, other: &Condition) -> Option<(f64, f64)> {
    Some((number(one.values.first())?, number(other.values.first())?))
}
