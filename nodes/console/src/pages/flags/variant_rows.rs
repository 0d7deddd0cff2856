//! The fields for a flag's variants, which the form for a new flag and a flag's settings share.

use v1::ValueType;

use crate::form::Form;
use crate::pages::prelude::*;

/// The checkboxes of the rows that are meant to serve an empty text. Their value is the row's index.
const EMPTY: &str = "empty";

#[derive(Clone, Default)]
struct Row {
    name: String,
    value: String,
    is_meant_empty: bool,
}

fn rows(form: &Form) -> impl Iterator<Item = Row> {
    let fields = form.all("variant").iter().zip(form.all("value"));
    fields.enumerate().map(|(index, (name, value))| Row {
        name: name.clone(),
        value: value.clone(),
        is_meant_empty: form.all(EMPTY).contains(&index.to_string()),
    })
}

/// Names and values. A variant without a value takes its name, unless it is meant to be empty.
pub fn submitted(form: &Form) -> impl Iterator<Item = (String, String)> {
    let filled = rows(form).filter(|row| !row.name.is_empty() || !row.value.is_empty());
    filled.map(|row| {
        let value = if row.value.is_empty() && !row.is_meant_empty {
            row.name.trim().to_owned()
        } else {
            row.value
        };
        (row.name, value)
    })
}

/// A row for each variant, and the button that adds one. Without a `kind`, the form's field `type` has it.
pub fn fields(
    cx: &Context,
    kind: Option<ValueType>,
    initial: impl IntoIterator<Item = (String, String)>,
    hint: &str,
) -> Html {
    let stored = |(name, value): (String, String)| Row {
        is_meant_empty: !name.is_empty() && value.is_empty(),
        name,
        value,
    };
    let mut shown: Vec<Row> = if cx.is_editing() {
        rows(&cx.form).collect()
    } else {
        initial.into_iter().map(stored).collect()
    };
    if cx.action() == "add-variant" {
        shown.push(Row::default());
    }

    let can_be_text = kind.is_none_or(|kind| kind == ValueType::String);
    html! {
        @for (index, row) in shown.iter().enumerate() {
            (row_fields(index, row, can_be_text))
        }
        (ui::field_error(cx.error_of("variants")))
        div.actions {
            button.quiet name="action" value="add-variant" formnovalidate { "+ Add variant" }
            small { (hint) }
        }
    }
}

/// The style sheet shows the checkbox only while the row has a name and no value.
fn row_fields(index: usize, row: &Row, can_be_text: bool) -> Html {
    let lines = row.value.lines().count().clamp(1, 12);
    html! {
        div.pair {
            input name="variant" value=(row.name) aria-label="Variant name" placeholder="Name" autocomplete="off";
            textarea name="value" rows=(lines) aria-label="Variant value" placeholder="Value" { (ui::area_text(&row.value)) }
            @if can_be_text {
                label.check.without-value data-when="type" data-equals=(ValueType::String as i32) {
                    input type="checkbox" name=(EMPTY) value=(index) checked[row.is_meant_empty];
                    small { "Serve an empty text. Otherwise, the name is also the value." }
                }
            }
        }
    }
}
