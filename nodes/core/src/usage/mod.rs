//! Usage tracking: evaluations are counted in memory, and only their sums enter the log.

pub(crate) mod attributes;
mod counters;
pub(crate) mod distinct;
pub mod read;
pub mod relayed;
mod requests;
pub mod rule_attributes;
pub mod sample;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use counters::{Counters, Series};
pub use distinct::daily_users;
use featureops_actors::supervisor;
use featureops_cluster::environment::Entropy;
use featureops_evaluation::{CompiledFlag, Context, Evaluation};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{EvaluationError, LocalEvaluation, Reason};
use featureops_state::guards::series::EVALUATIONS;
use featureops_state::learning::{FREQUENT_KEYS, KEYLESS, TRAFFIC, USAGE, USERS};
use featureops_state::relays::WRONG_TYPES;
use sample::Samples;
use tokio::sync::Mutex;

use crate::Core;
use crate::gather::{Gatherer, answer_peers};
use crate::publish::view::View;
use crate::refusal::clip;
use crate::store::AggregateWriter;

const FLUSH_INTERVAL: Duration = Duration::from_secs(30);
/// How long a read or a shutdown waits for this node's counts to reach the log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_KEY_BYTES: usize = 128;
/// Kinds of client in the traffic aggregate.
const SINGLE: &str = "single";
const BULK: &str = "bulk";
const IN_PROCESS: &str = "in-process";

/// One node's unsent counts and its samples of contexts.
pub struct Usage {
    enabled: AtomicBool,
    counters: Counters,
    pub samples: Samples,
    pub(crate) gatherer: Gatherer,
    writers: Mutex<[AggregateWriter; 7]>,
}

impl Usage {
    pub(crate) fn new(node: u64, entropy: &dyn Entropy) -> Self {
        let writer = |kind| AggregateWriter::new(kind, node, entropy.next_u64());
        Self {
            enabled: AtomicBool::new(true),
            counters: Counters::new(entropy.next_u64()),
            samples: Samples::default(),
            gatherer: Gatherer::default(),
            writers: Mutex::new(
                [
                    &USAGE,
                    &TRAFFIC,
                    &USERS,
                    &KEYLESS,
                    &FREQUENT_KEYS,
                    &WRONG_TYPES,
                    &EVALUATIONS,
                ]
                .map(writer),
            ),
        }
    }

    /// Switches the tracking of single-flag evaluations, so that a benchmark can measure its cost.
    pub fn set_enabled(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::Relaxed);
    }
}

/// Counts a request for one flag.
pub fn evaluated(view: &View<'_>, key: &str, context: &Context<'_>, evaluation: &Evaluation<'_>) {
    let usage = &view.host().usage;
    if evaluation.error == Some(EvaluationError::FlagNotFound) {
        unknown(view, key);
    } else if usage.enabled.load(Ordering::Relaxed) {
        let labels = [
            view.environment(),
            key,
            evaluation.variant.unwrap_or_default(),
        ];
        usage.counters.add(Series::Flag, &labels, view.stamp_ms());
        usage.samples.offer(view, Some(key), context);
        if evaluation.reason == Reason::Default
            && let Some(flag) = view.flag(key)
        {
            note_missing_key(view, flag, context, evaluation);
        }
    }
}

/// Counts an answer that is the default only because the context does not say who the user is.
#[inline]
pub fn note_missing_key(
    view: &View<'_>,
    flag: &CompiledFlag,
    context: &Context<'_>,
    evaluation: &Evaluation<'_>,
) {
    if evaluation.reason == Reason::Default && flag.lacks_unit(context) {
        view.host().usage.counters.add(
            Series::Keyless,
            &[flag.environment(), flag.key()],
            view.stamp_ms(),
        );
    }
}

/// Counts reads that got the code default because they asked for another type than the flag has.
pub fn wrong_type(view: &View<'_>, key: &str, reads: u64) {
    view.host().usage.counters.add_many(
        Series::WrongType,
        &[view.environment(), key],
        view.stamp_ms(),
        reads,
    );
}

/// Counts evaluations that an SDK answered locally.
pub fn reported(view: &View<'_>, local: &LocalEvaluation, context: &Context<'_>) {
    let Some(flag) = view.flag(&local.flag) else {
        return unknown(view, &local.flag);
    };

    // Only defined variants become labels, so that a client cannot fill the table.
    let variant = if flag.has_variant(&local.variant) {
        local.variant.as_str()
    } else {
        ""
    };

    let usage = &view.host().usage;
    let labels = [view.environment(), &local.flag, variant];
    usage.counters.add_many(
        Series::Flag,
        &labels,
        view.stamp_ms(),
        local.count.max(1).into(),
    );

    if local.wrong_type {
        wrong_type(view, &local.flag, local.count.max(1).into());
    }

    // A read that was only counted says nothing about who made it.
    if local.context.is_some() {
        usage.samples.offer(view, Some(&local.flag), context);
    }
}

/// Counts a request for an undefined or archived key.
pub fn unknown(view: &View<'_>, key: &str) {
    let bounded = |text: &str| {
        if text.len() > MAX_KEY_BYTES {
            clip(text)
        } else {
            text.to_owned()
        }
    };
    view.host().usage.counters.add(
        Series::Unknown,
        &[&bounded(view.environment()), &bounded(key)],
        view.stamp_ms(),
    );
}

/// Counts a request for all flags, which does not show which of them the client reads.
pub fn evaluated_all(view: &View<'_>, context: &Context<'_>) {
    let usage = &view.host().usage;
    if view.has_flags() {
        usage.counters.add(
            Series::Traffic,
            &[view.environment(), BULK],
            view.stamp_ms(),
        );
        usage.samples.offer(view, None, context);
    }
}

/// Notes a client that fetches definitions and evaluates them itself.
pub fn synced(core: &Core, environments: &[String]) {
    for environment in environments {
        core.usage.counters.add(
            Series::Traffic,
            &[environment, IN_PROCESS],
            core.log_time_ms(),
        );
    }
}

/// Notes such a client every hour until it is dropped: a sync stream can be silent for months.
pub async fn keep_synced(core: &Core, environments: Vec<String>) {
    loop {
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        synced(core, &environments);
    }
}

/// Sends this node's counts to the log. What is not acknowledged in time is sent by a later call and counts once.
pub async fn flush(core: &Core) {
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, send(core)).await;
}

/// The telemetry period, if the flag with these labels has a rollout. Its guard compares its evaluations with its requests.
fn rollout_period_ms(core: &Core, labels: &[String]) -> Option<i64> {
    let [environment, flag, _] = labels else {
        return None;
    };
    core.replica.read(|state| {
        state
            .rollout_stage(environment, flag)
            .map(|_| state.telemetry_period_ms())
    })
}

async fn send(core: &Core) {
    let mut writers = core.usage.writers.lock().await;
    let [
        flags,
        traffic,
        users,
        keyless,
        frequent,
        wrong_types,
        evaluations,
    ] = &mut *writers;

    let (unknown_keys, others): (Vec<_>, Vec<_>) = core
        .usage
        .counters
        .drain()
        .partition(|(series, _)| *series == Series::Unknown);

    // A writer's buffer is bounded, so the keys that matter most go first.
    for (series, count) in counters::most_frequent_first(unknown_keys).chain(others) {
        let values = [count.requests as f64, count.last_ms as f64];
        let writer = match series {
            Series::Flag => {
                let environment = count.labels.first().cloned().unwrap_or_default();
                traffic.add(vec![environment, SINGLE.to_owned()], count.last_ms, &values);
                if let Some(period_ms) = rollout_period_ms(core, &count.labels) {
                    let start_ms = count.last_ms - count.last_ms % period_ms;
                    evaluations.add(count.labels.clone(), start_ms, &[count.requests as f64]);
                }

                &mut *flags
            }
            Series::Unknown => {
                frequent.add(
                    count.labels,
                    count.last_ms,
                    &[values.as_slice(), &[0.0]].concat(),
                );

                continue;
            }
            Series::Traffic => &mut *traffic,
            Series::Keyless => &mut *keyless,
            Series::WrongType => &mut *wrong_types,
        };

        writer.add(count.labels, count.last_ms, &values);
    }

    core.usage.samples.report_users(users);
    if core.replica.health().leader.is_none() {
        return;
    }
    for writer in writers.iter_mut() {
        if let Err(status) = writer.flush(&core.replica).await {
            tracing::debug!(error = status.message(), "usage counts will be sent again");
        }
    }
}

pub(crate) async fn keep_flushing(core: Arc<Core>) {
    let mut sent_ms = core.clock.unix_ms();
    loop {
        let period = Duration::from_millis(
            core.replica
                .read(|state| state.telemetry_period_ms())
                .unsigned_abs(),
        );
        let interval = FLUSH_INTERVAL.min(period / 2);
        // A changed period takes effect within a second.
        supervisor::sleep(interval.min(Duration::from_secs(1))).await;
        let now_ms = core.clock.unix_ms();
        if Duration::from_millis(now_ms.abs_diff(sent_ms)) >= interval {
            sent_ms = now_ms;
            send(&core).await;
        }
    }
}

pub(crate) async fn keep_samples_current(core: Arc<Core>) {
    loop {
        // Repeated, because the handler is lost when the data folder is reopened after a disk error.
        answer_peers(&core);
        supervisor::sleep(Duration::from_secs(1)).await;
        core.usage.samples.refresh(&core.replica);
    }
}

/// Days since the Unix epoch.
pub const fn day_of(time_ms: i64) -> i64 {
    time_ms.div_euclid(DAY_MS)
}
