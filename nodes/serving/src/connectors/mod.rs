//! Runs the connectors. Redis is read by every node; Kafka and the warehouse are the leader's work.

mod checkpoint;
mod export_erasure;
mod export_parts;
mod export_volume;
pub mod features;
mod kafka_in;
mod kafka_out;
pub mod reset;
mod rows;
mod translate;
mod warehouse;

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::Task;
use featureops_connectors::features::FeatureStore;
use featureops_connectors::warehouse::Destination;
use featureops_connectors::{Result, Settings};
use featureops_proto::log::ConnectorCheckpoint;
use featureops_proto::v1::Connector;
use featureops_proto::{check_id, timestamp};
use featureops_state::State;
use featureops_state::connectors::{KAFKA_IN, KAFKA_OUT, WAREHOUSE};
use featureops_state::store::CLUSTER;

use crate::host::Host;
use crate::relay::Relay;
use crate::services::clocks::Clocks;
use crate::services::counted_batches::CountedBatches;

const REDIS: &str = "redis";
/// A running connector writes its checkpoint more often than this.
const ABANDONED_MS: i64 = 120_000;

/// Client libraries retry for minutes before they report an error.
const DEADLINE: Duration = Duration::from_secs(600);

/// A connector that runs on the leader.
#[derive(Clone, Copy)]
enum Job {
    KafkaIn,
    KafkaOut,
    Warehouse,
}

impl Job {
    const ALL: [Self; 3] = [Self::KafkaIn, Self::KafkaOut, Self::Warehouse];

    const fn id(self) -> &'static str {
        match self {
            Self::KafkaIn => KAFKA_IN,
            Self::KafkaOut => KAFKA_OUT,
            Self::Warehouse => WAREHOUSE,
        }
    }

    /// Empty if the connector is not configured.
    fn target(self, settings: &Settings) -> String {
        match self {
            Self::KafkaIn => settings.kafka.topics.join(","),
            Self::KafkaOut => settings.kafka.publish_topic.clone(),
            Self::Warehouse => settings.warehouse.url.clone(),
        }
    }
}

/// A node's configured connectors.
pub struct Connectors {
    settings: Settings,
    features: Option<Arc<FeatureStore>>,
    destination: Option<Destination>,
    relay: Option<Arc<Relay>>,
    /// Of the providers and relays that report here.
    pub(crate) clocks: Clocks,
    pub(crate) counted_batches: CountedBatches,
}

impl Connectors {
    /// Fails for invalid settings, but not for an unreachable server.
    pub async fn open(settings: &Settings) -> Result<Self> {
        let connectors = Self::unconnected(settings)?;
        connectors.connect().await;
        Ok(connectors)
    }

    /// Tries the feature store, so that its health is known from the start.
    pub async fn connect(&self) {
        if let Some(store) = &self.features {
            store.check_connection().await;
        }
    }

    /// As [`Self::open`], but calls no server.
    pub fn unconnected(settings: &Settings) -> Result<Self> {
        settings.kafka.check()?;
        check_id(&settings.kafka.environment)
            .map_err(|error| format!("kafka.environment: {error}"))?;
        let destination = Destination::new(&settings.warehouse)?;
        let features = FeatureStore::new(&settings.redis)?;
        Ok(Self {
            settings: settings.clone(),
            features,
            destination,
            relay: None,
            clocks: Clocks::default(),
            counted_batches: CountedBatches::default(),
        })
    }

    /// A relay's only connection is that to its cluster.
    #[must_use]
    pub fn of_relay(relay: Arc<Relay>) -> Self {
        Self {
            settings: Settings::default(),
            features: None,
            destination: None,
            relay: Some(relay),
            clocks: Clocks::default(),
            counted_batches: CountedBatches::default(),
        }
    }

    #[inline]
    pub(crate) fn relay(&self) -> Option<&Relay> {
        self.relay.as_deref()
    }
}

/// One task for each configured connector, and one that says whether events wait in Kafka.
#[must_use]
pub fn tasks(host: &Arc<Host>) -> Vec<Task> {
    let configured = Job::ALL
        .into_iter()
        .filter(|job| !job.target(&host.connectors.settings).is_empty());
    let jobs = configured.map(|job| {
        Task::with(job.id(), host, move |host| checkpoint::run(host, job)).deadline(DEADLINE)
    });
    let redis = host
        .connectors
        .features
        .iter()
        .map(|store| Task::with(REDIS, store, features::keep_connected));
    let kafka = if host.connectors.settings.kafka.topics.is_empty() {
        Task::with("kafka watch", host, checkpoint::release_from_kafka)
    } else {
        Task::with("kafka watch", host, kafka_in::watch)
    };
    jobs.chain(redis).chain([kafka]).collect()
}

/// The connectors that are configured here or have run in this cluster.
#[must_use]
pub fn status(host: &Host) -> Vec<Connector> {
    let jobs = Job::ALL.into_iter().filter_map(|job| {
        host.replica
            .read(|state| job_status(state, job, &host.connectors.settings))
    });
    jobs.chain(
        host.connectors
            .features
            .as_deref()
            .map(|store| redis_status(store, host.clock.unix_ms())),
    )
    .collect()
}

pub(crate) fn export_works(state: &State) -> bool {
    job_status(state, Job::Warehouse, &Settings::default()).is_some_and(|status| status.healthy)
}

fn not_running(id: &str) -> String {
    format!(
        "not running; configure it on the leader, or remove it with 'featureops connector reset {id}'"
    )
}

fn job_status(state: &State, job: Job, settings: &Settings) -> Option<Connector> {
    let id = job.id();
    let Some(stored) = state.stored::<ConnectorCheckpoint>(CLUSTER, id) else {
        return Some(Connector {
            id: id.to_owned(),
            target: Some(job.target(settings)).filter(|target| !target.is_empty())?,
            last_error: "not started; it needs the same settings on the leader".to_owned(),
            ..Connector::default()
        });
    };

    let age_ms = |time_ms: i64| state.log_time_ms().saturating_sub(time_ms).max(0);
    let mut status = stored.value.status?;
    if age_ms(stored.update_ms) > ABANDONED_MS {
        status.healthy = false;
        status.last_error = not_running(id);
        status.last_error_time = Some(timestamp(stored.update_ms));
    }

    if let Some(outbox) = state.outbox(id) {
        status.lag_records = outbox.records();
        status.lost = outbox.lost();
        status.lag_seconds = outbox
            .entries()
            .next()
            .map_or(0, |entry| age_ms(entry.time_ms)) as f64
            / 1e3;
    }

    if let (Job::Warehouse, Some(pending)) = (job, state.export_erasures()) {
        status.pending_erasures = pending.len() as u64;
        status.healthy &= pending.is_empty() || stored.value.erasure_failure_time.is_none();
    }

    Some(status)
}

fn redis_status(store: &FeatureStore, now_ms: i64) -> Connector {
    let status = store.status();
    let (error, age) = status.last_error.unzip();
    Connector {
        id: REDIS.to_owned(),
        target: status.address,
        healthy: status.connected,
        last_error: error.unwrap_or_default(),
        last_error_time: age.map(|age| timestamp(now_ms - age.as_millis() as i64)),
        records: status.lookups,
        failed: status.failed,
        skipped: store
            .unenrolled()
            .load(std::sync::atomic::Ordering::Relaxed),
        ..Connector::default()
    }
}

/// Runs CPU-heavy work off the event loop.
pub(crate) async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
}
