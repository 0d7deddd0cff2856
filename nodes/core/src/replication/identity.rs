//! The cluster's identity: its id, unit key and receipt key, which the bootstrapping node creates. A joining
//! node gets the id and receipt key from the log, and the unit key from another node or an operator.
//!
//! The unit key never enters the log. It is transferred only over loopback or TLS. Otherwise an operator
//! copies the file, and the node picks it up without a restart.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_cluster::environment::{Clock, Entropy};
use featureops_cluster::peer::Secret;
use featureops_cluster::storage::way_out;
use featureops_evaluation::UnitKey;
use featureops_proto::log::{Initialize, ReceiptKey, entry, reply};
use featureops_state::State;

use crate::access::caller;
use crate::replication::replica::Replica;
use crate::replication::unit_key::{KEY_BYTES, UnitKeyStore};
use crate::{Core, StartError};

/// How long the first start waits for log time.
const FIRST_TICK_TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts to give a new cluster its identity.
const IDENTITY_ATTEMPTS: usize = 5;
/// How often a node without a key looks for one.
const KEY_INTERVAL: Duration = Duration::from_secs(1);

/// The secret that this node gives to a member on request.
#[must_use]
pub fn secret_of(keys: &Arc<dyn UnitKeyStore>) -> Secret {
    let keys = Arc::clone(keys);
    Secret(Arc::new(move || {
        keys.bytes().ok().flatten().map(|bytes| bytes.to_vec())
    }))
}

/// Fetches the unit key from a member, if this node has none.
pub async fn fetch_key(replica: &Replica, keys: &dyn UnitKeyStore) {
    if !matches!(keys.read(), Ok(None)) {
        return;
    }
    match replica.member().secret().await {
        Ok(Some(bytes)) => match <[u8; KEY_BYTES]>::try_from(bytes.as_slice()) {
            // A stored key is permanent, so verify it first.
            Ok(bytes) if UnitKey::new(bytes).id() != replica.read(State::unit_key_id) => {
                tracing::error!("the leader sent another cluster's unit key");
            }
            Ok(bytes) => match keys.keep(bytes) {
                Ok(()) => tracing::info!("received the unit key from the leader"),
                Err(error) => tracing::error!(error = %error, "could not store the unit key"),
            },
            Err(_) => tracing::error!(length = bytes.len(), "the leader sent an invalid unit key"),
        },
        Ok(None) => {}
        Err(why) => tracing::debug!(why, "no unit key from the leader"),
    }
}

/// Polls for the key until there is one.
pub async fn follow_key<H: AsRef<Core>>(handle: Arc<H>) {
    let core = H::as_ref(&handle);
    while core.unit_key.get().is_none() && core.unit_key_fault.is_none() {
        if core.replica.read(State::is_initialized) {
            fetch_key(&core.replica, core.keys.as_ref()).await;
            take_key(core);
        }
        supervisor::sleep(KEY_INTERVAL).await;
    }
    // The supervisor would restart a task that ends.
    supervisor::idle(std::future::pending()).await
}

/// Loads the stored key.
pub fn take_key(core: &Core) {
    if let Ok(Some(key)) = core.keys.read()
        && key.id() == core.replica.read(State::unit_key_id)
    {
        core.exposures.keyed(key.id());
        let _ = core.unit_key.set(key);
    }
}

/// On a cluster's first start, creates its id, unit key and receipt key.
///
/// # Errors
/// They could not be created or written.
pub async fn give_identity(
    clock: &Arc<dyn Clock>,
    entropy: &Arc<dyn Entropy>,
    replica: &Replica,
    keys: &dyn UnitKeyStore,
) -> Result<(), StartError> {
    if replica.read(State::is_initialized) {
        return Ok(());
    }
    let health = replica.health();
    if health.waits.is_some() {
        // This node never had any state, so there is nothing to serve read-only.
        let why = health.disk_error.unwrap_or_default();
        let hint = way_out(&why);
        return Err(StartError::new(format!(
            "no space to initialize the data folder: {why}; {hint} and start again"
        )));
    }

    if !health.leads {
        return Ok(());
    }
    let kept = keys
        .read()
        .map_err(|error| StartError::new(format!("unit key: {error}")))?;
    let no_entropy = |error| {
        StartError::new(format!(
            "no entropy for the cluster's keys: {error}; start again later"
        ))
    };

    let unit_key = match kept {
        // An earlier start was interrupted between storing the key and logging it.
        Some(key) => key,
        None => {
            let mut bytes = [0; KEY_BYTES];
            entropy.fill_secret(&mut bytes).map_err(no_entropy)?;

            // Store the key before logging its id. Otherwise a crash could leave a cluster without its key.
            keys.keep(bytes)
                .map_err(|error| StartError::new(format!("unit key: {error}")))?;
            UnitKey::new(bytes)
        }
    };

    let mut receipt_key = vec![0; 16];
    entropy.fill_secret(&mut receipt_key).map_err(no_entropy)?;
    let initialize = Initialize {
        cluster: format!("{:016x}", health.cluster),
        unit_key_id: unit_key.id(),
        receipt_key: Some(ReceiptKey {
            id: 1,
            key: receipt_key,
        }),
        now_ms: clock.unix_ms(),
        // A new cluster starts at this build's level. Older releases are rejected when they try to join.
        feature_level: replica.read(State::feature_level_max),
    };

    let entry = caller::entry(
        caller::system("start"),
        entry::Command::Initialize(initialize),
    );

    let mut last = String::new();
    for _ in 0..IDENTITY_ATTEMPTS {
        match replica.propose(&entry).await {
            Ok((_, answered)) => match answered.result {
                // An earlier unanswered attempt succeeded.
                Some(reply::Result::Refusal(_)) if replica.read(State::is_initialized) => break,
                Some(reply::Result::Refusal(refusal)) => {
                    return Err(StartError::new(refusal.message));
                }
                _ => break,
            },
            Err(failure) => last = format!("{failure:?}"),
        }
    }

    if !replica.read(State::is_initialized) {
        return Err(StartError::new(format!(
            "the cluster's first entry was not written: {last}; start again"
        )));
    }

    let ticked = async {
        while replica.read(State::log_time_ms) == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };

    if tokio::time::timeout(FIRST_TICK_TIMEOUT, ticked)
        .await
        .is_err()
    {
        tracing::warn!("cluster time is not set yet; see 'leader' in featureops doctor");
    }

    Ok(())
}

/// The key, or why there is none. [`crate::replication::unit_key`] describes what a node rejects without it.
#[must_use]
pub fn read_unit_key(keys: &dyn UnitKeyStore) -> (Option<UnitKey>, Option<String>) {
    match keys.read() {
        Ok(Some(key)) => (Some(key), None),
        Ok(None) => (None, None),
        Err(error) => {
            tracing::error!(error = %error, "the unit key cannot be read; events are rejected and flags that use segment lists cannot \
             be evaluated");
            (None, Some(error.to_string()))
        }
    }
}
