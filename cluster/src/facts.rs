//! Coalesces event batches from all producers into one log command, and gives each caller its own batch's
//! reply.
//!
//! ```text
//!   ingest(batch) --> [bounded queue] --> gather 512 events or 5 ms --> propose Ingest{batches} --> replies, one each
//! ```
//!
//! Batches that are already queued are added too, up to 4,096 events, because the state machine is faster on
//! large commands.
//!
//! The wait happens only while other commands are in flight, so a lone batch is written at once. Commands
//! reach Raft in the order they were gathered, which preserves each producer's order.
//!
//! A leader gathers nothing until log time has caught up. Otherwise events from during an outage would be
//! rejected as too far in the future. A follower coalesces and forwards to the leader, which coalesces again.

use std::time::Duration;

use bytes::Bytes;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{Batch, BatchReply, Entry, Ingest, Reply, reply};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch};

use crate::fold::Fold;
use crate::proposer::{ProposeError, Proposer};
use crate::storage::ENTRY_BYTES_MAX;
use crate::ticker::LogTime;

/// The most bytes in one batch, or in several that are joined, so that they always fit into one log entry.
pub const BATCH_BYTES_MAX: usize = ENTRY_BYTES_MAX / 4;

type Answer = Result<BatchReply, ProposeError>;

pub(crate) struct Waiting {
    batch: Batch,
    bytes: usize,
    /// Whether a peer has forwarded this batch, so that it must not be forwarded again.
    here: bool,
    answer: oneshot::Sender<Answer>,
}

/// The queue through which batches of events reach the Raft log.
#[derive(Clone)]
pub(crate) struct EventQueue {
    queue: mpsc::Sender<Waiting>,
    bound: usize,
}

impl EventQueue {
    pub(crate) fn new(bound: usize) -> (Self, mpsc::Receiver<Waiting>) {
        let (queue, receiver) = mpsc::channel(bound);
        (Self { queue, bound }, receiver)
    }

    /// Ingests a batch, forwarding it to the leader if needed.
    pub(crate) async fn ingest(&self, batch: Batch) -> Answer {
        self.queue(batch, false).await
    }

    /// Ingests a batch as the leader; fails if another node leads.
    pub(crate) async fn ingest_here(&self, batch: Batch) -> Answer {
        self.queue(batch, true).await
    }

    async fn queue(&self, batch: Batch, here: bool) -> Answer {
        let bytes = batch.encoded_len();
        if bytes > BATCH_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                bytes_max: BATCH_BYTES_MAX,
            });
        }

        let (answer, receiver) = oneshot::channel();
        self.queue
            .try_send(Waiting {
                batch,
                bytes,
                here,
                answer,
            })
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded {
                    what: "event batches",
                    bound: self.bound,
                },
                mpsc::error::TrySendError::Closed(_) => ProposeError::ShuttingDown,
            })?;

        let lost = || ProposeError::Unknown {
            why: "the node stopped before the events were acknowledged".to_owned(),
        };
        receiver.await.unwrap_or_else(|_| Err(lost()))
    }
}

/// The batches that have been collected for the next log entry.
#[derive(Default)]
struct Gathered {
    batches: Vec<Batch>,
    answers: Vec<oneshot::Sender<Answer>>,
    /// For each batch, whether a peer has forwarded it. Those must not be forwarded again.
    here: Vec<bool>,
    events: usize,
    bytes: usize,
}

impl Waiting {
    fn events(&self) -> usize {
        self.batch
            .exposures
            .len()
            .saturating_add(self.batch.outcomes.len())
    }
}

impl Gathered {
    fn add(&mut self, waiting: Waiting) {
        self.events = self.events.saturating_add(waiting.events());
        self.bytes = self.bytes.saturating_add(waiting.bytes);
        self.batches.push(waiting.batch);
        self.answers.push(waiting.answer);
        self.here.push(waiting.here);
    }

    fn full(&self, events_max: usize) -> bool {
        self.events >= events_max
            || self.bytes >= BATCH_BYTES_MAX
            || self.batches.len() >= events_max
    }

    /// Whether this batch still fits into the log entry that is being collected.
    fn has_room_for(&self, waiting: &Waiting, events_max: usize) -> bool {
        self.events.saturating_add(waiting.events()) <= events_max
    }
}

async fn write<F: Fold>(proposer: Proposer<F>, mut gathered: Gathered) {
    // One attempt at the known leader, and one more if the leader changed.
    for _ in 0..2 {
        if proposer.leader_elsewhere().is_some() {
            let Some(unforwarded_batches) = forward(&proposer, gathered).await else {
                return;
            };
            gathered = unforwarded_batches;
        }

        let count = gathered.batches.len();
        let ingest = Ingest {
            batches: std::mem::take(&mut gathered.batches),
        };
        let mut entry = Entry {
            command: Some(Command::Ingest(ingest)),
            ..Entry::default()
        };

        let outcome = proposer.take(Bytes::from(entry.encode_to_vec())).await;
        if let Err(ProposeError::NotLeader { leader: Some(_) }) = outcome
            && let Some(Command::Ingest(ingest)) = entry.command.take()
        {
            gathered.batches = ingest.batches;
            continue;
        }

        let replies = outcome.and_then(|(position, reply)| split(position, reply, count));
        answer(
            gathered.answers,
            replies.map(|replies| replies.into_iter().map(Ok).collect()),
        );

        return;
    }

    answer(
        gathered.answers,
        Err(ProposeError::NotLeader {
            leader: proposer.leader_elsewhere(),
        }),
    );
}

/// On a follower, passes the collected batches on. This node's own batches go to the leader. Batches that a peer
/// forwarded here are refused, so that the peer can find the leader. Returns the batches that this node must write
/// itself, because it has become the leader meanwhile.
async fn forward<F: Fold>(proposer: &Proposer<F>, gathered: Gathered) -> Option<Gathered> {
    let Gathered {
        batches,
        answers,
        here,
        ..
    } = gathered;

    let mut mine = Vec::new();
    let mut waiting = Vec::new();
    let mut back = Vec::new();
    for ((batch, answer), here) in batches.into_iter().zip(answers).zip(here) {
        if here {
            back.push(answer);
        } else {
            mine.push(batch);
            waiting.push(answer);
        }
    }

    answer(
        back,
        Err(ProposeError::NotLeader {
            leader: proposer.leader_elsewhere(),
        }),
    );

    if mine.is_empty() {
        return None;
    }
    let forwarded = proposer.forward_batches(&mine).await;
    if let Err(ProposeError::NotLeader {
        leader: Some(leader),
    }) = forwarded
        && leader == proposer.options().node
    {
        let here = vec![false; mine.len()];
        return Some(Gathered {
            batches: mine,
            answers: waiting,
            here,
            ..Gathered::default()
        });
    }

    answer(waiting, forwarded);
    None
}

fn answer(answers: Vec<oneshot::Sender<Answer>>, replies: Result<Vec<Answer>, ProposeError>) {
    match replies {
        Ok(replies) => {
            for (answer, reply) in answers.into_iter().zip(replies) {
                drop(answer.send(reply));
            }
        }
        Err(error) => {
            for answer in answers {
                drop(answer.send(Err(error.clone())));
            }
        }
    }
}

/// Splits the reply to a log entry into one reply for each of its batches.
/// If the entry was rejected, each batch gets that rejection.
fn split(position: u64, reply: Reply, count: usize) -> Result<Vec<BatchReply>, ProposeError> {
    match reply.result {
        Some(reply::Result::Ingested(ingested)) if ingested.batches.len() == count => {
            Ok(ingested.batches)
        }
        Some(reply::Result::Refusal(refusal)) => {
            let refused = BatchReply {
                position,
                refusal: Some(refusal),
                ..BatchReply::default()
            };
            Ok(vec![refused; count])
        }
        _ => Err(ProposeError::Unknown {
            why: format!("wrong number of replies for {count} batches"),
        }),
    }
}

/// Waits until the leader has brought the cluster's clock up to date, or until a timeout. With an old clock, current
/// events would be refused as lying in the future.
async fn caught_up<F: Fold>(
    proposer: &Proposer<F>,
    log_time: &mut watch::Receiver<LogTime>,
    closing: &mut watch::Receiver<bool>,
) -> Result<(), ProposeError> {
    let judged = |time: &LogTime| *time != LogTime::Behind;
    if judged(&log_time.borrow()) {
        return Ok(());
    }
    proposer.check()?;
    let hold = Duration::from_millis(proposer.options().fact_hold_ms_max);
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => Err(ProposeError::ShuttingDown),
        known = log_time.wait_for(judged) => known.map(drop).map_err(|_| ProposeError::ShuttingDown),
        () = tokio::time::sleep(hold) => {
            let why = "events cannot be accepted until a leader sets the cluster time".to_owned();
            Err(ProposeError::NotReady { why })
        }
    }
}

/// Joins waiting batches into log entries until the queue closes or the node stops.
/// It then waits for the entries in flight.
pub(crate) async fn coalesce<F: Fold>(
    proposer: Proposer<F>,
    mut queue: mpsc::Receiver<Waiting>,
    mut log_time: watch::Receiver<LogTime>,
) {
    let options = proposer.options().clone();
    let mut closing = proposer.closing();
    let mut writing = FuturesUnordered::new();

    // A dequeued batch that did not fit into the previous command.
    let mut carried = None;
    loop {
        let next = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => break,
            Some(()) = writing.next(), if !writing.is_empty() => continue,
            next = async { match carried.take() { None => queue.recv().await, carried => carried } },
                if writing.len() < options.fact_commands_max => next,
        };

        let Some(first) = next else { break };
        if let Err(error) = caught_up(&proposer, &mut log_time, &mut closing).await {
            let mut refused = Some(first);
            while let Some(waiting) = refused {
                drop(waiting.answer.send(Err(error.clone())));
                refused = queue.try_recv().ok();
            }

            continue;
        }

        let mut gathered = Gathered::default();
        gathered.add(first);
        let enough = tokio::time::sleep(Duration::from_millis(options.fact_linger_ms));
        tokio::pin!(enough);
        while !gathered.full(options.fact_events_max) {
            if let Ok(waiting) = queue.try_recv() {
                if !gathered.has_room_for(&waiting, options.fact_events_max) {
                    carried = Some(waiting);
                    break;
                }

                gathered.add(waiting);
                continue;
            }

            if writing.is_empty() || gathered.full(options.fact_events_enough) {
                break;
            }
            tokio::select! {
                biased;
                () = &mut enough => break,
                Some(()) = writing.next() => {}
                Some(waiting) = queue.recv() => {
                    if !gathered.has_room_for(&waiting, options.fact_events_max) {
                        carried = Some(waiting);
                        break;
                    }
                    gathered.add(waiting);
                }
                else => break,
            }
        }

        writing.push(write(proposer.clone(), gathered));

        // The first poll hands the command to Raft, so the order does not depend on task scheduling.
        futures_util::future::poll_immediate(writing.next()).await;
    }

    queue.close();
    while writing.next().await.is_some() {}
}
