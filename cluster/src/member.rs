//! A cluster member that survives disk failures by reopening its storage.
//!
//! ```text
//!   start ──> open ────────────────────────────> writes and reads
//!     │          ^                                    │ the disk fails
//!     │ disk     │ probe, open, lead, catch up        v
//!     └─ full ─> read-only <───────────────── serves the last state; rejects writes with the reason
//! ```
//!
//! After a failed write or sync, the open storage never acknowledges again ([`crate::storage::lane`]). So
//! everything is closed and reopened with all startup checks, as in a process restart. Acknowledged writes
//! are on disk and come back. In-flight writes were answered with `Unknown` and may or may not be there.
//!
//! Reads never go backwards: the old state is served until the new one has caught up with its log. The sink
//! sees none of that replay, and is told at the switch that the whole state was replaced.
//!
//! Permanent errors are not retried: lost or corrupt data, another process in the folder, or a halted state
//! machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use featureops_proto::log::{Batch, BatchReply, ClusterMember, Reply};
use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, Health, StartError, Waits};
use crate::environment::Environment;
use crate::fold::{EffectSink, Fold, Halted};
use crate::membership::belonging::TIMEOUT_MS;
use crate::membership::members::{Change, ChangeError, MemberHealth};
use crate::membership::survey::Surveyed;
use crate::options::Options;
use crate::peer::relay::{RelayHandler, RelayReply};
use crate::proposer::{ProposeError, unless_closing};
use crate::raft::types::{Membership, Proposal};
use crate::raft::{record, snapshots};
use crate::storage::OpenError;

/// How often to poll for disk errors, in milliseconds.
const LOOK_MS: u64 = 250;
/// Time between attempts to reopen, in milliseconds.
const RETRY_MS: u64 = 3_000;
/// Whether the member's storage is open.
#[allow(
    clippy::large_enum_variant,
    reason = "there is one of a node, and it is never moved about"
)]
enum Standing<F: Fold> {
    /// Opened.
    Open(Cluster<F>),
    /// Not open: the last state and health.
    Waiting { state: Arc<F>, health: Box<Health> },
}

struct Inner<F: Fold> {
    standing: RwLock<Standing<F>>,
    environment: Environment,
    options: Options,
    genesis: F,
    sink: Arc<dyn EffectSink<F>>,
    closing: watch::Sender<bool>,
    /// Join addresses set since startup.
    seeds: Mutex<Option<Vec<String>>>,
    keeper: Mutex<Option<JoinHandle<()>>>,
}

/// A handle to a member; clones are the same member.
#[derive(Clone)]
pub struct Member<F: Fold>(Arc<Inner<F>>);

/// Forwards notifications to the sink only once readers can see this state.
struct Gate<F: Fold> {
    open: AtomicBool,
    sink: Arc<dyn EffectSink<F>>,
}

impl<F: Fold> EffectSink<F> for Gate<F> {
    fn applied(&self, state: &F, position: u64, effects: &[F::Effect]) {
        if self.open.load(Ordering::Acquire) {
            self.sink.applied(state, position, effects);
        }
    }

    fn installed(&self, state: &F, position: u64) {
        if self.open.load(Ordering::Acquire) {
            self.sink.installed(state, position);
        }
    }
}

fn passes(error: &StartError) -> bool {
    matches!(error, StartError::Open(open) if open.passes())
}

impl<F: Fold> Member<F> {
    /// Starts, and waits for a leader with a timeout. If the disk is not writable, serves its data read-only
    /// and accepts writes once it recovers.
    ///
    /// # Errors
    /// As [`Cluster::start`]. A full disk is an error only if it holds no state to serve.
    pub async fn start(
        environment: Environment,
        options: Options,
        genesis: F,
        sink: Arc<dyn EffectSink<F>>,
    ) -> Result<Self, StartError> {
        // No handle exists yet that could shut it down.
        let (_closing, mut ends) = watch::channel(false);
        let opened = open(
            &environment,
            &options,
            &genesis,
            Arc::clone(&sink),
            0,
            &mut ends,
        )
        .await;

        let member = match opened {
            Ok(cluster) => Self::of(Standing::Open(cluster), environment, options, genesis, sink),
            Err(error) if !passes(&error) => return Err(error),
            Err(error) => {
                let node = options.node;
                let first = genesis.clone();
                let read = environment.clone();
                let glimpsed = environment.run(move || glimpse(&read, node, first)).await;
                let Glimpsed {
                    state,
                    position,
                    halted,
                    members,
                    was_in,
                } = match glimpsed {
                    Some(Ok(held)) if held.position > 0 => held,
                    Some(Err(fault @ OpenError::Io { .. })) => {
                        return Err(StartError::NoRoom {
                            why: error.to_string(),
                            glimpse: fault.to_string(),
                        });
                    }
                    Some(Err(fault)) => return Err(fault.into()),
                    _ => return Err(error),
                };

                tracing::error!(error = %error, position, "the disk is not writable; serving the stored state");
                let health = Health {
                    node,
                    applied: position,
                    halted,
                    disk_error: Some(error.to_string()),
                    waits: Some(Waits::Tries { attempts: 1 }),
                    members,
                    arrived: was_in,
                    ..Health::default()
                };

                let state = Arc::new(state);
                sink.installed(&state, position);
                let health = Box::new(health);
                Self::of(
                    Standing::Waiting { state, health },
                    environment,
                    options,
                    genesis,
                    sink,
                )
            }
        };

        let keeper = tokio::spawn(keep(member.clone()));
        *member.0.keeper.lock() = Some(keeper);
        Ok(member)
    }

    /// A member without a log, whose state never changes. A relay has one, so that it can share a node's request path.
    pub fn detached(environment: Environment, state: F, sink: Arc<dyn EffectSink<F>>) -> Self {
        let health = Box::new(Health {
            arrived: true,
            ..Health::default()
        });
        let standing = Standing::Waiting {
            state: Arc::new(state.clone()),
            health,
        };
        Self::of(standing, environment, Options::new(0, ""), state, sink)
    }

    fn of(
        standing: Standing<F>,
        environment: Environment,
        options: Options,
        genesis: F,
        sink: Arc<dyn EffectSink<F>>,
    ) -> Self {
        Self(Arc::new(Inner {
            standing: RwLock::new(standing),
            environment,
            options,
            genesis,
            sink,
            closing: watch::Sender::new(false),
            seeds: Mutex::new(None),
            keeper: Mutex::new(None),
        }))
    }

    /// Asks another member how far it has applied the log.
    ///
    /// # Errors
    /// Why that is not known.
    pub async fn position_of(&self, member: &MemberHealth) -> Result<u64, String> {
        let within = Duration::from_millis(self.0.options.pace().open_ms);
        crate::peer::position::ask(&self.0.environment, &self.health(), member, within).await
    }

    /// The opened cluster, or why there is none now.
    fn opened(&self) -> Result<Cluster<F>, ProposeError> {
        if *self.0.closing.borrow() {
            return Err(ProposeError::ShuttingDown);
        }
        match &*self.0.standing.read() {
            Standing::Open(cluster) => Ok(cluster.clone()),
            Standing::Waiting { health, .. } => Err(match &health.halted {
                Some(halted) => ProposeError::Halted(halted.clone()),
                None => ProposeError::Waiting {
                    why: health.disk_error.clone().unwrap_or_default(),
                },
            }),
        }
    }

    /// Distinguishes closing after a disk failure from shutting the node down.
    fn ended(&self, error: ProposeError) -> ProposeError {
        match error {
            ProposeError::ShuttingDown if !*self.0.closing.borrow() => ProposeError::Waiting {
                why: "the disk failed".to_owned(),
            },
            ProposeError::Stopped { why } => ProposeError::Waiting { why },
            error => error,
        }
    }

    /// As [`Cluster::propose`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn propose(&self, entry: Bytes) -> Result<(u64, Reply), ProposeError> {
        self.opened()?
            .propose(entry)
            .await
            .map_err(|error| self.ended(error))
    }

    /// As [`Cluster::propose_here`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn propose_here(&self, entry: Bytes) -> Result<(u64, Reply), ProposeError> {
        self.opened()?
            .propose_here(entry)
            .await
            .map_err(|error| self.ended(error))
    }

    /// As [`Cluster::check`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub fn check(&self) -> Result<(), ProposeError> {
        self.opened()?.check().map_err(|error| self.ended(error))
    }

    /// As [`Cluster::strayed`].
    #[must_use]
    pub fn strayed(&self) -> Option<String> {
        self.opened().ok()?.strayed()
    }

    /// As [`Cluster::is_removed`].
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.opened().is_ok_and(|cluster| cluster.is_removed())
    }

    /// As [`Cluster::ingest`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn ingest(&self, batch: Batch) -> Result<BatchReply, ProposeError> {
        self.opened()?
            .ingest(batch)
            .await
            .map_err(|error| self.ended(error))
    }

    /// As [`Cluster::read`], even while writes are unavailable.
    pub fn read<T>(&self, look: impl FnOnce(&F) -> T) -> T {
        // Read outside the lock, so that a slow read does not delay reopening.
        let opened = match &*self.0.standing.read() {
            Standing::Open(cluster) => Ok(cluster.clone()),
            Standing::Waiting { state, .. } => Err(Arc::clone(state)),
        };
        match opened {
            Ok(cluster) => cluster.read(look),
            Err(state) => look(&state),
        }
    }

    /// As [`Cluster::frozen`].
    #[must_use]
    pub fn frozen(&self) -> Arc<F> {
        match &*self.0.standing.read() {
            Standing::Open(cluster) => cluster.frozen(),
            Standing::Waiting { state, .. } => Arc::clone(state),
        }
    }

    /// As [`Cluster::ready`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn ready(&self, timeout_ms: u64) -> Result<u64, ProposeError> {
        self.opened()?.ready(timeout_ms).await
    }

    /// As [`Cluster::linearizable`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn linearizable(&self) -> Result<u64, ProposeError> {
        self.opened()?
            .linearizable()
            .await
            .map_err(|error| self.ended(error))
    }

    /// As [`Cluster::initialize`].
    ///
    /// # Errors
    /// As there.
    pub async fn initialize(&self) -> Result<(), ChangeError> {
        self.opened()?.initialize().await
    }

    /// As [`Cluster::join`]; also applies after the disk is reopened.
    ///
    /// # Errors
    /// As there.
    pub fn join(&self, seeds: Vec<String>) -> Result<(), ChangeError> {
        self.opened()?.join(seeds.clone())?;
        *self.0.seeds.lock() = Some(seeds);
        Ok(())
    }

    /// As [`Cluster::survey`]; empty while the disk is not open.
    pub async fn survey(&self) -> Vec<Surveyed> {
        let Ok(opened) = self.opened() else {
            return Vec::new();
        };
        opened.survey().await
    }

    /// As [`Cluster::change`].
    ///
    /// # Errors
    /// As there.
    pub async fn change(&self, change: &Change) -> Result<u64, ChangeError> {
        self.opened()?.change(change).await
    }

    /// As [`Cluster::secret`].
    ///
    /// # Errors
    /// As there.
    pub async fn secret(&self) -> Result<Option<Vec<u8>>, String> {
        let opened = self.opened().map_err(|error| error.to_string())?;
        opened.secret().await
    }

    /// Sets what answers [`Self::relay`] on this node, until its data folder is reopened.
    pub fn set_relay_handler(&self, handler: RelayHandler) {
        if let Ok(cluster) = self.opened() {
            cluster.set_relay_handler(handler);
        }
    }

    /// Sends a message to the leader's relay handler, once. `None` if no leader is known.
    pub fn relay(&self, message: Vec<u8>) -> Option<RelayReply> {
        self.opened().ok()?.relay(message)
    }

    /// The configured round trip to the other members.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        Duration::from_millis(self.0.options.round_trip_ms)
    }

    /// Whether this node's data folder has been started before.
    #[must_use]
    pub fn has_restarted(&self) -> bool {
        // Only a folder with a state is served while it is closed.
        match self.opened() {
            Ok(cluster) => cluster.has_restarted(),
            Err(_) => true,
        }
    }

    /// As [`Cluster::snapshot`].
    ///
    /// # Errors
    /// As there; `Waiting` while the disk takes no writes.
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        self.opened()?
            .snapshot()
            .await
            .map_err(|error| self.ended(error))
    }

    /// Sets what answers [`Self::ask_others`] about a topic on this node, until its data folder is reopened.
    pub fn set_question_handler(&self, topic: &'static str, handler: RelayHandler) {
        if let Ok(cluster) = self.opened() {
            cluster.set_question_handler(topic, handler);
        }
    }

    /// Prepares a question to each other member, by node. Empty while this node's disk is not open.
    #[must_use]
    pub fn ask_others(
        &self,
        topic: &str,
        message: &[u8],
        within: std::time::Duration,
    ) -> Vec<(u64, RelayReply)> {
        match self.opened() {
            Ok(cluster) => cluster.ask_others(topic, message, within),
            Err(_) => Vec::new(),
        }
    }

    /// As [`Cluster::committed_members`].
    #[must_use]
    pub fn committed_members(&self) -> Option<(u64, Vec<ClusterMember>)> {
        self.opened().ok()?.committed_members()
    }

    /// As [`Cluster::is_alone`]; uses the last known membership while the disk is not open.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        match self.opened() {
            Ok(cluster) => cluster.is_alone(),
            Err(_) => {
                let health = self.health();
                // If Raft never started, no members are known, and only a node without a peer listener is
                // certainly alone.
                let none_known = health.members.is_empty() && self.0.options.listener.is_some();
                !none_known
                    && !health
                        .members
                        .iter()
                        .any(|member| member.voter && member.node != health.node)
            }
        }
    }

    /// This node's current health.
    #[must_use]
    pub fn health(&self) -> Health {
        match &*self.0.standing.read() {
            Standing::Open(cluster) => cluster.health(),
            Standing::Waiting { health, .. } => Health::clone(health),
        }
    }

    /// How often its data folder has been opened. 0: the folder is not open, or does not count.
    #[must_use]
    pub fn starts(&self) -> u64 {
        match &*self.0.standing.read() {
            Standing::Open(cluster) => cluster.starts(),
            Standing::Waiting { .. } => 0,
        }
    }

    /// Shuts down gracefully, as [`Cluster::shutdown`].
    pub async fn shutdown(&self) {
        self.0.closing.send_replace(true);
        let keeper = self.0.keeper.lock().take();
        if let Some(keeper) = keeper
            && let Err(error) = keeper.await
        {
            tracing::error!(error = %error, "the disk monitor did not stop in time");
        }
        let opened = match &*self.0.standing.read() {
            Standing::Open(cluster) => Some(cluster.clone()),
            Standing::Waiting { .. } => None,
        };
        if let Some(cluster) = opened {
            cluster.shutdown().await;
        }
    }
}

/// Opens the cluster and waits until the node leads, follows or is shut down. A disk error meanwhile counts
/// as a failure to open.
async fn open<F: Fold>(
    environment: &Environment,
    options: &Options,
    genesis: &F,
    sink: Arc<dyn EffectSink<F>>,
    room: u64,
    closing: &mut watch::Receiver<bool>,
) -> Result<Cluster<F>, StartError> {
    let probed = environment.clone();
    let probe = environment.run(move || probed.storage.probe(room)).await;
    if let Some(Err(error)) = probe {
        return Err(OpenError::io("the data folder for writing", error).into());
    }

    // Boxed to keep the caller's future small.
    let starting = Cluster::start(environment.clone(), options.clone(), genesis.clone(), sink);
    let cluster = Box::pin(starting).await?;
    let failed = async {
        loop {
            if let Some(why) = cluster.disk_failure() {
                return why;
            }
            tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
        }
    };

    let ready = async {
        if cluster.health().cluster == 0 {
            // Not in a cluster yet; the caller is told what it is waiting for.
            return;
        }

        let current = async {
            cluster.ready(TIMEOUT_MS).await?;
            cluster.linearizable().await
        };

        // A sole voter must finish replaying its log. Other nodes start serving flags even if no peer
        // confirms the newest state.
        let timeout_ms = if cluster.is_alone() {
            u64::MAX
        } else {
            TIMEOUT_MS
        };

        match tokio::time::timeout(Duration::from_millis(timeout_ms), current).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!(error = %error, "no leader yet; serving the last good state")
            }
            Err(_) => {
                tracing::warn!("timed out confirming the latest state; serving the last good state")
            }
        }
    };

    let mut why = tokio::select! {
        biased;
        why = failed => Some(why),
        () = ready => None,
        Ok(_) = closing.wait_for(|closing| *closing) => None,
    };

    // The barrier returns early if the disk fails.
    why = why.or_else(|| cluster.disk_failure());
    let Some(why) = why else { return Ok(cluster) };
    cluster.shutdown().await;
    Err(why.into())
}

/// A node's state as read from a read-only disk.
struct Glimpsed<F> {
    state: F,
    position: u64,
    halted: Option<Halted>,
    /// The members as of that state.
    members: Vec<MemberHealth>,
    /// Whether the node was ever a member. If not, the state predates its joining.
    was_in: bool,
}

/// Reads the state without writing: the snapshot plus every later entry known to be committed. Uncommitted
/// entries may have been overwritten by another leader.
fn glimpse<F: Fold>(
    environment: &Environment,
    node: u64,
    genesis: F,
) -> Result<Glimpsed<F>, OpenError> {
    let held = environment.storage.glimpse(node)?;
    let lost = |error: std::io::Error| OpenError::loss("values", "snapshot", error);
    let snapshot = snapshots::load(held.values.as_ref()).map_err(lost)?;
    let mut state = genesis;
    let mut position = 0;
    let mut next = 0;
    let mut members = Membership::default();
    let names_it = |members: &Membership| {
        members
            .get_node(&node)
            .is_some_and(|peer| peer.is_folder(held.incarnation))
    };

    if let Some(snapshot) = snapshot {
        let mut decoded =
            F::decode(&snapshot.snapshot).map_err(|why| lost(std::io::Error::other(why)))?;
        decoded
            .adopt(&state)
            .map_err(|why| lost(std::io::Error::other(why)))?;
        state = decoded;
        position = snapshot.meta.last_log_id.map_or(0, |id| id.index());
        next = position.saturating_add(1);
        members = snapshot.meta.last_membership.membership().clone();
    }

    let mut was_in = names_it(&members);
    let committed = held.committed.map_or(0, |committed| committed.index);
    let mut halted = None;
    let mut ends = false;

    // The first entry identifies the node that bootstrapped the cluster.
    (held.replay)(next, &mut |entry| {
        let entry = record::decode(entry)?;
        let index = entry.log_id.index();

        // With a single voter, an entry is committed once it is durable.
        let is_alone = members.voter_ids().all(|voter| voter == node);
        ends |= index > committed && !is_alone;
        if halted.is_some() || ends {
            return Ok(());
        }
        if let EntryPayload::Membership(changed) = &entry.payload {
            was_in |= names_it(changed);
            members = changed.clone();
        }

        if let EntryPayload::Normal(Proposal(bytes)) = &entry.payload
            && let Err(violation) = state.apply(index, bytes, &mut Vec::new())
        {
            halted = Some(Halted {
                position: index,
                violation,
            });

            return Ok(());
        }

        position = index;
        Ok(())
    })
    .map_err(|error| OpenError::loss("log", "entries", error))?;

    let voters: Vec<u64> = members.voter_ids().collect();
    let members = members.nodes().map(|(node, peer)| MemberHealth {
        node: *node,
        address: peer.address.clone(),
        incarnation: peer.incarnation,
        voter: voters.contains(node),
        ..MemberHealth::default()
    });

    Ok(Glimpsed {
        state,
        position,
        halted,
        members: members.collect(),
        was_in,
    })
}

/// Watches for disk failures and reopens the storage, until shutdown.
async fn keep<F: Fold>(member: Member<F>) {
    let inner = &member.0;
    let mut closing = inner.closing.subscribe();

    // Extra free space to require: the size of the last snapshot that failed.
    let mut room = 0;
    loop {
        let failed = match &*inner.standing.read() {
            Standing::Open(cluster) => cluster
                .fails_passingly()
                .then(|| (Some(cluster.clone()), cluster.health())),
            Standing::Waiting { health, .. } => Some((None, Health::clone(health))),
        };

        if let Some((failed, mut health)) = failed {
            // Start the timer before closing: in-flight writes may wait this long for a quorum that needs
            // this node.
            let retry = tokio::time::sleep(Duration::from_millis(RETRY_MS));
            if let Some(cluster) = failed {
                room = cluster.room_wanted();
                health.leader = None;
                health.leads = false;
                health.stopped = None;
                health.waits = Some(Waits::Tries { attempts: 0 });
                let state = cluster.frozen();
                *inner.standing.write() = Standing::Waiting {
                    state,
                    health: Box::new(health.clone()),
                };

                // Close only now, so that rejected writes report a disk wait and not a shutdown.
                cluster.shutdown().await;
            }

            if let Some(Waits::Person) = health.waits {
                let _ = closing.wait_for(|closing| *closing).await;
                return;
            }

            let Some(()) = unless_closing(&mut closing, retry).await else {
                return;
            };
            again(&member, health, room).await;
            continue;
        }

        let pause = tokio::time::sleep(Duration::from_millis(LOOK_MS));
        let Some(()) = unless_closing(&mut closing, pause).await else {
            return;
        };
    }
}

/// Waits until the reopened node has applied everything that was served before, so that reads never go
/// backwards. It takes part in the cluster meanwhile, because a quorum may need it.
///
/// # Errors
/// The disk failed again, Raft stopped, or the member is shutting down.
async fn catches_up<F: Fold>(
    inner: &Inner<F>,
    cluster: &Cluster<F>,
    position: u64,
) -> Result<(), String> {
    if let Standing::Waiting { health, .. } = &mut *inner.standing.write() {
        health.disk_error = Some(
            "the disk is writable again; catching up to the previously served state".to_owned(),
        );
    }

    loop {
        let now = cluster.health();
        if now.applied >= position || now.halted.is_some() {
            return Ok(());
        }
        if *inner.closing.borrow() {
            return Err("the node is shutting down".to_owned());
        }
        if let Some(why) = cluster
            .disk_failure()
            .map(|error| error.to_string())
            .or(now.stopped)
        {
            return Err(why);
        }

        tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
    }
}

/// One attempt to reopen.
async fn again<F: Fold>(member: &Member<F>, mut health: Health, room: u64) {
    let inner = &member.0;
    let gate = Arc::new(Gate {
        open: AtomicBool::new(false),
        sink: Arc::clone(&inner.sink),
    });

    let heard: Arc<dyn EffectSink<F>> = Arc::<Gate<F>>::clone(&gate);
    let attempts = match health.waits {
        Some(Waits::Tries { attempts }) => attempts.saturating_add(1),
        _ => 1,
    };

    let mut options = inner.options.clone();
    if let Some(seeds) = inner.seeds.lock().clone() {
        options.join = seeds;
    }
    let mut closing = inner.closing.subscribe();
    let opened = open(
        &inner.environment,
        &options,
        &inner.genesis,
        heard,
        room,
        &mut closing,
    )
    .await;

    let (waits, why) = match opened {
        Ok(cluster) => match catches_up(inner, &cluster, health.applied).await {
            Ok(()) => {
                tracing::info!(attempts, "the disk is writable again");
                cluster.announce(|state, position| {
                    gate.open.store(true, Ordering::Release);
                    *inner.standing.write() = Standing::Open(cluster.clone());
                    inner.sink.installed(state, position);
                });

                return;
            }
            Err(why) => {
                cluster.shutdown().await;
                (Waits::Tries { attempts }, why)
            }
        },
        // This process's own pending writes can keep the folder locked for a while.
        Err(StartError::Open(error @ OpenError::InUse { .. })) => {
            (Waits::Tries { attempts }, error.to_string())
        }
        Err(error) if passes(&error) => (Waits::Tries { attempts }, error.to_string()),
        Err(error) => {
            tracing::error!(error = %error, "could not reopen the disk");
            (Waits::Person, error.to_string())
        }
    };

    health.waits = Some(waits);
    health.disk_error = Some(why);
    if let Standing::Waiting { health: held, .. } = &mut *inner.standing.write() {
        **held = health;
    }
}
