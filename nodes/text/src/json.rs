//! JSON of values: whole numbers without a point, as clients compare them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use featureops_evaluation::as_integer;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};
use serde::{Serialize, Serializer};

/// A value that is written as JSON.
pub struct Json<'a>(pub &'a Value);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0.kind {
            None | Some(Kind::NullValue(_)) => serializer.serialize_unit(),
            Some(Kind::BoolValue(value)) => serializer.serialize_bool(*value),
            Some(Kind::NumberValue(number)) => match as_integer(self.0) {
                Some(integer) => serializer.serialize_i64(integer),
                None => serializer.serialize_f64(*number),
            },
            Some(Kind::StringValue(text)) => serializer.serialize_str(text),
            Some(Kind::ListValue(list)) => serializer.collect_seq(list.values.iter().map(Json)),
            Some(Kind::StructValue(object)) => fields(&object.fields, serializer),
        }
    }
}

/// Metadata, an empty object if there is none.
pub struct Object<'a>(pub Option<&'a Struct>);

impl Serialize for Object<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Some(object) => fields(&object.fields, serializer),
            None => serializer.collect_map(std::iter::empty::<(&str, &str)>()),
        }
    }
}

fn fields<S: Serializer>(
    fields: &BTreeMap<String, Value>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(fields.iter().map(|(key, value)| (key, Json(value))))
}

/// The value of a JSON text. serde_json has bounded its depth.
#[must_use]
pub fn value(json: serde_json::Value) -> Value {
    let kind = match json {
        serde_json::Value::Null => Kind::NullValue(0),
        serde_json::Value::Bool(value) => Kind::BoolValue(value),
        serde_json::Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or(f64::NAN)),
        serde_json::Value::String(text) => Kind::StringValue(text),
        serde_json::Value::Array(values) => Kind::ListValue(ListValue {
            values: values.into_iter().map(value).collect(),
        }),
        serde_json::Value::Object(fields) => Kind::StructValue(object(fields)),
    };
    Value { kind: Some(kind) }
}

/// Whether the text has more than `limit` objects, found without parsing it: a parsed object takes 600 bytes or more.
#[must_use]
pub fn has_more_objects_than(json: &[u8], limit: usize) -> bool {
    let mut in_string = false;
    let mut escaped = false;
    let mut objects = json.iter().filter(|byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
        **byte == b'{' && !in_string
    });
    json.len() > limit && objects.nth(limit).is_some()
}

/// Whether a JSON number, which follows the text `before`, is an id that needs more digits than a double keeps.
fn is_long_id(token: &[u8], before: &[u8]) -> bool {
    const EXACT: u128 = 1 << 53;
    let Some(number) = str::from_utf8(token)
        .ok()
        .and_then(|text| text.parse::<i128>().ok())
    else {
        return false;
    };
    let name = before
        .trim_ascii_end()
        .strip_suffix(b":")
        .unwrap_or_default()
        .trim_ascii_end();
    let size = number.unsigned_abs();
    // flagd's `fractional` hashes 2^53 as a number, and JavaScript writes a double such as 1e20 with all its digits.
    let is_double =
        size == EXACT || (size >= 1 << 64 && (number as f64).to_string().as_bytes() == token);
    size >= EXACT && (!is_double || name.ends_with(b"\"targetingKey\""))
}

/// A context's JSON text with quotes around each long id, which a double would round.
#[must_use]
pub fn quote_long_ids(json: &[u8]) -> Cow<'_, [u8]> {
    let mut quoted = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut in_string = false;
    while let Some(rest @ [byte, ..]) = json.get(at..) {
        let mut length = 1 + usize::from(*byte == b'\\');
        in_string ^= *byte == b'"';
        if !in_string && matches!(byte, b'-' | b'0'..=b'9') {
            let token = rest
                .split(|next_byte| !next_byte.is_ascii_digit() && !b"+-.eE".contains(next_byte))
                .next();
            let token = token.unwrap_or_default();
            length = token.len();
            if length > 15 && is_long_id(token, json.get(..at).unwrap_or_default()) {
                quoted.extend(
                    [
                        json.get(copied..at).unwrap_or_default(),
                        b"\"",
                        token,
                        b"\"",
                    ]
                    .concat(),
                );

                copied = at + length;
            }
        }

        at += length;
    }

    if quoted.is_empty() {
        return Cow::Borrowed(json);
    }
    quoted.extend(json.get(copied..).unwrap_or_default());
    Cow::Owned(quoted)
}

/// Adds an attribute to a context. As in a rule, a dot in its name descends into an object.
pub fn put_attribute(
    context: &mut serde_json::Map<String, serde_json::Value>,
    name: &str,
    value: serde_json::Value,
) {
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

/// A context that was already parsed, as a node reads its text: with each long id as text.
#[must_use]
pub fn context(mut fields: serde_json::Map<String, serde_json::Value>) -> Struct {
    fields.values_mut().for_each(keep_long_ids);
    object(fields)
}

fn keep_long_ids(json: &mut serde_json::Value) {
    match json {
        serde_json::Value::Array(items) => items.iter_mut().for_each(keep_long_ids),
        serde_json::Value::Object(fields) => fields.values_mut().for_each(keep_long_ids),
        serde_json::Value::Number(number) => {
            let digits = number.to_string();
            if is_long_id(digits.as_bytes(), b"") {
                *json = digits.into();
            }
        }
        _ => {}
    }
}

/// The object of a JSON text.
#[must_use]
pub fn object(fields: serde_json::Map<String, serde_json::Value>) -> Struct {
    Struct {
        fields: fields
            .into_iter()
            .map(|(key, json)| (key, value(json)))
            .collect(),
    }
}

/// The fields of a JSON object.
#[must_use]
pub fn parse_fields(text: &str) -> Option<BTreeMap<String, Value>> {
    serde_json::from_str(text)
        .ok()
        .map(|fields| object(fields).fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_numbers_that_a_double_would_round_get_quotes() {
        let quoted =
            |text: &str| String::from_utf8(quote_long_ids(text.as_bytes()).into_owned()).unwrap();
        assert_eq!(
            quoted(
                r#"{"a":[9007199254740993,-76561198000000001],"b\"":{"c":18446744073709551617}}"#
            ),
            r#"{"a":["9007199254740993","-76561198000000001"],"b\"":{"c":"18446744073709551617"}}"#
        );

        assert_eq!(
            quoted(r#"{"targetingKey" : 9007199254740992}"#),
            r#"{"targetingKey" : "9007199254740992"}"#
        );

        for same in [
            "9007199254740991",
            r#"{"a":-9007199254740992,"b":[300000000000000000000,-123456789012345680000]}"#,
            "[0.90071992547409925,90071992547409925.5,90071992547409925e3]",
            r#"["\"90071992547409925","\\","90071992547409925"]"#,
            r#""\"#,
        ] {
            assert_eq!(quoted(same), same);
        }
    }

    #[test]
    fn braces_in_strings_are_not_objects() {
        let json = br#"{"a": "{\"{\\", "b": [{}]}"#;
        assert!(has_more_objects_than(json, 1) && !has_more_objects_than(json, 2));
    }

    #[test]
    fn what_was_read_is_written_again() {
        for text in [
            r#"{"a":[1,-2.5,true,null,"x"],"b":{}}"#,
            "9007199254740991",
            "0.1",
            r#""""#,
        ] {
            let value = value(serde_json::from_str(text).unwrap());
            assert_eq!(serde_json::to_string(&Json(&value)).unwrap(), text);
        }
        assert_eq!(serde_json::to_string(&Object(None)).unwrap(), "{}");
    }
}
