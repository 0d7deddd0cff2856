//! Detects whether this node was removed or runs on a copied data folder, and which voters are missing when
//! there is no leader.
//!
//! ```text
//!   each start ── a counter and a random boot id, stored with the vote ── sent with every call and response
//!   leader ── commits each member's newest start (`upkeep`)
//!   every call ── rejected if either side's start is older than the committed one, or a different one with the same counter
//!   after a start, and while there is no leader ── ask all members what they know about this node
//! ```
//!
//! A copied or restored folder has lost votes and acknowledged entries. A node that detects this stops
//! voting, acknowledging and campaigning, but still serves reads. No node votes before it has asked the
//! others after startup. A removed member receives no more entries, and learns of its removal here.
//!
//! A finding holds until the process exits, except for removal, which a later call from a leader disproves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use featureops_proto::peer::HelloResponse;
use futures_util::future::{join, join_all};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::{Mutex, MutexGuard};

use crate::fold::Fold;
use crate::membership::standing::{names, settle_standing};
use crate::peer::network::target_of;
use crate::peer::{Peers, Target, wire};
use crate::proposer::{ProposeError, Proposer, unless_closing};
use crate::raft::Identity;
use crate::raft::types::{StoredMembership, position};
use crate::storage::{Life, LogPosition};

/// How often to check for a leader, in milliseconds.
const LOOK_MS: u64 = 250;
/// This long without a leader is an outage, in milliseconds. An election within one site takes less.
pub(crate) const TIMEOUT_MS: u64 = 2_500;

/// Whether `known`, another start of the same folder, supersedes `life`.
#[must_use]
pub(crate) const fn is_outlived(life: Life, known: Life) -> bool {
    // A release that does not count starts reports 0.
    let both = life.number != 0 && known.number != 0;
    both && (known.number > life.number || (known.number == life.number && known.boot != life.boot))
}

/// A start that supersedes all others. A leader assigns it to a folder that lost acknowledged entries.
pub(crate) const FORGOTTEN: Life = Life {
    number: u64::MAX,
    boot: 0,
};

/// The fix to suggest for a folder that must not be used.
pub(crate) fn way_back(node: u64) -> String {
    format!(
        "stop that process. If another process runs on the original folder, nothing more is needed. \
         Otherwise remove node {node} (featureops cluster remove {node}; or replace it with another node), \
         empty the folder, and join again (featureops serve --join)"
    )
}

/// Why a node is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// Its folder is a copy or an old backup.
    Copy,
    /// It was removed from its cluster.
    Removed,
}

#[derive(Default)]
struct Inner {
    /// Held while deciding whether this node may campaign, so that concurrent updates see each other.
    standing: Mutex<()>,
    /// The others were asked after the start.
    asked: AtomicBool,
    excluded: Mutex<Option<(Cause, String)>>,
    /// The unreachable voters, while there is no quorum.
    missing: Mutex<Option<String>>,
    /// Raft stopped without a shutdown request.
    ended: AtomicBool,
    /// When a leader was last heard from, in monotonic milliseconds.
    led_at_ms: AtomicU64,
}

/// A node's knowledge of its membership status. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Belonging(Arc<Inner>);

impl Belonging {
    /// Records contact with a leader.
    pub(crate) fn led(&self, now_ms: u64) {
        self.0.led_at_ms.fetch_max(now_ms, Ordering::AcqRel);
    }

    /// Why this node is excluded from its cluster, and the fix.
    pub(crate) fn excluded(&self) -> Option<String> {
        self.0.excluded.lock().as_ref().map(|(_, why)| why.clone())
    }

    /// Who is missing, while no majority of the voters answers and none leads.
    pub(crate) fn missing(&self) -> Option<String> {
        self.0.missing.lock().clone()
    }

    /// Records that Raft panicked, after which it reports nothing, not even its own failure.
    pub(crate) fn end(&self) {
        self.0.ended.store(true, Ordering::Release);
    }

    /// Whether Raft stopped unexpectedly.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.ended.load(Ordering::Acquire)
    }

    /// Locks updates to election eligibility.
    pub(crate) fn settling(&self) -> MutexGuard<'_, ()> {
        self.0.standing.lock()
    }

    /// Whether this node may stand for election, as far as its folder and its membership are concerned.
    pub(crate) fn may_stand(&self) -> bool {
        self.0.asked.load(Ordering::Acquire) && self.0.excluded.lock().is_none()
    }

    /// Rejects Raft calls if this folder is a copy, or the startup check has not finished.
    pub(crate) fn check_votes(&self) -> Result<(), Refusal> {
        if let Some((Cause::Copy, why)) = &*self.0.excluded.lock() {
            return Err(Refusal::Copy(why.clone()));
        }
        if self.0.asked.load(Ordering::Acquire) {
            Ok(())
        } else {
            Err(Refusal::Early)
        }
    }

    fn exclude(&self, cause: Cause, why: String) -> bool {
        let mut excluded = self.0.excluded.lock();
        let is_news = excluded
            .as_ref()
            .is_none_or(|(known, _)| *known == Cause::Removed && cause == Cause::Copy);
        if is_news {
            tracing::error!(why, "this node is not participating in its cluster");
            *excluded = Some((cause, why));
        }
        is_news
    }

    pub(crate) fn is_removed(&self) -> bool {
        matches!(&*self.0.excluded.lock(), Some((Cause::Removed, _)))
    }
}

/// Why a Raft call is rejected.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// Permanently.
    Copy(String),
    /// Until the startup check has finished.
    Early,
}

impl<F: Fold> Proposer<F> {
    /// Milliseconds since contact with a leader; on the leader, since a majority answered.
    pub(crate) fn unled_ms(&self) -> u64 {
        let unled_ms = self
            .peers()
            .monotonic_ms()
            .saturating_sub(self.belonging().0.led_at_ms.load(Ordering::Acquire));

        let receiver = self.raft().metrics();
        let metrics = receiver.borrow_watched();
        let own_node = self.options().node;
        if !metrics.state.is_leader() {
            return unled_ms;
        }
        if metrics
            .membership_config
            .membership()
            .voter_ids()
            .eq([own_node])
        {
            return 0;
        }

        let acked = metrics
            .last_quorum_acked
            .map(|at| at.into_inner().elapsed());
        acked.map_or(unled_ms, |ago| {
            u64::try_from(ago.as_millis())
                .unwrap_or(u64::MAX)
                .min(unled_ms)
        })
    }

    /// Whether the known leader was heard from within two leases.
    pub(crate) fn is_led(&self) -> bool {
        self.unled_ms() <= self.peers().pace().election_ms.1.saturating_mul(2)
    }

    /// Whether it is too early to conclude that the last leader is gone.
    pub(crate) fn is_led_lately(&self) -> bool {
        self.unled_ms() < TIMEOUT_MS || self.is_led()
    }

    /// Fails if there is no quorum to elect a leader, once either the call or this node has waited long
    /// enough.
    pub(crate) fn check_quorum(&self, since: tokio::time::Instant) -> Result<(), ProposeError> {
        if self.peers().identity().cluster == 0 {
            let why = "this node is not in a cluster yet; see `featureops cluster status` for how to create or \
             join one";
            return Err(ProposeError::NoQuorum {
                why: why.to_owned(),
            });
        }
        let waited = since.elapsed().max(Duration::from_millis(self.unled_ms()));
        if waited < Duration::from_millis(TIMEOUT_MS) || self.is_led() {
            return Ok(());
        }
        self.belonging()
            .missing()
            .map_or(Ok(()), |why| Err(ProposeError::NoQuorum { why }))
    }

    /// Records that this node's folder is a copy.
    pub(crate) fn outlived(&self, known: Life, by: &str) {
        let identity = self.peers().identity();
        self.take_no_part(Cause::Copy, outlived_text(&identity, known, by));
    }

    fn take_no_part(&self, cause: Cause, why: String) {
        if self.belonging().exclude(cause, why) {
            settle_standing(self);
        }
    }

    /// A leader called this node as a member, which disproves a removal.
    pub(crate) fn called_as_member(&self) {
        let belonging = self.belonging();
        if belonging.is_removed() {
            tracing::info!("contacted by a leader; this node is a member");
            *belonging.0.excluded.lock() = None;
            settle_standing(self);
        }
    }
}

fn outlived_text(identity: &Identity, known: Life, by: &str) -> String {
    let what = match known.number {
        number if number == FORGOTTEN.number => {
            "lacks entries that this node had acknowledged".to_owned()
        }
        number if number == identity.life.number => {
            format!("was copied: startup {number} occurred twice")
        }
        number => format!(
            "is at startup {}, but {by} has seen startup {number}",
            identity.life.number
        ),
    };
    format!(
        "the data folder of node {} is a copy or an outdated version: it {what}. It may have lost votes \
         and acknowledged writes, so the node is not participating; {}",
        identity.node,
        way_back(identity.node)
    )
}

/// A member's answer about this node.
struct Said {
    from: u64,
    answer: HelloResponse,
}

/// The conclusion from all answers.
#[derive(Debug, Default, PartialEq, Eq)]
struct Finding {
    /// A start that supersedes this one, and the node that reported it.
    newer: Option<(Life, u64)>,
    /// The node that reported this node's removal, and the entry that removed it.
    removed: Option<(u64, LogPosition)>,
    /// The missing voters, if those that answer are no quorum.
    missing: Option<Missing>,
}

/// Voters without a reachable majority.
#[derive(Debug, PartialEq, Eq)]
struct Missing {
    voters: BTreeSet<u64>,
    silent: BTreeSet<u64>,
    /// The old and new voters of a joint configuration, which needs a majority of each.
    changing: Option<[BTreeSet<u64>; 2]>,
}

/// Evaluates the answers. `known` is this node's membership.
fn judge(identity: &Identity, known: &StoredMembership, said: &[Said]) -> Finding {
    // Compare terms first: an admission that was lost with its leader may have a higher index than the
    // current membership.
    let since = known
        .log_id()
        .as_ref()
        .map_or_else(LogPosition::default, position);

    let membership = known.membership();
    let is_member = names(identity, known);
    let mut finding = Finding::default();
    for Said { from, answer } in said {
        let Some(belonging) = answer
            .belonging
            .as_ref()
            .filter(|_| answer.cluster == identity.cluster)
        else {
            continue;
        };

        let life = wire::stored_life(belonging.life);
        if is_outlived(identity.life, life) {
            finding.newer = Some((life, *from));
        }
        let at = belonging.members.map_or_else(LogPosition::default, |at| {
            LogPosition::new(at.term, at.index)
        });

        // Ignore nodes whose membership is older than ours.
        if !belonging.member && (at > since || (at == since && !is_member)) {
            finding.removed = Some((*from, at));
        }
    }

    let heard =
        |voter: &u64| *voter == identity.node || said.iter().any(|said| said.from == *voter);
    let missing = |voters: &BTreeSet<u64>| {
        let silent: BTreeSet<u64> = voters
            .iter()
            .copied()
            .filter(|voter| !heard(voter))
            .collect();

        let is_majority = voters.len().saturating_sub(silent.len()) > voters.len() / 2;
        (!is_majority).then(|| Missing {
            voters: voters.clone(),
            silent,
            changing: match membership.get_joint_config().as_slice() {
                [before, after] => Some([before.clone(), after.clone()]),
                _ => None,
            },
        })
    };

    finding.missing = membership
        .get_joint_config()
        .iter()
        .filter(|voters| !voters.is_empty())
        .find_map(missing);

    finding
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let voters = self.voters.len();
        let silent = self.silent.len();
        write!(
            f,
            "no leader: of {voters} voters, a quorum needs {} and only {} respond; unreachable: node {}",
            voters / 2 + 1,
            voters.saturating_sub(silent),
            listed(&self.silent, ", node ")
        )?;
        let Some([before, after]) = &self.changing else {
            return Ok(());
        };
        write!(
            f,
            "; a voter change from {} to {} is in progress, so an election needs a majority of both sets",
            listed(before, ", "),
            listed(after, ", ")
        )
    }
}

fn listed(nodes: &BTreeSet<u64>, separator: &str) -> String {
    nodes
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(separator)
}

/// Raft's effective membership. Its metrics are still empty right after startup.
async fn membership<F: Fold>(proposer: &Proposer<F>) -> Option<StoredMembership> {
    let look = proposer
        .raft()
        .with_raft_state(|state| StoredMembership::clone(state.membership_state.effective()));
    proposer.scoped(look).await.ok()
}

/// Asks every other member what it knows of this node.
async fn ask_all(peers: &Peers, known: &StoredMembership) -> Vec<Said> {
    let within = Duration::from_millis(peers.pace().ask_ms);
    let own_node = peers.identity().node;
    let others = known
        .membership()
        .nodes()
        .filter(|(node, _)| **node != own_node);
    let asked = others.map(|(node, peer)| {
        let target = target_of(*node, peer);
        async move {
            let answer = peers.hello(&target, within).await.ok()?;
            Some(Said {
                from: target.node,
                answer,
            })
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Detects another process answering as this node at its advertised address, which means that its folder was
/// copied.
async fn twin_at(peers: &Peers, address: &str) -> Option<Life> {
    let identity = peers.identity();
    let target = Target {
        node: identity.node,
        incarnation: identity.incarnation,
        life: Life::default(),
        address: address.to_owned(),
    };
    // Some networks do not let a node reach its own address; the result is then unknown.
    let answer = peers
        .hello_stranger(&target, Duration::from_millis(peers.pace().ask_ms))
        .await?
        .ok()?;
    let life = wire::stored_life(answer.life);
    let is_twin = answer.incarnation == identity.incarnation
        && life.boot != 0
        && life.boot != identity.life.boot;
    is_twin.then_some(life)
}

/// Queries the other members after startup and whenever there is no leader, until shutdown.
pub(crate) async fn watch<F: Fold>(proposer: Proposer<F>) {
    let mut closing = proposer.closing();
    let watching = async {
        begin(&proposer).await;
        loop {
            tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
            look(&proposer).await;
        }
    };
    unless_closing(&mut closing, watching).await;
}

/// The startup check. This node votes only after it.
async fn begin<F: Fold>(proposer: &Proposer<F>) {
    let peers = proposer.peers();
    proposer.belonging().led(peers.monotonic_ms());
    let identity = peers.identity();
    if identity.cluster != 0
        && let Some(known) = membership(proposer).await
        && known
            .membership()
            .nodes()
            .any(|(node, _)| *node != identity.node)
    {
        let mut addresses = BTreeSet::from([proposer.options().address.clone()]);
        addresses.extend(
            known
                .membership()
                .get_node(&identity.node)
                .map(|peer| peer.address.clone()),
        );

        let twins = addresses.into_iter().map(|address| async move {
            let life = twin_at(peers, &address).await?;
            Some((life, address))
        });

        let (said, twins) = join(ask_all(peers, &known), join_all(twins)).await;
        if let Some((life, address)) = twins.into_iter().flatten().next() {
            let why = format!(
                "the data folder of node {} was copied: another process uses it at {address} (startup {}; \
                 this one is at startup {}). To avoid double voting, this node is not participating. Stop \
                 it and give it an empty data folder and its own id (featureops serve --node, --join). To \
                 move a node, stop it before copying its folder",
                identity.node, life.number, identity.life.number
            );

            proposer.take_no_part(Cause::Copy, why);
        }

        heed(proposer, &identity, &known, &said, false);
    }

    proposer.belonging().0.asked.store(true, Ordering::Release);
    settle_standing(proposer);
}

/// Each later check.
async fn look<F: Fold>(proposer: &Proposer<F>) {
    let belonging = proposer.belonging();
    if proposer.peers().identity().cluster == 0 || proposer.is_led() {
        belonging.0.missing.lock().take();
        return;
    }
    let Some(known) = membership(proposer).await else {
        return;
    };
    let said = ask_all(proposer.peers(), &known).await;
    // A leader may have been elected meanwhile.
    let is_led = proposer.is_led();
    heed(
        proposer,
        &proposer.peers().identity(),
        &known,
        &said,
        !is_led,
    );
}

fn heed<F: Fold>(
    proposer: &Proposer<F>,
    identity: &Identity,
    known: &StoredMembership,
    said: &[Said],
    unled: bool,
) {
    let Finding {
        newer,
        removed,
        missing,
    } = judge(identity, known, said);

    if let Some((life, from)) = newer {
        proposer.outlived(life, &format!("node {from}"));
    }
    if let Some((from, at)) = removed {
        let why = format!(
            "node {} was removed from its cluster, or its join was never committed: node {from} does not \
             list it as of entry {}. It cannot be elected, rejects writes and serves stale data; stop it, \
             or empty its data folder and join again (featureops serve --join)",
            identity.node, at.index
        );

        proposer.take_no_part(Cause::Removed, why);
    }

    *proposer.belonging().0.missing.lock() =
        missing.filter(|_| unled).map(|missing| missing.to_string());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::types::{Membership, Peer, log_id};
    use crate::storage::LogPosition;

    const LIFE: Life = Life {
        number: 4,
        boot: 40,
    };
    const OWN: Identity = Identity {
        cluster: 7,
        node: 3,
        incarnation: 30,
        life: LIFE,
    };

    /// The voters 1 to 3 as of an entry; node 3 with this incarnation.
    fn known(at: u64, incarnation: u64) -> StoredMembership {
        let peer = |node| {
            (
                node,
                Peer {
                    incarnation: if node == 3 { incarnation } else { node },
                    ..Peer::default()
                },
            )
        };
        let members = Membership::new(
            vec![BTreeSet::from([1, 2, 3])],
            BTreeMap::from([1, 2, 3].map(peer)),
        )
        .unwrap();
        StoredMembership::new(Some(log_id(LogPosition::new(1, at))), members)
    }

    fn said(from: u64, at: u64, member: bool, life: Life) -> Said {
        let members = Some(wire::position(&log_id(LogPosition::new(1, at))));
        let belonging = featureops_proto::peer::Belonging {
            members,
            member,
            life: Some(wire::life(life)),
        };
        Said {
            from,
            answer: HelloResponse {
                cluster: 7,
                belonging: Some(belonging),
                ..HelloResponse::default()
            },
        }
    }

    #[test]
    fn a_start_is_superseded_by_a_later_one_or_another_with_the_same_number() {
        let life = |number, boot| Life { number, boot };
        assert!(
            is_outlived(LIFE, life(5, 1))
                && is_outlived(LIFE, life(4, 41))
                && is_outlived(LIFE, FORGOTTEN)
        );
        for known in [LIFE, life(3, 9), life(0, 9), Life::default()] {
            assert!(!is_outlived(LIFE, known), "{known:?}");
        }
        assert!(
            !is_outlived(life(0, 1), LIFE),
            "a release that does not count them is believed"
        );
    }

    #[test]
    fn only_members_with_a_newer_membership_can_report_a_removal() {
        let at = |index| LogPosition::new(1, index);
        let removed = |at, said| judge(&OWN, &known(at, 30), &[said]).removed;
        assert_eq!(removed(10, said(1, 12, false, LIFE)), Some((1, at(12))));
        assert_eq!(removed(10, said(1, 12, true, LIFE)), None);
        assert_eq!(
            removed(10, said(1, 8, false, LIFE)),
            None,
            "it has not heard yet that this node joined"
        );

        // The entry by which it was removed reached it.
        assert_eq!(
            judge(&OWN, &known(10, 31), &[said(1, 10, false, LIFE)]).removed,
            Some((1, at(10)))
        );

        // The admitting leader lost leadership before replicating the entry. The next leader's membership has
        // a lower index but wins.
        let mut next = said(1, 8, false, LIFE);
        next.answer.belonging.as_mut().unwrap().members =
            Some(wire::position(&log_id(LogPosition::new(2, 8))));
        assert_eq!(removed(10, next), Some((1, LogPosition::new(2, 8))));
        let mut elsewhere = said(1, 12, false, LIFE);
        elsewhere.answer.cluster = 8;
        assert_eq!(removed(10, elsewhere), None);
        let mut older = said(1, 12, false, LIFE);
        older.answer.belonging = None;
        assert_eq!(
            removed(10, older),
            None,
            "an older release says nothing of it"
        );
    }

    #[test]
    fn missing_voters_are_reported_while_there_is_no_quorum() {
        let missing = |said: &[Said]| judge(&OWN, &known(10, 30), said).missing;
        assert_eq!(missing(&[said(2, 10, true, LIFE)]), None);
        let text = missing(&[]).unwrap().to_string();
        assert!(
            text.contains("needs 2 and only 1 respond; unreachable: node 1, node 2"),
            "{text}"
        );
        let newer = Life { number: 5, boot: 1 };
        assert_eq!(
            judge(&OWN, &known(10, 30), &[said(2, 10, true, newer)]).newer,
            Some((newer, 2))
        );
    }

    #[test]
    fn a_joint_configuration_also_needs_the_old_voters() {
        let known = known(10, 30);
        let sets = vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])];
        let nodes = known
            .membership()
            .nodes()
            .map(|(node, peer)| (*node, peer.clone()));

        let members = Membership::new(sets, nodes.collect::<BTreeMap<_, _>>()).unwrap();
        let known = StoredMembership::new(*known.log_id(), members);

        // Two of three answer, and one of two.
        let missing = judge(&OWN, &known, &[said(1, 10, true, LIFE)])
            .missing
            .unwrap();
        assert_eq!(missing.silent, BTreeSet::from([2]));
        let text = missing.to_string();
        assert!(
            text.contains("of 2 voters, a quorum needs 2 and only 1 respond; unreachable: node 2"),
            "{text}"
        );

        assert!(text.contains("from 1, 2 to 1, 2, 3"), "{text}");
        assert_eq!(
            judge(&OWN, &known, &[1, 2].map(|from| said(from, 10, true, LIFE))).missing,
            None
        );
    }
}
