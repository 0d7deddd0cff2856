//! Reads an environment's imports under today's metrics, and compares a new import with them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use featureops_memory::query::letters;
use featureops_memory::repeats;
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::{MemoryEntry, MemoryImport, MemoryOverlap};
use featureops_state::State;
use featureops_text::format::key_of;

/// An environment's metrics, which may have been defined after an import.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Metrics {
    /// For each key, whether lower is better.
    directions: BTreeMap<String, bool>,
    /// The keys, by the letters of a key or of a display name.
    by_key: BTreeMap<String, String>,
    by_display_name: BTreeMap<String, BTreeSet<String>>,
}

impl Metrics {
    pub(super) fn of(state: &State, environment: &str) -> Self {
        let mut metrics = Self::default();
        for metric in state.metrics(environment, "", usize::MAX) {
            let key = key_of(&metric.name);
            let is_cost = metric.direction() == Direction::LowerIsBetter;
            metrics.directions.insert(key.to_owned(), is_cost);
            metrics.by_key.insert(letters(key), key.to_owned());
            if !metric.display_name.is_empty() {
                let keys = metrics.by_display_name.entry(letters(&metric.display_name));
                keys.or_default().insert(key.to_owned());
            }
        }
        metrics
    }

    /// A display name that several metrics share means none of them.
    fn key(&self, name: &str) -> Option<&String> {
        let name = letters(name);
        let displayed = self
            .by_display_name
            .get(&name)
            .filter(|keys| keys.len() == 1);
        self.by_key.get(&name).or_else(|| displayed?.first())
    }

    /// The entries as the memory holds them.
    fn read(&self, source: &str, mut entries: Vec<MemoryEntry>) -> Vec<MemoryEntry> {
        for entry in &mut entries {
            source.clone_into(&mut entry.source);
            for effect in &mut entry.effects {
                if !self.directions.contains_key(&effect.metric)
                    && let Some(key) = self.key(&effect.metric)
                {
                    effect.metric.clone_from(key);
                }
                effect.lower_is_better |= self.directions.get(&effect.metric) == Some(&true);
            }
        }
        entries
    }
}

/// The entries of each import other than `except` and benchmarks, newest first.
fn imports(state: &State, environment: &str, except: &str) -> Vec<Vec<MemoryEntry>> {
    let metrics = Metrics::of(state, environment);
    let mut stored: Vec<_> = state
        .stored_in::<MemoryImport>(environment, "")
        .filter(|import| !import.value.benchmark && import.id != except)
        .collect();

    // Imports within one tick have the same time, but an etag ends in the position of its write.
    stored.sort_by_cached_key(|import| Reverse((import.etag.len(), import.etag.clone())));
    stored
        .into_iter()
        .map(|import| metrics.read(&import.id, import.value.entries))
        .collect()
}

/// The experiments that ran here and the imported ones, each once.
pub(super) fn with_imported(
    state: &State,
    environment: &str,
    ran_here: Vec<MemoryEntry>,
) -> Vec<MemoryEntry> {
    repeats::distinct(ran_here, imports(state, environment, ""))
}

/// What storing `import` under the name `id` does to the memory.
#[must_use]
pub fn overlap(state: &State, environment: &str, id: &str, import: MemoryImport) -> MemoryOverlap {
    let metrics = Metrics::of(state, environment);
    let replaced = state.stored::<MemoryImport>(environment, id);
    let replaced = replaced.map(|stored| stored.value).unwrap_or_default();
    let others = if import.benchmark {
        Vec::new()
    } else {
        repeats::distinct(
            super::ran_here(state, environment),
            imports(state, environment, id),
        )
    };

    // A benchmark is no part of the memory, so the results that it replaces all leave.
    let takes_them_out = import.benchmark && !replaced.benchmark;
    let new = if takes_them_out {
        Vec::new()
    } else {
        import.entries
    };
    repeats::overlap(
        &metrics.read(id, new),
        metrics.read(id, replaced.entries),
        others,
    )
}
