//! One node's membership in the cluster: startup from an `Environment`, a handle for requests, and graceful
//! shutdown.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use featureops_proto::log::{Batch, BatchReply, ClusterMember, Reply};
use featureops_proto::peer::SecretRequest;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::environment::Environment;
use crate::facts::{EventQueue, coalesce};
use crate::fold::{EffectSink, Fold, Halted};
use crate::membership::belonging;
use crate::membership::entrust::settle;
use crate::membership::join::{Joining, found_at, is_member, join};
use crate::membership::members::{self, Change, ChangeError, MemberHealth};
use crate::membership::standing::{is_named, stand};
use crate::membership::survey::{Surveyed, survey};
use crate::membership::upkeep::follow;
use crate::options::Options;
use crate::peer::network::Network;
use crate::peer::relay::{RelayHandler, RelayReply};
use crate::peer::serve::serve;
use crate::peer::service::Service;
use crate::peer::{Keyring, Peers, Receiver, Target, Use};
use crate::proposer::{ProposeError, Proposer, Raft};
use crate::raft::types::{Peer, Runtime};
use crate::raft::{Identity, Stores, open_stores};
use crate::storage::{Life, OpenError, SyncTimes, way_out};
use crate::ticker::{ClockWatch, LogTime, tick};
use crate::trim::trim;

/// Longest wait for the write lanes to finish at shutdown, in milliseconds.
const LANE_END_MS_MAX: u64 = 5_000;

/// Longest wait for this node to apply a membership change that it requested, in milliseconds.
const SEEN_MS_MAX: u64 = 1_000;
/// Timeout for fetching the cluster's shared secret, in milliseconds.
const SECRET_MS_MAX: u64 = 2_000;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its data folder could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An option is out of its range.
    #[error("invalid node options: {why}")]
    Options {
        /// Which, and why.
        why: String,
    },
    /// The disk rejects writes, and its data cannot be served read-only either.
    #[error(
        "{why}; the data cannot be opened read-only either ({glimpse}): {} and start again",
        way_out(why)
    )]
    NoRoom {
        /// The disk's error.
        why: String,
        /// Why the read-only open failed.
        glimpse: String,
    },
    /// Raft did not start.
    #[error("raft did not start: {why}; run `featureops doctor`")]
    Raft {
        /// Raft's error.
        why: String,
    },
}

/// A node's health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// This node.
    pub node: u64,
    /// Its cluster; 0 if it has not joined one.
    pub cluster: u64,
    /// The incarnation of its data folder.
    pub incarnation: u64,
    /// A random id that changes each time the folder is opened; 0 if it is not open.
    pub boot: u64,
    /// Whether it has the peer key, which authenticates members.
    pub peer_key: bool,
    /// Describes calls from another cluster's members for the node previously at this address. They are
    /// unauthenticated.
    pub estranged: Option<String>,
    /// The known members, including non-voting nodes.
    pub members: Vec<MemberHealth>,
    /// What a joining node is waiting for.
    pub joins: Option<String>,
    /// Whether its state is at least as new as its membership. A node that just joined first replays older
    /// states, which must not be served.
    pub arrived: bool,
    /// Set if its join addresses belong to another cluster and are therefore ignored.
    pub ignored_join: Option<String>,
    /// Why it is excluded from its cluster, and the fix: it was removed, or its data folder is a copy.
    pub excluded: Option<String>,
    /// The unreachable voters, while there is no quorum and no leader.
    pub missing: Option<String>,
    /// Snapshot bytes received from peers since startup.
    pub received_bytes: u64,
    /// The leader it knows.
    pub leader: Option<u64>,
    /// Whether it leads.
    pub leads: bool,
    /// Its term.
    pub term: u64,
    /// Position of the last applied entry.
    pub applied: u64,
    /// Index of the last entry of its log.
    pub last_log: Option<u64>,
    /// Index up to which a snapshot is stored.
    pub snapshot: Option<u64>,
    /// Index up to which the log was purged.
    pub purged: Option<u64>,
    /// Where the state machine halted.
    pub halted: Option<Halted>,
    /// The wall clock's offset from monotonic time in milliseconds (positive is ahead), if it is so large
    /// that the leader's ticks use monotonic time.
    pub clock_off_ms: Option<i64>,
    /// Median and longest time of the last syncs of the log, in milliseconds.
    pub sync_ms: Option<(u64, u64)>,
    /// The first disk error. Nothing has been acknowledged since.
    pub disk_error: Option<String>,
    /// Why Raft stopped, if it did.
    pub stopped: Option<String>,
    /// What a node that cannot write waits for.
    pub waits: Option<Waits>,
}

/// What a node with a failed disk is waiting for ([`crate::member`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// It retries opening the disk every few seconds.
    Tries {
        /// Attempts so far.
        attempts: u64,
    },
    /// The error is permanent and needs an operator.
    Person,
}

struct Running {
    tasks: Vec<JoinHandle<()>>,
    lanes: [watch::Receiver<bool>; 2],
    hold: Box<dyn Any + Send + Sync>,
}

/// A running node; clones are handles to it.
#[derive(Clone)]
pub struct Cluster<F: Fold> {
    proposer: Proposer<F>,
    events: EventQueue,
    clock: ClockWatch,
    seeds: Arc<watch::Sender<Vec<String>>>,
    joins: watch::Receiver<Joining>,
    receiver: Receiver,
    syncs: SyncTimes,
    running: Arc<Mutex<Option<Running>>>,
}

impl<F: Fold> Cluster<F> {
    /// Opens the disk, restores the last snapshot, replays the entries known to be committed, and starts
    /// Raft.
    ///
    /// `genesis` is the state before the first entry. `sink` is notified of every applied entry, including
    /// replayed ones.
    ///
    /// # Errors
    /// See [`StartError`]. In particular, disk loss is never repaired here.
    pub async fn start(
        environment: Environment,
        options: Options,
        genesis: F,
        sink: Arc<dyn EffectSink<F>>,
    ) -> Result<Self, StartError> {
        let keyring = Keyring::open(options.peer_keys.clone());
        let keyring = keyring.map_err(|error| StartError::Options {
            why: format!("peer key: {error}"),
        })?;
        let config = options.raft().map_err(|error| StartError::Options {
            why: error.to_string(),
        })?;
        let Stores {
            log,
            machine,
            shared,
            faults,
            lanes,
            syncs,
            identity,
            hold,
        } = open_stores(&environment, options.node, genesis, sink)?;

        shared.growth().bound(options.snapshot_after_bytes);
        let seed = environment.entropy.next_u64();

        // Once a release that does not count starts has run on this folder, stop counting. That release could
        // run again and lose the count, and peers would then mistake the folder for an old copy.
        let is_counted = identity.life.number > 0 || identity.cluster == 0;
        let number = if is_counted {
            identity.life.number.saturating_add(1)
        } else {
            0
        };

        let life = Life {
            number,
            boot: boot_of(seed),
        };

        // Persist the start before any peer learns of it, so that a later copy of the folder is never newer.
        if let Err(error) = log.lives(life).await {
            // A full disk: start read-only. The lane has stopped permanently, so the node neither votes nor
            // acknowledges.
            if !log.lane().fault().passes() {
                return Err(OpenError::io("marks", error).into());
            }
            tracing::warn!(error = %error, "could not record this startup in the data folder; writes are disabled");
        }

        let identity = Identity { life, ..identity };
        let peers = Peers::new(
            environment.clone(),
            identity,
            log.lane(),
            keyring,
            options.pace(),
        );

        let network = Network(peers.clone());
        let started = Runtime::scope(
            seed,
            Raft::new(options.node, Arc::new(config), network, log, machine),
        );

        let raft = started.await.map_err(|error| {
            // Raft's error only repeats the disk's.
            let failed = OpenError::of_faults(&faults);
            failed.map_or_else(
                || StartError::Raft {
                    why: error.to_string(),
                },
                StartError::from,
            )
        })?;

        let proposer = Proposer::new(
            raft,
            peers,
            shared,
            options,
            faults,
            environment.entropy.next_u64(),
        );

        let begun = async {
            initialize(&proposer).await?;
            stand_alone(&proposer).await
        };

        if let Err(error) = begun.await {
            let running = Running {
                tasks: Vec::new(),
                lanes,
                hold,
            };

            running.end(&proposer).await;
            return Err(OpenError::of_faults(proposer.faults()).map_or(error, StartError::from));
        }

        let clock = ClockWatch::start(
            Arc::clone(&environment.clock),
            proposer.options().clock_off_ms_max,
        );

        let (events, queue) = EventQueue::new(proposer.options().fact_batches_max.max(1));
        let (ticked, time) = watch::channel(LogTime::Behind);
        let mut tasks = vec![
            tokio::spawn(coalesce(proposer.clone(), queue, time)),
            tokio::spawn(tick(proposer.clone(), clock.clone(), ticked)),
            tokio::spawn(trim(proposer.clone())),
            tokio::spawn(stand(proposer.clone())),
            tokio::spawn(settle(proposer.clone())),
            tokio::spawn(belonging::watch(proposer.clone())),
            tokio::spawn(follow(proposer.clone())),
        ];

        let seeds = watch::Sender::new(proposer.options().join.clone());
        let (awaited, joins) = watch::channel(Joining::default());
        let receiver = Receiver::default();
        if let Some(listener) = proposer.options().listener.clone() {
            let service = Service::new(proposer.clone(), events.clone(), receiver.clone());
            tasks.push(tokio::spawn(serve(listener, service, proposer.closing())));
            tasks.push(tokio::spawn(join(
                proposer.clone(),
                seeds.subscribe(),
                awaited,
            )));
        }

        let running = Arc::new(Mutex::new(Some(Running { tasks, lanes, hold })));
        Ok(Self {
            proposer,
            events,
            clock,
            seeds: Arc::new(seeds),
            joins,
            receiver,
            syncs,
            running,
        })
    }

    /// Bootstraps a new cluster with this node as its only voter.
    ///
    /// # Errors
    /// The node is already in a cluster, a cluster answers at one of its join addresses, or Raft has stopped.
    pub async fn initialize(&self) -> Result<(), ChangeError> {
        self.proposer.check()?;
        let identity = self.proposer.peers().identity();
        if identity.cluster != 0 {
            let why = format!(
                "node {} is in cluster {:016x} already",
                identity.node, identity.cluster
            );
            return Err(ChangeError::Refused { why });
        }
        let seeds = self.seeds.borrow().clone();
        if let Some(why) = found_at(&self.proposer, &seeds).await {
            return Err(ChangeError::Refused { why });
        }
        let failed = |error: StartError| ChangeError::Refused {
            why: error.to_string(),
        };
        found(&self.proposer).await.map_err(failed)?;
        stand_alone(&self.proposer).await.map_err(failed)
    }

    /// Replaces the join addresses of a node that is not in a cluster.
    ///
    /// # Errors
    /// The node is already in a cluster.
    pub fn join(&self, seeds: Vec<String>) -> Result<(), ChangeError> {
        let identity = self.proposer.peers().identity();
        if identity.cluster != 0 {
            let why = format!(
                "node {} is in cluster {:016x} already",
                identity.node, identity.cluster
            );
            return Err(ChangeError::Refused { why });
        }
        self.seeds.send_replace(seeds);
        Ok(())
    }

    /// Fetches the shared secret, which is not in the log, from the first member that has it. It is sent only
    /// over loopback or TLS.
    ///
    /// # Errors
    /// A message that gives the reason.
    pub async fn secret(&self) -> Result<Option<Vec<u8>>, String> {
        let own_node = self.proposer.options().node;
        let leader = self.proposer.leader().map(|leader| leader.node);
        let mut others: Vec<_> = members::members(&self.proposer)
            .into_iter()
            .filter(|member| member.node != own_node)
            .collect();

        // Ask the leader first. It usually has the secret, but a node that lost its disk may lead before
        // receiving it.
        others.sort_by_key(|member| Some(member.node) != leader);
        let peers = self.proposer.peers();
        let within = Duration::from_millis(SECRET_MS_MAX);
        let mut fault = None;
        for member in others {
            let target = Target {
                node: member.node,
                incarnation: member.incarnation,
                ..Target::anybody(&member.address)
            };

            let mut client = peers.client(&target.address, Use::Prompt);
            let request = peers.request(&target, SecretRequest {});
            match peers.call(&target, within, client.secret(request)).await {
                Ok(response) if !response.secret.is_empty() => return Ok(Some(response.secret)),
                Ok(_) => {}
                Err(status) => fault = Some(status.message().to_owned()),
            }
        }

        fault.map_or(Ok(None), Err)
    }

    pub(crate) fn has_restarted(&self) -> bool {
        self.proposer.peers().life().number > 1
    }

    pub(crate) fn set_relay_handler(&self, handler: RelayHandler) {
        self.proposer.peers().set_relay_handler(handler);
    }

    pub(crate) fn relay(&self, message: Vec<u8>) -> Option<RelayReply> {
        Some(
            self.proposer
                .peers()
                .relay(&self.proposer.leader()?, message),
        )
    }

    pub(crate) fn set_question_handler(&self, topic: &'static str, handler: RelayHandler) {
        self.proposer.peers().set_question_handler(topic, handler);
    }

    pub(crate) fn ask_others(
        &self,
        topic: &str,
        message: &[u8],
        within: std::time::Duration,
    ) -> Vec<(u64, RelayReply)> {
        let own_node = self.proposer.options().node;
        let nodes = self.proposer.members().into_iter().map(|(node, _)| node);
        let targets = nodes
            .filter(|node| *node != own_node)
            .filter_map(|node| self.proposer.target(node));

        let peers = self.proposer.peers();
        let asked = targets.map(|target| {
            (
                target.node,
                peers.ask(&target, topic, message.to_vec(), within),
            )
        });
        asked.collect()
    }

    /// Queries every member for its reachability, release, feature level and clock.
    pub async fn survey(&self) -> Vec<Surveyed> {
        survey(&self.proposer).await
    }

    /// Changes the membership through the leader, and returns the position at which the change takes effect.
    ///
    /// # Errors
    /// The change is rejected, with a suggested fix, or gets no response.
    pub async fn change(&self, change: &Change) -> Result<u64, ChangeError> {
        self.proposer.check()?;
        let position = members::change(&self.proposer, change).await?;
        // Wait so that a read on this node sees the change.
        let seen = self.proposer.reached(position);
        drop(tokio::time::timeout(Duration::from_millis(SEEN_MS_MAX), seen).await);
        Ok(position)
    }

    /// Waits until a leader is known, which for one voter is this node.
    ///
    /// # Errors
    /// `NotLeader` after `timeout_ms` milliseconds without one.
    pub async fn ready(&self, timeout_ms: u64) -> Result<u64, ProposeError> {
        let wait = self
            .proposer
            .raft()
            .wait(Some(Duration::from_millis(timeout_ms)));
        let known = wait.metrics(|metrics| metrics.current_leader.is_some(), "a leader");
        let metrics = self.proposer.scoped(known).await;
        metrics
            .ok()
            .and_then(|metrics| metrics.current_leader)
            .ok_or(ProposeError::NotLeader { leader: None })
    }

    /// Proposes an encoded entry. Returns its position and the state machine's reply once it is durable and
    /// applied.
    ///
    /// An entry that fails [`Fold::check_entry`] is not written. Its reply is the rejection, at the last
    /// applied position.
    ///
    /// # Errors
    /// See [`ProposeError`]. Except for `Unknown` and `Violated`, nothing was written.
    pub async fn propose(&self, entry: Bytes) -> Result<(u64, Reply), ProposeError> {
        self.proposer.propose(entry).await
    }

    /// Proposes without forwarding, for entries that only the leader may issue.
    ///
    /// # Errors
    /// As [`Cluster::propose`]; `NotLeader` when another node leads.
    pub async fn propose_here(&self, entry: Bytes) -> Result<(u64, Reply), ProposeError> {
        self.proposer.take(entry).await
    }

    /// Writes one producer's event batch, coalesced with those of other producers.
    ///
    /// # Errors
    /// As [`Cluster::propose`]; also when the batch exceeds [`crate::facts::BATCH_BYTES_MAX`], and `NotReady`
    /// until log time has caught up after startup.
    pub async fn ingest(&self, batch: Batch) -> Result<BatchReply, ProposeError> {
        self.events.ingest(batch).await
    }

    /// Checks that this node can accept proposals now.
    ///
    /// # Errors
    /// The error that any proposal would get.
    pub fn check(&self) -> Result<(), ProposeError> {
        self.proposer.check()
    }

    /// Why writes must be rejected, if this node is alone and members of another cluster are calling it.
    #[must_use]
    pub fn strayed(&self) -> Option<String> {
        self.proposer.strayed()
    }

    /// Whether this node has learned that it was removed from its cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.proposer.belonging().is_removed()
    }

    /// Reads this node's current state. This blocks applying entries, so keep it short.
    pub fn read<T>(&self, look: impl FnOnce(&F) -> T) -> T {
        self.proposer.shared().read(look)
    }

    /// An immutable view of this node's state. Holding it makes the next entry clone the state once, so use
    /// it for long work and [`Cluster::read`] for short reads.
    #[must_use]
    pub fn frozen(&self) -> Arc<F> {
        self.proposer.shared().frozen()
    }

    /// Watches the position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.proposer.shared().applied()
    }

    /// Waits until this node has applied everything acknowledged anywhere before the call, and returns that
    /// position.
    ///
    /// # Errors
    /// `NotLeader`, `Halted`, `ShuttingDown` or `Stopped`.
    pub async fn linearizable(&self) -> Result<u64, ProposeError> {
        self.proposer.linearizable().await
    }

    /// Whether this node is the only voter, so that its state is authoritative.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.proposer
            .raft()
            .voter_ids()
            .eq([self.proposer.options().node])
    }

    /// The committed members and the index of their entry; `None` during a membership change.
    #[must_use]
    pub fn committed_members(&self) -> Option<(u64, Vec<ClusterMember>)> {
        members::committed(&self.proposer)
    }

    /// Triggers a snapshot in the background.
    ///
    /// # Errors
    /// `Stopped`: Raft has stopped.
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        let trigger = self.proposer.raft().trigger();
        let asked = self.proposer.scoped(trigger.snapshot()).await;
        asked.map_err(|error| ProposeError::Stopped {
            why: error.to_string(),
        })
    }

    pub(crate) fn starts(&self) -> u64 {
        self.proposer.peers().identity().life.number
    }

    /// This node's current health.
    #[must_use]
    pub fn health(&self) -> Health {
        let shared = self.proposer.shared();

        // Do this before borrowing the metrics below: borrowing them twice can deadlock with a waiting
        // writer.
        let members = members::members(&self.proposer);
        let joining = self.joins.borrow().clone();
        let is_member = is_member(&self.proposer);
        let is_led = self.proposer.is_led_lately();
        let receiver = self.proposer.raft().metrics();
        let metrics = receiver.borrow_watched();
        let index =
            |id: &Option<crate::raft::types::LogId>| id.as_ref().map(openraft::LogId::index);
        let identity = self.proposer.peers().identity();
        let excluded = self.proposer.belonging().excluded();
        let ended = self.proposer.belonging().has_ended();
        let ended = ended.then(|| "it panicked; see the log".to_owned());
        Health {
            node: metrics.id,
            cluster: identity.cluster,
            incarnation: identity.incarnation,
            boot: identity.life.boot,
            peer_key: self.proposer.peers().keyring().key().is_some(),
            estranged: self.proposer.peers().estranged(false),
            members,
            // The join status is refreshed only every few seconds.
            joins: joining.waits.filter(|_| !is_member),
            arrived: shared.was_in(),
            ignored_join: joining.ignored,
            missing: self.proposer.belonging().missing(),
            received_bytes: self.receiver.bytes(),
            // The known leader is stale if this node was excluded or has not heard from it recently.
            leader: metrics
                .current_leader
                .filter(|_| is_led && excluded.is_none()),
            excluded,
            leads: metrics.state == ServerState::Leader,
            term: metrics.current_term,
            applied: *shared.applied().borrow(),
            last_log: metrics.last_log_index,
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            halted: shared.halted(),
            clock_off_ms: self.clock.off_ms(),
            sync_ms: self.syncs.median_and_longest(),
            disk_error: self.proposer.disk_error(),
            stopped: metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string)
                .or(ended),
            waits: None,
        }
    }

    /// Shuts down gracefully: rejects new proposals, answers in-flight events, stops Raft, syncs the disk and
    /// unlocks the folder. Idempotent.
    pub async fn shutdown(&self) {
        if self.running.lock().is_some() {
            // Transfer leadership before the others have to detect that this node is gone.
            members::leave(&self.proposer).await;
        }
        self.proposer.close();
        let Some(running) = self.running.lock().take() else {
            return;
        };
        running.end(&self.proposer).await;
    }

    /// The disk's error, as an `OpenError`.
    pub(crate) fn disk_failure(&self) -> Option<OpenError> {
        OpenError::of_faults(self.proposer.faults())
    }

    /// Whether the disk failure may be transient and the state machine has not halted.
    pub(crate) fn fails_passingly(&self) -> bool {
        self.disk_failure().is_some_and(|error| error.passes())
            && self.proposer.shared().halted().is_none()
    }

    /// The size of a snapshot that could not be stored. Reopening with less free space would retry it at once
    /// and fail again.
    pub(crate) fn room_wanted(&self) -> u64 {
        self.proposer.shared().growth().wanted()
    }

    /// Calls `act` with the state and its position while no entry is being applied.
    pub(crate) fn announce(&self, act: impl FnOnce(&F, u64)) {
        self.proposer.shared().announce(act);
    }
}

impl Running {
    async fn end<F: Fold>(self, proposer: &Proposer<F>) {
        let Self { tasks, lanes, hold } = self;
        for task in tasks {
            if let Err(error) = task.await {
                tracing::error!(error = %error, "a node task did not stop in time");
            }
        }

        if let Err(error) = proposer.scoped(proposer.raft().shutdown()).await {
            tracing::error!(error = %error, "raft did not stop in time");
        }
        proposer.peers().close();
        let mut open = Vec::new();
        for mut lane in lanes {
            let end = lane.wait_for(|ended| *ended);
            if tokio::time::timeout(Duration::from_millis(LANE_END_MS_MAX), end)
                .await
                .is_err()
            {
                tracing::warn!("pending disk writes did not finish in time");
                open.push(lane);
            }
        }

        if open.is_empty() {
            return drop(hold);
        }

        // A snapshot may still be being written, so keep the folder locked until then, even against this
        // process.
        drop(tokio::spawn(async move {
            for mut lane in open {
                drop(lane.wait_for(|ended| *ended).await);
            }
            drop(hold);
        }));
    }
}

/// A boot id, derived from the same random value as Raft's seed but practically independent of it. Never 0.
fn boot_of(seed: u64) -> u64 {
    seed.rotate_left(32).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1
}

async fn initialize<F: Fold>(proposer: &Proposer<F>) -> Result<(), StartError> {
    let begun = proposer.scoped(proposer.raft().is_initialized()).await;
    let begun = begun.map_err(|error| StartError::Raft {
        why: error.to_string(),
    })?;
    if begun {
        // A folder from before multi-node support has no cluster id; it belongs to the cluster that it
        // bootstrapped.
        return enter(proposer).await;
    }

    let identity = proposer.peers().identity();
    if identity.cluster != 0 && identity.cluster == identity.incarnation {
        // Bootstrapping was interrupted before the first entry, so that cluster never existed and has no
        // other members.
        tracing::warn!(
            "an earlier cluster initialization was interrupted; initializing or joining again"
        );
        proposer.peers().leave();
    }

    if proposer.options().initialize {
        found(proposer).await
    } else {
        Ok(())
    }
}

async fn enter<F: Fold>(proposer: &Proposer<F>) -> Result<(), StartError> {
    let identity = proposer.peers().identity();
    if identity.cluster != 0 {
        return Ok(());
    }
    let entered = proposer.peers().enter(identity.incarnation).await;
    entered.map_err(|error| StartError::Raft {
        why: error.to_string(),
    })
}

/// Bootstraps a single-voter cluster, whose id is this node's incarnation.
async fn found<F: Fold>(proposer: &Proposer<F>) -> Result<(), StartError> {
    // Create the key first. Otherwise a crash could leave a cluster that looks as if it predates peer keys.
    let made = proposer
        .peers()
        .keyring()
        .make(proposer.peers().environment())
        .await;

    made.map_err(|error| StartError::Options {
        why: format!("peer key: {error}"),
    })?;
    enter(proposer).await?;
    let options = proposer.options();
    let incarnation = proposer.peers().identity().incarnation;
    let peer = Peer {
        address: options.address.clone(),
        incarnation,
        life: Life::default(),
    };

    let members = BTreeMap::from([(options.node, peer)]);
    let made = proposer.scoped(proposer.raft().initialize(members)).await;
    made.map_err(|error| StartError::Raft {
        why: error.to_string(),
    })
}

/// A sole voter has no leader to wait for, so it starts an election at once.
async fn stand_alone<F: Fold>(proposer: &Proposer<F>) -> Result<(), StartError> {
    let raft = proposer.raft();
    // If there are other members, it first asks them whether its folder is a copy.
    let has_others = proposer
        .members()
        .iter()
        .any(|(node, _)| *node != proposer.options().node);
    if has_others
        || !raft.voter_ids().eq([proposer.options().node])
        || raft.is_leader()
        || !is_named(proposer)
    {
        return Ok(());
    }
    let stood = proposer.scoped(raft.trigger().elect(false)).await;
    stood.map_err(|error| StartError::Raft {
        why: error.to_string(),
    })
}
