//! Finds a message's fields in JSON, without building the values that are not mapped.

use std::borrow::Cow;
use std::fmt;

use featureops_values::json::read;
use featureops_values::{IdFlaw, UnitId};
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

/// Paths of one field whose values are all kept, because the first may be of no use.
const CANDIDATES: usize = 4;

/// The JSON at the best paths of a field that matched, with their ranks, best first.
pub(super) type Found<'a> = [Option<(usize, &'a str)>; CANDIDATES];

/// A tree of the mapped paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Node {
    key: String,
    /// Field index and rank of each path that ends here.
    fields: Vec<(usize, usize)>,
    children: Vec<Node>,
}

impl Node {
    pub fn insert(&mut self, path: &str, field: (usize, usize)) {
        if path.is_empty() {
            return self.fields.push(field);
        }
        let (key, rest) = path.split_once('.').unwrap_or((path, ""));
        match self.children.iter_mut().find(|child| child.key == key) {
            Some(child) => child.insert(rest, field),
            None => {
                let mut child = Self {
                    key: key.to_owned(),
                    ..Self::default()
                };
                child.insert(rest, field);
                self.children.push(child);
            }
        }
    }

    pub fn collect<'a>(&self, json: &'a str, found: &mut [Found<'a>]) -> serde_json::Result<()> {
        if matches!(json, "null" | "\"\"") {
            return Ok(());
        }
        for &(field, rank) in &self.fields {
            let mut next = Some((rank, json));
            for slot in found.get_mut(field).into_iter().flatten() {
                if slot.is_none_or(|(held, _)| next.is_some_and(|(rank, _)| rank < held)) {
                    std::mem::swap(slot, &mut next);
                }
            }
        }

        if self.children.is_empty() {
            return Ok(());
        }
        members(json, |key, value| {
            match self.children.iter().find(|child| child.key == key) {
                Some(child) => child.collect(value, found),
                None => Ok(()),
            }
        })
    }
}

struct Members<F>(F);

impl<'a, F: FnMut(Cow<'a, str>, &'a str) -> serde_json::Result<()>> Visitor<'a> for Members<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = scalar(key.get()).unwrap_or_default();
            self.0(name, value.get()).map_err(serde::de::Error::custom)?;
        }
        Ok(())
    }
}

/// Visits the name and the JSON of each member. What is no object has none.
pub(super) fn members<'a>(
    json: &'a str,
    visit: impl FnMut(Cow<'a, str>, &'a str) -> serde_json::Result<()>,
) -> serde_json::Result<()> {
    if !json.starts_with('{') {
        return Ok(());
    }
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_map(Members(visit))?;
    parser.end()
}

/// Numbers keep their digits, so a 64-bit user id is not rounded.
pub(super) fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'"' if !json.contains('\\') => json.get(1..json.len() - 1).map(Cow::Borrowed),
        // The parser that skipped this string has let half of a surrogate pair pass.
        b'"' => read(json.as_bytes(), |text| {
            serde_json::from_slice::<String>(text)
        })
        .ok()
        .map(Cow::Owned),
        b'{' | b'[' => None,
        _ => Some(Cow::Borrowed(json)),
    }
}

/// The id that a JSON value stands for. The number 17.0 is the id 17, as in an evaluation.
pub(super) fn unit_id(json: &str) -> Result<Cow<'_, str>, IdFlaw> {
    let text = scalar(json).ok_or(IdFlaw::WrongType)?;
    let is_integer = || json.bytes().all(|byte| matches!(byte, b'-' | b'0'..=b'9'));
    if json.starts_with('"') || is_integer() {
        UnitId::of_text(&text)?;
        return Ok(text);
    }

    // Only a number beyond a double's range fails here.
    let value: serde_json::Value = serde_json::from_str(json).map_err(|_| IdFlaw::Missing)?;
    Ok(UnitId::of_json(&value)?.as_str().to_owned().into())
}
