//! Implements openraft's traits on this crate's storage: types, log store, state machine and snapshots. The
//! network is in [`crate::peer`].
//!
//! No openraft type leaves this crate, so upgrading it affects nothing else.

pub(crate) mod growth;
pub mod log_store;
pub mod machine;
pub mod record;
pub mod snapshots;
pub mod types;

use std::any::Any;
use std::sync::Arc;

use log_store::LogStore;
use machine::{Machine, Shared};
use snapshots::Snapshots;
use tokio::sync::watch;

use crate::environment::Environment;
use crate::fold::{EffectSink, Fold};
use crate::storage::{Disk, Fault, LaneFuture, Life, LogLane, OpenError, SyncTimes, ValueLane};

/// A node's identity, from its data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster; 0: in none yet.
    pub cluster: u64,
    /// Its number.
    pub node: u64,
    /// A random id chosen when the folder was created.
    pub incarnation: u64,
    /// This start of the folder, or the previous one until this one is recorded.
    pub life: Life,
}

/// What openraft runs on, over one opened disk.
pub struct Stores<F: Fold> {
    /// Log and votes.
    pub log: LogStore,
    /// The state machine.
    pub machine: Machine<F>,
    /// Its state, for readers.
    pub shared: Arc<Shared<F>>,
    /// First error of the log's and of the values' lane.
    pub faults: [Fault; 2],
    /// True once a lane has ended and released the disk.
    pub lanes: [watch::Receiver<bool>; 2],
    /// How long the log takes to be durable.
    pub syncs: SyncTimes,
    /// Who this node is.
    pub identity: Identity,
    /// This node's identity.
    pub hold: Box<dyn Any + Send + Sync>,
}

/// Opens the disk of `node` and builds openraft's stores on it.
///
/// # Errors
/// See [`OpenError`]; also when the log was purged beyond the stored snapshot, or a snapshot exists although
/// nothing was ever marked as acknowledged.
pub fn open_stores<F: Fold>(
    environment: &Environment,
    node: u64,
    genesis: F,
    sink: Arc<dyn EffectSink<F>>,
) -> Result<Stores<F>, OpenError> {
    let Disk {
        log,
        values,
        marks,
        hold,
    } = environment
        .storage
        .open(node, environment.entropy.next_u64().max(1))?;

    let (log_lane, log_future, syncs) = LogLane::open_timed(
        Arc::clone(&log),
        Arc::clone(&marks),
        Arc::clone(&environment.clock),
    );

    let (value_lane, value_future) = ValueLane::open(Arc::clone(&values));
    let snapshots = Snapshots::new(values, value_lane.clone());
    let snapshot = snapshots
        .load()
        .map_err(|error| OpenError::loss("values", "snapshot", error))?;
    let reached = snapshot
        .and_then(|snapshot| snapshot.meta.last_log_id)
        .map(|id| types::position(&id));
    let purged = log.extent().purged;
    if purged > reached {
        let text = |position: Option<crate::storage::LogPosition>| {
            position.map_or_else(|| "nothing".to_owned(), |position| position.to_string())
        };
        let why = format!(
            "the log was purged up to {}, the stored snapshot reaches {}",
            text(purged),
            text(reached)
        );

        return Err(OpenError::loss("values", "snapshot", why));
    }

    // A local snapshot covers acknowledged entries, which are always marked. A peer's snapshot is marked
    // before it is stored.
    let mark = marks.current();
    if let Some(reached) = reached
        && mark.durable.is_none()
        && !mark.installs
    {
        let why = format!(
            "the stored snapshot reaches {reached}, and no position was ever marked as acknowledged: the \
             log and marks files do not belong to this snapshot"
        );

        return Err(OpenError::loss("log", "start", why));
    }

    let spawn = |name, lane: LaneFuture| {
        let (ended, end) = watch::channel(false);
        let lane = async move {
            lane.await;
            ended.send_replace(true);
        };

        environment
            .storage
            .spawn(name, Box::pin(lane))
            .map_err(|error| OpenError::io(name, error))?;

        Ok::<_, OpenError>(end)
    };

    let lanes = [
        spawn("log-commit", log_future)?,
        spawn("value-commit", value_future)?,
    ];

    let faults = [log_lane.fault(), value_lane.fault()];
    let identity = Identity {
        cluster: mark.cluster,
        node,
        incarnation: mark.incarnation,
        life: mark.life,
    };

    let shared = Arc::new(Shared::new(genesis, identity));

    let machine = Machine::new(
        Arc::clone(&shared),
        sink,
        snapshots,
        (Arc::clone(&marks), log_lane.clone()),
        environment.clone(),
    );

    let log = LogStore::new(log, marks, log_lane);
    Ok(Stores {
        log,
        machine,
        shared,
        faults,
        lanes,
        syncs,
        identity,
        hold,
    })
}
