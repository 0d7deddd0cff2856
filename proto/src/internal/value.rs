//! Reads a value as one type. Any other type gives `None`.

use prost_types::Value;
use prost_types::value::Kind;

#[must_use]
pub fn string_of(value: &Value) -> Option<&str> {
    match &value.kind {
        Some(Kind::StringValue(text)) => Some(text),
        _ => None,
    }
}

#[must_use]
pub fn number_of(value: &Value) -> Option<f64> {
    match value.kind {
        Some(Kind::NumberValue(number)) => Some(number),
        _ => None,
    }
}
