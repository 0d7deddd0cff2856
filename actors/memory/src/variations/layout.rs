//! Combinations of layout parameters.

use std::collections::BTreeMap;

use featureops_proto::internal::value::string_of;
use featureops_proto::v1::{Variation, VariationBrief};
use prost::Message as _;
use prost_types::value::Kind;
use prost_types::{ListValue, Value};

use super::constraints::check_banned;
use super::{Winner, candidate, hash};
use crate::{Error, require};

type Fields = BTreeMap<String, Value>;

/// Values that can stand in for each other.
const ALTERNATIVES: &[&[&str]] = &[
    &["small", "medium", "large"],
    &["left", "center", "right"],
    &["top", "bottom"],
    &["grid", "list"],
    &["horizontal", "vertical"],
    &["light", "dark"],
    &["compact", "comfortable", "spacious"],
    &["blue", "green", "orange", "red"],
];
/// Random combinations tried after the single changes.
const COMBINATIONS: u64 = 200;

fn fields(value: &Value) -> Option<&Fields> {
    match &value.kind {
        Some(Kind::StructValue(object)) => Some(&object.fields),
        _ => None,
    }
}

fn neighbors(value: &Value) -> Vec<Value> {
    match &value.kind {
        Some(Kind::BoolValue(on)) => vec![(!on).into()],
        Some(Kind::NumberValue(number)) => {
            let step = if number.fract() == 0.0 {
                (number / 4.0).round().max(1.0)
            } else {
                number / 4.0
            };

            [number + step, number - step]
                .into_iter()
                .filter(|next| *next > 0.0)
                .map(Value::from)
                .collect()
        }
        Some(Kind::StringValue(text)) => {
            let group = ALTERNATIVES
                .iter()
                .filter(|group| group.contains(&text.as_str()));
            group
                .flat_map(|group| group.iter().copied().map(Value::from))
                .collect()
        }
        _ => Vec::new(),
    }
}

pub fn resolve(brief: &mut VariationBrief, notes: &mut Vec<String>) -> Result<(), Error> {
    require(
        brief.current.iter().all(|value| fields(value).is_some()),
        "the current layout must be a JSON object",
    )?;

    let mut current = brief
        .current
        .as_ref()
        .and_then(fields)
        .cloned()
        .unwrap_or_default();

    if brief.factors.is_empty() {
        if current.is_empty() {
            notes.push(
                "The parameters are examples. You can give your own factors, or the current layout."
                    .to_owned(),
            );

            let example = [
                ("columns", 2.0.into()),
                ("density", "comfortable".into()),
                ("sticky_action", false.into()),
            ];

            current = example
                .map(|(name, value): (&str, Value)| (name.to_owned(), value))
                .into();
        }

        let factors = current.iter().map(|(name, value)| {
            (
                name.clone(),
                ListValue {
                    values: neighbors(value),
                },
            )
        });

        brief.factors = factors
            .filter(|(_, levels)| !levels.values.is_empty())
            .take(16)
            .collect();
    }

    require(
        (1..=16).contains(&brief.factors.len()),
        "a layout needs 1 to 16 parameters to vary, such as its number of columns",
    )?;

    for (name, levels) in &brief.factors {
        let is_valid =
            (1..=32).contains(&levels.values.len()) && name.len() + levels.encoded_len() <= 4_096;
        require(
            is_valid,
            "a layout parameter needs 1 to 32 values, of at most 4 KiB in total",
        )?;

        current
            .entry(name.clone())
            .or_insert_with(|| levels.values.first().cloned().unwrap_or_default());
    }

    brief.current = Some(current.into());
    Ok(())
}

/// Adds the current parameters that a proposed layout leaves out. Other kinds of value are unchanged.
pub fn complete(brief: &VariationBrief, value: &Value) -> Value {
    match brief.current.as_ref().and_then(fields).zip(fields(value)) {
        Some((current, changes)) => current
            .clone()
            .into_iter()
            .chain(changes.clone())
            .collect::<Fields>()
            .into(),
        None => value.clone(),
    }
}

pub fn check(brief: &VariationBrief, value: &Value) -> Result<(), Error> {
    let both = fields(value)
        .zip(brief.current.as_ref().and_then(fields))
        .filter(|(new, old)| new.keys().eq(old.keys()));
    let (new, old) =
        both.ok_or_else(|| Error("it does not have the layout's parameters".to_owned()))?;
    for (name, value) in new
        .iter()
        .filter(|(name, value)| old.get(*name) != Some(value))
    {
        let text = string_of(value).unwrap_or_default();
        require(
            brief
                .factors
                .get(name)
                .is_some_and(|levels| levels.values.contains(value)),
            "a parameter's value is not allowed",
        )?;

        require(
            text.chars().count() <= brief.max_length as usize,
            "it is too long",
        )?;

        check_banned(brief, text)?;
    }

    Ok(())
}

pub fn candidates(brief: &VariationBrief, winners: &[Winner]) -> Vec<Variation> {
    let current = brief
        .current
        .as_ref()
        .and_then(fields)
        .cloned()
        .unwrap_or_default();

    let change = |mut changes: Vec<(&String, &Value)>| {
        changes.retain(|(name, value)| current.get(*name).is_some_and(|old| old != *value));
        let mut layout = current.clone();
        layout.extend(
            changes
                .iter()
                .map(|(name, value)| ((*name).clone(), (*value).clone())),
        );

        let names: Vec<&str> = changes.iter().map(|(name, _)| name.as_str()).collect();
        candidate(
            layout.into(),
            "layout",
            format!("Changes {}", names.join(", ")),
        )
    };

    let mut found = Vec::new();
    for winner in winners {
        let value = fields(&winner.value).and_then(|won| change(won.iter().collect()).value);
        found.extend(value.map(|value| winner.inspire(value, "layout")));
    }

    // Single changes come first, because their results can be attributed.
    for level in 0..32 {
        found.extend(
            brief
                .factors
                .iter()
                .filter_map(|(name, levels)| Some(change(vec![(name, levels.values.get(level)?)]))),
        );
    }

    for draw in 0..COMBINATIONS {
        let picks = brief.factors.iter().filter_map(|(name, levels)| {
            let random = hash(brief.seed.wrapping_add(draw), name.as_bytes());

            // One more choice than there are values keeps the current one.
            Some((
                name,
                levels
                    .values
                    .get((random % (levels.values.len() as u64 + 1)) as usize)?,
            ))
        });

        found.push(change(picks.collect()));
    }

    found
}
