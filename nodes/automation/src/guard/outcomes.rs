//! Queues the outcomes of guarded metrics, and sends their sums to the log.
//!
//! Whole batches are dropped under overload, and the flags that guard events are then held.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use featureops_actors::supervisor;
use featureops_cluster::environment::BoxFuture;
use featureops_core::Core;
use featureops_core::access::grant::Grant;
use featureops_core::ingest::validation::value_of;
use featureops_core::publish::intake::MetricReader;
use featureops_core::publish::publisher::Published;
use featureops_core::store::LossWriter;
use featureops_evaluation::events::{Reading, nested};
use featureops_proto::internal::names;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{FactBatch, Outcome, ReportFactsResponse, Verdict};
use featureops_state::State;
use featureops_state::guards::losses::{Affected, Feed, Loss, Tally};
use featureops_state::guards::watches::Watch;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

use super::routes::{self, Routes};
use super::summing::Writers;

/// Batches wait between one and two ticks, so that their users' exposures reach the log first.
const TICK: Duration = Duration::from_millis(400);
/// How long a shutdown waits for the sums to reach the log. That outlasts an election.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Milliseconds per guarded flag between two readings of the routes, two ticks, and two writes to the log.
/// The work per round grows with the flags, so its share of a core does not.
const PACE_MS: (u64, u64, u64) = (10, 4, 20);

/// The guarded outcomes of one batch, with the flags as they were when it arrived.
pub struct Guarded {
    pub(super) environment: String,
    pub(super) outcomes: Vec<Outcome>,
    /// Their places among the events of the batch.
    indices: Vec<u32>,
    pub(super) routes: Arc<Routes>,
    pub(super) published: Arc<Published>,
    pub(super) arrival_ms: i64,
    /// The prefix of the flags for which its sender is trusted. `None` for a browser.
    pub(super) trusted: Option<String>,
}

impl Guarded {
    /// Whether the sums depend on an attribute that `wanted` accepts.
    pub fn reads(&self, core: &Core, wanted: &dyn Fn(&str) -> bool) -> bool {
        let snapshot = &self.published.snapshot;
        let segments = core
            .replica
            .read(|state| state.telemetry_settings().segment_attributes);
        let evaluated = self
            .routes
            .flags
            .values()
            .map(|route| &route.plan)
            .filter(|plan| plan.experiment == 0);
        segments.iter().any(|name| wanted(name.as_str()))
            || evaluated
                .filter_map(|plan| snapshot.get(&plan.environment, &plan.flag))
                .any(|flag| snapshot.depends_on(flag, wanted, &|_| false))
    }

    /// Notes who sent the batch. Every visitor can read a browser's token, and a token for some flags has no say over others.
    #[must_use]
    pub fn sent_by(self, grant: Option<&Grant>) -> Self {
        let Some(grant) = grant else { return self };
        Self {
            trusted: (!grant.roles().contains(&Role::Browser))
                .then(|| grant.flag_prefix().to_owned()),
            ..self
        }
    }

    /// The outcomes, each with its index in the batch.
    pub fn outcomes_mut(&mut self) -> impl Iterator<Item = (u32, &mut Outcome)> {
        self.indices.iter().copied().zip(&mut self.outcomes)
    }

    /// Leaves out the events whose message id the log had seen before.
    pub fn drop_duplicates(&mut self, duplicates: &[u32]) {
        if !duplicates.is_empty() {
            let all = std::mem::take(&mut self.indices)
                .into_iter()
                .zip(std::mem::take(&mut self.outcomes));
            (self.indices, self.outcomes) = all
                .filter(|(index, _)| duplicates.binary_search(index).is_err())
                .unzip();
        }
    }

    /// Reports the outcomes that only a guardrail uses as counted.
    pub fn acknowledge(&self, response: &mut ReportFactsResponse) {
        let before = response.verdicts.len();
        response.verdicts.retain(|event| {
            event.verdict() != Verdict::Unused || self.indices.binary_search(&event.index).is_err()
        });
        response.counted += (before - response.verdicts.len()) as u32;
    }
}

/// Adds the attributes that evaluation had, and that an outcome's sender did not.
pub trait Enricher: Send + Sync {
    fn enrich<'a>(&'a self, batches: &'a mut [Guarded]) -> BoxFuture<'a, ()>;
}

/// Outcomes that a node could not sum since its start.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Lost {
    pub outcomes: u64,
    /// Log time of the last loss.
    pub last_ms: i64,
}

/// One node's outcomes that are not summed yet.
#[derive(Default)]
pub struct GuardQueue {
    routes: ArcSwap<BTreeMap<String, Arc<Routes>>>,
    /// Monotonic time at which the routes are read again.
    refresh_ms: Mutex<u64>,
    /// With their size in bytes.
    batches: Mutex<(Vec<Guarded>, usize)>,
    lost: Mutex<Lost>,
    losses: Mutex<Tally>,
    was_used: AtomicBool,
    /// Tells the task to store everything now.
    closing: Notify,
    closed: Notify,
}

/// What a metric reads from an event. `None` if no guardrail watches the metric, or if the event does not count for it.
fn watched_value(routes: &Routes, metric: &MetricReader, event: &Outcome) -> Option<f64> {
    if !routes.watches.has_outcome(&metric.key) {
        return None;
    }

    // A guardrail can have another direction than its metric.
    let properties = |name: &str| nested(&event.attributes, name);
    let reading = if routes.watches.counts_failures(&metric.key) {
        metric.reader.read_by_value(value_of(event), &properties)
    } else {
        metric.reader.read(value_of(event), &properties)
    };

    match reading {
        Reading::Value(value) => Some(value),
        _ => None,
    }
}

impl GuardQueue {
    fn flags(&self) -> u64 {
        self.routes
            .load()
            .values()
            .map(|routes| routes.flags.len() as u64)
            .sum()
    }

    /// Reads the guarded flags again, if that is due.
    pub fn refresh(&self, core: &Core) {
        let now_ms = core.clock.monotonic_ms();
        if let Some(mut refresh_ms) = self.refresh_ms.try_lock().filter(|due| now_ms >= **due) {
            self.routes.store(Arc::new(routes::read(core)));
            *refresh_ms = now_ms + 50 + PACE_MS.0 * self.flags();
        }
    }

    /// What guardrails need of a telemetry metric, as of the last [`Self::refresh`].
    #[must_use]
    pub fn watches(&self, environment: &str, metric: &str) -> Vec<Arc<Watch>> {
        let routes = self.routes.load();
        routes
            .get(environment)
            .map(|routes| routes.watches.of(Source::Telemetry, metric))
            .unwrap_or_default()
    }

    /// Whether a split chose a flag's variant for a request with these attributes. `None` if they do not tell.
    pub fn is_split(
        &self,
        core: &Core,
        environment: &str,
        (flag, variant): (&str, &str),
        attribute: &dyn Fn(&str) -> Option<String>,
    ) -> Option<bool> {
        self.routes
            .load()
            .get(environment)?
            .flags
            .get(flag)?
            .is_split(core, variant, attribute)
    }

    /// Keeps the outcomes that a guardrail watches. An event becomes one outcome for each watched metric that reads it.
    /// Pass them to [`Self::push`] once the log has taken the batch for the first time.
    #[must_use]
    pub fn select(&self, core: &Core, batch: FactBatch) -> Option<Guarded> {
        let FactBatch {
            environment,
            exposures,
            outcomes,
            ..
        } = batch;

        if !outcomes.is_empty() {
            self.refresh(core);
        }
        let environment = environment
            .strip_prefix(names::ENVIRONMENTS)
            .unwrap_or(&environment);
        let routes = Arc::clone(self.routes.load().get(environment)?);
        let published = Arc::clone(&core.publisher.load());
        let intake = published.registry.intake();
        let definitions = intake.definitions(environment)?;
        let mut indices = Vec::new();
        let mut selected = Vec::new();
        let is_valid = |event: &Outcome| !event.unit.is_empty() && event.unreadable.is_empty();
        for (index, event) in (exposures.len() as u32..)
            .zip(outcomes)
            .filter(|(_, event)| is_valid(event))
        {
            match definitions.readers(&event.metric) {
                // The usual case needs no copy of the event.
                [only] if only.reader.is_plain() => {
                    let value = watched_value(&routes, only, &event);
                    selected.extend(value.is_some().then_some(Outcome { value, ..event }));
                }
                readers => {
                    selected.extend(readers.iter().filter_map(|metric| {
                        let value = watched_value(&routes, metric, &event)?;
                        Some(Outcome {
                            metric: metric.key.clone(),
                            value: Some(value),
                            ..event.clone()
                        })
                    }));
                }
            }

            indices.resize(selected.len(), index);
        }

        let outcomes = selected;
        (!outcomes.is_empty()).then(|| Guarded {
            environment: environment.to_owned(),
            outcomes,
            indices,
            routes,
            published,
            arrival_ms: core.log_time_ms(),
            trusted: Some(String::new()),
        })
    }

    pub fn push(&self, batch: Guarded) {
        let bytes: usize = batch.outcomes.iter().map(Outcome::encoded_len).sum();
        self.was_used.store(true, Relaxed);
        let mut queue = self.batches.lock();
        if queue.1 < MAX_QUEUED_BYTES {
            queue.0.push(batch);
            queue.1 += bytes;
        } else {
            let metrics = batch.outcomes.iter().map(|outcome| outcome.metric.as_str());
            let mut losses = self.losses.lock();
            for metric in metrics {
                let affected = Affected::EVENTS.of_metric(metric);
                losses.add(&batch.environment, Loss::EventQueue, affected, 1);
            }
            self.lose(batch.outcomes.len() as u64, batch.arrival_ms);
        }
    }

    /// Notes that events of an environment wait in Kafka. Their metrics are unknown, so it concerns every guardrail on events.
    pub fn miss_kafka(&self, core: &Core, environment: &str) {
        self.refresh(core);
        if self.routes.load().contains_key(environment) {
            self.losses
                .lock()
                .add(environment, Loss::Kafka, Affected::EVENTS, 1);
        }
    }

    /// Notes that some events lack the attributes that `unknown` accepts. It concerns the flags whose variant depends on one.
    pub fn miss_lookups(&self, batch: &Guarded, unknown: &dyn Fn(&str) -> bool, events: u64) {
        let snapshot = &batch.published.snapshot;
        for plan in batch.routes.flags.values().map(|route| &route.plan) {
            // An experiment knows its users' variants from their exposures.
            let is_affected = plan.experiment == 0
                && !plan.rules.is_empty()
                && snapshot
                    .get(&plan.environment, &plan.flag)
                    .is_some_and(|flag| snapshot.depends_on(flag, unknown, &|_| false));

            if is_affected {
                let affected = Affected::EVENTS.of_flag(&plan.flag);
                self.losses
                    .lock()
                    .add(&batch.environment, Loss::Lookups, affected, events);
            }
        }
    }

    /// Waits until the sums of all queued events are stored. Call it when the node takes no more events.
    pub async fn close(&self) {
        if self.was_used.load(Relaxed) {
            self.closing.notify_one();
            if tokio::time::timeout(CLOSE_TIMEOUT, self.closed.notified())
                .await
                .is_err()
            {
                tracing::warn!("guardrails may have lost events during shutdown");
            }
        }
    }

    fn lose(&self, outcomes: u64, now_ms: i64) {
        let mut lost = self.lost.lock();
        if now_ms / 60_000 != lost.last_ms / 60_000 {
            tracing::warn!(
                outcomes,
                "guardrails miss events: the node is overloaded or the log is unavailable"
            );
        }
        *lost = Lost {
            outcomes: lost.outcomes + outcomes,
            last_ms: now_ms,
        };
    }

    #[must_use]
    pub fn lost(&self) -> Lost {
        *self.lost.lock()
    }
}

/// Sums queued batches and sends the sums to the log, until it is dropped.
pub(super) async fn run(automation: Arc<crate::Automation>, enricher: Arc<dyn Enricher>) {
    let core = &automation.core;
    let queue = &automation.guards;
    let mut waiting = Vec::new();
    let mut writers = None;
    let mut flush_ms = 0;
    let nonces = [core.entropy.next_u64(), core.entropy.next_u64()];
    let mut losses = LossWriter::new(Feed::Events, core.replica.health().node, nonces);
    let mut is_closing = false;
    loop {
        let tick = TICK.max(Duration::from_millis(PACE_MS.1 * queue.flags()));
        tokio::select! {
            biased;
            () = queue.closing.notified() => is_closing = true,
            () = supervisor::sleep(tick) => {}
        }

        let (arrived, _) = std::mem::take(&mut *queue.batches.lock());
        let mut due: Vec<Guarded> = std::mem::replace(&mut waiting, arrived);
        if is_closing {
            due.append(&mut waiting);
        }

        let environments: BTreeSet<String> =
            due.iter().map(|batch| batch.environment.clone()).collect();
        if !due.is_empty() {
            enricher.enrich(&mut due).await;
            let mut active_writers = writers.take().unwrap_or_else(|| Writers::new(core));
            let (used_writers, lost) = super::compute(core, move |core| {
                let lost = active_writers.sum(core, due);
                (active_writers, lost)
            })
            .await;

            writers = Some(used_writers);
            for environment in &environments {
                losses.note_sums(environment, core.log_time_ms());
                queue
                    .losses
                    .lock()
                    .add(environment, Loss::NotStored, Affected::EVENTS, lost);
            }
            if lost > 0 {
                queue.lose(lost, core.log_time_ms());
            }
        }

        // A node may have a loss to report before it has summed anything.
        if writers.is_none() && !queue.losses.lock().is_empty() {
            writers = Some(Writers::new(core));
        }

        let now_ms = core.clock.monotonic_ms();
        let is_due =
            is_closing || now_ms >= flush_ms || writers.as_ref().is_some_and(Writers::is_filling);
        let Some(writers) = writers.as_mut().filter(|_| is_due) else {
            if is_closing {
                queue.closed.notify_one();
            }
            continue;
        };

        let period_ms = core.replica.read(State::telemetry_period_ms) as u64;
        flush_ms = now_ms + (PACE_MS.2 * queue.flags()).clamp(period_ms / 20, period_ms / 2);
        let tally = std::mem::take(&mut *queue.losses.lock());
        losses.add(core, tally);
        let store = async {
            losses.flush(core).await?;
            writers.flush(core).await?;
            losses.confirm(core, is_closing).await
        };

        match store.await {
            Ok(()) if is_closing => queue.closed.notify_one(),
            Ok(()) => {}
            Err(status) => tracing::debug!(
                error = status.message(),
                "guardrail sums will be sent again"
            ),
        }
    }
}
