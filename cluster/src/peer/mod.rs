//! Communication between nodes: the client and server sides of the peer protocol.
//!
//! ```text
//!   raft ──> network ── append, install ──┐                      ┌── caller checked ── service ──> raft, proposer, events
//!   proposer ── forward, barrier ─────────┼──> link ~~ HTTP/2 ~~ serve
//!   events ── ingest                      │      (environment's transport)
//!   members, join ── change, hello ───────┘
//! ```
//!
//! Each peer has one long-lived channel for urgent messages (votes, heartbeats, barriers) and one for large
//! ones (entries, snapshots, forwarded proposals). Every call has a deadline and every queue a limit.
//!
//! Every call identifies its sender and its target ([`caller`]). A node with a wiped folder is a new
//! incarnation and rejects calls for the old one, so it cannot vote or acknowledge in its name. Members
//! authenticate each other ([`proof`]).
//!
//! This module makes no decisions: Raft elects the leader, and the state machine interprets entries.

mod append;
pub mod caller;
pub mod failure;
mod install;
mod link;
pub mod network;
pub(crate) mod position;
pub mod proof;
mod question;
pub mod relay;
mod said;
pub mod serve;
pub mod service;
pub mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use featureops_proto::peer::{self, HelloRequest, HelloResponse};
pub(crate) use install::Receiver;
use link::Links;
pub use link::Use;
pub(crate) use link::was_not_sent;
use parking_lot::Mutex;
pub(crate) use proof::Keyring;
use said::{SAY_AGAIN_MS, Said};
use tonic::Status;
use tonic::transport::Channel;

use crate::environment::{Environment, Listener};
use crate::options::Pace;
use crate::raft::Identity;
use crate::storage::{Life, LogLane};

/// The generated gRPC stubs.
#[allow(clippy::all, clippy::pedantic, missing_docs, unreachable_pub)]
pub mod rpc {
    tonic::include_proto!("featureops.peer.v1");
}

pub(crate) type Client = rpc::peer_service_client::PeerServiceClient<Channel>;

/// Level of the peer protocol that every release speaks, and the oldest that this one accepts.
pub const LEVEL: u32 = 3;
/// Maximum message size in bytes: one entry of 8 MiB or several totaling 4 MiB, plus overhead.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of an unauthenticated message in bytes, which holds only an address and a token.
pub const UNPROVEN_BYTES_MAX: usize = 64 << 10;
/// A peer error expires after this many milliseconds, well above the interval between a leader's or
/// candidate's calls.
const FAULT_MS_MAX: u64 = 10_000;
/// Members call each other several times a second. If calls for another node begin later than this after
/// startup, this node did not replace it. In milliseconds.
const AT_ONCE_MS: u64 = 60_000;
/// Maximum nodes tracked, which is more than a cluster has members.
const NOTED_MAX: usize = 256;

/// The peer listener. It stays bound when the storage is reopened.
#[derive(Clone)]
pub struct PeerListener(pub Arc<dyn Listener>);

impl fmt::Debug for PeerListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerListener({:?})", self.0.address().ok())
    }
}

/// Returns this node's current copy of the shared secret, which is not in the log.
#[derive(Clone)]
pub struct Secret(pub Arc<dyn Fn() -> Option<Vec<u8>> + Send + Sync>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Returns the join token. It is read for each attempt, so that its file can be replaced.
#[derive(Clone)]
pub struct JoinToken(pub Arc<dyn Fn() -> Result<String, String> + Send + Sync>);

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

/// Whether an address is syntactically a loopback address, whose traffic stays on this machine.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

/// The target of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its number; 0 for any node at the address.
    pub node: u64,
    /// Its incarnation; 0: any.
    pub incarnation: u64,
    /// The newest start of its folder that is known.
    pub life: Life,
    /// A host and a port.
    pub address: String,
}

impl Target {
    /// Any node at the address.
    #[must_use]
    pub fn anybody(address: &str) -> Self {
        Self {
            node: 0,
            incarnation: 0,
            life: Life::default(),
            address: address.to_owned(),
        }
    }
}

/// A peer's last reported status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    /// Its wall clock, in unix milliseconds.
    pub clock_ms: i64,
    /// The incarnation that was called.
    pub incarnation: u64,
    /// Its current start.
    pub life: Life,
    /// When, by this node's monotonic clock, in milliseconds.
    pub at_ms: u64,
}

/// How much of this leader's log a follower has acknowledged as durable.
#[derive(Clone, Copy)]
struct Acknowledged {
    incarnation: u64,
    /// The leader's term. Another leader may truncate the log.
    term: u64,
    index: u64,
    /// The follower has lost those entries.
    lost: bool,
}

impl Acknowledged {
    const fn is_of(&self, target: &Target, term: u64) -> bool {
        self.incarnation == target.incarnation && self.term == term
    }
}

struct Inner {
    environment: Environment,
    node: u64,
    incarnation: u64,
    life: Life,
    pace: Pace,
    cluster: AtomicU64,
    relay: Mutex<Option<relay::RelayHandler>>,
    /// Dropped at shutdown, so that the lane ends.
    lane: Mutex<Option<LogLane>>,
    links: Links,
    keyring: Keyring,
    /// What answers other members' questions, by topic.
    questions: Mutex<BTreeMap<&'static str, relay::RelayHandler>>,
    heard: Mutex<BTreeMap<u64, Heard>>,
    acknowledged: Mutex<BTreeMap<u64, Acknowledged>>,
    /// The members as the newest membership has them.
    targets: Mutex<BTreeMap<u64, Target>>,
    /// Each failing peer's last error and its time. Cleared when the peer answers.
    faults: Mutex<BTreeMap<u64, (String, u64)>>,
    /// When each peer error was last logged, in monotonic milliseconds.
    said: Mutex<Said>,
    /// Calls from another cluster's members for a different incarnation of this node.
    strangers: Mutex<Option<Strangers>>,
    /// When this start began, by the monotonic clock, in milliseconds.
    began_ms: u64,
}

/// Calls for the node that was at this address before.
struct Strangers {
    /// A description of the last caller.
    text: String,
    /// When, by the monotonic clock, in milliseconds.
    at_ms: u64,
    /// The calls began right after the folder's first start, as happens when a member's folder was wiped.
    is_at_once: bool,
}

/// The client side of all peer connections. Clones share the links.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

impl Peers {
    /// Links are created on first use.
    #[must_use]
    pub(crate) fn new(
        environment: Environment,
        identity: Identity,
        lane: LogLane,
        keyring: Keyring,
        pace: Pace,
    ) -> Self {
        let connect = Duration::from_millis(pace.connect_ms);
        let began_ms = environment.clock.monotonic_ms();
        Self(Arc::new(Inner {
            links: Links::new(
                Arc::clone(&environment.transport),
                Arc::clone(&environment.clock),
                connect,
            ),
            environment,
            keyring,
            node: identity.node,
            incarnation: identity.incarnation,
            life: identity.life,
            pace,
            cluster: AtomicU64::new(identity.cluster),
            lane: Mutex::new(Some(lane)),
            relay: Mutex::default(),
            heard: Mutex::default(),
            acknowledged: Mutex::default(),
            targets: Mutex::default(),
            faults: Mutex::default(),
            said: Mutex::default(),
            questions: Mutex::default(),
            strangers: Mutex::default(),
            began_ms,
        }))
    }

    /// This node's current identity.
    pub(crate) fn identity(&self) -> Identity {
        let cluster = self.0.cluster.load(Ordering::Acquire);
        Identity {
            cluster,
            node: self.0.node,
            incarnation: self.0.incarnation,
            life: self.0.life,
        }
    }

    /// This start of the folder.
    pub(crate) fn life(&self) -> Life {
        self.0.life
    }

    /// This node's timeouts.
    pub(crate) fn pace(&self) -> Pace {
        self.0.pace
    }

    /// Enters a cluster: durable when this returns.
    pub(crate) async fn enter(&self, cluster: u64) -> io::Result<()> {
        let lane = self.0.lane.lock().clone();
        let lane = lane.ok_or_else(|| io::Error::other("this node is shutting down"))?;
        lane.enter(cluster).await?;
        self.0.cluster.store(cluster, Ordering::Release);
        Ok(())
    }

    /// The peer key.
    pub(crate) fn keyring(&self) -> &Keyring {
        &self.0.keyring
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.0.environment
    }

    /// Forgets a cluster whose bootstrap was interrupted. The mark is updated when the next cluster is
    /// entered.
    pub(crate) fn leave(&self) {
        self.0.cluster.store(0, Ordering::Release);
    }

    pub(crate) fn clock_ms(&self) -> i64 {
        self.0.environment.clock.unix_ms()
    }

    pub(crate) fn monotonic_ms(&self) -> u64 {
        self.0.environment.clock.monotonic_ms()
    }

    /// A client on the link that `what` selects for this address.
    pub(crate) fn client(&self, address: &str, what: Use) -> Client {
        Client::new(self.0.links.channel(address, what))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Asks a peer who it is, and what it knows of this node.
    pub(crate) async fn hello(
        &self,
        target: &Target,
        within: Duration,
    ) -> Result<HelloResponse, Status> {
        let mut client = self.client(&target.address, Use::Prompt);
        let request = self.request(target, HelloRequest {});
        self.call(target, within, client.hello(request)).await
    }

    /// Asks an address that may not be a peer's who it is, over a temporary link and without recording errors.
    /// `None` on timeout.
    pub(crate) async fn hello_stranger(
        &self,
        target: &Target,
        within: Duration,
    ) -> Option<Result<HelloResponse, Status>> {
        let mut client = Client::new(self.0.links.open(&target.address));
        let asked = client.hello(self.request(target, HelloRequest {}));
        let answered = tokio::time::timeout(within, asked).await.ok()?;
        Some(answered.map(tonic::Response::into_inner))
    }

    /// A request that identifies its sender and target.
    pub(crate) fn request<T>(&self, target: &Target, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let Identity {
            cluster,
            node,
            incarnation,
            life,
        } = self.identity();

        let mut caller = peer::Caller {
            cluster,
            node,
            incarnation,
            level: LEVEL,
            to_node: target.node,
            to_incarnation: target.incarnation,
            proof: Vec::new(),
            life: Some(wire::life(life)),
            to_life: Some(wire::life(target.life)),
            life_proof: Vec::new(),
        };

        if let Some(key) = self.0.keyring.key() {
            key.sign(&mut caller);
        }
        caller::write(&caller, request.metadata_mut());
        request
    }

    /// Makes a call with the timeout `within`.
    ///
    /// # Errors
    /// The peer's status, or a local one for a timeout or a broken link.
    pub(crate) async fn call<T>(
        &self,
        target: &Target,
        within: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        let answered = tokio::time::timeout(within, call)
            .await
            .unwrap_or_else(|_| {
                Err(Status::deadline_exceeded(format!(
                    "no answer within {} ms",
                    within.as_millis()
                )))
            });

        match answered {
            Ok(response) => {
                self.well(target.node);
                Ok(response.into_inner())
            }
            Err(status) => {
                self.fault(target, &status);
                Err(status)
            }
        }
    }

    /// Notes that a peer answered.
    pub(crate) fn well(&self, node: u64) {
        self.0.faults.lock().remove(&node);
    }

    /// Records a peer's error. Each distinct error is logged once per [`SAY_AGAIN_MS`].
    pub(crate) fn fault(&self, target: &Target, status: &Status) {
        if target.node == 0 {
            return;
        }
        let text = match status.code() {
            tonic::Code::FailedPrecondition => status.message().to_owned(),
            _ => format!("{} does not answer: {}", target.address, cause(status)),
        };
        if self.is_news(target.node, &text) {
            tracing::warn!(peer = target.node, why = text, "a peer is unreachable");
        }
        let fault = (text, self.monotonic_ms());
        self.keep(&mut self.0.faults.lock(), target.node, fault);
    }

    /// Whether this error has not been logged recently for this peer.
    fn is_news(&self, node: u64, text: &str) -> bool {
        let now_ms = self.monotonic_ms();
        self.0.said.lock().is_news(node, text, now_ms)
    }

    /// A peer's recent error, if any. Followers rarely call, so an older error may be long resolved.
    pub(crate) fn fault_of(&self, node: u64) -> Option<String> {
        let now_ms = self.monotonic_ms();
        let faults = self.0.faults.lock();
        let lately = faults
            .get(&node)
            .filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) <= FAULT_MS_MAX);
        lately.map(|(text, _)| text.clone())
    }

    /// Records a call for the node previously at this address, which suggests that this node wrongly
    /// bootstrapped a new cluster. The claim is unauthenticated, so readers must weigh it against this
    /// cluster's state.
    pub(crate) fn called_as_before(&self, caller: &peer::Caller) {
        let identity = self.identity();
        let meant = caller.to_node == identity.node && caller.to_incarnation != 0;
        let founded = identity.cluster != 0 && identity.cluster == identity.incarnation;
        if !meant
            || !founded
            || caller.to_incarnation == identity.incarnation
            || caller.cluster == identity.cluster
        {
            return;
        }

        let text = format!(
            "node {} of cluster {:016x} expects node {} under incarnation {:016x}, but this one, {:016x}, \
             created its own cluster: its data folder was emptied, it was restored from a backup, or \
             another node has its id and address",
            caller.node, caller.cluster, identity.node, caller.to_incarnation, identity.incarnation
        );

        if self.is_news(caller.node, &text) {
            tracing::warn!(
                why = text,
                "a peer expects a different node at this address (see featureops doctor)"
            );
        }

        let at_ms = self.monotonic_ms();
        let mut strangers = self.0.strangers.lock();
        let begins =
            identity.life.number <= 1 && at_ms.saturating_sub(self.0.began_ms) <= AT_ONCE_MS;

        // After a gap, the calls lose that status, so that they cannot block a cluster that has been in use
        // since.
        let unbroken = strangers
            .as_ref()
            .filter(|before| at_ms.saturating_sub(before.at_ms) < SAY_AGAIN_MS);
        let is_at_once = unbroken.map_or(begins, |before| before.is_at_once);
        *strangers = Some(Strangers {
            text,
            at_ms,
            is_at_once,
        });
    }

    /// The latest recent caller for the previous node. With `at_once`, only if such calls began at this
    /// folder's first start.
    pub(crate) fn estranged(&self, at_once: bool) -> Option<String> {
        let strangers = self.0.strangers.lock();
        let Strangers {
            text,
            at_ms,
            is_at_once,
        } = strangers.as_ref()?;
        let is_now = self.monotonic_ms().saturating_sub(*at_ms) < SAY_AGAIN_MS;
        (is_now && (*is_at_once || !at_once)).then(|| text.clone())
    }

    /// Records a follower's clock and start.
    pub(crate) fn heard(&self, target: &Target, clock_ms: i64, life: Life) {
        let heard = Heard {
            clock_ms,
            incarnation: target.incarnation,
            life,
            at_ms: self.monotonic_ms(),
        };
        self.keep(&mut self.0.heard.lock(), target.node, heard);
    }

    /// Records a value for a node, evicting non-members if the map is full.
    fn keep<T>(&self, all: &mut BTreeMap<u64, T>, node: u64, noted: T) {
        if all.len() >= NOTED_MAX && !all.contains_key(&node) {
            let targets = self.0.targets.lock();
            all.retain(|node, _| targets.contains_key(node));
        }
        if all.len() < NOTED_MAX || all.contains_key(&node) {
            all.insert(node, noted);
        }
    }

    /// Notes up to where a follower acknowledged the log of this leader, in its term.
    pub(crate) fn acknowledged(&self, target: &Target, term: u64, index: u64) {
        let mut all = self.0.acknowledged.lock();
        let before = all
            .get(&target.node)
            .filter(|held| held.is_of(target, term))
            .copied();
        let lost = before.is_some_and(|held| held.lost);
        let index = index.max(before.map_or(0, |held| held.index));
        let acknowledged = Acknowledged {
            incarnation: target.incarnation,
            term,
            index,
            lost,
        };
        self.keep(&mut all, target.node, acknowledged);
    }

    /// Whether a follower lacks an entry that it acknowledged in this term, which means that its folder was
    /// restored from an old copy. Records that finding.
    pub(crate) fn lacks(&self, target: &Target, term: u64, index: u64) -> bool {
        let mut all = self.0.acknowledged.lock();
        let held = all
            .get_mut(&target.node)
            .filter(|held| held.is_of(target, term) && held.index >= index);
        held.is_some_and(|held| {
            held.lost = true;
            true
        })
    }

    /// Whether a member lost acknowledged entries.
    pub(crate) fn has_lost(&self, node: u64, incarnation: u64) -> bool {
        let all = self.0.acknowledged.lock();
        all.get(&node)
            .is_some_and(|held| held.lost && held.incarnation == incarnation)
    }

    /// Notes where the members are.
    pub(crate) fn place(&self, members: Vec<Target>) {
        *self.0.targets.lock() = members
            .into_iter()
            .map(|target| (target.node, target))
            .collect();
    }

    /// The target with its current address, which may have changed since `target` was made.
    pub(crate) fn current(&self, target: &Target) -> Target {
        let targets = self.0.targets.lock();
        let now = targets
            .get(&target.node)
            .filter(|now| now.incarnation == target.incarnation);
        now.unwrap_or(target).clone()
    }

    /// A peer's last reported status.
    pub(crate) fn heard_of(&self, node: u64) -> Option<Heard> {
        self.0.heard.lock().get(&node).copied()
    }

    /// Drops all links and the lane.
    pub(crate) fn close(&self) {
        self.0.lane.lock().take();
        self.0.links.close();
    }
}

/// The root cause of a status. The transport's own message is generic.
fn cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |&error| error.source());
    causes
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}
