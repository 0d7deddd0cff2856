//! `cluster ...`: the members of a cluster, and who leads. Any node may be asked; changes go to the leader by themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_api::unary;
use featureops_proto::internal::Rpc;
use featureops_proto::v1::{self, Cluster, member};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{RequestArgs, Session, WriteArgs, principal_text, verb};
use featureops_text::format::{count_text, word_of};
use featureops_text::span::moment_text;
use tokio::time::Instant;

use super::upgrade::fetch_plan;

/// Between two looks at a member that drains.
const DRAIN_LOOK: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Initialize a new cluster on a node that was started with --join.
    #[command(after_help = "Example: bootstrap a three-node cluster
  featureops serve --node 1 --peer-listen 127.0.0.1:7411 --join 127.0.0.1:7411,127.0.0.1:7412,127.0.0.1:7413
  (and so on for 2 and 3)
  featureops cluster init
  featureops cluster promote 2; featureops cluster promote 3")]
    Init(RequestArgs),
    /// Make a node that is not yet a member join a cluster.
    Join {
        /// Peer addresses of members, e.g. 127.0.0.1:7411.
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Add a running node as a non-voting member (a Raft learner).
    AddLearner {
        /// Node ID.
        #[arg(value_name = "NODE")]
        node: u64,
        /// Peer address, e.g. 127.0.0.1:7412.
        #[arg(value_name = "ADDRESS")]
        address: String,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Promote a caught-up non-voting member to voter.
    Promote(NodeArgs),
    /// Remove a member.
    #[command(
        after_help = "If a node loses its data folder, remove it and rejoin with an empty one:
  featureops cluster remove 3
  featureops serve --node 3 --peer-listen 127.0.0.1:7413 --join 127.0.0.1:7411
  featureops cluster promote 3"
    )]
    Remove {
        /// Node ID.
        #[arg(value_name = "NODE", required_unless_present = "relay")]
        node: Option<u64>,
        /// Instead, forget a lost relay, by its name or id. One that still runs is listed again at its next report.
        #[arg(long, value_name = "NAME", conflicts_with = "node")]
        relay: Option<String>,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Replace a voter with a non-voting member in one change.
    #[command(after_help = "Example: replace the failed node 1 with node 4
  featureops serve --node 4 --peer-listen 127.0.0.1:7414 --join 127.0.0.1:7412
  featureops --server 127.0.0.1:7402 cluster replace 1 4
Any running node accepts this command; select one with --server.")]
    Replace {
        /// The voter to remove.
        #[arg(value_name = "OLD")]
        old: u64,
        /// The non-voting member to promote.
        #[arg(value_name = "NEW")]
        new: u64,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Transfer leadership to another voter.
    TransferLeader(NodeArgs),
    /// Move experiments, leadership and clients off a node, and wait until done. It remains a member.
    #[command(after_help = "Example: take a node out for maintenance
  featureops cluster drain 3
  (stop the node, repair, start it)
  featureops cluster drain 3 --undo")]
    Drain {
        /// Node ID.
        #[arg(value_name = "NODE")]
        node: u64,
        /// Return the node to service.
        #[arg(long)]
        undo: bool,
        /// Seconds to wait for the node to be drained and the other nodes to have a quorum.
        #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(0..=3_600))]
        wait: u64,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Set a node's relative share of experiment actors. The default weight is 100.
    Weight {
        /// Node ID.
        #[arg(value_name = "NODE")]
        node: u64,
        /// 1 to 10,000.
        #[arg(value_name = "WEIGHT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
        weight: u32,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Rebalance all experiment actors now. Automatic rebalancing moves 64 per second.
    Rebalance {
        #[command(flatten)]
        request: WriteArgs,
    },
    /// List the nodes with their lag, and the relays.
    Members,
    /// Show cluster status as seen by the contacted node.
    Status {
        /// Include a state digest, which is equal on all nodes at the same log position.
        #[arg(long)]
        digest: bool,
    },
}

#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Node ID.
    #[arg(value_name = "NODE")]
    node: u64,
    #[command(flatten)]
    request: RequestArgs,
}

/// Sends a write under the given request id.
async fn write<R: Rpc + Default>(
    session: &Session,
    request_id: String,
    mut message: R,
) -> Result<R::Response, Failure> {
    message.set_request_id(request_id.clone());
    session.client.write(&request_id, message, unary).await
}

pub async fn run(session: &Session, command: ClusterCommand) -> Result<(), Failure> {
    let gone = match &command {
        ClusterCommand::Remove { node, .. } => *node,
        ClusterCommand::Replace { old, .. } => Some(*old),
        _ => None,
    };

    // Ask first, because afterwards a removed node and a mistyped one look alike.
    let was_there = match gone {
        Some(node) => has_member(&fetch(session, false).await?, node),
        None => false,
    };

    let cluster = match command {
        ClusterCommand::Init(request) => {
            let message = v1::InitializeClusterRequest::default();
            write(session, request.id()?, message).await?
        }
        ClusterCommand::Join { addresses, request } => {
            let message = v1::JoinClusterRequest {
                addresses,
                ..v1::JoinClusterRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::AddLearner {
            node,
            address,
            request,
        } => {
            let message = v1::AddLearnerRequest {
                node,
                address,
                ..v1::AddLearnerRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::Promote(NodeArgs { node, request }) => {
            let message = v1::PromoteMemberRequest {
                node,
                ..v1::PromoteMemberRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::Remove {
            node,
            relay,
            request,
        } => {
            let message = v1::RemoveMemberRequest {
                node: node.unwrap_or_default(),
                relay: relay.unwrap_or_default(),
                ..v1::RemoveMemberRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::Replace { old, new, request } => {
            let message = v1::ReplaceMemberRequest {
                old_node: old,
                new_node: new,
                ..v1::ReplaceMemberRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::TransferLeader(NodeArgs { node, request }) => {
            let message = v1::TransferLeadershipRequest {
                node,
                ..v1::TransferLeadershipRequest::default()
            };

            write(session, request.id()?, message).await?
        }
        ClusterCommand::Drain {
            node,
            undo,
            wait,
            request,
        } => {
            let message = v1::DrainMemberRequest {
                node,
                undo,
                ..v1::DrainMemberRequest::default()
            };

            let cluster = session.writer(&request)?.write(message).await?;
            if undo || request.dry_run {
                return session.show_write(&cluster, &request, members);
            }
            return drained(session, node, Duration::from_secs(wait), cluster).await;
        }
        ClusterCommand::Weight {
            node,
            weight,
            request,
        } => {
            let message = v1::SetOwnerWeightRequest {
                node,
                owner_weight: weight,
                ..Default::default()
            };

            let cluster = session.writer(&request)?.write(message).await?;
            return session.show_write(&cluster, &request, members);
        }
        ClusterCommand::Rebalance { request } => {
            let response = session
                .writer(&request)?
                .write(v1::RebalanceOwnersRequest::default())
                .await?;

            return session.show(&response, |page| moves(page, &response, request.dry_run));
        }
        ClusterCommand::Members => return list_members(session).await,
        ClusterCommand::Status { digest } => fetch(session, digest).await?,
    };

    session.show(&cluster, |page| {
        if let Some(node) = gone {
            describe_removal(page, &cluster, node, was_there);
        }

        describe(page, &cluster);
        members(page, &cluster);
    })
}

async fn list_members(session: &Session) -> Result<(), Failure> {
    let request = v1::GetClusterRequest {
        digest: false,
        ask_members: true,
    };
    let cluster = session.urgent().read(request).await?;
    session.show(&cluster, |page| members(page, &cluster))
}

fn has_member(cluster: &v1::Cluster, node: u64) -> bool {
    cluster.members.iter().any(|member| member.node == node)
}

/// Says whether a node has been removed, or was no member in the first place.
fn describe_removal(page: &mut Page, cluster: &v1::Cluster, node: u64, was_there: bool) {
    let is_there = cluster.members.iter().any(|member| member.node == node);
    match (was_there, is_there) {
        // The one that leaves is told nothing more, and others hear it a moment later.
        (_, true) => {
            let text = format!(
                "node {node} is removed; node {} has not seen the change yet",
                cluster.node
            );

            page.line(Tone::Good, text);
        }
        (true, false) => page.line(Tone::Good, format!("node {node} is removed")),
        (false, false) => {
            page.line(
                Tone::Warn,
                format!("node {node} was not a member: nothing was changed"),
            );
        }
    }
}

async fn fetch(session: &Session, digest: bool) -> Result<Cluster, Failure> {
    let request = v1::GetClusterRequest {
        digest,
        ask_members: false,
    };
    session.read(request).await
}

/// Why a voter must not be stopped although it has nothing to do: the others that are up are no majority.
fn needed_by_majority(cluster: &Cluster, asked: &[v1::UpgradeMember], node: u64) -> Option<String> {
    let voters: Vec<&v1::Member> = cluster
        .members
        .iter()
        .filter(|member| member.role() != member::Role::Learner)
        .collect();

    // A mark comes some seconds after a node's end, so it must also answer now.
    let is_up = |member: &&&v1::Member| {
        asked.iter().any(|asked| asked.node == member.node && asked.fault.is_empty())
            && !matches!(member.mark(), member::Mark::Down | member::Mark::Left)
            // It has been told that it may stop.
            && !member.draining
    };

    let others = voters
        .iter()
        .filter(is_up)
        .filter(|member| member.node != node)
        .count();

    let needed = voters.len() / 2 + 1;
    let votes = voters.iter().any(|member| member.node == node);
    (votes && others < needed).then(|| {
        format!(
            "stopping it would leave {others} of {} voters, and a quorum needs {needed}; first start or \
             remove the nodes that are down, and undo the drain of others",
            voters.len()
        )
    })
}

/// Waits until a drained member owns nothing, does not lead, and is not needed for a majority: a script stops it when this ends well.
async fn drained(
    session: &Session,
    node: u64,
    wait: Duration,
    cluster: Cluster,
) -> Result<(), Failure> {
    let until = Instant::now() + wait;
    let mut cluster = cluster;
    let owns = |cluster: &Cluster| {
        cluster
            .members
            .iter()
            .find(|member| member.node == node)
            .map_or(0, |member| member.owners)
    };

    loop {
        if owns(&cluster) == 0 && cluster.leader != node && cluster.leader != 0 {
            let done = format!("node {node} runs no experiments and is not the leader");
            let Some(why) = needed_by_majority(&cluster, &fetch_plan(session).await?.members, node)
            else {
                return session.show(&cluster, |page| {
                    page.line(Tone::Good, format!("{done}; it is safe to stop"));
                    members(page, &cluster);
                });
            };

            // In a rolling restart the one before is marked as up some seconds after its start.
            if Instant::now() >= until {
                let undo =
                    format!("it stays drained until: featureops cluster drain {node} --undo");
                return Err(Failure::refused(format!("{done}, but {why}")).note(undo));
            }
        } else if Instant::now() >= until {
            let leads = if cluster.leader == node {
                ", and is the leader"
            } else {
                ""
            };

            let owners = owns(&cluster);
            return Err(Failure::new(
                Exit::Unavailable,
                format!(
                    "node {node} is still draining after {} s: it runs {owners} experiments{leads}",
                    wait.as_secs()
                ),
            )
            .note("see: featureops cluster members; run the command again to keep waiting"));
        }

        tokio::time::sleep(DRAIN_LOOK).await;

        // The asked node sends its clients away when it is the one: asked again, it answers.
        if let Ok(seen) = fetch(session, false).await {
            cluster = seen;
        }
    }
}

fn moves(page: &mut Page, response: &v1::RebalanceOwnersResponse, dry_run: bool) {
    let mut flows = BTreeMap::<(u64, u64), u64>::new();
    for found in &response.moves {
        *flows.entry((found.from, found.to)).or_default() += 1;
    }
    let verb = verb(dry_run, "moved", "would move");
    let all = count_text(u64::from(response.move_count));
    page.line(Tone::Plain, format!("{all} owners {verb}"));
    if response.moves.len() < response.move_count as usize {
        page.line(
            Tone::Faint,
            format!("of the first {}:", count_text(response.moves.len() as u64)),
        );
    }

    let named = |node: u64| {
        if node == 0 {
            "nobody".to_owned()
        } else {
            format!("node {node}")
        }
    };

    let rows = flows.iter().map(|((from, to), count)| {
        vec![
            Cell::new(named(*from)),
            Cell::new(named(*to)),
            Cell::new(count_text(*count)),
        ]
    });

    if !flows.is_empty() {
        page.table(&["FROM", "TO", "OWNERS"], rows.collect(), "");
    }
}

fn describe(page: &mut Page, cluster: &Cluster) {
    let leader = match cluster.leader {
        0 => "unknown".to_owned(),
        leader => format!("node {leader}, term {}", cluster.term),
    };

    let name = if cluster.cluster.is_empty() {
        "none yet"
    } else {
        &cluster.cluster
    };

    let log = format!(
        "{} entries, {} applied",
        count_text(cluster.last_index),
        count_text(cluster.applied_index)
    );

    let mut owners = format!(
        "{} running experiments",
        count_text(u64::from(cluster.experiments))
    );

    if cluster.unowned > 0 {
        owners.push_str(&format!(
            ", {} without an owner",
            count_text(u64::from(cluster.unowned))
        ));
    }

    if cluster.misplaced > 0 {
        let misplaced = count_text(u64::from(cluster.misplaced));
        owners.push_str(&format!(", {misplaced} being rebalanced"));
    }

    page.facts([
        ("cluster", name.to_owned()),
        ("answered by", format!("node {}", cluster.node)),
        ("leader", leader),
        ("log", log),
        ("owners", owners),
    ]);

    if !cluster.digest.is_empty() {
        let position = count_text(cluster.digest_position);
        page.line(
            Tone::Plain,
            format!("digest {} at {position}", cluster.digest),
        );
    }

    if !cluster.joins.is_empty() {
        page.line(Tone::Warn, format!("waiting to join: {}", cluster.joins));
    }
}

/// Whoever asks a node that is none of them must not take its list for the cluster's.
fn outside(page: &mut Page, cluster: &Cluster) {
    if !cluster.excluded.is_empty() {
        page.line(
            Tone::Bad,
            format!(
                "node {} is not participating: {}",
                cluster.node, cluster.excluded
            ),
        );
        page.line(Tone::Faint, "last known members:");
    }
}

/// Whether it runs, in words. Only a leader updates the marks, so without one they prove nothing.
fn standing(cluster: &Cluster, member: &v1::Member) -> String {
    let has_leader = cluster.leader != 0;
    let mark = match (member.mark(), member.answers) {
        (member::Mark::Unspecified | member::Mark::Up, Some(false)) => "unreachable",
        (_, Some(true)) if !has_leader => "up",
        (_, None) if !has_leader && member.node != cluster.node => "unknown",
        (member::Mark::Unspecified, _) => "-",
        (member::Mark::Up, _) => "up",
        (member::Mark::Down, _) => "down",
        (member::Mark::Left, _) => "stopped",
    };
    match (&member.drained_by, member.draining) {
        (Some(by), true) => format!("{mark}, draining by {}", principal_text(Some(by))),
        (_, true) => format!("{mark}, draining"),
        _ => mark.to_owned(),
    }
}

fn members(page: &mut Page, cluster: &Cluster) {
    outside(page, cluster);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    page.list(&cluster.members, "the node is not in a cluster", |member| {
        let tone = match member.role() {
            member::Role::Leader => Tone::Good,
            _ if !member.fault.is_empty() => Tone::Bad,
            _ => Tone::Plain,
        };

        let behind = member
            .lag_entries
            .map(|lag| format!("{} entries", count_text(lag)));
        let changed = member.changed_by.as_ref().map(|principal| {
            format!(
                "{}, {}",
                principal_text(Some(principal)),
                moment_text(member.change_time.as_ref())
            )
        });

        let weight = (member.owner_weight != 0).then(|| count_text(u64::from(member.owner_weight)));
        [
            ("NODE", Cell::new(member.node.to_string())),
            (
                "ROLE",
                Cell::new(word_of(member.role().as_str_name(), "ROLE_")).tone(tone),
            ),
            ("ADDRESS", Cell::new(&member.address)),
            ("BEHIND", Cell::new(or_dash(behind))),
            (
                "LAST SEEN",
                Cell::new(or_dash(
                    member.heard_ms_ago.map(|ago| format!("{ago} ms ago")),
                )),
            ),
            ("CHANGED BY", Cell::new(or_dash(changed))),
            ("STATUS", Cell::new(standing(cluster, member))),
            ("OWNERS", Cell::new(count_text(u64::from(member.owners)))),
            ("WEIGHT", Cell::new(or_dash(weight))),
            ("FAULT", Cell::new(&member.fault)),
        ]
    });

    if !cluster.relays.is_empty() {
        page.blank();
        page.list(&cluster.relays, "", |relay| {
            [
                ("RELAY", Cell::new(&relay.name)),
                ("ID", Cell::new(&relay.id)),
                ("ENVIRONMENT", Cell::new(&relay.environment)),
                (
                    "LAST REPORT",
                    Cell::new(moment_text(relay.report_time.as_ref())),
                ),
                ("FAULT", Cell::new(&relay.fault).tone(Tone::Bad)),
            ]
        });
    }

    explain_lag(page, cluster);
}

/// Says what the column BEHIND means when it does not come from the leader.
fn explain_lag(page: &mut Page, cluster: &Cluster) {
    if cluster.members.len() < 2 || !cluster.excluded.is_empty() {
        return;
    }

    let was_asked = cluster
        .members
        .iter()
        .any(|member| member.answers.is_some());
    let leader = cluster
        .members
        .iter()
        .find(|member| member.node == cluster.leader);
    let text = match leader {
        Some(leader) if leader.lag_entries.is_some() => return,
        Some(leader) if was_asked => format!(
            "for LAST SEEN and most faults, query the leader, node {}, at its own address",
            leader.node
        ),
        None if was_asked => "no leader is known, so BEHIND counts from the longest log".to_owned(),
        _ => "for each node's lag and faults: featureops cluster members".to_owned(),
    };
    page.line(Tone::Faint, text);
}
