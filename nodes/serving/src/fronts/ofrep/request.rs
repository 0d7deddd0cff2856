//! Reads the context of a request in one pass.

use std::borrow::Cow;
use std::fmt;

use featureops_evaluation::{MAX_SAFE_INTEGER, TARGETING_KEY_ATTRIBUTE};
use prost_types::{Struct, Value};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::fronts::json;

pub fn context(body: &[u8]) -> serde_json::Result<Option<Struct>> {
    let mut parser = serde_json::Deserializer::from_slice(body);
    let context = parser.deserialize_map(Request)?;
    parser.end().map(|()| context)
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Request;

impl<'a> Visitor<'a> for Request {
    type Value = Option<Struct>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut context = None;
        while let Some(Name(name)) = map.next_key()? {
            if name == "context" {
                context = map.next_value::<Option<Attributes>>()?.map(|attributes| attributes.0);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(context)
    }
}

#[derive(Default)]
struct Attributes(Struct);

impl<'a> Deserialize<'a> for Attributes {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'a> Visitor<'a> for Attributes {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, given)) = map.next_entry::<String, serde_json::Value>()? {
            // A double would round a 64-bit id.
            let size = || given.as_u64().or_else(|| given.as_i64().map(i64::unsigned_abs));
            let is_long_id =
                name == TARGETING_KEY_ATTRIBUTE && size().is_some_and(|size| size > MAX_SAFE_INTEGER as u64);
            self.0
                .fields
                .insert(name, if is_long_id { Value::from(given.to_string()) } else { json::value(given) });
        }
        Ok(self)
    }
}
