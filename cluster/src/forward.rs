//! Forwards a follower's requests to the leader: proposals, event batches and read barriers.
//!
//! A call that was sent but not answered has the outcome `Unknown`. It is retried, at the current leader,
//! only if nothing was sent or the leader reports that nothing was written.

use std::time::Duration;

use bytes::Bytes;
use featureops_proto::log::{Batch, BatchReply, Reply};
use featureops_proto::peer::{
    BarrierRequest, ForwardRequest, IngestRequest, barrier_response, forward_response,
    ingest_answer,
};
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::fold::Fold;
use crate::peer::failure::{Meaning, read};
use crate::peer::{Use, was_not_sent};
use crate::proposer::{ProposeError, Proposer, RETRY, Refused, unknown};

/// The time left until the deadline.
fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

fn meant(meaning: Meaning) -> Refused {
    match meaning {
        Meaning::Again { leader } => Refused::Retry(leader),
        Meaning::Final(error) => Refused::Final(error),
    }
}

/// Whether a call certainly was not processed.
fn unheard(status: &Status) -> bool {
    // The caller is checked before anything else.
    was_not_sent(status) || status.code() == Code::FailedPrecondition
}

fn refused(leader: u64, status: &Status) -> Refused {
    if unheard(status) {
        return Refused::Retry(Some(leader));
    }
    Refused::Final(unknown(&format!(
        "the leader, node {leader}, did not answer: {}",
        status.message()
    )))
}

impl<F: Fold> Proposer<F> {
    /// Forwards an entry to the leader, and returns once this node has applied it or the deadline passes.
    pub(crate) async fn forward_entry(
        &self,
        leader: u64,
        entry: &Bytes,
        until: Instant,
    ) -> Result<(u64, Reply), Refused> {
        let Some(target) = self.target(leader) else {
            return Err(Refused::Retry(Some(leader)));
        };
        let peers = self.peers();
        let mut client = peers.client(&target.address, Use::Bulk);
        let request = peers.request(
            &target,
            ForwardRequest {
                entry: entry.clone(),
            },
        );

        let answered = peers
            .call(&target, left(until), client.forward(request))
            .await;
        let response = answered.map_err(|status| refused(leader, &status))?;
        let placed = match response.outcome {
            Some(forward_response::Outcome::Placed(placed)) => placed,
            Some(forward_response::Outcome::Failure(failure)) => return Err(meant(read(failure))),
            None => {
                return Err(Refused::Final(unknown(
                    "the leader's response has no result",
                )));
            }
        };

        let reply = Reply::decode(placed.reply.as_slice());
        let reply = reply
            .map_err(|error| Refused::Final(unknown(&format!("the leader's reply: {error}"))))?;

        // Wait for read-your-writes on this node. The entry is committed even if this times out.
        let _ = tokio::time::timeout_at(until, self.reached(placed.position)).await;
        Ok((placed.position, reply))
    }

    /// Asks the leader for the read index.
    pub(crate) async fn forward_read(&self, leader: u64, until: Instant) -> Result<u64, Refused> {
        let Some(target) = self.target(leader) else {
            return Err(Refused::Retry(Some(leader)));
        };
        let peers = self.peers();
        // An unresponsive leader will soon be replaced, so do not spend the whole deadline on it.
        let within = left(until).min(Duration::from_millis(peers.pace().silent_ms / 2));
        let mut client = peers.client(&target.address, Use::Prompt);
        let request = peers.request(&target, BarrierRequest {});
        match peers.call(&target, within, client.barrier(request)).await {
            Ok(response) => match response.outcome {
                Some(barrier_response::Outcome::Position(position)) => Ok(position),
                Some(barrier_response::Outcome::Failure(failure)) => Err(meant(read(failure))),
                None => Err(Refused::Retry(Some(leader))),
            },
            Err(_) => Err(Refused::Retry(Some(leader))),
        }
    }

    /// Forwards event batches to the leader's coalescer. Batches are deduplicated, so they are retried until
    /// answered or timed out.
    pub(crate) async fn forward_batches(
        &self,
        batches: &[Batch],
    ) -> Result<Vec<Result<BatchReply, ProposeError>>, ProposeError> {
        let begun = Instant::now();
        let until = begun + Duration::from_millis(self.options().propose_timeout_ms);
        let encoded: Vec<Bytes> = batches
            .iter()
            .map(|batch| batch.encode_to_vec().into())
            .collect();

        let mut backoff = RETRY;
        let mut sent = false;
        loop {
            self.check()?;
            if !sent {
                self.check_quorum(begun)?;
            }
            let leader = self.leader_elsewhere().filter(|_| self.is_led());
            if let Some(target) = leader.and_then(|leader| self.target(leader)) {
                let peers = self.peers();
                let mut client = peers.client(&target.address, Use::Bulk);
                let request = peers.request(
                    &target,
                    IngestRequest {
                        batches: encoded.clone(),
                    },
                );

                match peers
                    .call(&target, left(until), client.ingest(request))
                    .await
                {
                    Ok(response) if response.answers.len() == batches.len() => {
                        let answers: Vec<_> = response
                            .answers
                            .into_iter()
                            .map(|answer| answered(answer.outcome))
                            .collect();

                        // The batches were sent together, so they are retried together.
                        if !answers
                            .iter()
                            .any(|answer| matches!(answer, Err(Refused::Retry(_))))
                        {
                            return Ok(answers
                                .into_iter()
                                .map(|answer| answer.map_err(ended))
                                .collect());
                        }

                        sent = true;
                    }
                    Ok(_) => {
                        return Err(unknown(
                            "the leader returned the wrong number of batch replies",
                        ));
                    }
                    Err(status) => sent |= !unheard(&status),
                }
            } else if leader.is_none() && self.raft().is_leader() {
                return Err(ProposeError::NotLeader {
                    leader: Some(self.options().node),
                });
            }

            if left(until).is_zero() {
                return Err(match sent {
                    true => unknown("the request to the leader timed out"),
                    false => ProposeError::NotLeader { leader },
                });
            }

            tokio::time::sleep(backoff.next_wait().min(left(until))).await;
        }
    }
}

fn answered(outcome: Option<ingest_answer::Outcome>) -> Result<BatchReply, Refused> {
    match outcome {
        Some(ingest_answer::Outcome::Reply(reply)) => BatchReply::decode(reply.as_slice())
            .map_err(|error| Refused::Final(unknown(&error.to_string()))),
        Some(ingest_answer::Outcome::Failure(failure)) => Err(meant(read(failure))),
        None => Err(Refused::Final(unknown(
            "the leader's response has no result",
        ))),
    }
}

fn ended(refused: Refused) -> ProposeError {
    match refused {
        Refused::Final(error) => error,
        Refused::Retry(leader) => ProposeError::NotLeader { leader },
        Refused::Elsewhere(leader) => ProposeError::NotLeader {
            leader: Some(leader),
        },
    }
}
