//! Reads a variant's value as the requested type. Nothing is rounded or truncated; another type is a
//! mismatch.

use featureops_proto::internal::value::string_of;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

/// The value as a boolean.
#[must_use]
pub fn as_boolean(value: &Value) -> Option<bool> {
    match value.kind {
        Some(Kind::BoolValue(truth)) => Some(truth),
        _ => None,
    }
}

/// The value as a string.
#[must_use]
pub fn as_text(value: &Value) -> Option<String> {
    string_of(value).map(str::to_owned)
}

/// The value as an object.
#[must_use]
pub fn as_object(value: &Value) -> Option<Struct> {
    match &value.kind {
        Some(Kind::StructValue(object)) => Some(object.clone()),
        _ => None,
    }
}
