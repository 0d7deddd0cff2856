//! The node: started from an `Environment` and shut down gracefully. Production and simulation run the same
//! code.
//!
//! ```text
//!   start     unit key ── replica (log, state machine) ── identity, on first start ── publish ── owners ── listen
//!   shutdown  not ready ── no new connections ── finish requests ── flush exposures ── owners ── snapshot ── last sync
//! ```
//!
//! Time comes from the environment's clock and tokio's timers, randomness from its entropy, and connections
//! from its transport. Nothing here starts a thread.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use featureops_actors::supervisor::{self, Handle, Task};
use featureops_automation::Automation;
use featureops_automation::tasks::owners::{Bell, Owners};
use featureops_automation::tasks::{placement, schedules};
use featureops_cluster::environment::{BoxFuture, Listener};
use featureops_cluster::{EffectSink, Environment, Health, JoinToken, Options, PeerListener};
use featureops_core::access::{Access, recovery};
use featureops_core::observation::Observation;
use featureops_core::replication::identity::{fetch_key, follow_key, give_identity, secret_of};
use featureops_core::replication::replica::Replica;
use featureops_core::replication::unit_key::{KeyFile, UnitKeyStore};
use featureops_core::{Caches, Core, StartError, usage};
use featureops_evaluation::UnitKey;
use featureops_serving::fronts::Fronts;
use featureops_serving::fronts::settings::Ports;
use featureops_serving::host::Host;
use featureops_serving::transport::budget::Budget;
use featureops_serving::transport::middleware::Front;
use featureops_serving::transport::serve::{Leaving, serve};
use featureops_serving::transport::tls::Tls;
use featureops_serving::transport::tls::peers::{PeerTls, Secured};
use featureops_serving::{connectors, history, telemetry};
use featureops_state::{Effect, State};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tonic_health::server::HealthReporter;

use crate::config::NodeConfig;
use crate::observe::doctor;
use crate::preflight::{self, Checked};
use crate::routes;
use crate::services::cluster::follow_members;
use crate::upgrade;

/// How long a drain waits for implied exposures.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often gRPC health is brought up to date.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);
/// The startup error for a node that could not authenticate any caller.
const TOKENS_NEEDED: &str = "listen: a non-loopback address requires a token, and none exists. Create one on loopback (start with \
 --listen 127.0.0.1:7400, then run 'featureops token create NAME --role admin'), or start once with \
 --recover-admin to write one to the data folder. To join an existing cluster, use --join";
/// How long startup waits to join a cluster. After that the node serves and keeps trying.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long startup waits for a missing unit key. After that the node serves its flags and keeps asking for
/// the key.
const KEY_TIMEOUT: Duration = Duration::from_millis(300);

/// A running node.
pub struct Node {
    host: Arc<Host>,
    address: SocketAddr,
    peer_address: Option<SocketAddr>,
    flagd_addresses: Option<Ports>,
    health: HealthReporter,
    drain: watch::Sender<bool>,
    /// One per port.
    serving: Vec<JoinHandle<()>>,
    /// Ended with the node.
    tasks: Vec<Handle>,
}

/// Passes the state machine's effects on. None of the receivers makes it wait.
struct Sink {
    caches: Caches,
    bell: Arc<Bell>,
    schedules: Arc<schedules::Bell>,
    /// Weak, because the replica holds this sink. A cycle would keep a dropped node's peer port and folder open.
    automation: OnceLock<Weak<Automation>>,
}

impl EffectSink<State> for Sink {
    fn applied(&self, state: &State, position: u64, effects: &[Effect]) {
        self.caches.applied(state, position, effects);
        self.schedules.note(state, effects);
        if let Some(automation) = self.automation.get().and_then(Weak::upgrade) {
            automation.owners.note(effects);
        }
    }

    fn installed(&self, state: &State, _position: u64) {
        self.caches.installed(state);
        self.bell.ring();
    }
}

impl Node {
    /// Starts a node whose unit key is the file in its data folder.
    ///
    /// # Errors
    /// See [`Node::start_with`].
    pub async fn start(environment: Environment, config: NodeConfig) -> Result<Self, StartError> {
        let keys = Arc::new(KeyFile::new(&config.data));
        Self::start_with(environment, config, keys).await
    }

    /// Starts a node: opens its disk, follows its log, and serves.
    ///
    /// # Errors
    /// An address is in use or is beyond loopback without TLS or tokens, a certificate is unusable, the disk
    /// could not be opened, or the first start could not create an identity.
    #[inline(never)]
    pub fn start_with(
        environment: Environment,
        config: NodeConfig,
        keys: Arc<dyn UnitKeyStore>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that callers do not compile the whole node again.
        Box::pin(Self::open(environment, config, keys))
    }

    async fn open(
        environment: Environment,
        config: NodeConfig,
        keys: Arc<dyn UnitKeyStore>,
    ) -> Result<Self, StartError> {
        let Checked {
            tls,
            peer_tls,
            connectors,
        } = preflight::check(&config)?;
        connectors.connect().await;
        let is_secret = tls.is_some() || config.plain_text;

        // Bind the ports before opening the disk, so that a second node started by mistake touches nothing.
        let sockets = Sockets::bind(&environment, &config, is_secret).await?;
        let on_loopback = sockets.are_on_loopback();
        let access = Access::new(
            &config.anonymous,
            on_loopback || !config.loopback_only,
            &config.limits,
        );

        let access = access.with_passwords(config.passwords());
        let access = Arc::new(access.with_metrics_token(config.metrics_need_token()));

        let bell = Arc::new(Bell::default());
        let due = Arc::new(schedules::Bell::default());
        let sink = Arc::new(Sink {
            caches: Caches::new(config.node, &environment, Arc::clone(&access)),
            bell: Arc::clone(&bell),
            schedules: Arc::clone(&due),
            automation: OnceLock::new(),
        });

        // The cluster crate does not know about TLS; it only gets a transport.
        let between = between(&environment, peer_tls.as_ref());
        let peers = Peers::listen(&between, &config, peer_tls.is_some(), sockets.address).await?;
        let peer_address = peers.address;
        let advertised = peers.advertised;

        // Do not bootstrap a cluster that no caller could access, because it would block the next attempt.
        let lacks_tokens = config.loopback_only && !on_loopback && !config.recover_admin;
        let options = Options {
            initialize: config.join.is_empty() && !lacks_tokens,
            listener: peers.listener,
            secured: peer_tls.is_some() || !config.loopback_only,
            ..raft_options(&config, &keys, &advertised)
        };

        let heard: Arc<dyn EffectSink<State>> = Arc::<Sink>::clone(&sink);
        let genesis = config
            .feature_level_max
            .map_or_else(State::new, State::limited_to);
        let replica = Replica::start(between, options, genesis, heard).await?;
        let arrival = Arrival {
            environment: &environment,
            config: &config,
            keys: keys.as_ref(),
            access: &access,
            has_peer_address: peer_address.is_some(),
            lacks_tokens,
            on_loopback,
        };
        if let Err(error) = arrival.enter(&replica).await {
            replica.shutdown().await;
            return Err(error);
        }

        let drain = watch::Sender::new(false);
        let (core, mut tasks) = Core::open(
            &environment,
            replica.clone(),
            &sink.caches,
            keys,
            config.limits.clone(),
            drain.subscribe(),
        );

        report_key(&core, peer_address.is_some());

        let owners = match Owners::start(&environment, &replica, Arc::clone(&bell)).await {
            Ok(owners) => owners,
            Err(error) => {
                replica.shutdown().await;
                return Err(StartError::new(error));
            }
        };

        let automation = open_automation(core, owners.clone(), &config);

        let host = Arc::new(Host {
            automation,
            console: OnceLock::new(),
            telemetry: telemetry::Telemetry::new(config.node, environment.entropy.as_ref()),
            observe_process: config.observe_process,
            exports_traces: config.otlp_endpoint.is_some(),
            fronts: Fronts::new(config.fronts.clone()),
            connectors,
            history_store: history::Store::new(
                config.data.clone(),
                config.connectors.warehouse.clone(),
            ),
            tls,
            peer_tls,
            advertised: peer_address.map(|_| advertised),
            loopback_only: config.loopback_only && on_loopback,
            snapshot_every_entries: config.snapshot_every_entries,
            backups: Arc::new(Semaphore::new(1)),
            budget: Budget::new(config.limits.request_bytes_in_flight),
            vital: Arc::default(),
        });

        let _ = sink.automation.set(Arc::downgrade(&host.automation));
        let _ = host
            .history
            .files
            .set(Arc::<history::Store>::clone(&host.history_store));

        tasks.extend(
            host.automation
                .tasks(due, Arc::<Host>::clone(&host), peer_address.is_some()),
        );
        Self::serve(host, &config, sockets, peer_address, drain, tasks).await
    }

    /// Starts the background tasks, and begins to answer on the node's ports.
    async fn serve(
        host: Arc<Host>,
        config: &NodeConfig,
        sockets: Sockets,
        peer_address: Option<SocketAddr>,
        drain: watch::Sender<bool>,
        mut tasks: Vec<Task>,
    ) -> Result<Self, StartError> {
        let Sockets {
            listener,
            address,
            flagd,
            flagd_addresses,
        } = sockets;
        let health = HealthReporter::new();
        routes::set_serving(&health, doctor::is_ready(&host)).await;
        let ways = match routes::ways(&host, &health) {
            Ok(ways) => ways,
            Err(error) => {
                host.owners.stop().await;
                host.replica.shutdown().await;
                return Err(StartError::new(error));
            }
        };

        tasks.extend(own_tasks(&host, &health));
        let tasks = tasks
            .into_iter()
            .map(|task| host.owners.supervisor().spawn(task))
            .collect();

        let listeners = flagd
            .into_iter()
            .map(|(listener, _)| listener)
            .zip(ways.flagd);
        let listeners = std::iter::once((listener, ways.main)).chain(listeners);
        let serving = spawn_listeners(&host, config, &drain, listeners);

        tracing::info!(address = %address, "serving");
        Ok(Self {
            host,
            address,
            peer_address,
            flagd_addresses,
            health,
            drain,
            serving,
            tasks,
        })
    }

    /// Turns the event history on, unless it was ever set. `featureops serve` does this for a new cluster.
    ///
    /// # Errors
    /// The log did not take the setting.
    pub async fn enable_history(&self) -> Result<(), StartError> {
        history::begin(&self.host, "")
            .await
            .map_err(StartError::new)
    }

    /// Where the node listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Where the node listens for its peers, if it does.
    #[must_use]
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.peer_address
    }

    /// The node's number in its cluster.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.host.replica.health().node
    }

    /// The additional flagd ports.
    #[must_use]
    pub fn flagd_addrs(&self) -> Option<Ports> {
        self.flagd_addresses
    }

    /// The certificates of its listeners; absent: it speaks plain text.
    #[must_use]
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.host.tls.as_ref()
    }

    /// The certificates between nodes; absent: plain text, on loopback.
    #[must_use]
    pub fn peer_tls(&self) -> Option<&Arc<PeerTls>> {
        self.host.peer_tls.as_ref()
    }

    /// What the node's services share, for callers in the same process.
    #[must_use]
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// The node's metrics counters.
    #[must_use]
    pub fn observation(&self) -> &Arc<Observation> {
        &self.host.observation
    }

    /// What `GetNodeHealth` answers.
    #[must_use]
    pub fn examine(&self) -> featureops_proto::v1::NodeHealth {
        doctor::examine(&self.host)
    }

    /// The last applied position and the state's digest there, which must match across replicas and restarts.
    #[must_use]
    pub fn digest(&self) -> (u64, u64) {
        self.host
            .replica
            .read(|state| (state.position(), state.digest()))
    }

    /// Drains and stops the node. Nothing acknowledged is lost, and in-flight requests are answered if they
    /// finish within the drain timeout.
    pub async fn shutdown(self) {
        let Self {
            host,
            health,
            drain,
            serving,
            tasks,
            ..
        } = self;

        routes::set_serving(&health, false).await;
        drain.send_replace(true);
        let served = async {
            for served in serving {
                if let Err(error) = served.await {
                    tracing::error!(error = %error, "the server did not stop in time");
                }
            }
        };

        // Hand over its owners while in-flight requests finish.
        tokio::join!(served, placement::leave(&host.replica));
        featureops_core::access::reports::close(&host).await;
        // An event counts for an experiment's guardrails only after its user's exposure.
        let events = async {
            let flushed = host.exposures.flush(FLUSH_TIMEOUT).await;
            host.guards.close().await;
            flushed
        };
        let (flushed, (), ()) = tokio::join!(events, usage::flush(&host), telemetry::close(&host));

        if !flushed {
            tracing::warn!(
                waiting = host.exposures.waiting(),
                "automatic exposures were lost during shutdown"
            );
        }

        host.owners.stop().await;
        drop(tasks);
        upgrade::shut_down(&host.replica).await;
        host.replica.shutdown().await;
        tracing::info!("stopped");
    }
}

/// Logs whether this node has the key with which its cluster hashes users.
fn report_key(core: &Core, has_peers: bool) {
    let replica = &core.replica;
    if core.unit_key_fault.is_none() && replica.read(State::is_initialized) {
        say_key(
            core.unit_key.get().map(UnitKey::id),
            replica.read(State::unit_key_id),
            has_peers,
        );
    }
}

/// The ports on which a node answers clients.
struct Sockets {
    listener: Box<dyn Listener>,
    address: SocketAddr,
    /// The four ports of the flagd protocols, if they are configured.
    flagd: Vec<(Box<dyn Listener>, SocketAddr)>,
    flagd_addresses: Option<Ports>,
}

impl Sockets {
    async fn bind(
        environment: &Environment,
        config: &NodeConfig,
        is_secret: bool,
    ) -> Result<Self, StartError> {
        let (listener, address) =
            listen(environment, config, "listen", config.listen, is_secret).await?;
        let mut flagd = Vec::new();
        for wanted in config.fronts.ports.iter().flat_map(Ports::all) {
            flagd.push(listen(environment, config, "flagd_ports", wanted, is_secret).await?);
        }
        let addresses: Vec<SocketAddr> = flagd.iter().map(|(_, address)| *address).collect();
        let flagd_addresses = match *addresses {
            [evaluation, management, sync, ofrep] => Some(Ports {
                evaluation,
                management,
                sync,
                ofrep,
            }),
            _ => None,
        };

        Ok(Self {
            listener,
            address,
            flagd,
            flagd_addresses,
        })
    }

    fn are_on_loopback(&self) -> bool {
        self.address.ip().is_loopback()
            && self
                .flagd
                .iter()
                .all(|(_, address)| address.ip().is_loopback())
    }
}

/// How the other nodes reach this one.
struct Peers {
    listener: Option<PeerListener>,
    address: Option<SocketAddr>,
    advertised: String,
}

impl Peers {
    /// Binds the peer port, if there is one. `address` is that of the node's main port.
    async fn listen(
        between: &Environment,
        config: &NodeConfig,
        has_tls: bool,
        address: SocketAddr,
    ) -> Result<Self, StartError> {
        let (peers, peer_address) = match config.peer_listen {
            Some(wanted) => {
                let (listener, address) =
                    listen(between, config, "peer_listen", wanted, has_tls).await?;
                (Some(PeerListener(Arc::from(listener))), Some(address))
            }
            None => (None, None),
        };

        // Without peers the address is unused.
        let advertised = match peer_address {
            Some(_) if !config.advertise.is_empty() => config.advertise.clone(),
            Some(peers) => peers.to_string(),
            None => address.to_string(),
        };

        Ok(Self {
            listener: peers,
            address: peer_address,
            advertised,
        })
    }
}

/// The replica's options that follow from the configuration and the keys alone.
fn raft_options(config: &NodeConfig, keys: &Arc<dyn UnitKeyStore>, advertised: &str) -> Options {
    Options {
        snapshot_after_entries: config.snapshot_every_entries,
        snapshot_after_bytes: config.snapshot_every_bytes,
        keep_entries: config.log_keep_entries,
        round_trip_ms: config.peer_round_trip_ms,
        join: config.join.clone(),
        secret: Some(secret_of(keys)),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        peer_keys: keys.peer_keys(),
        join_token: Some(shown(config)),
        ..Options::new(config.node, advertised.to_owned())
    }
}

/// What a started replica must pass before its node may serve.
struct Arrival<'a> {
    environment: &'a Environment,
    config: &'a NodeConfig,
    keys: &'a dyn UnitKeyStore,
    access: &'a Access,
    has_peer_address: bool,
    /// The node listens beyond loopback, and nothing would create its first token.
    lacks_tokens: bool,
    on_loopback: bool,
}

impl Arrival<'_> {
    /// Checks the stored state, gives a new cluster its identity, and fetches the unit key from a joined one.
    /// After an error, the caller must shut the replica down.
    async fn enter(&self, replica: &Replica) -> Result<(), StartError> {
        let Self {
            environment,
            config,
            keys,
            lacks_tokens,
            ..
        } = *self;
        if !self.has_peer_address
            && let Some(why) = needs_peers(&replica.health())
        {
            return Err(StartError::new(why));
        }

        if lacks_tokens && config.join.is_empty() && replica.health().cluster == 0 {
            return Err(StartError::new(TOKENS_NEEDED));
        }

        // A build that halted at an unknown feature level would serve the earlier state forever.
        if let Some(why) = replica.read(|state| state.stopped_at_level().map(str::to_owned)) {
            return Err(StartError::new(why));
        }

        give_identity(&environment.clock, &environment.entropy, replica, keys).await?;
        if !config.join.is_empty() {
            if replica.health().arrived {
                // A returning member has flags to serve, so it waits only briefly for the key. Without it,
                // exposures are lost.
                let _ = tokio::time::timeout(KEY_TIMEOUT, fetch_key(replica, keys)).await;
            } else {
                joined(replica).await;
                fetch_key(replica, keys).await;
            }
        }

        upgrade::start(replica).await?;
        let_in(environment, config, replica, self.access, self.on_loopback).await
    }
}

fn open_automation(core: Arc<Core>, owners: Owners, config: &NodeConfig) -> Arc<Automation> {
    let automation = Automation::new(core, owners, featureops_llm::Llm::new(config.llm.clone()));

    automation.memory.store_in(
        config.data.join("embeddings"),
        config.llm.embedding_model.clone(),
    );
    automation
        .memory
        .download_into(config.data.join("search-model"));

    automation
}

/// Serves each listener in a task of its own, until the node drains.
fn spawn_listeners(
    host: &Host,
    config: &NodeConfig,
    drain: &watch::Sender<bool>,
    listeners: impl Iterator<Item = (Box<dyn Listener>, Front)>,
) -> Vec<JoinHandle<()>> {
    let spawn = |(listener, middleware)| {
        let leaving = Leaving {
            drain: drain.subscribe(),
            parting: Arc::clone(&host.parting),
        };

        let observation = Arc::clone(&host.observation);
        let served = serve(
            listener,
            middleware,
            config.limits.clone(),
            observation,
            leaving,
            config.drain_timeout,
        );

        tokio::spawn(host.vital.watched("listener", served))
    };

    listeners.map(spawn).collect()
}

/// The background tasks of the server and the request path.
fn own_tasks(host: &Arc<Host>, health: &HealthReporter) -> Vec<Task> {
    let mut tasks = connectors::tasks(host);
    tasks.extend(history::tasks(host));
    tasks.push(history::watch(host));
    tasks.push(telemetry::task(host));
    tasks.push(upgrade::task(&host.replica));
    tasks.push(Task::with(
        "readiness",
        &(Arc::clone(host), health.clone()),
        |(host, health)| follow_readiness(host, health),
    ));

    let machine = (Arc::clone(&host.compute), Arc::clone(&host.clock));
    if let Some(tls) = host.tls.clone() {
        tasks.push(Task::with(
            "certificate reload",
            &machine,
            move |(compute, clock)| Arc::clone(&tls).follow(compute, clock),
        ));
    }

    if let Some(tls) = host.peer_tls.clone() {
        tasks.push(Task::with(
            "certificate reload",
            &machine,
            move |(compute, clock)| Arc::clone(&tls).follow(compute, clock),
        ));
    }

    if host.advertised.is_some() {
        tasks.push(Task::with("unit key", host, follow_key));
        tasks.push(Task::with("members", host, follow_members));
    }

    tasks
}

/// Why a node cannot run without a peer port: its folder belongs to a cluster member, which would then appear
/// down or, as leader, accept no forwarded writes.
fn needs_peers(health: &Health) -> Option<String> {
    let others = health
        .members
        .iter()
        .filter(|member| member.node != health.node)
        .count();
    let own_member = health
        .members
        .iter()
        .find(|member| member.node == health.node);
    let address = own_member.map_or_else(|| "ADDRESS".to_owned(), |member| member.address.clone());
    (others > 0).then(|| {
        format!(
            "peer_listen: this data folder belongs to node {} of a cluster with {others} more members; \
             start it with --peer-listen (they expect it at {address})",
            health.node
        )
    })
}

/// The cluster crate's environment, whose transport uses TLS if there are certificates.
fn between(environment: &Environment, tls: Option<&Arc<PeerTls>>) -> Environment {
    let Some(tls) = tls else {
        return environment.clone();
    };
    let inner = Arc::clone(&environment.transport);
    let clock = Arc::clone(&environment.clock);
    Environment {
        transport: Arc::new(Secured {
            inner,
            tls: Arc::clone(tls),
            clock,
        }),
        ..environment.clone()
    }
}

/// This node's join token, which is reread for each attempt.
fn shown(config: &NodeConfig) -> JoinToken {
    let token = config.join_token.clone();
    JoinToken(Arc::new(move || token.read()))
}

/// Sets up access control with the current tokens, and creates the recovery token if requested.
async fn let_in(
    environment: &Environment,
    config: &NodeConfig,
    replica: &Replica,
    access: &Access,
    on_loopback: bool,
) -> Result<(), StartError> {
    if config.recover_admin {
        let made = recovery::make(&config.data, environment.entropy.as_ref(), replica).await;
        made.map_err(|error| StartError::new(format!("recover_admin: {error}")))?;
    }
    replica.read(|state| access.publish(state));
    // A node without its cluster's state admits no caller until it has it.
    let bare = config.loopback_only && !on_loopback && replica.read(State::is_initialized);
    let bare = bare && replica.health().arrived;
    if bare && !access.has_tokens() {
        return Err(StartError::new(TOKENS_NEEDED));
    }
    Ok(())
}

/// Binds an address. Beyond loopback the connection must be secure, because it carries tokens.
pub(crate) async fn listen(
    environment: &Environment,
    config: &NodeConfig,
    setting: &str,
    wanted: SocketAddr,
    is_secret: bool,
) -> Result<(Box<dyn Listener>, SocketAddr), StartError> {
    preflight::check_address(config, setting, wanted, is_secret)?;
    let listener = environment
        .transport
        .listen(wanted)
        .await
        .map_err(|error| {
            StartError::new(format!(
                "{setting}: '{wanted}' cannot be bound: {error}; choose another port"
            ))
        })?;

    let address = listener.address().map_err(StartError::new)?;
    Ok((listener, address))
}

/// Keeps gRPC health in sync with `/readyz`.
async fn follow_readiness(host: Arc<Host>, health: HealthReporter) {
    let mut said = None;

    // A node that starts out drained sends no client away.
    let mut drained = host.is_drained_by_person();
    loop {
        // Poll often, so that log time is extrapolated from soon after each tick.
        let _ = host.log_time_ms();
        let drains = host.is_drained_by_person();
        if drains && !std::mem::replace(&mut drained, drains) {
            tracing::info!("drained by an operator; asking clients to reconnect to other nodes");
            host.parting.begin();
        }

        drained = drains;
        follow_removal(&host);
        compare_with_peers(&host).await;
        let ready = doctor::is_ready(&host);
        if said.replace(ready) != Some(ready) {
            routes::set_serving(&health, ready).await;
        }
        supervisor::sleep(READINESS_INTERVAL).await;
    }
}

/// Notes whether this node was removed from its cluster, and then ends the streams of its clients.
fn follow_removal(host: &Host) {
    let is_removed = host.replica.member().is_removed();
    let was_removed = host
        .is_removed
        .swap(is_removed, std::sync::atomic::Ordering::Relaxed);

    if is_removed && !was_removed {
        host.parting.begin();
    }
}

/// While this node's disk takes no writes, notes whether a member that is ahead of it can serve its clients instead.
async fn compare_with_peers(host: &Host) {
    let health = host.replica.health();
    let mut others = health
        .members
        .iter()
        .filter(|member| member.node != health.node);
    // Until it has asked, a member of a cluster assumes so.
    let mut is_behind = others.clone().next().is_some();
    if health.disk_error.is_some() {
        is_behind = false;
        while let Some(member) = others.next().filter(|_| !is_behind) {
            let position = supervisor::idle(host.replica.member().position_of(member)).await;
            is_behind = position.is_ok_and(|position| position > health.applied);
        }
    }
    host.has_better_peer
        .store(is_behind, std::sync::atomic::Ordering::Relaxed);
}

/// Logs a warning if the unit key is missing or not the cluster's.
fn say_key(own_key_id: Option<u64>, needed: u64, has_peers: bool) {
    if own_key_id == Some(needed) {
        return;
    }
    let found = own_key_id.map_or_else(|| "none".to_owned(), |id| format!("{id:016x}"));
    let needed = format!("{needed:016x}");
    if own_key_id.is_none() && has_peers {
        tracing::warn!(
            needed,
            "no unit key yet; requesting it from peers. Until then, events are rejected and flags that use \
             segment lists cannot be evaluated"
        );
    } else {
        tracing::error!(
            found,
            needed,
            "the unit key is not the cluster's; until it is restored, events are rejected and flags that \
             use segment lists cannot be evaluated"
        );
    }
}

/// Waits, with a timeout, until a joining node is a member and has caught up.
async fn joined(replica: &Replica) {
    let entered = async {
        loop {
            let health = replica.health();
            if health.cluster != 0 && health.leader.is_some() && replica.current().await.is_ok() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(JOIN_TIMEOUT, entered).await.is_err() {
        let waits = replica.health().joins.unwrap_or_default();
        tracing::warn!(waits, "not in a cluster yet; still trying to join");
    }
}
