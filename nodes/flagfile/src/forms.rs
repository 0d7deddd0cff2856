//! An expression with two forms: one for native rules, and one in JsonLogic.
//!
//! A converter builds one tree of `if`, `and`, `or` and `!`, and says both forms at the leaves where they differ. Either may be
//! [`impossible`]. [`crate::rules`] turns the native view into rules.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::Result;
use crate::fields::{Fields, plain};
use crate::logic::{all, any, not, present};

const BOTH: &str = "$both";
const IMPOSSIBLE: &str = "$impossible";
/// The native leaves.
pub(crate) const CONDITION: &str = "$condition";
pub(crate) const SEGMENT: &str = "$segment";
pub(crate) const REQUIRES: &str = "$requires";
pub(crate) const SPLIT: &str = "$split";
pub(crate) const OFF: &str = "$off";

#[derive(Clone, Copy)]
pub(crate) enum Form {
    Native,
    Logic,
}

pub(crate) fn both(native: Value, logic: Value) -> Value {
    if native == logic {
        logic
    } else {
        json!({BOTH: [native, logic]})
    }
}

pub(crate) fn impossible(reason: impl Into<String>) -> Value {
    json!({IMPOSSIBLE: reason.into()})
}

pub(crate) fn or_impossible(expression: Result<Value>) -> Value {
    expression.unwrap_or_else(impossible)
}

/// The expression in one form, or why it has none.
pub(crate) fn view(expression: &Value, form: Form) -> Result<Value> {
    match expression {
        Value::Array(items) => items.iter().map(|item| view(item, form)).collect(),
        Value::Object(fields) => {
            match (
                fields.get(IMPOSSIBLE),
                fields.get(BOTH).and_then(|forms| forms.get(form as usize)),
            ) {
                (Some(reason), _) => Err(plain(reason)),
                (_, Some(chosen)) => view(chosen, form),
                _ => fields
                    .iter()
                    .map(|(key, inner)| Ok((key.clone(), view(inner, form)?)))
                    .collect(),
            }
        }
        _ => Ok(expression.clone()),
    }
}

/// A condition about the attribute that a `var` reads. Of an empty list, no value matches.
pub(crate) fn is(subject: &Value, operator: Operator, values: &[Value]) -> Value {
    if values.is_empty() && operator != Operator::Exists {
        return false.into();
    }
    json!({CONDITION: {"subject": subject, "operator": operator as i32, "values": values}})
}

/// Sets an option of every condition in an expression, if `wanted`. It is named as in `Condition.Options`.
pub(crate) fn with(option: &str, wanted: bool, mut expression: Value) -> Value {
    match &mut expression {
        Value::Object(fields) if wanted => match fields.get_mut(CONDITION) {
            Some(Value::Object(condition)) => {
                drop(condition.insert(option.to_owned(), true.into()))
            }
            _ => fields
                .values_mut()
                .for_each(|inner| *inner = with(option, true, inner.take())),
        },
        Value::Array(items) if wanted => items
            .iter_mut()
            .for_each(|inner| *inner = with(option, true, inner.take())),
        _ => {}
    }
    expression
}

/// Holds for an attribute that, written as text, is one of these.
pub(crate) fn spelled(subject: &Value, texts: &[Value]) -> Value {
    let forms = texts.iter().map(plain).flat_map(|text| {
        let is_exact = |value: &Value| {
            value.is_boolean()
                || value
                    .as_f64()
                    .is_some_and(featureops_evaluation::is_lossless)
        };
        let typed = serde_json::from_str(&text).ok().filter(|value| {
            is_exact(value) && plain(value) == text && subject.at("var") != "targetingKey"
        });
        [Some(text.into()), typed]
    });
    is(subject, Operator::In, &forms.flatten().collect::<Vec<_>>())
}

/// `relation` is a JsonLogic operator such as `<=`.
pub(crate) fn ordered(subject: &Value, relation: &str, bound: Value) -> Value {
    let is = |operator| is(subject, operator, std::slice::from_ref(&bound));
    match relation {
        "<" => is(Operator::Less),
        "<=" => is(Operator::LessOrEqual),
        ">" => is(Operator::Greater),
        ">=" => is(Operator::GreaterOrEqual),
        "==" | "=" if bound.is_number() => is(Operator::Equals),
        "==" | "=" => all([is(Operator::GreaterOrEqual), is(Operator::LessOrEqual)]),
        "!=" => any([is(Operator::Less), is(Operator::Greater)]),
        other => impossible(crate::logic::unsupported(other)),
    }
}

/// A comparison of versions. The target may lack its last numbers.
pub(crate) fn version(subject: &Value, relation: &str, target: &str) -> Value {
    let padding = if target.contains(['-', '+']) {
        0
    } else {
        2_usize.saturating_sub(target.matches('.').count())
    };
    ordered(
        subject,
        relation,
        format!("{target}{}", ".0".repeat(padding)).into(),
    )
}

/// Also holds for a missing attribute, if `wanted`.
pub(crate) fn or_missing(subject: &Value, wanted: bool, test: Value) -> Value {
    any([test, all([wanted.into(), not(present(subject))])])
}

/// How a product places users. `by` lists the attributes that may hold the id.
pub(crate) fn hashing(function: Function, seed: &str, by: &[&Value]) -> Value {
    json!({"function": function as i32, "seed": seed, "by": by})
}

/// Holds for positions from `from` up to, but not including, `to`.
pub(crate) fn buckets(hashing: &Value, from: f64, to: f64) -> Value {
    // A share of 0% keeps its hashing, for the day when it is raised.
    if to <= from && (from, to) != (0.0, 0.0) {
        return false.into();
    }
    json!({CONDITION: {"operator": Operator::InBuckets as i32, "values": [from, to], "hashing": hashing}})
}

/// The smallest end that includes a position, for products that compare with `<=`.
pub(crate) fn including(position: f64) -> f64 {
    ((position * 1e9).round() + 1.0) / 1e9
}

/// Each result has the positions from the previous end to its own.
pub(crate) fn split(hashing: &Value, ends: impl IntoIterator<Item = (Value, f64)>) -> Value {
    json!({SPLIT: {"hashing": hashing, "ends": ends.into_iter().collect::<Vec<_>>()}})
}

/// Results with their weights, as the ends of a [`split`].
pub(crate) fn accumulated(
    shares: &[(Value, f64)],
    total: f64,
) -> impl Iterator<Item = (Value, f64)> {
    shares.iter().scan(0.0, move |sum, (result, weight)| {
        *sum += weight;
        Some((result.clone(), *sum / total))
    })
}

/// Holds if another flag serves one of these variants.
pub(crate) fn requires(flag: &str, variants: &[Value]) -> Value {
    if variants.is_empty() {
        false.into()
    } else {
        json!({REQUIRES: {"flag": flag, "variants": variants}})
    }
}

/// A flag that is off: its rule for when it is on, and whether it serves its off variant or the fallback value.
pub(crate) fn off(rule: Value, serves_variant: bool) -> Value {
    json!({OFF: [rule, serves_variant]})
}
