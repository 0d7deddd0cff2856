//! Admits a new node, or a member at a new address, after querying its identity and data folder.
//!
//! Duplicate node numbers, wiped or copied folders and older releases are rejected before anything changes,
//! each with a suggested fix.

use std::collections::BTreeMap;

use featureops_proto::peer::HelloResponse;
use openraft::ChangeMembers;

use crate::fold::Fold;
use crate::membership::belonging::{is_outlived, way_back};
use crate::membership::entrust::entrust;
use crate::membership::members::{
    ChangeError, MEMBERS_MAX, Newcomer, Standing, hello, made, refused,
};
use crate::peer::network::target_of;
use crate::peer::{Target, wire};
use crate::proposer::Proposer;
use crate::raft::types::Peer;

/// Makes the change, as the leader.
pub(crate) async fn admit<F: Fold>(
    proposer: &Proposer<F>,
    standing: &Standing,
    newcomer: &Newcomer,
) -> Result<u64, ChangeError> {
    let Newcomer {
        node,
        incarnation,
        address,
    } = newcomer;

    let node = *node;
    if node == 0 || address.is_empty() || address.len() > 255 {
        return refused(format!(
            "node {node} at `{address}`: expected a node id of at least 1 and a host:port address"
        ));
    }

    let taken = standing
        .membership
        .nodes()
        .find(|(other, peer)| **other != node && peer.address == *address);

    if let Some((other, _)) = taken {
        return refused(format!(
            "address {address} belongs to node {other}; if that node is permanently gone, remove it \
             (featureops cluster remove {other}) and node {node} joins automatically; otherwise give node \
             {node} its own address"
        ));
    }

    let member = standing.membership.get_node(&node);
    let is_own_node = node == proposer.options().node;
    let mut answered = None;
    let incarnation = if is_own_node {
        proposer.peers().identity().incarnation
    } else {
        let target = Target {
            node,
            incarnation: *incarnation,
            ..Target::anybody(address)
        };

        let found = hello(proposer, &target)
            .await
            .map_err(|why| ChangeError::Refused { why })?;
        check_newcomer(proposer, newcomer, &found, member.is_some())?;

        let incarnation = found.incarnation;
        answered = Some((
            Target {
                incarnation,
                ..target
            },
            found,
        ));

        incarnation
    };

    let change = match member {
        Some(known) if known.incarnation != incarnation && known.incarnation != 0 => {
            return refused(format!(
                "node {node} is a member under incarnation {:016x}, and the one at {address} is \
                 {incarnation:016x}: its data folder was emptied, or two nodes share an id; remove node \
                 {node} first, or give this one another id",
                known.incarnation
            ));
        }
        Some(known) if known.address == *address && known.incarnation == incarnation => {
            return Ok(standing.position);
        }
        Some(known) => {
            check_moved(proposer, node, known, answered.as_ref()).await?;
            ChangeMembers::SetNodes as fn(_) -> _
        }
        None if standing.membership.nodes().count() >= MEMBERS_MAX => {
            return refused(format!(
                "the limit of {MEMBERS_MAX} members is reached; remove one first"
            ));
        }
        None => ChangeMembers::AddNodes as fn(_) -> _,
    };

    if let Some((target, found)) = &answered {
        // Send the peer key after all checks but before admission, so that every member has it even if either
        // side crashes.
        entrust(proposer, target, found)
            .await
            .map_err(|why| ChangeError::Refused { why })?;
    }

    let life = member
        .filter(|known| known.incarnation == incarnation)
        .map(|known| known.life)
        .unwrap_or_default();

    let peer = Peer {
        address: address.clone(),
        incarnation,
        life,
    };

    made(
        proposer,
        standing,
        change(BTreeMap::from([(node, peer)])),
        true,
    )
    .await
}

/// Refuses a node whose answer shows that it is another one, is too old, or has the data of another cluster.
fn check_newcomer<F: Fold>(
    proposer: &Proposer<F>,
    newcomer: &Newcomer,
    found: &HelloResponse,
    is_member: bool,
) -> Result<(), ChangeError> {
    let node = newcomer.node;
    let address = &newcomer.address;
    if found.node != node {
        return refused(format!(
            "node {} answers at {address}, not node {node}",
            found.node
        ));
    }

    let level = proposer.shared().read(Fold::feature_level);
    if found.feature_level_max < level {
        return refused(format!(
            "node {node} (release {}) supports feature levels up to {}, and the cluster is at {level}: \
                 start a release that supports level {level} there",
            found.release, found.feature_level_max
        ));
    }

    if !is_member && !found.empty {
        return refused(format!(
            "node {node} at {address} has existing data but is not a member; empty its data folder and \
                 join again"
        ));
    }

    Ok(())
}

/// Rejects an address change if the folder is still in use at the old address, or was started there more
/// recently. The new one is then a copy.
async fn check_moved<F: Fold>(
    proposer: &Proposer<F>,
    node: u64,
    known: &Peer,
    answered: Option<&(Target, HelloResponse)>,
) -> Result<(), ChangeError> {
    let Some((target, found)) = answered else {
        return Ok(());
    };
    let life = wire::stored_life(found.life);
    if is_outlived(life, known.life) {
        return refused(format!(
            "node {node} at {} runs on a copy of its data folder, or on an old one (start {}): {}",
            target.address,
            life.number,
            way_back(node)
        ));
    }

    let before = hello(proposer, &target_of(node, known)).await;
    let is_there = before.is_ok_and(|before| {
        before.incarnation == found.incarnation && wire::stored_life(before.life).boot != life.boot
    });
    if is_there {
        return refused(format!(
            "node {node} runs at {} and at {}, on two copies of one data folder: stop the copy and give it \
             an empty folder and its own id",
            known.address, target.address
        ));
    }

    Ok(())
}
