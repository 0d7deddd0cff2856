//! Reads of the control plane are of what was acknowledged anywhere before them, whichever node is asked.
//!
//! ```text
//!   request ── about evaluation, facts, this node ──────────────────────────────> served
//!           └─ about flags, experiments, decisions ... ── barrier, bounded ─────> served
//!                                                              └ no leader ─────> served, and says that it may be stale
//! ```
//!
//! Writes pass it, too: what they are completed with is read here before the log has them, and who sends them is judged by the tokens of
//! now. So do facts that name something unknown here. A node that is alone in its
//! cluster is what there is to know, and waits for nothing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use featureops_state::State;
use tokio::sync::Mutex;

use crate::Core;
use crate::refusal::Failure;

/// Metadata of an answer that may lack what was acknowledged elsewhere.
pub const STALE: (HeaderName, HeaderValue) =
    (HeaderName::from_static("featureops-stale"), HeaderValue::from_static("true"));
/// Longest wait for a leader that says what is current.
const PATIENCE: Duration = Duration::from_secs(2);
const OURS: &str = "/featureops.v1.";
/// Methods that are about this node, which serves them also before it has the cluster's state.
pub const ABOUT_NODE: &[&str] = &[
    "AdministrationService/GetNodeHealth",
    "ClusterService/GetCluster",
    "ClusterService/InitializeCluster",
    "ClusterService/JoinCluster",
    "UpgradeService/GetUpgradePlan",
];
/// Services and methods that do not wait here: evaluation never does, the others ask themselves where they must.
const OWN_DOOR: &[&str] =
    &["BackupService/StreamBackup", "EvaluationService/", "FactService/", "TrackingService/"];

/// Those who wait for one thing: one asks, and who came before it began goes with it.
#[derive(Debug, Default)]
pub struct Barrier {
    came: AtomicU64,
    served: Mutex<u64>,
}

/// Waits until what is published here holds everything acknowledged anywhere before the call; whether that took asking.
///
/// # Errors
/// Nobody can say what that is, or this node is short of time.
pub async fn publish(core: &Core) -> Result<bool, Failure> {
    if core.replica.member().is_alone() {
        return Ok(false);
    }
    let Barrier { came, served } = &core.barrier;
    let own = came.fetch_add(1, Ordering::AcqRel).saturating_add(1);
    let published = async {
        let mut served = served.lock().await;
        if *served < own {
            let upto = came.load(Ordering::Acquire);
            core.replica.current().await?;
            if !core.publisher.reach(core.replica.read(State::position), PATIENCE).await {
                return Err(late());
            }
            *served = upto;
        }
        Ok(true)
    };
    tokio::time::timeout(PATIENCE, published).await.unwrap_or_else(|_| Err(late()))
}

fn late() -> Failure {
    Failure::NotReady("this node timed out confirming that its state is current".to_owned())
}

/// Waits until the state here is current, as far as the method asks for it; whether it is.
pub async fn reach(core: &Core, path: &str) -> bool {
    let Some(method) = path.strip_prefix(OURS) else { return true };
    let rests_on_now = !ABOUT_NODE.contains(&method) && !OWN_DOOR.iter().any(|own| method.starts_with(own));
    if !rests_on_now || core.replica.member().is_alone() {
        return true;
    }
    let reached = tokio::time::timeout(PATIENCE, core.replica.current()).await;
    matches!(reached, Ok(Ok(())))
}
