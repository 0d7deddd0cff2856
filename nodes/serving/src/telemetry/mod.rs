//! Incoming telemetry: the receivers, and the task that moves their sums into the log.
//!
//! The receivers add each measurement to this node's sums. A background task writes those to the log twelve times a period.
//! Only bounded sums are replicated, and never the spans themselves.

mod admission;
mod metric_types;
pub mod receivers;
mod relay;
pub mod report;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use featureops_actors::supervisor::{self, Task};
use featureops_cluster::environment::Entropy;
use featureops_core::store::{self, AggregateWriter, LossWriter};
use featureops_state::State;
use featureops_state::guards::losses::{ANY, Affected, Feed, Loss};
use featureops_state::store::put_record;
use featureops_state::telemetry::TOTALS;
use featureops_telemetry::{
    Collector, DETAILED_KINDS, GUARDED_KINDS, KINDS, Measurement, SERVICE_KINDS, TRACE_KINDS,
};
use tokio::sync::Mutex;

use self::admission::Admission;
use self::metric_types::MetricTypes;
use crate::host::Host;

const FLUSHES_PER_PERIOD: i64 = 12;
/// Sums are written to the log in rounds.
/// The small sums that guardrails read go in every round, and the large, detailed ones in one round of this many.
const FLUSHES_PER_DETAIL: i64 = 3;
/// How long a read waits for this node's sums to reach the log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for them. That outlasts an election.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_RETRY: Duration = Duration::from_millis(100);

/// The telemetry that this node has received and not yet written to the log.
pub struct Telemetry {
    collector: Collector,
    admission: Admission,
    types: MetricTypes,
    losses: Mutex<LossWriter>,
    /// The writers that send sums to the log. There is one for each kind of sums, such as the sums by route.
    writers: Mutex<Vec<AggregateWriter>>,
    warned_minute: AtomicI64,
    /// The leader last asked for one trace in this many.
    one_in: std::sync::atomic::AtomicU32,
}

impl Telemetry {
    pub fn new(node: u64, entropy: &dyn Entropy) -> Self {
        let kinds = GUARDED_KINDS
            .into_iter()
            .chain(KINDS)
            .chain(SERVICE_KINDS)
            .chain(DETAILED_KINDS)
            .chain(TRACE_KINDS);
        Self {
            collector: Collector::default(),
            admission: Admission::default(),
            types: MetricTypes::new(node, entropy.next_u64()),
            losses: Mutex::new(LossWriter::new(
                Feed::Telemetry,
                node,
                [entropy.next_u64(), entropy.next_u64()],
            )),
            writers: Mutex::new(
                kinds
                    .map(|kind| AggregateWriter::new(kind, node, entropy.next_u64()))
                    .collect(),
            ),
            warned_minute: AtomicI64::new(0),
            one_in: 1.into(),
        }
    }

    /// The traces in this node's memory. It waits for the request that is being decoded.
    pub fn traces_kept(&self) -> featureops_telemetry::TracesKept {
        self.collector.traces_kept()
    }

    /// Adds a measurement to the total over all traffic and to each of its variants.
    pub fn record(&self, environment: &str, measurement: &Measurement<'_>) {
        self.collector.record(environment, measurement);
    }
}

/// Sends this node's sums to the log. What is not acknowledged in time is sent by a later call and counts once.
pub async fn flush(host: &Host) {
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, Box::pin(send(host, true))).await;
}

/// Stops taking telemetry, also from other nodes, and stores all that was acknowledged.
pub async fn close(host: &Host) {
    let store_all = async {
        host.telemetry.admission.close().await;
        // The second round stores what the first one has lost.
        for _ in 0..2 {
            while !send(host, true).await {
                tokio::time::sleep(CLOSE_RETRY).await;
            }
        }
        report_harmed_users(host).await;
        host.telemetry.losses.lock().await.confirm(host, true).await
    };

    let stored = tokio::time::timeout(CLOSE_TIMEOUT, Box::pin(store_all)).await;
    if !matches!(stored, Ok(Ok(()))) {
        tracing::warn!("telemetry may have been lost during shutdown");
    }
}

/// Returns whether all sums that it took are stored.
async fn send(host: &Host, with_details: bool) -> bool {
    let mut writers = host.telemetry.writers.lock().await;
    let mut losses = host.telemetry.losses.lock().await;
    let collector = &host.telemetry.collector;
    let mut lost = 0_usize;
    let mut all = Vec::from(collector.drain_guarded());
    let now_ms = host.log_time_ms();
    for environment in all
        .iter()
        .flatten()
        .filter_map(|point| point.labels.first())
    {
        losses.note_sums(environment, now_ms);
    }

    if with_details {
        let services = collector.drain_services();
        let detailed = collector.drain_detailed();
        let traces = collector.drain_traces();
        all.extend(collector.drain());
        all.extend(services);
        all.extend(detailed);
        all.extend(traces);
    }

    for (writer, points) in writers.iter_mut().zip(all) {
        for point in points {
            let environment = point.labels.first().cloned().unwrap_or_default();
            if !writer.add(point.labels, point.start_ms, &point.values) {
                if writer.is_guarded() {
                    collector.lose(&environment, Loss::NotStored, Affected::TELEMETRY, 1);
                }
                collector.count_lost(&environment, 1);
                lost += 1;
            }
        }
    }

    if lost > 0 {
        tracing::warn!(
            lost,
            "telemetry was dropped: the log is unavailable, or its labels are too long"
        );
    }

    losses.add(host, collector.take_losses());
    if host.replica.health().leader.is_none() {
        return writers.iter().all(AggregateWriter::is_empty);
    }

    let mut result = losses.flush(host).await;

    // A guardrail judges a period as soon as its sums are stored, so the sums follow the users and histograms.
    // In the other order, the failures of one bot would briefly look like those of many unknown users.
    let (guarded, others) = writers.split_at_mut(GUARDED_KINDS.len());
    for writer in guarded.iter_mut().rev().chain(others) {
        result = result.and(writer.flush(&host.replica).await);
    }
    result = result.and(host.telemetry.types.flush(host).await);
    if result.is_ok() {
        result = losses.confirm(host, false).await;
    }

    if let Err(status) = &result {
        tracing::debug!(error = status.message(), "telemetry will be sent again");
    }
    result.is_ok()
}

/// Stores the counts of harmed users that call for an action, so that the flag's guard can decide on them.
async fn report_harmed_users(host: &Host) {
    let mut findings = host
        .telemetry
        .collector
        .take_harmed_users(host.log_time_ms());

    if findings.is_empty() {
        return;
    }

    // The sums by route tell the owner where the harm is.
    send(host, true).await;

    // A flag has one record, which should end up with the finding that can roll it back.
    findings.sort_by_key(|finding| !finding.counts.may_be_cold);
    for finding in findings {
        let command = put_record(&finding.environment, &finding.flag, &finding.counts, "");
        if let Err(status) = store::propose(&host.replica, "telemetry", command).await {
            tracing::warn!(
                flag = finding.flag,
                error = status.message(),
                "harmed users will be reported again"
            );
        }
    }
}

/// The task that moves the sums into the log.
#[must_use]
pub fn task(host: &Arc<Host>) -> Task {
    Task::with("telemetry", host, run)
}

async fn run(host: Arc<Host>) {
    let mut last_flush = 0;
    let mut is_new = true;
    let mut was_follower = true;
    loop {
        // Repeated, because the handler is lost when the data folder is reopened after a disk error.
        host.replica
            .member()
            .set_relay_handler(relay::handler(&host));

        // A process before this one may have counted the series that it is about to see.
        let has_predecessor = std::mem::take(&mut is_new)
            && host
                .replica
                .read(|state| !state.aggregate_periods(&TOTALS).is_empty());

        let is_follower = relay::is_follower(&host);
        if !std::mem::replace(&mut was_follower, is_follower)
            && is_follower
            && host.telemetry.admission.was_used()
        {
            host.telemetry
                .collector
                .lose(ANY, Loss::Handover, Affected::SPANS, 1);
        }

        if has_predecessor || is_follower {
            host.telemetry.types.forget();
            host.telemetry.collector.forget_cumulative(
                host.log_time_ms()
                    .max(host.clock.unix_ms() * i64::from(has_predecessor)),
            );
        }

        let period_ms = host.replica.read(State::telemetry_period_ms);
        host.telemetry
            .collector
            .advance(host.log_time_ms(), period_ms);
        Box::pin(report_harmed_users(&host)).await;
        let interval_ms = (period_ms / FLUSHES_PER_PERIOD).max(1);

        // The flushes are numbered so that one with details follows the end of a period, just before guardrails judge it.
        let flush = host.clock.unix_ms() / interval_ms - 1;
        if flush != last_flush {
            send(
                &host,
                flush / FLUSHES_PER_DETAIL != last_flush / FLUSHES_PER_DETAIL,
            )
            .await;

            last_flush = flush;
        }

        // A changed period takes effect within a second.
        supervisor::sleep(Duration::from_millis(
            interval_ms.clamp(250, 1_000).unsigned_abs(),
        ))
        .await;
    }
}
