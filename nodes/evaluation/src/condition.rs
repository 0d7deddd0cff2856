//! One condition: an attribute, an operator, and values resolved at compile time.
//!
//! These rules apply to every operator:
//!
//! * Types never convert. `"18"` is not 18, and `"true"` is not true. Only a targeting key equals its own
//!   digits.
//! * A missing or null attribute, or one of another type, satisfies no comparison.
//! * `NOT_EQUALS`, `NOT_IN` and `NOT_EXISTS` are the exact negations of `EQUALS`, `IN` and `EXISTS`, so they
//!   hold for a missing attribute. "Everyone whose country is not DE" includes users without a country; add
//!   `EXISTS` to exclude them.
//! * Order (`LESS` …) applies to numbers, and to the versions and dates of [`crate::bound`]. A whole number beyond
//!   2^53 arrives as text, and is still ordered as a number.
//! * `CONTAINS` finds a substring in a string, or a scalar in a list.
//! * A NaN in a context equals nothing and has no order.

use featureops_proto::v1::condition::Operator;
use featureops_values::number::long_id;
use prost_types::Value;
use prost_types::value::Kind;

use crate::bound::Bound;
use crate::context::Seen;
use crate::explain::ScalarType;
use crate::murmur::Murmur3;

#[derive(Debug)]
pub(crate) struct Condition {
    /// The attribute's position in the flag's list of attributes, which several conditions can share.
    pub(crate) attribute: u32,
    pub(crate) test: Test,
}

#[derive(Debug)]
pub(crate) enum Test {
    Equals(Scalar),
    NotEquals(Scalar),
    Less(f64),
    LessOrEqual(f64),
    Greater(f64),
    GreaterOrEqual(f64),
    In(Set),
    NotIn(Set),
    StartsWith(Box<str>),
    EndsWith(Box<str>),
    Contains(Scalar),
    Ordered(Operator, Bound),
    /// Several tests with the same operator. The condition holds if any of them does.
    Any(Box<[Test]>),
    Exists,
    NotExists,
    /// Tests whether the user is in any of these segments. If the condition is negated, the user must be in none of
    /// them. [`crate::segment`] evaluates it.
    InSegment(Box<[Box<str>]>),
    NotInSegment(Box<[Box<str>]>),
    /// A test that needs the whole context and not one attribute, so [`crate::evaluate`] runs it directly.
    Extended(Box<crate::extended::Extended>),
}

#[derive(Debug)]
pub(crate) enum Scalar {
    Boolean(bool),
    Number(f64),
    Text(Box<str>),
}

impl Scalar {
    /// Converts a string, number or boolean. Null, lists and objects give `None`.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match &value.kind {
            Some(Kind::BoolValue(value)) => Some(Self::Boolean(*value)),
            Some(Kind::NumberValue(value)) => Some(Self::Number(*value)),
            Some(Kind::StringValue(value)) => Some(Self::Text(value.as_str().into())),
            _ => None,
        }
    }

    fn equals(&self, seen: &Seen<'_>) -> bool {
        match (self, seen) {
            (Self::Boolean(expected_boolean), Seen::Boolean(other)) => expected_boolean == other,
            (Self::Number(expected_number), Seen::Number(other)) => expected_number == other,
            (Self::Text(expected_text), Seen::Text(other)) => expected_text.as_ref() == *other,
            _ => false,
        }
    }

    fn is(&self, value: &Value) -> bool {
        match (self, &value.kind) {
            (Self::Boolean(expected_boolean), Some(Kind::BoolValue(other))) => {
                expected_boolean == other
            }
            (Self::Number(expected_number), Some(Kind::NumberValue(other))) => {
                expected_number == other
            }
            (Self::Text(expected_text), Some(Kind::StringValue(other))) => {
                expected_text.as_ref() == other
            }
            _ => false,
        }
    }
}

/// The values that an `IN` condition lists, grouped by type. A string is looked up by its hash, which is faster than
/// comparing strings in a long list.
#[derive(Debug, Default)]
pub(crate) struct Set {
    /// The hashes of the strings, sorted for binary search.
    hashes: Box<[u32]>,
    /// The strings, in the order of `hashes`.
    texts: Box<[Box<str>]>,
    /// The numbers, sorted for binary search.
    numbers: Box<[f64]>,
    has_true: bool,
    has_false: bool,
}

impl Set {
    pub(crate) fn new(scalars: impl IntoIterator<Item = Scalar>) -> Self {
        let mut texts = Vec::new();
        let mut numbers = Vec::new();
        let mut set = Self::default();
        for scalar in scalars {
            match scalar {
                Scalar::Boolean(true) => set.has_true = true,
                Scalar::Boolean(false) => set.has_false = true,
                Scalar::Number(number) => numbers.push(one_zero(number)),
                Scalar::Text(text) => texts.push((hash_of(&text), text)),
            }
        }
        texts.sort_unstable();
        texts.dedup();
        numbers.sort_unstable_by(f64::total_cmp);
        set.hashes = texts.iter().map(|(hash, _)| *hash).collect();
        set.texts = texts.into_iter().map(|(_, text)| text).collect();
        set.numbers = numbers.into();
        set
    }

    pub(crate) fn holds(&self, seen: &Seen<'_>) -> bool {
        match seen {
            Seen::Boolean(true) => self.has_true,
            Seen::Boolean(false) => self.has_false,
            // A NaN is never found, because compilation rejects it.
            Seen::Number(number) => {
                let number = one_zero(*number);
                self.numbers
                    .binary_search_by(|listed_number| listed_number.total_cmp(&number))
                    .is_ok()
            }
            Seen::Text(text) => self.holds_text(text),
            Seen::Missing | Seen::List(_) | Seen::Object => false,
        }
    }

    fn holds_text(&self, text: &str) -> bool {
        let hash = hash_of(text);
        let first = self
            .hashes
            .partition_point(|listed_hash| *listed_hash < hash);
        let alike = self
            .hashes
            .iter()
            .zip(&self.texts)
            .skip(first)
            .take_while(|(listed_hash, _)| **listed_hash == hash);
        alike
            .into_iter()
            .any(|(_, listed_text)| listed_text.as_ref() == text)
    }
}

fn hash_of(text: &str) -> u32 {
    Murmur3::new().with(text.as_bytes()).finish()
}

/// Turns −0 into 0. They are equal as numbers, but the order that the binary search uses tells them apart.
fn one_zero(number: f64) -> f64 {
    if number == 0.0 { 0.0 } else { number }
}

impl Test {
    /// Whether the condition holds for this attribute value.
    pub(crate) fn holds(&self, seen: &Seen<'_>) -> bool {
        match (self, seen) {
            (Self::Equals(scalar), seen) => scalar.equals(seen),
            (Self::NotEquals(scalar), seen) => !scalar.equals(seen),
            (Self::In(set), seen) => set.holds(seen),
            (Self::NotIn(set), seen) => !set.holds(seen),
            (Self::Less(bound), Seen::Number(number)) => number < bound,
            (Self::LessOrEqual(bound), Seen::Number(number)) => number <= bound,
            (Self::Greater(bound), Seen::Number(number)) => number > bound,
            (Self::GreaterOrEqual(bound), Seen::Number(number)) => number >= bound,
            (
                Self::Less(_) | Self::LessOrEqual(_) | Self::Greater(_) | Self::GreaterOrEqual(_),
                Seen::Text(text),
            ) => long_id(text).is_some_and(|number| self.holds(&Seen::Number(number))),
            (Self::StartsWith(part), Seen::Text(text)) => text.starts_with(part.as_ref()),
            (Self::EndsWith(part), Seen::Text(text)) => text.ends_with(part.as_ref()),
            (Self::Contains(Scalar::Text(part)), Seen::Text(text)) => text.contains(part.as_ref()),
            (Self::Contains(scalar), Seen::List(values)) => {
                values.iter().any(|value| scalar.is(value))
            }
            (Self::Ordered(operator, bound), seen) => bound.holds(*operator, seen),
            (Self::Any(tests), seen) => tests.iter().any(|test| test.holds(seen)),
            (Self::Exists, seen) => !matches!(seen, Seen::Missing),
            (Self::NotExists, seen) => matches!(seen, Seen::Missing),
            (
                Self::Less(_)
                | Self::LessOrEqual(_)
                | Self::Greater(_)
                | Self::GreaterOrEqual(_)
                | Self::StartsWith(_)
                | Self::EndsWith(_)
                | Self::Contains(_)
                | Self::InSegment(_)
                | Self::Extended(_),
                _,
            ) => false,
            (Self::NotInSegment(_), _) => true,
        }
    }

    /// Whether its bound is a time or a date.
    pub(crate) fn compares_time(&self) -> bool {
        match self {
            Self::Ordered(_, Bound::Date(..)) => true,
            Self::Extended(extended) => extended.compares_time(),
            _ => false,
        }
    }

    /// The one type of value that the test compares. `None` if it takes several.
    pub(crate) fn compared_type(&self) -> Option<ScalarType> {
        match self {
            Self::Equals(scalar) | Self::NotEquals(scalar) => Some(match scalar {
                Scalar::Boolean(_) => ScalarType::Boolean,
                Scalar::Number(_) => ScalarType::Number,
                Scalar::Text(_) => ScalarType::Text,
            }),
            Self::Less(_) | Self::LessOrEqual(_) | Self::Greater(_) | Self::GreaterOrEqual(_) => {
                Some(ScalarType::Number)
            }
            Self::In(set) | Self::NotIn(set) => {
                let has_booleans = set.has_true || set.has_false;
                match (!set.texts.is_empty(), !set.numbers.is_empty(), has_booleans) {
                    (true, false, false) => Some(ScalarType::Text),
                    (false, true, false) => Some(ScalarType::Number),
                    (false, false, true) => Some(ScalarType::Boolean),
                    _ => None,
                }
            }
            Self::StartsWith(_)
            | Self::EndsWith(_)
            | Self::Contains(Scalar::Text(_))
            | Self::Ordered(_, Bound::Version(_)) => Some(ScalarType::Text),
            Self::Any(tests) => {
                let first = tests.first()?.compared_type()?;
                let all_agree = tests.iter().all(|test| test.compared_type() == Some(first));
                all_agree.then_some(first)
            }
            Self::Extended(extended) => extended.compared_type(),
            _ => None,
        }
    }

    /// The operator as a person writes it in a rule.
    pub(crate) fn operator(&self) -> &'static str {
        match self {
            Self::Equals(_) => "EQUALS",
            Self::NotEquals(_) => "NOT_EQUALS",
            Self::Less(_) => "LESS",
            Self::LessOrEqual(_) => "LESS_OR_EQUAL",
            Self::Greater(_) => "GREATER",
            Self::GreaterOrEqual(_) => "GREATER_OR_EQUAL",
            Self::In(_) => "IN",
            Self::NotIn(_) => "NOT_IN",
            Self::StartsWith(_) => "STARTS_WITH",
            Self::EndsWith(_) => "ENDS_WITH",
            Self::Contains(_) => "CONTAINS",
            Self::Ordered(operator, _) => operator.as_str_name(),
            Self::Any(tests) => tests.first().map_or("", Self::operator),
            Self::Exists => "EXISTS",
            Self::Extended(extended) => extended.operator.as_str_name(),
            Self::NotExists => "NOT_EXISTS",
            Self::InSegment(_) => "IN_SEGMENT",
            Self::NotInSegment(_) => "NOT_IN_SEGMENT",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Scalar {
        Scalar::Text(text.into())
    }

    #[test]
    fn the_edges_of_every_operator() {
        use Scalar::{Boolean, Number};
        let list = [
            Value::from("beta"),
            Value::from(7.0),
            Value::from(true),
            Value { kind: None },
        ];

        let set = |scalars: Vec<Scalar>| Test::In(Set::new(scalars));
        let not_in = |scalars: Vec<Scalar>| Test::NotIn(Set::new(scalars));
        let cases = [
            (Test::Equals(Number(18.0)), Seen::Number(18.0), true),
            (Test::Equals(Number(18.0)), Seen::Text("18"), false),
            (Test::Equals(Number(0.0)), Seen::Number(-0.0), true),
            (Test::Equals(Boolean(true)), Seen::Text("true"), false),
            (Test::Equals(text("")), Seen::Missing, false),
            (Test::NotEquals(text("DE")), Seen::Missing, true),
            (Test::NotEquals(text("DE")), Seen::Object, true),
            (Test::NotEquals(text("DE")), Seen::Text("DE"), false),
            (Test::NotEquals(Number(1.0)), Seen::Number(f64::NAN), true),
            (Test::Less(18.0), Seen::Number(18.0), false),
            (Test::Less(18.0), Seen::Number(17.5), true),
            (Test::LessOrEqual(18.0), Seen::Number(18.0), true),
            (Test::LessOrEqual(18.0), Seen::Number(18.5), false),
            (Test::Greater(18.0), Seen::Number(18.0), false),
            (Test::Greater(18.0), Seen::Number(18.5), true),
            (Test::GreaterOrEqual(18.0), Seen::Number(18.0), true),
            (Test::GreaterOrEqual(18.0), Seen::Number(17.5), false),
            (Test::LessOrEqual(18.0), Seen::Number(f64::NAN), false),
            (Test::GreaterOrEqual(18.0), Seen::Number(f64::NAN), false),
            (Test::Less(18.0), Seen::Text("17"), false),
            (Test::Less(18.0), Seen::Missing, false),
            (Test::Greater(18.0), Seen::Text("9007199254740993"), true),
            (
                Test::LessOrEqual(18.0),
                Seen::Text("9007199254740993"),
                false,
            ),
            (Test::Less(18.0), Seen::Text("-9007199254740993"), true),
            (Test::Greater(18.0), Seen::Text("9007199254740991"), false),
            (Test::Greater(18.0), Seen::Text("09007199254740993"), false),
            (Test::Greater(18.0), Seen::Text("90071992547409e93"), false),
            (
                Test::Equals(text("9007199254740992")),
                Seen::Text("9007199254740993"),
                false,
            ),
            (set(vec![text("DE"), text("FR")]), Seen::Text("FR"), true),
            (set(vec![text("DE"), text("FR")]), Seen::Text("F"), false),
            (
                set(vec![text("7"), Boolean(true)]),
                Seen::Number(7.0),
                false,
            ),
            (set(vec![Number(0.0)]), Seen::Number(-0.0), true),
            (set(vec![Number(-0.0)]), Seen::Number(0.0), true),
            (set(vec![Number(1.0)]), Seen::Number(f64::NAN), false),
            (set(vec![Boolean(false)]), Seen::Boolean(false), true),
            (set(vec![Boolean(false)]), Seen::Boolean(true), false),
            (set(vec![text("beta")]), Seen::List(&list), false),
            (not_in(vec![text("DE")]), Seen::Missing, true),
            (not_in(vec![text("DE")]), Seen::Text("DE"), false),
            (Test::StartsWith("ab".into()), Seen::Text("abc"), true),
            (Test::StartsWith("ab".into()), Seen::Text("a"), false),
            (Test::EndsWith("bc".into()), Seen::Text("abc"), true),
            (Test::EndsWith("bc".into()), Seen::Missing, false),
            (Test::Contains(text("b")), Seen::Text("abc"), true),
            (Test::Contains(text("bet")), Seen::List(&list), false),
            (Test::Contains(text("beta")), Seen::List(&list), true),
            (Test::Contains(Number(7.0)), Seen::List(&list), true),
            (Test::Contains(Number(7.0)), Seen::Text("7"), false),
            (Test::Exists, Seen::Object, true),
            (Test::Exists, Seen::Missing, false),
            (Test::NotExists, Seen::Missing, true),
            (Test::NotExists, Seen::Text(""), false),
        ];

        for (test, seen, holds) in cases {
            assert_eq!(test.holds(&seen), holds, "{test:?} for {seen:?}");
        }
    }

    /// Two strings with the same hash, found by search. A set must still distinguish them.
    #[test]
    fn strings_with_the_same_hash_are_distinguished() {
        let mut seen = std::collections::BTreeMap::new();
        let pair = (0..400_000u32).find_map(|unit| {
            let unit_key = format!("unit-{unit}");
            seen.insert(hash_of(&unit_key), unit_key.clone())
                .map(|other| (unit_key, other))
        });
        let (one, other) = pair.expect("about 19 collisions are expected among 400,000");
        let set = Set::new([text(&one)]);
        assert!(set.holds_text(&one) && !set.holds_text(&other));
        let both = Set::new([text(&one), text(&other)]);
        assert!(both.holds_text(&one) && both.holds_text(&other));
    }
}
