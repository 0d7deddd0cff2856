//! Durable events a second over gRPC, beside the bare log engine.
//!
//! ```text
//!   4 producers x 4 batches in flight x 1,000 outcomes:   by unit | by receipt | streamed | bare engine | … rounds
//!   the first two again, with 10 and 50 experiments that share the metric: see `shared`
//! ```
//!
//! An event counts here when its batch was acknowledged as counted: durable in the log, applied, and joined to its unit's
//! exposure. The bare engine writes commands as long as such a batch's, as many at once as the node does, through the same
//! group commit, and nothing else: no gRPC, no raft, no state machine.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_cluster::Options;
use featureops_cluster::storage::folder::Folder;
use featureops_cluster::storage::{Disk, LogEntry, LogLane, LogPosition, Storage as _};
use featureops_proto::log::{Batch, Entry, Ingest, OutcomeFact, ReceiptFact, entry};
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{FactBatch, Outcome, ReportOutcomesRequest};
use featureops_terminal::failure::Failure;
use prost::Message as _;
use tempfile::TempDir;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::fixture::{
    ENVIRONMENT, Fixture, REVENUE, define_metrics, evaluation, failed, folder, joined, one_of,
    settled_units, start_experiment,
};
use super::report::{Figure, Target};
use super::{Plan, shared};

/// Gives the receipts.
pub const EXPERIMENT: &str = "reported";
const PRODUCERS: usize = 4;
const BATCHES_IN_FLIGHT: usize = 4;
const BATCH: usize = 1_000;
/// Units with an exposure, fewer than a node holds waiting for its log.
pub const UNITS: usize = 40_000;
const ROUNDS: usize = 5;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channels = fixture.connect(PRODUCERS).await?;
    let control = one_of(&channels, 0)?;
    let receipts = prepare(&control).await?;

    let by_unit = Producers::new("unit", outcomes(&receipts, false));
    let by_receipt = Producers::new("receipt", outcomes(&receipts, true));
    let streams = Producers::new("stream", outcomes(&receipts, false));
    let engine = Engine::open(&plan.data)?;

    let slice = plan.slice(4 * ROUNDS as u32);
    let warm = Duration::from_millis(300);
    by_unit.unary(&channels, warm).await?;
    engine.write(command_bytes(false), warm).await?;
    let mut unit = Vec::new();
    let mut receipt = Vec::new();
    let mut stream = Vec::new();
    let mut bare = Vec::new();
    for _ in 0..ROUNDS {
        unit.push(by_unit.unary(&channels, slice).await?);
        receipt.push(by_receipt.unary(&channels, slice).await?);
        stream.push(streams.streamed(&channels, slice).await?);
        bare.push(engine.write(command_bytes(false), slice).await?);
    }

    let shared = shared::measure(&channels, &by_unit, &by_receipt, &engine, slice).await?;
    drop(engine);
    fixture.stop().await;

    let bytes = |receipts| command_bytes(receipts) as f64 / BATCH as f64;
    let name = "bare log engine";
    let target = Target::AtLeast(100_000.0);
    let mut figures = vec![
        Figure::beside("facts by unit", "/s", &unit, name, &bare).target(target).note(format!(
            "{PRODUCERS} producers, {BATCHES_IN_FLIGHT} batches of {BATCH} each in flight, {UNITS} units \
             exposed before; {:.1} bytes per event in the log, {:.1} with a receipt",
            bytes(false),
            bytes(true)
        )),
        Figure::beside("facts by receipt", "/s", &receipt, name, &bare).target(target),
        Figure::beside("facts streamed", "/s", &stream, name, &bare).target(target),
    ];

    figures.extend(shared);
    Ok(figures)
}

/// The name of a unit.
pub fn unit(number: usize) -> String {
    format!("unit-{number:010}")
}

/// Shows every unit its arm, and keeps the receipts.
async fn expose(channel: &Channel) -> Result<Vec<String>, Failure> {
    let requests =
        tokio_stream::iter((0..UNITS).map(|number| evaluation(EXPERIMENT, &unit(number))));
    let mut client = EvaluationServiceClient::new(channel.clone());
    let mut answers = client
        .evaluate_stream(requests)
        .await
        .map_err(failed)?
        .into_inner();
    let mut receipts = Vec::with_capacity(UNITS);
    while let Some(answer) = answers.next().await {
        receipts.push(answer.map_err(failed)?.receipt);
    }
    Ok(receipts)
}

/// Batches made beforehand, over all units.
pub fn outcomes(receipts: &[String], with_receipts: bool) -> Vec<Vec<Outcome>> {
    let numbered: Vec<(usize, &String)> = receipts.iter().enumerate().collect();
    let batch = |units: &[(usize, &String)]| {
        let outcome = |(number, receipt): &(usize, &String)| Outcome {
            metric: REVENUE.to_owned(),
            unit: unit(*number),
            value: Some(1.25),
            receipt: if with_receipts {
                String::clone(receipt)
            } else {
                String::new()
            },
            ..Outcome::default()
        };
        units.iter().map(outcome).collect()
    };
    numbered.chunks(BATCH).map(batch).collect()
}

/// Bytes of the command that a batch becomes in the log.
pub fn command_bytes(with_receipts: bool) -> usize {
    let minute = 29_000_000;
    let receipt = ReceiptFact {
        experiment: 1,
        arm: 1,
        generation: 1,
        minute,
    };

    let outcome = |index: u32| OutcomeFact {
        index,
        metric: 2,
        unit_hash: u64::MAX,
        value: 1_250_000,
        receipt: with_receipts.then_some(receipt),
        ..Default::default()
    };

    let batch = Batch {
        environment: "bench".to_owned(),
        producer: "bench-unit-0".to_owned(),
        sequence: 1_000,
        content_hash: u64::MAX,
        outcomes: (0..BATCH as u32).map(outcome).collect(),
        unit_key_id: u64::MAX,
        ..Batch::default()
    };

    let ingest = entry::Command::Ingest(Ingest {
        batches: vec![batch],
    });
    Entry {
        command: Some(ingest),
        ..Entry::default()
    }
    .encoded_len()
}

/// Who reports: each producer numbers its batches by itself.
pub struct Producers {
    kind: &'static str,
    batches: Arc<Vec<Vec<Outcome>>>,
    sequences: Vec<Arc<AtomicU64>>,
}

impl Producers {
    /// None reported yet.
    pub fn new(kind: &'static str, batches: Vec<Vec<Outcome>>) -> Self {
        Self {
            kind,
            batches: Arc::new(batches),
            sequences: (0..PRODUCERS).map(|_| Arc::default()).collect(),
        }
    }

    /// What a producer says next.
    fn next(&self, number: usize) -> impl Fn() -> (String, u64, Vec<Outcome>) + Send + use<> {
        let producer = format!("bench-{}-{number}", self.kind);
        let sequence = self
            .sequences
            .get(number)
            .map(Arc::clone)
            .unwrap_or_default();
        let batches = Arc::clone(&self.batches);
        move || {
            let sequence = sequence.fetch_add(1, Ordering::Relaxed) + 1;
            // Producers begin at different units.
            let place =
                (sequence as usize + number * batches.len() / PRODUCERS) % batches.len().max(1);
            (
                producer.clone(),
                sequence,
                batches.get(place).cloned().unwrap_or_default(),
            )
        }
    }

    /// Events counted a second by single calls.
    pub async fn unary(&self, channels: &[Channel], slice: Duration) -> Result<f64, Failure> {
        let began = Instant::now();
        let until = began + slice;
        let mut tasks = JoinSet::new();
        for task in 0..PRODUCERS * BATCHES_IN_FLIGHT {
            let mut client = FactServiceClient::new(one_of(channels, task)?);
            let next = self.next(task % PRODUCERS);
            tasks.spawn(async move {
                let mut counted = 0;
                while Instant::now() < until {
                    let (producer, sequence, outcomes) = next();
                    let environment = ENVIRONMENT.to_owned();
                    let request = ReportOutcomesRequest {
                        environment,
                        producer,
                        sequence,
                        outcomes,
                    };

                    counted += u64::from(
                        client
                            .report_outcomes(request)
                            .await
                            .map_err(failed)?
                            .into_inner()
                            .counted,
                    );
                }

                Ok(counted)
            });
        }

        rate(tasks, began).await
    }

    /// Events counted a second by one stream a producer, its answer included.
    async fn streamed(&self, channels: &[Channel], slice: Duration) -> Result<f64, Failure> {
        let began = Instant::now();
        let until = began + slice;
        let mut tasks = JoinSet::new();
        for number in 0..PRODUCERS {
            let mut client = FactServiceClient::new(one_of(channels, number)?);
            let next = self.next(number);
            tasks.spawn(async move {
                let (batches, receiver) = mpsc::channel(BATCHES_IN_FLIGHT);
                let sending = tokio::spawn(async move {
                    while Instant::now() < until {
                        let (producer, sequence, outcomes) = next();
                        let environment = ENVIRONMENT.to_owned();
                        let exposures = Vec::new();
                        let batch = FactBatch {
                            environment,
                            producer,
                            sequence,
                            exposures,
                            outcomes,
                        };

                        if batches.send(batch).await.is_err() {
                            return;
                        }
                    }
                });

                let answer = client
                    .stream_facts(ReceiverStream::new(receiver))
                    .await
                    .map_err(failed)?
                    .into_inner();

                sending.abort();
                Ok(answer.counted)
            });
        }

        rate(tasks, began).await
    }
}

/// Events a second over all tasks.
async fn rate(tasks: JoinSet<Result<u64, Failure>>, began: Instant) -> Result<f64, Failure> {
    let counted: u64 = joined(tasks, "a producer ended early: ")
        .await?
        .iter()
        .sum();
    Ok(counted as f64 / began.elapsed().as_secs_f64())
}

/// The log engine with its group commit, alone.
pub struct Engine {
    lane: LogLane,
    disk: Disk,
    next: Arc<Mutex<u64>>,
    // Last: removed when nothing writes there any more.
    _folder: TempDir,
}

impl Engine {
    /// In a folder of its own.
    pub fn open(data: &Path) -> Result<Self, Failure> {
        let folder = folder(data)?;
        let storage = Folder::new(folder.path());
        let disk = storage
            .open(1, 1)
            .map_err(|error| Failure::internal(error.to_string()))?;
        let (lane, running) = LogLane::open(Arc::clone(&disk.log), Arc::clone(&disk.marks));
        storage
            .spawn("bench-log", running)
            .map_err(|error| Failure::internal(format!("no thread for the log: {error}")))?;
        Ok(Self {
            lane,
            disk,
            next: Arc::default(),
            _folder: folder,
        })
    }

    /// Events a second in entries of `bytes`, as many in flight as the node has ingest commands.
    pub async fn write(&self, bytes: usize, slice: Duration) -> Result<f64, Failure> {
        let began = Instant::now();
        let until = began + slice;
        let payload = bytes::Bytes::from(vec![0x5a; bytes]);
        let mut tasks = JoinSet::new();
        for _ in 0..Options::new(1, "").fact_commands_max {
            let lane = self.lane.clone();
            let log = Arc::clone(&self.disk.log);
            let next = Arc::clone(&self.next);
            let payload = payload.clone();
            tasks.spawn(async move {
                let mut events = 0;
                while Instant::now() < until {
                    let (done, durable) = oneshot::channel();
                    {
                        let mut next = next.lock().await;
                        let position = LogPosition::new(1, *next);
                        *next += 1;
                        log.append(vec![LogEntry {
                            position,
                            payload: payload.clone(),
                        }])?;

                        lane.appended(position, Box::new(move |result| drop(done.send(result))))
                            .await?;
                    }

                    durable.await.map_err(std::io::Error::other)??;
                    events += BATCH as u64;
                }

                Ok::<_, std::io::Error>(events)
            });
        }

        let mut events = 0;
        while let Some(joined) = tasks.join_next().await {
            let task = joined.map_err(|error| Failure::internal(error.to_string()))?;
            events += task
                .map_err(|error| Failure::internal(format!("the bare engine failed: {error}")))?;
        }

        Ok(events as f64 / began.elapsed().as_secs_f64())
    }
}

/// Starts the experiment and exposes its units. Returns their receipts once all are in the log.
pub async fn prepare(channel: &Channel) -> Result<Vec<String>, Failure> {
    define_metrics(channel).await?;
    start_experiment(channel, EXPERIMENT, Policy::Fixed).await?;
    let receipts = expose(channel).await?;
    let exposed = settled_units(channel, EXPERIMENT).await?;
    if exposed < UNITS as u64 {
        return Err(Failure::internal(format!(
            "{exposed} of {UNITS} exposures arrived in the log"
        )));
    }
    Ok(receipts)
}
