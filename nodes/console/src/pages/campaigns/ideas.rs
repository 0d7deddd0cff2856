//! The fields in which a person chooses a campaign's variants: the flag's own, and typed texts or prices.

use featureops_analysis::run::stem_of;
use featureops_text::internal::variant;
use featureops_values::pasted;
use prost_types::Value;
use v1::ValueType;

use crate::pages::prelude::*;
use crate::session::fingerprint;

/// The field of typed values.
const TYPED: &str = "texts";
/// As in the API.
const IDEAS_MAX: usize = 100;
/// A typed variant's key starts with this many characters of its text.
const STEM_CHARACTERS: usize = 32;

/// Why a campaign cannot test this value. Before its start, the campaign has only the flag's default as its champion.
fn objection(flag: &v1::Flag, campaign: &v1::Campaign, value: &Value) -> Option<&'static str> {
    let is_value_of = |variant: &String| flag.variants.get(variant) == Some(value);
    let is_among = |variants: &[v1::CampaignVariant]| {
        variants
            .iter()
            .any(|variant| variant.value.as_ref() == Some(value))
    };

    if is_value_of(&campaign.champion) {
        Some("is what users get today, so every round compares with it")
    } else if is_value_of(&campaign.baseline) {
        Some("is the original, which the campaign has beaten")
    } else if is_among(&campaign.blocked) {
        Some("did harm or was turned down, so this campaign never tests it again")
    } else if is_among(&campaign.ideas) {
        Some("already waits for its round")
    } else {
        None
    }
}

/// The flag's variants that the campaign could test, and a field for new ones.
pub fn fields(
    cx: &Context,
    flag: &v1::Flag,
    campaign: &v1::Campaign,
    is_suggested: impl Fn(&str) -> bool,
) -> Html {
    let was_tested = |name: &String| {
        let mut tested = campaign.rounds.iter().flat_map(|round| &round.variants);
        tested.any(|variant| variant.variant == *name)
    };
    let choices: Vec<Html> = flag
        .variants
        .iter()
        .filter(|(name, value)| !was_tested(name) && objection(flag, campaign, value).is_none())
        .map(|(name, value)| cx.checkbox("variant", name, &label(name, value), is_suggested(name)))
        .collect();

    let typed = match flag.r#type() {
        ValueType::String => cx
            .field(TYPED, "Your own texts")
            .hint("One on each line.")
            .area(),
        ValueType::Number => cx
            .field(TYPED, "Your own prices")
            .hint("One on each line, such as 19.99.")
            .area(),
        _ => html! {
            p.muted {
                "To test another value, first add it in "
                a href=(cx.url(&format!("flags/{}/settings", key_of(&flag.name)))) { "the flag's settings" } "."
            }
            (ui::field_error(cx.error_of(TYPED)))
        },
    };

    html! {
        @if !choices.is_empty() {
            fieldset.choices.listed {
                legend { "The flag's variants to test" }
                @for choice in &choices {
                    (choice)
                }
            }
        }
        (typed)
    }
}

/// A variant's text or price, with the name that a person gave it.
pub fn label(name: &str, value: &Value) -> String {
    match variant::of_value(value) {
        Some(text) if variant::is_generated(name) || *value == Value::from(name) => text,
        Some(text) => format!("{text} ({name})"),
        None => name.to_owned(),
    }
}

/// The chosen variants and then the typed ones, each value once.
pub fn submitted(
    cx: &Context,
    flag: &v1::Flag,
    campaign: &v1::Campaign,
) -> Result<Vec<v1::CampaignVariant>> {
    let chosen = cx.form.all("variant").iter().map(|name| {
        let value = flag
            .variants
            .get(name)
            .ok_or_else(|| invalid(TYPED, format!("The flag no longer has the variant {name}.")))?;
        Ok((name.clone(), value.clone()))
    });
    let lines = pasted::lines(cx.form.raw(TYPED));
    let typed = lines.into_iter().map(|line| typed(flag, line));

    let mut ideas: Vec<v1::CampaignVariant> = Vec::new();
    for idea in chosen.chain(typed) {
        let (variant, value) = idea?;
        if let Some(objection) = objection(flag, campaign, &value) {
            let label = label(&variant, &value);
            return Err(invalid(TYPED, format!("The variant {label} {objection}.")));
        }
        if ideas.iter().all(|idea| idea.value.as_ref() != Some(&value)) {
            ideas.push(v1::CampaignVariant {
                variant,
                value: Some(value),
                ..Default::default()
            });
        }
        if ideas.len() > IDEAS_MAX {
            return Err(invalid(
                TYPED,
                format!("A campaign takes at most {IDEAS_MAX} variants at a time."),
            ));
        }
    }
    Ok(ideas)
}

/// The name and the value of a typed variant. The name ends with a hash, so pages show the text in its place.
fn typed(flag: &v1::Flag, line: &str) -> Result<(String, Value)> {
    let value: Value = if flag.r#type() == ValueType::Number {
        let price = line.parse::<f64>().ok().filter(|price| price.is_finite());
        let problem = || {
            invalid(
                TYPED,
                format!("The line “{line}” is not a number, such as 19.99."),
            )
        };
        price.ok_or_else(problem)?.into()
    } else {
        line.into()
    };

    if let Some((name, _)) = flag.variants.iter().find(|(_, known)| **known == value) {
        return Ok((name.clone(), value));
    }
    let stem: String = stem_of(&format!("own {line}"))
        .chars()
        .take(STEM_CHARACTERS)
        .collect();
    let hash = fingerprint(line.as_bytes());
    Ok((format!("{}-{hash:.6}", stem.trim_end_matches('-')), value))
}

pub fn none_chosen() -> Status {
    invalid(TYPED, "Choose or enter at least one variant to test.")
}
