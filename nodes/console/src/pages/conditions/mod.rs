//! The editor for a list of conditions, which rules, segments and metric filters share.

pub mod offers;
mod segment;
pub mod values;

use featureops_text::nearest::nearest;
use featureops_values::pasted::item_text;
use v1::condition::Operator;
pub use values::ConditionForm;
use values::{KINDS, Kind, Typed};

use crate::form::Form;
use crate::pages::prelude::*;

/// One more than the API accepts, so that it is the API that reports the limit.
pub const ITEMS_MAX: usize = 257;
const CHIPS_MAX: usize = 50;
const SUGGESTIONS_MAX: usize = 12;
const ATTRIBUTES: &str = "attributes";
const DIALOG_ATTRIBUTES: &str = "dialog-attributes";
const DIALOG_SEGMENTS: &str = "dialog-segments";
const SHORT_ROWS: usize = 2;

/// The line that opens the settings which most rules and conditions do without.
const MORE_OPTIONS: &str = "More options";

const OPERATORS: [(Operator, &str); 13] = [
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
];
const SEGMENT_OPERATORS: [(Operator, &str); 2] = [
    (Operator::InSegment, "is in segment"),
    (Operator::NotInSegment, "is not in segment"),
];
/// Only for conditions on users.
const RULE_TEXT_OPERATOR: Operator = Operator::Matches;
const RULE_TEXT_LABEL: &str = "follows the rule text";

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
    pub fn suggestions(&self) -> Html {
        self.suggestions_as(ATTRIBUTES)
    }

    /// Once per dialog with [`short_fields`].
    pub fn suggestions_for_dialog(&self) -> Html {
        html! {
            (self.suggestions_as(DIALOG_ATTRIBUTES))
            (ui::suggestions(DIALOG_SEGMENTS, self.segment_keys()))
        }
    }

    fn segment_keys(&self) -> impl Iterator<Item = &str> {
        let segments = self.segments.iter().flatten();
        segments.map(|segment| key_of(&segment.name))
    }

    fn suggestions_as(&self, id: &str) -> Html {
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
                "Choose that type under More options"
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
        let typed = get("values", index)?;
        Some(ConditionForm {
            attribute: get("attribute", index)?,
            operator: Operator::from_str_name(&get("operator", index)?).unwrap_or_default(),
            kind: KINDS
                .iter()
                .find(|(_, label)| Some(*label) == get("type", index).as_deref())
                .map(|(kind, _)| *kind)
                .unwrap_or_default(),
            values: segment::picked(form, prefix, index).unwrap_or(typed),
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
        Some("add-segment") => {
            // A new rule starts with a blank condition, whose place the segment takes.
            conditions.retain(|condition| !condition.is_blank());
            conditions.push(ConditionForm {
                operator: Operator::InSegment,
                ..ConditionForm::default()
            });
        }
        Some(index) => index
            .parse()
            .ok()
            .filter(|index| *index < conditions.len())
            .into_iter()
            .for_each(|index| drop(conditions.remove(index))),
        None => {}
    }
}

/// The conditions, with the types of their values folded away.
pub fn fields(
    cx: &Context,
    known: &Known,
    prefix: &str,
    conditions: &[ConditionForm],
    without_any: &str,
) -> Html {
    let has_types = conditions.iter().any(ConditionForm::has_type);
    html! {
        (rows(cx, known, prefix, conditions, without_any))
        div.indented hidden[!has_types] { (more_options(prefix, prefix, conditions, html! {})) }
    }
}

/// The conditions and the buttons that add one. The form must also have their [`more_options`].
pub fn rows(
    cx: &Context,
    known: &Known,
    prefix: &str,
    conditions: &[ConditionForm],
    without_any: &str,
) -> Html {
    html! {
        @for (index, condition) in conditions.iter().enumerate() {
            @if condition.is_about_segments() {
                (segment::row(cx, known, prefix, index, condition))
            } @else {
                (attribute_row(cx, known, prefix, index, condition))
            }
        }
        div.actions.indented {
            button.quiet name="action" value={ (prefix) ":add" } formnovalidate { "+ Add condition" }
            @if known.segments.is_some() {
                button.quiet name="action" value={ (prefix) ":add-segment" } formnovalidate { "+ Add segment" }
            }
            @if conditions.is_empty() {
                small { (without_any) }
            }
        }
    }
}

const fn joining_word(index: usize) -> &'static str {
    if index == 0 { "If" } else { "and" }
}

fn remove_button(prefix: &str, index: usize) -> Html {
    html! {
        button.quiet name="action" value={ (prefix) ":" (index) } aria-label="Remove condition" formnovalidate { "×" }
    }
}

fn operator_options(
    operators: impl IntoIterator<Item = (Operator, &'static str)>,
    chosen: Operator,
) -> Html {
    let choices = operators
        .into_iter()
        .map(|(operator, label)| (operator.as_str_name(), label));
    ui::options(choices, chosen.as_str_name())
}

fn attribute_row(
    cx: &Context,
    known: &Known,
    prefix: &str,
    index: usize,
    condition: &ConditionForm,
) -> Html {
    let name = |field: &str| format!("{prefix}.{field}");
    let error = cx.error_of(&name(&format!("values.{index}")));
    let rule_text = known
        .segments
        .is_some()
        .then_some((RULE_TEXT_OPERATOR, RULE_TEXT_LABEL));
    let operators = OPERATORS.into_iter().chain(rule_text);

    html! {
        div.condition {
            span { (joining_word(index)) }
            input name=(name("attribute")) value=(condition.attribute) list=(ATTRIBUTES) placeholder="Attribute, such as country" aria-label="Attribute" autocomplete="off";
            select name=(name("operator")) aria-label="Operator" {
                (operator_options(operators, condition.operator))
            }
            (remove_button(prefix, index))
            textarea name=(name("values")) rows="1" placeholder="Values, separated by commas or lines" aria-label="Values" aria-invalid=[error.and(Some("true"))] { (ui::area_text(&condition.values)) }
            div.values data-check=(name(&index.to_string())) aria-live="polite" { (chips(known, condition, error)) }
        }
    }
}

/// Folds away `others` and the type of each condition's values, unless one of the types is set.
/// When the script redraws the form, it uses `id` to keep this section open.
pub fn more_options(id: &str, prefix: &str, conditions: &[ConditionForm], others: Html) -> Html {
    let name = format!("{prefix}.type");
    let is_set =
        |condition: &ConditionForm| condition.has_type() && condition.kind != Kind::Automatic;
    let is_open = conditions.iter().any(is_set);
    let label = |index: usize| match conditions.len() {
        1 => "Type of the values".to_owned(),
        _ => format!("Type of the values in condition {}", index + 1),
    };

    html! {
        details.more-options data-fold=(id) open[is_open] {
            summary { (MORE_OPTIONS) }
            div.stack {
                (others)
                @for (index, condition) in conditions.iter().enumerate() {
                    label.field hidden[!condition.has_type()] {
                        span { (label(index)) }
                        select name=(name) {
                            @for (kind, title) in KINDS {
                                option value=(title) selected[kind == condition.kind] { (title) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A fixed number of conditions, for a dialog that is not drawn again. Those left empty do not count.
pub fn short_fields(cx: &Context, prefix: &str) -> Html {
    let mut conditions = read(&cx.form, prefix);
    conditions.resize_with(SHORT_ROWS, ConditionForm::default);
    html! {
        @for (index, condition) in conditions.iter().enumerate() {
            (short_row(prefix, index, condition))
            (ui::field_error(cx.error_of(&format!("{prefix}.values.{index}"))))
        }
        (more_options(prefix, prefix, &conditions, html! {}))
    }
}

/// The style sheet and the script turn a row whose operator is about segments into a choice among them.
fn short_row(prefix: &str, index: usize, condition: &ConditionForm) -> Html {
    let name = |field: &str| format!("{prefix}.{field}");
    let (which, example) = match index {
        0 => ("First", "Attribute"),
        _ => ("Second", "and attribute"),
    };
    let operators = OPERATORS
        .into_iter()
        .chain(SEGMENT_OPERATORS)
        .chain([(RULE_TEXT_OPERATOR, RULE_TEXT_LABEL)]);

    html! {
        div.condition.short {
            input name=(name("attribute")) value=(condition.attribute) list=(DIALOG_ATTRIBUTES) placeholder=(example) aria-label={ (which) " attribute" } autocomplete="off";
            select name=(name("operator")) aria-label={ (which) " operator" } {
                (operator_options(operators, condition.operator))
            }
            input name=(name("values")) value=(condition.values) placeholder="Values" aria-label={ (which) " values" } data-segments=(DIALOG_SEGMENTS) autocomplete="off";
        }
    }
}

pub fn parse_short(form: &Form, prefix: &str) -> Result<Vec<v1::Condition>> {
    let mut conditions = read(form, prefix);
    conditions.retain(|condition| condition.is_about_segments() || !condition.is_blank());
    parse(&conditions, prefix)
}

/// A value, with its type unless it is plainly a text.
fn chip(value: &Typed) -> Html {
    let is_plain = value.kind == "text"
        && !value
            .label
            .starts_with(|first: char| first.is_ascii_digit())
        && serde_json::from_str::<serde_json::Value>(&value.label).is_err();
    html! {
        span.value {
            (value.label)
            @if !is_plain {
                " "
                i { (value.kind) }
            }
        }
    }
}

fn suggestion(choice: &str) -> Html {
    html! {
        button.suggestion type="button" data-suggest=(item_text(choice)) { "+ " (choice) }
    }
}

fn chips(known: &Known, condition: &ConditionForm, error: Option<&str>) -> Html {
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
        (ui::first(&typed, CHIPS_MAX, chip))
        (ui::first(unused, SUGGESTIONS_MAX, suggestion))
        (ui::field_error(error))
        @if let Some(left_out) = condition.left_out() {
            small { (left_out) }
        }
        @if let Some(doubt) = known.doubt(condition, &typed) {
            small.doubt { (doubt) }
        }
        @if is_negation && !typed.is_empty() {
            small { "This also matches when " (condition.attribute) " is not set." }
        }
    }
}
