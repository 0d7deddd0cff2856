//! Reads events from Kafka. Fetching, parsing and committing overlap, and commits keep the order of the records.
//!
//! A dead letter is cut at 256 KiB, has the key `topic/partition/offset`, and may repeat after a failover. If that topic
//! fails, copying pauses for 30 seconds and reading continues.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_connectors::Result;
use featureops_connectors::kafka::{Consumer, Message, Offsets, Outgoing, Producer, Settings};
use featureops_core::limits::EVENTS_MAX;
use featureops_proto::log::ConnectorCheckpoint;
use featureops_proto::v1::{Connector, ConnectorRejection, Verdict};
use featureops_state::State;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::checkpoint::{Checkpoint, POLL_INTERVAL, note_error};
use super::translate::{Translated, translate};
use super::{Job, job_status};
use crate::host::Host;

/// Bounds a log entry when one record feeds many metrics.
const MAX_OUTCOMES: usize = 65_536;
/// Polls that are parsed, in parallel, while an earlier one is committed.
const PARSED_AHEAD: usize = 2;
const KEPT_REJECTIONS: usize = 20;
const DEAD_LETTER_BYTES: usize = 256 << 10;
const DEAD_LETTER_PAUSE: Duration = Duration::from_secs(30);
/// Further behind, as just after a restart, the state machine would reject current events as too early.
const MAX_LOG_TIME_LAG_MS: i64 = 60_000;
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// A reader that is further behind keeps the newest events from the guardrails.
const MAX_LAG_SECONDS: f64 = 60.0;

type Parsing = JoinHandle<Result<Translated>>;

pub async fn run(host: &Arc<Host>, checkpoint: &mut Checkpoint) -> Result<()> {
    let (sender, receiver) = mpsc::channel(PARSED_AHEAD);
    let offsets = checkpoint.value.offsets.clone();
    // Either side ends the other by closing the channel, so a read error cancels no commit.
    let (read, written) = tokio::join!(
        read(host, offsets, sender),
        write(host, checkpoint, receiver)
    );
    written.and(read)
}

/// Tells the guardrails while events wait in Kafka. It is a task of its own, because a failing read blocks for seconds.
pub(super) async fn watch(host: Arc<Host>) {
    let settings = &host.connectors.settings;
    loop {
        supervisor::sleep(WATCH_INTERVAL).await;
        let is_waiting = host.replica.health().leads
            && host
                .replica
                .read(|state| job_status(state, Job::KafkaIn, settings))
                .is_some_and(|status| !status.healthy || status.lag_seconds > MAX_LAG_SECONDS);

        if is_waiting {
            host.guards.miss_kafka(&host, &settings.kafka.environment);
        }
    }
}

async fn read(host: &Arc<Host>, offsets: Offsets, sender: mpsc::Sender<Parsing>) -> Result<()> {
    let settings = &host.connectors.settings.kafka;
    let limit = EVENTS_MAX.min(MAX_OUTCOMES / (settings.metrics.len() + 1));
    let mut consumer = Consumer::connect(settings, offsets).await?;
    host.compiled().await;
    loop {
        let polled = consumer.poll(limit).await?;
        let is_caught_up = polled.lag == 0;
        let host = Arc::clone(host);
        let Ok(slot) = sender.reserve().await else {
            return Ok(());
        };
        slot.send(tokio::task::spawn_blocking(move || {
            translate(&host, polled)
        }));
        if is_caught_up {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn write(
    host: &Host,
    checkpoint: &mut Checkpoint,
    mut receiver: mpsc::Receiver<Parsing>,
) -> Result<()> {
    let mut dead_letters = DeadLetters {
        producer: None,
        paused_until: Instant::now(),
    };

    while let Some(parsing) = receiver.recv().await {
        let mut next = parsing.await.map_err(|error| error.to_string())??;
        let reported_lag = checkpoint
            .value
            .status
            .as_ref()
            .map_or(0, |status| status.lag_records);

        if next.offsets == checkpoint.value.offsets && next.lag == reported_lag {
            checkpoint.heartbeat().await?;
            continue;
        }

        let log_ms = host.replica.read(State::log_time_ms);
        if host.plausible_time_ms(log_ms).saturating_sub(log_ms) > MAX_LOG_TIME_LAG_MS {
            return Err(
                "cluster time is behind this node's clock; see 'featureops clock status'"
                    .to_owned(),
            );
        }

        let copied = dead_letters
            .send(&host.connectors.settings.kafka, &next.rejected)
            .await;
        let batches = std::mem::take(&mut next.batches);
        let guarded = std::mem::take(&mut next.guarded);
        let advance = |value: &mut ConnectorCheckpoint, status: &mut Connector| {
            update_status(host, status, &next);
            if let Err(error) = copied {
                note_error(
                    host,
                    status,
                    &format!("dead letters were not copied: {error}"),
                );
            }

            value.offsets = std::mem::take(&mut next.offsets);
        };

        let ingested = checkpoint.commit(batches, advance).await?;
        for (at, mut batch) in guarded {
            let verdicts = ingested
                .batches
                .get(at)
                .into_iter()
                .flat_map(|reply| &reply.verdicts);

            let repeats = verdicts.filter(|event| event.verdict() == Verdict::Duplicate);
            batch.drop_duplicates(&repeats.map(|event| event.index).collect::<Vec<_>>());
            host.guards.push(batch);
        }

        for reply in ingested.batches {
            host.observation
                .judged(Verdict::Counted.into(), reply.counted.into());
            for event in reply.verdicts {
                host.observation.judged(event.verdict, 1);
            }
        }
    }

    Ok(())
}

fn update_status(host: &Host, status: &mut Connector, read: &Translated) {
    status.healthy = true;
    status.records += read.records;
    status.skipped += read.skipped;
    status.failed += read.rejected.len() as u64;
    status.lost = status.lost.saturating_add(read.lost);
    status.lag_records = read.lag;
    let behind_ms = read
        .last_time_ms
        .filter(|_| read.lag > 0)
        .map(|time| host.clock.unix_ms().saturating_sub(time));

    status.lag_seconds = behind_ms.unwrap_or(0).max(0) as f64 / 1e3;
    status.rejections.extend(
        read.rejected
            .iter()
            .map(|(message, reason)| ConnectorRejection {
                topic: message.topic.to_string(),
                partition: message.partition,
                offset: message.offset,
                reason: reason.clone(),
            }),
    );

    status
        .rejections
        .drain(..status.rejections.len().saturating_sub(KEPT_REJECTIONS));
    if read.lost > 0 {
        note_error(
            host,
            status,
            &format!(
                "Kafka deleted {} records before they were read, or they cannot be decoded",
                read.lost
            ),
        );
    }
}

/// Copies invalid records to the dead-letter topic. After a failure it pauses, so that it cannot stall ingestion.
struct DeadLetters {
    producer: Option<Producer>,
    paused_until: Instant,
}

impl DeadLetters {
    async fn send(&mut self, settings: &Settings, rejected: &[(Message, String)]) -> Result<()> {
        if rejected.is_empty()
            || settings.dead_letter_topic.is_empty()
            || Instant::now() < self.paused_until
        {
            return Ok(());
        }
        let letters = rejected.iter().map(dead_letter).collect();
        self.produce(settings, letters)
            .await
            .inspect_err(|_| self.paused_until = Instant::now() + DEAD_LETTER_PAUSE)
    }

    async fn produce(&mut self, settings: &Settings, letters: Vec<Outgoing>) -> Result<()> {
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None => Producer::connect(settings, &settings.dead_letter_topic).await?,
        };
        producer.send(letters).await?;
        self.producer = Some(producer);
        Ok(())
    }
}

fn dead_letter((message, reason): &(Message, String)) -> Outgoing {
    Outgoing {
        key: format!("{}/{}/{}", message.topic, message.partition, message.offset),
        value: message
            .value
            .iter()
            .flatten()
            .take(DEAD_LETTER_BYTES)
            .copied()
            .collect(),
        header: ("error", reason.clone()),
        time_ms: message.time_ms,
    }
}
