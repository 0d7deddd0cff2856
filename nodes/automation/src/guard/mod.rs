//! Connects the guardrails of `featureops_guard` to the cluster: their data, their owners, their models and incidents.

mod baselines;
mod day_after;
pub mod defaults;
mod diagnosis;
pub mod health;
pub mod incidents;
mod inputs;
mod interruptions;
mod like_for_like;
mod metric_senders;
pub mod names;
pub mod outcomes;
mod owner;
mod per_user;
pub mod queries;
mod read;
pub mod readers;
pub mod recent_causes;
mod reserved;
mod reversals;
pub mod rollout;
mod routes;
mod services;
pub mod status;
mod summing;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use featureops_actors::supervisor::{Task, crash};
use featureops_actors::{guard, learner};
use featureops_core::Core;
use tokio::sync::oneshot;

use crate::Automation;
use crate::learning::training::Pool;

/// The principal of the guard's own writes.
const TASK: &str = "guard";

pub(crate) fn tasks(
    automation: &Arc<Automation>,
    enricher: Arc<dyn outcomes::Enricher>,
) -> [Task; 5] {
    let core = &automation.core;
    [
        guard::task(automation.owners.supervisor(), owner::Owners::new(core)),
        Task::with("guardrail sums", automation, move |automation| {
            outcomes::run(automation, Arc::clone(&enricher))
        }),
        Task::with("incidents", core, incidents::run),
        Task::with("guardrail queries", core, queries::run),
        learner::task(
            "forecast learner",
            baselines::Trainer::new(core),
            Pool::of(core),
        ),
    ]
}

/// Runs work off the event loop, without queueing behind reports. If it panics, so does the calling task.
async fn compute<T: Send + 'static>(
    core: &Arc<Core>,
    work: impl FnOnce(&Core) -> T + Send + 'static,
) -> T {
    let shared = Arc::clone(core);
    let (sender, receiver) = oneshot::channel();
    core.compute
        .think(Box::new(move || drop(sender.send(work(&shared)))))
        .await;
    receiver
        .await
        .unwrap_or_else(|_| crash("a computation crashed; see the node's log"))
}
