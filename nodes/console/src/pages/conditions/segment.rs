//! A condition on segments, which are picked from a list.

use featureops_values::pasted::{item_text, items};
use v1::condition::Operator;

use super::{ConditionForm, Known, joining_word, operator_options, remove_button};
use crate::form::Form;
use crate::pages::prelude::*;

const OPERATORS: [(Operator, &str); 2] = [
    (Operator::InSegment, "the user is in segment"),
    (Operator::NotInSegment, "the user is not in segment"),
];

fn field(prefix: &str, index: usize) -> String {
    format!("{prefix}.segments.{index}")
}

/// The segments that were picked for a condition, as the text of its values. `None` if it has no such lists.
pub fn picked(form: &Form, prefix: &str, index: usize) -> Option<String> {
    let lists = form.all(&field(prefix, index));
    let mut keys: Vec<String> = lists
        .iter()
        .filter(|key| !key.is_empty())
        .map(|key| item_text(key))
        .collect();
    keys.dedup();
    (!lists.is_empty()).then(|| keys.join(", "))
}

pub fn row(
    cx: &Context,
    known: &Known,
    prefix: &str,
    index: usize,
    condition: &ConditionForm,
) -> Html {
    let name = |field: &str| format!("{prefix}.{field}");
    let error = cx.error_of(&name(&format!("values.{index}")));
    let available = known.segment_keys().count();

    // Each segment has a list, and a blank one takes another. The style sheet hides a list that follows a blank one.
    let typed = items(&condition.values).unwrap_or_default();
    let mut keys: Vec<String> = typed.into_iter().map(|item| item.text).collect();
    let lists = (keys.len() + 1).max(2).min(available);
    keys.resize(lists.max(keys.len()).max(1), String::new());

    let list = |place: usize, key: &str| {
        let (label, blank) = match place {
            0 => ("Segment", "Choose a segment…"),
            _ => ("Another segment", "Or another segment…"),
        };
        let segments = known.segment_keys().map(|key| (key, key));
        let choices = [("", blank)].into_iter().chain(segments);
        html! {
            select name=(field(prefix, index)) aria-label=(label) aria-invalid=[error.and(Some("true"))] { (ui::options(choices, key)) }
        }
    };

    html! {
        div.condition.of-segments {
            span { (joining_word(index)) }
            (hidden(&name("attribute"), ""))
            (hidden(&name("values"), ""))
            select name=(name("operator")) aria-label="Operator" {
                (operator_options(OPERATORS, condition.operator))
            }
            div.picked {
                @for (place, key) in keys.iter().enumerate() {
                    (list(place, key))
                }
            }
            (remove_button(prefix, index))
            div.values data-check=(name(&index.to_string())) aria-live="polite" {
                (ui::field_error(error))
                @if available == 0 {
                    (none_yet(cx))
                }
            }
        }
    }
}

/// The link opens a new tab, so that the edit is not lost. The script presses the button when the user returns.
fn none_yet(cx: &Context) -> Html {
    html! {
        span.muted {
            "There is no segment to choose yet. "
            a href=(cx.url("new/segments")) target="_blank" { "Create one in a new tab" }
            "."
        }
        button.suggestion name="action" value="redraw" data-on-return formnovalidate { "Refresh the list" }
    }
}
