//! Adapts the deterministic state machine to openraft.
//!
//! A violation halts the state machine, never the process. The state stays at the previous entry, later
//! entries get [`Answer::Halted`], and reads continue. No snapshot is taken past the halt, so a restart
//! reaches the same entry again.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::Identity;
use super::growth::Growth;
use super::snapshots::Snapshots;
use super::types::{Answer, LogId, Snapshot, SnapshotMeta, StoredMembership, Types, position};
use crate::environment::Environment;
use crate::fold::{EffectSink, Fold, Halted, Violation};
use crate::membership::standing::names;
use crate::storage::{LogLane, LogPosition, Marks};

/// How long the local log may make no progress before committed entries are applied without it.
const OWN_LOG_TIMEOUT: Duration = Duration::from_millis(100);

/// The state and its metadata, shared between the apply path and readers.
pub struct Shared<F> {
    state: RwLock<Arc<F>>,
    applied: watch::Sender<u64>,
    halted: Mutex<Option<Halted>>,
    /// The members as of the state.
    members: Mutex<StoredMembership>,
    identity: Identity,
    /// Whether this node was ever a member.
    was_in: AtomicBool,
    growth: Growth,
}

impl<F: Fold> Shared<F> {
    /// The state before the first entry.
    #[must_use]
    pub fn new(genesis: F, identity: Identity) -> Self {
        Self {
            state: RwLock::new(Arc::new(genesis)),
            applied: watch::Sender::new(0),
            halted: Mutex::new(None),
            members: Mutex::default(),
            identity,
            was_in: AtomicBool::new(false),
            growth: Growth::default(),
        }
    }

    /// Reads the state. This blocks applying entries, so keep it short.
    pub fn read<T>(&self, look: impl FnOnce(&F) -> T) -> T {
        look(&self.state.read())
    }

    /// Does `act` with the state and its position between two entries.
    pub(crate) fn announce(&self, act: impl FnOnce(&F, u64)) {
        let state = self.state.write();
        let position = *self.applied.borrow();
        act(&state, position);
    }

    /// The state as it is now; later entries do not change it.
    pub fn frozen(&self) -> Arc<F> {
        Arc::clone(&self.state.read())
    }

    /// Position of the last entry applied.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The membership as of the state. Raft's own may be newer.
    pub(crate) fn members(&self) -> StoredMembership {
        self.members.lock().clone()
    }

    /// Whether the state ever had this node as a member. Until then the node is replaying old history. A
    /// removed node keeps serving what it has.
    pub(crate) fn was_in(&self) -> bool {
        self.was_in.load(Ordering::Acquire)
    }

    fn note_members(&self, members: &StoredMembership) {
        *self.members.lock() = members.clone();
        self.was_in
            .fetch_or(names(&self.identity, members), Ordering::AcqRel);
    }

    pub(crate) fn growth(&self) -> &Growth {
        &self.growth
    }

    /// Where the state machine halted, if it did.
    pub fn halted(&self) -> Option<Halted> {
        self.halted.lock().clone()
    }
}

/// The state machine of one node.
pub struct Machine<F: Fold> {
    shared: Arc<Shared<F>>,
    sink: Arc<dyn EffectSink<F>>,
    snapshots: Snapshots,
    marks: Arc<dyn Marks>,
    lane: LogLane,
    environment: Environment,
    /// The last entry received from openraft, applied or not.
    seen: Option<LogId>,
    /// The last applied entry.
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// The local log's position when waiting for it last timed out.
    stood_at: Option<Option<LogPosition>>,
}

impl<F: Fold> Machine<F> {
    /// A state machine that applies into `shared`. It records peers' snapshots in the mark file through
    /// `lane`.
    #[must_use]
    pub fn new(
        shared: Arc<Shared<F>>,
        sink: Arc<dyn EffectSink<F>>,
        snapshots: Snapshots,
        (marks, lane): (Arc<dyn Marks>, LogLane),
        environment: Environment,
    ) -> Self {
        Self {
            shared,
            sink,
            snapshots,
            marks,
            lane,
            environment,
            seen: None,
            last_applied: None,
            membership: StoredMembership::default(),
            stood_at: None,
        }
    }

    /// Waits until the local log holds a committed entry, so that whatever is served survives a kill of this
    /// node. If the local disk stalls, it gives up so that flags keep updating.
    async fn held(&mut self, id: &LogId) {
        if self.stood_at == Some(self.lane.durable()) {
            return;
        }
        let held = self.lane.holds(position(id), OWN_LOG_TIMEOUT).await;
        self.stood_at = (!held).then(|| self.lane.durable());
    }

    fn apply_entry(&self, position: u64, entry: &[u8]) -> Answer {
        let mut effects = Vec::new();
        let mut state = self.shared.state.write();

        // This clones the state only if a snapshot or reader still holds it.
        let next = Arc::make_mut(&mut state);
        let applied = std::panic::catch_unwind(AssertUnwindSafe(|| {
            next.apply(position, entry, &mut effects)
        }));
        let violation = match applied {
            Ok(Ok(reply)) => {
                // Still under the state's lock, so that no reader sees this state before the sink does.
                self.sink.applied(next, position, &effects);
                return Answer::Reply(reply);
            }
            Ok(Err(violation)) => violation,
            Err(_) => Violation {
                invariant: "fold".to_owned(),
                detail: "applying the entry panicked; the state may hold a part of it".to_owned(),
            },
        };

        let halted = Halted {
            position,
            violation,
        };

        tracing::error!(position, violation = %halted.violation, "the state machine stopped");
        *self.shared.halted.lock() = Some(halted.clone());
        Answer::Halted(halted)
    }

    fn apply_one(&mut self, entry: super::types::Entry) -> Answer {
        let index = entry.log_id.index();
        self.seen = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.membership = StoredMembership::new(self.seen, membership.clone());
        }
        let bytes = match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };

        let answer = match (self.shared.halted(), entry.payload) {
            (Some(halted), _) => Answer::Halted(halted),
            (None, EntryPayload::Normal(proposal)) => self.apply_entry(index, &proposal.0),
            (None, EntryPayload::Blank | EntryPayload::Membership(_)) => Answer::Nothing,
        };

        if !matches!(answer, Answer::Halted(_)) {
            self.last_applied = self.seen;
            if self.membership.log_id() == &self.last_applied {
                self.shared.note_members(&self.membership);
            }
            self.shared.applied.send_replace(index);
            self.shared.growth.applied(index, bytes);
        }

        answer
    }
}

/// Takes one snapshot of a state that no longer changes.
pub struct Builder<F> {
    state: Arc<F>,
    shared: Arc<Shared<F>>,
    /// Bytes of the entries that the state holds.
    bytes: u64,
    meta: SnapshotMeta,
    snapshots: Snapshots,
    environment: Environment,
}

impl<F: Fold> RaftSnapshotBuilder<Types> for Builder<F> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let state = Arc::clone(&self.state);
        let encoded = self
            .environment
            .run(move || Bytes::from(state.encode()))
            .await;
        let encoded = encoded.ok_or_else(|| io::Error::other("encoding the state panicked"))?;
        if let Err(error) = self.snapshots.save(&self.meta, encoded.clone()).await {
            self.shared.growth.not_stored(encoded.len() as u64);
            return Err(error);
        }
        let index = self.meta.last_log_id.map_or(0, |id| id.index());
        self.shared
            .growth
            .stored(index, self.bytes, encoded.len() as u64);
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: encoded,
        })
    }
}

impl<F: Fold> RaftStateMachine<Types> for Machine<F> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder<F>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.seen, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            self.held(&entry.log_id).await;
            let answer = self.apply_one(entry);
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<F>> {
        // A halted state machine has nothing new to save, and its log must be kept for inspection.
        if self.shared.halted().is_some() && !force {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder<F> {
        Builder {
            state: self.shared.frozen(),
            shared: Arc::clone(&self.shared),
            bytes: self.shared.growth.bytes(),
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.shared.members(),
            },
            snapshots: self.snapshots.clone(),
            environment: self.environment.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        let bytes = snapshot.clone();
        let snapshot_bytes = snapshot.len() as u64;
        let decoded = self.environment.run(move || F::decode(&bytes)).await;
        let invalid = |why| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("snapshot of the state: {why}"),
            )
        };

        let mut state = decoded
            .unwrap_or_else(|| Err("decoding it panicked".to_owned()))
            .map_err(invalid)?;
        self.shared
            .read(|before| state.adopt(before))
            .map_err(invalid)?;

        // Record this first. Otherwise a snapshot next to an empty log would look like a lost log.
        if self.snapshots.is_new(meta)? && !self.marks.current().installs {
            self.lane.installs().await?;
        }
        self.snapshots.save(meta, snapshot).await?;
        self.seen = meta.last_log_id;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *self.shared.halted.lock() = None;
        let position = meta.last_log_id.map_or(0, |id| id.index());
        {
            let mut current = self.shared.state.write();
            *current = Arc::new(state);
            self.sink.installed(&current, position);
        }

        self.shared.note_members(&meta.last_membership);
        self.shared.applied.send_replace(position);
        self.shared.growth.installed(snapshot_bytes);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        self.snapshots.current(&self.environment).await
    }
}
