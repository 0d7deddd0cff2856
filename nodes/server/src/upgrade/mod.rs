//! Upgrades: the leader raises the cluster's feature level once every member runs this version.

pub mod effects;
pub mod plan;

use std::time::Duration;

use featureops_actors::supervisor::{Task, idle, sleep};
use featureops_cluster::Surveyed;
use featureops_core::replication::replica::Replica;
use featureops_core::{StartError, refusal, store};
use featureops_proto::log::{MemberLevel, RaiseLevel, entry};
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL, State};
use tonic::Status;

/// The pause before each attempt. It is longer than a tick, so that log time has caught up with a stop by the time the
/// migration restarts clocks.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a raise that failed although every member supports it. Each refusal adds an audit record.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// How long a node waits for its snapshot to be stored. Without the snapshot, the next start replays the log.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(15);
const SNAPSHOT_POLL: Duration = Duration::from_millis(10);

/// The command that raises the cluster to this build's level.
///
/// # Errors
/// A member does not support the level, or did not answer.
pub fn command(state: &State, members: &[Surveyed]) -> Result<entry::Command, Status> {
    let blockers = Vec::from_iter(plan::blockers(members));
    if !blockers.is_empty() {
        return Err(refusal::not_now(format!(
            "not every member supports feature level {FEATURE_LEVEL}: {}; see 'featureops upgrade plan'",
            blockers.join(", ")
        )));
    }

    let said = members.iter().map(|member| MemberLevel {
        node: member.node,
        release: member.release.clone(),
        feature_level: member.feature_level_max,
    });
    Ok(entry::Command::RaiseLevel(RaiseLevel {
        feature_level: FEATURE_LEVEL,
        members: said.collect(),
        lost_guardrails: state.lost_guardrails(),
    }))
}

/// Whether the cluster is below the level that this node may use.
fn is_due(replica: &Replica) -> bool {
    replica.read(|state| state.feature_level() < state.feature_level_max())
}

/// Raises the level, if this node leads and every member supports it.
async fn attempt(replica: &Replica) -> Result<(), Status> {
    if !is_due(replica) || !replica.health().leads {
        return Ok(());
    }
    replica.current().await?;
    if is_due(replica) {
        sleep(ATTEMPT_PAUSE).await;
    }

    let members = idle(replica.member().survey()).await;
    let raise = replica.read(|state| command(state, &members));
    if let Ok(raise) = raise
        && replica.read(State::is_initialized)
        && is_due(replica)
    {
        store::propose(replica, "upgrade", raise).await?;
        tracing::info!(level = FEATURE_LEVEL, "raised the feature level");
    }
    Ok(())
}

/// Runs before a node serves, so that a single node answers its first request at the new level.
///
/// # Errors
/// The cluster is too old for a rolling upgrade, and a member still runs an earlier release.
pub async fn start(replica: &Replica) -> Result<(), StartError> {
    let may_raise = replica.read(State::feature_level_max) == FEATURE_LEVEL;
    if may_raise && replica.read(State::feature_level) < ROLLING_LEVEL {
        check_not_mixed(&replica.member().survey().await).map_err(StartError::new)?;
    }
    if let Err(error) = attempt(replica).await {
        tracing::warn!(
            error = error.message(),
            "the feature level is not raised yet"
        );
    }
    Ok(())
}

/// Below [`ROLLING_LEVEL`], an earlier release could apply this one's entries differently.
fn check_not_mixed(members: &[Surveyed]) -> Result<(), String> {
    let heard = || members.iter().filter(|member| member.fault.is_none());
    // This node may not have replayed its log yet, so the member that is furthest tells the level.
    let level = heard().map(|member| member.feature_level).max();
    let earlier = heard().find(|member| member.feature_level_max < FEATURE_LEVEL);
    match (level, earlier) {
        (Some(level @ ..ROLLING_LEVEL), Some(earlier)) => Err(format!(
            "the cluster is at feature level {level}, and node {} runs release {}; a rolling upgrade needs level \
             {ROLLING_LEVEL}: stop all nodes, and then start this release on each data folder",
            earlier.node, earlier.release
        )),
        _ => Ok(()),
    }
}

/// Raises the level when it can, and then stores a snapshot, so that no later start replays the old entries.
pub fn task(replica: &Replica) -> Task {
    Task::with("upgrade", replica, async |replica| {
        while is_due(&replica) {
            sleep(ATTEMPT_PAUSE).await;
            if let Err(error) = attempt(&replica).await {
                tracing::warn!(
                    error = error.message(),
                    "the feature level is not raised yet"
                );
                sleep(FAILURE_PAUSE).await;
            }
        }

        if let Some(position) = replica.read(|state| Some(state.upgrade()?.position)) {
            store_snapshot(&replica, position).await;
        }
        idle(std::future::pending()).await
    })
}

/// Stores a snapshot at a clean shutdown, so that the next version has no tail of entries to replay.
pub async fn shut_down(replica: &Replica) {
    // Below this level, a snapshot would drop hidden guardrails before the raise can name them.
    if replica.read(|state| state.feature_level() >= ROLLING_LEVEL) {
        store_snapshot(replica, replica.read(State::position)).await;
    }
}

/// Waits until a stored snapshot includes the entry at `position`.
async fn store_snapshot(replica: &Replica, position: u64) {
    let stored = async {
        loop {
            let health = replica.health();
            let cannot_store = health.halted.is_some() || health.disk_error.is_some();
            // Raft ignores the request while it stores an earlier snapshot, so it is repeated.
            if cannot_store
                || health.snapshot >= Some(position)
                || replica.member().snapshot().await.is_err()
            {
                return;
            }
            tokio::time::sleep(SNAPSHOT_POLL).await;
        }
    };
    if idle(tokio::time::timeout(SNAPSHOT_TIMEOUT, stored))
        .await
        .is_err()
    {
        tracing::warn!("no snapshot was stored in time, so the next start replays the log");
    }
}
