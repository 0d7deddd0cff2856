//! The searchable memory of one environment.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bm25::{Embedder, EmbedderBuilder, Scorer, Tokenizer};
use featureops_proto::v1::{
    ExperimentOutcome, MemoryEffect, MemoryEntry, MemoryForecast, MemoryMatch,
};

use crate::forecast::OwnModel;
use crate::prior::{Prior, count_experiments, group_by, observations, overstates};
use crate::text::{spaced, stems};
use crate::{MIN_HISTORY, entry, patterns};

/// Experiments from which a metric gets its own prior.
const OWN_PRIOR: usize = 20;
const MAX_QUERY_TERMS: usize = 32;
/// Below this, embeddings count as unrelated.
const MIN_COSINE: f64 = 0.2;
/// The weight of keywords beside the cosine. They decide between near ties, and find keys and rare words.
const KEYWORD_WEIGHT: f64 = 0.15;
/// Added to a score of at most 1, so that an experiment with every word of the query precedes all that only resemble it.
const ALL_WORDS_BONUS: f64 = 1.0;
/// Added for the experiment whose id is the query, so that it comes first.
const SAME_ID_BONUS: f64 = 3.0;

/// Reads text that is already stemmed.
#[derive(Default)]
struct Stemmed;

impl Tokenizer for Stemmed {
    fn tokenize(&self, text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }
}

struct TextIndex {
    embedder: Embedder<u64, Stemmed>,
    scorer: Scorer<usize, u64>,
    /// Each entry's stems.
    documents: Vec<Vec<String>>,
}

impl TextIndex {
    fn new(entries: &[MemoryEntry]) -> Self {
        let documents: Vec<_> = entries
            .iter()
            .map(|entry| stems(&entry::text(entry)))
            .collect();
        let length = documents.iter().map(Vec::len).sum::<usize>().max(1) as f32
            / documents.len().max(1) as f32;
        let embedder = EmbedderBuilder::<u64, Stemmed>::with_avgdl(length).build();
        let mut scorer = Scorer::new();
        for (at, document) in documents.iter().enumerate() {
            scorer.upsert(&at, embedder.embed(&document.join(" ")));
        }
        Self {
            embedder,
            scorer,
            documents,
        }
    }
}

/// A search. Empty fields do not apply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query<'a> {
    pub text: &'a str,
    /// Filters for [`Memory::search`], and preferences for [`Memory::similar`].
    pub metric: &'a str,
    pub pattern: &'a str,
    /// The id of an experiment to leave out.
    pub except: &'a str,
    /// Positions in [`Memory::entries`], each with its embedding's cosine similarity to the text.
    pub semantic: &'a [(usize, f64)],
    pub limit: usize,
}

/// Past experiments with their priors. The default has no history.
#[derive(Default)]
pub struct Memory {
    entries: Vec<MemoryEntry>,
    /// By id, for the experiments that ran here. Their entries are in `entries`.
    outcomes: BTreeMap<String, ExperimentOutcome>,
    primary: Option<Prior>,
    by_metric: BTreeMap<String, Prior>,
    /// Built by the first search.
    text: OnceLock<TextIndex>,
    /// Trained by the first forecast that reads a text.
    pub(crate) on_words: OnceLock<Option<OwnModel>>,
    pub(crate) on_embeddings: OnceLock<Option<OwnModel>>,
}

/// Best first, and newest first among equals.
fn sort(ranking: &mut [(usize, f64)]) {
    ranking.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then(b.0.cmp(&a.0)));
}

/// The 20 embeddings with the highest cosine similarity to the query's, for [`Query::semantic`].
pub fn nearest(query: &[f32], embeddings: &[(usize, Arc<[f32]>)]) -> Vec<(usize, f64)> {
    let dot = |a: &[f32], b: &[f32]| {
        // Separate sums, which the compiler can vectorize.
        let (a_chunks, a_rest) = a.as_chunks::<8>();
        let (b_chunks, b_rest) = b.as_chunks::<8>();
        let mut sums = [0.0; 8];
        for (a, b) in a_chunks.iter().zip(b_chunks) {
            sums.iter_mut()
                .zip(a.iter().zip(b))
                .for_each(|(sum, (x, y))| *sum += x * y);
        }

        f64::from(
            sums.into_iter()
                .chain(a_rest.iter().zip(b_rest).map(|(x, y)| x * y))
                .sum::<f32>(),
        )
    };

    let length = dot(query, query);
    let comparable = embeddings
        .iter()
        .filter(|(_, vector)| vector.len() == query.len());
    let mut ranking: Vec<_> = comparable
        .map(|(at, vector)| {
            (
                *at,
                dot(query, vector) / (length * dot(vector, vector)).sqrt(),
            )
        })
        .collect();

    ranking.retain(|(_, cosine)| cosine.is_finite() && *cosine >= MIN_COSINE);
    sort(&mut ranking);
    ranking.truncate(20);
    ranking
}

impl Memory {
    /// Classifies the results, fits the priors and shrinks every complete effect.
    pub fn new(mut entries: Vec<MemoryEntry>) -> Self {
        entries.sort_by_key(|entry| entry.end_time.map(|time| (time.seconds, time.nanos)));
        entries.iter_mut().for_each(entry::normalize);

        // Side effects are smaller than intended ones, so they have a separate prior.
        let secondary = Prior::fit(&observations(&entries, |effect| effect.secondary));
        let results = observations(&entries, |effect| !effect.secondary);
        let by_metric = group_by(&results, |effect| effect.metric.as_str())
            .into_iter()
            .filter(|(metric, group)| !metric.is_empty() && count_experiments(group) >= OWN_PRIOR)
            .filter_map(|(metric, group)| Some((metric.to_owned(), Prior::fit(&group)?)));

        let memory = Self {
            primary: Prior::fit(&results),
            by_metric: by_metric.collect(),
            ..Self::default()
        };

        for effect in entries.iter_mut().flat_map(|entry| &mut entry.effects) {
            let prior = if effect.secondary {
                secondary.as_ref()
            } else {
                memory.prior(&effect.metric)
            };

            let shrunken = prior
                .filter(|_| entry::is_evidence(effect))
                .map(|prior| prior.shrink(effect));
            effect.shrunken = shrunken.filter(|shrunken| !overstates(effect, *shrunken));
        }

        Self { entries, ..memory }
    }

    /// As [`Memory::new`], from the descriptions of the experiments that ran here, and the imported entries.
    pub fn described(ended: Vec<ExperimentOutcome>, imported: Vec<MemoryEntry>) -> Self {
        let mut entries = Vec::new();
        let mut outcomes = BTreeMap::new();
        for mut outcome in ended {
            let entry = outcome.entry.take().unwrap_or_default();
            outcomes.insert(entry.id.clone(), outcome);
            entries.push(entry);
        }

        entries.extend(imported);
        Self {
            outcomes,
            ..Self::new(entries)
        }
    }

    /// The rest of an entry's description. `None` for an import.
    pub fn outcome(&self, entry: &MemoryEntry) -> Option<&ExperimentOutcome> {
        self.outcomes
            .get(&entry.id)
            .filter(|_| entry.source.is_empty())
    }

    /// Oldest first.
    pub fn entries(&self) -> &[MemoryEntry] {
        &self.entries
    }

    /// The primary metric of the most results, among those that `is_allowed` accepts.
    pub(crate) fn most_tested_metric(&self, is_allowed: impl Fn(&str) -> bool) -> Option<&str> {
        let mut results = BTreeMap::<&str, usize>::new();
        for effect in self.entries.iter().flat_map(|entry| &entry.effects) {
            if !effect.secondary && is_allowed(&effect.metric) {
                *results.entry(&effect.metric).or_default() += 1;
            }
        }

        let (metric, _) = results.into_iter().max_by_key(|(_, count)| *count)?;
        Some(metric)
    }

    /// Why there are no forecasts, if there are none.
    pub fn history_note(&self) -> Option<String> {
        let state = if self.entries.is_empty() {
            "no experiment history"
        } else {
            "too little experiment history"
        };
        self.primary.is_none().then(|| {
            format!(
                "There is {state}: priors and chances of success need {MIN_HISTORY} ended experiments with complete results. \
                 Results from another system can be imported."
            )
        })
    }

    /// How to follow [`Self::history_note`] on the command line.
    #[must_use]
    pub fn history_hint(&self) -> Option<String> {
        let hint = "`featureops memory import` adds results from another system.";
        self.primary.is_none().then(|| hint.to_owned())
    }

    pub(crate) fn prior(&self, metric: &str) -> Option<&Prior> {
        self.by_metric.get(metric).or(self.primary.as_ref())
    }

    /// The pattern of a described change: a tested one that it names, or else the best keyword match.
    pub fn pattern_of(&self, description: &str) -> &str {
        let words = spaced(description);
        let tested = self
            .primary
            .iter()
            .flat_map(Prior::patterns)
            .filter(|id| *id != patterns::OTHER);
        let named = tested
            .filter(|id| words.contains(&spaced(id)))
            .max_by_key(|id| id.len());
        let pattern = named.or_else(|| patterns::classify(description));
        // What adding reviews did says nothing about removing them.
        pattern
            .filter(|id| *id == "simplification" || !crate::direction::takes_away(description))
            .unwrap_or(patterns::OTHER)
    }

    /// What to expect of a described change. `None` without enough history.
    pub fn forecast(&self, description: &str, metric: &str) -> Option<MemoryForecast> {
        self.forecast_pattern(self.pattern_of(description), metric)
    }

    pub fn forecast_pattern(&self, pattern: &str, metric: &str) -> Option<MemoryForecast> {
        self.prior(metric).map(|prior| prior.forecast(pattern))
    }

    /// Whether any primary result is on this metric, or names none.
    pub(crate) fn has_results_on(&self, metric: &str) -> bool {
        let mut effects = self.entries.iter().flat_map(|entry| &entry.effects);
        effects.any(|effect| !effect.secondary && [metric, ""].contains(&effect.metric.as_str()))
    }

    /// Every entry's BM25 score, as a share of the best one.
    fn relevance(&self, text: &str) -> Vec<f64> {
        let index = self.text.get_or_init(|| TextIndex::new(&self.entries));
        let mut terms = stems(text);
        terms.truncate(MAX_QUERY_TERMS);
        let found = index
            .scorer
            .matches(&index.embedder.embed(&terms.join(" ")));
        let best = found.first().map_or(1.0, |document| document.score);
        let mut scores = vec![0.0; self.entries.len()];
        for document in found {
            if let Some(score) = scores.get_mut(document.id) {
                *score = f64::from(document.score / best);
            }
        }
        scores
    }

    /// Experiments that match the text and pass the filters. Empty text matches all.
    pub fn search(&self, query: &Query) -> Vec<MemoryMatch> {
        let pattern = entry::pattern_id(query.pattern);
        let passes = |effect: &MemoryEffect| {
            (query.metric.is_empty() || effect.metric == query.metric)
                && (pattern.is_empty() || effect.pattern == pattern)
        };
        let is_unfiltered = query.metric.is_empty() && pattern.is_empty();
        let scores = if query.text.trim().is_empty() {
            vec![1.0; self.entries.len()]
        } else {
            self.relevance(query.text)
        };
        self.best(scores, query, &|entry| {
            is_unfiltered || entry.effects.iter().any(passes)
        })
    }

    /// The positions and scores of all experiments that match the text, best first.
    pub fn rank(&self, query: &Query) -> Vec<(usize, f64)> {
        self.ranking(self.relevance(query.text), query, &|_| true)
    }

    /// What each entry gains by matching the text exactly.
    fn exactness(&self, text: &str) -> Vec<f64> {
        let index = self.text.get_or_init(|| TextIndex::new(&self.entries));
        let terms = stems(text);
        let bonus = |(entry, document): (&MemoryEntry, &Vec<String>)| {
            if entry.id.eq_ignore_ascii_case(text.trim()) {
                SAME_ID_BONUS
            } else if !terms.is_empty() && terms.iter().all(|term| document.contains(term)) {
                ALL_WORDS_BONUS
            } else {
                0.0
            }
        };

        self.entries
            .iter()
            .zip(&index.documents)
            .map(bonus)
            .collect()
    }

    /// Experiments ranked by text, kind of change and primary metric.
    pub fn similar(&self, query: &Query) -> Vec<MemoryMatch> {
        let mut scores = self.relevance(query.text);
        for (score, entry) in scores.iter_mut().zip(&self.entries) {
            let primary = || entry.effects.iter().filter(|effect| !effect.secondary);
            let same_pattern = query.pattern != patterns::OTHER
                && primary().any(|effect| effect.pattern == query.pattern);
            let same_metric =
                !query.metric.is_empty() && primary().any(|effect| effect.metric == query.metric);
            *score = 0.6 * *score + 0.25 * f64::from(same_pattern) + 0.15 * f64::from(same_metric);
        }
        self.best(scores, query, &|_| true)
    }

    fn ranking(
        &self,
        scores: Vec<f64>,
        query: &Query,
        keep: &dyn Fn(&MemoryEntry) -> bool,
    ) -> Vec<(usize, f64)> {
        let ranked = |mut ranking: Vec<(usize, f64)>| {
            let is_kept = |entry: &MemoryEntry| {
                (query.except.is_empty() || entry.id != query.except) && keep(entry)
            };
            ranking
                .retain(|(at, score)| *score > 0.0 && self.entries.get(*at).is_some_and(is_kept));
            sort(&mut ranking);
            ranking
        };

        let mut ranking = ranked(scores.into_iter().enumerate().collect());
        if !query.semantic.is_empty() {
            let mut fused = BTreeMap::<usize, f64>::new();
            for (weight, list) in [
                (KEYWORD_WEIGHT, ranking),
                (1.0 - KEYWORD_WEIGHT, query.semantic.to_vec()),
            ] {
                list.into_iter()
                    .for_each(|(at, score)| *fused.entry(at).or_default() += weight * score);
            }

            ranking = ranked(fused.into_iter().collect());
        }

        if query.text.trim().is_empty() {
            return ranking;
        }

        let mut scores = self.exactness(query.text);
        for (at, score) in ranking {
            scores
                .get_mut(at)
                .into_iter()
                .for_each(|exact| *exact += score);
        }
        ranked(scores.into_iter().enumerate().collect())
    }

    fn best(
        &self,
        scores: Vec<f64>,
        query: &Query,
        keep: &dyn Fn(&MemoryEntry) -> bool,
    ) -> Vec<MemoryMatch> {
        let found = self
            .ranking(scores, query, keep)
            .into_iter()
            .take(query.limit);
        found
            .map(|(at, score)| MemoryMatch {
                entry: self.entries.get(at).cloned(),
                score,
                similarity: 0.0,
            })
            .collect()
    }
}
