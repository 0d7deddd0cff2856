//! The interface between the replicated log and its deterministic state machine.
//!
//! The `cluster/state` crate implements the product's state machine; tests use smaller ones.

use featureops_proto::log::{ClusterMember, Refusal, Reply};

/// A broken invariant: the state machine reached an entry that it must not apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {detail}")]
pub struct Violation {
    /// Number and name of the invariant.
    pub invariant: String,
    /// What was found.
    pub detail: String,
}

/// Where and why the state machine halted. It halts again after every restart until the log or the binary
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the state machine stopped at position {position}: {violation}")]
pub struct Halted {
    /// The entry that was not applied.
    pub position: u64,
    /// What it broke.
    pub violation: Violation,
}

/// A deterministic state machine: the same entries in the same order give the same state, replies and effects
/// on every node.
///
/// It is cloned for each snapshot while entries are still being applied, so `Clone` should share its large
/// parts.
pub trait Fold: Clone + Send + Sync + 'static {
    /// A notification from an applied entry to the rest of the node.
    type Effect: Send + Sync + 'static;

    /// Applies the entry at `position` and pushes its effects.
    ///
    /// # Errors
    /// A broken invariant. The served data must then be unchanged. The rest of the state may reflect part of
    /// the entry, because no further entry is applied and no snapshot is taken.
    fn apply(
        &mut self,
        position: u64,
        entry: &[u8],
        effects: &mut Vec<Self::Effect>,
    ) -> Result<Reply, Violation>;

    /// Checks an entry before it is proposed. One that the state machine cannot decode would stop every node.
    ///
    /// # Errors
    /// The refusal that the proposer gets in place of a reply.
    fn check_entry(_entry: &[u8]) -> Result<(), Refusal> {
        Ok(())
    }

    /// Validates an entry forwarded by a peer, rejecting one that would halt the state machine.
    ///
    /// # Errors
    /// A description of the problem.
    fn inspect(_entry: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Authorizes a joining node's `token` (empty if it has none). Returns the token's name, or an empty name
    /// if no token is required.
    ///
    /// # Errors
    /// Why the node is not admitted, and the fix.
    fn admits(&self, _token: &str) -> Result<String, String> {
        Ok(String::new())
    }

    /// The entry that records the new members and the name of the token that admitted the node; `None` if
    /// this is not recorded.
    fn admission(_token: &str, _index: u64, _members: Vec<ClusterMember>) -> Option<Vec<u8>> {
        None
    }

    /// The state as bytes, the same on every node.
    fn encode(&self) -> Vec<u8>;

    /// Decodes what [`Fold::encode`] wrote.
    ///
    /// # Errors
    /// Why the bytes are not a valid state.
    fn decode(bytes: &[u8]) -> Result<Self, String>;

    /// Carries over the non-serialized fields from the state that this one replaces.
    ///
    /// # Errors
    /// This state has a feature level that this build does not support.
    fn adopt(&mut self, _before: &Self) -> Result<(), String> {
        Ok(())
    }

    /// The cluster's feature level; 0 if the state machine has none.
    fn feature_level(&self) -> u32 {
        0
    }

    /// Log time, in Unix milliseconds.
    fn log_time_ms(&self) -> i64 {
        0
    }

    /// Whether the cluster was restored from another one's backup.
    fn is_restored(&self) -> bool {
        false
    }

    /// Whether no resource that clients could depend on has been defined yet.
    fn is_unused(&self) -> bool {
        false
    }

    /// The highest feature level that this build's state machine supports.
    fn feature_level_max(&self) -> u32 {
        0
    }
}

/// Is notified of applied entries, synchronously on the apply path.
///
/// Both methods are called in position order while the state is write-locked. A reader of the state at some
/// position can therefore rely on the sink having seen every entry up to it. To publish a position without
/// missing a change, take the position and effects from the sink together, then read the state.
///
/// To avoid deadlock, a sink must not block, read the state other than through its argument, call back into
/// the cluster, or wait for a lock whose holder reads the state.
pub trait EffectSink<F: Fold>: Send + Sync + 'static {
    /// Called for every applied entry, even one without effects, before its proposer gets the reply and
    /// before `state` can be read. Raft's own entries are not reported.
    fn applied(&self, state: &F, position: u64, effects: &[F::Effect]);

    /// Called when a snapshot at `position` replaces the whole state, before `state` can be read.
    fn installed(&self, state: &F, position: u64);
}

/// A sink that ignores everything.
pub struct NoSink;

impl<F: Fold> EffectSink<F> for NoSink {
    fn applied(&self, _state: &F, _position: u64, _effects: &[F::Effect]) {}
    fn installed(&self, _state: &F, _position: u64) {}
}
