//! Checks a definition's size, the depth of its values and its numbers, before anything is copied.

use std::collections::BTreeMap;
use std::fmt::Display;

use featureops_proto::v1::{self, rule};
use featureops_values::number::is_lossless;
use prost_types::Value;
use prost_types::value::Kind;

use crate::limits;
use crate::refusal::{CompileError, Outcome, refused};

const MAX_DISPLAY_NAME_BYTES: usize = 128;

/// Checks the definition's size and every value's depth and numbers, and returns the size in bytes.
pub(crate) fn check_size(flag: &v1::Flag) -> Outcome<usize> {
    if flag.display_name.len() > MAX_DISPLAY_NAME_BYTES {
        return refused("display_name", "", "has more than 128 bytes; shorten it");
    }

    let mut bytes = flag.display_name.len() + flag.description.len() + flag.owner.len();
    bytes += flag.targeting.len();
    for (key, value) in flag.metadata.iter().flat_map(|metadata| &metadata.fields) {
        bytes += key.len() + weigh(value, 1, &|| format!("metadata[{key}]"))?;
    }
    bytes += flag.tags.iter().map(|tag| tag.len() + 16).sum::<usize>();
    for prerequisite in &flag.prerequisites {
        let variants = prerequisite
            .variants
            .iter()
            .map(|variant| variant.len() + 16);

        bytes += 16 + prerequisite.flag.len() + variants.sum::<usize>();
    }

    bytes += flag
        .forced
        .iter()
        .map(|(unit, variant)| unit.len() + variant.len() + 16)
        .sum::<usize>();

    for (name, value) in &flag.variants {
        bytes += name.len() + weigh(value, 1, &|| format!("variants[{name}]"))?;
    }
    for (at, rule) in flag.rules.iter().enumerate() {
        bytes += 16 + rule.id.len();
        bytes += weigh_conditions(&rule.conditions, || format!("rules[{at}].conditions"))?;
        if let Some(rule::Serve::Split(split)) = &rule.serve {
            bytes += split
                .variants
                .iter()
                .map(|entry| entry.variant.len() + 16)
                .sum::<usize>();
        }

        if let Some(rule::Serve::Ramp(ramp)) = &rule.serve {
            bytes += ramp.variant.len() + ramp.otherwise.len() + 32;
        }
    }

    if bytes > limits::MAX_FLAG_BYTES {
        let max = limits::MAX_FLAG_BYTES;
        return refused(
            "flag",
            bytes,
            format_args!("a definition has at most {max} bytes; shorten lists or values"),
        );
    }

    Ok(bytes)
}

/// Checks the nesting of the values that a write adds or changes.
///
/// Earlier releases stored slightly deeper ones. Those pass while they stay as they are, so that their flag can be turned off.
///
/// # Errors
/// A new value has more than 30 objects or lists within each other.
pub fn check_nesting(flag: &v1::Flag, stored: Option<&v1::Flag>) -> Result<(), CompileError> {
    let stored_variants = stored.map(|stored| &stored.variants);
    check_new_values("variants", &flag.variants, stored_variants)?;

    let Some(metadata) = &flag.metadata else {
        return Ok(());
    };
    let stored_metadata = stored.and_then(|stored| stored.metadata.as_ref());
    let stored_fields = stored_metadata.map(|metadata| &metadata.fields);
    check_new_values("metadata", &metadata.fields, stored_fields)
}

fn check_new_values(
    field: &str,
    values: &BTreeMap<String, Value>,
    stored: Option<&BTreeMap<String, Value>>,
) -> Outcome<()> {
    for (name, value) in values {
        let stored_value = stored.and_then(|stored| stored.get(name));
        if nests_beyond(value, limits::MAX_NESTING) && stored_value != Some(value) {
            return too_deep(format_args!("{field}[{name}]"));
        }
    }
    Ok(())
}

fn nests_beyond(value: &Value, levels: usize) -> bool {
    let is_too_deep = |inner: &Value| nests_beyond(inner, levels - 1);
    match &value.kind {
        Some(Kind::ListValue(list)) => levels == 0 || list.values.iter().any(is_too_deep),
        Some(Kind::StructValue(object)) => levels == 0 || object.fields.values().any(is_too_deep),
        _ => false,
    }
}

pub(crate) fn too_deep<T>(path: impl Display) -> Outcome<T> {
    let max = limits::MAX_NESTING;
    refused(
        path,
        "",
        format_args!("has more than {max} levels; flatten it"),
    )
}

/// The bytes of a row of conditions at a path.
pub(crate) fn weigh_conditions(
    conditions: &[v1::Condition],
    path: impl Fn() -> String,
) -> Outcome<usize> {
    let mut bytes = 0;
    for (nth, condition) in conditions.iter().enumerate() {
        bytes += 16 + condition.attribute.len();
        bytes += condition
            .options
            .as_ref()
            .and_then(|options| options.hashing.as_ref())
            .map_or(0, |hashing| hashing.seed.len() + 64);
        for (at, value) in condition.values.iter().enumerate() {
            bytes += weigh(value, 1, &|| format!("{}[{nth}].values[{at}]", path()))?;
        }
    }
    Ok(bytes)
}

/// A value's bytes: its text, and 16 for every value in it.
fn weigh(value: &Value, depth: usize, path: &dyn Fn() -> String) -> Outcome<usize> {
    if depth > limits::MAX_DEPTH {
        return too_deep(path());
    }

    let inner = match &value.kind {
        Some(Kind::NumberValue(number)) if !is_lossless(*number) => {
            return refused(
                path(),
                number,
                "numbers must be finite and at most 2^53 - 1 in size, or they lose precision; use a string",
            );
        }
        None | Some(Kind::NullValue(_) | Kind::BoolValue(_) | Kind::NumberValue(_)) => 0,
        Some(Kind::StringValue(text)) => text.len(),
        Some(Kind::ListValue(list)) => {
            let mut sum = 0;
            for value in &list.values {
                sum += weigh(value, depth + 1, path)?;
            }
            sum
        }
        Some(Kind::StructValue(object)) => {
            let mut sum = 0;
            for (key, value) in &object.fields {
                sum += key.len() + weigh(value, depth + 1, path)?;
            }
            sum
        }
    };

    Ok(16 + inner)
}
