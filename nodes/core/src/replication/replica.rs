//! The replica: this node's copy of the state, and its only interface for proposing and reading.
//!
//! Futures are boxed and never inlined, so that Raft's deep types are checked and compiled only here. Waiting
//! for the log has its own deadline, so a supervised task does not count as hung meanwhile.

use std::sync::Arc;

use featureops_actors::supervisor::idle;
use featureops_cluster::environment::BoxFuture;
use featureops_cluster::{EffectSink, Environment, Health, Member, Options, ProposeError};
use featureops_proto::log::{Batch, BatchReply, Entry, Reply};
use featureops_state::State;
use prost::Message as _;
use tracing::Instrument as _;

use crate::StartError;
use crate::publish::publisher::Source;
use crate::refusal::Failure;

/// A handle to the replica; clones are the same replica.
#[derive(Clone)]
pub struct Replica(Member<State>);

crate::thread_safe!(Replica { 0 });

impl Replica {
    /// The replica of a started member of the cluster.
    #[must_use]
    pub fn new(member: Member<State>) -> Self {
        Self(member)
    }

    /// Starts a member of the cluster.
    ///
    /// # Errors
    /// The disk or the peer listener could not be opened.
    #[inline(never)]
    pub fn start(
        environment: Environment,
        options: Options,
        genesis: State,
        sink: Arc<dyn EffectSink<State>>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            Member::start(environment, options, genesis, sink)
                .await
                .map(Self)
                .map_err(StartError::new)
        })
    }

    /// Proposes an entry; answers once it is durable and applied here.
    ///
    /// # Errors
    /// There was no answer.
    #[inline(never)]
    pub fn propose<'a>(&'a self, entry: &'a Entry) -> BoxFuture<'a, Result<(u64, Reply), Failure>> {
        Box::pin(async move {
            self.check_storable(entry).await?;
            let proposed = self.0.propose(entry.encode_to_vec().into());
            idle(proposed).await.map_err(failure)
        })
    }

    /// Proposes without forwarding, for entries that only the leader may issue.
    ///
    /// # Errors
    /// There was no reply, or this node is not the leader.
    #[inline(never)]
    pub fn propose_here<'a>(
        &'a self,
        entry: &'a Entry,
    ) -> BoxFuture<'a, Result<(u64, Reply), Failure>> {
        Box::pin(async move {
            self.check_storable(entry).await?;
            let proposed = self.0.propose_here(entry.encode_to_vec().into());
            idle(proposed).await.map_err(failure)
        })
    }

    /// # Errors
    /// The entry must wait until the cluster has raised its feature level.
    pub async fn check_storable(&self, entry: &Entry) -> Result<(), Failure> {
        let can_store = || self.read(|state| state.can_store(entry));
        if can_store() {
            return Ok(());
        }

        // This replica may not have applied a recent raise yet.
        self.current().await?;
        can_store().then_some(()).ok_or(Failure::Upgrading)
    }

    /// Checks that this node can accept writes now.
    ///
    /// # Errors
    /// The error that a write would get.
    pub fn accepts_writes(&self) -> Result<(), Failure> {
        self.0.check().map_err(failure)
    }

    /// Records one producer's batch, together with those of others.
    ///
    /// # Errors
    /// There was no answer.
    #[inline(never)]
    pub fn record(&self, batch: Batch) -> BoxFuture<'_, Result<BatchReply, Failure>> {
        Box::pin(async move {
            let span = tracing::debug_span!(
                "record",
                events = batch.exposures.len() + batch.outcomes.len()
            );
            self.0.ingest(batch).instrument(span).await.map_err(failure)
        })
    }

    /// Reads the state. This blocks applying entries, so keep it short.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.0.read(look)
    }

    /// A copy of the current state, for long reads.
    #[must_use]
    pub fn copy(&self) -> State {
        State::clone(&self.0.frozen())
    }

    /// Waits until the local state includes everything acknowledged anywhere before the call.
    ///
    /// # Errors
    /// There is no leader with a quorum.
    #[inline(never)]
    pub fn current(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { idle(self.0.linearizable()).await.map(drop).map_err(failure) })
    }

    /// The member of the cluster behind it.
    #[must_use]
    pub fn member(&self) -> &Member<State> {
        &self.0
    }

    /// The health of the log and the state machine.
    #[must_use]
    pub fn health(&self) -> Health {
        self.0.health()
    }

    /// Shuts down gracefully: syncs the disk and unlocks the folder.
    #[inline(never)]
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.shutdown())
    }
}

impl Source for Replica {
    fn with(&self, read: &mut dyn FnMut(&State)) {
        self.0.read(read);
    }
}

pub fn failure(error: ProposeError) -> Failure {
    match error {
        ProposeError::NotLeader {
            leader: Some(leader),
        } => Failure::NotLeader(format!("node {leader} leads")),
        ProposeError::NotLeader { leader: None } => {
            Failure::NotLeader("no leader is known".to_owned())
        }
        ProposeError::NoQuorum { why } => Failure::NotLeader(why),
        ProposeError::Excluded { why } => Failure::Halted(why),
        ProposeError::NotReady { why } => Failure::NotReady(why),
        ProposeError::Unknown { why } => Failure::Unknown(why),
        // The entry is in the log: never "nothing was written".
        ProposeError::Violated(_) => Failure::Unknown(error.to_string()),
        ProposeError::Overloaded { what, bound } => {
            Failure::Overloaded(format!("{what} in flight are at their limit of {bound}"))
        }
        ProposeError::TooLarge { bytes, bytes_max } => Failure::TooLarge(format!(
            "the command has {bytes} bytes, over the limit of {bytes_max}"
        )),
        ProposeError::Halted(halted) => Failure::Halted(halted.to_string()),
        ProposeError::Waiting { why } => Failure::Halted(format!(
            "this node rejects writes until its disk is writable ({why}); free up disk space and retry in \
             a few seconds"
        )),
        ProposeError::ShuttingDown => Failure::Halted("this node is shutting down".to_owned()),
        ProposeError::Stopped { why } => {
            Failure::Halted(format!("this node stopped writing: {why}"))
        }
    }
}
