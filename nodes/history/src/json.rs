//! Reads a few named values from a row's JSON without building the others.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use prost_types::Value;
use prost_types::value::Kind;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};

/// Stands for all properties of an event that kept none.
const ALL: &str = "*";

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Wanted<'w> {
    names: &'w [String],
    values: &'w mut [Option<Value>],
}

impl<'a> Visitor<'a> for Wanted<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(Name(name)) = map.next_key()? {
            match self
                .names
                .iter()
                .position(|wanted_name| *wanted_name == name)
                .and_then(|at| self.values.get_mut(at))
            {
                Some(slot) => *slot = Some(featureops_values::json::value(map.next_value()?)),
                None => {
                    map.next_value::<IgnoredAny>()?;
                    if name == ALL {
                        self.values.fill(Some(Kind::NullValue(0).into()));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Fills `values` in the order of `names`. A property that was sent but not kept is null.
pub fn pick(json: &[u8], names: &[String], values: &mut [Option<Value>]) {
    values.fill(None);
    if json.len() > 2
        && let Ok(text) = str::from_utf8(json)
    {
        // The node wrote it, and the file's checksum has been verified.
        let _ = serde_json::Deserializer::from_str(text).deserialize_map(Wanted { names, values });
    }
}

pub fn all(json: &[u8]) -> BTreeMap<String, Value> {
    featureops_values::json::object(serde_json::from_slice(json).unwrap_or_default()).fields
}

pub fn hash(value: &Value) -> Option<i64> {
    match &value.kind {
        Some(Kind::StringValue(text)) => text.parse().ok(),
        _ => None,
    }
}

/// The hashes of an event's randomization attributes.
pub fn hashes(json: &[u8]) -> impl Iterator<Item = i64> {
    let fields = if json.contains(&b'#') {
        all(json)
    } else {
        BTreeMap::new()
    };
    fields
        .into_iter()
        .filter(|(name, _)| name.starts_with('#'))
        .filter_map(|(_, value)| hash(&value))
}

/// A value as a segment's label. `None` for what is no scalar.
pub fn label(value: &Value) -> Option<String> {
    match value.kind.as_ref()? {
        Kind::StringValue(text) => Some(text.clone()).filter(|text| !text.is_empty()),
        Kind::NumberValue(number) => Some(number.to_string()),
        Kind::BoolValue(value) => Some(value.to_string()),
        _ => None,
    }
}
