//! Stored models: which version serves, and which node trains the next.
//!
//! Reports and learners call it to load a model. An unreadable version gives way to an earlier one, so there is always a model.

use featureops_core::replication::replica::Replica;
use featureops_learning::{Kind, Model, stale};
use featureops_proto::v1::member::Mark;
use featureops_proto::v1::{self, training_run};
use featureops_state::State;
use featureops_state::store::{ABSENT, CLUSTER, record_name};

/// The model that answers requests.
pub struct Serving {
    pub model: Model,
    /// The model's version. It is 0 for the built-in model that answers before any training.
    pub version: u32,
    pub notes: Vec<String>,
}

/// A model's record and its etag. A model that was never trained has an empty one.
pub fn record(state: &State, kind: Kind) -> (v1::Model, String) {
    match state.stored::<v1::Model>(CLUSTER, kind.as_str()) {
        Some(stored) => (stored.value, stored.etag),
        None => {
            let name = record_name::<v1::Model>(CLUSTER, kind.as_str());
            (
                v1::Model {
                    name,
                    ..v1::Model::default()
                },
                ABSENT.to_owned(),
            )
        }
    }
}

/// Loads the serving version. If it cannot be read, the version before it serves, and finally the built-in model.
pub fn serving(state: &State, kind: Kind) -> Serving {
    let (record, _) = record(state, kind);
    let mut serving = Serving {
        model: Model::prior(kind),
        version: 0,
        notes: Vec::new(),
    };

    let mut wanted = record.serving_version;
    for version in record.versions.iter().rev() {
        if version.version != wanted {
            continue;
        }
        match Model::from_bytes(kind, state.blob(&version.digest).unwrap_or_default()) {
            Ok(model) => {
                serving.model = model;
                serving.version = wanted;
            }
            Err(error) => {
                serving
                    .notes
                    .push(format!("Version {wanted} is not used: {error}."));
                wanted = version.replaced_version;
            }
        }
    }

    if let Some(model) = stale::without_hindsight(&serving.model) {
        serving.model = model;
        serving.notes.push(format!(
            "Version {} learned from evidence recorded after the flags' code was removed, so only its dates are used.",
            serving.version
        ));
    }

    if serving.model.is_prior() {
        let note = match kind {
            Kind::Stale => {
                "The chance that removal is safe is a general estimate. It is not yet based on the flags that your team has removed or kept."
            }
            Kind::Impact => {
                "Probabilities come from built-in priors, not from this cluster's history."
            }
        };
        serving.notes.push(note.to_owned());
    }

    serving
}

pub(crate) fn available_examples(state: &State, kind: Kind) -> u64 {
    match kind {
        Kind::Stale => state.stored_count::<v1::CleanupDecision>() as u64,
        Kind::Impact => state.stored_count::<v1::FinishedRollout>() as u64,
    }
}

pub fn is_unfinished(run: &v1::TrainingRun) -> bool {
    matches!(
        run.state(),
        training_run::State::Queued | training_run::State::Running
    )
}

/// The node that trains this model.
/// Learners are spread over the live followers, and the leader trains only when there is none.
/// Nodes can briefly disagree, which is safe because every write to a model checks its etag.
pub fn learner_node(replica: &Replica, kind: Kind) -> Option<u64> {
    let leader = replica.health().leader?;
    replica.read(|state| {
        let members = state.liveness().values();
        let followers = members.filter(|member| {
            member.node != leader && member.mark() == Mark::Up && !member.draining
        });
        Some(
            followers
                .cycle()
                .nth(kind as usize)
                .map_or(leader, |member| member.node),
        )
    })
}

/// A model's record as the API shows it, with all computed fields except the learner's node.
pub fn describe(state: &State, kind: Kind) -> v1::Model {
    let Serving {
        model,
        version,
        notes,
    } = serving(state, kind);
    let described = v1::Model {
        serving_version: version,
        algorithm: model.method().to_owned(),
        importances: model
            .importances()
            .into_iter()
            .map(|(name, share)| (name.to_owned(), share))
            .collect(),
        available_examples: available_examples(state, kind),
        notes,
        ..record(state, kind).0
    };

    v1::Model {
        summary: super::summary::sentence(kind, &described),
        ..described
    }
}
