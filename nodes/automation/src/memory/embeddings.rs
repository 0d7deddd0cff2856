//! Search by meaning, with the built-in or a remote embedding model. Each node keeps its own vectors.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use featureops_core::offload;
use featureops_embedding::{FILES, Model};
use featureops_memory::forecast::{Vectors, wordings_in};
use featureops_memory::{Memory, nearest};
use featureops_proto::v1::MemoryForecast;
use featureops_proto::v1::search_model::State as Progress;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use super::{search_model, vectors};
use crate::Automation;

pub const HOW_TO_ADD: &str = "An admin can turn on search by meaning.";
/// How to follow [`HOW_TO_ADD`] on the command line.
pub(crate) const HOW_TO_ADD_HINT: &str =
    "To also search by meaning, run `featureops memory search-by-meaning on`.";
/// The time that one search spends on embedding. The built-in model goes on in the background, a remote one with the next search.
const BUDGET: Duration = Duration::from_secs(5);
const BATCH: usize = 32;
/// The last texts of a list that are embedded.
const MAX_TEXTS: usize = 10_000;
const MAX_VECTORS: usize = 4 * MAX_TEXTS;
const MAX_DIMENSIONS: usize = 4_096;
const MAX_CHARACTERS: usize = 1_000;

#[derive(Default)]
pub struct Cache {
    /// By the hash of their text.
    vectors: Mutex<BTreeMap<u64, Arc<[f32]>>>,
    /// Locked while it runs, so it takes one core at most.
    model: Mutex<Option<Model>>,
    is_catching_up: AtomicBool,
    /// The file of vectors, and their model.
    pub(super) file: std::sync::OnceLock<(std::path::PathBuf, String)>,
    /// Whether the file was read. Locked while it is used.
    is_loaded: Mutex<bool>,
}

impl Cache {
    fn get(&self, text: &str) -> Option<Arc<[f32]>> {
        self.vectors.lock().get(&xxh3_64(text.as_bytes())).cloned()
    }

    fn load(&self) {
        let mut is_loaded = self.is_loaded.lock();
        if let Some((path, model)) = self
            .file
            .get()
            .filter(|_| !std::mem::replace(&mut *is_loaded, true))
        {
            let found = vectors::load(path, model)
                .inspect_err(|error| tracing::warn!(%error, "cannot read the stored embeddings"));
            self.vectors.lock().extend(found.unwrap_or_default());
        }
    }

    fn put(&self, new: Vec<vectors::Stored>, is_stored: bool) {
        let _file = self.is_loaded.lock();
        let mut held = self.vectors.lock();
        let is_full = held.len() >= MAX_VECTORS;
        if is_full {
            held.clear();
        }
        held.extend(new.iter().cloned());
        drop(held);
        if let Some((path, _)) = self.file.get()
            && let Err(error) = vectors::append(path, if is_stored { &new } else { &[] }, is_full)
        {
            tracing::warn!(%error, "cannot store embeddings");
        }
    }

    /// Loads the model if it is not loaded, so a repaired folder needs no restart.
    fn run(&self, folder: &Path, texts: &[String]) -> Result<Vec<Vec<f32>>, String> {
        let mut slot = self.model.lock();
        let load = || {
            let [vocabulary, weights] = FILES.map(|(name, _)| {
                std::fs::read(folder.join(name))
                    .map_err(|error| format!("cannot read {name}: {error}"))
            });
            Model::load([vocabulary?, weights?])
        };
        let explain = |error| {
            format!(
                "in the embedding model's folder, {error}; run `featureops model fetch --into` that folder"
            )
        };
        let model = slot.take().map_or_else(load, Ok).map_err(explain)?;
        let model = slot.insert(model);
        texts.iter().map(|text| model.embed(text)).collect()
    }
}

/// Why this node cannot search by meaning, and what to do. `None` if it can.
#[must_use]
pub fn why_unavailable(automation: &Automation) -> Option<String> {
    let model = search_model::describe(automation);
    match model.state() {
        Progress::Ready | Progress::Configured => None,
        Progress::Off | Progress::Unspecified => Some(HOW_TO_ADD.to_owned()),
        Progress::Downloading => {
            Some("This node is still downloading the model for search by meaning.".to_owned())
        }
        Progress::Failed => Some(format!(
            "This node cannot search by meaning yet, because {}.",
            model.error
        )),
    }
}

fn is_available(automation: &Automation) -> bool {
    why_unavailable(automation).is_none()
}

pub(super) fn is_built_in(automation: &Automation) -> bool {
    search_model::folder(automation).is_some()
}

fn message(status: Status) -> String {
    status.message().to_owned()
}

/// Embeds the texts and caches their vectors. Those of a query are not stored.
async fn embed(
    automation: &Arc<Automation>,
    texts: &[String],
    is_stored: bool,
) -> Result<(), String> {
    let clipped: Vec<String> = texts
        .iter()
        .map(|text| text.chars().take(MAX_CHARACTERS).collect())
        .collect();

    let vectors = match search_model::folder(automation) {
        Some(folder) => offload(automation, move |automation: &Automation| {
            Ok(automation.memory.embeddings.run(&folder, &clipped))
        })
        .await
        .map_err(message)??,
        None => automation
            .llm
            .embed(clipped)
            .await
            .map_err(|error| error.to_string())?,
    };

    if vectors.len() != texts.len() || vectors.iter().any(|vector| vector.len() > MAX_DIMENSIONS) {
        return Err(format!(
            "the endpoint must return one vector per text, of at most {MAX_DIMENSIONS} dimensions"
        ));
    }

    let new = texts
        .iter()
        .zip(vectors)
        .map(|(text, vector)| (xxh3_64(text.as_bytes()), vector.into()))
        .collect();

    let put = move |automation: &Automation| {
        automation.memory.embeddings.put(new, is_stored);
        Ok(())
    };

    offload(automation, put).await.map_err(message)
}

/// Embeds those that are not cached, last first. Fails if some are left at the deadline.
async fn ensure(
    automation: &Arc<Automation>,
    texts: &[String],
    deadline: Instant,
    is_stored: bool,
) -> Result<(), String> {
    let load = |automation: &Automation| {
        automation.memory.embeddings.load();
        Ok(())
    };

    offload(automation, load).await.map_err(message)?;
    let cache = &automation.memory.embeddings;
    let mut missing: Vec<String> = texts
        .iter()
        .filter(|text| cache.get(text).is_none())
        .cloned()
        .collect();

    while !missing.is_empty() {
        if missing.len() > BATCH && cache.is_catching_up.load(Ordering::Relaxed) {
            return Err(format!("{} texts are still being embedded", missing.len()));
        }
        let batch = missing.split_off(missing.len().saturating_sub(BATCH));
        match timeout_at(deadline, embed(automation, &batch, is_stored)).await {
            Ok(result) => result?,
            Err(_) if !is_built_in(automation) => {
                return Err("the endpoint is too slow".to_owned());
            }
            Err(_) => {
                missing.extend(batch);
                catch_up(automation, missing);
                return Err("some texts are still being embedded".to_owned());
            }
        }
    }

    Ok(())
}

fn catch_up(automation: &Arc<Automation>, texts: Vec<String>) {
    if automation
        .memory
        .embeddings
        .is_catching_up
        .swap(true, Ordering::Relaxed)
    {
        return;
    }

    let handle = Arc::downgrade(automation);
    tokio::spawn(async move {
        // Small batches let queries in between.
        for batch in texts.rchunks(BATCH / 8) {
            let Some(automation) = handle.upgrade() else {
                return;
            };
            if embed(&automation, batch, true).await.is_err() {
                break;
            }
        }

        handle.upgrade().inspect(|automation| {
            automation
                .memory
                .embeddings
                .is_catching_up
                .store(false, Ordering::Relaxed)
        });
    });
}

/// The positions and cosines of the texts nearest to the query, and a note if some could not be embedded.
///
/// # Errors
/// The query could not be embedded.
pub async fn rank(
    automation: &Arc<Automation>,
    query: &str,
    mut texts: Vec<String>,
) -> Result<(Vec<(usize, f64)>, Option<String>), String> {
    let deadline = Instant::now() + BUDGET;
    let skipped = texts.len().saturating_sub(MAX_TEXTS);
    texts.drain(..skipped);

    // The first call loads the built-in model, which takes as long as it takes.
    let own_deadline = deadline
        + if is_built_in(automation) {
            3 * BUDGET
        } else {
            Duration::ZERO
        };

    ensure(automation, &[query.to_owned()], own_deadline, false).await?;
    let query = automation.memory.embeddings.get(query).unwrap_or_default();
    let note = ensure(automation, &texts, deadline, true)
        .await
        .err()
        .map(|error| {
            format!("Some were matched by keyword only: {error}. The next search embeds more.")
        });

    let compare = move |automation: &Automation| {
        let vectors = (skipped..)
            .zip(&texts)
            .filter_map(|(at, text)| Some((at, automation.memory.embeddings.get(text)?)));
        Ok(nearest(&query, &vectors.collect::<Vec<_>>()))
    };

    Ok((offload(automation, compare).await.map_err(message)?, note))
}

/// The positions of the texts that clearly mean what the query does, best first. Empty without a working model.
pub async fn closest(
    automation: &Arc<Automation>,
    query: &str,
    texts: Vec<String>,
    min_cosine: f64,
) -> Vec<usize> {
    closest_with_note(automation, query, texts, min_cosine)
        .await
        .0
}

/// As [`closest`], with a note if some or all texts were not compared by meaning.
pub async fn closest_with_note(
    automation: &Arc<Automation>,
    query: &str,
    texts: Vec<String>,
    min_cosine: f64,
) -> (Vec<usize>, Option<String>) {
    let ranked = match why_unavailable(automation) {
        Some(reason) => Err(reason),
        None => rank(automation, query, texts)
            .await
            .map_err(|error| format!("The embedding model failed: {error}.")),
    };
    let (ranking, note) = ranked.unwrap_or_else(|reason| {
        (
            Vec::new(),
            Some(format!("Only words were compared. {reason}")),
        )
    });

    let close = ranking
        .into_iter()
        .filter(|(_, cosine)| *cosine >= min_cosine);
    (close.map(|(at, _)| at).take(5).collect(), note)
}

/// Embeds the texts, and those of the history if a model must still learn from them.
async fn embed_for_forecast(
    automation: &Arc<Automation>,
    memory: &Memory,
    texts: Vec<&str>,
) -> Result<(), String> {
    let mut needed = if memory.has_learned_embeddings() {
        Vec::new()
    } else {
        memory.wordings()
    };
    for (new, old) in texts.into_iter().map(wordings_in) {
        needed.extend(old.into_iter().chain([new]).map(str::to_owned));
    }

    ensure(automation, &needed, Instant::now() + BUDGET, true).await
}

/// As [`read_texts`], for texts that may have no base rate. For headlines, the built-in model answers unless the team's own is better.
pub(super) async fn forecast_texts(
    automation: &Arc<Automation>,
    memory: &Arc<Memory>,
    texts: Vec<(String, Option<MemoryForecast>)>,
    are_headlines: bool,
) -> Result<(Vec<Option<MemoryForecast>>, Option<String>), Status> {
    let has_own_model = memory.has_learned_embeddings() || !memory.wordings().is_empty();
    let is_needed = are_headlines || has_own_model;
    let mut is_embedded = is_available(automation) && is_needed;
    let mut note = None;
    if is_embedded {
        let wordings = texts.iter().map(|(text, _)| text.as_str()).collect();
        let error = embed_for_forecast(automation, memory, wordings).await.err();
        note = error.map(|error| format!("The forecast was made without embeddings: {error}."));
        is_embedded = note.is_none();
    }

    if are_headlines && !is_built_in(automation) {
        note.get_or_insert_with(|| featureops_memory::headlines::NEEDS_MODEL_NOTE.to_owned());
    }

    let memory = Arc::clone(memory);
    offload(automation, move |automation: &Automation| {
        let lookup: Vectors = &|text| automation.memory.embeddings.get(text);
        let vectors = is_embedded.then_some(lookup);
        let built_in_vectors = vectors.filter(|_| is_built_in(automation));

        let forecast = |(text, mut base_rate): (String, Option<MemoryForecast>)| {
            if let Some(forecast) = &mut base_rate {
                memory.read_text(forecast, &text, vectors);
            }

            let built_in = are_headlines.then(|| memory.forecast_headline(&text, built_in_vectors));
            built_in.flatten().or(base_rate)
        };

        Ok((texts.into_iter().map(forecast).collect(), note))
    })
    .await
}
