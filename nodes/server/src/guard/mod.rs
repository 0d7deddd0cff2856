//! Connects the guardrails of `featureops_guard` to the cluster: their data, their owners, their models and incidents.

mod baselines;
mod diagnosis;
pub(crate) mod incidents;
pub mod outcomes;
mod owner;
mod read;
mod reversals;
pub(crate) mod status;

use std::sync::Arc;

use featureops_actors::{guard, learner};
use tokio::sync::oneshot;
use tonic::Status;

use crate::host::Host;
use crate::learning::training::Pool;

/// The principal of the guard's own writes.
const TASK: &str = "guard";

/// Runs this node's part until it is dropped.
pub(crate) async fn run(host: Arc<Host>) {
    let owners = guard::start(owner::Owners::new(&host)).await;
    let learner =
        learner::start(baselines::Trainer::new(&host), Arc::new(Pool(Arc::clone(&host.compute)))).await;
    if let Some(error) = owners.as_ref().err().or(learner.as_ref().err()) {
        tracing::error!(%error, "guardrails did not start");
        return;
    }
    tokio::join!(Box::pin(outcomes::run(&host)), Box::pin(incidents::run(&host)));
}

/// Runs work off the event loop, without queueing behind reports.
async fn compute<T: Send + 'static>(
    host: &Arc<Host>,
    work: impl FnOnce(&Host) -> T + Send + 'static,
) -> Result<T, Status> {
    let (shared, (sender, receiver)) = (Arc::clone(host), oneshot::channel());
    host.compute.think(Box::new(move || drop(sender.send(work(&shared))))).await;
    receiver.await.map_err(|_| Status::internal("a guardrail computation crashed; see the node's log"))
}
