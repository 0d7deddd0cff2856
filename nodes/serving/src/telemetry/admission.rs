//! The queue before the decoder. A batch that would wait too long is refused, so that its sender tries again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_state::guards::losses::Loss;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::Telemetry;

/// The Collector gives up on a request after five seconds. By then it must have the answer, or it sends the batch twice.
const MAX_WAIT: Duration = Duration::from_secs(3);
const MAX_WAITING: usize = 1_024;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const REFUSALS: [Loss; 4] = [
    Loss::Refused,
    Loss::NotForwarded,
    Loss::Oversized,
    Loss::Undecodable,
];

pub(super) struct Admission {
    /// Requests are decoded one at a time, so telemetry takes at most one core.
    decoder: Arc<Semaphore>,
    places: Semaphore,
    was_used: AtomicBool,
    /// Since the node's start.
    refused: Mutex<BTreeMap<Loss, u64>>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            decoder: Arc::new(Semaphore::new(1)),
            places: Semaphore::new(MAX_WAITING),
            was_used: AtomicBool::new(false),
            refused: Mutex::new(REFUSALS.into_iter().map(|loss| (loss, 0)).collect()),
        }
    }
}

/// A refusal that OTLP exporters and Prometheus retry. Over HTTP it is 503 with `Retry-After`.
pub(super) fn retry_later(message: &str) -> Status {
    let details = ErrorDetails::with_retry_info(Some(RETRY_AFTER));
    Status::with_error_details(Code::Unavailable, message, details)
}

/// Whether the status comes from [`retry_later`].
pub(super) fn is_retried(status: &Status) -> bool {
    status.get_details_retry_info().is_some()
}

impl Admission {
    async fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let busy =
            || retry_later("this node has more telemetry than it can decode; send it again later");
        let _place = self.places.try_acquire().map_err(|_| busy())?;
        self.was_used.store(true, Relaxed);

        match tokio::time::timeout(MAX_WAIT, Arc::clone(&self.decoder).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(retry_later("this node is stopping; send it again later")),
            Err(_) => Err(busy()),
        }
    }

    /// Waits for the decoder however long it takes, for the rest of a batch that the leader has taken.
    pub(super) async fn resume(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.decoder).acquire_owned().await;
        permit.map_err(|_| retry_later("this node is stopping; send it again later"))
    }

    /// Waits for the batches in the queue, and refuses all later ones.
    pub(super) async fn close(&self) {
        let _last = self.decoder.acquire().await;
        self.decoder.close();
    }

    /// Whether any batch has arrived since the node's start.
    pub(super) fn was_used(&self) -> bool {
        self.was_used.load(Relaxed)
    }

    pub(super) fn count(&self, refusal: Loss) {
        *self.refused.lock().entry(refusal).or_default() += 1;
    }
}

impl Telemetry {
    /// Waits for the decoder, which is the caller's until the permit is dropped.
    pub(super) async fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.admission.admit().await
    }

    /// The batches that this node has not taken since its start, by reason.
    pub fn refused_batches(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let refused = self.admission.refused.lock().clone();
        refused
            .into_iter()
            .map(|(loss, count)| (loss.describe().name, count))
    }
}
