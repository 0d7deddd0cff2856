//! What a metric reads from an event. Intake and history queries share this, so that they count alike.

use std::collections::BTreeMap;

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::metric::{Direction, Kind as MetricKind};
use featureops_proto::v1::{Condition, Metric};
use prost_types::value::Kind;
use prost_types::{ListValue, Value};

use crate::compile::Conditions;
use crate::condition::{self, Test};
use crate::context::{Path, Seen};
use crate::refusal::{CompileError, refused};
use crate::yes_or_no;

/// The name of an event's own value, in a filter or as the property that a metric reads.
pub const VALUE: &str = "value";

/// Finds a property by its name, which may have dots.
pub type Properties<'p, 'v> = &'p dyn Fn(&str) -> Option<&'v Value>;

/// Finds a property among nested ones. A key that holds dots itself comes first.
#[must_use]
pub fn nested<'v>(fields: &'v BTreeMap<String, Value>, name: &str) -> Option<&'v Value> {
    fields.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        match &fields.get(first)?.kind {
            Some(Kind::StructValue(inner)) => nested(&inner.fields, rest),
            _ => None,
        }
    })
}

/// The properties with each field of a list of objects as a list of its own, as `products.category`. `None` without such a list.
#[doc(hidden)]
#[must_use]
pub fn with_list_fields(fields: &BTreeMap<String, Value>) -> Option<BTreeMap<String, Value>> {
    let mut lists = BTreeMap::new();
    fields
        .iter()
        .for_each(|(name, value)| collect_items(name, value, false, &mut lists));
    let list = |(name, values)| (name, Kind::ListValue(ListValue { values }).into());
    (!lists.is_empty()).then(|| lists.into_iter().map(list).chain(fields.clone()).collect())
}

/// Adds the distinct values below a name that lie in an object in a list.
fn collect_items(
    name: &str,
    value: &Value,
    is_item: bool,
    lists: &mut BTreeMap<String, Vec<Value>>,
) {
    let is_object = |list_value: &&Value| matches!(list_value.kind, Some(Kind::StructValue(_)));
    match &value.kind {
        Some(Kind::StructValue(inner)) => {
            let is_deep = |field_value: &Value| {
                matches!(
                    field_value.kind,
                    Some(Kind::StructValue(_) | Kind::ListValue(_))
                )
            };

            for (key, value) in inner
                .fields
                .iter()
                .filter(|(_, field_value)| is_item || is_deep(field_value))
            {
                collect_items(&format!("{name}.{key}"), value, is_item, lists);
            }
        }
        Some(Kind::ListValue(list)) => {
            let items = list
                .values
                .iter()
                .filter(|list_value| is_item || is_object(list_value));

            items.for_each(|item| collect_items(name, item, true, lists));
        }
        Some(Kind::StringValue(_) | Kind::NumberValue(_) | Kind::BoolValue(_)) if is_item => {
            let values = lists.entry(name.to_owned()).or_default();
            values.extend((!values.contains(value)).then(|| value.clone()));
        }
        _ => {}
    }
}

/// Conditions in the flags' rule language, all of which must hold.
#[derive(Debug, Default)]
pub struct Filter {
    conditions: Vec<condition::Condition>,
    /// For each condition, those of its values that mean yes or no.
    yes_or_no: Vec<Vec<yes_or_no::Literal>>,
    attributes: Vec<Path>,
}

fn names_segment(condition: &Condition) -> bool {
    matches!(
        condition.operator(),
        Operator::InSegment | Operator::NotInSegment
    )
}

fn reads_id(condition: &Condition) -> bool {
    ["targetingKey", "anonymousId"].contains(&condition.attribute.as_str())
}

impl Filter {
    /// The option that does what these conditions cannot do in a filter. Empty if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn hint(given: &[Condition]) -> &'static str {
        if given
            .iter()
            .any(|condition| names_segment(condition) || reads_id(condition))
        {
            "leave a segment out with --exclude-segment"
        } else {
            ""
        }
    }

    /// # Errors
    /// A condition is invalid, or references a segment.
    pub fn new(given: &[Condition], path: &str) -> Result<Self, CompileError> {
        if given.iter().any(names_segment) {
            return refused(
                path,
                "segment",
                "a filter compares values; an experiment or a query can leave a segment out",
            );
        }

        if let Some(id) = given.iter().find(|condition| reads_id(condition)) {
            return refused(
                path,
                &id.attribute,
                "user ids are kept only as hashes; list them in a segment, and leave that out",
            );
        }

        if !given.iter().all(featureops_proto::internal::flag::is_plain) {
            return refused(
                path,
                "",
                "patterns, networks, times and options work only in flags and segments",
            );
        }

        let mut all = Conditions::default();
        all.add(given, path)?;
        Ok(Self {
            conditions: all.all,
            yes_or_no: given.iter().map(yes_or_no::Literal::all_of).collect(),
            attributes: all.attributes,
        })
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.attributes.iter().map(|path| path.text.as_ref())
    }

    #[must_use]
    pub fn holds(&self, properties: Properties<'_, '_>) -> bool {
        self.holds_with(properties, None)
    }

    fn holds_with(&self, properties: Properties<'_, '_>, value: Option<f64>) -> bool {
        let mut conditions = self.conditions.iter().zip(&self.yes_or_no);
        conditions.all(|(condition, literals)| {
            let name = self
                .attributes
                .get(condition.attribute as usize)
                .map_or("", |path| &path.text);

            let seen = match (Seen::of(properties(name)), value) {
                (Seen::Missing, Some(value)) if name == VALUE => Seen::Number(value),
                (seen, _) => seen,
            };

            let holds_for = |item: &Value| condition.test.holds(&Seen::of(Some(item)));
            match (&seen, &condition.test) {
                (_, Test::Exists | Test::NotExists | Test::Contains(_)) => {
                    condition.test.holds(&seen)
                }
                // A name with a dot reaches into a list: some item must match, and under a negation none.
                (Seen::List(items), Test::NotEquals(_) | Test::NotIn(_)) if name.contains('.') => {
                    items.iter().all(holds_for)
                }
                (Seen::List(items), _) if name.contains('.') => items.iter().any(holds_for),
                (_, test) if literals.iter().any(|literal| literal.matches(&seen)) => {
                    matches!(test, Test::Equals(_) | Test::In(_))
                }
                _ => holds_in_either_form(&condition.test, &seen),
            }
        })
    }
}

/// A text file does not say whether `3` is a number or text, so a filter takes either for the other.
fn holds_in_either_form(test: &Test, seen: &Seen<'_>) -> bool {
    let in_other_form = || match seen {
        Seen::Number(number) => Some(test.holds(&Seen::Text(&number.to_string()))),
        Seen::Text(text) => text
            .parse()
            .ok()
            .filter(|number: &f64| number.is_finite())
            .map(|number| test.holds(&Seen::Number(number))),
        _ => None,
    };
    match test {
        Test::NotEquals(_) | Test::NotIn(_) => test.holds(seen) && in_other_form() != Some(false),
        Test::StartsWith(_) | Test::EndsWith(_) | Test::Any(_) | Test::Ordered(..) => {
            test.holds(seen)
        }
        _ => test.holds(seen) || in_other_form() == Some(true),
    }
}

/// What an event is to a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Reading {
    /// For a proportion, 1 or 0; for a count, 1.
    Value(f64),
    Filtered,
    MissingValue,
}

/// A number, or text that holds a finite number. Yes counts as 1 and no as 0.
#[must_use]
pub fn number(value: &Value) -> Option<f64> {
    let number = match value.kind.as_ref()? {
        Kind::NumberValue(number) => *number,
        Kind::BoolValue(is_true) => f64::from(u8::from(*is_true)),
        Kind::StringValue(text) => text
            .trim()
            .parse()
            .ok()
            .or_else(|| yes_or_no::of_text(text).map(f64::from))?,
        _ => return None,
    };
    number.is_finite().then_some(number)
}

/// A compiled metric definition.
#[derive(Debug)]
pub struct EventReader {
    kind: MetricKind,
    filter: Filter,
    value_property: String,
    has_definition: bool,
    counts_failures: bool,
}

impl EventReader {
    /// # Errors
    /// The filter is invalid.
    pub fn new(metric: &Metric) -> Result<Self, CompileError> {
        Self::with_filter(metric, &[])
    }

    /// With further conditions, which do not change how values are read.
    ///
    /// # Errors
    /// A condition is invalid.
    pub fn with_filter(metric: &Metric, more: &[Condition]) -> Result<Self, CompileError> {
        Ok(Self {
            kind: metric.kind(),
            filter: Filter::new(&[&metric.filter, more].concat(), "filter")?,
            value_property: metric.value_property.clone(),
            has_definition: metric.has_definition(),
            counts_failures: metric.direction() == Direction::LowerIsBetter,
        })
    }

    /// The properties that it reads.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let value = Some(self.value_property.as_str()).filter(|name| !["", VALUE].contains(name));
        self.filter.names().chain(value)
    }

    /// Whether an event counts with its own value, whatever its properties are.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.has_definition
    }

    /// Whether an event converts whatever its value. A free order is an order, but a failure's 0 reports a success.
    #[doc(hidden)]
    #[must_use]
    pub fn counts_any_event(&self) -> bool {
        self.kind == MetricKind::Proportion
            && self.has_definition
            && self.value_property.is_empty()
            && !self.counts_failures
    }

    /// The result does not depend on how the event arrived.
    #[must_use]
    pub fn read(&self, event_value: Option<f64>, properties: Properties<'_, '_>) -> Reading {
        match self.read_by_value(event_value, properties) {
            Reading::Value(_) if self.counts_any_event() => Reading::Value(1.0),
            reading => reading,
        }
    }

    /// As [`Self::read`] if lower is better, so that the value 0 never converts.
    #[doc(hidden)]
    #[must_use]
    pub fn read_by_value(
        &self,
        event_value: Option<f64>,
        properties: Properties<'_, '_>,
    ) -> Reading {
        if !self.filter.holds_with(properties, event_value) {
            return Reading::Filtered;
        }
        let value = match self.value_property.as_str() {
            "" | VALUE => event_value,
            name => properties(name).and_then(number),
        };

        let converts = |value: f64| f64::from(u8::from(value != 0.0));
        let read = match self.kind {
            MetricKind::Count => Some(1.0),
            MetricKind::Proportion if self.value_property.is_empty() => {
                Some(value.map_or(1.0, converts))
            }
            MetricKind::Proportion => value.map(converts),
            _ => value,
        };

        read.map_or(Reading::MissingValue, Reading::Value)
    }
}

#[cfg(test)]
mod tests {
    use prost_types::Struct;

    use super::*;

    fn read(metric: &Metric, event_value: Option<f64>, fields: &[(&str, Value)]) -> Reading {
        let fields: BTreeMap<_, _> = fields
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        EventReader::new(metric)
            .unwrap()
            .read(event_value, &|name| nested(&fields, name))
    }

    #[test]
    fn a_mean_leaves_out_an_event_without_a_value() {
        let plain = Metric {
            kind: MetricKind::Mean.into(),
            ..Metric::default()
        };

        assert_eq!(read(&plain, None, &[]), Reading::MissingValue);

        let total = Metric {
            value_property: "cart.total".into(),
            ..plain
        };

        assert_eq!(read(&total, Some(3.0), &[]), Reading::MissingValue);

        assert_eq!(
            read(&total, None, &[("cart.total", "n/a".into())]),
            Reading::MissingValue
        );

        let cart = Kind::StructValue(Struct {
            fields: [("total".to_owned(), "27.5".into())].into(),
        });
        assert_eq!(
            read(&total, None, &[("cart", cart.into())]),
            Reading::Value(27.5)
        );
    }

    #[test]
    fn a_filter_takes_every_spelling_of_yes_alike_but_compares_two_texts_exactly() {
        let is_equal = |literal: Value, stored: Value| {
            let [equals, differs] = [Operator::Equals, Operator::NotEquals].map(|operator| {
                let condition = featureops_proto::internal::flag::plain_condition(
                    "gift",
                    operator,
                    vec![literal.clone()],
                );
                Filter::new(&[condition], "filter")
                    .unwrap()
                    .holds(&|_| Some(&stored))
            });
            assert_ne!(equals, differs);
            equals
        };

        for stored in [
            Value::from(true),
            1.0.into(),
            "t".into(),
            "True".into(),
            "YES".into(),
        ] {
            assert!(is_equal(true.into(), stored.clone()));
            assert!(is_equal(1.0.into(), stored.clone()));
            assert!(!is_equal(false.into(), stored));
        }
        assert!(is_equal("yes".into(), 1.0.into()));
        assert!(!is_equal(true.into(), 2.0.into()));
        assert!(!is_equal("NO".into(), "F".into()));
    }

    #[test]
    fn a_filter_reaches_into_a_list_of_objects() {
        let product = |category: &str, price: f64| -> Value {
            let fields = [
                ("category".to_owned(), category.into()),
                ("price".to_owned(), price.into()),
            ];

            Kind::StructValue(Struct {
                fields: fields.into(),
            })
            .into()
        };

        let list = Kind::ListValue(ListValue {
            values: vec![product("hats", 9.0), product("shoes", 80.0)],
        });
        let fields = with_list_fields(&[("products".to_owned(), list.into())].into()).unwrap();
        let holds = |attribute: &str, operator: Operator, value: Value| {
            let attribute = attribute.to_owned();
            let values = vec![value];
            let condition = Condition {
                attribute,
                operator: operator.into(),
                values,
                options: None,
            };

            Filter::new(&[condition], "filter")
                .unwrap()
                .holds(&|name| nested(&fields, name))
        };

        assert!(holds("products.category", Operator::Equals, "shoes".into()));
        assert!(!holds("products.category", Operator::Equals, "bags".into()));
        assert!(!holds(
            "products.category",
            Operator::NotEquals,
            "shoes".into()
        ));

        assert!(holds(
            "products.category",
            Operator::NotEquals,
            "bags".into()
        ));

        assert!(holds("products.price", Operator::Greater, 50.0.into()));
        assert!(!holds("products.price", Operator::Greater, 80.0.into()));
        assert_eq!(
            with_list_fields(&[("total".to_owned(), 3.0.into())].into()),
            None
        );
    }

    #[test]
    fn a_defined_proportion_converts_whatever_the_amount_if_the_filter_holds() {
        let plain = Metric {
            kind: MetricKind::Proportion.into(),
            ..Metric::default()
        };

        assert_eq!(read(&plain, Some(0.0), &[]), Reading::Value(0.0));

        let small = Condition {
            attribute: VALUE.into(),
            operator: Operator::Less.into(),
            values: vec![5.0.into()],
            options: None,
        };

        let defined = Metric {
            filter: vec![small],
            ..plain
        };

        assert_eq!(read(&defined, Some(0.0), &[]), Reading::Value(1.0));

        assert_eq!(read(&defined, Some(9.0), &[]), Reading::Filtered);

        let failures = Metric {
            direction: Direction::LowerIsBetter.into(),
            ..defined
        };
        assert_eq!(read(&failures, Some(0.0), &[]), Reading::Value(0.0));
        assert_eq!(read(&failures, Some(2.0), &[]), Reading::Value(1.0));
    }
}
