//! The attributes of a context or an event, from JSON, from a table's cells, or from `NAME=VALUE`.

use prost_types::Struct;
use serde_json::{Map, Value};

use crate::id::protected_text;
use crate::json::{is_long_id, object, quote_long_ids};

/// A context that was already parsed, as a node reads its text: with each long id as text.
#[must_use]
pub fn of_fields(mut fields: Map<String, Value>) -> Struct {
    keep_long_ids_of(&mut fields);
    object(fields)
}

fn keep_long_ids_of(fields: &mut Map<String, Value>) {
    for (name, value) in fields {
        keep_long_ids(name, value);
    }
}

fn keep_long_ids(name: &str, json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(|item| keep_long_ids("", item)),
        Value::Object(fields) => keep_long_ids_of(fields),
        Value::Number(number) if !number.is_f64() => {
            let digits = number.to_string();
            if is_long_id(digits.as_bytes(), format!("\"{name}\":").as_bytes()) {
                *json = digits.into();
            }
        }
        _ => {}
    }
}

/// The value that a person typed, as in `-a age=18`.
///
/// JSON is what it says, with each long id as text. All else is text, such as `007`, `1.2.3` or the country `NO`.
#[must_use]
pub fn of_typed(text: &str) -> Value {
    serde_json::from_slice(&quote_long_ids(text.as_bytes())).unwrap_or_else(|_| text.into())
}

/// The value of a cell of a CSV file, as [`of_typed`] reads it. A spreadsheet's `TRUE` is a boolean, and its `="12"` is text.
#[must_use]
pub fn of_cell(cell: &str) -> Value {
    if let Some(text) = protected_text(cell) {
        return text.into();
    }
    if let Ok(boolean) = cell.to_ascii_lowercase().parse::<bool>() {
        return boolean.into();
    }
    of_typed(cell)
}

/// Adds an attribute to a context. As in a rule, a dot in its name descends into an object.
pub fn put_attribute(context: &mut Map<String, Value>, name: &str, value: Value) {
    const MAX_KEYS: usize = 16;
    let mut keys = Vec::from_iter(name.splitn(MAX_KEYS, '.'));
    let last = keys.pop().unwrap_or(name);
    let innermost = keys.into_iter().try_fold(context, |outer, key| {
        let inner = outer.entry(key).or_insert_with(|| serde_json::json!({}));
        inner.as_object_mut()
    });

    if let Some(innermost) = innermost {
        innermost.insert(last.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cell_is_json_a_boolean_or_text() {
        for (cell, value) in [
            ("18", json!(18)),
            ("False", json!(false)),
            ("\"true\"", json!("true")),
            ("NO", json!("NO")),
            ("[1, 9007199254740993]", json!([1, "9007199254740993"])),
            ("[1,", json!("[1,")),
            ("", json!("")),
        ] {
            assert_eq!(of_cell(cell), value, "{cell}");
        }
        assert_eq!(of_typed("False"), json!("False"));
    }

    #[test]
    fn parsed_fields_give_the_context_that_their_text_gives() {
        let text = r#"{"targetingKey": 9007199254740992, "seats": 9007199254740992, "org": {"ids": [7, -9007199254740993]}}"#;
        let of_text = serde_json::from_slice(&quote_long_ids(text.as_bytes())).unwrap();
        let context = of_fields(serde_json::from_str(text).unwrap());
        assert_eq!(context, object(of_text));
        assert_eq!(context.fields["targetingKey"], "9007199254740992".into());
    }
}
