//! The cluster service: members, membership changes and leadership. The cluster crate validates changes; this
//! requests them and records them in the log under the caller's name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_api::rpc::cluster_service_server::ClusterService;
use featureops_automation::memory::proposals;
use featureops_automation::tasks::placement;
use featureops_cluster::{Change, ChangeError, Health, MemberHealth, Newcomer};
use featureops_core::access::caller;
use featureops_core::replication::identity::{give_identity, take_key};
use featureops_core::replication::replica::failure;
use featureops_core::request::Reply;
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal, request};
use featureops_proto::log::{Entry, LivenessMark, NoteLiveness, NoteMembers, entry};
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::{
    AddLearnerRequest, Cluster, DrainMemberRequest, GetClusterRequest, InitializeClusterRequest,
    JoinClusterRequest, Member, OwnerMove, Principal, PromoteMemberRequest, RebalanceOwnersRequest,
    RebalanceOwnersResponse, RemoveMemberRequest, ReplaceMemberRequest, SetOwnerWeightRequest,
    TransferLeadershipRequest, member,
};
use featureops_serving::host::Host;
use featureops_state::liveness::{OWNER_WEIGHT, weight_of};
use featureops_state::placement::{Candidate, Owned, moves};
use featureops_state::store::delete_record;
use featureops_state::{MAX_MEMBERS, State};
use prost::Message as _;
use tonic::{Request, Response, Status};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::is_reachable;
use crate::observe::doctor::{members, relays};
use crate::services::person;

/// How long a bootstrapping node waits to become leader.
const LEAD_MS_MAX: u64 = 5_000;
/// The polling interval and count while waiting for a change to be committed here: one second in total.
const COMMIT_LOOK: Duration = Duration::from_millis(10);
const COMMIT_LOOKS: usize = 100;
/// How often the leader checks that the members are recorded.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member has to say how it sees the cluster.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum owner moves listed in a response.
const MOVES_TOLD_MAX: usize = 1_000;

/// The service.
pub struct Clusters(pub Arc<Host>);

fn changed(error: ChangeError) -> Status {
    match error {
        ChangeError::Refused { why } => refusal::not_now(why),
        ChangeError::Failed(error) => failure(error).into(),
    }
}

fn number(node: u64, field: &str) -> Result<u64, Status> {
    if (1..=65_535).contains(&node) {
        return Ok(node);
    }
    Err(refusal::invalid(
        field,
        node,
        "is not a valid node id; use 1 to 65535",
    ))
}

fn address(text: &str, field: &str) -> Result<String, Status> {
    if is_reachable(text) {
        return Ok(text.to_owned());
    }
    Err(refusal::invalid(
        field,
        text,
        "is not a host and a port, e.g. node-2:7401",
    ))
}

/// Waits, with a timeout, until this node knows that the change at `position` is committed.
async fn committed(host: &Host, position: u64) {
    for _ in 0..COMMIT_LOOKS {
        match host.replica.member().committed_members() {
            Some((index, _)) if index >= position => return,
            _ => tokio::time::sleep(COMMIT_LOOK).await,
        }
    }
}

/// Records the committed members in the log, if they are newer than the last record.
///
/// # Errors
/// There was no reply, or the state machine rejected the entry.
async fn note(
    host: &Host,
    principal: Principal,
    request_id: String,
    asked: String,
) -> Result<(), Status> {
    let Some((index, members)) = host.replica.member().committed_members() else {
        return Ok(());
    };

    // A node's restart changes Raft's membership entry, but not the members.
    let is_noted = host.replica.read(|state| {
        let noted = state
            .members()
            .iter()
            .filter_map(|record| record.member.as_ref());

        index <= state.members_index() || noted.eq(&members)
    });

    if asked.is_empty() && is_noted {
        return Ok(());
    }
    host.propose(&noted(
        principal,
        request_id,
        NoteMembers {
            index,
            members,
            asked,
        },
    ))
    .await
    .map(drop)
}

/// The entry that records the members. Its request id is bound to the requested change.
fn noted(principal: Principal, request_id: String, note: NoteMembers) -> Entry {
    Entry {
        principal: Some(principal),
        request_id,
        sent_hash: (!note.asked.is_empty()).then(|| xxh3_64(note.asked.as_bytes())),
        command: Some(entry::Command::NoteMembers(note)),
        ..Entry::default()
    }
}

/// Whether this request id already made the change. Repeating a removal would hit a node that has since
/// rejoined. Rejects an id that was used for another change.
fn was_made(
    host: &Host,
    principal: &Principal,
    request_id: &str,
    asked: &str,
) -> Result<bool, Status> {
    if request_id.is_empty() {
        return Ok(false);
    }
    let note = NoteMembers {
        asked: asked.to_owned(),
        ..NoteMembers::default()
    };
    let entry = noted(principal.clone(), request_id.to_owned(), note).encode_to_vec();
    match host.replica.read(|state| state.used_for_other(&entry)) {
        Ok(Some(refusal)) => Err(refusal::refused(&refusal)),
        _ => Ok(host.replica.read(|state| state.was_done(&entry))),
    }
}

/// Describes a change for the audit log.
fn told(change: &Change) -> String {
    match change {
        Change::Admit(Newcomer { node, address, .. }) => format!("admit node {node} at {address}"),
        Change::Promote(node) => format!("promote node {node}"),
        Change::Remove(node) => format!("remove node {node}"),
        Change::Replace { old, new } => format!("replace node {old} by node {new}"),
        Change::Transfer(node) => format!("transfer leadership to node {node}"),
    }
}

/// Records changes that no caller recorded, such as a node joining on its own or a lost record, and keeps
/// this node answering the other members' questions. Runs until shutdown.
pub async fn follow_members(host: Arc<Host>) {
    let mut seen = 0;
    loop {
        members::listen(&host);
        proposals::answer_peers(&host);
        supervisor::sleep(NOTE_INTERVAL).await;
        if !host.replica.health().leads || !host.replica.read(State::is_initialized) {
            continue;
        }
        let Some((index, _)) = host.replica.member().committed_members() else {
            continue;
        };
        // Wait one round, so that the requester can record it first.
        if std::mem::replace(&mut seen, index) == index {
            Clusters(Arc::clone(&host)).note_rest().await;
        }
    }
}

impl Clusters {
    /// Makes a membership change for a caller and returns the result.
    async fn change<T>(
        &self,
        from: &Request<T>,
        request_id: &str,
        change: Change,
    ) -> Reply<Cluster> {
        let principal = person(&self.0, from)?;
        let request_id = request::request_id(request_id)?;
        self.0.accepts_writes()?;
        let asked = told(&change);
        if was_made(&self.0, &principal, &request_id, &asked)? {
            return Ok(Response::new(self.cluster().await));
        }

        // Record earlier automatic changes first, so that they are not attributed to this caller.
        self.note_rest().await;

        // A node that removes itself cannot write afterwards, so record the request first. Omit the request
        // id, which stands for a completed change.
        let own_node = self.0.replica.health().node;
        let leaves = matches!(change, Change::Remove(node) | Change::Replace { old: node, .. } if node == own_node);
        if leaves {
            note(&self.0, principal.clone(), String::new(), asked.clone()).await?;
        }
        let changed = self
            .0
            .replica
            .member()
            .change(&change)
            .await
            .map_err(changed);

        if let (true, Err(_)) = (leaves, &changed) {
            let refused = format!("{asked}: it was not done");
            if let Err(status) = note(&self.0, principal.clone(), String::new(), refused).await {
                tracing::warn!(
                    why = status.message(),
                    "could not record a rejected cluster change"
                );
            }
        }

        committed(&self.0, changed?).await;
        if leaves {
            return Ok(Response::new(self.cluster().await));
        }

        // The change is made. If recording it fails, the leader records it shortly under its own name.
        if let Err(status) = note(&self.0, principal, request_id, asked).await {
            tracing::warn!(why = status.message(), "could not record a cluster change");
        }
        Ok(Response::new(self.cluster().await))
    }

    /// Records committed but unrecorded changes, without attributing them to a caller.
    async fn note_rest(&self) {
        let noted = note(
            &self.0,
            caller::system("membership"),
            String::new(),
            String::new(),
        )
        .await;
        if let Err(status) = noted {
            tracing::debug!(why = status.message(), "the members are not recorded yet");
        }
    }

    async fn cluster(&self) -> Cluster {
        const MAX_RELAYS: usize = 1_000;
        let mut cluster = self.shown();
        cluster.relays = self.0.replica.read(relays::listed);
        cluster.relays.truncate(MAX_RELAYS);
        self.0.replica.read(|state| note_of(&mut cluster, state));
        let (owned, candidates) = self
            .0
            .replica
            .read(|state| (state.running_experiments(), state.candidates()));
        placed(&mut cluster, &owned, &candidates);
        cluster
    }

    /// The cluster according to Raft.
    fn shown(&self) -> Cluster {
        let owners_running = u32::try_from(self.0.owners.running()).unwrap_or(u32::MAX);
        Cluster {
            owners_running,
            ..cluster_of(&self.0.replica.health())
        }
    }

    /// Records an operator's setting for a member and returns the result.
    async fn mark(
        &self,
        from: Sent,
        request_id: &str,
        validate_only: bool,
        mark: LivenessMark,
    ) -> Reply<Cluster> {
        let known = || {
            self.0.replica.read(|state| {
                let members = state
                    .members()
                    .iter()
                    .filter_map(|record| record.member.as_ref());

                members
                    .filter(|member| member.node == mark.node)
                    .map(|member| member.incarnation)
                    .next()
            })
        };

        self.0.accepts_writes()?;
        if known().is_none() && !validate_only {
            // It may have joined a moment ago.
            self.note_rest().await;
        }

        let Some(incarnation) = known() else {
            let hint = match self.0.replica.member().is_alone()
                && self.0.replica.health().node == mark.node
            {
                true => {
                    format!(
                        "node {} is the only one, so no other node can take over its work",
                        mark.node
                    )
                }
                false => format!(
                    "node {} is not a member; featureops cluster members lists them",
                    mark.node
                ),
            };

            return Err(refusal::not_now(hint));
        };

        let mark = LivenessMark {
            incarnation,
            ..mark
        };

        let command = entry::Command::NoteLiveness(NoteLiveness { marks: vec![mark] });
        let write = Write::new(&from, request_id, validate_only, command);
        let mut cluster = self.shown();
        let marked = self.0.write(write, |state, _| {
            note_of(&mut cluster, state);
            placed(
                &mut cluster,
                &state.running_experiments(),
                &state.candidates(),
            );

            Some(())
        });

        marked.await?;
        Ok(Response::new(cluster))
    }
}

/// The members as this node knows them, without asking any.
pub(crate) fn view(host: &Host) -> Cluster {
    let mut cluster = cluster_of(&host.replica.health());
    host.replica.read(|state| note_of(&mut cluster, state));
    cluster
}

/// Adds the log's records of the members.
fn note_of(cluster: &mut Cluster, state: &State) {
    for record in state.members() {
        let node = record.member.as_ref().map_or(0, |member| member.node);
        let Some(member) = cluster
            .members
            .iter_mut()
            .find(|member| member.node == node)
        else {
            continue;
        };

        member.changed_by.clone_from(&record.changed_by);
        member.change_time = timestamp_if_set(record.changed_ms);
        member.owner_weight = OWNER_WEIGHT;
        if let Some(marked) = state.liveness_of(node) {
            member.mark = marked.mark;
            member.mark_time = timestamp_if_set(marked.marked_ms);
            member.draining = marked.draining;
            member.drained_by.clone_from(&marked.drained_by);
            member.owner_weight = weight_of(marked);
        }
    }
}

/// Adds the placement of owners.
fn placed(cluster: &mut Cluster, owned: &[Owned], candidates: &[Candidate]) {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let mut by_node = BTreeMap::<u64, u32>::new();
    for owned in owned {
        *by_node.entry(owned.node).or_default() += 1;
    }
    for member in &mut cluster.members {
        member.owners = by_node.remove(&member.node).unwrap_or(0);
    }
    cluster.experiments = count(owned.len());
    cluster.unowned = by_node.values().sum();
    cluster.misplaced = count(
        moves(owned, candidates)
            .iter()
            .filter(|found| found.may_wait)
            .count(),
    );
}

/// A cluster as one node knows it.
#[must_use]
pub fn cluster_of(health: &Health) -> Cluster {
    let last = health.last_log.unwrap_or_default();
    let member = |member: &MemberHealth| {
        let role = match (Some(member.node) == health.leader, member.voter) {
            (true, _) => member::Role::Leader,
            (false, true) => member::Role::Voter,
            (false, false) => member::Role::Learner,
        };

        let lag = member
            .matched
            .filter(|_| health.leads)
            .map(|matched| last.saturating_sub(matched));

        Member {
            node: member.node,
            address: member.address.clone(),
            role: role.into(),
            incarnation: match member.incarnation {
                0 => String::new(),
                incarnation => format!("{incarnation:016x}"),
            },
            matched_index: member.matched,
            lag_entries: lag,
            heard_ms_ago: member.heard_ms_ago,
            clock_ahead_ms: member.clock_ahead_ms,
            fault: member.fault.clone().unwrap_or_default(),
            starts: member.starts,
            ..Member::default()
        }
    };

    Cluster {
        cluster: if health.cluster == 0 {
            String::new()
        } else {
            format!("{:016x}", health.cluster)
        },
        node: health.node,
        term: health.term,
        leader: health.leader.unwrap_or_default(),
        members: health.members.iter().map(member).collect(),
        joins: health.joins.clone().unwrap_or_default(),
        excluded: health.excluded.clone().unwrap_or_default(),
        last_index: last,
        applied_index: health.applied,
        ..Cluster::default()
    }
}

#[tonic::async_trait]
impl ClusterService for Clusters {
    async fn get_cluster(&self, request: Request<GetClusterRequest>) -> Reply<Cluster> {
        let asked = request.into_inner();
        let mut cluster = self.cluster().await;
        // The members refuse a node that is excluded, which says nothing about them.
        if asked.ask_members && cluster.excluded.is_empty() {
            let answers = members::ask(&self.0, members::Question::default(), VIEW_TIMEOUT).await;
            members::complete(&mut cluster, &answers);
        }

        if asked.digest {
            let replica = self.0.replica.clone();
            let digested = self.0.beside(move || {
                let state = replica.copy();
                (state.position(), state.digest())
            });
            let (position, digest) = digested.await?;
            cluster.digest = format!("{digest:016x}");
            cluster.digest_position = position;
        }
        Ok(Response::new(cluster))
    }

    async fn initialize_cluster(
        &self,
        request: Request<InitializeClusterRequest>,
    ) -> Reply<Cluster> {
        let principal = person(&self.0, &request)?;
        let host = &self.0;
        host.accepts_writes()?;
        let member = host.replica.member();
        member.initialize().await.map_err(changed)?;
        member
            .ready(LEAD_MS_MAX)
            .await
            .map_err(|error| Status::from(failure(error)))?;

        host.replica.current().await?;
        let given = give_identity(
            &host.clock,
            &host.entropy,
            &host.replica,
            host.keys.as_ref(),
        );

        given
            .await
            .map_err(|error| refusal::not_now(error.message))?;
        take_key(host);
        if let Err(status) = note(
            host,
            principal,
            String::new(),
            "found the cluster".to_owned(),
        )
        .await
        {
            tracing::warn!(
                why = status.message(),
                "could not record the cluster's creation"
            );
        }

        Ok(Response::new(self.cluster().await))
    }

    async fn join_cluster(&self, request: Request<JoinClusterRequest>) -> Reply<Cluster> {
        person(&self.0, &request)?;
        self.0.accepts_writes()?;
        let request = request.into_inner();
        if request.addresses.is_empty() || request.addresses.len() > MAX_MEMBERS {
            let count = request.addresses.len();
            return Err(refusal::invalid(
                "addresses",
                count,
                format!("addresses; give 1 to {MAX_MEMBERS}"),
            ));
        }
        let addresses = request
            .addresses
            .iter()
            .map(|text| address(text, "addresses"));
        let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        self.0.replica.member().join(addresses).map_err(changed)?;
        Ok(Response::new(self.cluster().await))
    }

    async fn add_learner(&self, request: Request<AddLearnerRequest>) -> Reply<Cluster> {
        let AddLearnerRequest {
            node,
            address: at,
            request_id,
        } = request.get_ref().clone();
        let node = number(node, "node")?;
        let address = address(&at, "address")?;
        let change = Change::Admit(Newcomer {
            node,
            incarnation: 0,
            address,
        });
        self.change(&request, &request_id, change).await
    }

    async fn promote_member(&self, request: Request<PromoteMemberRequest>) -> Reply<Cluster> {
        let PromoteMemberRequest { node, request_id } = request.get_ref().clone();
        self.change(
            &request,
            &request_id,
            Change::Promote(number(node, "node")?),
        )
        .await
    }

    async fn remove_member(&self, request: Request<RemoveMemberRequest>) -> Reply<Cluster> {
        let RemoveMemberRequest {
            node,
            request_id,
            relay,
        } = request.get_ref().clone();

        if node == 0 && !relay.is_empty() {
            let listed = self
                .0
                .replica
                .read(relays::listed)
                .into_iter()
                .find(|listed| listed.id == relay || listed.name == relay);

            let listed = listed.ok_or_else(|| refusal::not_found("relay", &relay))?;
            let command = delete_record::<featureops_proto::v1::RelayStatus>(
                &listed.environment,
                &listed.id,
                "",
            );

            self.0
                .write(
                    Write::new(&sent(request).0, &request_id, false, command),
                    |_, _| Some(()),
                )
                .await?;

            return Ok(Response::new(self.cluster().await));
        }

        self.change(&request, &request_id, Change::Remove(number(node, "node")?))
            .await
    }

    async fn replace_member(&self, request: Request<ReplaceMemberRequest>) -> Reply<Cluster> {
        let ReplaceMemberRequest {
            old_node,
            new_node,
            request_id,
        } = request.get_ref().clone();
        let change = Change::Replace {
            old: number(old_node, "old_node")?,
            new: number(new_node, "new_node")?,
        };
        self.change(&request, &request_id, change).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Reply<Cluster> {
        let TransferLeadershipRequest { node, request_id } = request.get_ref().clone();
        if self.0.replica.read(|state| {
            state
                .liveness_of(node)
                .is_some_and(|marked| marked.draining)
        }) {
            return Err(refusal::not_now(format!(
                "node {node} is draining and cannot be the leader: choose another, or undo the drain first \
                 (featureops cluster drain {node} --undo)"
            )));
        }

        self.change(
            &request,
            &request_id,
            Change::Transfer(number(node, "node")?),
        )
        .await
    }

    async fn drain_member(&self, request: Request<DrainMemberRequest>) -> Reply<Cluster> {
        person(&self.0, &request)?;
        let (
            from,
            DrainMemberRequest {
                node,
                undo,
                validate_only,
                request_id,
            },
        ) = sent(request);
        let mark = LivenessMark {
            node: number(node, "node")?,
            draining: Some(!undo),
            ..LivenessMark::default()
        };
        self.mark(from, &request_id, validate_only, mark).await
    }

    async fn set_owner_weight(&self, request: Request<SetOwnerWeightRequest>) -> Reply<Cluster> {
        person(&self.0, &request)?;
        let (
            from,
            SetOwnerWeightRequest {
                node,
                owner_weight,
                validate_only,
                request_id,
            },
        ) = sent(request);
        let mark = LivenessMark {
            node: number(node, "node")?,
            owner_weight: Some(owner_weight),
            ..LivenessMark::default()
        };
        self.mark(from, &request_id, validate_only, mark).await
    }

    async fn rebalance_owners(
        &self,
        request: Request<RebalanceOwnersRequest>,
    ) -> Reply<RebalanceOwnersResponse> {
        let principal = person(&self.0, &request)?;
        let RebalanceOwnersRequest {
            validate_only,
            request_id,
        } = request.into_inner();

        request::request_id(&request_id)?;
        self.0.accepts_writes()?;
        self.0.replica.current().await?;
        let (owned, candidates) = self
            .0
            .replica
            .read(|state| (state.running_experiments(), state.candidates()));

        let moves = moves(&owned, &candidates);
        let told = self.0.replica.read(|state| {
            let told = moves.iter().take(MOVES_TOLD_MAX).map(|found| OwnerMove {
                experiment: state
                    .experiment_by_number(found.owned.experiment)
                    .map_or_else(String::new, |experiment| experiment.name),
                from: found.owned.node,
                to: found.to,
            });

            told.collect()
        });

        if !validate_only {
            // Omit the request id. A retry finds the remaining moves and skips completed ones.
            for entry in placement::assignments(&moves, &principal) {
                self.0.propose(&entry).await?;
            }
        }

        let move_count = u32::try_from(moves.len()).unwrap_or(u32::MAX);
        Ok(Response::new(RebalanceOwnersResponse {
            moves: told,
            move_count,
        }))
    }
}
