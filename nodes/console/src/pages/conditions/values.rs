//! A condition as the text of its fields, and how that text becomes typed values.
//!
//! Users' keys are read as in a segment's lists, and other values as [`pasted::items`].

use featureops_evaluation::{Bound, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::internal::flag::plain_condition;
use featureops_proto::internal::value::string_of;
use featureops_values::json;
use featureops_values::pasted::{self, Item, Pasted};
use serde_json::Value;
use v1::condition::Operator;

use crate::pages::prelude::*;

/// How values without quotes are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// By the operator and the value's shape. An equality takes `1001` as text and as a number, since clients send either.
    #[default]
    Automatic,
    Text,
    Number,
    Boolean,
    Version,
    Date,
    /// As JSON, for a list that mixes types.
    Mixed,
}

pub const KINDS: [(Kind, &str); 7] = [
    (Kind::Automatic, "Automatic"),
    (Kind::Text, "Text"),
    (Kind::Number, "Number"),
    (Kind::Boolean, "True or false"),
    (Kind::Version, "Version"),
    (Kind::Date, "Date"),
    (Kind::Mixed, "Mixed"),
];

#[derive(Debug, Clone)]
pub struct ConditionForm {
    pub attribute: String,
    pub operator: Operator,
    pub kind: Kind,
    pub values: String,
}

impl Default for ConditionForm {
    fn default() -> Self {
        Self {
            attribute: String::new(),
            operator: Operator::In,
            kind: Kind::Automatic,
            values: String::new(),
        }
    }
}

/// A value as it was typed, and what it matches.
pub struct Typed {
    pub label: String,
    pub kind: &'static str,
    values: Vec<Value>,
}

/// Says which heading of a pasted table was not taken for a user.
pub fn left_out(list: &Pasted) -> Option<String> {
    let heading = list.heading.as_ref()?;
    Some(format!("The heading `{heading}` is left out."))
}

/// Whether a condition's values are whole keys of users.
fn names_users(attribute: &str, operator: Operator) -> bool {
    attribute.trim() == TARGETING_KEY_ATTRIBUTE && is_equality(operator)
}

const fn is_ordering(operator: Operator) -> bool {
    matches!(
        operator,
        Operator::Less | Operator::LessOrEqual | Operator::Greater | Operator::GreaterOrEqual
    )
}

const fn is_equality(operator: Operator) -> bool {
    matches!(
        operator,
        Operator::In | Operator::NotIn | Operator::Equals | Operator::NotEquals
    )
}

/// A number or boolean whose JSON is this very text, so `007` and `2.10` are neither.
fn literal(text: &str) -> Option<Value> {
    let value: Value = serde_json::from_str(text)
        .ok()
        .filter(|value: &Value| value.is_number() || value.is_boolean())?;
    let is_exact = value
        .as_f64()
        .is_none_or(|number| number.abs() <= featureops_evaluation::MAX_SAFE_INTEGER as f64);
    (is_exact && text::value_text(&json::value(value.clone())) == text).then_some(value)
}

/// With the three parts that tell it from a number.
fn version(text: &str) -> Option<String> {
    let padded = format!(
        "{text}{}",
        ".0".repeat(2_usize.saturating_sub(text.matches('.').count()))
    );
    matches!(Bound::parse(&padded), Some(Bound::Version(_))).then_some(padded)
}

impl ConditionForm {
    /// The simplest fields that are saved as this very condition.
    pub fn of(condition: &v1::Condition) -> Self {
        // The fields have no place for options, so such a condition is edited as its text.
        if !featureops_proto::internal::flag::is_plain(condition) {
            let attribute = if condition.attribute.is_empty() {
                "bucket"
            } else {
                &condition.attribute
            }
            .to_owned();

            let values = featureops_text::rule::describe_clause(std::slice::from_ref(condition));
            return Self {
                attribute,
                operator: Operator::Matches,
                kind: Kind::Automatic,
                values,
            };
        }

        let form = |kind, values: Vec<String>| Self {
            attribute: condition.attribute.clone(),
            operator: condition.operator(),
            kind,
            values: values.join(", "),
        };

        let written = |write: fn(&str) -> String| -> Vec<String> {
            let show = |value: &prost_types::Value| {
                string_of(value).map_or_else(|| text::value_text(value), write)
            };
            condition.values.iter().map(show).collect()
        };

        let all = if names_users(&condition.attribute, condition.operator()) {
            written(pasted::id_text)
        } else {
            written(pasted::item_text)
        };
        let mut merged = all.clone();
        merged.dedup();
        let simple = [
            (Kind::Automatic, &merged),
            (Kind::Automatic, &all),
            (Kind::Text, &all),
            (Kind::Number, &all),
            (Kind::Boolean, &all),
        ];

        let mut forms = simple
            .into_iter()
            .map(|(kind, values)| form(kind, values.clone()));
        forms
            .find(|form| form.parse().as_ref() == Ok(condition))
            .unwrap_or_else(|| form(Kind::Mixed, written(pasted::quoted)))
    }

    pub const fn is_about_segments(&self) -> bool {
        matches!(self.operator, Operator::InSegment | Operator::NotInSegment)
    }

    /// Whether nothing has been entered.
    pub fn is_blank(&self) -> bool {
        self.attribute.trim().is_empty() && self.values.trim().is_empty()
    }

    /// Whether its values can be read in more than one way.
    pub const fn has_type(&self) -> bool {
        !self.is_about_segments()
    }

    /// `None` unless the values are users' keys as text.
    fn users(&self) -> Option<Result<Pasted, String>> {
        let is_text = matches!(self.kind, Kind::Automatic | Kind::Text);
        (is_text && names_users(&self.attribute, self.operator))
            .then(|| pasted::ids(&self.values, ""))
    }

    /// Says what was pasted with the users' keys, and is not among the values.
    pub fn left_out(&self) -> Option<String> {
        left_out(&self.users()?.ok()?)
    }

    pub fn typed(&self) -> Result<Vec<Typed>, String> {
        if matches!(self.operator, Operator::Exists | Operator::NotExists) {
            return Ok(Vec::new());
        }

        let as_text = |text| Item {
            text,
            is_quoted: true,
        };
        let items = match self.users() {
            Some(users) => users?.ids.into_iter().map(as_text).collect(),
            None => pasted::items(&self.values)?,
        };
        items.into_iter().map(|item| self.type_of(item)).collect()
    }

    fn type_of(&self, Item { text, is_quoted }: Item) -> Result<Typed, String> {
        let typed = |kind, values| {
            Ok(Typed {
                label: text.clone(),
                kind,
                values,
            })
        };

        let is_date = matches!(Bound::parse(&text), Some(Bound::Date(..)));
        let kind = match self.kind {
            _ if self.is_about_segments() => return typed("segment", vec![text.as_str().into()]),
            Kind::Automatic | Kind::Text | Kind::Mixed if is_ordering(self.operator) => {
                match Bound::parse(&text) {
                    _ if is_date => Kind::Date,
                    Some(_) => Kind::Version,
                    None if self.kind == Kind::Mixed => Kind::Number,
                    None if self.attribute.to_lowercase().contains("version")
                        && text.contains('.')
                        || text.starts_with('v') =>
                    {
                        Kind::Version
                    }
                    None => Kind::Number,
                }
            }
            _ if is_quoted => Kind::Text,
            Kind::Automatic => match literal(&text).filter(|_| is_equality(self.operator)) {
                Some(other) => {
                    return typed(
                        if other.is_number() {
                            "text or number"
                        } else {
                            "text or boolean"
                        },
                        vec![text.as_str().into(), other],
                    );
                }
                None => Kind::Text,
            },
            Kind::Mixed if matches!(text.as_str(), "true" | "false") => Kind::Boolean,
            Kind::Mixed => Kind::Number,
            Kind::Version | Kind::Date if !is_ordering(self.operator) => Kind::Text,
            kind => kind,
        };

        match kind {
            Kind::Number => match text.parse::<f64>() {
                Ok(number) if number.is_finite() => typed("number", vec![number.into()]),
                _ if is_ordering(self.operator) => Err(format!(
                    "{text} is not a number, a version such as 2.10.0, or a date such as 2026-01-31."
                )),
                _ => Err(format!("{text} is not a number.")),
            },
            Kind::Boolean => match text.to_lowercase().parse::<bool>() {
                Ok(value) => typed("boolean", vec![value.into()]),
                Err(_) => Err(format!("{text} is not true or false.")),
            },
            Kind::Version => {
                let label = version(&text)
                    .ok_or_else(|| format!("{text} is not a version such as 2.10.0."))?;
                Ok(Typed {
                    values: vec![label.as_str().into()],
                    label,
                    kind: "version",
                })
            }
            Kind::Date if is_date => typed("date", vec![text.as_str().into()]),
            Kind::Date => Err(format!("{text} is not a date such as 2026-01-31.")),
            _ => typed("text", vec![text.as_str().into()]),
        }
    }

    pub fn parse(&self) -> Result<v1::Condition, String> {
        if self.operator == Operator::Matches {
            let parsed =
                featureops_text::rule::parse_clause(&self.values).map_err(|error| error.message)?;
            let [condition] = <[_; 1]>::try_from(parsed)
                .map_err(|_| r#"Write one condition, as: email matches "@example[.]com$""#)?;
            return Ok(condition);
        }

        let attribute = match self.attribute.trim() {
            _ if self.is_about_segments() => "",
            "" => return Err("Name the attribute, or remove the condition.".to_owned()),
            attribute => attribute,
        };

        let values: Vec<_> = self
            .typed()?
            .into_iter()
            .flat_map(|typed| typed.values)
            .map(json::value)
            .collect();

        let operator = match (self.operator, values.len()) {
            (operator @ (Operator::Exists | Operator::NotExists), _) => operator,
            (_, 0) if self.is_about_segments() => {
                return Err("Choose a segment, or remove the condition.".to_owned());
            }
            (_, 0) => return Err("Enter a value, or remove the condition.".to_owned()),
            (Operator::Equals, 2..) => Operator::In,
            (Operator::NotEquals, 2..) => Operator::NotIn,
            (operator, 2..) if is_ordering(operator) => {
                return Err("This comparison takes one value, without commas.".to_owned());
            }
            (operator, _) => operator,
        };

        Ok(plain_condition(attribute, operator, values))
    }
}

#[cfg(test)]
mod tests {
    use featureops_evaluation::{Context, Snapshot, compile, evaluate_flag};
    use featureops_proto::v1;
    use featureops_text::rule::{describe_clause, parse_clause};
    use featureops_values::json;
    use proptest::prelude::*;

    use super::{ConditionForm, Operator, Value, names_users, pasted};

    fn form(attribute: &str, operator: Operator, values: &str) -> ConditionForm {
        ConditionForm {
            attribute: attribute.to_owned(),
            operator,
            values: values.to_owned(),
            ..Default::default()
        }
    }

    fn matches(form: &ConditionForm, value: Value) -> bool {
        let rule = v1::Rule {
            id: "typed".to_owned(),
            conditions: vec![form.parse().unwrap()],
            serve: Some(v1::rule::Serve::Variant("on".to_owned())),
            ..Default::default()
        };

        let flag = v1::Flag {
            name: "environments/test/flags/a".to_owned(),
            r#type: v1::ValueType::Boolean.into(),
            variants: [("on".to_owned(), true.into())].into(),
            rules: vec![rule],
            ..Default::default()
        };

        let flag = compile(&flag, &v1::Environment::default()).unwrap();
        let snapshot = Snapshot::empty();
        let attributes = prost_types::Struct {
            fields: [(form.attribute.clone(), json::value(value))].into(),
        };
        evaluate_flag(&snapshot, &flag, &Context::new(&attributes), 0)
            .variant
            .is_some()
    }

    #[test]
    fn what_people_type_is_saved_as_they_mean_it() {
        for (attribute, operator, typed, saved) in [
            (
                "email",
                Operator::EndsWith,
                "@one.example, @two.example",
                r#"email ends_with ["@one.example","@two.example"]"#,
            ),
            (
                "country",
                Operator::Equals,
                "FR, BE",
                r#"country in ["FR","BE"]"#,
            ),
            (
                "targetingKey",
                Operator::NotIn,
                "\u{feff}77\n78\u{a0}\n\n",
                r#"targetingKey not in ["77","78"]"#,
            ),
            (
                "orgId",
                Operator::NotEquals,
                "77",
                r#"orgId not in ["77",77]"#,
            ),
            (
                "zip",
                Operator::In,
                r#"01067, "10115", 9007199254740993"#,
                r#"zip in ["01067","10115","9007199254740993"]"#,
            ),
            (
                "appVersion",
                Operator::GreaterOrEqual,
                "3.20",
                r#"appVersion >= "3.20.0""#,
            ),
            ("price", Operator::GreaterOrEqual, "3.20", "price >= 3.2"),
            (
                "joined",
                Operator::Less,
                "2025-07-01",
                r#"joined < "2025-07-01""#,
            ),
        ] {
            assert_eq!(
                describe_clause(&[form(attribute, operator, typed).parse().unwrap()]),
                saved
            );
        }

        for (typed, problem) in [
            ("1,000", "one value"),
            ("7/1/2025", "a date such as"),
            ("\"5", "closing quote"),
            (" ", "Enter a value"),
        ] {
            assert!(
                form("n", Operator::Less, typed)
                    .parse()
                    .unwrap_err()
                    .contains(problem),
                "{typed}"
            );
        }
    }

    #[test]
    fn a_condition_from_elsewhere_is_saved_unchanged() {
        let text = r#"a in ["1", 2, "007", " x", "", "true", false, "\"q\""] and b = "5" and b != 5 and version > 2.1 and targetingKey in [7] and targetingKey in ["user", "12.0", "a;b"] and targetingKey in ["a", "a"] and d in ["a\nb", 1] and c contains "a, b""#;
        for condition in parse_clause(text).unwrap() {
            assert_eq!(ConditionForm::of(&condition).parse(), Ok(condition));
        }
    }

    fn value() -> impl Strategy<Value = String> {
        let pieces = [
            "0", "1", "7", ".", "-", "e", "true", "a", "É", "@", " ", ",", "\"", "\\", "\n",
            "\u{200b}",
        ];
        prop::collection::vec(prop::sample::select(pieces.to_vec()), 1..4)
            .prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(41), cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_saved_rule_matches_exactly_the_values_typed_and_reopens_unchanged(
            typed in prop::collection::vec(value(), 1..5),
            other in value(),
            separator in prop::sample::select(vec![",", ", ", "\n", "\t", " ,\n"]),
            attribute in prop::sample::select(vec!["targetingKey", "plan"]),
            operator in prop::sample::select(vec![
                Operator::In, Operator::NotIn, Operator::Equals, Operator::NotEquals, Operator::StartsWith, Operator::EndsWith, Operator::Contains,
            ]),
        ) {
            let is_about_users = names_users(attribute, operator);
            let write: fn(&str) -> String = if is_about_users { pasted::id_text } else { pasted::item_text };
            let form = form(attribute, operator, &typed.iter().map(|value| write(value)).collect::<Vec<_>>().join(separator));
            if is_about_users && form.values.contains('\t') {
                prop_assert!(form.parse().unwrap_err().contains("several columns"));
                return Ok(());
            }
            for sent in typed.iter().chain([&other]) {
                let expected = match operator {
                    Operator::StartsWith => typed.iter().any(|part| sent.starts_with(part)),
                    Operator::EndsWith => typed.iter().any(|part| sent.ends_with(part)),
                    Operator::Contains => typed.iter().any(|part| sent.contains(part)),
                    _ => typed.contains(sent) == matches!(operator, Operator::In | Operator::Equals),
                };
                prop_assert_eq!(matches(&form, sent.as_str().into()), expected);
                if let Some(number) = sent.parse::<u32>().ok().filter(|number| super::is_equality(operator) && number.to_string() == *sent) {
                    prop_assert_eq!(matches(&form, number.into()), expected);
                }
            }
            let saved = form.parse().unwrap();
            prop_assert_eq!(ConditionForm::of(&saved).parse(), Ok(saved));
        }
    }
}
