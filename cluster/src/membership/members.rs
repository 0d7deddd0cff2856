//! Membership changes: one at a time, made by the leader, and never into a cluster without a quorum.
//!
//! ```text
//!   node with an empty folder ── admit ──> non-voting ── caught up, promote ──> voter ── remove ──> gone
//!                                                             └── replace: add one and remove one in one change
//! ```
//!
//! A change is rejected if the reachable voters would not be a majority afterwards, because such a cluster
//! could not even be repaired. The error names the voters and a fix. The membership is stored in Raft's own
//! log entries. The next leader completes an interrupted joint configuration (`upkeep.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use featureops_proto::internal::backoff::Backoff;
use featureops_proto::log::ClusterMember;
use featureops_proto::peer::{
    Admit, ChangeRequest, HelloResponse, Replace, change_request, change_response,
};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use tokio::time::Instant;
use tonic::Code;

use crate::fold::Fold;
use crate::membership::admission::admit;
use crate::peer::failure::{Meaning, read};
use crate::peer::{Target, Use, is_loopback, was_not_sent};
use crate::proposer::{ProposeError, Proposer, unknown};
use crate::raft::types::{LogId, Membership, Peer, Types, is_half_done};

/// Maximum members, including non-voting nodes.
pub const MEMBERS_MAX: usize = featureops_state::MAX_MEMBERS;
/// Maximum voters. More voters make every write wait for a larger quorum.
pub const VOTERS_MAX: usize = 9;
/// A non-voting node that lags by fewer entries has caught up.
pub const LAG_ENTRIES_MAX: u64 = 1_000;
/// Timeout of one change, in milliseconds.
const CHANGE_MS_MAX: u64 = 10_000;
/// Timeout of a leadership transfer, in milliseconds.
const TRANSFER_MS_MAX: u64 = 3_000;
/// Time that a change waits for another one that is under way, in milliseconds.
const TURN_MS_MAX: u64 = 2_000;
/// The polling interval during that wait, in milliseconds.
const TURN_MS: u64 = 20;
/// Time that a promotion waits for a node that is just joining, in milliseconds.
const ARRIVAL_MS_MAX: u64 = 2_000;
const UNDER_WAY: &str = "another membership change is in progress; try again in a moment";

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a non-voting node, or updates a member's address.
    Admit(Newcomer),
    /// Promotes a caught-up non-voting node to voter.
    Promote(u64),
    /// Removes a member.
    Remove(u64),
    /// Replaces a voter with a caught-up non-voting node.
    Replace {
        /// The voter to remove.
        old: u64,
        /// The node to promote.
        new: u64,
    },
    /// Transfers leadership to another voter.
    Transfer(u64),
}

/// A node that is to be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// Its number.
    pub node: u64,
    /// Its incarnation; if 0, the node is asked for it.
    pub incarnation: u64,
    /// Where its peers reach it.
    pub address: String,
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change was rejected, and nothing changed.
    #[error("{why}")]
    Refused {
        /// The reason and the fix.
        why: String,
    },
    /// The proposal failed or got no response.
    #[error(transparent)]
    Failed(#[from] ProposeError),
}

pub(crate) fn refused<T>(why: impl Into<String>) -> Result<T, ChangeError> {
    Err(ChangeError::Refused { why: why.into() })
}

/// A member's health, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberHealth {
    /// Its number.
    pub node: u64,
    /// Where its peers reach it.
    pub address: String,
    /// Its data folder's incarnation; 0 if that predates multi-node support.
    pub incarnation: u64,
    /// Whether it is a voter.
    pub voter: bool,
    /// The index up to which its log matches the leader's. Known only to the leader and the member itself.
    pub matched: Option<u64>,
    /// Milliseconds since it was last heard: only the leader knows.
    pub heard_ms_ago: Option<u64>,
    /// When the member was last heard, in milliseconds of this node's monotonic clock.
    pub heard_at_ms: Option<u64>,
    /// Its last reported boot id; 0 if it reported none.
    pub boot: u64,
    /// The committed start count of its data folder; 0 if none yet.
    pub starts: u64,
    /// How far its wall clock is ahead of this node's (behind it, when negative), in milliseconds.
    pub clock_ahead_ms: Option<i64>,
    /// Why this node does not reach it.
    pub fault: Option<String>,
}

impl Change {
    /// Decodes a change request; `None` if this release does not know its kind.
    #[must_use]
    pub fn read(request: &ChangeRequest) -> Option<Self> {
        Some(match request.change.as_ref()? {
            change_request::Change::Admit(Admit {
                node,
                incarnation,
                address,
                ..
            }) => Self::Admit(Newcomer {
                node: *node,
                incarnation: *incarnation,
                address: address.clone(),
            }),
            change_request::Change::Promote(node) => Self::Promote(*node),
            change_request::Change::Remove(node) => Self::Remove(*node),
            change_request::Change::Replace(Replace { old, new }) => Self::Replace {
                old: *old,
                new: *new,
            },
            change_request::Change::TransferTo(node) => Self::Transfer(*node),
        })
    }

    fn write(&self, join_token: String) -> ChangeRequest {
        ChangeRequest {
            change: Some(match self {
                Self::Admit(Newcomer {
                    node,
                    incarnation,
                    address,
                }) => change_request::Change::Admit(Admit {
                    node: *node,
                    incarnation: *incarnation,
                    address: address.clone(),
                    join_token,
                }),
                Self::Promote(node) => change_request::Change::Promote(*node),
                Self::Remove(node) => change_request::Change::Remove(*node),
                Self::Replace { old, new } => change_request::Change::Replace(Replace {
                    old: *old,
                    new: *new,
                }),
                Self::Transfer(node) => change_request::Change::TransferTo(*node),
            }),
        }
    }
}

/// The members as this node knows them.
pub(crate) fn members<F: Fold>(proposer: &Proposer<F>) -> Vec<MemberHealth> {
    let receiver = proposer.raft().metrics();
    let metrics = receiver.borrow_watched();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let leads = metrics.replication.is_some();
    let own_node = proposer.options().node;
    let peers = proposer.peers();
    let member = |(node, peer): (&u64, &Peer)| {
        let heard = peers.heard_of(*node).filter(|_| leads && *node != own_node);
        let ago = heard.map(|heard| peers.monotonic_ms().saturating_sub(heard.at_ms));
        let replicated = metrics
            .replication
            .as_ref()
            .and_then(|replication| replication.get(node));

        let matched = match *node == own_node {
            true => metrics.last_log_index,
            false => replicated.and_then(|matched| matched.as_ref().map(openraft::LogId::index)),
        };

        MemberHealth {
            node: *node,
            address: peer.address.clone(),
            incarnation: peer.incarnation,
            voter: voters.contains(node),
            matched,
            heard_ms_ago: ago,
            heard_at_ms: heard.map(|heard| heard.at_ms),
            boot: if *node == own_node {
                peers.life().boot
            } else {
                heard.map_or(0, |heard| heard.life.boot)
            },
            starts: peer.life.number,
            clock_ahead_ms: heard.zip(ago).map(|(heard, ago)| {
                heard
                    .clock_ms
                    .saturating_add_unsigned(ago)
                    .saturating_sub(peers.clock_ms())
            }),
            fault: peers.fault_of(*node).filter(|_| *node != own_node),
        }
    };

    membership.nodes().map(member).take(MEMBERS_MAX).collect()
}

/// The committed membership and its index; `None` during a joint configuration.
pub(crate) fn committed<F: Fold>(proposer: &Proposer<F>) -> Option<(u64, Vec<ClusterMember>)> {
    let receiver = proposer.raft().metrics();
    let metrics = receiver.borrow_watched();
    let stored = &metrics.committed_membership_config;
    let membership = stored.membership();
    if membership.get_joint_config().len() != 1 {
        return None;
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let member = |(node, peer): (&u64, &Peer)| ClusterMember {
        node: *node,
        address: peer.address.clone(),
        incarnation: peer.incarnation,
        voter: voters.contains(node),
    };
    let mut members: Vec<ClusterMember> = membership.nodes().map(member).collect();
    members.sort_by_key(|member| member.node);
    Some((stored.log_id().as_ref()?.index(), members))
}

/// Makes a change, forwarding it to the leader if needed.
pub(crate) async fn change<F: Fold>(
    proposer: &Proposer<F>,
    change: &Change,
) -> Result<u64, ChangeError> {
    let begun = Instant::now();
    let until = begun + Duration::from_millis(CHANGE_MS_MAX);
    let mut backoff = Backoff::from_millis(20, 500);
    loop {
        proposer.check_quorum(begun)?;
        let answered = match proposer
            .leader()
            .filter(|leader| leader.node != proposer.options().node)
        {
            Some(leader) => ask(proposer, &leader, change).await,
            None => change_here(proposer, change).await,
        };

        let again = matches!(
            answered,
            Err(ChangeError::Failed(ProposeError::NotLeader { .. }))
        );

        let wait = backoff.next_wait();
        if !again || Instant::now() + wait >= until {
            return answered;
        }
        tokio::time::sleep(wait).await;
    }
}

/// Asks another node to make a change, as the leader.
pub(crate) async fn ask<F: Fold>(
    proposer: &Proposer<F>,
    leader: &Target,
    change: &Change,
) -> Result<u64, ChangeError> {
    let peers = proposer.peers();
    let mut client = peers.client(&leader.address, Use::Bulk);
    let token = token_for(proposer, leader, change)?;
    let request = peers.request(leader, change.write(token));
    let within = Duration::from_millis(CHANGE_MS_MAX);
    let response = match peers.call(leader, within, client.change(request)).await {
        Ok(response) => response,
        Err(status) if status.code() == Code::FailedPrecondition => {
            return refused(status.message());
        }
        Err(status) if was_not_sent(&status) => {
            return Err(ProposeError::NotLeader { leader: None }.into());
        }
        Err(status) => {
            return Err(
                unknown(&format!("the leader did not respond: {}", status.message())).into(),
            );
        }
    };

    match response.outcome {
        Some(change_response::Outcome::Position(position)) => Ok(position),
        Some(change_response::Outcome::Refused(why)) => Err(ChangeError::Refused { why }),
        Some(change_response::Outcome::Failure(failure)) => Err(match read(failure) {
            Meaning::Again { leader } => ProposeError::NotLeader { leader },
            Meaning::Final(error) => error,
        }
        .into()),
        None => Err(unknown("the leader's response has no result").into()),
    }
}

/// The join token to send. Empty for other changes and over insecure connections.
fn token_for<F: Fold>(
    proposer: &Proposer<F>,
    leader: &Target,
    change: &Change,
) -> Result<String, ChangeError> {
    let options = proposer.options();
    let asks_for_itself =
        matches!(change, Change::Admit(newcomer) if newcomer.node == options.node);
    match &options.join_token {
        Some(token) if asks_for_itself && (options.secured || is_loopback(&leader.address)) => {
            (token.0)().map_err(|why| ChangeError::Refused { why })
        }
        _ => Ok(String::new()),
    }
}

/// Asks the node at an address for its identity.
///
/// # Errors
/// A message that nothing answers there, or that it rejects this node.
pub(crate) async fn hello<F: Fold>(
    proposer: &Proposer<F>,
    target: &Target,
) -> Result<HelloResponse, String> {
    let peers = proposer.peers();
    let said = peers
        .hello(target, Duration::from_millis(peers.pace().silent_ms))
        .await;
    said.map_err(|status| match status.code() {
        Code::FailedPrecondition => status.message().to_owned(),
        // The client port answers an unknown method with one of these.
        Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied => format!(
            "{} is not a peer address and may be a client port; use the node's --peer-listen address",
            target.address
        ),
        _ => format!("cannot reach {}: {}", target.address, status.message()),
    })
}

/// The current membership and its log position.
pub(crate) struct Standing {
    pub(crate) membership: Membership,
    pub(crate) position: u64,
    id: Option<LogId>,
    last: u64,
    matched: BTreeMap<u64, u64>,
}

impl Standing {
    fn of<F: Fold>(proposer: &Proposer<F>) -> Self {
        let receiver = proposer.raft().metrics();
        let metrics = receiver.borrow_watched();
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, openraft::LogId::index);
        let replication = metrics.replication.iter().flatten();
        Self {
            membership: metrics.membership_config.membership().clone(),
            position: index(metrics.membership_config.log_id()),
            id: *metrics.membership_config.log_id(),
            last: metrics.last_log_index.unwrap_or_default(),
            matched: replication
                .map(|(node, matched)| (*node, index(matched)))
                .collect(),
        }
    }

    /// The membership once any joint configuration has completed, which the next change must build on.
    async fn settled<F: Fold>(proposer: &Proposer<F>) -> Result<Self, ChangeError> {
        let turn = Instant::now() + Duration::from_millis(TURN_MS_MAX);
        loop {
            let standing = Self::of(proposer);
            if !is_half_done(&standing.membership) {
                return Ok(standing);
            }
            if Instant::now() >= turn {
                return refused(UNDER_WAY);
            }
            tokio::time::sleep(Duration::from_millis(TURN_MS)).await;
        }
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.membership.voter_ids().collect()
    }

    fn is_member(&self, node: u64) -> bool {
        self.membership.get_node(&node).is_some()
    }
}

fn listed(nodes: &BTreeSet<u64>) -> String {
    nodes
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

/// The reachable members, including this node.
fn alive<F: Fold>(proposer: &Proposer<F>, nodes: &BTreeSet<u64>) -> BTreeSet<u64> {
    let own_node = proposer.options().node;
    let now = proposer.peers().monotonic_ms();
    let answers = |node: &u64| {
        let heard = proposer.peers().heard_of(*node);
        let lately = heard.is_some_and(|heard| {
            now.saturating_sub(heard.at_ms) <= proposer.peers().pace().silent_ms
        });
        *node == own_node || (lately && proposer.peers().fault_of(*node).is_none())
    };
    nodes.iter().copied().filter(answers).collect()
}

/// Rejects a set of voters without a reachable majority.
fn check_quorum<F: Fold>(
    proposer: &Proposer<F>,
    doing: &str,
    after: &BTreeSet<u64>,
) -> Result<(), ChangeError> {
    let answering = alive(proposer, after);
    let needed = after.len() / 2 + 1;
    if answering.len() >= needed {
        return Ok(());
    }
    let silent: BTreeSet<u64> = after.difference(&answering).copied().collect();
    refused(format!(
        "{doing} would leave the voters {}: a quorum needs {} and only {} respond ({}); restart the \
         unreachable nodes ({}), or remove them first",
        listed(after),
        needed,
        answering.len(),
        if answering.is_empty() {
            "none".to_owned()
        } else {
            listed(&answering)
        },
        listed(&silent)
    ))
}

fn check_caught_up(standing: &Standing, node: u64) -> Result<(), ChangeError> {
    let Some(matched) = standing
        .matched
        .get(&node)
        .copied()
        .filter(|matched| *matched > 0)
    else {
        return refused(format!(
            "node {node} has not replicated any entries yet; check that it is running and its address is \
             correct, then try again"
        ));
    };

    let lag = standing.last.saturating_sub(matched);
    if lag > LAG_ENTRIES_MAX {
        return refused(format!(
            "node {node} is {lag} entries behind the leader's log of {}; it can be promoted when it is at \
             most {LAG_ENTRIES_MAX} behind: try again in a moment",
            standing.last
        ));
    }

    Ok(())
}

fn check_learner<F: Fold>(
    proposer: &Proposer<F>,
    standing: &Standing,
    node: u64,
) -> Result<(), ChangeError> {
    if !standing.is_member(node) {
        return refused(format!(
            "node {node} is not a member; join it first (featureops serve --join), and run `featureops \
             doctor` there if it does not join"
        ));
    }
    if alive(proposer, &BTreeSet::from([node])).is_empty() {
        return refused(format!(
            "node {node} does not answer: start it, and try again"
        ));
    }
    check_caught_up(standing, node)
}

/// The membership once the node to promote has joined and started replicating. Operators often promote a node
/// right after starting it. After a timeout, the current membership is used.
async fn arrival<F: Fold>(proposer: &Proposer<F>, node: u64) -> Result<Standing, ChangeError> {
    let until = Instant::now() + Duration::from_millis(ARRIVAL_MS_MAX);
    loop {
        let standing = Standing::settled(proposer).await?;
        let has_arrived = standing
            .matched
            .get(&node)
            .is_some_and(|matched| *matched > 0);
        let waits = proposer.raft().is_leader() && Instant::now() < until;
        if has_arrived || standing.voters().contains(&node) || !waits {
            return Ok(standing);
        }
        tokio::time::sleep(Duration::from_millis(TURN_MS)).await;
    }
}

/// Makes a change, as the leader.
pub(crate) async fn change_here<F: Fold>(
    proposer: &Proposer<F>,
    change: &Change,
) -> Result<u64, ChangeError> {
    proposer.check()?;
    if !proposer.raft().is_leader() {
        return Err(ProposeError::NotLeader {
            leader: proposer.leader_elsewhere(),
        }
        .into());
    }

    let standing = match change {
        Change::Promote(node) | Change::Replace { new: node, .. } => {
            arrival(proposer, *node).await?
        }
        _ => Standing::settled(proposer).await?,
    };

    // Leadership may have changed, and only the leader knows the others' log positions.
    if !proposer.raft().is_leader() {
        return Err(ProposeError::NotLeader {
            leader: proposer.leader_elsewhere(),
        }
        .into());
    }

    match change {
        Change::Admit(newcomer) => admit(proposer, &standing, newcomer).await,
        Change::Promote(node) => {
            let mut voters = standing.voters();
            if voters.contains(node) {
                // It is already a voter, but may not be reachable under that identity.
                return match proposer.peers().fault_of(*node) {
                    Some(fault) if *node != proposer.options().node => refused(format!(
                        "node {node} is already a voter but is unhealthy: {fault}"
                    )),
                    _ => Ok(standing.position),
                };
            }

            check_learner(proposer, &standing, *node)?;
            if voters.len() >= VOTERS_MAX {
                return refused(format!(
                    "the limit of {VOTERS_MAX} voters is reached; remove one first"
                ));
            }

            voters.insert(*node);
            check_quorum(proposer, &format!("promoting node {node}"), &voters)?;
            made(
                proposer,
                &standing,
                ChangeMembers::AddVoterIds(BTreeSet::from([*node])),
                true,
            )
            .await
        }
        Change::Remove(node) => remove(proposer, &standing, *node).await,
        Change::Replace { old, new } => replace(proposer, &standing, *old, *new).await,
        Change::Transfer(node) => transfer(proposer, *node).await,
    }
}

async fn remove<F: Fold>(
    proposer: &Proposer<F>,
    standing: &Standing,
    node: u64,
) -> Result<u64, ChangeError> {
    if !standing.is_member(node) {
        // Removed already, perhaps by the attempt before this one.
        return Ok(standing.position);
    }

    let mut voters = standing.voters();
    if !voters.remove(&node) {
        return made(
            proposer,
            standing,
            ChangeMembers::RemoveNodes(BTreeSet::from([node])),
            false,
        )
        .await;
    }

    if voters.is_empty() {
        return refused(format!(
            "node {node} is the only voter; add and promote another node before removing it"
        ));
    }

    check_quorum(proposer, &format!("removing node {node}"), &voters)?;
    if node == proposer.options().node {
        return hand_over(proposer, &voters).await;
    }
    made(
        proposer,
        standing,
        ChangeMembers::RemoveVoters(BTreeSet::from([node])),
        false,
    )
    .await
}

async fn replace<F: Fold>(
    proposer: &Proposer<F>,
    standing: &Standing,
    old: u64,
    new: u64,
) -> Result<u64, ChangeError> {
    let mut voters = standing.voters();
    if !standing.is_member(old) && voters.contains(&new) {
        return Ok(standing.position);
    }
    if !voters.contains(&old) {
        return refused(format!(
            "node {old} is not a voter; the voters are {}",
            listed(&voters)
        ));
    }

    if voters.contains(&new) {
        return refused(format!(
            "node {new} is already a voter; remove node {old} instead"
        ));
    }

    check_learner(proposer, standing, new)?;
    voters.remove(&old);
    let staying = voters.clone();
    voters.insert(new);
    check_quorum(
        proposer,
        &format!("replacing node {old} with node {new}"),
        &voters,
    )?;

    if old == proposer.options().node {
        if staying.is_empty() {
            return refused(format!(
                "node {old} is the only voter: promote node {new} first, then remove node {old}"
            ));
        }

        return hand_over(proposer, &staying).await;
    }

    let change = ChangeMembers::Batch(vec![
        ChangeMembers::AddVoterIds(BTreeSet::from([new])),
        ChangeMembers::RemoveVoters(BTreeSet::from([old])),
    ]);

    made(proposer, standing, change, false).await
}

/// Transfers leadership to the voter with the longest log, which then makes the change.
async fn hand_over<F: Fold>(
    proposer: &Proposer<F>,
    voters: &BTreeSet<u64>,
) -> Result<u64, ChangeError> {
    let standing = Standing::of(proposer);
    let next = alive(proposer, voters)
        .into_iter()
        .max_by_key(|node| standing.matched.get(node).copied());
    let Some(next) = next else {
        return refused(format!("none of the voters {} answers", listed(voters)));
    };
    transfer(proposer, next).await?;
    Err(ProposeError::NotLeader { leader: Some(next) }.into())
}

/// Transfers leadership to another voter.
async fn transfer<F: Fold>(proposer: &Proposer<F>, to: u64) -> Result<u64, ChangeError> {
    let standing = Standing::of(proposer);
    if to == proposer.options().node {
        return Ok(standing.position);
    }
    let voters = standing.voters();
    if !voters.contains(&to) {
        return refused(format!(
            "node {to} is not a voter; the voters are {}",
            listed(&voters)
        ));
    }

    if alive(proposer, &BTreeSet::from([to])).is_empty() {
        return refused(format!(
            "node {to} does not answer: start it, and try again"
        ));
    }

    check_caught_up(&standing, to)?;
    let trigger = proposer.raft().trigger();
    let asked = proposer.scoped(trigger.transfer_leader(to)).await;
    asked.map_err(|fatal| ProposeError::Stopped {
        why: fatal.to_string(),
    })?;
    let wait = proposer
        .raft()
        .wait(Some(Duration::from_millis(TRANSFER_MS_MAX)));
    let taken = wait.metrics(
        |metrics| metrics.current_leader == Some(to),
        "another leader",
    );

    match proposer.scoped(taken).await {
        Ok(_) => Ok(standing.position),
        Err(_) => refused(format!(
            "node {to} did not take over within {TRANSFER_MS_MAX} ms; check the current leader and try \
             again"
        )),
    }
}

/// Transfers leadership before shutdown if another voter is reachable. Best effort, with a timeout.
pub(crate) async fn leave<F: Fold>(proposer: &Proposer<F>) {
    if !proposer.raft().is_leader() || proposer.check().is_err() {
        return;
    }
    let mut voters = Standing::of(proposer).voters();
    voters.remove(&proposer.options().node);
    if alive(proposer, &voters).is_empty() {
        return;
    }
    if let Err(ChangeError::Refused { why }) = hand_over(proposer, &voters).await {
        tracing::info!(why, "shutting down while still the leader");
    }
}

/// Applies a change only if the membership is still `standing`, against which it was validated.
pub(crate) async fn made<F: Fold>(
    proposer: &Proposer<F>,
    standing: &Standing,
    change: ChangeMembers<u64, Peer>,
    retain: bool,
) -> Result<u64, ChangeError> {
    tracing::info!(%change, "changing the membership");
    let turn = Instant::now() + Duration::from_millis(TURN_MS_MAX);
    let unless = Precondition::LastMembershipLogId {
        last_membership_log_id: standing.id,
    };
    let making = async {
        loop {
            let making =
                proposer
                    .raft()
                    .change_membership_if(change.clone(), retain, [unless.clone()]);

            let made = proposer.scoped(making).await;

            // The leader's own automatic changes finish quickly, so retry.
            if !made.as_ref().is_err_and(is_under_way) || Instant::now() >= turn {
                return made;
            }
            tokio::time::sleep(Duration::from_millis(TURN_MS)).await;
        }
    };

    let made = tokio::time::timeout(Duration::from_millis(CHANGE_MS_MAX), making).await;
    match made {
        Ok(Ok(response)) => Ok(response.log_id.index()),
        // The membership changed; the current leader validates the request again.
        Ok(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_)))) => {
            Err(ProposeError::NotLeader {
                leader: Some(proposer.options().node),
            }
            .into())
        }
        Ok(Err(error)) => Err(failed(error)),
        Err(_) => Err(unknown(
            "the change was not committed in time; check the members before retrying",
        )
        .into()),
    }
}

fn is_under_way(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    let RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) = error else {
        return false;
    };
    matches!(error, ChangeMembershipError::InProgress(_))
}

fn failed(error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader {
                leader: forward.leader_id,
            }
            .into()
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            ChangeError::Refused {
                why: match error {
                    ChangeMembershipError::InProgress(_) => UNDER_WAY.to_owned(),
                    error => error.to_string(),
                },
            }
        }
        error => unknown(&error.to_string()).into(),
    }
}
