//! Takes a relay's events into its queue, and sends the queue to a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::http::HeaderMap;
use featureops_actors::supervisor::{self, idle};
use featureops_core::access::grant::Grant;
use featureops_core::replication::freshness;
use featureops_core::{refusal, request};
use featureops_proto::timestamp;
use featureops_proto::v1::{
    LocalEvaluation, RelayedBatch, ReportActivityRequest, ReportRelayRequest, Token,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Code, Status};

use super::Relay;
use super::gateway::is_too_large;
use super::upstream::describe;
use crate::fronts::context::Overlay;
use crate::host::Host;
use crate::services::relay::MAX_BATCHES;

/// A relay that is killed loses the exposures of at most this time. They are also saved before every tracked event.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(500);
/// How long a read waits for earlier exposures to reach a node.
const SENDING: Duration = Duration::from_secs(1);
const MAX_UNSAVED_BYTES: usize = 16 << 20;
const BATCH_READS: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;
/// Plain reads per save that go to the node with their context, for its sample of users.
const SAMPLED_READS: u32 = 1;

/// The relay's own evaluations that a node must hear of, until they are saved.
#[derive(Default)]
pub(super) struct Reads {
    unsaved: Mutex<Unsaved>,
    samples_left: AtomicU32,
}

#[derive(Default)]
struct Unsaved {
    reads: Vec<LocalEvaluation>,
    bytes: usize,
    dropped: u64,
}

impl Reads {
    pub(super) fn add(&self, read: LocalEvaluation) {
        let bytes = read.encoded_len();
        let mut unsaved = self.unsaved.lock();
        if unsaved.bytes + bytes > MAX_UNSAVED_BYTES {
            unsaved.dropped += 1;
        } else {
            unsaved.bytes += bytes;
            unsaved.reads.push(read);
        }
    }

    pub(super) fn wants_sample(&self) -> bool {
        self.samples_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            })
            .is_ok()
    }
}

/// The reads take their place in the queue before this returns.
pub(super) fn save_reads<'a>(relay: &'a Relay, host: &Host) -> impl Future<Output = ()> + use<'a> {
    let Unsaved { reads, dropped, .. } = std::mem::take(&mut *relay.reads.unsaved.lock());
    if dropped > 0 {
        relay.drop_events(dropped, "exposures arrive faster than the disk takes them");
    }
    let mut reads = reads.into_iter().peekable();
    let mut saves = Vec::new();
    while reads.peek().is_some() {
        let mut evaluations = Vec::new();
        let mut bytes = 0;
        while let Some(read) =
            reads.next_if(|_| evaluations.len() < BATCH_READS && bytes < BATCH_BYTES)
        {
            bytes += read.encoded_len();
            evaluations.push(read);
        }

        let batch_id = format!(
            "{:016x}{:016x}",
            host.entropy.next_u64(),
            host.entropy.next_u64()
        );

        let count = evaluations.len() as u64;
        let activity = ReportActivityRequest {
            batch_id,
            evaluations,
            ..Default::default()
        };

        let saved = relay.queue.push(RelayedBatch {
            caller: None,
            activity: Some(activity),
            counted: true,
            ..RelayedBatch::default()
        });

        saves.push(async move {
            saved
                .await
                .unwrap_or_else(|reason| relay.drop_events(count, &reason))
        });
    }

    async move { drop(join_all(saves).await) }
}

/// Waits briefly until a node has the reads so far.
pub(super) async fn send_reads(relay: &Relay, host: &Host) {
    save_reads(relay, host).await;
    // In a task, so that a caller who leaves does not interrupt a write.
    let queue = relay.queue.clone();
    let _ = tokio::spawn(async move { queue.sent(SENDING).await }).await;
}

impl Relay {
    /// Returns once a caller's batch is on disk, with the caller's rights, its context headers and the events' times.
    pub(crate) async fn track(
        &self,
        host: &Host,
        mut activity: ReportActivityRequest,
        headers: &HeaderMap,
        grant: Option<&Grant>,
    ) -> Result<(), Status> {
        if request::environment(&activity.environment, "environment")? != self.environment {
            let fix = format!(
                "is not served by this relay, which serves '{}'",
                self.environment
            );

            return Err(refusal::invalid("environment", &activity.environment, fix));
        }

        // A node would refuse the batch only after the sender has been answered.
        let limit = host.limits.request_bytes;
        if activity.encoded_len() > limit {
            return Err(Status::out_of_range(format!(
                "the request has more than {limit} bytes once its broken text is replaced; split it into smaller ones"
            )));
        }

        let now_ms = host.clock.unix_ms();
        host.connectors.clocks.correct(&mut activity, now_ms);
        let times = activity
            .outcomes
            .iter_mut()
            .map(|outcome| &mut outcome.event_time);

        for time in times.chain(
            activity
                .evaluations
                .iter_mut()
                .map(|evaluation| &mut evaluation.event_time),
        ) {
            time.get_or_insert(timestamp(now_ms));
        }

        let caller = grant.map(|grant| Token {
            roles: grant.roles().iter().map(|role| i32::from(*role)).collect(),
            flag_prefix: grant.flag_prefix().to_owned(),
            client_flags_only: grant.client_flags_only(),
            ..Token::default()
        });

        let events = (activity.outcomes.len() + activity.evaluations.len()) as u64;
        let context_headers = Overlay::of(host).headers_among(headers);
        let exposures = save_reads(self, host);
        let saved = self.queue.push(RelayedBatch {
            caller,
            activity: Some(activity),
            counted: false,
            context_headers,
        });

        let ((), saved) = tokio::join!(exposures, saved);
        saved.map_err(|reason| {
            self.counters
                .refused_events
                .fetch_add(events, Ordering::Relaxed);
            Status::unavailable(reason)
        })
    }
}

pub(super) async fn keep_saving(relay: Arc<Relay>, host: Arc<Host>) {
    loop {
        // Samples are of no use later, and must not take the room of events.
        let is_flowing = freshness::status(&host).1 && relay.queued_bytes() == 0;
        relay.reads.samples_left.store(
            if is_flowing { SAMPLED_READS } else { 0 },
            Ordering::Relaxed,
        );
        supervisor::sleep(SAVE_INTERVAL).await;
        idle(save_reads(&relay, &host)).await;
    }
}

/// Sends batches in one report, or in several if a gateway refuses its size.
///
/// Each batch has an id, so it counts once if all are sent again after a failure.
async fn send_batches(relay: &Relay, host: &Host, all: &[RelayedBatch]) -> Result<(), Status> {
    let mut waiting = vec![all];
    while let Some(batches) = waiting.pop() {
        let report = ReportRelayRequest {
            parent: relay.parent(),
            batches: batches.to_vec(),
            send_time: Some(timestamp(host.clock.unix_ms())),
            sender: relay.name.clone(),
            ..Default::default()
        };

        match relay.upstream.report(report).await {
            Ok(answer) if answer.rejected_events > 0 => {
                relay.drop_events(answer.rejected_events, &answer.problem)
            }
            Ok(_) => {}
            Err(status) if is_too_large(&status) && batches.len() > 1 => {
                let (older, newer) = batches.split_at(batches.len() / 2);
                waiting.extend([newer, older]);
            }
            Err(status) => return Err(status),
        }
    }
    Ok(())
}

/// Returns whether there was something to send, or why it stays in the queue.
pub(super) async fn send_oldest(relay: &Relay, host: &Host) -> Result<bool, String> {
    // After a refusal the first file is sent alone, so that nothing else is dropped with it.
    for most in [MAX_BATCHES, 1] {
        let oldest = relay
            .queue
            .oldest(most)
            .await
            .map_err(|error| format!("cannot read the queue: {error}"))?;

        if oldest.files == 0 {
            return Ok(false);
        }
        let activities = oldest.batches.iter().flat_map(|batch| &batch.activity);
        let events: usize = activities
            .map(|activity| activity.outcomes.len() + activity.evaluations.len())
            .sum();

        match send_batches(relay, host, &oldest.batches).await {
            Ok(()) if oldest.is_damaged => relay.drop_events(
                1,
                "a file of the queue is damaged, so their number is not known",
            ),
            Ok(()) => {}
            Err(status) if !matches!(status.code(), Code::InvalidArgument | Code::OutOfRange) => {
                return Err(describe(&status));
            }
            Err(_) if oldest.files > 1 => continue,
            Err(status) => relay.drop_events(events as u64, status.message()),
        }

        relay.queue.remove(oldest.files).await;
        break;
    }

    Ok(true)
}

pub(super) async fn keep_sending(relay: Arc<Relay>, host: Arc<Host>) {
    let mut is_failing = false;
    loop {
        idle(relay.queue.filled()).await;
        let sent = idle(send_oldest(&relay, &host)).await;
        match (std::mem::replace(&mut is_failing, sent.is_err()), &sent) {
            (_, Err(problem)) => relay.upstream.warn(format!(
                "cannot send events, so they stay in the queue: {problem}"
            )),
            (true, Ok(_)) => {
                tracing::info!(bytes = relay.queued_bytes(), "sending the queue again")
            }
            _ => {}
        }
        if is_failing {
            supervisor::sleep(RETRY).await;
        }
    }
}
