//! Joins a cluster: asks the configured nodes until this node is a member at its current address.
//!
//! An existing member asks only if its address changed, so join addresses can stay in its settings. It checks
//! that they belong to its cluster and warns if they do not, since the operator evidently expects another
//! one.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tonic::Code;

use featureops_proto::internal::backoff::Backoff;

use crate::fold::Fold;
use crate::membership::members::{Change, ChangeError, Newcomer, ask, change, hello};
use crate::peer::Target;
use crate::proposer::{ProposeError, Proposer, unless_closing};

/// The waits between two rounds.
const RETRY: Backoff = Backoff::from_millis(100, 3_000);
/// Maximum join addresses.
pub const SEEDS_MAX: usize = featureops_state::MAX_MEMBERS;

/// Waits between checks of join addresses that belong to another cluster.
const STRAY_RETRY: Backoff = Backoff::from_millis(1_000, 30_000);

/// The status of joining.
#[derive(Clone, Debug, Default)]
pub(crate) struct Joining {
    /// What it waits for; absent once it is a member.
    pub waits: Option<String>,
    /// Set if the join addresses belong to another cluster.
    pub ignored: Option<String>,
}

/// Whether the membership has this node with its current address and incarnation.
pub(crate) fn is_member<F: Fold>(proposer: &Proposer<F>) -> bool {
    let identity = proposer.peers().identity();
    let receiver = proposer.raft().metrics();
    let metrics = receiver.borrow_watched();
    let known = metrics
        .membership_config
        .membership()
        .get_node(&identity.node);
    known.is_some_and(|known| {
        known.address == proposer.options().address && known.incarnation == identity.incarnation
    })
}

/// Retries until this node is a member or shuts down.
pub(crate) async fn join<F: Fold>(
    proposer: Proposer<F>,
    mut seeds: watch::Receiver<Vec<String>>,
    awaited: watch::Sender<Joining>,
) {
    let mut closing = proposer.closing();
    let mut backoff = RETRY;
    let mut said = String::new();
    while !is_member(&proposer) {
        let is_first_round = backoff == RETRY;
        let round = async {
            let addresses = seeds.borrow_and_update().clone();
            let why = ask_around(&proposer, &addresses).await.err();

            // A bootstrapping node becomes its own first member shortly after startup.
            if let Some(why) = &why
                && *why != said
                && !is_first_round
            {
                tracing::warn!(why, "not a member yet");
                said.clone_from(why);
            }

            awaited.send_replace(Joining {
                waits: why,
                ignored: None,
            });

            tokio::select! {
                () = tokio::time::sleep(backoff.next_wait()) => {}
                _ = seeds.changed() => {}
            }
        };

        let Some(()) = unless_closing(&mut closing, round).await else {
            return;
        };
    }

    awaited.send_replace(Joining::default());
    let strays = async {
        let mut backoff = STRAY_RETRY;
        loop {
            let addresses = seeds.borrow_and_update().clone();
            let (ignored, is_known) = look_at(&proposer, &addresses).await;
            if let Some(why) = ignored
                .as_ref()
                .filter(|why| awaited.borrow().ignored.as_ref() != Some(*why))
            {
                tracing::error!(why, "ignoring the join setting");
            }

            let is_well = ignored.is_none() && is_known;
            awaited.send_replace(Joining {
                waits: None,
                ignored,
            });

            if is_well {
                return;
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    };

    unless_closing(&mut closing, strays).await;
}

/// Describes a cluster that answers at one of the join addresses. Bootstrapping a second one would split the
/// writes.
pub(crate) async fn found_at<F: Fold>(proposer: &Proposer<F>, seeds: &[String]) -> Option<String> {
    let peers = proposer.peers();
    for seed in seeds
        .iter()
        .take(SEEDS_MAX)
        .filter(|seed| **seed != proposer.options().address)
    {
        let within = Duration::from_millis(peers.pace().silent_ms);
        let is_one = match peers.hello_stranger(&Target::anybody(seed), within).await {
            Some(Ok(found)) => found.cluster != 0,
            // It knows this node's number with a different folder.
            Some(Err(status)) => status.code() == Code::FailedPrecondition,
            None => false,
        };

        if is_one {
            return Some(format!(
                "node {} was started to join the existing cluster at {seed}; see `featureops cluster \
                 status`. To create a new cluster, start it without --join",
                proposer.options().node
            ));
        }
    }

    None
}

/// Describes join addresses that belong to another cluster, and returns whether all of them answered.
async fn look_at<F: Fold>(proposer: &Proposer<F>, seeds: &[String]) -> (Option<String>, bool) {
    let peers = proposer.peers();
    let mut ignored = None;
    let mut is_known = true;
    for seed in seeds
        .iter()
        .take(SEEDS_MAX)
        .filter(|seed| **seed != proposer.options().address)
    {
        let within = Duration::from_millis(peers.pace().silent_ms);
        match peers.hello_stranger(&Target::anybody(seed), within).await {
            Some(Err(status)) if status.code() == Code::FailedPrecondition => {
                let identity = peers.identity();
                ignored.get_or_insert_with(|| {
                    format!(
                        "node {} is configured to join {seed} but already belongs to cluster {:016x}: {}. \
                         To discard its data and join, empty its data folder; to stay, remove the `join` \
                         setting",
                        identity.node,
                        identity.cluster,
                        status.message()
                    )
                });
            }
            Some(Ok(_)) => {}
            _ => is_known = false,
        }
    }

    (ignored, is_known)
}

async fn ask_around<F: Fold>(proposer: &Proposer<F>, seeds: &[String]) -> Result<(), String> {
    let identity = proposer.peers().identity();
    let admit = Change::Admit(Newcomer {
        node: identity.node,
        incarnation: identity.incarnation,
        address: proposer.options().address.clone(),
    });

    // A member that moved knows whom to ask.
    if proposer.leader().is_some() {
        return change(proposer, &admit)
            .await
            .map(drop)
            .map_err(|error| error.to_string());
    }

    let mut why = "waiting for `featureops cluster init`, or for a cluster to join".to_owned();
    for seed in seeds
        .iter()
        .take(SEEDS_MAX)
        .filter(|seed| **seed != proposer.options().address)
    {
        let found = match hello(proposer, &Target::anybody(seed)).await {
            Ok(found) => found,
            Err(error) => {
                why = error;
                continue;
            }
        };

        let level_max = proposer.shared().read(Fold::feature_level_max);
        if found.feature_level > level_max {
            why = format!(
                "the cluster of node {} at {seed} is at feature level {}, and this build (release {}) \
                 supports levels up to {level_max}: start a release that supports level {} here",
                found.node,
                found.feature_level,
                proposer.options().release,
                found.feature_level
            );

            continue;
        }

        let leader = match found.leader {
            Some(node) if !found.leader_address.is_empty() => Target {
                node,
                ..Target::anybody(&found.leader_address)
            },
            _ => {
                why = format!("node {} at {seed} has no leader yet", found.node);
                continue;
            }
        };

        match ask(proposer, &leader, &admit).await {
            Ok(_) => return Ok(()),
            Err(ChangeError::Refused { why: refused }) => why = refused,
            Err(ChangeError::Failed(ProposeError::NotLeader { .. })) => {
                why = format!("node {} is no longer the leader", leader.node);
            }
            Err(ChangeError::Failed(error)) => why = error.to_string(),
        }
    }

    Err(why)
}
