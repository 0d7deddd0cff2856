//! Connects the models of `featureops_learning` to the cluster: their inputs, their training and their storage.

pub mod advice;
pub mod draft;
mod examples;
pub mod impact;
pub mod models;
mod revenue;
pub mod scans;
pub mod stale;
mod summary;
pub(crate) mod training;
pub mod uplift;

use featureops_core::replication::replica::Replica;
use featureops_learning::Factor;
use featureops_proto::v1::{Experiment, Flag, FlagVersionRecord, ModelFactor};
use featureops_proto::{Collection, id_of, unix_ms};
use prost_types::Timestamp;

pub fn key_of(flag: &Flag) -> &str {
    id_of(&flag.name, Collection::Flags)
}

pub(crate) fn millis(time: Option<Timestamp>) -> i64 {
    time.as_ref().map_or(0, unix_ms)
}

/// The flags after a key, archived ones included. The state is locked for one flag at a time.
pub fn flags(replica: &Replica, environment: &str, after: &str) -> impl Iterator<Item = Flag> {
    let next =
        move |after: &str| replica.read(|state| state.flags(environment, after, 1, true).pop());
    std::iter::successors(next(after), move |last| next(key_of(last)))
}

/// The experiments that were ever started.
fn experiments(replica: &Replica, environment: &str) -> Vec<Experiment> {
    let next = |after: &str| replica.read(|state| state.experiments(environment, after, 1).pop());
    let all = std::iter::successors(next(""), |last| {
        next(id_of(&last.name, Collection::Experiments))
    });
    all.filter(|experiment| experiment.start_time.is_some())
        .collect()
}

/// A flag's retained versions, oldest first.
fn versions(replica: &Replica, environment: &str, key: &str) -> Vec<FlagVersionRecord> {
    let history = replica.read(|state| state.flag_history(environment, key));
    let mut versions: Vec<_> = history
        .iter()
        .flat_map(|history| history.newest_first())
        .collect();
    versions.reverse();
    versions
}

/// The id of a record about a flag. The key is hashed because it can already have an id's full length.
pub fn record_id(key: &str, event: impl std::fmt::Display) -> String {
    format!(
        "{:016x}-{event}",
        xxhash_rust::xxh3::xxh3_64(key.as_bytes())
    )
}

fn factor(
    Factor {
        name,
        contribution,
        description,
    }: Factor,
) -> ModelFactor {
    ModelFactor {
        name,
        contribution,
        description,
    }
}
