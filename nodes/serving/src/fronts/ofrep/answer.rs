//! Writes one flag's answer straight into the response, because a bulk response has hundreds of them.

use featureops_evaluation::internal::{audience, stale_limit};
use featureops_evaluation::{CompiledFlag, Evaluation, Snapshot, as_float};
use featureops_values::json::{Json, Object};
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use serde::Serialize;
use serde_json::json;

/// Python and Java providers take `1` for an integer, and reject it where the application asked for a float.
pub fn is_float(flag: &CompiledFlag, value: &Value) -> bool {
    matches!(value.kind, Some(Kind::NumberValue(_))) && flag.has_fractions()
}

pub fn append(body: &mut Vec<u8>, value: &impl Serialize) {
    // Neither a `Vec` nor these values can fail.
    let _ = serde_json::to_writer(body, value);
}

fn append_text(body: &mut Vec<u8>, text: &str) {
    if text.bytes().fold(false, |found, byte| {
        found | (byte < b' ') | (byte == b'"') | (byte == b'\\')
    }) {
        return append(body, &text);
    }
    body.push(b'"');
    body.extend_from_slice(text.as_bytes());
    body.push(b'"');
}

/// `served` is the variant, its value, and whether that is written as a float. Without it the code default applies.
pub fn write(
    body: &mut Vec<u8>,
    key: &str,
    reason: &str,
    served: Option<(&str, &Value, bool)>,
    metadata: Option<&Struct>,
) {
    body.extend_from_slice(br#"{"key":"#);
    append_text(body, key);
    body.extend_from_slice(br#","reason":""#);
    body.extend_from_slice(reason.as_bytes());
    body.push(b'"');
    if let Some((variant, value, is_float)) = served {
        body.extend_from_slice(br#","variant":"#);
        append_text(body, variant);
        body.extend_from_slice(br#","value":"#);
        if is_float {
            append(body, &as_float(value))
        } else {
            append(body, &Json(value))
        }
    }

    if metadata.is_none() {
        return body.extend_from_slice(br#","metadata":{}}"#);
    }
    body.extend_from_slice(br#","metadata":"#);
    append(body, &Object(metadata));
    body.push(b'}');
}

/// Whether a value has the type that a featureops provider names. An unknown name accepts any.
pub fn has_type(value: &Value, name: &[u8]) -> bool {
    match (name, &value.kind) {
        (b"boolean", kind) => matches!(kind, Some(Kind::BoolValue(_))),
        (b"string", kind) => matches!(kind, Some(Kind::StringValue(_))),
        (b"number", kind) => matches!(kind, Some(Kind::NumberValue(_))),
        (b"integer", kind) => {
            matches!(kind, Some(Kind::NumberValue(number)) if number.fract() == 0.0)
        }
        (b"object", kind) => matches!(kind, Some(Kind::StructValue(_) | Kind::ListValue(_))),
        _ => true,
    }
}

/// The field `featureops`, which tells a provider for whom and how long it may serve the answer in an outage.
pub fn recall(
    snapshot: &Snapshot,
    flag: &CompiledFlag,
    evaluation: &Evaluation<'_>,
) -> Option<serde_json::Value> {
    let mut fields = serde_json::Map::new();
    fields.extend(
        audience(flag, evaluation).map(|audience| ("audience".to_owned(), json!(audience))),
    );
    if let Some(limit) = stale_limit(snapshot, flag) {
        fields.insert("staleAfterMs".to_owned(), limit.after_ms.into());
        let safe = limit
            .safe
            .map(|(variant, value)| json!({ "variant": variant, "value": Json(value) }));
        fields.extend(safe.map(|safe| ("safe".to_owned(), safe)));
    }
    (!fields.is_empty()).then_some(fields.into())
}

/// Adds that field to the answer that ends the body.
pub fn add_recall(body: &mut Vec<u8>, recall: Option<&serde_json::Value>) {
    if let Some(recall) = recall {
        body.pop();
        body.extend_from_slice(br#","featureops":"#);
        append(body, recall);
        body.push(b'}');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_floats_keep_their_point() {
        let mut body = Vec::new();
        write(
            &mut body,
            "a\"b\n",
            "SPLIT",
            Some(("é\\", &Value::from(1.0), true)),
            None,
        );
        let expected =
            r#"{"key":"a\"b\n","reason":"SPLIT","variant":"é\\","value":1.0,"metadata":{}}"#;
        assert_eq!(String::from_utf8(body).unwrap(), expected);
    }
}
