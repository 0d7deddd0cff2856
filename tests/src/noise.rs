//! An unreliable network between event producers and a node.
//!
//! ```text
//!   events ── cut ──> batches 1, 2, 3 … ── order ──> 1, 3, 4 … 2 … ── deliver ──> answered, once or more
//!                                            │                          │  lost before or after the node has it, sent twice
//!                                            │                          │  at once, sent again, by the other path
//!                                            └ a delayed batch stays    └ kept, and sent again after the phase
//!                                              within the window
//! ```
//!
//! A producer follows only the minimal contract: the same batch keeps its sequence number, and newest -
//! oldest unanswered stays below 4,096.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use featureops_proto::v1::{
    Exposure, FactBatch, Outcome, ReportExposuresRequest, ReportFactsResponse,
    ReportOutcomesRequest, Verdict,
};
use prost_types::Timestamp;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tonic::{Code, Response, Status};

use crate::chance::Chance;
use crate::client::{Client, answered, repeatable};
use crate::load::{ENVIRONMENT, EXPERIMENT};
use crate::visits::{Event, What, variant};

/// newest - oldest unanswered stays below it.
const WINDOW: usize = 4_096;
/// Batches of one producer under way.
const IN_FLIGHT: usize = 16;
/// One in this many batches gets each kind of fault.
const ONE_IN: u64 = 100;
/// One in this many batches is delayed.
const DELAYED_ONE_IN: u64 = 10;
/// The maximum delay of exposures, in batches. A node buffers the last 65,536 early outcomes of all
/// producers, including those since matched, and loses outcomes whose exposure comes later than that.
const EXPOSURES_DELAY_MAX: usize = 64;
/// Longest time one batch goes without an answer: longer than a node needs to start again.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before an unanswered batch is sent again.
const PAUSE: Duration = Duration::from_millis(10);

/// How often each thing happened.
#[derive(Debug, Default)]
pub struct Happened {
    /// Batches with an answer.
    pub answered: AtomicU64,
    /// The request was lost.
    pub lost_before: AtomicU64,
    /// The response was lost.
    pub lost_after: AtomicU64,
    /// Sent twice at the same moment.
    pub doubled: AtomicU64,
    /// Sent again right after the answer, as a stream.
    pub repeated: AtomicU64,
    /// Resent after the phase: the counts answered as duplicates, and rejected as too old.
    pub late_repeats: [AtomicU64; 2],
    /// Attempts that ended without an answer, most of them at the kill.
    pub broken: AtomicU64,
}

/// The network.
#[derive(Debug, Clone)]
pub struct Noise {
    /// Of the node.
    pub client: Client,
    /// The RNG seed.
    pub seed: u64,
    /// Unix seconds of the visits' beginning.
    pub begin: i64,
    /// An injected bug: an unanswered batch is resent as a new one.
    pub renames: bool,
    /// What happened.
    pub happened: Arc<Happened>,
}

/// An event producer. Batches are numbered in the order they are created.
#[derive(Debug)]
pub struct Producer {
    /// Its name.
    pub name: String,
    /// Events of its largest batch.
    pub events_max: u64,
    /// The last sequence it used.
    pub last: u64,
}

/// Which batches are answered, starting at the oldest unanswered one.
#[derive(Debug)]
struct Answers {
    low: usize,
    there: Vec<bool>,
}

fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Noise {
    /// Sends all events of a phase, and returns when every batch is answered.
    ///
    /// # Panics
    /// A batch is rejected, or gets no answer within a minute.
    pub async fn tell(&self, producer: &mut Producer, events: &[Event]) {
        let mut rng =
            Chance::new(self.seed ^ producer.last.wrapping_mul(0x9e37_79b9) ^ events.len() as u64);
        let batches = self.cut(&mut rng, producer, events);
        let order = order(&mut rng, &batches);
        let answers = Arc::new(Mutex::new(Answers {
            low: 0,
            there: vec![false; batches.len()],
        }));

        let moved = Arc::new(Notify::new());
        let room = Arc::new(Semaphore::new(IN_FLIGHT));
        let mut batches: Vec<Option<FactBatch>> = batches.into_iter().map(Some).collect();
        let mut late: Vec<FactBatch> = Vec::new();
        let mut tasks = JoinSet::new();
        for at in order {
            loop {
                let answered = moved.notified();
                if at < answers.lock().unwrap().low + WINDOW {
                    break;
                }
                let moves = tokio::time::timeout(TIMEOUT, answered).await;
                assert!(moves.is_ok(), "{}: the window does not move", producer.name);
            }

            let permit = Arc::clone(&room).acquire_owned().await.unwrap();
            let batch = batches[at].take().unwrap();
            if rng.below(ONE_IN) == 0 {
                late.push(batch.clone());
            }
            let rng = Chance::new(rng.draw());
            let noise = self.clone();
            let answers = Arc::clone(&answers);
            let moved = Arc::clone(&moved);
            tasks.spawn(async move {
                noise.deliver(rng, batch).await;
                let mut answers = answers.lock().unwrap();
                answers.there[at] = true;
                while answers.there.get(answers.low) == Some(&true) {
                    answers.low += 1;
                }
                drop((permit, answers));
                moved.notify_one();
            });

            while let Some(ended) = tasks.try_join_next() {
                ended.unwrap();
            }
        }

        while let Some(ended) = tasks.join_next().await {
            ended.unwrap();
        }
        for batch in late {
            self.repeat_late(batch).await;
        }
    }

    /// Sends events as one batch, with the usual faults.
    ///
    /// # Panics
    /// As [`Self::tell`].
    pub async fn tell_at_once(&self, producer: &mut Producer, events: &[Event]) {
        producer.last += 1;
        let mut batch = FactBatch {
            environment: ENVIRONMENT.to_owned(),
            producer: producer.name.clone(),
            sequence: producer.last,
            ..FactBatch::default()
        };
        for event in events {
            self.put(*event, &mut batch);
        }
        self.deliver(Chance::new(self.seed), batch).await;
    }

    fn cut(&self, rng: &mut Chance, producer: &mut Producer, events: &[Event]) -> Vec<FactBatch> {
        let mut batches = Vec::new();

        // Unary calls take one kind of event, so exposures and outcomes are batched separately.
        let mut open: [FactBatch; 2] = Default::default();
        let mut sizes = [1, 1];
        let mut close = |batch: &mut FactBatch| {
            producer.last += 1;
            batch.environment = ENVIRONMENT.to_owned();
            batch.producer.clone_from(&producer.name);
            batch.sequence = producer.last;
            batches.push(std::mem::take(batch));
        };

        for event in events {
            let kind = usize::from(!matches!(event.what, What::Exposure(_)));
            self.put(*event, &mut open[kind]);
            if open[kind].exposures.len() + open[kind].outcomes.len() >= sizes[kind] {
                close(&mut open[kind]);
                sizes[kind] = 1 + rng.below(producer.events_max) as usize;
            }
        }

        for batch in &mut open {
            if batch.exposures.len() + batch.outcomes.len() > 0 {
                close(batch);
            }
        }

        batches
    }

    fn put(&self, event: Event, batch: &mut FactBatch) {
        let unit = format!(
            "{}-{}",
            if event.stray { "stray" } else { "unit" },
            event.unit
        );

        let event_time = Some(Timestamp {
            seconds: self.begin + i64::from(event.second),
            nanos: 0,
        });

        let (metric, value) = match event.what {
            What::Exposure(arm) => {
                let experiment = EXPERIMENT.to_owned();
                let variant = variant(arm).to_owned();
                batch.exposures.push(Exposure {
                    experiment,
                    unit,
                    variant,
                    event_time,
                    ..Exposure::default()
                });

                return;
            }
            What::Converted => ("converted", None),
            What::Revenue(cents) => ("revenue", Some(f64::from(cents) / 100.0)),
            What::Views(views) => ("views", Some(f64::from(views))),
            What::Click => ("clicks", None),
            What::Error => ("errors", None),
            What::Unknown => ("never-set", None),
        };

        let metric = metric.to_owned();
        batch.outcomes.push(Outcome {
            metric,
            unit,
            value,
            event_time,
            ..Outcome::default()
        });
    }

    /// One batch, whatever happens to it, until it has an answer.
    async fn deliver(&self, mut rng: Chance, mut batch: FactBatch) {
        let begin = Instant::now();
        loop {
            assert!(
                begin.elapsed() < TIMEOUT,
                "{}/{} got no answer",
                batch.producer,
                batch.sequence
            );

            let trouble = rng.below(ONE_IN * 4);
            if trouble < 4 {
                add(&self.happened.lost_before);
                continue;
            }

            let answer = if trouble < 8 {
                add(&self.happened.doubled);
                let (one, other) = tokio::join!(self.send(&batch), self.send(&batch));
                one.or(other)
            } else {
                self.send(&batch).await
            };

            match answer {
                Ok(_) if (8..12).contains(&trouble) => {
                    add(&self.happened.lost_after);
                    if self.renames {
                        batch.producer = format!("{}-again-{}", batch.producer, batch.sequence);
                    }
                }
                Ok(()) => {
                    add(&self.happened.answered);
                    if trouble >= ONE_IN * 4 - 4 {
                        add(&self.happened.repeated);

                        // After a kill the answer may be missing; the node then has it all the same.
                        let _ = self.stream(&batch).await;
                    }

                    return;
                }
                Err(status) => {
                    assert!(
                        repeatable(&status),
                        "{}/{}: {status}",
                        batch.producer,
                        batch.sequence
                    );

                    add(&self.happened.broken);
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn send(&self, batch: &FactBatch) -> Result<(), Status> {
        self.call(batch.clone()).await.map(drop)
    }

    async fn call(&self, batch: FactBatch) -> Result<Response<ReportFactsResponse>, Status> {
        let FactBatch {
            environment,
            producer,
            sequence,
            exposures,
            outcomes,
        } = batch;

        let mut service = self.client.facts.clone();
        if outcomes.is_empty() {
            let request = ReportExposuresRequest {
                environment,
                producer,
                sequence,
                exposures,
            };

            service.report_exposures(request).await
        } else {
            let request = ReportOutcomesRequest {
                environment,
                producer,
                sequence,
                outcomes,
            };

            service.report_outcomes(request).await
        }
    }

    /// Sends the batch through the streaming call.
    async fn stream(&self, batch: &FactBatch) -> Result<(), Status> {
        let answer = self
            .client
            .facts
            .clone()
            .stream_facts(tokio_stream::iter([batch.clone()]))
            .await?
            .into_inner();
        match answer.refused.first() {
            None => Ok(()),
            Some(refused) => Err(Status::internal(format!(
                "{}: {}",
                refused.code, refused.message
            ))),
        }
    }

    /// Resends a batch from an earlier phase, which must be a duplicate or too old.
    async fn repeat_late(&self, batch: FactBatch) {
        // Another producer may still be sending when the node is killed.
        let answer = answered(TIMEOUT, || self.call(batch.clone())).await;
        match answer {
            Ok(answer) => {
                let told_again = answer
                    .verdicts
                    .iter()
                    .any(|one| one.verdict() == Verdict::Duplicate);
                assert!(answer.duplicate || self.renames, "{answer:?}");
                assert!(!told_again || answer.counted == 0, "{answer:?}");
                add(&self.happened.late_repeats[0]);
            }
            Err(status) => {
                assert_eq!(status.code(), Code::OutOfRange, "{status}");
                add(&self.happened.late_repeats[1]);
            }
        }
    }
}

/// The sending order. Some batches are delayed by less than a window, so the oldest unanswered one stays
/// within a window of any batch sent.
fn order(rng: &mut Chance, batches: &[FactBatch]) -> Vec<usize> {
    let turn = |(at, batch): (usize, &FactBatch)| {
        let delay_max = if batch.exposures.is_empty() {
            WINDOW
        } else {
            EXPOSURES_DELAY_MAX
        };

        let delayed = rng.below(DELAYED_ONE_IN) == 0;
        (
            at + if delayed {
                rng.below(delay_max as u64) as usize
            } else {
                0
            },
            at,
        )
    };

    let mut turns: Vec<(usize, usize)> = batches.iter().enumerate().map(turn).collect();
    turns.sort_unstable();
    turns.into_iter().map(|(_, at)| at).collect()
}
