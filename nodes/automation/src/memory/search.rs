//! Text search and similar experiments.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::{offload, refusal};
use featureops_memory::{MAX_TEXT_BYTES, Memory, Query, entry, forecast, headlines};
use featureops_proto::environment_of;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::{
    ExperimentFilter, ExperimentOutcome, FindExperimentsRequest, FindSimilarExperimentsRequest,
    MemoryEntry, MemoryMatch, MemoryMatches, MetricCondition, SearchMemoryRequest,
};
use tonic::Status;

use super::{current, describe, embeddings, query};
use crate::Automation;

fn checked_limit(query: &str, limit: u32) -> Result<usize, Status> {
    match limit {
        _ if query.len() > MAX_TEXT_BYTES => Err(refusal::invalid(
            "query",
            "",
            "exceeds 2,000 bytes; use a few keywords",
        )),
        0 => Ok(10),
        1..=100 => Ok(limit as usize),
        _ => Err(refusal::invalid("limit", limit, "must be at most 100")),
    }
}

/// The experiments nearest in meaning, each by what it tested or by what the team wrote about it, whichever is nearer.
async fn rank_entries(
    automation: &Arc<Automation>,
    memory: &Memory,
    text: &str,
) -> Result<(Vec<(usize, f64)>, Option<String>), String> {
    let entries = || memory.entries().iter().enumerate();
    let notes = entries().filter_map(|(at, entry)| Some((at, entry::notes(entry)?)));
    let changes = entries().map(|(at, entry)| (at, entry::meaning(entry)));
    let (positions, texts): (Vec<usize>, Vec<String>) = notes.chain(changes).unzip();

    let (ranking, note) = embeddings::rank(automation, text, texts).await?;
    let mut seen = BTreeSet::new();
    let nearest = ranking
        .into_iter()
        .filter_map(|(at, cosine)| Some((*positions.get(at)?, cosine)))
        .filter(|(entry, _)| seen.insert(*entry));

    Ok((nearest.collect(), note))
}

/// What an embedding model adds to a search.
#[derive(Default)]
pub(super) struct Meaning {
    pub ranking: Vec<(usize, f64)>,
    pub is_used: bool,
    pub note: Option<String>,
}

pub(super) async fn by_meaning(
    automation: &Arc<Automation>,
    memory: &Memory,
    text: &str,
) -> Meaning {
    let without = |note| Meaning {
        note,
        ..Meaning::default()
    };
    if text.trim().is_empty() || memory.entries().is_empty() {
        return without(None);
    }
    if let Some(reason) = embeddings::why_unavailable(automation) {
        return without(Some(reason));
    }

    match Box::pin(rank_entries(automation, memory, text)).await {
        Ok((ranking, note)) => Meaning {
            ranking,
            is_used: true,
            note,
        },
        Err(error) => without(Some(format!("Matched by keyword only: {error}."))),
    }
}

/// # Errors
/// The parent, query or limit is invalid.
pub async fn search(
    automation: &Arc<Automation>,
    request: SearchMemoryRequest,
) -> Result<MemoryMatches, Status> {
    let limit = checked_limit(&request.query, request.limit)?;
    let metric = (!request.metric.is_empty()).then(|| MetricCondition {
        metric: request.metric,
        ..MetricCondition::default()
    });

    let request = FindExperimentsRequest {
        parent: request.parent,
        filter: Some(ExperimentFilter {
            states: vec![State::Stopped.into()],
            started: true,
            metrics: Vec::from_iter(metric),
            pattern: request.pattern,
            ..ExperimentFilter::default()
        }),
        search: request.query,
        limit: limit as u32,
        ..FindExperimentsRequest::default()
    };

    let everything = query::Reader {
        id: String::new(),
        sees: None,
    };
    let found = Box::pin(query::run(automation, request, everything)).await?;
    let as_match = |outcome: ExperimentOutcome| MemoryMatch {
        entry: outcome.entry,
        score: if outcome.score > 0.0 {
            outcome.score
        } else {
            1.0
        },
        similarity: 0.0,
    };

    let (results, wins) = found.record;
    Ok(MemoryMatches {
        won_experiments: found.response.won,
        matches: found
            .response
            .experiments
            .into_iter()
            .map(as_match)
            .collect(),
        omitted: found.response.omitted,
        searched: found.remembered,
        used_embeddings: found.used_embeddings,
        results,
        wins,
        hints: hints(found.history_hint, &found.response.notes),
        notes: found
            .history_note
            .into_iter()
            .chain(found.response.notes)
            .collect(),
        forecast: None,
    })
}

/// How to follow the notes on the command line.
fn hints(history_hint: Option<String>, notes: &[String]) -> Vec<String> {
    let asks_for_model =
        |note: &String| note == embeddings::HOW_TO_ADD || note == headlines::NEEDS_MODEL_NOTE;
    let add_model = notes
        .iter()
        .any(asks_for_model)
        .then(|| embeddings::HOW_TO_ADD_HINT.to_owned());
    history_hint.into_iter().chain(add_model).collect()
}

/// What a query for similar experiments is about.
struct Subject {
    /// The text to search for.
    text: String,
    metric: String,
    pattern: String,
    /// The position in the memory of the past experiment that the query names.
    past: Option<usize>,
}

/// The query may name a past experiment or a current one, or else it describes a change.
fn subject(automation: &Automation, memory: &Memory, environment: &str, query: &str) -> Subject {
    let entries = memory.entries();
    let past = entries
        .iter()
        .rposition(|entry| entry.id == query)
        .or_else(|| {
            entries
                .iter()
                .rposition(|entry| entry.id.eq_ignore_ascii_case(query.trim()))
        });

    let past_entry = past.and_then(|at| entries.get(at));
    let result = past_entry.and_then(|entry| entry.effects.iter().find(|effect| !effect.secondary));
    if let Some((entry, result)) = past_entry.zip(result) {
        return Subject {
            text: entry::text(entry),
            metric: result.metric.clone(),
            pattern: result.pattern.clone(),
            past,
        };
    }

    let (text, metric) = match automation
        .replica
        .read(|state| state.experiment(environment, query))
    {
        Some(experiment) => (
            format!("{} {query}", describe(&experiment)),
            experiment.primary_metric,
        ),
        None => (
            past_entry.map_or_else(|| query.to_owned(), entry::text),
            String::new(),
        ),
    };

    Subject {
        pattern: memory.pattern_of(&text).to_owned(),
        text,
        metric,
        past,
    }
}

/// Puts the experiment that the query names first.
fn lead_with(named: &MemoryEntry, matches: &mut Vec<MemoryMatch>, limit: usize) {
    matches.retain(|found| found.entry.as_ref() != Some(named));

    let first = MemoryMatch {
        entry: Some(named.clone()),
        score: matches.first().map_or(1.0, |found| found.score.max(1.0)),
        similarity: 0.0,
    };
    matches.insert(0, first);
    matches.truncate(limit);
}

/// Copies each match's cosine from the ranking by meaning.
fn add_similarities(memory: &Memory, matches: &mut [MemoryMatch], ranking: &[(usize, f64)]) {
    for found in matches {
        let ranked = ranking
            .iter()
            .find(|(at, _)| memory.entries().get(*at) == found.entry.as_ref());
        found.similarity = ranked.map_or(0.0, |(_, cosine)| *cosine);
    }
}

/// The matches with only their results on a metric, primary or not. A result that names no metric may be on any.
fn results_on(metric: &str, matches: &[MemoryMatch]) -> Vec<MemoryMatch> {
    let mut matches = matches.to_vec();
    if metric.is_empty() {
        return matches;
    }

    for entry in matches.iter_mut().filter_map(|found| found.entry.as_mut()) {
        entry.effects.retain_mut(|effect| {
            let is_on_metric = effect.metric.eq_ignore_ascii_case(metric);
            effect.secondary &= !is_on_metric;
            is_on_metric || effect.metric.is_empty()
        });
    }
    matches
}

/// Lets close matches move the forecast. A text that may be the reverse of a match gets no forecast.
fn weigh_matches(memory: &Memory, text: &str, metric: &str, response: &mut MemoryMatches) {
    let Some(forecast) = &mut response.forecast else {
        return;
    };

    if forecast.basis == forecast::HEADLINES {
        response.notes.push(headlines::SOURCE_NOTE.to_owned());
    } else if let Some(entry) = forecast::unclear(text, &response.matches) {
        response.forecast = None;
        response.notes.push(format!(
            "There is no forecast, because this may be a repeat of {} or its reverse. Read its result, or use its wording.",
            entry.id
        ));
    } else {
        let mut on_any_metric = forecast.clone();
        memory.weigh_repeats(&mut on_any_metric, text, &response.matches);
        memory.weigh_repeats(forecast, text, &results_on(metric, &response.matches));

        let repeat = on_any_metric.evidence.first();
        if let Some(repeat) = repeat.filter(|_| forecast.evidence.is_empty()) {
            response.notes.push(format!(
                "{repeat} tested a similar change, but has no result for {metric}, so the forecast does not use it."
            ));
            return;
        }

        let nearest = response
            .matches
            .first()
            .and_then(|found| found.entry.as_ref());
        if let Some(nearest) = nearest.filter(|_| forecast.basis == forecast::BASE_RATE) {
            response.notes.push(format!(
                "No match is close enough to count as a repeat, so the forecast is only a base rate. If {} tested your idea, go by its result instead.",
                nearest.id
            ));
        }
    }
}

/// # Errors
/// The parent, query or limit is invalid.
pub async fn similar(
    automation: &Arc<Automation>,
    request: FindSimilarExperimentsRequest,
) -> Result<MemoryMatches, Status> {
    let limit = checked_limit(&request.query, request.limit)?;
    if request.query.trim().is_empty() {
        return Err(refusal::invalid(
            "query",
            "",
            "is empty; name an experiment or describe a change",
        ));
    }

    if request.headline && forecast::wordings_in(&request.query).1.is_none() {
        return Err(refusal::invalid(
            "query",
            "",
            "must compare two headlines; write them as 'OLD -> NEW'",
        ));
    }

    let environment = environment_of(&request.parent).map_err(refusal::bad_name("parent"))?;
    let memory = current(automation, environment).await?;
    let mut subject = subject(automation, &memory, environment, &request.query);
    if !request.metric.is_empty() {
        subject.metric.clone_from(&request.metric);
    }

    let meaning = by_meaning(automation, &memory, &subject.text).await;
    let semantic = meaning.ranking;
    let mut response = MemoryMatches {
        searched: memory.entries().len() as u32,
        used_embeddings: meaning.is_used,
        notes: memory
            .history_note()
            .into_iter()
            .chain(meaning.note)
            .collect(),
        ..MemoryMatches::default()
    };

    let base_rate = memory.forecast_pattern(&subject.pattern, &subject.metric);
    let texts = vec![(subject.text.clone(), base_rate)];
    let (forecasts, note) = Box::pin(embeddings::forecast_texts(
        automation,
        &memory,
        texts,
        request.headline,
    ))
    .await?;
    response.forecast = forecasts.into_iter().next().flatten();
    response
        .notes
        .extend(note.filter(|_| response.used_embeddings || request.headline));
    response.hints = hints(memory.history_hint(), &response.notes);

    let run = move |automation: &Automation| {
        response.matches = memory.similar(&Query {
            text: &subject.text,
            metric: &subject.metric,
            pattern: &subject.pattern,
            except: "",
            semantic: &semantic,
            limit,
        });

        // Other models have other scales, on which "close" is not defined.
        if embeddings::is_built_in(automation) {
            add_similarities(&memory, &mut response.matches, &semantic);
        }

        let named = subject.past.and_then(|at| memory.entries().get(at));
        if let Some(named) = named {
            lead_with(named, &mut response.matches, limit);
        }

        weigh_matches(
            &memory,
            named.map_or(&subject.text, |named| &named.id),
            &subject.metric,
            &mut response,
        );
        (response.results, response.wins) = forecast::record(&response.matches);
        let entries = response.matches.iter().flat_map(|found| &found.entry);
        let winners = entries.filter(|entry| forecast::record_of(std::iter::once(*entry)).1 > 0);
        response.won_experiments = winners.count() as u32;
        Ok(response)
    };

    offload(automation, run).await
}
