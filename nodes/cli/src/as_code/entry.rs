//! Changes one entry of a flags file, so that it gives each environment what that should have.
//!
//! Fields that stay keep their spelling and their place. A changed field has one shared value, and an override under
//! `environments` wherever it differs.

use serde_json::{Map, Value as Json};

use super::file::{HAS_LIST, LIST};
use super::source::ENVIRONMENTS;

pub type Fields = Map<String, Json>;

const ABSENT: &str = "absent";

/// An entry in one environment, as `export` would write it. `None`: the environment does not have it.
pub struct Side<'a> {
    pub environment: &'a str,
    /// What the file says now.
    pub said: Option<&'a Fields>,
    pub wanted: Option<&'a Fields>,
}

/// An entry's shared fields, and its overrides by environment.
struct Entry {
    shared: Fields,
    overrides: Fields,
}

/// The entry as it should be written. `None` if no environment has it any more.
pub fn updated(given: Option<&Json>, sides: &[Side<'_>]) -> Option<Json> {
    if sides.iter().all(|side| side.said == side.wanted) {
        return given.cloned();
    }
    let present: Vec<(&Side<'_>, &Fields)> = sides
        .iter()
        .filter_map(|side| Some((side, side.wanted?)))
        .collect();
    if present.is_empty() {
        return None;
    }

    let mut entry = Entry::read(given);
    let mut names: Vec<&String> = present
        .iter()
        .flat_map(|(side, wanted)| {
            wanted
                .keys()
                .chain(side.said.into_iter().flat_map(Fields::keys))
        })
        .collect();

    // An environment that gets the entry for the first time must not inherit a field that it lacks.
    names.extend(
        sides
            .iter()
            .filter_map(|side| side.said)
            .flat_map(Fields::keys),
    );
    names.sort();
    names.dedup();
    for name in names {
        let is_changed = |(side, wanted): &(&Side<'_>, &Fields)| {
            side.said
                .is_none_or(|said| said.get(name) != wanted.get(name))
        };
        if present.iter().any(is_changed) && !(name == HAS_LIST && entry.names_list()) {
            let values = present.iter().map(|(side, wanted)| {
                let value = wanted
                    .get(name)
                    .map(|value| entry.spelled(name, value, sides));
                (side.environment, value)
            });
            entry.set(name, &Vec::from_iter(values));
        }
    }

    for side in sides {
        entry.set_presence(side.environment, side.wanted.is_some());
    }
    Some(entry.write())
}

/// The API's JSON accepts `default_variant` for `defaultVariant`.
fn is_same_name(one: &str, other: &str) -> bool {
    one.replace('_', "").eq_ignore_ascii_case(other)
}

fn find<'f>(fields: &'f Fields, name: &str) -> Option<&'f Json> {
    fields
        .iter()
        .find(|(known, _)| is_same_name(known, name))
        .map(|(_, value)| value)
}

/// Sets or removes a field, under the spelling that it has.
fn put(fields: &mut Fields, name: &str, value: Option<Json>) {
    let spelling = fields
        .keys()
        .find(|known| is_same_name(known, name))
        .cloned();
    let spelling = spelling.unwrap_or_else(|| name.to_owned());
    match value {
        Some(value) => fields.insert(spelling, value),
        None => fields.remove(&spelling),
    };
}

impl Entry {
    fn read(given: Option<&Json>) -> Self {
        let mut shared = given.and_then(Json::as_object).cloned().unwrap_or_default();
        let overrides = match shared.remove(ENVIRONMENTS) {
            Some(Json::Object(overrides)) => overrides,
            _ => Fields::new(),
        };
        Self { shared, overrides }
    }

    fn write(mut self) -> Json {
        self.overrides
            .retain(|_, fields| fields.as_object().is_none_or(|fields| !fields.is_empty()));
        if !self.overrides.is_empty() {
            self.shared
                .insert(ENVIRONMENTS.to_owned(), self.overrides.into());
        }
        self.shared.into()
    }

    fn names_list(&self) -> bool {
        self.shared.contains_key(LIST)
            || self
                .overrides
                .values()
                .any(|fields| fields.get(LIST).is_some())
    }

    fn override_of(&self, environment: &str, name: &str) -> Option<&Json> {
        find(self.overrides.get(environment)?.as_object()?, name)
    }

    /// A value in the file's own words, if the file already says it. The same holds for each rule of a list.
    fn spelled(&self, name: &str, value: &Json, sides: &[Side<'_>]) -> Json {
        let mut spellings: Vec<(&Json, &Json)> = Vec::new();
        for side in sides {
            let written = self
                .override_of(side.environment, name)
                .or_else(|| find(&self.shared, name));
            if let Some((said, written)) = side.said.and_then(|said| said.get(name)).zip(written) {
                spellings.push((said, written));
                spellings.extend(
                    said.as_array()
                        .into_iter()
                        .flatten()
                        .zip(written.as_array().into_iter().flatten()),
                );
            }
        }

        let known = |wanted: &Json| {
            spellings
                .iter()
                .find(|(said, _)| *said == wanted)
                .map(|(_, written)| (*written).clone())
        };
        known(value).unwrap_or_else(|| match value {
            Json::Array(items) => items
                .iter()
                .map(|item| known(item).unwrap_or_else(|| item.clone()))
                .collect(),
            _ => value.clone(),
        })
    }

    /// The value that environments without an override get.
    fn shared_value(&self, name: &str, values: &[(&str, Option<Json>)]) -> Option<Json> {
        let all = || {
            values
                .iter()
                .rev()
                .filter_map(|(environment, value)| Some((environment, value.as_ref()?)))
        };
        let before = find(&self.shared, name);
        let (_, value) = all()
            .find(|(_, value)| Some(*value) == before)
            .or_else(|| {
                all().find(|(environment, _)| {
                    before.is_some() && self.override_of(environment, name).is_none()
                })
            })
            .or_else(|| all().next())?;

        // An override can empty a list, but it cannot take away another field.
        let can_be_shared =
            values.iter().all(|(_, value)| value.is_some()) || value.is_array() && before.is_some();
        can_be_shared.then(|| value.clone())
    }

    fn set(&mut self, name: &str, values: &[(&str, Option<Json>)]) {
        let shared = self.shared_value(name, values);
        for (environment, value) in values {
            let overriding = match (value, &shared) {
                (None, Some(_)) => Some(Json::Array(Vec::new())),
                _ if *value == shared && self.override_of(environment, name) != value.as_ref() => {
                    None
                }
                _ => value.clone(),
            };

            self.set_presence(environment, true);
            let fields = self
                .overrides
                .entry(*environment)
                .or_insert_with(|| Fields::new().into());
            if let Json::Object(fields) = fields {
                put(fields, name, overriding);
            }
        }
        put(&mut self.shared, name, shared);
    }

    fn set_presence(&mut self, environment: &str, is_present: bool) {
        if !is_present {
            self.overrides.insert(environment.to_owned(), ABSENT.into());
        } else if self
            .overrides
            .get(environment)
            .is_some_and(|fields| fields == ABSENT)
        {
            self.overrides.remove(environment);
        }
    }
}
