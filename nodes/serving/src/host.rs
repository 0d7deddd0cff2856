//! What every service of one node shares.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use featureops_automation::Automation;
use featureops_core::Core;
use tokio::sync::Semaphore;

use crate::fronts::Fronts;
use crate::transport::budget::Budget;
use crate::transport::tls::Tls;
use crate::transport::tls::peers::PeerTls;
use crate::vital::Vital;

/// What one node's services share. It dereferences to the node's [`Automation`], and through that to its [`Core`].
pub struct Host {
    pub automation: Arc<Automation>,
    /// The web console, once it is mounted.
    pub console: OnceLock<crate::transport::console::Handler>,
    /// Received telemetry that has not reached the log.
    pub telemetry: crate::telemetry::Telemetry,
    /// Whether the operating system is asked about the process; a simulated one has none of its own.
    pub observe_process: bool,
    /// Traces are exported: a request's spans go into the trace that it names.
    pub exports_traces: bool,
    /// What flagd's and OFREP's adapters share.
    pub fronts: Fronts,
    /// Kafka, Redis and the warehouse.
    pub connectors: crate::connectors::Connectors,
    /// The places that hold the event history.
    pub history_store: Arc<crate::history::Store>,
    /// Certificates of the listeners; absent: plain text.
    pub tls: Option<Arc<Tls>>,
    /// Certificates between nodes; absent: plain text, on loopback.
    pub peer_tls: Option<Arc<PeerTls>>,
    /// The address under which other nodes find it; absent: it listens for none.
    pub advertised: Option<String>,
    /// Only loopback names reach this node.
    pub loopback_only: bool,
    /// Log entries between two snapshots.
    pub snapshot_every_entries: u64,
    /// One backup at a time: each holds a frozen State for as long as it is taken.
    pub backups: Arc<Semaphore>,
    /// Bytes of requests in flight.
    pub budget: Arc<Budget>,
    /// The listeners, which cannot be restarted.
    pub vital: Arc<Vital>,
}

featureops_core::thread_safe! { Host {
    automation, console, telemetry, observe_process, exports_traces, fronts, connectors, history_store, tls, peer_tls,
    advertised, loopback_only, snapshot_every_entries, backups, budget, vital
}}

impl Deref for Host {
    type Target = Arc<Automation>;

    #[inline]
    fn deref(&self) -> &Arc<Automation> {
        &self.automation
    }
}

impl AsRef<Core> for Host {
    fn as_ref(&self) -> &Core {
        &self.automation.core
    }
}

impl Host {
    /// Whether what is answered stays on this machine or is told to nobody on the way.
    pub fn answers_in_secret(&self) -> bool {
        self.tls.is_some() || self.loopback_only
    }
}
