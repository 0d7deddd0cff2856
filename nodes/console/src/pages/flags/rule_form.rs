//! Rules as form fields. The fields stay text until review, so a half-finished or invalid rule is never lost.

use featureops_text::rule::{describe_rule, parse_rule};
use serde_json::Value;
use v1::condition::Operator;
use v1::rule::Serve;

use crate::form::{self, Form};
use crate::pages::prelude::*;

/// Starts the `serve` choice of a single variant. The other choices are `split` and `ramp`.
pub const VARIANT: &str = "variant:";
/// One more than the API accepts, so that it is the API that reports the limit.
const ITEMS_MAX: usize = 257;

#[derive(Default)]
pub struct RuleForm {
    pub id: String,
    pub conditions: Vec<ConditionForm>,
    pub serve: String,
    /// Variants and percentages. Their order decides which user gets which variant.
    pub shares: Vec<(String, String)>,
    pub sticky: bool,
    pub ramp: String,
}

pub struct ConditionForm {
    pub attribute: String,
    pub operator: Operator,
    pub values: String,
}

impl Default for ConditionForm {
    fn default() -> Self {
        Self { attribute: String::new(), operator: Operator::In, values: String::new() }
    }
}

impl RuleForm {
    pub fn of(rule: &v1::Rule) -> Self {
        let conditions = rule.conditions.iter().map(ConditionForm::of).collect();
        let form = Self { id: rule.id.clone(), conditions, sticky: true, ..Self::default() };
        match &rule.serve {
            Some(Serve::Variant(variant)) => Self { serve: format!("{VARIANT}{variant}"), ..form },
            Some(Serve::Split(split)) => {
                let share = |part: &v1::WeightedVariant| {
                    (part.variant.clone(), (f64::from(part.weight_basis_points) / 100.0).to_string())
                };
                Self {
                    serve: "split".to_owned(),
                    shares: split.variants.iter().map(share).collect(),
                    sticky: split.sticky,
                    ..form
                }
            }
            serve => {
                let text = describe_rule(&v1::Rule { serve: serve.clone(), ..Default::default() });
                Self {
                    serve: "ramp".to_owned(),
                    ramp: text.trim_start_matches("always -> ramp ").to_owned(),
                    ..form
                }
            }
        }
    }

    pub fn read_all(form: &Form) -> Vec<Self> {
        (0..ITEMS_MAX).map_while(|index| Self::read(form, &format!("rule.{index}"))).collect()
    }

    fn read(form: &Form, prefix: &str) -> Option<Self> {
        let get = |name: &str| form.get(&format!("{prefix}.{name}")).map(str::to_owned);
        let all = |name: &str| form.all(&format!("{prefix}.{name}")).iter().take(ITEMS_MAX).cloned();
        let condition = |((attribute, operator), values): ((String, String), String)| ConditionForm {
            attribute,
            operator: Operator::from_str_name(&operator).unwrap_or_default(),
            values,
        };
        Some(Self {
            id: get("id")?,
            conditions: all("attribute").zip(all("operator")).zip(all("values")).map(condition).collect(),
            serve: get("serve").unwrap_or_default(),
            shares: all("variant").zip(all("share")).collect(),
            sticky: get("sticky").is_some(),
            ramp: get("ramp").unwrap_or_default(),
        })
    }

    pub fn parse(&self) -> Result<v1::Rule> {
        let invalid = |problem: String| Status::invalid_argument(format!("{}: {problem}", self.id));
        let conditions =
            self.conditions.iter().map(ConditionForm::parse).collect::<Result<_, _>>().map_err(invalid)?;
        let serve = match self.serve.strip_prefix(VARIANT) {
            Some(variant) => Some(Serve::Variant(variant.to_owned())),
            None if self.serve == "split" => Some(Serve::Split(self.split()?)),
            None => {
                parse_rule(&format!("-> ramp {}", self.ramp), "ramp")
                    .map_err(|error| invalid(error.message))?
                    .serve
            }
        };
        Ok(v1::Rule { id: self.id.trim().to_owned(), conditions, serve, ..Default::default() })
    }

    fn split(&self) -> Result<v1::Split> {
        let mut variants = Vec::new();
        for (variant, share) in &self.shares {
            if let Some(percent) = form::number(&format!("{}: the share of {variant}", self.id), share)? {
                variants.push(v1::WeightedVariant {
                    variant: variant.clone(),
                    weight_basis_points: basis_points(percent),
                });
            }
        }
        match variants.iter().map(|part| part.weight_basis_points).fold(0, u32::saturating_add) {
            10_000 => Ok(v1::Split { variants, sticky: self.sticky, ..Default::default() }),
            total => Err(Status::invalid_argument(format!(
                "{}: the shares add up to {}, not 100%.",
                self.id,
                text::share(total)
            ))),
        }
    }
}

impl ConditionForm {
    /// Text is quoted only where it would otherwise be read as something else.
    fn of(condition: &v1::Condition) -> Self {
        let operator = condition.operator();
        let is_bare = |text: &String| {
            !text.contains(char::is_control) && parse_values(text, operator) == Ok(vec![text.as_str().into()])
        };
        let show = |json: String| serde_json::from_str(&json).ok().filter(is_bare).unwrap_or(json);
        let values: Vec<String> = condition.values.iter().map(text::value_text).map(show).collect();
        Self { attribute: condition.attribute.clone(), operator, values: values.join(", ") }
    }

    fn parse(&self) -> Result<v1::Condition, String> {
        let attribute = match (self.operator, self.attribute.trim()) {
            (Operator::InSegment | Operator::NotInSegment, _) => "",
            (_, "") => {
                return Err("name the attribute, or remove the condition to match everyone.".to_owned());
            }
            (_, attribute) => attribute,
        };
        let values = parse_values(&self.values, self.operator)?
            .into_iter()
            .map(featureops_text::json::value)
            .collect();
        Ok(v1::Condition { attribute: attribute.to_owned(), operator: self.operator.into(), values })
    }
}

fn parse_values(text: &str, operator: Operator) -> Result<Vec<Value>, String> {
    use Operator::{Contains, EndsWith, Exists, In, InSegment, NotExists, NotIn, NotInSegment, StartsWith};
    let is_list = matches!(operator, In | NotIn | InSegment | NotInSegment);
    let is_text = matches!(operator, StartsWith | EndsWith | Contains | InSegment | NotInSegment);
    let mut rest = if matches!(operator, Exists | NotExists) { "" } else { text.trim() };
    let mut values = Vec::new();
    while !rest.is_empty() {
        let end = if rest.starts_with('"') {
            let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
            values.push(
                stream
                    .next()
                    .and_then(Result::ok)
                    .ok_or_else(|| format!("a closing quote is missing in {rest}"))?,
            );
            stream.byte_offset()
        } else {
            let item = rest.split(|c| is_list && c == ',').next().unwrap_or_default();
            let typed = serde_json::from_str(item).ok().filter(|_| !is_text);
            values.push(typed.unwrap_or_else(|| item.trim().into()));
            item.len()
        };
        rest = rest.get(end..).unwrap_or_default().trim_start_matches([',', ' ']);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unedited_rule_is_saved_unchanged() {
        for text in [
            r#"zip in ["10115", 10115, "007", "a, b", " x", "", "true", true, "\"q\"", "Köln"] -> on"#,
            r#"name = "a, b" and version starts_with "1.10" and age >= 18.5 and plan exists -> "split""#,
            "not in-segment(beta, staff) -> split on=12.34%,off=87.66%,on=0",
            "always -> sticky on=29%,off=71%",
            r#"always -> ramp on from 5% at "2030-01-01T00:00:00Z" to "2030-01-02T00:00:00Z" else off"#,
        ] {
            let rule = parse_rule(text, "rule").unwrap();
            assert_eq!(RuleForm::of(&rule).parse().unwrap(), rule, "{text}");
        }
    }

    #[test]
    fn an_invalid_rule_names_its_problem() {
        for (fields, problem) in [
            ("rule.0.serve=split&rule.0.variant=on&rule.0.share=60", "add up to 60%"),
            ("rule.0.serve=split&rule.0.variant=on&rule.0.share=NaN", "must be a number"),
            ("rule.0.attribute=&rule.0.operator=IN&rule.0.values=DE", "name the attribute"),
            ("rule.0.attribute=a&rule.0.operator=IN&rule.0.values=%22DE", "closing quote"),
        ] {
            let mut form = Form::default();
            form.extend(format!("rule.0.id=eu&{fields}").as_bytes()).unwrap();
            let error = RuleForm::read_all(&form)[0].parse().unwrap_err();
            assert!(error.message().starts_with("eu: ") && error.message().contains(problem), "{error}");
        }
    }
}
