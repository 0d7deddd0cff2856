//! Generates variations of copy, layout parameters, prices and images, and ranks them by their priors.

mod constraints;
mod copy;
mod flag;
mod image;
mod layout;
mod price;

use std::collections::{BTreeMap, BTreeSet};

pub use constraints::{MAX_EXCLUDED, resolve};
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::variation_brief::Kind;
use featureops_proto::v1::{Variation, VariationBrief, VariationSet};
pub use flag::{configure, fits, flag_key};
pub use image::{data_url, image_file};
use prost::Message as _;
use prost_types::Value;
use siphasher::sip::SipHasher13;

use crate::prior::is_win;
use crate::{Error, Memory, Query, patterns};

/// Values of one model reply that are looked at.
const MAX_PROPOSALS: usize = 50;
const ONLY_TEMPLATES: &str =
    "Templates only rephrase English calls to action. Other texts need a language model.";

/// A value that won a related experiment.
struct Winner {
    experiment: String,
    control: Value,
    value: Value,
}

impl Winner {
    fn inspire(&self, value: Value, pattern: &str) -> Variation {
        Variation {
            source: "winner".to_owned(),
            based_on: self.experiment.clone(),
            ..candidate(
                value,
                pattern,
                format!("Based on the winner of {}", self.experiment),
            )
        }
    }
}

fn candidate(value: Value, pattern: &str, rationale: String) -> Variation {
    Variation {
        variant: format!("{pattern}-{:06x}", hash(0, &value.encode_to_vec()) >> 40),
        value: Some(value),
        pattern: pattern.to_owned(),
        source: "pattern".to_owned(),
        rationale,
        prior: None,
        based_on: String::new(),
    }
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(seed, 0).hash(bytes)
}

/// Winners of experiments that mention every word of the element: a signup button's text does not fit a checkout button.
fn winners(memory: &Memory, element: &str) -> Vec<Winner> {
    let wanted = crate::text::stems(element);
    let mut found = Vec::new();
    let related = memory.search(&Query {
        text: element,
        limit: 20,
        ..Query::default()
    });

    for entry in related.into_iter().filter_map(|found| found.entry) {
        let words = crate::text::stems(&crate::entry::text(&entry));
        if wanted.is_empty() || !wanted.iter().all(|stem| words.contains(stem)) {
            continue;
        }
        let wins = entry
            .effects
            .iter()
            .filter(|effect| !effect.secondary && is_win(effect));

        found.extend(
            wins.filter_map(|effect| effect.value.clone())
                .take(3)
                .map(|value| Winner {
                    experiment: entry.id.clone(),
                    control: entry.control_value.clone().unwrap_or_default(),
                    value,
                }),
        );
    }

    found
}

fn proposal(brief: &VariationBrief, value: &Value) -> Variation {
    let value = &match brief.kind() {
        Kind::Price => price::with_ending(brief, value),
        _ => value.clone(),
    };
    let pattern = match brief.kind() {
        Kind::Price => price::pattern(brief, value),
        Kind::Layout => "layout",
        Kind::Image => "imagery",
        Kind::Copy | Kind::Unspecified => string_of(value)
            .and_then(patterns::classify)
            .unwrap_or("copy"),
    };
    Variation {
        source: "model".to_owned(),
        ..candidate(
            layout::complete(brief, value),
            pattern,
            "Proposed by the model".to_owned(),
        )
    }
}

/// Returns up to `brief.count` variations, without flag or snippets. Valid values in `from_model` come first.
///
/// # Errors
/// The brief is incomplete or contradicts itself.
pub fn generate(
    brief: &VariationBrief,
    memory: &Memory,
    from_model: &[Value],
) -> Result<VariationSet, Error> {
    let (brief, mut notes) = resolve(brief)?;
    let winners = winners(memory, &brief.element);
    let mut built_in = match brief.kind() {
        Kind::Copy | Kind::Unspecified => copy::candidates(&brief, &winners),
        Kind::Layout => layout::candidates(&brief, &winners),
        Kind::Price => price::candidates(&brief, &winners),
        Kind::Image => image::candidates(&brief),
    };

    if brief.seed != 0 {
        built_in.sort_by_cached_key(|each| {
            (
                each.source != "winner",
                hash(brief.seed, each.variant.as_bytes()),
            )
        });
    }

    let proposals = from_model
        .iter()
        .take(MAX_PROPOSALS)
        .map(|value| proposal(&brief, value));

    let mut seen: BTreeSet<_> = brief
        .exclude
        .iter()
        .chain(&brief.current)
        .map(Value::encode_to_vec)
        .collect();

    let mut ranked = Vec::new();
    let mut uses = BTreeMap::<String, usize>::new();
    let mut rejections = BTreeSet::new();
    for mut variation in proposals.chain(built_in) {
        let Some(value) = variation
            .value
            .as_ref()
            .filter(|value| seen.insert(value.encode_to_vec()))
        else {
            continue;
        };

        let is_model = variation.source == "model";
        if let Err(reason) = constraints::check(&brief, value, is_model) {
            rejections.extend(
                is_model.then(|| format!("A proposal of the model was dropped: {reason}.")),
            );
            continue;
        }

        variation.prior = memory.forecast_pattern(&variation.pattern, &brief.metric);

        // Every pattern gets a turn before any gets a second one, unless history speaks against it.
        let turn = uses.entry(variation.pattern.clone()).or_default();
        *turn += 1;
        let usually_loses = variation
            .prior
            .as_ref()
            .is_some_and(|prior| prior.probability_better < 0.2);

        ranked.push((
            (
                !is_model,
                usually_loses,
                *turn,
                variation.source != "winner",
            ),
            variation,
        ));
    }

    let expected = |variation: &Variation| {
        variation
            .prior
            .as_ref()
            .map_or(0.0, |prior| prior.improvement)
    };

    ranked.sort_by(|a, b| {
        a.0.cmp(&b.0)
            .then(expected(&b.1).total_cmp(&expected(&a.1)))
    });

    // "Buy now", "Buy →" and "Ready to buy?" are one idea. Only a campaign, which excludes what it has tried, wants each.
    let mut decorations = 0;
    ranked.retain(|(_, variation)| {
        let is_decoration = variation.source == "pattern"
            && ["urgency", "direction", "question"].contains(&variation.pattern.as_str());
        decorations += usize::from(is_decoration);
        !is_decoration || decorations == 1 || !brief.exclude.is_empty() || brief.seed != 0
    });

    let mut variations: Vec<_> = ranked
        .into_iter()
        .take(brief.count as usize)
        .map(|(_, variation)| variation)
        .collect();

    // The base rate of all changes says nothing about a kind of change that was never tested.
    for variation in &mut variations {
        variation
            .prior
            .take_if(|prior| prior.pattern_experiments == 0);
    }

    // A forecast that is the same for all says nothing about any of them.
    if variations.len() > 1
        && variations
            .windows(2)
            .all(|pair| matches!(pair, [one, other] if expected(one) == expected(other)))
    {
        variations
            .iter_mut()
            .for_each(|variation| variation.prior = None);
    }

    notes.extend(rejections.into_iter().take(5));
    if variations.len() < brief.count as usize {
        notes.push(format!(
            "Only {} of {} variations are new and meet the constraints.",
            variations.len(),
            brief.count
        ));
    }

    if brief.kind() == Kind::Copy
        && from_model.is_empty()
        && variations.len() < brief.count as usize
    {
        notes.push(ONLY_TEMPLATES.to_owned());
    }

    notes.extend(memory.history_note());
    Ok(VariationSet {
        kind: brief.kind,
        variations,
        notes,
        ..VariationSet::default()
    })
}
