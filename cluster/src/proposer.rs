//! Proposes an entry and returns its position and reply, or an error that says whether it may have been
//! written.
//!
//! Entries in flight, their bytes and each call's duration are bounded. After an election, openraft rejects
//! writes until its lease is confirmed. Nothing has been written then, so this is retried within the call's
//! deadline.
//!
//! ```text
//!   caller --entry--> write task: [attempt -> rejected -> wait]* -> attempt -> Raft's reply -> permits freed
//!     ^                  |
//!     +---- outcome -----+   Unknown if the deadline passes first
//! ```
//!
//! The task outlives its caller, because an entry counts as in flight until Raft replies.
//!
//! A follower forwards the entry to the leader ([`crate::forward`]), and returns once it has applied the
//! entry itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use featureops_proto::internal::backoff::Backoff;
use featureops_proto::log::{Reply, reply};
use futures_util::future::poll_immediate;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::raft::ReadPolicy;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::fold::{Fold, Halted};
use crate::membership::belonging::Belonging;
use crate::options::Options;
use crate::peer::network::target_of;
use crate::peer::{Peers, Target};
use crate::raft::machine::{Machine, Shared};
use crate::raft::types::{Answer, Peer, Proposal, Runtime, Types};
use crate::storage::{ENTRY_BYTES_MAX, Fault, way_out};

/// The waits before a refused write is tried again.
pub(crate) const RETRY: Backoff = Backoff::from_millis(5, RETRY_MS_MAX);
const RETRY_MS_MAX: u64 = 100;

/// Why an entry has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another node leads, or none does. Nothing was written.
    #[error("this node is not the leader; leader: {}", leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()))]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<u64>,
    },
    /// The entry may or may not be applied. Retrying with the same request id is safe.
    #[error("the outcome is unknown: {why}; repeat the request under the same request id")]
    Unknown {
        /// What happened.
        why: String,
    },
    /// Too much is in flight. Nothing was written.
    #[error("overloaded: {what} in flight are at their limit of {bound}; try again later")]
    Overloaded {
        /// What is bounded.
        what: &'static str,
        /// The bound.
        bound: usize,
    },
    /// The state machine halted before this entry was proposed. Nothing was written.
    #[error("{0}; run `featureops doctor`")]
    Halted(Halted),
    /// The state machine halted at this entry: it is in the log but was not applied.
    #[error(
        "the entry is in the log at position {} and was not applied: it stopped the state machine, {}; run \
         `featureops doctor`",
        .0.position, .0.violation
    )]
    Violated(Halted),
    /// No node leads, and no majority is there to elect one. Nothing was written.
    #[error("{why}; restart them, or fix the network between them")]
    NoQuorum {
        /// The missing voters.
        why: String,
    },
    /// This node is excluded from its cluster. Nothing was written.
    #[error("{why}")]
    Excluded {
        /// The reason and the fix.
        why: String,
    },
    /// What the entry needs is not there yet. Nothing was written.
    #[error("{why}; try again")]
    NotReady {
        /// What is awaited.
        why: String,
    },
    /// The node is shutting down. Nothing was written.
    #[error("this node is shutting down; try another one")]
    ShuttingDown,
    /// The node stopped writing after an error of its disk. Nothing was written.
    #[error("this node stopped writing: {why}; check its disk")]
    Stopped {
        /// The error.
        why: String,
    },
    /// The disk rejects writes, and the node is trying to reopen it. Nothing was written.
    #[error(
        "this node rejects writes until its disk is writable: {why}; try again, or {}",
        way_out(why)
    )]
    Waiting {
        /// The disk's error.
        why: String,
    },
    /// The entry is too large. Nothing was written.
    #[error("entry of {bytes} bytes exceeds the limit of {bytes_max}; send less at once")]
    TooLarge {
        /// Its length.
        bytes: usize,
        /// The bound.
        bytes_max: usize,
    },
}

/// An entry's position and the state machine's reply.
pub(crate) type Outcome = Result<(u64, Reply), ProposeError>;

pub(crate) type Raft<F> = openraft::Raft<Types, Machine<F>>;

struct Inner<F: Fold> {
    raft: Raft<F>,
    peers: Peers,
    belonging: Belonging,
    shared: Arc<Shared<F>>,
    options: Options,
    faults: [Fault; 2],
    entries: Arc<Semaphore>,
    kibibytes: Arc<Semaphore>,
    seed: AtomicU64,
    closing: watch::Sender<bool>,
}

/// Proposes to one node's raft; clones share its bounds.
#[derive(Clone)]
pub(crate) struct Proposer<F: Fold>(Arc<Inner<F>>);

fn overloaded(what: &'static str, bound: usize) -> ProposeError {
    ProposeError::Overloaded { what, bound }
}

/// What to do after a write or a read was refused.
pub(crate) enum Refused {
    /// Nothing was written; retry shortly.
    Retry(Option<u64>),
    /// Nothing was written; that node leads.
    Elsewhere(u64),
    Final(ProposeError),
}

impl<F: Fold> Proposer<F> {
    pub(crate) fn new(
        raft: Raft<F>,
        peers: Peers,
        shared: Arc<Shared<F>>,
        options: Options,
        faults: [Fault; 2],
        seed: u64,
    ) -> Self {
        Self(Arc::new(Inner {
            raft,
            peers,
            belonging: Belonging::default(),
            shared,
            entries: Arc::new(Semaphore::new(options.proposals_max)),
            kibibytes: Arc::new(Semaphore::new(options.proposal_bytes_max >> 10)),
            options,
            faults,
            seed: AtomicU64::new(seed),
            closing: watch::Sender::new(false),
        }))
    }

    pub(crate) fn raft(&self) -> &Raft<F> {
        &self.0.raft
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.0.peers
    }

    /// This node's membership status.
    pub(crate) fn belonging(&self) -> &Belonging {
        &self.0.belonging
    }

    /// A member, as the membership holds it.
    pub(crate) fn member(&self, node: u64) -> Option<Peer> {
        let receiver = self.0.raft.metrics();
        let metrics = receiver.borrow_watched();
        metrics
            .membership_config
            .membership()
            .get_node(&node)
            .cloned()
    }

    /// The members, as the membership holds them.
    pub(crate) fn members(&self) -> Vec<(u64, Peer)> {
        let receiver = self.0.raft.metrics();
        let metrics = receiver.borrow_watched();
        metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(node, peer)| (*node, peer.clone()))
            .collect()
    }

    /// The call target for a member.
    pub(crate) fn target(&self, node: u64) -> Option<Target> {
        self.member(node).map(|peer| target_of(node, &peer))
    }

    /// The call target for the known leader.
    pub(crate) fn leader(&self) -> Option<Target> {
        let leader = self.0.raft.metrics().borrow_watched().current_leader?;
        self.target(leader)
    }

    /// A leader that is not this node.
    pub(crate) fn leader_elsewhere(&self) -> Option<u64> {
        let leader = self.0.raft.metrics().borrow_watched().current_leader;
        leader.filter(|leader| *leader != self.0.options.node)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared<F>> {
        &self.0.shared
    }

    pub(crate) fn options(&self) -> &Options {
        &self.0.options
    }

    pub(crate) fn faults(&self) -> &[Fault] {
        &self.0.faults
    }

    pub(crate) fn disk_error(&self) -> Option<String> {
        self.0.faults.iter().find_map(Fault::get)
    }

    pub(crate) fn close(&self) {
        self.0.closing.send_replace(true);
    }

    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.0.closing.subscribe()
    }

    /// Runs a call of openraft inside its deterministic scope, which a handler's task does not inherit.
    pub(crate) async fn scoped<T>(&self, call: impl Future<Output = T>) -> T {
        let seed = self
            .0
            .seed
            .fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        Runtime::scope(seed, call).await
    }

    /// Fails if no entry can be written now.
    pub(crate) fn check(&self) -> Result<(), ProposeError> {
        if *self.0.closing.borrow() {
            return Err(ProposeError::ShuttingDown);
        }
        if let Some(why) = self.disk_error() {
            return Err(ProposeError::Stopped { why });
        }
        if let Some(why) = self.0.belonging.excluded() {
            return Err(ProposeError::Excluded { why });
        }
        self.0
            .shared
            .halted()
            .map_or(Ok(()), |halted| Err(ProposeError::Halted(halted)))
    }

    /// Why writes must be rejected, if this node bootstrapped a cluster alone and members of another cluster
    /// have called it from the start. That happens when a member's folder is wiped and it restarts without
    /// join addresses.
    ///
    /// The callers' claim is unauthenticated, so it is ignored for an older cluster, unless nothing was ever
    /// defined in it, as when such a member was merely restarted again.
    pub(crate) fn strayed(&self) -> Option<String> {
        let unused = || {
            self.peers()
                .estranged(false)
                .filter(|_| self.shared().read(Fold::is_unused))
        };
        let called = self.peers().estranged(true).or_else(unused)?;
        let is_alone = self.members().len() <= 1 && !self.shared().read(Fold::is_restored);
        is_alone.then(|| {
            format!("{called}. Writes to this node could be lost; run `featureops doctor` on it for the fix")
        })
    }

    /// Proposes, forwarding to the leader if needed.
    pub(crate) async fn propose(&self, entry: Bytes) -> Outcome {
        self.bounded(entry, true).await
    }

    /// Proposes as the leader; refuses when another node leads.
    pub(crate) async fn take(&self, entry: Bytes) -> Outcome {
        self.bounded(entry, false).await
    }

    async fn bounded(&self, entry: Bytes, forwards: bool) -> Outcome {
        self.check()?;
        let bytes = entry.len();
        if bytes > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                bytes_max: ENTRY_BYTES_MAX,
            });
        }

        if let Err(refusal) = F::check_entry(&entry) {
            let position = *self.0.shared.applied().borrow();
            return Ok((
                position,
                Reply {
                    result: Some(reply::Result::Refusal(refusal)),
                },
            ));
        }

        let options = &self.0.options;
        let entries = Arc::clone(&self.0.entries).try_acquire_owned();
        let entries = entries.map_err(|_| overloaded("entries", options.proposals_max))?;
        let kibibytes = u32::try_from((bytes >> 10).saturating_add(1)).unwrap_or(u32::MAX);
        let kibibytes = Arc::clone(&self.0.kibibytes).try_acquire_many_owned(kibibytes);
        let kibibytes = kibibytes.map_err(|_| overloaded("bytes", options.proposal_bytes_max))?;

        self.write_holding(entry, forwards, (entries, kibibytes))
            .await
    }

    /// As [`Proposer::take`], but exempt from the limits. For ticks, which are sent one at a time and must
    /// not starve.
    pub(crate) async fn write(&self, entry: Bytes) -> Outcome {
        self.check()?;
        self.write_holding(entry, false, ()).await
    }

    /// Writes, holding `permits` until Raft is done with the entry.
    async fn write_holding(
        &self,
        entry: Bytes,
        forwards: bool,
        permits: impl Send + 'static,
    ) -> Outcome {
        let (answer, outcome) = oneshot::channel();
        let this = self.clone();
        let mut writing = Box::pin(async move {
            this.attempts(entry, forwards, answer).await;
            drop(permits);
        });
        // The first poll hands the entry to raft, here, so that callers' entries keep the order of their calls.
        if poll_immediate(&mut writing).await.is_none() {
            tokio::spawn(writing);
        }
        outcome
            .await
            .unwrap_or_else(|_| Err(unknown("the write ended without an answer")))
    }

    async fn attempts(&self, entry: Bytes, forwards: bool, mut answer: oneshot::Sender<Outcome>) {
        let time = Duration::from_millis(self.0.options.propose_timeout_ms);
        let begun = tokio::time::Instant::now();
        let until = begun + time;
        let over = tokio::time::sleep_until(until);
        tokio::pin!(over);
        let mut backoff = RETRY;
        loop {
            let attempt = self.scoped(self.0.raft.client_write(Proposal(entry.clone())));
            tokio::pin!(attempt);
            let answered = tokio::select! {
                biased;
                answered = &mut attempt => answered,
                () = &mut over => {
                    drop(answer.send(Err(unknown("the request timed out"))));
                    drop(attempt.await);
                    return;
                }
            };

            let refused = match answered {
                Ok(response) => {
                    drop(answer.send(replied(response.log_id.index(), response.data)));
                    return;
                }
                Err(error) => {
                    let mut refused = self.refused_write(error);
                    if let Refused::Elsewhere(leader) = refused
                        && forwards
                        && self.is_led()
                    {
                        match self.forward_entry(leader, &entry, until).await {
                            Ok(placed) => {
                                drop(answer.send(Ok(placed)));
                                return;
                            }
                            Err(error) => refused = error,
                        }
                    }

                    match refused {
                        Refused::Final(error) => {
                            drop(answer.send(Err(error)));
                            return;
                        }
                        Refused::Elsewhere(leader) if !forwards => {
                            drop(answer.send(Err(ProposeError::NotLeader {
                                leader: Some(leader),
                            })));
                            return;
                        }
                        Refused::Elsewhere(leader) => ProposeError::NotLeader {
                            leader: Some(leader),
                        },
                        Refused::Retry(leader) => ProposeError::NotLeader { leader },
                    }
                }
            };

            // Between attempts the entry is not in Raft, so the task can stop here if the caller is gone.
            let stop = tokio::select! {
                biased;
                () = answer.closed() => return,
                () = &mut over => Err(refused),
                () = tokio::time::sleep(backoff.next_wait()) => {
                    self.check().and_then(|()| self.check_quorum(begun))
                }
            };

            if let Err(error) = stop {
                drop(answer.send(Err(error)));
                return;
            }
        }
    }

    fn refused_write(&self, error: RaftError<Types, ClientWriteError<Types>>) -> Refused {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                self.forward(&forward)
            }
            RaftError::APIError(error) => Refused::Final(unknown(&error.to_string())),
            RaftError::Fatal(fatal) => Refused::Final(unknown(&fatal.to_string())),
        }
    }

    fn forward(&self, forward: &ForwardToLeader<Types>) -> Refused {
        match (forward.leader_id, forward.reason) {
            // A leader's lease is not confirmed yet, or there is no leader.
            (leader, ForwardReason::LeaseExpired) => Refused::Retry(leader),
            (None, _) => Refused::Retry(None),
            (Some(leader), _) if leader == self.0.options.node => Refused::Retry(Some(leader)),
            (Some(leader), _) => Refused::Elsewhere(leader),
        }
    }

    /// On the leader, the read index: a position that covers everything acknowledged before the call.
    pub(crate) async fn read_index(&self) -> Result<u64, ProposeError> {
        self.check()?;
        match self.read_here().await {
            Ok(index) => Ok(index),
            Err(Refused::Final(error)) => Err(error),
            Err(Refused::Elsewhere(leader)) => Err(ProposeError::NotLeader {
                leader: Some(leader),
            }),
            Err(Refused::Retry(leader)) => Err(ProposeError::NotLeader { leader }),
        }
    }

    async fn read_here(&self) -> Result<u64, Refused> {
        match self
            .scoped(self.0.raft.get_read_linearizer(ReadPolicy::ReadIndex))
            .await
        {
            Ok(read) => Ok(read.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(self.forward(&forward))
            }
            // A read is safe to retry, so treat a missing quorum as a temporary lack of a leader.
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(Refused::Retry(None))
            }
            Err(RaftError::Fatal(fatal)) => Err(Refused::Final(ProposeError::Stopped {
                why: fatal.to_string(),
            })),
        }
    }

    /// Waits until this node has applied everything acknowledged anywhere before the call, and returns that
    /// position.
    pub(crate) async fn linearizable(&self) -> Result<u64, ProposeError> {
        let bound = Duration::from_millis(self.0.options.propose_timeout_ms);
        let begun = tokio::time::Instant::now();
        let until = begun + bound;
        let attempts = async {
            let mut backoff = RETRY;
            loop {
                self.check()?;
                self.check_quorum(begun)?;
                let mut read = self.read_here().await;
                if let Err(Refused::Elsewhere(leader)) = read
                    && self.is_led()
                {
                    read = self.forward_read(leader, until).await;
                }

                match read {
                    Ok(index) => {
                        self.reached(index).await?;
                        self.check()?;
                        return Ok(index);
                    }
                    Err(Refused::Final(error)) => return Err(error),
                    Err(Refused::Retry(_) | Refused::Elsewhere(_)) => {}
                }

                tokio::time::sleep(backoff.next_wait()).await;
            }
        };

        let in_time = tokio::time::timeout_at(until, attempts).await;
        in_time.unwrap_or(Err(ProposeError::NotLeader { leader: None }))
    }

    /// Waits until this node has applied the entry at `position`.
    pub(crate) async fn reached(&self, position: u64) -> Result<(), ProposeError> {
        let mut applied = self.0.shared.applied();
        let mut closing = self.closing();
        tokio::select! {
            biased;
            _ = applied.wait_for(|applied| *applied >= position) => Ok(()),
            _ = closing.wait_for(|closing| *closing) => Err(ProposeError::ShuttingDown),
            // A halted state machine never reaches it.
            error = async {
                loop {
                    tokio::time::sleep(Duration::from_millis(RETRY_MS_MAX)).await;
                    if let Err(error) = self.check() {
                        return error;
                    }
                }
            } => Err(error),
        }
    }
}

/// Converts the state machine's answer for the entry at `position` into the proposer's outcome.
fn replied(position: u64, answer: Answer) -> Outcome {
    match answer {
        Answer::Reply(reply) => Ok((position, reply)),
        Answer::Halted(halted) if halted.position == position => {
            Err(ProposeError::Violated(halted))
        }
        // The entry follows the one that halted the state machine, and will be applied if that resumes.
        Answer::Halted(halted) => Err(unknown(&format!(
            "the entry is in the log, not applied: {halted}"
        ))),
        Answer::Nothing => Err(unknown("the entry was treated as an internal raft entry")),
    }
}

pub(crate) fn unknown(why: &str) -> ProposeError {
    ProposeError::Unknown {
        why: why.to_owned(),
    }
}

/// Runs `work` unless or until the node closes.
pub(crate) async fn unless_closing<T>(
    closing: &mut watch::Receiver<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => None,
        done = work => Some(done),
    }
}
