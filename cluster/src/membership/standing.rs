//! Whether this node may stand for election by the membership that its log ends with.
//!
//! ```text
//!   log of a node whose folder was emptied, while it catches up:
//!     {1: old life} ── {1: old life, 2, 3} ── {2, 3} ── {2, 3, learner 1: this life}
//!     sole voter, it says                                from here on it is named as it is
//! ```
//!
//! A node that joins again under its number meets memberships from before, which name it under the incarnation of the folder that is
//! gone. By those it may vote, and the founder of the cluster even alone: raft would let it lead a cluster of its own, in a term in which
//! it may have voted before. So it stands for no election until its log names it as it is.

use openraft::async_runtime::watch::WatchReceiver;

use crate::fold::Fold;
use crate::peer::network::target_of;
use crate::proposer::Proposer;
use crate::raft::Identity;
use crate::raft::types::StoredMembership;

/// Whether a membership names this node under the incarnation of its folder.
pub(crate) fn names(own: &Identity, membership: &StoredMembership) -> bool {
    membership.membership().get_node(&own.node).is_some_and(|known| known.is_folder(own.incarnation))
}

/// Whether the log ends with a membership that names this node as it is.
pub(crate) fn is_named<F: Fold>(proposer: &Proposer<F>) -> bool {
    let metrics = proposer.raft().server_metrics();
    names(&proposer.peers().identity(), &metrics.borrow_watched().membership_config)
}

/// Lets raft stand for election if it may now: named as it is, and neither a copy, nor removed, nor before it has asked the others.
pub(crate) fn settle_standing<F: Fold>(proposer: &Proposer<F>) {
    let belonging = proposer.belonging();
    let _one = belonging.settling();
    proposer.raft().runtime_config().elect(is_named(proposer) && belonging.may_stand());
}

/// Keeps that so while the membership changes, until the node ends. It begins without.
pub(crate) async fn stand<F: Fold>(proposer: Proposer<F>) {
    let mut closing = proposer.closing();
    let mut metrics = proposer.raft().server_metrics();
    loop {
        // Raft keeps its ways to the members over a change of their addresses.
        let members: Vec<_> = {
            let metrics = metrics.borrow_watched();
            let nodes = metrics.membership_config.membership().nodes();
            nodes.map(|(node, peer)| target_of(*node, peer)).collect()
        };
        proposer.peers().place(members);
        settle_standing(&proposer);
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            changed = metrics.changed() => if changed.is_err() {
                tracing::error!("raft stopped unexpectedly");
                proposer.belonging().end();
                return;
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::types::{Membership, Peer};
    use crate::storage::Life;

    #[test]
    fn a_node_whose_folder_was_emptied_is_not_who_founded_the_cluster() {
        let own = Identity { cluster: 7, node: 1, incarnation: 9, life: Life::default() };
        let founded_by = |node: u64, incarnation| {
            let peer = Peer { address: "a:1".to_owned(), incarnation, life: Life::default() };
            let members = BTreeMap::from([(node, peer)]);
            StoredMembership::new(None, Membership::new(vec![[node].into()], members).unwrap())
        };
        assert!(names(&own, &founded_by(1, 9)));
        assert!(names(&own, &founded_by(1, 0)), "of before there were peers");
        assert!(!names(&own, &founded_by(1, 8)), "the life before: it would lead alone");
        assert!(!names(&own, &founded_by(2, 9)));
        assert!(!names(&own, &StoredMembership::default()));
    }
}
