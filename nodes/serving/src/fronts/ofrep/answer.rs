//! Writes one flag's answer straight into the response, because a bulk response has hundreds of them.

use featureops_evaluation::{CompiledFlag, as_float};
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use serde::Serialize;

use crate::fronts::json::{Json, Object};

/// Python and Java providers take `1` for an integer, and reject it where the application asked for a float.
pub fn is_float(flag: &CompiledFlag, value: &Value) -> bool {
    matches!(value.kind, Some(Kind::NumberValue(_))) && flag.has_fractions()
}

pub fn append(body: &mut Vec<u8>, value: &impl Serialize) {
    // Neither a `Vec` nor these values can fail.
    let _ = serde_json::to_writer(body, value);
}

fn append_text(body: &mut Vec<u8>, text: &str) {
    if text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\')) {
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
        if is_float { append(body, &as_float(value)) } else { append(body, &Json(value)) }
    }
    if metadata.is_none() {
        return body.extend_from_slice(br#","metadata":{}}"#);
    }
    body.extend_from_slice(br#","metadata":"#);
    append(body, &Object(metadata));
    body.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_floats_keep_their_point() {
        let mut body = Vec::new();
        write(&mut body, "a\"b\n", "SPLIT", Some(("é\\", &Value::from(1.0), true)), None);
        let expected = r#"{"key":"a\"b\n","reason":"SPLIT","variant":"é\\","value":1.0,"metadata":{}}"#;
        assert_eq!(String::from_utf8(body).unwrap(), expected);
    }
}
