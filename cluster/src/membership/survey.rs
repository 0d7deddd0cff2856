//! Queries every member for its status, over the connections that Raft uses.

use std::time::Duration;

use futures_util::future::join_all;

use crate::fold::Fold;
use crate::membership::members::members;
use crate::peer::Target;
use crate::proposer::Proposer;

/// Timeout of one query, in milliseconds.
const ASK_MS_MAX: u64 = 2_000;

/// One member's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surveyed {
    /// Its number.
    pub node: u64,
    /// Where its peers reach it.
    pub address: String,
    /// Whether it is a voter.
    pub voter: bool,
    /// Whether the asking node takes it for the leader.
    pub leads: bool,
    /// Its release; empty if not reported.
    pub release: String,
    /// The cluster's feature level, as far as it has applied the log.
    pub feature_level: u32,
    /// The highest feature level that it supports; 0 if it did not answer.
    pub feature_level_max: u32,
    /// Response time, in milliseconds.
    pub answer_ms: u64,
    /// Its wall clock's offset from this node's in milliseconds (positive is ahead), accurate to half the
    /// response time.
    pub clock_ahead_ms: i64,
    /// Its heartbeat interval as leader, in milliseconds; 0 if not reported.
    pub heartbeat_ms: u64,
    /// Why it did not answer.
    pub fault: Option<String>,
}

/// Queries all members concurrently. This node answers locally.
pub(crate) async fn survey<F: Fold>(proposer: &Proposer<F>) -> Vec<Surveyed> {
    let own_node = proposer.options().node;
    let leader = proposer.leader().map(|leader| leader.node);
    let leads = |node: u64| {
        leader == Some(node)
            || (leader.is_none() && node == own_node && proposer.raft().is_leader())
    };

    let asked = members(proposer).into_iter().map(|member| {
        let surveyed = Surveyed {
            node: member.node,
            address: member.address.clone(),
            voter: member.voter,
            leads: leads(member.node),
            ..Surveyed::default()
        };

        let target = Target {
            node: member.node,
            incarnation: member.incarnation,
            ..Target::anybody(&member.address)
        };

        async move {
            if target.node == own_node {
                return Surveyed {
                    release: proposer.options().release.clone(),
                    feature_level: proposer.shared().read(Fold::feature_level),
                    feature_level_max: proposer.shared().read(Fold::feature_level_max),
                    heartbeat_ms: proposer.peers().pace().heartbeat_ms,
                    ..surveyed
                };
            }

            ask(proposer, &target, surveyed).await
        }
    });

    join_all(asked).await
}

async fn ask<F: Fold>(proposer: &Proposer<F>, target: &Target, surveyed: Surveyed) -> Surveyed {
    let peers = proposer.peers();
    let wall_ms = peers.clock_ms();
    let from_ms = peers.monotonic_ms();
    let said = peers.hello(target, Duration::from_millis(ASK_MS_MAX)).await;
    let answer_ms = peers.monotonic_ms().saturating_sub(from_ms);
    let own_key_id = peers.keyring().key().map(|key| key.id());
    match said {
        // This query needs no authentication, but Raft's calls do.
        Ok(said)
            if said.peer_key_id != 0
                && own_key_id.is_some_and(|key_id| key_id != said.peer_key_id) =>
        {
            let fault = "its peer key differs from this node's; stop the node that differs from the majority, and \
             copy peer.key from another member's data folder";
            Surveyed {
                answer_ms,
                fault: Some(fault.to_owned()),
                ..surveyed
            }
        }
        Ok(said) => Surveyed {
            release: said.release,
            feature_level: said.feature_level,
            feature_level_max: said.feature_level_max,
            answer_ms,
            heartbeat_ms: said.heartbeat_ms,
            clock_ahead_ms: said
                .clock_ms
                .saturating_sub(wall_ms)
                .saturating_sub_unsigned(answer_ms / 2),
            ..surveyed
        },
        Err(status) => Surveyed {
            answer_ms,
            fault: Some(
                peers
                    .fault_of(target.node)
                    .unwrap_or_else(|| status.message().to_owned()),
            ),
            ..surveyed
        },
    }
}
