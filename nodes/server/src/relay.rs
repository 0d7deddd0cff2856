//! Starts and stops a relay: a node's request path around one environment's rules, without a log.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use featureops_actors::supervisor::{self, Handle, Task};
use featureops_automation::Automation;
use featureops_automation::tasks::owners::Owners;
use featureops_cluster::environment::Listener;
use featureops_cluster::{Environment, Member, NoSink};
use featureops_core::access::{Access, Anonymous};
use featureops_core::replication::replica::Replica;
use featureops_core::replication::unit_key::KeyFile;
use featureops_core::{Caches, Core, StartError, mirror};
use featureops_proto::environment_of;
use featureops_serving::connectors::Connectors;
use featureops_serving::fronts::Fronts;
use featureops_serving::fronts::settings::Ports;
use featureops_serving::host::Host;
use featureops_serving::relay::{Folder, Relay, Upstream, first_rules};
use featureops_serving::telemetry;
use featureops_serving::transport::budget::Budget;
use featureops_serving::transport::routes::{flagd_ports, relay_port};
use featureops_serving::transport::serve::{Leaving, serve};
use featureops_serving::transport::tls::Tls;
use featureops_state::State;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;

use crate::config::NodeConfig;
use crate::node::listen;
use crate::observe::doctor::relays::checks_of_relay;
use crate::observe::exposition;

/// What a relay has besides a node's settings for its listeners.
#[non_exhaustive]
pub struct RelayOptions {
    pub upstream: Upstream,
    /// Absent: the token's.
    pub environment: Option<String>,
    /// Absent: the machine's name and a part of the folder's id.
    pub name: Option<String>,
    pub queue_bytes: u64,
    /// Callers without a token may evaluate.
    pub is_public: bool,
}

impl RelayOptions {
    #[must_use]
    pub const fn new(upstream: Upstream, queue_bytes: u64) -> Self {
        Self {
            upstream,
            environment: None,
            name: None,
            queue_bytes,
            is_public: false,
        }
    }
}

pub struct RunningRelay {
    host: Arc<Host>,
    relay: Arc<Relay>,
    /// The main port, and then flagd's.
    addresses: Vec<SocketAddr>,
    drain: watch::Sender<bool>,
    serving: Vec<JoinHandle<()>>,
    tasks: Vec<Handle>,
}

fn default_name(folder: &Folder) -> String {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .ok()
        .or_else(|| std::env::var("HOSTNAME").ok());
    format!(
        "{}-{}",
        machine.as_deref().map_or("relay", str::trim),
        folder.id().get(..4).unwrap_or_default()
    )
}

/// Logs each check when it begins to fail, and has the relay report it.
async fn keep_checking((host, relay): (Arc<Host>, Arc<Relay>)) {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
    loop {
        let mut failing = checks_of_relay(&host, &relay);
        failing.retain(|check| !check.ok);
        let names = failing.iter().map(|check| check.name.clone()).collect();
        let earlier = std::mem::replace(&mut relay.health.lock().failing_checks, names);
        for check in failing
            .iter()
            .filter(|check| !earlier.contains(&check.name))
        {
            tracing::warn!("{}: {}; {}", check.name, check.detail, check.remedy);
        }
        supervisor::sleep(INTERVAL).await;
    }
}

fn status_routes(host: &Arc<Host>, relay: &Arc<Relay>) -> Router {
    // It listens only once it has rules, and stays ready in an outage. While its token is refused, flags change without it.
    let checked = Arc::clone(relay);
    let ready = move || async move {
        match &checked.health.lock().refusal {
            None => (StatusCode::OK, "ready\n"),
            Some(_) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "not ready: the cluster refuses this relay's token\n",
            ),
        }
    };

    let host = Arc::clone(host);
    let relay = Arc::clone(relay);
    let metrics = move || async move {
        (
            [(
                header::CONTENT_TYPE,
                "text/plain; version=0.0.4; charset=utf-8",
            )],
            exposition::of_relay(&host, &relay),
        )
    };

    let ok = get(|| async { "ok\n" });
    Router::new()
        .route("/livez", ok.clone())
        .route("/healthz", ok)
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
}

impl RunningRelay {
    /// Waits for rules, from a node or the folder, and then serves them.
    ///
    /// # Errors
    /// An address, a certificate or the folder cannot be used, or a node refuses the relay.
    pub async fn start(
        machine: Environment,
        mut config: NodeConfig,
        options: RelayOptions,
    ) -> Result<Self, StartError> {
        let tls = Tls::open(&config.tls)
            .map_err(StartError::new)?
            .map(Arc::new);
        let is_secret = tls.is_some() || config.plain_text;
        let (listeners, addresses) = listen_on_all_ports(&machine, &config, is_secret).await?;

        let folder =
            Folder::open(&config.data, machine.entropy.next_u64()).map_err(StartError::new)?;
        let first = first_rules(&options.upstream, &folder, options.environment.as_deref())
            .await
            .map_err(StartError::new)?;
        let named = first
            .rules
            .as_ref()
            .and_then(|rules| rules.environment.as_ref())
            .map_or("", |environment| &environment.name);

        let environment = environment_of(named).map_err(StartError::new)?.to_owned();
        let name = options.name.unwrap_or_else(|| default_name(&folder));
        let relay = Relay::new(
            environment.clone(),
            name,
            options.upstream,
            folder,
            options.queue_bytes,
        )
        .map_err(StartError::new)?;

        let on_loopback = addresses.iter().all(|address| address.ip().is_loopback());
        let anonymous = Anonymous::In(
            options
                .is_public
                .then(|| environment.clone())
                .into_iter()
                .collect(),
        );

        let access = Access::new(&anonymous, on_loopback, &config.limits)
            .with_metrics_token(config.metrics_need_token());
        let caches = Caches::new(0, &machine, Arc::new(access));

        let replica = Replica::new(Member::detached(
            machine.clone(),
            State::new(),
            Arc::new(NoSink),
        ));

        let drain = watch::Sender::new(false);
        let keys = Arc::new(KeyFile::new(&config.data));

        // A node's background tasks all serve its log.
        let (core, _) = Core::open(
            &machine,
            replica.clone(),
            &caches,
            keys,
            config.limits.clone(),
            drain.subscribe(),
        );

        let digest = first.digest;
        mirror::apply(&core, first);
        let owners = Owners::start(&machine, &replica, Arc::default())
            .await
            .map_err(StartError::new)?;
        config.fronts.environments = vec![environment];
        let host = Arc::new(Host {
            automation: Automation::new(core, owners, featureops_llm::Llm::new(config.llm.clone())),
            console: OnceLock::new(),
            telemetry: telemetry::Telemetry::new(0, machine.entropy.as_ref()),
            observe_process: config.observe_process,
            exports_traces: false,
            fronts: Fronts::new(config.fronts.clone()),
            connectors: Connectors::of_relay(Arc::clone(&relay)),
            history_store: featureops_serving::history::Store::new(
                config.data.clone(),
                Default::default(),
            ),
            tls,
            peer_tls: None,
            advertised: None,
            loopback_only: on_loopback,
            snapshot_every_entries: 0,
            backups: Arc::new(Semaphore::new(0)),
            budget: Budget::new(config.limits.request_bytes_in_flight),
            vital: Arc::default(),
        });

        let tasks = spawn_tasks(machine, &host, &relay, digest);

        let health = HealthReporter::new();
        crate::routes::set_serving(&health, true).await;
        let health = Routes::new(crate::routes::alive(&host, &health));
        let status = status_routes(&host, &relay);
        let handlers = [relay_port(&host, health.clone(), status.clone())]
            .into_iter()
            .chain(flagd_ports(&host, &health, status));
        let serving = listeners
            .into_iter()
            .zip(handlers)
            .map(|(listener, handler)| {
                let leaving = Leaving {
                    drain: drain.subscribe(),
                    parting: Arc::clone(&host.parting),
                };

                tokio::spawn(serve(
                    listener,
                    handler,
                    config.limits.clone(),
                    Arc::clone(&host.observation),
                    leaving,
                    config.drain_timeout,
                ))
            });

        let serving = serving.collect();
        Ok(Self {
            host,
            relay,
            addresses,
            drain,
            serving,
            tasks,
        })
    }

    /// The main port, and then flagd's.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    #[must_use]
    pub fn environment(&self) -> &str {
        self.relay.environment()
    }

    #[must_use]
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.host.tls.as_ref()
    }

    /// Finishes the requests in flight, and tries to send the queue.
    pub async fn shutdown(self) {
        self.drain.send_replace(true);
        futures_util::future::join_all(self.serving).await;
        drop(self.tasks);
        self.host.owners.stop().await;
        self.relay.stop(&self.host).await;
    }
}

/// Binds the main port, and then the flagd ports if they are configured.
async fn listen_on_all_ports(
    machine: &Environment,
    config: &NodeConfig,
    is_secret: bool,
) -> Result<(Vec<Box<dyn Listener>>, Vec<SocketAddr>), StartError> {
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    let flagd = config
        .fronts
        .ports
        .iter()
        .flat_map(Ports::all)
        .map(|address| ("flagd-ports", address));

    for (setting, wanted) in [("listen", config.listen)]
        .into_iter()
        .chain(flagd)
        .collect::<Vec<_>>()
    {
        if !is_secret && !wanted.ip().is_loopback() {
            return Err(StartError::new(format!(
                "{setting}: '{wanted}' is not a loopback address, so tokens would be sent in plain text: give the relay \
                     certificates (--tls-cert, --tls-key), or listen on 127.0.0.1; behind a TLS proxy, use --plain-text"
            )));
        }

        let (listener, address) = listen(machine, config, setting, wanted, is_secret).await?;
        listeners.push(listener);
        addresses.push(address);
    }

    Ok((listeners, addresses))
}

/// Starts the relay's background tasks under supervision. `digest` identifies the rules that it has so far.
fn spawn_tasks(
    machine: Environment,
    host: &Arc<Host>,
    relay: &Arc<Relay>,
    digest: u64,
) -> Vec<Handle> {
    let mut tasks = vec![Task::with(
        "relay checks",
        &(Arc::clone(host), Arc::clone(relay)),
        keep_checking,
    )];

    tasks.extend(relay.tasks(host, digest));
    tasks.extend(host.tls.as_ref().map(|tls| {
        Task::with("certificate reload", tls, move |tls| {
            tls.follow(Arc::clone(&machine.compute), Arc::clone(&machine.clock))
        })
    }));

    tasks
        .into_iter()
        .map(|task| host.owners.supervisor().spawn(task))
        .collect()
}
