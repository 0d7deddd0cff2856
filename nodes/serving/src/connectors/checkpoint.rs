//! Runs a connector while this node leads, and restarts it from its checkpoint after an error.
//!
//! Every write of the checkpoint carries the etag of the previous one, so a former leader cannot advance it.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_connectors::Result;
use featureops_core::access::caller;
use featureops_core::store;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{
    Batch, ConnectorCheckpoint, IngestStream, Ingested, OutboxEntry, PutRecord, reply,
};
use featureops_proto::timestamp;
use featureops_proto::v1::Connector;
use featureops_state::store::{ABSENT, CLUSTER, etag_at, put_record, record_name};
use prost::Message as _;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Job, kafka_in, kafka_out, warehouse};
use crate::host::Host;

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_ERROR_CHARS: usize = 500;

/// A connector's checkpoint as last committed.
pub struct Checkpoint {
    host: Arc<Host>,
    id: &'static str,
    pub value: ConnectorCheckpoint,
    etag: String,
    saved_at: Instant,
}

impl Checkpoint {
    /// Loads or creates the checkpoint and applies this node's settings to it.
    async fn claim(host: &Arc<Host>, job: Job) -> Result<Self> {
        let id = job.id();
        let settings = &host.connectors.settings;
        let stored = host
            .replica
            .read(|state| state.stored::<ConnectorCheckpoint>(CLUSTER, id));
        let (value, etag) = stored.map_or_else(
            || (ConnectorCheckpoint::default(), ABSENT.to_owned()),
            |stored| (stored.value, stored.etag),
        );

        let mut checkpoint = Self {
            host: Arc::clone(host),
            id,
            value,
            etag,
            saved_at: Instant::now(),
        };

        // After a long stop, the stored health says nothing until Kafka has been polled.
        let has_backlog = matches!(job, Job::KafkaIn)
            && host
                .replica
                .read(|state| state.kafka_backlog_since_ms(&settings.kafka.environment))
                .is_some();

        let configure = |value: &mut ConnectorCheckpoint, status: &mut Connector| {
            status.id = id.to_owned();
            status.target = job.target(settings);
            status.healthy &= !has_backlog;
            value.outbox_bytes = match job {
                Job::KafkaIn => 0,
                Job::KafkaOut => kafka_out::OUTBOX_BYTES,
                Job::Warehouse => settings.warehouse.buffer_bytes,
            };
        };

        checkpoint.save(configure).await?;
        Ok(checkpoint)
    }

    pub async fn save(
        &mut self,
        change: impl FnOnce(&mut ConnectorCheckpoint, &mut Connector),
    ) -> Result<()> {
        self.commit(Vec::new(), change).await.map(drop)
    }

    /// Stores a change and counts events in one log entry.
    pub async fn commit(
        &mut self,
        batches: Vec<Batch>,
        change: impl FnOnce(&mut ConnectorCheckpoint, &mut Connector),
    ) -> Result<Ingested> {
        let mut value = self.value.clone();
        let mut status = value.status.take().unwrap_or_default();
        change(&mut value, &mut status);
        value.status = Some(status);
        if self.id == Job::KafkaIn.id() {
            let environment = &self.host.connectors.settings.kafka.environment;
            self.host
                .replica
                .read(|state| state.note_kafka_progress(environment, &mut value));
        }

        let name = record_name::<ConnectorCheckpoint>(CLUSTER, self.id);
        let put = PutRecord {
            name,
            value: value.encode_to_vec(),
            etag: self.etag.clone(),
        };

        let entry = caller::entry(caller::system(self.id), command(self.id, put, batches));
        let proposed = Box::pin(self.host.replica.propose_here(&entry)).await;
        let (position, answer) =
            proposed.map_err(|error| Status::from(error).message().to_owned())?;
        let ingested = match answer.result {
            Some(reply::Result::Refusal(error)) => return Err(error.message),
            Some(reply::Result::Ingested(ingested)) => ingested,
            _ => Ingested::default(),
        };

        self.value = value;
        self.etag = etag_at(position);
        self.saved_at = Instant::now();
        Ok(ingested)
    }

    /// Reports that the connector works, if that is news or a heartbeat is due.
    pub async fn heartbeat(&mut self) -> Result<()> {
        let is_healthy = self
            .value
            .status
            .as_ref()
            .is_some_and(|status| status.healthy);
        if is_healthy && self.saved_at.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(());
        }
        self.save(|_, status| status.healthy = true).await
    }

    /// Removes delivered entries from the outbox.
    pub async fn acknowledge(&mut self, entries: &[Arc<OutboxEntry>]) -> Result<()> {
        let last = entries.last().ok_or("the outbox was reset")?.sequence;
        let records: u64 = entries.iter().map(|entry| entry.records).sum();
        self.save(|value, status| {
            value.delivered = last;
            status.records += records;
            status.healthy = true;
        })
        .await
    }
}

/// The command that stores a checkpoint.
///
/// The Kafka reader's is always an event batch, even without events. A cluster that waits for its upgrade takes events
/// but no records, and the reader must still claim its checkpoint and pass over records that count for nothing.
fn command(id: &str, checkpoint: PutRecord, batches: Vec<Batch>) -> Command {
    if id == Job::KafkaIn.id() {
        Command::IngestStream(IngestStream {
            batches,
            checkpoint: Some(checkpoint),
        })
    } else {
        Command::PutRecord(checkpoint)
    }
}

pub fn note_error(host: &Host, status: &mut Connector, error: &str) {
    status.last_error = error.chars().take(MAX_ERROR_CHARS).collect();
    status.last_error_time = Some(timestamp(host.clock.unix_ms()));
}

pub(super) async fn run(host: Arc<Host>, job: Job) {
    let mut last_claim_error: Option<String> = None;
    loop {
        if may_run(&host) {
            match Checkpoint::claim(&host, job).await {
                Ok(checkpoint) => {
                    last_claim_error = None;
                    run_once(Arc::clone(&host), job, checkpoint).await;
                }
                Err(error) => {
                    log_claim_error(job, &error, last_claim_error.as_deref());
                    last_claim_error = Some(error);
                }
            }
        }
        supervisor::sleep(POLL_INTERVAL).await;
    }
}

/// Ends the experiments' wait for Kafka once a node that does not read it leads. The offsets stay.
///
/// The checkpoint's age cannot show this, because it is also old after the whole cluster was down.
pub(super) async fn release_from_kafka(host: Arc<Host>) {
    let id = Job::KafkaIn.id();
    loop {
        supervisor::sleep(RELEASE_INTERVAL).await;
        let awaited = host
            .replica
            .read(|state| state.stored::<ConnectorCheckpoint>(CLUSTER, id))
            .filter(|stored| !stored.value.environment.is_empty() && may_run(&host));
        let Some(mut stored) = awaited else { continue };

        stored.value.environment.clear();
        let status = stored.value.status.get_or_insert_default();
        status.healthy = false;
        note_error(&host, status, &super::not_running(id));

        let command = put_record(CLUSTER, id, &stored.value, &stored.etag);
        if let Err(error) = Box::pin(store::propose(&host.replica, id, command)).await {
            tracing::debug!(connector = id, %error, "connector not marked as off; retrying");
        }
    }
}

/// Warns only of a new cause, because the claim is repeated ten times a second.
fn log_claim_error(job: Job, error: &str, last_error: Option<&str>) {
    let connector = job.id();
    if last_error == Some(error) {
        tracing::debug!(connector, %error, "connector still cannot claim its checkpoint");
    } else {
        tracing::warn!(connector, %error, "connector cannot claim its checkpoint; retrying");
    }
}

fn may_run(host: &Host) -> bool {
    host.replica.health().leads && host.accepts_writes().is_ok()
}

async fn run_once(host: Arc<Host>, job: Job, mut checkpoint: Checkpoint) {
    let work: featureops_cluster::environment::BoxFuture<'_, Result<()>> = match job {
        Job::KafkaIn => Box::pin(kafka_in::run(&host, &mut checkpoint)),
        Job::KafkaOut => Box::pin(kafka_out::run(&host, &mut checkpoint)),
        Job::Warehouse => Box::pin(warehouse::run(&host, &mut checkpoint)),
    };

    let result = tokio::select! {
        result = work => result,
        () = deposed_or_reset(&host, job) => return,
    };

    let Err(error) = result else { return };
    let fail = |_: &mut ConnectorCheckpoint, status: &mut Connector| {
        if std::mem::take(&mut status.healthy) || status.last_error.is_empty() {
            tracing::warn!(connector = job.id(), %error, "connector failed; retrying");
        }
        note_error(&host, status, &error);
    };

    if checkpoint.save(fail).await.is_ok() {
        sleep(RETRY_INTERVAL).await;
    }
}

async fn deposed_or_reset(host: &Host, job: Job) {
    while may_run(host)
        && host.replica.read(|state| {
            state
                .stored::<ConnectorCheckpoint>(CLUSTER, job.id())
                .is_some()
        })
    {
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_kafka_reader_saves_its_checkpoint_as_an_event_batch() {
        let without_events = |job: Job| command(job.id(), PutRecord::default(), Vec::new());

        assert!(matches!(
            without_events(Job::KafkaIn),
            Command::IngestStream(_)
        ));
        assert!(matches!(
            without_events(Job::KafkaOut),
            Command::PutRecord(_)
        ));
        assert!(matches!(
            without_events(Job::Warehouse),
            Command::PutRecord(_)
        ));
    }
}
