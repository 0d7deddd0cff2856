//! What makes a process a relay: it has one environment's rules instead of a log, and a queue instead of a ledger.
//!
//! ```text
//!   node ── WatchRules ──> folder, mirror ──> the node's own evaluator and protocol adapters ──> applications
//!     ^  <─ ResolveFlags ─ answers (cached) <─┘      │ exposures                                    │ events
//!     └──── ReportRelay ── queue (on disk) <─────────┴──────────────────────────────────────────────┘
//! ```

pub(crate) mod answers;
mod difference;
mod events;
mod folder;
mod forward;
mod gateway;
mod queue;
mod rules;
mod status;
mod upstream;
mod uses;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_actors::supervisor::{self, Task};
use featureops_evaluation::CompiledFlag;
use featureops_proto::internal::names as resource_names;
use featureops_proto::v1::RelayRules;
pub use folder::Folder;
pub use rules::first_rules;
pub use upstream::Upstream;

use crate::host::Host;

const TOKEN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping relay tries to send its queue.
const LAST_ATTEMPT: Duration = Duration::from_secs(3);

pub struct Relay {
    environment: String,
    name: String,
    upstream: Upstream,
    folder: Arc<Folder>,
    answers: answers::Answers,
    forwarder: forward::Forwarder,
    queue: queue::Queue,
    reads: events::Reads,
    unsent_counts: parking_lot::Mutex<Option<status::Counts>>,
    pub counters: Counters,
    pub health: parking_lot::Mutex<Health>,
}

#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Health {
    /// Why nodes refuse the relay's token.
    pub refusal: Option<String>,
    /// Why the latest rules are not on disk.
    pub unsaved_rules: Option<String>,
    /// The names that the relay reports to the cluster.
    pub failing_checks: Vec<String>,
}

/// Since the relay's start.
#[derive(Default)]
#[non_exhaustive]
pub struct Counters {
    /// Exposures that found no room, and events that the cluster rejected.
    pub dropped_events: AtomicU64,
    /// Events that were not acknowledged, so that their senders still have them.
    pub refused_events: AtomicU64,
    /// Requests for which a node was asked.
    pub forwarded_reads: AtomicU64,
}

impl Relay {
    /// # Errors
    /// The queue cannot be read.
    pub fn new(
        environment: String,
        name: String,
        upstream: Upstream,
        folder: Folder,
        queue_bytes: u64,
    ) -> Result<Arc<Self>, String> {
        let folder = Arc::new(folder);
        let queue = queue::Queue::open(Arc::clone(&folder), queue_bytes)?;
        let (answers, forwarder, reads, counters, health) = Default::default();
        Ok(Arc::new(Self {
            environment,
            name,
            upstream,
            folder,
            answers,
            forwarder,
            queue,
            reads,
            unsent_counts: parking_lot::Mutex::default(),
            counters,
            health,
        }))
    }

    #[must_use]
    pub fn environment(&self) -> &str {
        &self.environment
    }

    /// The size of the queue on disk.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.queue.bytes()
    }

    fn parent(&self) -> String {
        resource_names::environment(&self.environment)
    }

    fn drop_events(&self, events: u64, reason: &str) {
        let before = self
            .counters
            .dropped_events
            .fetch_add(events, Ordering::Relaxed);
        tracing::warn!(
            events,
            total = before + events,
            "events were dropped: {reason}"
        );
    }

    /// `digest` is that of the rules which the host serves.
    pub fn tasks(self: &Arc<Self>, host: &Arc<Host>, digest: u64) -> Vec<Task> {
        let both = (Arc::clone(self), Arc::clone(host));
        let digest = Arc::new(AtomicU64::new(digest));
        vec![
            Task::with("relay rules", &both, move |(relay, host)| {
                rules::follow(relay, host, Arc::clone(&digest))
            }),
            Task::with("relay token", self, |relay| async move {
                loop {
                    supervisor::sleep(TOKEN_INTERVAL).await;
                    relay.upstream.reload_token().await;
                }
            }),
            Task::with("relay status", &both, |(relay, host)| {
                status::keep_reporting(relay, host)
            }),
            Task::with("relay token uses", &both, |(relay, host)| {
                uses::keep_reporting(relay, host)
            }),
            Task::with("relay reads", self, forward::keep_forwarding),
            Task::with("relay exposures", &both, |(relay, host)| {
                events::keep_saving(relay, host)
            }),
            Task::with("relay events", &both, |(relay, host)| {
                events::keep_sending(relay, host)
            }),
        ]
    }

    /// Saves what is in memory and tries to send it. Call it once no request is served and the tasks have ended.
    pub async fn stop(&self, host: &Host) {
        events::save_reads(self, host).await;
        let send = async { while events::send_oldest(self, host).await == Ok(true) {} };
        // The cluster takes a report's name from the relay's status, which leaving removes.
        let leave = async {
            uses::report_last(self, host).await;
            status::leave(self, host).await;
        };
        let _ = tokio::time::timeout(LAST_ATTEMPT, async { tokio::join!(send, leave) }).await;
        if self.queued_bytes() > 0 {
            tracing::warn!(
                bytes = self.queued_bytes(),
                "events remain in the folder; a relay that starts on it sends them"
            );
        }
    }
}

/// Whether the flag reads attributes that only nodes can look up.
pub(crate) fn is_enriched(rules: &RelayRules, flag: &CompiledFlag) -> bool {
    rules
        .enriched_flags
        .binary_search_by(|key| key.as_str().cmp(flag.key()))
        .is_ok()
}
