//! Distributes the cluster's peer key to joining nodes, and to the members of a cluster that predates peer
//! keys.
//!
//! ```text
//!   bootstrap ── creates it           admit ── sends it to the new node ── then changes the membership
//!   a leader without a key: once all other members answer and have none ── creates it, sends it to all, stores it last
//!   a leader with a key: sends it to members without one if joining is open; if tokens are required, an operator copies it
//! ```
//!
//! If a leader fails midway, the next leader that has the key finishes the distribution. With join tokens,
//! the log instead names the member that lacks the file, and an operator copies it. An operator must also
//! copy it if no leader can be elected because only some nodes have the key. A different key is reported,
//! never overwritten.

use std::collections::BTreeSet;
use std::time::Duration;

use featureops_proto::peer::{EntrustRequest, HelloResponse};
use tonic::Code;

use crate::fold::Fold;
use crate::membership::members::hello;
use crate::peer::proof::PeerKey;
use crate::peer::{Target, Use, is_loopback};
use crate::proposer::{Proposer, unless_closing};
use crate::raft::types::Peer;

/// How often to check that every member has the key, in milliseconds.
const LOOK_MS: u64 = 1_000;
/// Timeout for a member to store the key, including its disk sync, in milliseconds.
const KEEP_MS_MAX: u64 = 3_000;

/// Every member is asked again after this many rounds, in case a key file was lost.
const AGAIN_ROUNDS: u64 = 30;

/// State carried between rounds.
#[derive(Default)]
struct Round {
    number: u64,
    /// A key created here that not all members have yet.
    made: Option<PeerKey>,
    /// Members, with their incarnations, that confirmed having this node's key.
    having: BTreeSet<(u64, u64)>,
}

/// Sends this node's key to a node that has none, or that has its own but no cluster yet.
///
/// # Errors
/// Why the node did not get the key.
pub(crate) async fn entrust<F: Fold>(
    proposer: &Proposer<F>,
    target: &Target,
    found: &HelloResponse,
) -> Result<(), String> {
    match proposer.peers().keyring().key() {
        Some(key) if found.peer_key_id != key.id() => hand(proposer, target, found, &key).await,
        _ => Ok(()),
    }
}

async fn hand<F: Fold>(
    proposer: &Proposer<F>,
    target: &Target,
    found: &HelloResponse,
    key: &PeerKey,
) -> Result<(), String> {
    let node = found.node;
    if !proposer.options().secured && !is_loopback(&target.address) {
        return Err(format!(
            "node {node} at {} is not on this machine, and the peer port has no TLS, so the peer key is \
             not sent: give the nodes --peer-tls-cert, --peer-tls-key and --peer-tls-ca, or copy peer.key \
             (mode 0600) into its data folder",
            target.address
        ));
    }

    let peers = proposer.peers();
    let mut client = peers.client(&target.address, Use::Prompt);
    let request = peers.request(
        target,
        EntrustRequest {
            peer_key: key.bytes().to_vec(),
        },
    );

    let within = Duration::from_millis(KEEP_MS_MAX);
    let answered = peers.call(target, within, client.entrust(request)).await;
    answered.map(drop).map_err(|status| match status.code() {
        Code::FailedPrecondition => status.message().to_owned(),
        _ => format!(
            "node {node} at {} did not store the peer key: {}",
            target.address,
            status.message()
        ),
    })
}

/// Ensures that every member has the key, until shutdown.
pub(crate) async fn settle<F: Fold>(proposer: Proposer<F>) {
    if !proposer.peers().keyring().has_store() {
        return;
    }
    let mut closing = proposer.closing();
    let mut said = String::new();
    let mut round = Round::default();
    loop {
        let pause = tokio::time::sleep(Duration::from_millis(LOOK_MS));
        let Some(()) = unless_closing(&mut closing, pause).await else {
            return;
        };
        let Some(looked) = unless_closing(&mut closing, look(&proposer, &mut round)).await else {
            return;
        };
        if let Err(why) = looked
            && why != said
        {
            tracing::warn!(why, "not every member has the cluster's peer key");
            said = why;
        }
    }
}

async fn look<F: Fold>(proposer: &Proposer<F>, round: &mut Round) -> Result<(), String> {
    if round.number.is_multiple_of(AGAIN_ROUNDS) {
        round.having.clear();
    }
    round.number = round.number.wrapping_add(1);
    let keyring = proposer.peers().keyring();
    if keyring.key().is_none() {
        keyring.look(proposer.peers().environment()).await;
    }
    if !proposer.raft().is_leader() || proposer.check().is_err() {
        return Ok(());
    }
    let held = keyring.key();
    let mut lacking = Vec::new();
    for target in others(proposer) {
        let name = (target.node, target.incarnation);
        if held.is_some() && round.having.contains(&name) {
            continue;
        }
        match hello(proposer, &target).await {
            Ok(found)
                if held
                    .as_ref()
                    .is_some_and(|key| key.id() == found.peer_key_id) =>
            {
                round.having.insert(name);
            }
            Ok(found) => lacking.push((target, found)),
            // An unreachable member is asked again later.
            Err(_) if held.is_some() => {}
            Err(why) => return Err(format!("it is created once all members respond: {why}")),
        }
    }

    if let Some(key) = held {
        let is_open = proposer.shared().read(|state| state.admits("").is_ok());
        lacking.retain(|(_, found)| found.peer_key_id == 0);
        if !is_open && let Some((target, _)) = lacking.first() {
            return Err(format!(
                "node {} has no peer.key, and this cluster has tokens: copy it (mode 0600) from another member's data folder \
                 into that of node {}",
                target.node, target.node
            ));
        }

        for (target, found) in &lacking {
            hand(proposer, target, found, &key).await?;
        }
        return Ok(());
    }

    let key = match &round.made {
        Some(key) => key.clone(),
        None => PeerKey::draw(proposer.peers().environment().entropy.as_ref())
            .map_err(|error| format!("no entropy to generate it: {error}"))?,
    };

    for (target, found) in &lacking {
        if found.peer_key_id != 0 && found.peer_key_id != key.id() {
            return Err(format!(
                "node {} has a peer key, and the leader, node {}, has none: copy peer.key (mode 0600) from there",
                target.node,
                proposer.options().node
            ));
        }
    }

    round.made = Some(key.clone());
    for (target, found) in lacking.iter().filter(|(_, found)| found.peer_key_id == 0) {
        hand(proposer, target, found, &key).await?;
    }

    // Store it last, because this node then rejects peers without it.
    let kept = keyring.keep(proposer.peers().environment(), key).await;
    kept.map_err(|error| format!("could not store it on this node: {error}"))?;
    round.made = None;
    tracing::info!("peer authentication is now enabled");
    Ok(())
}

fn others<F: Fold>(proposer: &Proposer<F>) -> Vec<Target> {
    let own_node = proposer.options().node;
    let target = |(node, peer): (u64, Peer)| crate::peer::network::target_of(node, &peer);
    proposer
        .members()
        .into_iter()
        .filter(|(node, _)| *node != own_node)
        .map(target)
        .collect()
}
