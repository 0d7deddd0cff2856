//! Semantic search with the configured embedding model. Each node caches the vectors in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_core::offload;
use featureops_memory::{Memory, entry, nearest};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use crate::Automation;

/// The time that one search spends on the endpoint. Later searches embed what is left.
const BUDGET: Duration = Duration::from_secs(5);
const BATCH: usize = 32;
/// The newest experiments that are embedded.
const MAX_EXPERIMENTS: usize = 10_000;
const MAX_VECTORS: usize = 2 * MAX_EXPERIMENTS;
const MAX_DIMENSIONS: usize = 4_096;
const MAX_CHARACTERS: usize = 1_000;

/// Vectors by the hash of their text.
pub type Cache = Mutex<BTreeMap<u64, Arc<[f32]>>>;

async fn embed(
    automation: &Automation,
    texts: Vec<String>,
    deadline: Instant,
) -> Result<Vec<Vec<f32>>, String> {
    let count = texts.len();
    let reply = timeout_at(deadline, automation.llm.embed(texts))
        .await
        .map_err(|_| "the endpoint is too slow".to_owned())?;
    let vectors = reply.map_err(|error| error.to_string())?;
    if vectors.len() != count || vectors.iter().any(|vector| vector.len() > MAX_DIMENSIONS) {
        return Err(format!(
            "the endpoint must return one vector per text, of at most {MAX_DIMENSIONS} dimensions"
        ));
    }
    Ok(vectors)
}

/// The entries nearest to the text, and a note if some could not be embedded.
pub async fn rank(
    automation: &Arc<Automation>,
    memory: Arc<Memory>,
    text: &str,
) -> Result<(Vec<(usize, f64)>, Option<String>), String> {
    let deadline = Instant::now() + BUDGET;
    let clip = |text: &str| text.chars().take(MAX_CHARACTERS).collect::<String>();
    let query = embed(automation, vec![clip(text)], deadline).await?.pop().unwrap_or_default();
    let list = move |automation: &Automation| {
        let (mut keys, mut missing) = (Vec::new(), Vec::new());
        for (at, entry) in memory.entries().iter().enumerate().rev().take(MAX_EXPERIMENTS) {
            let text = clip(&entry::text(entry));
            let key = xxh3_64(text.as_bytes());
            keys.push((at, key));
            missing.extend((!automation.memory.embeddings.lock().contains_key(&key)).then_some(text));
        }
        Ok((keys, missing))
    };
    let (keys, missing) = offload(automation, list).await.map_err(|status| status.message().to_owned())?;
    let mut note = None;
    for batch in missing.chunks(BATCH) {
        match embed(automation, batch.to_vec(), deadline).await {
            Ok(vectors) => store(automation, batch, vectors),
            Err(error) => {
                note = Some(format!(
                    "Some experiments were matched by keyword only: {error}. The next search embeds more."
                ));
                break;
            }
        }
    }
    let compare = move |automation: &Automation| {
        let vector = |(at, key): (usize, u64)| {
            automation.memory.embeddings.lock().get(&key).map(|vector| (at, Arc::clone(vector)))
        };
        Ok(nearest(&query, &keys.into_iter().filter_map(vector).collect::<Vec<_>>()))
    };
    Ok((offload(automation, compare).await.map_err(|status| status.message().to_owned())?, note))
}

fn store(automation: &Automation, texts: &[String], vectors: Vec<Vec<f32>>) {
    let mut cache = automation.memory.embeddings.lock();
    if cache.len() >= MAX_VECTORS {
        cache.clear();
    }
    cache.extend(texts.iter().zip(vectors).map(|(text, vector)| (xxh3_64(text.as_bytes()), vector.into())));
}
