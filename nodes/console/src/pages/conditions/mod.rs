//! The editor for a list of conditions, which rules, segments and metric filters share.

pub mod values;

use featureops_text::nearest::nearest;
use v1::condition::Operator;
pub use values::ConditionForm;
use values::{KINDS, Typed};

use crate::form::Form;
use crate::pages::prelude::*;

/// One more than the API accepts, so that it is the API that reports the limit.
pub const ITEMS_MAX: usize = 257;
const CHIPS_MAX: usize = 50;
const SUGGESTIONS_MAX: usize = 12;
const ATTRIBUTES: &str = "attributes";
const DIALOG_ATTRIBUTES: &str = "dialog-attributes";
const SHORT_ROWS: usize = 2;

const OPERATORS: [(Operator, &str); 16] = [
    (Operator::In, "is one of"),
    (Operator::NotIn, "is not one of"),
    (Operator::Equals, "equals"),
    (Operator::NotEquals, "does not equal"),
    (Operator::Less, "is less than"),
    (Operator::LessOrEqual, "is at most"),
    (Operator::Greater, "is more than"),
    (Operator::GreaterOrEqual, "is at least"),
    (Operator::StartsWith, "starts with"),
    (Operator::EndsWith, "ends with"),
    (Operator::Contains, "contains"),
    (Operator::Exists, "is set"),
    (Operator::NotExists, "is not set"),
    (Operator::InSegment, "is in segment"),
    (Operator::NotInSegment, "is not in segment"),
    (Operator::Matches, "follows the rule text"),
];

/// What conditions can be about.
#[derive(Default)]
pub struct Known {
    pub attributes: Vec<v1::SeenAttribute>,
    /// `None`: conditions cannot ask about segments.
    pub segments: Option<Vec<v1::Segment>>,
}

impl Known {
    pub async fn of_users(cx: &Context) -> Result<Self> {
        let sample = cx
            .optional(v1::GetContextSampleRequest {
                parent: cx.parent(),
            })
            .await?;
        Ok(Self {
            attributes: sample.unwrap_or_default().seen,
            segments: Some(super::segments::all(cx).await?),
        })
    }

    /// Once per form.
    pub fn suggestions(&self) -> Markup {
        self.suggestions_as(ATTRIBUTES)
    }

    /// Once per dialog with [`short_fields`].
    pub fn suggestions_for_dialog(&self) -> Markup {
        self.suggestions_as(DIALOG_ATTRIBUTES)
    }

    fn suggestions_as(&self, id: &str) -> Markup {
        let key = self.segments.iter().map(|_| "targetingKey");
        ui::suggestions(
            id,
            key.chain(
                self.attributes
                    .iter()
                    .map(|attribute| attribute.name.as_str())
                    .filter(|name| *name != "targetingKey"),
            ),
        )
    }

    fn attribute(&self, condition: &ConditionForm) -> Option<&v1::SeenAttribute> {
        self.attributes
            .iter()
            .find(|known| known.name == condition.attribute.trim())
    }

    fn choices(&self, condition: &ConditionForm) -> Vec<&str> {
        if condition.is_about_segments() {
            return self
                .segments
                .iter()
                .flatten()
                .map(|segment| key_of(&segment.name))
                .collect();
        }
        self.attribute(condition)
            .into_iter()
            .flat_map(|known| &known.values)
            .map(String::as_str)
            .collect()
    }

    /// What suggests that the condition matches nobody.
    fn doubt(&self, condition: &ConditionForm, typed: &[Typed]) -> Option<String> {
        let name = condition.attribute.trim();
        let choices = self.choices(condition);
        let hint = |word: &str, known: Vec<&str>| {
            nearest(word, known)
                .map(|near| format!(" Did you mean {near}?"))
                .unwrap_or_default()
        };

        if condition.is_about_segments() {
            let unknown = typed
                .iter()
                .find(|typed_value| !choices.contains(&typed_value.label.as_str()))?;
            return Some(format!(
                "There is no segment {}.{}",
                unknown.label,
                hint(&unknown.label, choices)
            ));
        }

        if name.is_empty() || name == "targetingKey" || self.attributes.is_empty() {
            return None;
        }
        let Some(seen) = self.attribute(condition) else {
            let known = self
                .attributes
                .iter()
                .map(|known| known.name.as_str())
                .collect();

            return Some(format!(
                "Recent traffic has no attribute {name}.{}",
                hint(name, known)
            ));
        };

        let is_list = seen.types == ["list"];
        let fits = |typed_value: &Typed| match typed_value.kind {
            _ if is_list => condition.operator == Operator::Contains,
            "version" => seen.types.iter().any(|kind| kind == "text"),
            "date" => true,
            kind => seen.types.iter().any(|sent| kind.contains(sent.as_str())),
        };

        if !seen.types.is_empty() && !typed.iter().all(fits) {
            let fix = if is_list {
                "Use \"contains\""
            } else {
                "Choose that type"
            };

            return Some(format!(
                "Clients send {name} as {}, so this matches no value. {fix}.",
                seen.types.join(" or ")
            ));
        }

        let other_case = |typed_value: &Typed| {
            choices
                .iter()
                .find(|known| known.eq_ignore_ascii_case(&typed_value.label))
                .filter(|_| !choices.contains(&typed_value.label.as_str()))
        };

        typed
            .iter()
            .find_map(other_case)
            .map(|known| format!("Letter case matters, and clients send {known}."))
    }
}

/// The conditions whose fields start with `prefix`, which is `rule.` and a number.
pub fn read(form: &Form, prefix: &str) -> Vec<ConditionForm> {
    let get = |name: &str, index: usize| form.all(&format!("{prefix}.{name}")).get(index).cloned();
    let condition = |index| {
        Some(ConditionForm {
            attribute: get("attribute", index)?,
            operator: Operator::from_str_name(&get("operator", index)?).unwrap_or_default(),
            kind: KINDS
                .iter()
                .find(|(_, label)| Some(*label) == get("type", index).as_deref())
                .map(|(kind, _)| *kind)
                .unwrap_or_default(),
            values: get("values", index)?,
        })
    };
    (0..ITEMS_MAX).map_while(condition).collect()
}

pub fn parse(conditions: &[ConditionForm], prefix: &str) -> Result<Vec<v1::Condition>> {
    let one = |(index, condition): (usize, &ConditionForm)| {
        condition
            .parse()
            .map_err(|problem| invalid(&format!("{prefix}.values.{index}"), problem))
    };
    conditions.iter().enumerate().map(one).collect()
}

/// Applies the buttons of [`fields`].
pub fn rearrange(conditions: &mut Vec<ConditionForm>, prefix: &str, action: &str) {
    match action
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_prefix(':'))
    {
        Some("add") => conditions.push(ConditionForm::default()),
        Some(index) => index
            .parse()
            .ok()
            .filter(|index| *index < conditions.len())
            .into_iter()
            .for_each(|index| drop(conditions.remove(index))),
        None => {}
    }
}

pub fn fields(
    cx: &Context,
    known: &Known,
    prefix: &str,
    conditions: &[ConditionForm],
    without_any: &str,
) -> Markup {
    let name = |field: &str| format!("{prefix}.{field}");
    let operators = || {
        OPERATORS
            .iter()
            .take(if known.segments.is_some() { 16 } else { 13 })
            .map(|(operator, label)| (operator.as_str_name(), label))
    };

    html! {
        @for (index, condition) in conditions.iter().enumerate() {
            @let error = cx.error_of(&name(&format!("values.{index}")));
            div.condition {
                span {
                    @if index == 0 {
                        "If"
                    } @else {
                        "and"
                    }
                }
                input name=(name("attribute")) value=(condition.attribute) list=(ATTRIBUTES) placeholder="Attribute" aria-label="Attribute" autocomplete="off";
                select name=(name("operator")) aria-label="Operator" {
                    (ui::options(operators(), condition.operator.as_str_name()))
                }
                select name=(name("type")) aria-label="Type of the values" {
                    @for (kind, label) in KINDS {
                        option value=(label) selected[kind == condition.kind] { (label) }
                    }
                }
                button.quiet name="action" value={ (prefix) ":" (index) } aria-label="Remove condition" formnovalidate { "×" }
                textarea name=(name("values")) rows="1" placeholder="Values, separated by commas or lines" aria-label="Values" aria-invalid=[error.and(Some("true"))] { (ui::area_text(&condition.values)) }
                div.values data-check=(name(&index.to_string())) aria-live="polite" { (chips(known, condition, error)) }
            }
        }
        div.actions.indented {
            button.quiet name="action" value={ (prefix) ":add" } formnovalidate { "+ Add condition" }
            @if conditions.is_empty() {
                small { (without_any) }
            }
        }
    }
}

/// A fixed number of conditions, for a dialog that is not drawn again. Those left empty do not count.
pub fn short_fields(cx: &Context, prefix: &str) -> Markup {
    let name = |field: &str| format!("{prefix}.{field}");
    let mut conditions = read(&cx.form, prefix);
    conditions.resize_with(SHORT_ROWS, ConditionForm::default);
    html! {
        @for (index, condition) in conditions.iter().enumerate() {
            @let which = if index == 0 { "First" } else { "Second" };
            div.condition.short {
                input name=(name("attribute")) value=(condition.attribute) list=(DIALOG_ATTRIBUTES) placeholder=(if index == 0 { "Attribute" } else { "and attribute" }) aria-label={ (which) " attribute" } autocomplete="off";
                select name=(name("operator")) aria-label={ (which) " operator" } {
                    (ui::options(OPERATORS.map(|(operator, label)| (operator.as_str_name(), label)), condition.operator.as_str_name()))
                }
                select name=(name("type")) aria-label={ (which) " type" } {
                    @for (kind, label) in KINDS {
                        option value=(label) selected[kind == condition.kind] { (label) }
                    }
                }
                input name=(name("values")) value=(condition.values) placeholder="Values" aria-label={ (which) " values" } autocomplete="off";
            }
            (ui::field_error(cx.error_of(&name(&format!("values.{index}")))))
        }
    }
}

pub fn parse_short(form: &Form, prefix: &str) -> Result<Vec<v1::Condition>> {
    let mut conditions = read(form, prefix);
    conditions.retain(|condition| {
        !(condition.attribute.trim().is_empty() && condition.values.trim().is_empty())
    });
    parse(&conditions, prefix)
}

fn chips(known: &Known, condition: &ConditionForm, error: Option<&str>) -> Markup {
    if condition.operator == Operator::Matches {
        return ui::field_error(condition.parse().err().as_deref());
    }
    let typed = match condition.typed() {
        Ok(typed) => typed,
        Err(problem) => return ui::field_error(Some(&problem)),
    };

    let unused = known
        .choices(condition)
        .into_iter()
        .filter(|choice| typed.iter().all(|typed_value| typed_value.label != *choice));

    let is_negation = matches!(condition.operator, Operator::NotIn | Operator::NotEquals)
        && condition.attribute.trim() != "targetingKey";
    html! {
        @for typed_value in typed.iter().take(CHIPS_MAX) {
            span.value { (typed_value.label) " " i { (typed_value.kind) } }
        }
        @if typed.len() > CHIPS_MAX {
            span.muted { "and " (typed.len() - CHIPS_MAX) " more" }
        }
        @for choice in unused.take(SUGGESTIONS_MAX) {
            button.suggestion type="button" data-suggest=(values::item_text(choice)) { "+ " (choice) }
        }
        (ui::field_error(error))
        @if let Some(doubt) = known.doubt(condition, &typed) {
            small.doubt { (doubt) }
        }
        @if is_negation && !typed.is_empty() {
            small { "This also matches when " (condition.attribute) " is not set." }
        }
    }
}
