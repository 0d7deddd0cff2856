//! Tells JSON from YAML and parses either.

use std::collections::BTreeSet;
use std::fmt;

use featureops_proto::internal::byte_order_mark;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::yaml::{self, LeadingZeros};
use crate::{Note, Result};

pub(crate) const MAX_NOTES: usize = 1_000;
const REPEATED_KEY: &str = "duplicate key; the last one is used";

/// Parses one JSON or YAML document. Empty YAML documents are ignored.
///
/// # Errors
/// Names the line and column of a syntax error or an exceeded limit, and the path of a repeated key.
pub fn parse(text: &str) -> Result<Value> {
    let (mut documents, notes) = documents(text, LeadingZeros::Text)?;
    if let Some(repeated) = notes.iter().find(|note| note.message == REPEATED_KEY) {
        return Err(format!(
            "has the key {} twice; remove one, or merge them",
            repeated.path
        ));
    }
    if documents.len() > 1 {
        return Err(format!(
            "has {} documents; put each definition in its own file",
            documents.len()
        ));
    }
    Ok(documents.pop().unwrap_or_default())
}

pub(crate) fn documents(text: &str, zeros: LeadingZeros) -> Result<(Vec<Value>, Vec<Note>)> {
    let text = byte_order_mark::strip(text);
    if ["//", "/*"]
        .into_iter()
        .any(|mark| text.trim_start().starts_with(mark))
    {
        return Err(
            "not readable as JSON: it begins with a comment; remove the comments".to_owned(),
        );
    }

    if !text.trim_start().starts_with(['{', '[']) {
        return yaml::documents(text, zeros);
    }
    json(text).or_else(|error| {
        // YAML accepts some broken JSON with another meaning (`{"a": tru}`), so text that opens like JSON must be JSON.
        let first = text.trim_start_matches(|character: char| {
            character.is_whitespace() || matches!(character, '{' | '[')
        });
        if first.starts_with(['"', '/']) && !text.contains("\n---") {
            return Err(format!("not readable as JSON: {error}"));
        }
        yaml::documents(text, zeros)
    })
}

fn json(text: &str) -> serde_json::Result<(Vec<Value>, Vec<Note>)> {
    let stream = || serde_json::Deserializer::from_str(text);
    let documents = stream()
        .into_iter()
        .collect::<serde_json::Result<Vec<Value>>>()?;
    let mut again = stream();
    let mut duplicates = Duplicates::default();
    documents
        .iter()
        .try_for_each(|_| (&mut duplicates).deserialize(&mut again))?;
    Ok((documents, duplicates.notes))
}

/// Finds repeated keys, which `Value` drops silently.
#[derive(Default)]
struct Duplicates {
    path: String,
    notes: Vec<Note>,
}

impl<'de> DeserializeSeed<'de> for &mut Duplicates {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! ignore {
    ($($method:ident($($kind:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $kind)?) -> std::result::Result<(), E> { Ok(()) })*
    };
}

impl<'de> Visitor<'de> for &mut Duplicates {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    ignore!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<(), A::Error> {
        let parent = self.path.len();
        for index in 0_usize.. {
            self.path.push_str(&format!("[{index}]"));
            let item = items.next_element_seed(&mut *self)?;
            self.path.truncate(parent);
            if item.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> std::result::Result<(), A::Error> {
        let parent = self.path.len();
        let mut seen = BTreeSet::new();
        while let Some(key) = entries.next_key::<String>()? {
            self.path.extend(
                (parent > 0)
                    .then_some('.')
                    .into_iter()
                    .chain(key.chars().take(80)),
            );

            if !seen.insert(key) && self.notes.len() < MAX_NOTES {
                let message = REPEATED_KEY.to_owned();
                self.notes.push(Note {
                    path: self.path.clone(),
                    message,
                });
            }

            entries.next_value_seed(&mut *self)?;
            self.path.truncate(parent);
        }

        Ok(())
    }
}
