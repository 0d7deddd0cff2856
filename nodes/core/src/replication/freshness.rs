//! Linearizable control-plane reads: any node's response includes everything acknowledged before the request.
//!
//! ```text
//!   request ── about evaluation, events, this node ─────────────────────────────> served
//!           └─ about flags, experiments, decisions ... ── barrier, with timeout > served
//!                                                              └ no leader ─────> served, marked as possibly stale
//! ```
//!
//! Writes pass the barrier too, because they are completed from local state and authorized against the
//! current tokens. So do events that name something unknown on this node. A single-node cluster needs no
//! barrier.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use featureops_state::State;
use tokio::sync::Mutex;

use crate::Core;
use crate::refusal::Failure;

/// Metadata of an answer that may lack what was acknowledged elsewhere.
pub const STALE: (HeaderName, HeaderValue) = (
    HeaderName::from_static(featureops_proto::STALE_HEADER),
    HeaderValue::from_static("true"),
);
/// The header with the log position of the state that an evaluation read.
pub const POSITION: HeaderName = HeaderName::from_static("featureops-position");
/// A proxy's request header. A node that may be behind then answers with status 503, so that the proxy asks another.
pub const IF_CURRENT: HeaderName = HeaderName::from_static("featureops-if-current");
/// The leader ticks twice a second, and an election takes about one.
const CURRENT_MS: i64 = 3_000;
/// How far a node's clock may be ahead of the leader's.
const SKEW_MS: i64 = 2_000;
/// Timeout of the read barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
const OURS: &str = "/featureops.v1.";
/// Methods that are about this node, which serves them also before it has the cluster's state.
pub const ABOUT_NODE: &[&str] = &[
    "AdministrationService/GetNodeHealth",
    "ClusterService/GetCluster",
    "ClusterService/InitializeCluster",
    "ClusterService/JoinCluster",
    "UpgradeService/GetUpgradePlan",
];
/// Services and methods that skip this barrier. Evaluation never waits, and the others use their own where
/// needed.
const WITHOUT_BARRIER: &[&str] = &[
    "BackupService/StreamBackup",
    "EvaluationService/",
    "FactService/",
    "RelayService/",
    "TrackingService/",
];

/// Whether evaluations of a state with this log time are at most seconds behind the cluster. It asks nobody.
///
/// The monotonic clock shows ticks that have stopped, and the wall clock shows old ones that a node is catching up on.
#[must_use]
pub fn is_current(core: &Core, log_time_ms: i64) -> bool {
    let monotonic_ms = core.clock.monotonic_ms();
    if let Some(mirror) = core.mirror.get() {
        return mirror.is_current(monotonic_ms);
    }
    let silent_ms = core.log_clock.now_ms(log_time_ms, monotonic_ms) - log_time_ms;
    let age_ms = core.plausible_time_ms(log_time_ms) - log_time_ms;
    // Nothing can have been acknowledged without a sole voter.
    let is_sole_voter = || {
        let health = core.replica.health();
        core.replica.member().is_alone() && health.excluded.is_none()
    };
    silent_ms.max(age_ms - SKEW_MS) <= CURRENT_MS || is_sole_voter()
}

/// The published position, and whether it is current.
#[must_use]
pub fn status(core: &Core) -> (u64, bool) {
    let snapshot = &core.publisher.load().snapshot;
    (
        snapshot.position(),
        is_current(core, snapshot.log_time_ms()),
    )
}

/// Coalesces concurrent barriers: one request asks the leader, and those that arrived before it started share
/// the result.
#[derive(Debug, Default)]
pub struct Barrier {
    came: AtomicU64,
    served: Mutex<u64>,
}

/// Waits until everything acknowledged before the call is published here. Returns whether it had to ask.
///
/// # Errors
/// No leader confirmed the position, or this node timed out.
pub async fn publish(core: &Core) -> Result<bool, Failure> {
    if core.replica.member().is_alone() {
        return Ok(false);
    }
    let Barrier { came, served } = &core.barrier;
    let ticket = came.fetch_add(1, Ordering::AcqRel).saturating_add(1);
    let published = async {
        let mut served = served.lock().await;
        if *served < ticket {
            let upto = came.load(Ordering::Acquire);
            core.replica.current().await?;
            if !core
                .publisher
                .reach(core.replica.read(State::position), BARRIER_TIMEOUT)
                .await
            {
                return Err(late());
            }

            *served = upto;
        }

        Ok(true)
    };

    tokio::time::timeout(BARRIER_TIMEOUT, published)
        .await
        .unwrap_or_else(|_| Err(late()))
}

fn late() -> Failure {
    Failure::NotReady("this node timed out confirming that its state is current".to_owned())
}

/// Waits until the local state is as current as the method requires, and returns whether it is.
pub async fn reach(core: &Core, path: &str) -> bool {
    let Some(method) = path.strip_prefix(OURS) else {
        return true;
    };
    let rests_on_now = !ABOUT_NODE.contains(&method)
        && !WITHOUT_BARRIER
            .iter()
            .any(|prefix| method.starts_with(prefix));
    if !rests_on_now || core.replica.member().is_alone() {
        return true;
    }
    let reached = tokio::time::timeout(BARRIER_TIMEOUT, core.replica.current()).await;
    matches!(reached, Ok(Ok(())))
}
