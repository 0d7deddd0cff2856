//! The leader's side of a follower's append stream. Requests are pipelined and responses arrive in order.
//!
//! Raft's request stream may wait hours for the next entry while holding a lock. A separate task therefore
//! pumps it into a bounded queue and ends with the response stream. HTTP/2 would drop an abandoned request
//! body too late for the next stream.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_proto::peer::AppendResponse;
use futures_util::stream::{BoxStream, unfold};
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::network::unreachable;
use super::{Peers, Target, Use, wire};
use crate::membership::belonging::{FORGOTTEN, way_back};
use crate::raft::types::{Runtime, Types};
use crate::storage::Life;

/// Requests taken from raft and not sent yet.
const AHEAD_MAX: usize = 8;
/// Timeout for a response, including the follower's sync, in milliseconds.
const ANSWER_MS_MAX: u64 = 5_000;
/// Pause after failing to open a stream, in milliseconds. Raft's own backoff is inside its request stream,
/// which is not polled without a connection, so it would otherwise retry in a busy loop.
const FAILED_MS: u64 = 50;

type Answered = Result<StreamAppendResult<Types>, RPCError<Types>>;

struct Pump(AbortHandle);

impl Drop for Pump {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Answers {
    stream: Streaming<AppendResponse>,
    peers: Peers,
    target: Target,
    sent: Arc<AtomicU64>,
    /// The term in which this node leads.
    term: Arc<AtomicU64>,
    answered: u64,
    _pump: Pump,
}

impl Answers {
    async fn next(&mut self) -> Option<Answered> {
        let status = loop {
            let sent = self.sent.load(Ordering::Acquire);
            let wait =
                tokio::time::timeout(Duration::from_millis(ANSWER_MS_MAX), self.stream.message());
            match wait.await {
                Ok(Ok(Some(response))) => {
                    self.answered = self.answered.saturating_add(1);
                    let life = Life {
                        number: response.life,
                        boot: response.boot,
                    };

                    self.peers.heard(&self.target, response.clock_ms, life);
                    match wire::raft_append_response(response) {
                        Ok(result) => match self.forgotten(&result) {
                            Some(status) => break status,
                            None => {
                                self.peers.well(self.target.node);
                                return Some(Ok(result));
                            }
                        },
                        Err(error) => return Some(Err(unreachable(&error).into())),
                    }
                }
                Ok(Ok(None)) => return None,
                Ok(Err(status)) => break status,
                // No request was outstanding when the wait began.
                Err(_) if sent <= self.answered => {}
                Err(_) => {
                    break Status::deadline_exceeded(format!(
                        "no answer within {ANSWER_MS_MAX} ms"
                    ));
                }
            }
        };

        self.peers.fault(&self.target, &status);
        Some(Err(unreachable(&status).into()))
    }

    /// The error for a follower that lost acknowledged entries. Raft must not see the response, because it
    /// assumes that acknowledged entries persist.
    fn forgotten(&self, result: &StreamAppendResult<Types>) -> Option<Status> {
        let term = self.term.load(Ordering::Acquire);
        match result {
            Ok(Some(upto)) => {
                self.peers.acknowledged(&self.target, term, upto.index());
                None
            }
            Err(StreamAppendError::Conflict(at))
                if self.peers.lacks(&self.target, term, at.index()) =>
            {
                let node = self.target.node;
                Some(Status::failed_precondition(format!(
                    "node {node} has lost entry {}, which it had acknowledged: an old copy of its data \
                     folder was restored; {}",
                    at.index(),
                    way_back(node)
                )))
            }
            _ => None,
        }
    }
}

/// Opens a stream to `target`. `what` selects the link, so that heartbeats do not queue behind entries.
///
/// # Errors
/// The stream was not opened in time.
pub(super) async fn open<'s, S>(
    peers: Peers,
    target: Target,
    what: Use,
    mut input: S,
) -> Result<BoxStream<'s, Answered>, RPCError<Types>>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let (queue, requests) = mpsc::channel(AHEAD_MAX);
    let sent = Arc::new(AtomicU64::new(0));
    let term = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&sent);
    let led = Arc::clone(&term);
    let pump = <Runtime as AsyncRuntime>::spawn(async move {
        while let Some(request) = input.next().await {
            led.store(request.vote.leader_id.term, Ordering::Release);
            counted.fetch_add(1, Ordering::AcqRel);
            if queue.send(wire::append_request(request)).await.is_err() {
                return;
            }
        }
    });

    let pump = Pump(pump.abort_handle());

    // Tell a follower that it lost acknowledged entries. While a leader calls it, it assumes that it is a
    // member and does not ask.
    let has_lost = peers.has_lost(target.node, target.incarnation);
    let target = Target {
        life: if has_lost { FORGOTTEN } else { target.life },
        ..target
    };

    let mut client = peers.client(&target.address, what);
    let request = peers.request(&target, ReceiverStream::new(requests));
    let within = Duration::from_millis(peers.pace().open_ms);
    let opened = peers.call(&target, within, client.append(request)).await;
    let stream = match opened {
        Ok(stream) => stream,
        Err(status) => {
            tokio::time::sleep(Duration::from_millis(FAILED_MS)).await;
            return Err(unreachable(&status).into());
        }
    };

    let answers = Answers {
        stream,
        peers,
        target,
        sent,
        term,
        answered: 0,
        _pump: pump,
    };

    let stream = unfold(Some(answers), |answers| async move {
        let mut answers = answers?;
        let answered = answers.next().await?;

        // An error or a rejection ends the stream.
        let on = matches!(answered, Ok(Ok(_)));
        Some((answered, on.then_some(answers)))
    });

    Ok(Box::pin(stream))
}

/// Reads a heartbeat's stream to its end. Raft sends no further heartbeat until then, so a lost one must not wait long.
///
/// # Errors
/// The stream was not opened, or did not end in time.
pub(super) async fn all_within<'s>(
    within: Duration,
    opening: impl Future<Output = Result<BoxStream<'s, Answered>, RPCError<Types>>>,
) -> Result<BoxStream<'s, Answered>, RPCError<Types>> {
    let read = async {
        let answers: Vec<Answered> = opening.await?.collect().await;
        Ok(futures_util::stream::iter(answers).boxed())
    };
    tokio::time::timeout(within, read)
        .await
        .map_err(|elapsed| unreachable(&elapsed))?
}

/// The follower's side: decodes requests for Raft until the stream ends or one is malformed. `led` is
/// notified of each.
pub(super) fn requests(
    stream: Streaming<featureops_proto::peer::AppendRequest>,
    led: impl Fn() + Send + 'static,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send {
    let read = unfold(stream, |mut stream| async move {
        let request = stream.message().await.map_err(io::Error::other);
        let request = request.transpose()?.and_then(wire::raft_append_request);
        match request {
            Ok(request) => Some((request, stream)),
            Err(error) => {
                tracing::debug!(error = %error, "a leader's stream ended");
                None
            }
        }
    });
    read.inspect(move |_| led()).boxed()
}
