//! The names and types of the attributes that contexts come with, for suggestions and lints. No values are kept here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::{RECEIPT_ATTRIBUTE, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::v1::SeenAttribute;
use prost_types::Struct;
use prost_types::value::Kind;

use super::sample::attribute;

const MAX_NAMES: usize = 256;
const MAX_NAME_BYTES: usize = 64;
const MAX_VALUES: usize = 20;

#[derive(Default)]
pub struct Names(BTreeMap<String, BTreeSet<&'static str>>);

impl Names {
    pub fn is_full(&self) -> bool {
        self.0.len() >= MAX_NAMES
    }

    pub fn add(&mut self, prefix: &str, object: &Struct) {
        for (name, value) in object.fields.iter().take(MAX_NAMES) {
            if prefix.len() + name.len() > MAX_NAME_BYTES
                || name.starts_with('$')
                || name == RECEIPT_ATTRIBUTE
            {
                continue;
            }

            let kind = match &value.kind {
                Some(Kind::StringValue(_)) => "text",
                Some(Kind::NumberValue(_)) => "number",
                Some(Kind::BoolValue(_)) => "boolean",
                Some(Kind::ListValue(_)) => "list",
                Some(Kind::StructValue(inner)) => {
                    self.add(&format!("{prefix}{name}."), inner);
                    continue;
                }
                _ => continue,
            };

            let path = [prefix, name].concat();
            if self.0.len() < MAX_NAMES || self.0.contains_key(&path) {
                self.0.entry(path).or_default().insert(kind);
            }
        }
    }

    pub fn list(&self) -> Vec<SeenAttribute> {
        let seen = |(name, types): (&String, &BTreeSet<&str>)| SeenAttribute {
            name: name.clone(),
            types: types.iter().map(|kind| (*kind).to_owned()).collect(),
            values: Vec::new(),
        };
        self.0.iter().map(seen).collect()
    }
}

/// Joins the names that several nodes have listed, and adds each one's frequent values in a sample.
pub fn describe<'a>(
    listed: impl Iterator<Item = &'a SeenAttribute>,
    sample: &[Struct],
) -> Vec<SeenAttribute> {
    let mut all = BTreeMap::<&str, BTreeSet<&String>>::new();
    for seen in listed {
        all.entry(&seen.name).or_default().extend(&seen.types);
    }

    let describe = |(name, types): (&str, BTreeSet<&String>)| {
        let mut counts = BTreeMap::<&str, usize>::new();
        for context in sample.iter().filter(|_| name != TARGETING_KEY_ATTRIBUTE) {
            if let Some(Kind::StringValue(text)) =
                attribute(context, name).and_then(|value| value.kind.as_ref())
            {
                *counts.entry(text).or_default() += 1;
            }
        }

        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let values = counts
            .into_iter()
            .take(MAX_VALUES)
            .map(|(text, _)| text.to_owned())
            .collect();

        SeenAttribute {
            name: name.to_owned(),
            types: types.into_iter().cloned().collect(),
            values,
        }
    };

    all.into_iter().map(describe).collect()
}
