//! Forecasts that read the text: from nearly equal experiments, or from a model of wordings.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_decision::special::normal_cdf;
use featureops_learning::wording::{Example, MIN_RESULTS, Predictor};
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::{MemoryEffect, MemoryEntry, MemoryForecast, MemoryMatch};
use siphasher::sip::SipHasher13;

use crate::entry::is_evidence;
use crate::prior::{improvement, is_win, study};
use crate::text::{spaced, stems};
use crate::{Memory, Z_95, direction, headlines};

/// The values of `MemoryForecast.basis`.
pub const BASE_RATE: &str = "base_rate";
pub const SIMILAR: &str = "similar";
pub const TEXT: &str = "text";
pub const HEADLINES: &str = "headlines";

const WORD_FEATURES: usize = 256;
/// Beside an embedding, single words mostly add noise.
const WORD_WEIGHT: f64 = 0.3;
/// The newest results that a model learns from.
const MAX_RESULTS: usize = 5_000;
/// The share of stems that a nearly equal wording has in common with the text.
const MIN_OVERLAP: f64 = 0.6;
/// From this similarity on, a match by meaning is a close match. Unrelated changes to the same page stay below it.
const MIN_SIMILARITY: f64 = 0.5;
/// A match that is less close than this share of the closest one would weigh under 6% of it, and is left out.
const MIN_SHARE_OF_CLOSEST: f64 = 0.7;
/// Even a repeat of an experiment runs on other users.
const MAX_CORRELATION: f64 = 0.9;

/// A text's embedding, if there is one.
pub type Vectors<'a> = &'a dyn Fn(&str) -> Option<Arc<[f32]>>;

fn results(entry: &MemoryEntry) -> impl DoubleEndedIterator<Item = &MemoryEffect> {
    entry
        .effects
        .iter()
        .filter(|effect| !effect.secondary && is_evidence(effect))
}

fn copy(value: Option<&prost_types::Value>) -> Option<&str> {
    value
        .and_then(string_of)
        .filter(|text| !text.is_empty() && !text.starts_with("data:"))
}

/// What was tested: the variant's own text, or else the experiment's description.
fn wording<'a>(entry: &'a MemoryEntry, effect: &'a MemoryEffect) -> &'a str {
    copy(effect.value.as_ref()).unwrap_or(&entry.description)
}

/// The new wording and, in a text of the form `OLD -> NEW`, the one that it replaces.
pub fn wordings_in(text: &str) -> (&str, Option<&str>) {
    let sides = text
        .split_once(" -> ")
        .map(|(old, new)| [old, new].map(|side| side.trim().trim_matches('"')));
    sides
        .filter(|sides| !sides.contains(&""))
        .map_or((text, None), |[old, new]| (new, Some(old)))
}

/// What a model of wordings reads: the text's words, and its embedding if there are any. `None` if that embedding is missing.
pub fn features(text: &str, vectors: Option<Vectors>) -> Option<Vec<f64>> {
    let spaced = spaced(text);
    let words: BTreeSet<&str> = spaced
        .split_whitespace()
        .chain(text.matches(['?', '!']))
        .collect();
    let mut features = vec![0.0; WORD_FEATURES];
    let weight = vectors.map_or(1.0, |_| WORD_WEIGHT) / (words.len().max(1) as f64).sqrt();
    for word in words {
        *features.get_mut(SipHasher13::new().hash(word.as_bytes()) as usize % WORD_FEATURES)? +=
            weight;
    }
    if let Some(vectors) = vectors {
        features.extend(vectors(text)?.iter().copied().map(f64::from));
    }
    Some(features)
}

/// The matches' complete primary results, and the wins among them.
pub fn record(matches: &[MemoryMatch]) -> (u32, u32) {
    record_of(matches.iter().flat_map(|found| &found.entry))
}

/// As [`record`], for entries.
pub fn record_of<'a>(entries: impl Iterator<Item = &'a MemoryEntry>) -> (u32, u32) {
    let all = entries.flat_map(results);
    all.fold((0, 0), |(results, wins), effect| {
        (results + 1, wins + u32::from(is_win(effect)))
    })
}

/// Whether the text describes the change that the experiment tested, or is its title.
fn is_repeat(text: &str, entry: &MemoryEntry) -> bool {
    direction::is_same(text, &entry.description) || direction::is_same(text, &entry.id)
}

/// What an experiment says about its change. An imported one may have only a title.
fn description(entry: &MemoryEntry) -> &str {
    if entry.description.is_empty() {
        &entry.id
    } else {
        &entry.description
    }
}

/// A match that tested the text's subject, if none tested the same change. Nothing then says which way the text would go.
pub fn unclear<'a>(text: &str, matches: &'a [MemoryMatch]) -> Option<&'a MemoryEntry> {
    let is_described = |entry: &MemoryEntry| {
        results(entry).any(|effect| copy(effect.value.as_ref()) != Some(&entry.description))
    };
    let mut described = matches
        .iter()
        .filter_map(|found| Some((found.entry.as_ref()?, found.similarity)))
        .filter(|(entry, _)| is_described(entry));

    if wordings_in(text).1.is_some() || described.clone().any(|(entry, _)| is_repeat(text, entry)) {
        return None;
    }

    let closest = described.clone().max_by(|a, b| a.1.total_cmp(&b.1));
    let opposite = closest.filter(|(entry, similarity)| {
        *similarity >= MIN_SIMILARITY && direction::may_be_opposite(text, description(entry))
    });

    described
        .find(|(entry, _)| direction::is_same_subject(text, &entry.description))
        .or(opposite)
        .map(|(entry, _)| entry)
}

/// How nearly a past result tested the text: 1 for a repeat, and `None` if it is no close match.
fn closeness(text: &str, found: &MemoryMatch, effect: &MemoryEffect) -> Option<f64> {
    let entry = found.entry.as_ref()?;
    let (new, old) = wordings_in(text);
    if is_repeat(new, entry) {
        return Some(1.0);
    }

    let is_control = copy(entry.control_value.as_ref()) == Some(new);
    if let Some(tested) = copy(effect.value.as_ref()) {
        let [new, tested] = [new, tested].map(|wording| BTreeSet::from_iter(stems(wording)));
        let overlap =
            new.intersection(&tested).count() as f64 / new.union(&tested).count().max(1) as f64;
        if overlap >= MIN_OVERLAP && !is_control {
            return Some(overlap);
        }
    }

    // Two wordings of one element are always close in meaning, so only descriptions of changes count.
    let is_close = found.similarity >= MIN_SIMILARITY
        && old.is_none()
        && !is_control
        && !direction::may_be_opposite(new, description(entry));

    is_close.then_some(found.similarity)
}

/// A model of wordings that the team's own results have trained.
pub(crate) struct OwnModel {
    predictor: Predictor,
    /// On the team's newer results, it did better than the built-in model of headlines.
    beats_built_in: bool,
}

/// The model's chances of a significant win and of any improvement, for a text or for `OLD -> NEW`.
fn chances(model: &Predictor, text: &str, vectors: Option<Vectors>) -> Option<(f64, f64)> {
    let (new, old) = wordings_in(text);
    let control = old.and_then(|old| features(old, vectors));
    model.chances(&features(new, vectors)?, control.as_deref())
}

impl Memory {
    /// Oldest first. Empty if they are too few to learn from.
    fn lessons(&self) -> Vec<(&MemoryEntry, &MemoryEffect)> {
        let all = self
            .entries()
            .iter()
            .rev()
            .flat_map(|entry| results(entry).rev().map(move |effect| (entry, effect)));
        let mut newest: Vec<_> = all
            .filter(|(entry, effect)| !wording(entry, effect).is_empty())
            .take(MAX_RESULTS)
            .collect();
        newest.reverse();
        if newest.len() < MIN_RESULTS {
            Vec::new()
        } else {
            newest
        }
    }

    /// The texts whose embeddings a model of wordings needs.
    pub fn wordings(&self) -> Vec<String> {
        let texts = self.lessons().into_iter().flat_map(|(entry, effect)| {
            [
                Some(wording(entry, effect)),
                copy(entry.control_value.as_ref()),
            ]
        });
        texts
            .flatten()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(str::to_owned)
            .collect()
    }

    /// Whether [`Memory::read_text`] no longer needs the embeddings of [`Memory::wordings`].
    pub fn has_learned_embeddings(&self) -> bool {
        self.on_embeddings.get().is_some()
    }

    fn own_model(&self, vectors: Option<Vectors>) -> Option<&OwnModel> {
        let example = |(entry, effect): (&MemoryEntry, &MemoryEffect)| {
            let study = study(effect);
            let control =
                copy(entry.control_value.as_ref()).and_then(|text| features(text, vectors));
            Some(Example {
                features: features(wording(entry, effect), vectors)?,
                control,
                effect: (study.effect, study.standard_error),
                is_win: is_win(effect),
            })
        };

        let slot = if vectors.is_some() {
            &self.on_embeddings
        } else {
            &self.on_words
        };

        let train = || {
            let examples: Vec<_> = self.lessons().into_iter().filter_map(example).collect();
            let predictor = Predictor::fit(&examples)?;

            let rival = headlines::built_in(vectors.is_some());

            Some(OwnModel {
                beats_built_in: rival.is_none_or(|rival| predictor.beats(rival, &examples)),
                predictor,
            })
        };

        slot.get_or_init(train).as_ref()
    }

    /// Replaces the chances by those of a model of wordings, if one has beaten the base rate. The first call trains it.
    pub fn read_text(&self, forecast: &mut MemoryForecast, text: &str, vectors: Option<Vectors>) {
        let own_chances = |vectors| chances(&self.own_model(vectors)?.predictor, text, vectors);
        if let Some(chances) = vectors
            .and_then(|_| own_chances(vectors))
            .or_else(|| own_chances(None))
        {
            (forecast.probability_of_success, forecast.probability_better) = chances;
            TEXT.clone_into(&mut forecast.basis);
        }
    }

    /// The built-in model's forecast for the headlines `OLD -> NEW`. `None` if the team's own model is better.
    /// `vectors` must come from the built-in embedding model.
    pub fn forecast_headline(
        &self,
        text: &str,
        vectors: Option<Vectors>,
    ) -> Option<MemoryForecast> {
        let vectors = vectors.filter(|_| headlines::built_in(true).is_some());
        let is_replaced = self
            .own_model(vectors)
            .is_some_and(|model| model.beats_built_in);
        if is_replaced || !headlines::may_be_english(text) {
            return None;
        }

        let model = headlines::built_in(vectors.is_some())?;
        let (probability_of_success, probability_better) = chances(model, text, vectors)?;

        Some(MemoryForecast {
            probability_of_success,
            probability_better,
            basis: HEADLINES.to_owned(),
            ..MemoryForecast::default()
        })
    }

    /// Moves the forecast toward the results of close matches, and lists those as its evidence. The closest weigh most.
    pub fn weigh_repeats(
        &self,
        forecast: &mut MemoryForecast,
        text: &str,
        matches: &[MemoryMatch],
    ) {
        let mut close = Vec::new();
        for found in matches {
            let Some(entry) = &found.entry else { continue };
            close.extend(
                results(entry)
                    .filter_map(|effect| Some((closeness(text, found, effect)?, entry, effect))),
            );
        }
        close.sort_by(|a, b| b.0.total_cmp(&a.0));

        let closest = close.first().map_or(0.0, |(overlap, ..)| *overlap);
        close.retain(|(overlap, ..)| *overlap >= MIN_SHARE_OF_CLOSEST * closest);

        let mut sums = [0.0; 4];
        for (overlap, entry, effect) in close {
            let Some(prior) = self.prior(&effect.metric) else {
                continue;
            };

            let result = improvement(effect, prior.shrink(effect));
            let weight = overlap.powi(8);
            let square =
                result.estimate.powi(2) + ((result.upper - result.lower) / (2.0 * Z_95)).powi(2);
            sums.iter_mut()
                .zip([1.0, result.estimate, square, study(effect).standard_error])
                .for_each(|(sum, term)| *sum += weight * term);

            if !forecast.evidence.contains(&entry.id) {
                forecast.evidence.push(entry.id.clone());
            }
        }

        let [total, mean, square, error] = sums;
        if total > 0.0 {
            let share = closest * MAX_CORRELATION;
            let mean = mean / total;
            let error = error / total;
            let variance = (1.0 - share * share) * forecast.standard_deviation.powi(2)
                + share * share * (square / total - mean * mean).max(0.0);
            forecast.improvement += share * (mean - forecast.improvement);
            forecast.standard_deviation = variance.sqrt();
            forecast.probability_better = normal_cdf(forecast.improvement / variance.sqrt());
            forecast.probability_of_success = normal_cdf(
                (forecast.improvement - Z_95 * error) / (variance + error * error).sqrt(),
            );
            SIMILAR.clone_into(&mut forecast.basis);
        }
    }
}
