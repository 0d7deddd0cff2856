//! What people call a variant whose key featureops made up.

use featureops_proto::v1::Campaign;
use prost_types::Value;
use prost_types::value::Kind;

use crate::format::value_text;

/// A longer text is cut where it names a variant.
const CHARACTERS_MAX: usize = 60;

/// Whether featureops made up the variant's key, as with `urgency-b82658`.
#[must_use]
pub fn is_generated(variant: &str) -> bool {
    variant.rsplit_once('-').is_some_and(|(_, hash)| {
        hash.len() == 6
            && hash
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    })
}

/// A variant's value as its name, such as `“Buy now”`. `None` for an image or a layout.
#[must_use]
pub fn of_value(value: &Value) -> Option<String> {
    match value.kind.as_ref()? {
        Kind::StringValue(words) if words.is_empty() || words.starts_with("data:") => None,
        Kind::StringValue(words) if words.chars().count() > CHARACTERS_MAX => {
            let start: String = words.chars().take(CHARACTERS_MAX).collect();
            let whole_words = start
                .rsplit_once(' ')
                .map_or(start.as_str(), |(before, _)| before);
            Some(format!("“{whole_words} …”"))
        }
        Kind::StringValue(words) => Some(format!("“{words}”")),
        Kind::NumberValue(_) => Some(value_text(value)),
        _ => None,
    }
}

/// A sentence about a campaign, with the texts of its generated variants in place of their keys.
#[must_use]
pub fn with_texts(sentence: &str, campaign: &Campaign) -> String {
    let tested = campaign.rounds.iter().flat_map(|round| &round.variants);
    let mut sentence = sentence.to_owned();

    for variant in tested.filter(|variant| is_generated(&variant.variant)) {
        if sentence.contains(&variant.variant)
            && let Some(text) = variant.value.as_ref().and_then(of_value)
        {
            sentence = sentence.replace(&variant.variant, &text);
        }
    }
    sentence
}
