//! Connects `featureops_memory` to the cluster's summaries and imports, and to the configured models.

mod baseline;
pub mod design;
pub mod embeddings;
pub mod imports;
pub mod losses;
pub mod proposals;
pub mod query;
pub mod search;
pub mod search_model;
pub mod summary;
pub mod text;
pub mod variations;
mod vectors;

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_core::{offload, refusal};
use featureops_memory::Memory;
use featureops_proto::ErrorCode;
use featureops_proto::v1::{
    Experiment, ExperimentOutcome, ExperimentSummary, LiftPrior, MemoryEntry, MemoryForecast,
    MemoryImport,
};
use featureops_state::State;
use parking_lot::Mutex;
use tonic::Status;

use crate::Automation;

/// Environments whose memory a node keeps built.
const MAX_CACHED: usize = 8;

/// Of the summaries, imports and conclusions, with the counts of ended and shipped experiments, and the environment's metrics.
type Revision = ([(usize, u64); 3], (usize, usize), imports::Metrics);

/// What a node has derived from the replicated records.
#[derive(Default)]
pub struct Cache {
    memories: Mutex<BTreeMap<String, (Revision, Arc<Memory>)>>,
    embeddings: embeddings::Cache,
    files: search_model::Files,
    proposals: proposals::Kept,
    /// Why the latest request for a prior got no memory. `None` if it got one.
    prior_failure: Mutex<Option<PriorFailure>>,
}

#[derive(Clone, PartialEq, Eq)]
struct PriorFailure {
    environment: String,
    cause: String,
}

impl Cache {
    /// Keeps this model's embeddings in a file, so that a restart need not compute them again.
    pub fn store_in(&self, path: std::path::PathBuf, model: String) {
        self.embeddings.file.get_or_init(|| (path, model));
    }

    /// Names the folder for the built-in embedding model, in case a person turns search by meaning on.
    pub fn download_into(&self, folder: std::path::PathBuf) {
        self.files.folder.get_or_init(|| folder);
    }
}

pub fn invalid(error: featureops_memory::Error) -> Status {
    refusal::coded(ErrorCode::InvalidArgument, error)
}

/// Builds an environment's memory from its ended experiments and its imports. Benchmarks are left out.
pub fn load(state: &State, environment: &str) -> Memory {
    let mut ended = ended(state, environment);
    let ran_here = ended
        .iter_mut()
        .map(|outcome| outcome.entry.take().unwrap_or_default())
        .collect();

    // Those that ran here stay first, and may have gained a sheet's notes.
    let mut entries = imports::with_imported(state, environment, ran_here).into_iter();
    for outcome in &mut ended {
        outcome.entry = entries.next();
    }
    Memory::described(ended, entries.collect())
}

/// The memory's entries, without its index.
fn entries(state: &State, environment: &str) -> Vec<MemoryEntry> {
    imports::with_imported(state, environment, ran_here(state, environment))
}

fn ran_here(state: &State, environment: &str) -> Vec<MemoryEntry> {
    let ended = ended(state, environment).into_iter();
    ended.filter_map(|outcome| outcome.entry).collect()
}

fn ended(state: &State, environment: &str) -> Vec<ExperimentOutcome> {
    let stored = state
        .stored_in::<ExperimentSummary>(environment, "")
        .map(|stored| summary::up_to_date(state, environment, stored.value));

    let just_ended = state
        .unsummarized_experiments(environment)
        .into_iter()
        .filter(|experiment| experiment.state() == featureops_proto::v1::experiment::State::Stopped)
        .map(|experiment| summary::of_now(state, environment, experiment, true));

    stored
        .chain(just_ended)
        .map(|summary| summary::describe(state, environment, summary))
        .filter(|outcome| outcome.start_time.is_some())
        .collect()
}

/// The environment's memory, rebuilt off the event loop if an experiment ended, or a summary or an import changed.
///
/// # Errors
/// Building it crashed.
pub async fn current(
    automation: &Arc<Automation>,
    environment: &str,
) -> Result<Arc<Memory>, Status> {
    let revision = |state: &State, environment: &str| {
        let stored = [
            state.stored_revision::<ExperimentSummary>(),
            state.stored_revision::<MemoryImport>(),
            state.stored_revision::<featureops_proto::v1::ExperimentConclusion>(),
        ];

        (
            stored,
            state.ended_and_shipped(environment),
            imports::Metrics::of(state, environment),
        )
    };

    let latest = automation
        .replica
        .read(|state| revision(state, environment));
    let (stored, (ended, _), _) = &latest;
    if *ended == 0 && stored.iter().all(|(records, _)| *records == 0) {
        return Ok(Arc::default());
    }
    let cached = automation.memory.memories.lock().get(environment).cloned();
    if let Some((_, memory)) = cached.filter(|(built, _)| *built == latest) {
        return Ok(memory);
    }
    let environment = environment.to_owned();
    let build = move |automation: &Automation| {
        let state = automation.replica.copy();
        let memory = Arc::new(load(&state, &environment));
        let mut memories = automation.memory.memories.lock();
        if memories.len() >= MAX_CACHED && !memories.contains_key(&environment) {
            memories.pop_first();
        }
        memories.insert(
            environment.clone(),
            (revision(&state, &environment), Arc::clone(&memory)),
        );

        Ok(memory)
    };

    offload(automation, build).await
}

fn describe(experiment: &Experiment) -> String {
    format!("{} {}", experiment.hypothesis, experiment.flag)
}

fn lift_prior(forecast: MemoryForecast) -> LiftPrior {
    LiftPrior {
        mean: forecast.improvement,
        standard_deviation: forecast.standard_deviation,
    }
}

/// The memory from which a prior is taken. A bandit works without a prior, so a failure is only logged, when it is new.
async fn for_prior(automation: &Arc<Automation>, environment: &str) -> Option<Arc<Memory>> {
    let memory = current(automation, environment).await;
    let failure = memory.as_ref().err().map(|status| PriorFailure {
        environment: environment.to_owned(),
        cause: status.message().to_owned(),
    });

    let mut last_failure = automation.memory.prior_failure.lock();
    if failure != *last_failure
        && let Some(failure) = &failure
    {
        tracing::warn!(
            environment = failure.environment.as_str(),
            error = failure.cause.as_str(),
            "cannot build the memory of past experiments, so a bandit gets no prior"
        );
    }
    *last_failure = failure;
    memory.ok()
}

/// The prior on a treatment's relative improvement. `None` without enough history, or if the memory cannot be built.
pub async fn prior(
    automation: &Arc<Automation>,
    environment: &str,
    experiment: &Experiment,
) -> Option<LiftPrior> {
    let memory = for_prior(automation, environment).await?;
    memory
        .forecast(&describe(experiment), &experiment.primary_metric)
        .map(lift_prior)
}
