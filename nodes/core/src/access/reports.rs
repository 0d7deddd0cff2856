//! Reports this process's uses of tokens, and its applications, to the cluster's record.
//!
//! News goes out at once, and later times of what is known every half minute. What was not acknowledged is sent again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_proto::log::ReceivedUses;
use featureops_proto::v1::{TokenUses, UsesReport};
use featureops_state::uses;
use tokio::time::timeout;
use tonic::Status;

use crate::{Core, store};

/// The log time between two reports without news.
const INTERVAL_MS: u64 = uses::LATE_MS.unsigned_abs() / 2;
/// The shortest time between two reports.
const PACE: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_secs(5);
const NODE_RETRY: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read or a shutdown waits for a report.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// What this process has reported.
#[derive(Default)]
pub(super) struct Progress {
    start: Option<Start>,
    /// Absent before the first acknowledged report.
    last: Option<Reported>,
    has_stopped: bool,
}

#[derive(Clone, Copy)]
struct Start {
    boot: u64,
    monotonic_ms: u64,
}

struct Reported {
    news: u64,
    log_ms: i64,
    is_last: bool,
    /// The last use of each secret, by key id.
    secrets: BTreeMap<String, i64>,
}

/// The uses that differ from those in `last`, and the times of all secrets.
fn unreported(core: &Core, last: Option<&Reported>) -> (Vec<TokenUses>, BTreeMap<String, i64>) {
    let mut tokens = core.access.sightings.table.lock().unreported();
    let mut secrets = BTreeMap::new();
    let now_ms = core.log_time_ms();
    for (key_id, key) in core.access.keys.load().iter() {
        let use_ms = key.grant.last_use_ms();
        if use_ms == 0 {
            continue;
        }
        secrets.insert(key_id.clone(), use_ms);

        if last.and_then(|last| last.secrets.get(key_id)) != Some(&use_ms) {
            let uses = tokens.entry(key.grant.id().to_owned()).or_default();
            key.grant.id().clone_into(&mut uses.token);
            // During an unconfirmed jump of the clock, a use can be far ahead of log time.
            uses.secrets.insert(key_id.clone(), use_ms.min(now_ms));
        }
    }
    (tokens.into_values().collect(), secrets)
}

/// Sends a report if one is due. `send` and this function return whether the cluster is then up to date.
async fn report<F: Future<Output = bool>>(core: &Core, send: impl FnOnce(UsesReport) -> F) -> bool {
    let sightings = &core.access.sightings;
    let mut progress = core.access.progress.lock().await;
    let start = *progress.start.get_or_insert_with(|| Start {
        boot: core.clock.unix_ms().unsigned_abs().max(1),
        monotonic_ms: core.clock.monotonic_ms(),
    });

    let news = sightings.news();
    let log_ms = core.publisher.load().snapshot.log_time_ms();
    let is_last = progress.has_stopped;
    let is_due = progress.last.as_ref().is_none_or(|last| {
        last.news != news || last.is_last != is_last || last.log_ms.abs_diff(log_ms) >= INTERVAL_MS
    });
    if !is_due {
        return true;
    }

    let (tokens, secrets) = unreported(core, progress.last.as_ref());
    let report = UsesReport {
        boot: start.boot,
        uptime_ms: core.clock.monotonic_ms().saturating_sub(start.monotonic_ms),
        stopped: is_last,
        tokens: tokens.clone(),
        ..UsesReport::default()
    };
    if !send(report).await {
        return false;
    }

    sightings.table.lock().confirm(&tokens, core.log_time_ms());
    progress.last = Some(Reported {
        news,
        log_ms,
        is_last,
        secrets,
    });
    true
}

/// Reports for ever. `send` returns whether the cluster has recorded a report.
pub async fn keep_reporting<F: Future<Output = bool>>(
    core: &Core,
    retry: Duration,
    send: impl Fn(UsesReport) -> F,
) {
    loop {
        if !report(core, &send).await {
            supervisor::sleep(retry).await;
            continue;
        }
        supervisor::sleep(PACE).await;
        let has_news = core.access.sightings.has_news.notified();
        let _ = supervisor::idle(timeout(POLL, has_news)).await;
    }
}

/// Sends the last report. Call it once no request is served.
pub async fn report_last<F: Future<Output = bool>>(
    core: &Core,
    send: impl FnOnce(UsesReport) -> F,
) {
    let sent = async {
        core.access.progress.lock().await.has_stopped = true;
        report(core, send).await
    };
    let _ = timeout(FLUSH_TIMEOUT, sent).await;
}

/// Merges a node's or a relay's report into the record.
///
/// # Errors
/// The write failed.
pub async fn record(core: &Core, received: &ReceivedUses) -> Result<(), Status> {
    let command = uses::merge_command(received);
    let proposed = store::propose(&core.replica, "uses", command);
    let done = timeout(PROPOSE_TIMEOUT, proposed).await;
    done.map_err(|_| Status::unavailable("the cluster did not record the uses in time"))?
        .map(drop)
}

fn can_record(core: &Core) -> bool {
    core.replica.health().leader.is_some() && !core.is_blank()
}

async fn send_from_node(core: &Core, report: UsesReport) -> bool {
    let received = ReceivedUses {
        node: core.replica.health().node,
        environment: String::new(),
        report: Some(UsesReport {
            starts: core.replica.member().starts(),
            ..report
        }),
    };
    can_record(core) && record(core, &received).await.is_ok()
}

pub(crate) async fn keep_node_reporting(core: Arc<Core>) {
    keep_reporting(&core, NODE_RETRY, |uses| send_from_node(&core, uses)).await;
}

/// Brings this node's news into the record, before the node answers from it.
pub async fn flush(core: &Core) {
    if can_record(core) {
        let sent = report(core, |uses| send_from_node(core, uses));
        let _ = timeout(FLUSH_TIMEOUT, sent).await;
    }
}

/// Sends a node's last report.
pub async fn close(core: &Core) {
    if can_record(core) {
        report_last(core, |uses| send_from_node(core, uses)).await;
    }
}
