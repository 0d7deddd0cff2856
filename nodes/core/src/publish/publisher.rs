//! The publisher: compiles applied changes into the snapshot that evaluation reads.
//!
//! ```text
//!   apply ── effects ──> Dirty (a set: repeats coalesce) ── every 10 ms, or sooner ──> read State, compile
//!                                                                  if a writer waits     │
//!                              evaluations <── load ── ArcSwap<Published> <── swap ──────┘
//! ```
//!
//! Effects only mark things dirty, and the content is read from State, so two changes to a flag cost one
//! compilation. The published position is the one that came with the effects, because State may already be at
//! an entry whose effects have not been recorded yet. Positions never go back.
//!
//! Startup and installing a snapshot mark everything dirty. Changing an environment dirties all its flags,
//! and changing a flag or segment dirties its dependents. The sink only fills a set and signals, so apply
//! never waits for a compilation.

mod mirror;
mod reading;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use featureops_actors::supervisor::idle;
use featureops_evaluation::{CompiledFlag, Key, Snapshot};
use featureops_proto::v1::{Experiment, Metric};
use featureops_state::{Effect, State};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::publish::registry::Registry;
use crate::publish::{fingerprint, membership};

/// The usual pause between two updates of the snapshot that evaluations read.
pub const INTERVAL: Duration = Duration::from_millis(10);
/// The shortest pause between two updates of the snapshot. It applies while someone waits for their change to take
/// effect.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const PAUSE_PER_PUBLICATION: u32 = 3;
/// The most changed resources that are tracked by name. Beyond this, reading everything again is cheaper.
const DIRTY_MAX: usize = 4_096;
/// The most flags that one read takes from the state, so that no read holds its lock for long.
pub const READ_MAX: usize = 512;

/// The immutable data that evaluation and event intake read.
#[derive(Default)]
pub struct Published {
    /// The compiled flags.
    pub snapshot: Snapshot,
    /// What event intake needs to know of each environment: the numbers, scales and variants of metrics and
    /// experiments.
    pub registry: Registry,
    /// The keys that sign and verify receipts, newest first.
    pub receipt_keys: Arc<[Key]>,
    /// Id of the key by which the cluster hashes units; absent until the cluster has an identity.
    pub unit_key_id: Option<u64>,
}

#[derive(Default)]
struct Dirty {
    everything: bool,
    environments: BTreeSet<String>,
    flags: BTreeSet<(String, String)>,
    segments: BTreeSet<membership::Id>,
    metrics: BTreeSet<(String, String)>,
    experiments: BTreeSet<u32>,
    since: Option<Instant>,
    /// The position of the last log entry whose changes this list includes.
    position: u64,
    log_time_ms: i64,
}

impl Dirty {
    fn bound(&mut self) {
        let named = self.environments.len() + self.flags.len() + self.segments.len();
        if named + self.metrics.len() + self.experiments.len() > DIRTY_MAX {
            let Self {
                since,
                position,
                log_time_ms,
                ..
            } = *self;
            *self = Self {
                everything: true,
                since,
                position,
                log_time_ms,
                ..Self::default()
            };
        }
    }
}

/// The changed resources that were read from the state for the next snapshot.
#[derive(Default)]
struct Seen {
    flags: Vec<CompiledFlag>,
    segments: Vec<membership::Read>,
    metrics: Vec<Metric>,
    experiments: Vec<Experiment>,
    receipt_keys: Vec<Key>,
    unit_key_id: Option<u64>,
    position: u64,
    log_time_ms: i64,
}

/// Gives the publisher read access to the committed state.
pub trait Source: Send + Sync + 'static {
    /// Calls `read` with the current state.
    fn with(&self, read: &mut dyn FnMut(&State));
}

/// Compiles changed flags, and swaps them into the snapshot that this node's evaluations read.
pub struct Publisher {
    current: ArcSwap<Published>,
    dirty: Mutex<Dirty>,
    bell: Notify,
    /// The number of writers that wait until their change is published.
    waiting: AtomicU64,
    hurry: Notify,
    position: watch::Sender<u64>,
    revision: watch::Sender<u64>,
    /// How many milliseconds the oldest change in the latest snapshot waited before evaluations could see it.
    lag_ms: AtomicU64,
    publications: AtomicU64,
    not_compiled: AtomicU64,
}

impl Default for Publisher {
    fn default() -> Self {
        Self {
            current: ArcSwap::from_pointee(Published::default()),
            dirty: Mutex::new(Dirty {
                everything: true,
                ..Dirty::default()
            }),
            bell: Notify::new(),
            waiting: AtomicU64::new(0),
            hurry: Notify::new(),
            position: watch::Sender::new(0),
            revision: watch::Sender::new(0),
            lag_ms: AtomicU64::new(0),
            publications: AtomicU64::new(0),
            not_compiled: AtomicU64::new(0),
        }
    }
}

impl Publisher {
    /// The current snapshot, at the cost of one atomic load. Do not hold it for longer than a request.
    pub fn load(&self) -> Guard<Arc<Published>> {
        self.current.load()
    }

    /// Notes which resources a log entry has changed, and wakes the publisher.
    /// The state machine calls it for every entry in order, and it never waits.
    pub fn note(&self, position: u64, log_time_ms: i64, effects: &[Effect]) {
        {
            let mut dirty = self.dirty.lock();
            dirty.position = dirty.position.max(position);
            dirty.log_time_ms = dirty.log_time_ms.max(log_time_ms);
            dirty.since.get_or_insert_with(Instant::now);
            for effect in effects {
                match effect {
                    Effect::FlagChanged { environment, flag } => {
                        dirty.flags.insert((environment.clone(), flag.clone()));
                    }
                    Effect::EnvironmentChanged { environment } => {
                        dirty.environments.insert(environment.clone());
                    }
                    Effect::SegmentChanged {
                        environment,
                        segment,
                    } => {
                        dirty
                            .segments
                            .insert((environment.clone(), segment.clone()));
                    }
                    Effect::MetricChanged {
                        environment,
                        metric,
                    } => {
                        dirty.metrics.insert((environment.clone(), metric.clone()));
                    }
                    Effect::ExperimentChanged { number } => {
                        dirty.experiments.insert(*number);
                    }
                    Effect::Initialized => dirty.everything = true,
                    Effect::Ticked { .. }
                    | Effect::Frozen { .. }
                    | Effect::OwnerAssigned { .. }
                    | Effect::DecisionChanged { .. }
                    | Effect::AuditAppended { .. }
                    | Effect::UnitErased { .. }
                    | Effect::TokensChanged
                    | Effect::LivenessChanged
                    | Effect::OversightChanged { .. } => {}
                }
            }

            dirty.bound();
        }

        self.bell.notify_one();
    }

    /// Makes the next publication read every resource again.
    /// It is called at startup, and after a snapshot was installed.
    pub fn republish(&self) {
        self.dirty.lock().everything = true;
        self.bell.notify_one();
    }

    /// Waits until `position` is published or the timeout passes, and returns whether it was.
    pub async fn reach(&self, position: u64, timeout: Duration) -> bool {
        let mut positions = self.position.subscribe();
        if *positions.borrow() >= position {
            return true;
        }
        let _waiting = Waiting::new(self);
        self.bell.notify_one();
        let reached = positions.wait_for(|published| *published >= position);
        tokio::time::timeout(timeout, reached)
            .await
            .is_ok_and(|outcome| outcome.is_ok())
    }

    /// Subscribes to the log position that has been published.
    pub fn positions(&self) -> watch::Receiver<u64> {
        self.position.subscribe()
    }

    /// Subscribes to a counter that rises when a definition changes.
    /// Unlike the log position, it stays the same for clock ticks and events.
    pub fn revisions(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    fn announce(&self, revision: u64) {
        self.revision
            .send_if_modified(|told| std::mem::replace(told, revision) != revision);
    }

    /// Publishes changes as they come, until the future is dropped.
    pub async fn run(self: Arc<Self>, source: Arc<dyn Source>) {
        loop {
            idle(self.bell.notified()).await;
            let began = Instant::now();
            self.publish(source.as_ref());
            self.pause(began.elapsed()).await;
        }
    }

    /// Pauses between two updates of the snapshot. If a writer waits for its change, the pause is only a few times as
    /// long as the last update took. Even a stream of writes thus leaves most of the CPU to evaluations.
    async fn pause(&self, taken: Duration) {
        let least = (taken * PAUSE_PER_PUBLICATION).clamp(INTERVAL_MIN, INTERVAL);
        tokio::time::sleep(least).await;
        if self.waiting.load(Ordering::Acquire) == 0 {
            let _ =
                tokio::time::timeout(INTERVAL.saturating_sub(least), self.hurry.notified()).await;
        }
    }

    /// Compiles everything that has changed since the last publication, and publishes it.
    pub fn publish(&self, source: &dyn Source) {
        let dirty = std::mem::take(&mut *self.dirty.lock());
        let before = self.current.load();
        let mut registry = before.registry.clone();
        let mut seen = if dirty.everything {
            self.read_everything(source, &before.snapshot, &mut registry)
        } else {
            self.read_dirty(source, &before.snapshot, &dirty, &mut registry)
        };

        // A full read covers State's position at its start. A partial read covers only the recorded effects,
        // because State may have applied an entry whose effects are not recorded yet.
        if !dirty.everything {
            seen.position = dirty.position;
            seen.log_time_ms = dirty.log_time_ms;
        }

        // After the flags, so that no allocation is published without the users who enrolled before it.
        if !seen.flags.is_empty() || seen.log_time_ms != before.snapshot.log_time_ms() {
            source.with(&mut |state| registry.enrollments.refresh(state));
        }
        source.with(&mut |state| registry.intake.refresh(state));
        for metric in &seen.metrics {
            registry.put_metric(metric);
        }
        for experiment in &seen.experiments {
            registry.put_experiment(experiment);
        }
        let has_ticked = seen.log_time_ms != before.snapshot.log_time_ms();
        let is_new = (has_ticked && registry.refresh_personal())
            || dirty.everything
            || !(seen.flags.is_empty()
                && seen.segments.is_empty()
                && dirty.environments.is_empty());

        registry.revision += u64::from(is_new);
        let revision = registry.revision;
        let receipt_keys = if before.receipt_keys.as_ref() == seen.receipt_keys.as_slice() {
            Arc::clone(&before.receipt_keys)
        } else {
            seen.receipt_keys.into()
        };

        let unit_key_id = seen.unit_key_id.unwrap_or_default();
        let segments = seen
            .segments
            .into_iter()
            .map(|read| membership::compiled(read, unit_key_id));

        let under = before.snapshot.with_segments(segments);
        fingerprint::settle(&mut seen.flags, &under, seen.position);
        let snapshot = under.apply(seen.flags, seen.position, seen.log_time_ms);
        let position = snapshot.position();
        let unit_key_id = seen.unit_key_id;
        self.current.store(Arc::new(Published {
            snapshot,
            registry,
            receipt_keys,
            unit_key_id,
        }));

        // The first publication waits for the cluster, so do not count it as lag.
        if let Some(since) = dirty.since.filter(|_| self.publications() > 0) {
            let lag = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.lag_ms.store(lag, Ordering::Relaxed);
        }

        self.publications.fetch_add(1, Ordering::Relaxed);

        // Notify after the swap, so that a notified client evaluates the new snapshot.
        self.position.send_replace(position);
        self.announce(revision);
    }

    /// How many milliseconds the oldest change in the latest snapshot waited before evaluations could see it.
    #[must_use]
    pub fn lag_ms(&self) -> u64 {
        self.lag_ms.load(Ordering::Relaxed)
    }

    /// How often the snapshot has been updated since the node started.
    #[must_use]
    pub fn publications(&self) -> u64 {
        self.publications.load(Ordering::Relaxed)
    }

    /// How often a committed flag has failed to compile.
    #[must_use]
    pub fn not_compiled(&self) -> u64 {
        self.not_compiled.load(Ordering::Relaxed)
    }
}

/// Marks that a writer is waiting for its change to be published. Dropping this value removes the mark.
struct Waiting<'a>(&'a Publisher);

impl<'a> Waiting<'a> {
    fn new(publisher: &'a Publisher) -> Self {
        publisher.waiting.fetch_add(1, Ordering::AcqRel);
        publisher.hurry.notify_one();
        Self(publisher)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Passes each item that `read` returns to `take`, reading the state in pages of [`READ_MAX`] items.
/// `id` gives the cursor for the next page.
pub fn read_pages<T>(
    source: &dyn Source,
    read: impl Fn(&State, &str) -> Vec<T>,
    id: impl Fn(&T) -> String,
    mut take: impl FnMut(T),
) {
    let mut after = String::new();
    loop {
        let mut page = Vec::new();
        source.with(&mut |state| page = read(state, &after));
        let last = page.last().map(&id);
        let full = page.len() >= READ_MAX;
        page.into_iter().for_each(&mut take);
        match last {
            // The next page begins strictly later, so this ends.
            Some(last) if full && last > after => after = last,
            _ => return,
        }
    }
}
