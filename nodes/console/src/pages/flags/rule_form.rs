//! Rules as form fields. The fields stay text until review, so a half-finished or invalid rule is never lost.

use featureops_text::span::moment_text;
use v1::rule::Serve;

use crate::form::{self, Form};
use crate::pages::conditions::{self, ConditionForm, ITEMS_MAX};
use crate::pages::prelude::*;

/// Starts the `serve` choice of a single variant. The other choices are `split` and `ramp`.
pub const VARIANT: &str = "variant:";
/// The fields of [`RuleForm::ramp`].
pub const RAMP_FIELDS: [&str; 6] = [
    "ramp_variant",
    "ramp_otherwise",
    "ramp_from",
    "ramp_start",
    "ramp_to",
    "ramp_end",
];

#[derive(Default)]
pub struct RuleForm {
    pub id: String,
    pub name: String,
    /// What a split is by.
    pub attribute: String,
    pub conditions: Vec<ConditionForm>,
    pub serve: String,
    /// Variants and percentages. Their order decides which user gets which variant.
    pub shares: Vec<(String, String)>,
    pub sticky: bool,
    pub ramp: [String; 6],
}

pub fn prefix(index: usize) -> String {
    format!("rule.{index}")
}

/// The name under which an error stands beside a rule's shares.
pub fn shares_field(index: usize) -> String {
    format!("{}.shares", prefix(index))
}

impl RuleForm {
    pub fn of(rule: &v1::Rule) -> Self {
        let conditions = rule.conditions.iter().map(ConditionForm::of).collect();
        let form = Self {
            id: rule.id.clone(),
            name: rule.name.clone(),
            conditions,
            sticky: true,
            ..Self::default()
        };

        match &rule.serve {
            Some(Serve::Split(split)) => {
                let shares = split.variants.iter().map(|part| {
                    (
                        part.variant.clone(),
                        text::percent_field(part.weight_basis_points),
                    )
                });

                Self {
                    serve: "split".to_owned(),
                    shares: shares.collect(),
                    sticky: split.sticky,
                    attribute: split.attribute.clone(),
                    ..form
                }
            }
            Some(Serve::Ramp(ramp)) => {
                let [start, end] = [ramp.start_time, ramp.end_time]
                    .map(|time| moment_text(time.as_ref()).replace('Z', ""));
                let from = text::percent_field(ramp.start_basis_points);
                let to = ramp.end_basis_points.map(text::percent_field);
                Self {
                    serve: "ramp".to_owned(),
                    ramp: [
                        ramp.variant.clone(),
                        ramp.otherwise.clone(),
                        from,
                        start,
                        to.unwrap_or_default(),
                        end,
                    ],
                    ..form
                }
            }
            Some(Serve::Variant(variant)) => Self {
                serve: format!("{VARIANT}{variant}"),
                ..form
            },
            None => form,
        }
    }

    pub fn read_all(form: &Form) -> Vec<Self> {
        (0..ITEMS_MAX)
            .map_while(|index| Self::read(form, &prefix(index)))
            .collect()
    }

    fn read(form: &Form, prefix: &str) -> Option<Self> {
        let get = |name: &str| form.get(&format!("{prefix}.{name}")).map(str::to_owned);
        let all = |name: &str| {
            form.all(&format!("{prefix}.{name}"))
                .iter()
                .take(ITEMS_MAX)
                .cloned()
        };
        Some(Self {
            id: get("id")?,
            name: get("name").unwrap_or_default(),
            attribute: get("by").unwrap_or_default(),
            conditions: conditions::read(form, prefix),
            serve: get("serve").unwrap_or_default(),
            shares: all("variant").zip(all("share")).collect(),
            sticky: get("sticky").is_some(),
            ramp: RAMP_FIELDS.map(|name| get(name).unwrap_or_default()),
        })
    }

    pub fn parse(&self, index: usize) -> Result<v1::Rule> {
        let conditions = conditions::parse(&self.conditions, &prefix(index))?;
        let field = format!("{}.serve", prefix(index));
        let serve = match self.serve.strip_prefix(VARIANT) {
            Some(variant) => Serve::Variant(variant.to_owned()),
            None if self.serve == "split" => Serve::Split(self.split(&shares_field(index))?),
            None => Serve::Ramp(self.timed_ramp(&field)?),
        };

        // A rule without a name goes by its id.
        let name = if self.name == self.id {
            String::new()
        } else {
            self.name.clone()
        };

        Ok(v1::Rule {
            id: self.id.clone(),
            name,
            conditions,
            serve: Some(serve),
        })
    }

    /// The sum of the shares that are numbers, in basis points.
    pub fn total(&self) -> u32 {
        self.shares
            .iter()
            .filter_map(|(_, share)| percentage("", share).ok().flatten())
            .fold(0, u32::saturating_add)
    }

    fn split(&self, field: &str) -> Result<v1::Split> {
        let mut variants = Vec::new();
        for (variant, share) in &self.shares {
            let part = |weight_basis_points| v1::WeightedVariant {
                variant: variant.clone(),
                weight_basis_points,
            };

            variants.extend(percentage(field, share)?.map(part));
        }

        match self.total() {
            10_000 => Ok(v1::Split {
                variants,
                sticky: self.sticky,
                attribute: self.attribute.clone(),
                runs: Vec::new(),
                hashing: None,
            }),
            total => Err(invalid(
                field,
                format!("The shares add up to {}, not 100%.", text::share(total)),
            )),
        }
    }

    fn timed_ramp(&self, field: &str) -> Result<v1::Ramp> {
        let [variant, otherwise, from, start, to, end] = &self.ramp;
        let time = |text| {
            form::time(field, text)
                .ok()
                .flatten()
                .ok_or_else(|| invalid(field, "A ramp needs a start and an end."))
        };
        Ok(v1::Ramp {
            variant: variant.clone(),
            otherwise: otherwise.clone(),
            start_time: Some(time(start)?),
            end_time: Some(time(end)?),
            start_basis_points: percentage(field, from)?.unwrap_or(0),
            end_basis_points: percentage(field, to)?,
            clock: None,
        })
    }
}

fn percentage(field: &str, text: &str) -> Result<Option<u32>> {
    let percent = form::number(field, text.trim().trim_end_matches('%'));
    percent
        .map(|percent| percent.map(basis_points))
        .map_err(|_| {
            invalid(
                field,
                format!("The share {text} must be a number from 0 to 100."),
            )
        })
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    #[test]
    fn an_unedited_rule_is_saved_unchanged() {
        for text in [
            r#"zip in ["10115", 10115, "007", "a, b", " x", "", "true", true, "\"q\"", "Köln"] -> on"#,
            r#"name = "a, b" and version starts_with "1.10" and age >= 18.5 and plan exists -> "split""#,
            "not in-segment(beta, staff) -> split on=12.34%,off=87.66%,on=0",
            "always -> sticky on=29%,off=71% by account.id",
            r#"always -> ramp on from 5% at "2030-01-01T00:00:00Z" to "2030-01-02T00:00:07Z" else off"#,
        ] {
            let rule = parse_rule(text, "rule").unwrap();
            assert_eq!(RuleForm::of(&rule).parse(0).unwrap(), rule, "{text}");
        }
    }

    #[test]
    fn an_invalid_rule_names_its_problem() {
        for (fields, problem) in [
            (
                "rule.0.serve=split&rule.0.variant=on&rule.0.share=60",
                "add up to 60%",
            ),
            (
                "rule.0.serve=split&rule.0.variant=on&rule.0.share=NaN",
                "must be a number",
            ),
            (
                "rule.0.attribute=&rule.0.operator=IN&rule.0.values=DE",
                "Name the attribute",
            ),
            (
                "rule.0.attribute=a&rule.0.operator=IN&rule.0.values=%22DE",
                "closing quote",
            ),
        ] {
            let mut form = Form::default();
            form.extend(format!("rule.0.id=eu&{fields}").as_bytes())
                .unwrap();
            let error = RuleForm::read_all(&form)[0].parse(0).unwrap_err();
            assert!(
                error.message().starts_with("rule.0.") && error.message().contains(problem),
                "{error}"
            );
        }
    }
}
