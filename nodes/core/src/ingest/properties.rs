//! Chooses the properties and attributes that the history keeps, and writes them as JSON.
//!
//! Text may name a person, so it is kept only if its name is on a list. So are numbers whose names suggest an id.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use featureops_evaluation::{ANONYMOUS_ID_ATTRIBUTE, RECEIPT_ATTRIBUTE, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::log::event_log::Name;
use featureops_values::json::Json;
use prost::Message as _;
use prost_types::Value;
use prost_types::value::Kind;

use crate::limits::{ATTRIBUTE_BYTES_MAX, ATTRIBUTES_MAX};

/// Common categories. Sorted.
pub const DEFAULT_KEEP: &[&str] = &[
    "appVersion",
    "app_version",
    "beta",
    "bot",
    "brand",
    "browser",
    "campaign",
    "category",
    "channel",
    "country",
    "currency",
    "device",
    "deviceType",
    "device_type",
    "employee",
    "internal",
    "isBot",
    "isStaff",
    "is_bot",
    "is_staff",
    "kind",
    "language",
    "locale",
    "medium",
    "method",
    "os",
    "paymentMethod",
    "payment_method",
    "plan",
    "platform",
    "region",
    "role",
    "source",
    "staff",
    "status",
    "step",
    "tier",
    "type",
    "version",
];
/// Marks an event whose properties did not fit in its batch.
pub const ALL_DROPPED: &str = r#"{"*":null}"#;
/// Starts the names that the node adds.
pub const OWN_PREFIX: char = '#';
/// Lists the segments that a user was in at their exposure.
pub const SEGMENTS: &str = "#segments";
/// Earlier releases looked only at this many segments with conditions, the first by key.
pub const MAX_SEGMENTS: usize = 100;
const MAX_DEPTH: usize = 4;
const MAX_NAME_BYTES: usize = 200;
const MAX_NAMES: usize = 64;
const MAX_TEXT_BYTES: usize = 1_024;
const MAX_LIST_VALUES: usize = 64;

fn is_identifier(name: &str) -> bool {
    const PERSONAL: [&str; 16] = [
        "id",
        "user",
        "uid",
        "userid",
        "phone",
        "zip",
        "postcode",
        "ssn",
        "ip",
        "lat",
        "lon",
        "latitude",
        "longitude",
        "birthdate",
        "birthday",
        "dob",
    ];

    let last = name.rsplit(['.', '_', '-', ' ']).next().unwrap_or(name);
    name.ends_with("Id")
        || name.ends_with("ID")
        || PERSONAL.iter().any(|word| last.eq_ignore_ascii_case(word))
        || name.starts_with("phone")
}

/// Whether text is a boolean as a CSV file spells it. PostgreSQL writes `t` and `f`, but `f` is also a gender.
fn spells_boolean(name: &str, text: &str) -> bool {
    let names_gender = || {
        let name = name.to_ascii_lowercase();
        name.contains("gender") || name.ends_with("sex")
    };

    text.eq_ignore_ascii_case("true")
        || text.eq_ignore_ascii_case("false")
        || (matches!(text, "t" | "f") && !names_gender())
}

fn fits(value: &Value, in_list: bool) -> bool {
    match &value.kind {
        Some(Kind::StringValue(text)) => text.len() <= MAX_TEXT_BYTES,
        Some(Kind::NumberValue(number)) => number.is_finite(),
        Some(Kind::BoolValue(_)) => true,
        Some(Kind::ListValue(list)) => {
            !in_list
                && list.values.len() <= MAX_LIST_VALUES
                && list.values.iter().all(|list_value| fits(list_value, true))
        }
        _ => false,
    }
}

/// Shrinks an analytics event's properties, which may be far more than an event takes. What is large and not `wanted` is emptied,
/// so that it is still reported as not kept. Room is left for two more.
pub fn fit(attributes: &mut BTreeMap<String, Value>, wanted: &dyn Fn(&str) -> bool) {
    let size = |attributes: &BTreeMap<String, Value>| {
        attributes
            .iter()
            .map(|(name, value)| name.len() + value.encoded_len())
            .sum::<usize>()
    };

    let room = ATTRIBUTE_BYTES_MAX - 2 * MAX_TEXT_BYTES;
    if size(attributes) > room {
        let large = attributes
            .iter_mut()
            .filter(|(name, value)| value.encoded_len() > 32 && !wanted(name));
        large.for_each(|(_, value)| *value = "".into());
    }

    let is_number =
        |value: &Value| matches!(value.kind, Some(Kind::NumberValue(_) | Kind::BoolValue(_)));
    let mut spare: Vec<(bool, String)> = Vec::new();
    if attributes.len() + 2 > ATTRIBUTES_MAX {
        spare.extend(
            attributes
                .iter()
                .filter(|(name, _)| !wanted(name))
                .map(|(name, value)| (is_number(value), name.clone())),
        );

        spare.sort();
    }

    for (_, name) in spare
        .iter()
        .take((attributes.len() + 2).saturating_sub(ATTRIBUTES_MAX))
    {
        attributes.remove(name);
    }
}

/// Writes one JSON object, and nothing if it stays empty.
pub struct Object<'o> {
    out: &'o mut String,
    start: usize,
}

impl<'o> Object<'o> {
    pub fn new(out: &'o mut String) -> Self {
        Self {
            start: out.len(),
            out,
        }
    }

    fn text(&mut self, text: &str) {
        if text
            .bytes()
            .any(|byte| byte < 0x20 || byte == b'"' || byte == b'\\')
        {
            self.out
                .push_str(&serde_json::to_string(text).unwrap_or_default());
        } else {
            self.out.extend(["\"", text, "\""]);
        }
    }

    fn name(&mut self, name: &str) {
        self.out.push(if self.out.len() == self.start {
            '{'
        } else {
            ','
        });
        self.text(name);
        self.out.push(':');
    }

    /// A value that cannot be kept is left out.
    pub fn add(&mut self, name: &str, value: &Value) {
        if !fits(value, false) {
            return;
        }
        self.name(name);
        match &value.kind {
            Some(Kind::StringValue(text)) => self.text(text),
            Some(Kind::NumberValue(number)) if number.abs() < 1e15 && number.fract() == 0.0 => {
                write!(self.out, "{}", *number as i64).unwrap_or_default();
            }
            Some(Kind::NumberValue(number)) => write!(self.out, "{number:?}").unwrap_or_default(),
            _ => self.out.push_str(
                &serde_json::to_string(&Json(value)).unwrap_or_else(|_| "null".to_owned()),
            ),
        }
    }

    /// A list that the node makes, which is kept whole at any length. An empty one is left out.
    pub fn add_list<'t>(&mut self, name: &str, items: impl Iterator<Item = &'t str>) {
        let mut items = items.peekable();
        if items.peek().is_none() {
            return;
        }

        self.name(name);
        for (at, item) in items.enumerate() {
            self.out.push(if at == 0 { '[' } else { ',' });
            self.text(item);
        }
        self.out.push(']');
    }

    /// The hash of an attribute that an experiment is randomized by. It is text, because JSON readers round large numbers.
    pub fn add_hash(&mut self, attribute: &str, hash: u64) {
        let (name, value) = account_property(attribute, hash);
        self.add(&name, &value);
    }

    /// Returns its length.
    pub fn finish(self) -> usize {
        if self.out.len() > self.start {
            self.out.push('}');
        }
        self.out.len() - self.start
    }
}

/// The names that are kept besides [`DEFAULT_KEEP`].
#[derive(Debug, Clone, Copy)]
pub struct Keep<'k> {
    pub(crate) listed: &'k [String],
    /// Numbers and booleans that are kept only like text.
    pub(crate) unwanted: &'k [String],
    pub(crate) read_by_metrics: Option<&'k BTreeSet<String>>,
}

impl Keep<'_> {
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        DEFAULT_KEEP.binary_search(&name).is_ok()
            || self.listed.iter().any(|listed_name| listed_name == name)
            || self
                .read_by_metrics
                .is_some_and(|names| names.contains(name))
    }

    /// Whether the name, or one nested in it, is kept.
    #[must_use]
    pub fn reaches(&self, name: &str) -> bool {
        let mut others = self
            .listed
            .iter()
            .chain(self.read_by_metrics.into_iter().flatten());
        self.has(name)
            || others.any(|kept_name| {
                kept_name
                    .strip_prefix(name)
                    .is_some_and(|rest| rest.starts_with('.'))
            })
    }

    /// Writes an event's properties with dotted names. One that is not kept is null, so that a query can tell it from one
    /// that was never sent.
    pub(crate) fn write(
        &self,
        object: &mut Object<'_>,
        fields: &BTreeMap<String, Value>,
        prefix: &str,
        depth: usize,
        seen: &mut Name,
    ) {
        for (key, value) in fields {
            let joined;
            let name = if prefix.is_empty() {
                key
            } else {
                joined = format!("{prefix}.{key}");
                &joined
            };

            let is_own = [
                TARGETING_KEY_ATTRIBUTE,
                ANONYMOUS_ID_ATTRIBUTE,
                RECEIPT_ATTRIBUTE,
            ]
            .contains(&name.as_str());

            if is_own || name.len() > MAX_NAME_BYTES || name.starts_with(OWN_PREFIX) {
                continue;
            }
            let is_kept = match &value.kind {
                None | Some(Kind::NullValue(_)) => continue,
                Some(Kind::StructValue(inner)) if depth < MAX_DEPTH => {
                    if self.has(name) {
                        object.name(name);
                        object.out.push_str("{}");
                    }

                    self.write(object, &inner.fields, name, depth + 1, seen);
                    continue;
                }
                Some(Kind::StringValue(text)) if !spells_boolean(name, text) => self.has(name),
                Some(Kind::NumberValue(_) | Kind::BoolValue(_) | Kind::StringValue(_)) => {
                    !(is_identifier(name) || self.unwanted.contains(name)) || self.has(name)
                }
                _ => self.has(name),
            } && fits(value, false);

            let names = if is_kept {
                object.add(name, value);
                &mut seen.kept
            } else {
                object.name(name);
                object.out.push_str("null");
                &mut seen.not_kept
            };

            if names.len() < MAX_NAMES && !names.contains(name) {
                names.push(name.clone());
            }
        }
    }
}

/// The property under which the history has the hash of an attribute that an experiment is randomized by.
#[must_use]
pub fn account_property(attribute: &str, hash: u64) -> (String, Value) {
    let text = hash.cast_signed().to_string();
    (format!("{OWN_PREFIX}{attribute}"), text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_text_and_numbers_that_are_no_ids_are_kept() {
        assert!(DEFAULT_KEEP.is_sorted());
        let sent = serde_json::json!({"category": "a\"b", "coupon": "X1", "email": "ada@example.com", "userId": 7, "paid": true,
            "cart": {"total": 2.5, "note": "hi"}, "anonymousId": "a1", "gone": null, "#accountId": "1", "tags": ["x"]});
        let fields = featureops_values::json::object(sent.as_object().unwrap().clone()).fields;
        let mut out = String::new();
        let mut seen = Name::default();
        let mut object = Object::new(&mut out);
        Keep {
            listed: &["coupon".to_owned()],
            unwanted: &[],
            read_by_metrics: None,
        }
        .write(&mut object, &fields, "", 0, &mut seen);

        object.finish();
        let kept = serde_json::json!({"category": "a\"b", "coupon": "X1", "email": null, "userId": null, "paid": true,
            "cart.total": 2.5, "cart.note": null, "tags": null});
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&out).unwrap(),
            kept
        );

        assert_eq!(seen.not_kept, ["cart.note", "email", "tags", "userId"]);
    }

    #[test]
    fn booleans_from_a_text_file_are_kept_like_others() {
        let sent = serde_json::json!({"gift": "True", "trial": "f", "gender": "f", "ship_to": "NO", "smoker": "true"});
        let fields = featureops_values::json::object(sent.as_object().unwrap().clone()).fields;
        let mut out = String::new();
        let mut seen = Name::default();
        Keep {
            listed: &[],
            unwanted: &["smoker".to_owned()],
            read_by_metrics: None,
        }
        .write(&mut Object::new(&mut out), &fields, "", 0, &mut seen);

        assert_eq!(seen.kept, ["gift", "trial"]);
        assert_eq!(seen.not_kept, ["gender", "ship_to", "smoker"]);
    }
}
