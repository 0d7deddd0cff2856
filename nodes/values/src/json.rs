//! Reads the JSON that applications send, and writes values as JSON: whole numbers without a point, as clients compare them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};
use serde::{Serialize, Serializer};

use crate::number::as_integer;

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
pub(crate) fn is_long_id(token: &[u8], before: &[u8]) -> bool {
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

/// Parses the JSON of an application, with its long ids as text. If `parse` refuses it, it gets the [`repaired`] text.
///
/// # Errors
/// The text has a flaw that cannot be repaired, or `parse` refuses what it says.
pub fn read<T>(
    json: &[u8],
    parse: impl Fn(&[u8]) -> serde_json::Result<T>,
) -> serde_json::Result<T> {
    parse(&quote_long_ids(json)).or_else(|error| match repaired(json) {
        Cow::Borrowed(_) => Err(error),
        Cow::Owned(repaired_json) => parse(&quote_long_ids(&repaired_json)),
    })
}

/// The text without the flaws that JSON libraries are known to write. Valid JSON is borrowed, and a second repair changes nothing.
///
/// Invalid UTF-8 and half of an escaped surrogate pair become U+FFFD. A raw control character in a string is escaped.
/// A number that is not finite, such as `NaN` or `1e999`, becomes `null`. The result may be six times as long.
#[must_use]
pub fn repaired(json: &[u8]) -> Cow<'_, [u8]> {
    match String::from_utf8_lossy(json) {
        Cow::Borrowed(_) => with_tokens_repaired(json),
        Cow::Owned(text) => Cow::Owned(with_tokens_repaired(text.as_bytes()).into_owned()),
    }
}

/// A character, an escape, a word or a number.
struct Token {
    length: usize,
    replacement: Option<Cow<'static, str>>,
}

impl Token {
    const fn sound(length: usize) -> Self {
        Self {
            length,
            replacement: None,
        }
    }

    /// The token at the front of the rest of a string.
    fn in_string(rest: &[u8]) -> Self {
        const ESCAPE_BYTES: usize = 6;
        let escaped_at = |at: usize| {
            let digits = rest.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
            u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };

        match rest {
            [b'\\', ..] => match (escaped_at(0), escaped_at(ESCAPE_BYTES)) {
                (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => Self::sound(2 * ESCAPE_BYTES),
                (Some(0xd800..=0xdfff), _) => Self {
                    length: ESCAPE_BYTES,
                    replacement: Some(r"\ufffd".into()),
                },
                _ => Self::sound(2),
            },
            [control @ 0..=0x1f, ..] => Self {
                length: 1,
                replacement: Some(format!("\\u{control:04x}").into()),
            },
            _ => Self::sound(1),
        }
    }

    /// The token at the front of text that is outside strings.
    fn outside_strings(rest: &[u8]) -> Self {
        let word = rest
            .split(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte))
            .next()
            .unwrap_or_default();
        let number = str::from_utf8(word)
            .ok()
            .and_then(|text| text.parse::<f64>().ok());

        match number {
            Some(number) if !number.is_finite() => Self {
                length: word.len(),
                replacement: Some("null".into()),
            },
            _ => Self::sound(word.len().max(1)),
        }
    }
}

fn with_tokens_repaired(json: &[u8]) -> Cow<'_, [u8]> {
    let mut repaired_json = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut in_string = false;
    while let Some(rest @ [byte, ..]) = json.get(at..) {
        in_string ^= *byte == b'"';
        let token = if in_string {
            Token::in_string(rest)
        } else {
            Token::outside_strings(rest)
        };

        if let Some(replacement) = token.replacement {
            repaired_json.extend_from_slice(json.get(copied..at).unwrap_or_default());
            repaired_json.extend_from_slice(replacement.as_bytes());
            copied = at + token.length;
        }
        at += token.length;
    }

    if repaired_json.is_empty() {
        return Cow::Borrowed(json);
    }
    repaired_json.extend_from_slice(json.get(copied..).unwrap_or_default());
    Cow::Owned(repaired_json)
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
    fn a_repair_changes_only_the_flawed_values() {
        let cases: [(&[u8], &str); 6] = [
            (
                br#"["a\ud83d","\ude00b","\uD83D\ud83d\ude00"]"#,
                r#"["a\ufffd","\ufffdb","\ufffd\ud83d\ude00"]"#,
            ),
            (br#"{"\udc00":"\ud83d\n"}"#, r#"{"\ufffd":"\ufffd\n"}"#),
            (b"[\"cut \xf0\x9f\",1]", "[\"cut \u{fffd}\",1]"),
            (b"[\n\"a\tb\"]", "[\n\"a\\u0009b\"]"),
            (
                br#"{"a":NaN,"b":[Infinity,-Infinity,-1e999,1e308]}"#,
                r#"{"a":null,"b":[null,null,null,1e308]}"#,
            ),
            (br#"["NaN\\",NaN,"\"NaN"]"#, r#"["NaN\\",null,"\"NaN"]"#),
        ];

        for (flawed, expected) in cases {
            assert_eq!(str::from_utf8(&repaired(flawed)), Ok(expected));
            assert!(serde_json::from_str::<serde_json::Value>(expected).is_ok());
            assert!(matches!(repaired(expected.as_bytes()), Cow::Borrowed(_)));
        }

        for same in [r#""\\ud83d""#, r#""\ud8"#, r#""\"#, "[true,Nancy]", ""] {
            assert!(
                matches!(repaired(same.as_bytes()), Cow::Borrowed(_)),
                "{same}"
            );
        }
    }

    #[test]
    fn a_repaired_text_keeps_its_long_ids() {
        let parsed = |json: &[u8]| {
            read(json, |text| {
                serde_json::from_slice::<serde_json::Value>(text)
            })
        };
        assert_eq!(
            parsed(b"[NaN,9007199254740993]").unwrap(),
            serde_json::json!([null, "9007199254740993"])
        );
        assert!(parsed(b"[NaN,").unwrap_err().is_eof());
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
