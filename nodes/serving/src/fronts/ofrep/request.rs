//! Reads the context of a request in one pass.

use std::borrow::Cow;
use std::fmt;

use featureops_values::json;
use prost_types::Struct;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

pub fn context(body: &[u8]) -> serde_json::Result<Option<Struct>> {
    json::read(body, |text| {
        let mut parser = serde_json::Deserializer::from_slice(text);
        let context = parser.deserialize_map(Request)?;
        parser.end().map(|()| context)
    })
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
                context = map
                    .next_value::<Option<Attributes>>()?
                    .map(|attributes| attributes.0);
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
            self.0.fields.insert(name, json::value(given));
        }
        Ok(self)
    }
}
