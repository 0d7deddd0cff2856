//! Builds a [`Core`] and its background tasks.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use featureops_actors::supervisor::Task;
use featureops_cluster::Environment;
use featureops_evaluation::UnitKey;
use featureops_state::{Effect, State};
use tokio::sync::{Mutex, Semaphore, watch};

use crate::access::{Access, reports};
use crate::ingest::exposures::Exposures;
use crate::limits::Limits;
use crate::observation::Observation;
use crate::publish::publisher::Publisher;
use crate::replication::clock_jump::initial_clock;
use crate::replication::identity::read_unit_key;
use crate::replication::replica::Replica;
use crate::replication::unit_key::UnitKeyStore;
use crate::usage::{self, Usage};
use crate::{AWAY, Core, ReplicaFacts};

/// Evaluations or their exposures depend on these tasks, so a node is not ready while one is suspended.
pub const ESSENTIAL_TASKS: [&str; 2] = ["publisher", "exposures"];

/// What a node derives from the state machine's effects. It must exist before the replica starts.
pub struct Caches {
    node: u64,
    publisher: Arc<Publisher>,
    access: Arc<Access>,
    usage: Arc<Usage>,
    exposures: OnceLock<Arc<Exposures>>,
}

impl Caches {
    #[must_use]
    pub fn new(node: u64, environment: &Environment, access: Arc<Access>) -> Self {
        let usage = Arc::new(Usage::new(node, environment.entropy.as_ref()));
        Self {
            node,
            publisher: Arc::default(),
            access,
            usage,
            exposures: OnceLock::new(),
        }
    }

    /// Called by the state machine's thread after each entry. Never waits.
    pub fn applied(&self, state: &State, position: u64, effects: &[Effect]) {
        self.publisher.note(position, state.log_time_ms(), effects);
        for effect in effects {
            match (effect, self.exposures.get()) {
                (Effect::TokensChanged, _) => self.access.publish(state),
                (Effect::UnitErased { unit }, Some(exposures)) => {
                    exposures.forget(*unit);
                    self.usage.samples.forget(Some(*unit));
                }
                _ => {}
            }
        }
    }

    /// Called after a snapshot replaced the state.
    pub fn installed(&self, state: &State) {
        self.access.publish(state);
        self.publisher.republish();
        if let Some(exposures) = self.exposures.get() {
            exposures.forget_all();
            self.usage.samples.forget(None);
            let since_ms = &self.usage.gatherer.since_ms;
            since_ms.fetch_max(state.log_time_ms(), Ordering::Relaxed);
        }
    }
}

impl Core {
    /// Publishes the replica's state. The caller starts the returned tasks.
    pub fn open(
        environment: &Environment,
        replica: Replica,
        caches: &Caches,
        keys: Arc<dyn UnitKeyStore>,
        limits: Limits,
        drain: watch::Receiver<bool>,
    ) -> (Arc<Self>, Vec<Task>) {
        let (unit_key, unit_key_fault) = read_unit_key(keys.as_ref());
        let arrival = AtomicU64::new(if replica.health().arrived { 0 } else { AWAY });
        caches.publisher.publish(&replica);
        caches.usage.samples.refresh(&replica);
        if replica.member().has_restarted() {
            let since_ms = &caches.usage.gatherer.since_ms;
            since_ms.store(environment.clock.unix_ms(), Ordering::Relaxed);
        }
        let observation = Arc::new(Observation::default());
        let (exposures, sender) = Exposures::new(
            limits.exposure_cache,
            limits.exposure_queue,
            featureops_state::node_producer(caches.node, environment.entropy.next_u64()),
            unit_key.as_ref().map_or(0, UnitKey::id),
            Arc::new(ReplicaFacts(replica.clone())),
            Arc::clone(&observation),
        );

        let _ = caches.exposures.set(Arc::clone(&exposures));
        let log_time_ms = caches.publisher.load().snapshot.log_time_ms();
        let core = Arc::new(Self {
            log_clock: initial_clock(&replica, log_time_ms, environment.clock.as_ref()),
            replica,
            publisher: Arc::clone(&caches.publisher),
            arrival,
            barrier: Default::default(),
            anonymous: Default::default(),
            exposures,
            unit_key: unit_key.map_or_else(OnceLock::new, OnceLock::from),
            keys,
            unit_key_fault,
            clock: Arc::clone(&environment.clock),
            entropy: Arc::clone(&environment.entropy),
            observation,
            usage: Arc::clone(&caches.usage),
            reports: Arc::new(Semaphore::new(2)),
            limits,
            access: Arc::clone(&caches.access),
            drain,
            parting: Arc::default(),
            compute: Arc::clone(&environment.compute),
            heavy: Semaphore::new(1),
            mirror: OnceLock::new(),
            has_better_peer: AtomicBool::new(true),
            is_removed: AtomicBool::new(false),
        });

        let has_run = AtomicBool::new(false);
        let publisher = Task::with("publisher", &core, move |core| {
            // A run that crashed may have taken changes that it did not publish.
            if has_run.swap(true, Ordering::Relaxed) {
                core.publisher.republish();
            }
            Arc::clone(&core.publisher).run(Arc::new(core.replica.clone()))
        });

        let sender = Arc::new(Mutex::new(sender));
        let tasks = vec![
            publisher,
            Task::with("exposures", &sender, |sender| async move {
                sender.lock().await.resume().await
            }),
            Task::with("usage counts", &core, usage::keep_flushing),
            Task::with("token uses", &core, reports::keep_node_reporting),
            Task::with("context samples", &core, usage::keep_samples_current),
        ];

        (core, tasks)
    }
}
