//! Sends the reads that need a node. Those that arrive while earlier calls are on their way share one call.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::idle;
use featureops_proto::v1::{EvaluateAllResponse, RelayedRead, ResolveFlagsRequest};
use futures_util::future::join_all;
use prost::Message as _;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::Relay;
use super::upstream::{describe, within};
use crate::services::relay::MAX_READS;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Calls on their way at once. A read waits for a free one, so more shorten that wait and fewer save processor time.
const CALLS: usize = 4;
/// A call takes no further read once it has this size.
const CALL_BYTES: usize = 256 << 10;

type Waiting = (RelayedRead, oneshot::Sender<EvaluateAllResponse>);

pub(super) struct Forwarder(mpsc::Sender<Waiting>, Mutex<mpsc::Receiver<Waiting>>);

impl Default for Forwarder {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(CALLS * MAX_READS);
        Self(sender, Mutex::new(receiver))
    }
}

impl Forwarder {
    /// `None` if no node answered in time.
    pub(super) async fn ask(&self, read: RelayedRead) -> Option<EvaluateAllResponse> {
        let (caller, answer) = oneshot::channel();
        let asked = async {
            self.0.send((read, caller)).await.ok()?;
            answer.await.ok()
        };
        tokio::time::timeout(TIMEOUT, asked).await.ok()?
    }

    async fn next_call(&self) -> Vec<Waiting> {
        let mut receiver = self.1.lock().await;
        let mut call = Vec::from_iter(receiver.recv().await);
        // Lets the requests that have arrived already join this call.
        tokio::task::yield_now().await;
        let mut bytes: usize = call.iter().map(|(read, _)| read.encoded_len()).sum();
        while call.len() < MAX_READS
            && bytes < CALL_BYTES
            && let Ok(next) = receiver.try_recv()
        {
            bytes += next.0.encoded_len();
            call.push(next);
        }
        call
    }
}

pub(super) async fn keep_forwarding(relay: Arc<Relay>) {
    let forward = |_| async {
        loop {
            let call = idle(relay.forwarder.next_call()).await;
            let (reads, callers): (_, Vec<_>) = call
                .into_iter()
                .filter(|pending_read| !pending_read.1.is_closed())
                .unzip();

            let request = relay.upstream.request(ResolveFlagsRequest {
                parent: relay.parent(),
                reads,
            });

            let answered = within(TIMEOUT, async {
                relay.upstream.client()?.resolve_flags(request).await
            });
            let answers = idle(answered)
                .await
                .inspect_err(|status| {
                    let problem = describe(status);
                    relay.upstream.warn(format!(
                        "cannot ask a node, so the rules alone decide: {problem}"
                    ));
                })
                .map(|response| response.into_inner().answers)
                .unwrap_or_default();

            callers
                .into_iter()
                .zip(answers)
                .for_each(|(caller, answer)| drop(caller.send(answer)));
        }
    };

    join_all((0..CALLS).map(forward)).await;
}
