//! What every part of a node shares, and the one path by which they write to the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use featureops_cluster::environment::{BoxFuture, Clock, Compute, Entropy};
use featureops_evaluation::UnitKey;
use featureops_proto::ErrorCode;
use featureops_proto::log::{self, BatchReply, CompiledAgainst, Done, Entry, Reply, entry, reply};
use featureops_proto::v1::Principal;
use featureops_state::State;
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot, watch};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::access::grant::Grant;
use crate::access::{Access, caller};
use crate::draining::Parting;
use crate::ingest::anonymous::AnonymousProducer;
use crate::ingest::exposures::{Exposures, FactLog};
use crate::limits::Limits;
use crate::observation::{Observation, Proposed};
use crate::publish::publisher::Publisher;
use crate::refusal::{self, Failure};
use crate::replication::freshness::Barrier;
use crate::replication::log_clock::LogClock;
use crate::replication::replica::Replica;
use crate::replication::unit_key::{Standing, UnitKeyStore};
use crate::request;
use crate::sent::Sent;
use crate::usage::Usage;

/// How long a write waits until evaluations see it. It is applied by then in any case; after that the answer says so.
const PUBLISH_PATIENCE: Duration = Duration::from_secs(5);

/// This node holds no state yet that is its cluster's.
pub const AWAY: u64 = u64::MAX;

/// A node's replica, its published snapshot and its write path.
#[non_exhaustive]
pub struct Core {
    /// The replicated state and the way into its log.
    pub replica: Replica,
    /// What evaluations read.
    pub publisher: Arc<Publisher>,
    /// Position of the first state that may be evaluated, or [`AWAY`].
    pub arrival: AtomicU64,
    /// How log time goes on.
    pub log_clock: LogClock,
    /// Those who wait until this node knows what is current.
    pub barrier: Barrier,
    /// Numbers event batches that arrive without a producer.
    pub anonymous: AnonymousProducer,
    /// Implied exposures.
    pub exposures: Arc<Exposures>,
    /// By which units are hashed; facts are refused without it. A node that joins gets it later.
    pub unit_key: OnceLock<UnitKey>,
    /// Where the key is kept.
    pub keys: Arc<dyn UnitKeyStore>,
    /// Why the key could not be read, if that is why there is none.
    pub unit_key_fault: Option<String>,
    /// Wall and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// Chance, for seeds that the log then carries.
    pub entropy: Arc<dyn Entropy>,
    /// What the node counts of its work.
    pub observation: Arc<Observation>,
    /// Unsent usage counts and the samples of contexts.
    pub usage: Arc<Usage>,
    /// Limits how many usage, stale-flag and impact reports are computed at once.
    pub reports: Arc<Semaphore>,
    /// The bounds.
    pub limits: Limits,
    /// Who may do what.
    pub access: Arc<Access>,
    /// True once a drain has begun: nothing new is taken, and streams end.
    pub drain: watch::Receiver<bool>,
    /// Asks those who are connected to go elsewhere, once a person drains this node.
    pub parting: Arc<Parting>,
    /// Where heavy work runs.
    pub compute: Arc<dyn Compute>,
    /// One piece of heavy work at a time: each may hold a copy of State.
    pub heavy: Semaphore,
}

crate::thread_safe! { Core {
    replica, publisher, arrival, log_clock, barrier, anonymous, exposures, unit_key, keys, unit_key_fault, clock,
    entropy, observation, usage, reports, limits, access, drain, parting, compute, heavy
}}

impl AsRef<Self> for Core {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// A command and how it is to be proposed.
pub struct Write<'a> {
    /// Whence it comes, and what was asked for.
    pub from: &'a Sent,
    /// The caller's request id.
    pub request_id: &'a str,
    /// Only say what would happen.
    pub validate_only: bool,
    /// What to do.
    pub command: entry::Command,
}

impl Core {
    /// Whether it has nothing yet that could be evaluated: it waits to be let into a cluster, or passes the states of before that for
    /// the first time.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        if self.arrival.load(Ordering::Acquire) == AWAY {
            if !self.replica.health().arrived {
                return true;
            }
            self.arrival.fetch_min(self.replica.read(State::position), Ordering::AcqRel);
        }
        self.publisher.load().snapshot.position() < self.arrival.load(Ordering::Acquire)
    }

    /// Why it has no flags, where it has none because it is an emptied member that founded a cluster of its own. Where there are flags it
    /// takes no lock.
    #[must_use]
    pub fn emptied(&self) -> Option<String> {
        let has_none = self.publisher.load().snapshot.environments().next().is_none();
        has_none.then(|| self.replica.member().strayed()).flatten()
    }

    /// Proposes a command, waits until it is applied and published here, and reads the answer from State.
    ///
    /// # Errors
    /// The caller's name or request id is malformed, the fold refused, or there was no answer.
    pub async fn write<T>(
        &self,
        write: Write<'_>,
        read: impl FnOnce(&State, &Done) -> Option<T>,
    ) -> Result<T, Status> {
        self.write_compiled(write, None, read).await
    }

    /// Like [`Core::write`], for a compiled command. The state machine checks that its inputs have not changed.
    ///
    /// # Errors
    /// As there; [`refusal::is_moved`] when that has changed since: compile it again.
    pub async fn write_compiled<T>(
        &self,
        write: Write<'_>,
        compiled_against: Option<CompiledAgainst>,
        read: impl FnOnce(&State, &Done) -> Option<T>,
    ) -> Result<T, Status> {
        let entry = Entry {
            principal: Some(self.principal(write.from)?),
            request_id: request::request_id(write.request_id)?,
            owner: None,
            compiled_against,
            sent_hash: write.from.hash,
            command: Some(write.command),
        };
        crate::capture::divert(&entry)?;
        self.accepts_writes()?;
        if write.validate_only {
            // What would happen now, where nothing can be written, is that.
            self.replica.accepts_writes()?;
            return self.rehearse(entry, read).await;
        }
        let (position, done) = self.propose(&entry).await?;
        if !self.publisher.reach(position, PUBLISH_PATIENCE).await {
            return Err(Failure::Unseen(request::position(position)).into());
        }
        self.replica.read(|state| read(state, &done)).ok_or_else(|| vanished(&done))
    }

    /// Waits until evaluations rest on all that this node has applied: a read of the control plane that is answered from them is else of
    /// some milliseconds ago.
    pub async fn compiled(&self) {
        let position = self.replica.read(State::position);
        self.publisher.reach(position, PUBLISH_PATIENCE).await;
    }

    /// In whose name a command comes: the token's, verified; or, while there is no token, as the caller names itself.
    ///
    /// # Errors
    /// The caller's name is malformed, or it shows no token where there are some.
    pub fn principal(&self, from: &Sent) -> Result<Principal, Status> {
        self.principal_of(from.grant.as_ref(), &from.metadata)
    }

    /// As [`Core::principal`], of what a request was let in as and its metadata.
    ///
    /// # Errors
    /// As there.
    pub fn principal_of(
        &self,
        grant: Option<&Arc<Grant>>,
        metadata: &MetadataMap,
    ) -> Result<Principal, Status> {
        match grant.map(|grant| grant.principal()) {
            Some(Some(principal)) => Ok(principal.clone()),
            None if self.access.is_open() => caller::principal(metadata),
            _ => Err(crate::access::no_token()),
        }
    }

    /// Log time, which goes on also while nobody leads: by it tokens end.
    #[must_use]
    pub fn log_time_ms(&self) -> i64 {
        self.log_clock.now_ms(self.publisher.load().snapshot.log_time_ms(), self.clock.monotonic_ms())
    }

    /// Proposes an entry and waits for the fold's answer.
    ///
    /// # Errors
    /// The fold refused, or there was no answer.
    pub async fn propose(&self, entry: &Entry) -> Result<(u64, Done), Status> {
        // Every release decodes a backup note, and the state machine audits its rejection.
        if let Some(command) = &entry.command
            && !matches!(command, featureops_proto::log::entry::Command::NoteBackup(_))
        {
            self.replica.check_feature_level(command).await?;
        }
        let span = tracing::debug_span!("propose");
        let proposed = self.replica.propose(entry.encode_to_vec());
        let (position, reply) = match tracing::Instrument::instrument(proposed, span).await {
            Ok(answered) => answered,
            Err(failure) => {
                self.observation.proposed(match failure {
                    Failure::Unknown(_) => Proposed::Unknown,
                    _ => Proposed::Failed,
                });
                return Err(failure.into());
            }
        };
        let outcome = outcome(reply);
        self.observation.proposed(if outcome.is_ok() { Proposed::Done } else { Proposed::Refused });
        Ok((position, outcome?))
    }

    /// Applies an entry to a copy of State: exactly what the fold would say, and nothing stays.
    async fn rehearse<T>(
        &self,
        entry: Entry,
        read: impl FnOnce(&State, &Done) -> Option<T>,
    ) -> Result<T, Status> {
        let bytes = entry.encode_to_vec();
        State::check_entry(&bytes).map_err(|refusal| refusal::refused(&refusal))?;
        if !entry.request_id.is_empty() {
            let used = self.replica.read(|state| state.used_for_other(&bytes));
            if let Ok(Some(refusal)) = used {
                return outcome(Reply { result: Some(reply::Result::Refusal(refusal)) })
                    .and_then(|done| Err(vanished(&done)));
            }
        }
        // A repeated id would answer the first reply, not say what would happen now.
        let entry = Entry { request_id: String::new(), ..entry }.encode_to_vec();
        let replica = self.replica.clone();
        let rehearsed = self.beside(move || {
            let mut state = replica.copy();
            let position = state.position().saturating_add(1);
            let applied = state.apply(position, &entry, &mut Vec::new());
            (state, applied)
        });
        let (state, applied) = rehearsed.await?;
        let reply = applied.map_err(|violation| {
            Status::internal(format!("the command would stop the state machine: {}", violation.detail))
        })?;
        let answer = outcome(reply).and_then(|done| read(&state, &done).ok_or_else(|| vanished(&done)));
        // Letting go of a copy takes as long as making it.
        self.beside(move || drop(state)).await?;
        answer
    }

    /// Runs heavy work off the event loop, one piece at a time.
    ///
    /// # Errors
    /// It panicked.
    pub async fn beside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let _one = self.heavy.acquire().await;
        let (sender, receiver) = oneshot::channel();
        self.compute.run(Box::new(move || drop(sender.send(work())))).await;
        receiver.await.map_err(|_| Status::internal("the request's background task did not finish"))
    }

    fn report(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let permit = Arc::clone(&self.reports).acquire_owned().await;
            let holding_permit = move || {
                let _permit = permit;
                work();
            };
            self.compute.run(Box::new(holding_permit)).await;
        })
    }

    /// Whether a drain has begun.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.drain.borrow()
    }

    /// Waits for a drain to begin, of the process or by a person's word.
    pub fn drained(&self) -> impl Future<Output = ()> + Send + use<> {
        drained(self.drain.clone(), &self.parting)
    }

    /// Waits for the drain of the process to begin; a person's is nothing to it.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        ended(self.drain.clone())
    }

    /// Whether a person drains this member of the cluster. It answers, and wants no new clients.
    #[must_use]
    pub fn is_drained_by_person(&self) -> bool {
        let node = self.replica.health().node;
        self.replica.read(|state| state.liveness_of(node).is_some_and(|record| record.draining))
    }

    /// Refuses while a drain is under way.
    ///
    /// # Errors
    /// It is.
    pub fn goes_on(&self) -> Result<(), Status> {
        if self.is_draining() {
            return Err(Failure::Halted("this node is draining".to_owned()).into());
        }
        Ok(())
    }

    /// Refuses while a drain is under way, and where what is written would be lost.
    ///
    /// # Errors
    /// It is so.
    pub fn accepts_writes(&self) -> Result<(), Status> {
        self.goes_on()?;
        match self.replica.member().strayed() {
            Some(why) => Err(Failure::Halted(why).into()),
            None => Ok(()),
        }
    }

    /// How this node's unit key stands to the cluster's.
    pub fn unit_key_standing(&self) -> Standing {
        match self.publisher.load().unit_key_id {
            Some(wanted) => Standing::of(self.unit_key.get(), wanted),
            None => Standing::Unasked,
        }
    }

    /// The unit key, if it is the cluster's. Reads what is published: no lock stands in a fact's way.
    ///
    /// # Errors
    /// It is missing or another's; facts are refused then.
    pub fn unit_key(&self) -> Result<&UnitKey, Status> {
        match (self.unit_key.get(), self.unit_key_standing()) {
            (Some(key), Standing::Good) => Ok(key),
            (_, Standing::Unasked) => Err(refusal::coded(
                ErrorCode::NotInitialized,
                "the cluster is not initialized yet; events are accepted once this node has joined or \
                 created one",
            )),
            (_, standing) => Err(refusal::wrong_unit_key(&standing)),
        }
    }
}

/// Waits for either drain to begin.
pub(crate) fn drained(
    drain: watch::Receiver<bool>,
    parting: &Parting,
) -> impl Future<Output = ()> + Send + use<> {
    let (ended, parting) = (ended(drain), parting.asked());
    async move {
        tokio::select! {
            biased;
            () = ended => {}
            () = parting => {}
        }
    }
}

/// Waits for the drain of the process to begin.
pub(crate) async fn ended(mut drain: watch::Receiver<bool>) {
    // Nobody left to begin it is as good as begun.
    let _ = drain.wait_for(|drains| *drains).await;
}

/// The fact log of a node: the replica's coalescer.
pub struct ReplicaFacts(pub Replica);

impl FactLog for ReplicaFacts {
    fn record(&self, batch: log::Batch) -> BoxFuture<'static, Result<BatchReply, Failure>> {
        let replica = self.0.clone();
        Box::pin(async move { replica.record(batch).await })
    }
}

fn outcome(reply: log::Reply) -> Result<Done, Status> {
    match reply.result {
        Some(reply::Result::Done(done)) => Ok(done),
        Some(reply::Result::Refusal(refusal)) => Err(refusal::refused(&refusal)),
        Some(reply::Result::Ingested(_)) | None => {
            Err(Status::internal("the state machine returned no result for the command"))
        }
    }
}

/// A command took effect on something that was gone before it could be read.
fn vanished(done: &Done) -> Status {
    refusal::not_found("name", &done.name)
}

/// Runs a report off the event loop. Reports queue behind each other, but never ahead of flag syncs or dry runs.
///
/// # Errors
/// Those of `work`, or it panicked.
pub async fn offload<H: AsRef<Core> + Send + Sync + 'static, T: Send + 'static>(
    handle: &Arc<H>,
    work: impl FnOnce(&H) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let (shared, (sender, receiver)) = (Arc::clone(handle), oneshot::channel());
    H::as_ref(handle).report(Box::new(move || drop(sender.send(work(&shared))))).await;
    receiver.await.map_err(|_| Status::internal("the report crashed; see the node's log"))?
}
