//! The peer RPC handlers. Each checks its caller first and runs inside Raft's scope.

use std::time::Duration;

use featureops_proto::log::Batch;
use featureops_proto::peer::{
    AppendRequest, AppendResponse, BarrierRequest, BarrierResponse, Belonging, Caller,
    ChangeRequest, ChangeResponse, EntrustRequest, EntrustResponse, ForwardRequest,
    ForwardResponse, HelloRequest, HelloResponse, IngestAnswer, IngestRequest, IngestResponse,
    InstallRequest, InstallResponse, Placed, SecretRequest, SecretResponse, TransferRequest,
    TransferResponse, VoteRequest, VoteResponse, barrier_response, change_request, change_response,
    forward_response, ingest_answer,
};
use featureops_state::State;
use futures_util::StreamExt;
use futures_util::future::join_all;
use hyper::HeaderMap;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::caller::{Purpose, check, read};
use super::install::Receiver;
use super::proof::{PEER_KEY_BYTES, PeerKey};
use super::rpc::peer_service_server::PeerService;
use super::{LEVEL, append, failure, wire};
use crate::facts::EventQueue;
use crate::fold::Fold;
use crate::membership::belonging::{Refusal, is_outlived, way_back};
use crate::membership::members::{Change, ChangeError, Newcomer};
use crate::proposer::{ProposeError, Proposer, unless_closing};
use crate::raft::Identity;

/// Answers of a follower that wait to be sent.
const ANSWERS_MAX: usize = 64;
/// The polling interval and timeout while waiting for a change to be committed.
const COMMIT_LOOK: Duration = Duration::from_millis(5);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Batches of one call.
const BATCHES_MAX: usize = 4_096;

/// The peer service of one opened node.
#[derive(Clone)]
pub struct Service<F: Fold> {
    proposer: Proposer<F>,
    events: EventQueue,
    receiver: Receiver,
    /// Whether the connection is loopback or otherwise secure.
    near: bool,
}

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passed {
    /// An authenticated member.
    Proven,
    /// Any caller; the handler does its own check.
    Anybody,
}

impl<F: Fold> Service<F> {
    pub(crate) fn new(proposer: Proposer<F>, events: EventQueue, receiver: Receiver) -> Self {
        Self {
            proposer,
            events,
            receiver,
            near: false,
        }
    }

    pub(super) fn peers(&self) -> &super::Peers {
        self.proposer.peers()
    }

    /// Whether all connections to this node are secure.
    pub(super) fn is_secured(&self) -> bool {
        self.proposer.options().secured
    }

    /// A copy of this service for one connection.
    pub(super) fn over(&self, near: bool) -> Self {
        Self {
            near,
            ..self.clone()
        }
    }

    /// Checks the caller of a Raft call. A call addressed to this exact node makes it enter the caller's
    /// cluster.
    async fn raft_caller(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        let caller = self.checked(metadata, Purpose::Raft)?;
        self.proposer
            .belonging()
            .check_votes()
            .map_err(|refusal| match refusal {
                Refusal::Copy(why) => Status::failed_precondition(why),
                Refusal::Early => Status::unavailable(
                    "this node has just started and is verifying its identity with its peers",
                ),
            })?;

        if self.proposer.peers().identity().cluster == 0 {
            tracing::info!(
                cluster = format!("{:016x}", caller.cluster),
                by = caller.node,
                "joining a cluster"
            );

            let entered = self.proposer.peers().enter(caller.cluster).await;
            entered.map_err(|error| Status::unavailable(error.to_string()))?;
        }

        Ok(caller)
    }

    /// Checks that the call targets this start of the folder, comes from the caller's newest start, and is
    /// allowed.
    fn checked(&self, metadata: &MetadataMap, purpose: Purpose) -> Result<Caller, Status> {
        let peers = self.proposer.peers();
        let identity = peers.identity();
        let caller = check(metadata, &identity, purpose, peers.keyring().key().as_ref())
            .inspect_err(|_| self.note_call(metadata))?;

        // A copied node must be able to ask others about its status.
        if purpose == Purpose::Join {
            return Ok(caller);
        }

        let meant = wire::stored_life(caller.to_life);
        if is_outlived(identity.life, meant) {
            self.proposer
                .outlived(meant, &format!("node {}", caller.node));
            return Err(Status::failed_precondition(
                self.proposer.belonging().excluded().unwrap_or_default(),
            ));
        }

        let known = self.proposer.member(caller.node);
        let life = wire::stored_life(caller.life);
        let same = known
            .as_ref()
            .filter(|known| known.incarnation == caller.incarnation);
        if same.is_some_and(|known| is_outlived(life, known.life)) {
            return Err(Status::failed_precondition(format!(
                "node {} is running on a copied or outdated data folder (start {}): {}",
                caller.node,
                life.number,
                way_back(caller.node)
            )));
        }

        // A removed node still has the key.
        if purpose == Purpose::Write
            && !known.is_some_and(|known| known.is_folder(caller.incarnation))
        {
            return Err(Status::permission_denied(format!(
                "node {}, incarnation {:016x}, is not a member: let it join with an empty data folder",
                caller.node, caller.incarnation
            )));
        }

        Ok(caller)
    }

    /// Checks who calls a method, before anything of the call is decoded. The handlers check it again, each for itself.
    pub(super) fn let_pass(&self, path: &str, headers: &HeaderMap) -> Result<Passed, Status> {
        let purpose = match path.rsplit('/').next() {
            Some("Vote" | "Append" | "Install" | "Transfer") => Purpose::Raft,
            // Called by nodes that have not joined yet. None of these messages contains a list.
            Some("Hello" | "Change" | "Entrust") => return Ok(Passed::Anybody),
            _ => Purpose::Write,
        };
        self.checked(&MetadataMap::from_headers(headers.clone()), purpose)
            .map(|_| Passed::Proven)
    }

    /// Records what a rejected call reveals about this node.
    fn note_call(&self, metadata: &MetadataMap) {
        if let Ok(caller) = read(metadata) {
            self.proposer.peers().called_as_before(&caller);
        }
    }

    /// Whether a caller belongs to this cluster: by its proof, or by its claim if there is no key.
    fn is_of_cluster(&self, caller: &Caller) -> bool {
        let peers = self.proposer.peers();
        let own_cluster = peers.identity().cluster;
        own_cluster != 0
            && caller.cluster == own_cluster
            && peers.keyring().key().is_none_or(|key| key.proves(caller))
    }

    /// Authorizes a node's own join request by its token. Returns the token's name, or an empty name if none
    /// is required.
    async fn let_in(
        &self,
        caller: &Caller,
        newcomer: &Newcomer,
        token: &str,
    ) -> Result<String, ChangeError> {
        let refused = |why: String| Err(ChangeError::Refused { why });
        if caller.node != newcomer.node || caller.incarnation != newcomer.incarnation {
            return refused(format!(
                "node {} sent a request for node {}, but a non-member can only request its own admission",
                caller.node, newcomer.node
            ));
        }

        if !self.proposer.raft().is_leader() {
            return Err(ProposeError::NotLeader {
                leader: self.proposer.leader_elsewhere(),
            }
            .into());
        }

        if let Some(why) = self.proposer.strayed() {
            return refused(why);
        }

        // Only an admitted node that missed the response asks again. A node that moved has the key and
        // authenticates.
        let known = self.proposer.member(newcomer.node);
        if known.is_some_and(|known| {
            known.incarnation != newcomer.incarnation || known.address != newcomer.address
        }) {
            return refused(format!(
                "node {} is already a member, and the caller cannot authenticate as it; remove node {} \
                 first, or use another id",
                newcomer.node, newcomer.node
            ));
        }

        // Reject an invalid token locally, before involving other nodes.
        if let Err(why) = self.proposer.shared().read(|state| state.admits(token)) {
            return refused(why);
        }

        // The barrier makes earlier revocations visible.
        self.proposer.linearizable().await?;
        let log_ms = self.proposer.shared().read(Fold::log_time_ms);
        let jumped = crate::is_clock_jump(log_ms, self.proposer.peers().clock_ms());
        match self.proposer.shared().read(|state| state.admits(token)) {
            Ok(name) if !name.is_empty() && jumped => refused(format!(
                "token '{name}' may have expired, because the clock jumped: see 'featureops clock status'"
            )),
            Ok(name) => {
                tracing::info!(
                    node = newcomer.node,
                    token = name,
                    "a node requested to join"
                );

                Ok(name)
            }
            Err(why) => refused(why),
        }
    }

    /// Logs which token admitted a node, before any other entry records the new member. If this fails, the
    /// leader records the members shortly afterwards under its own name.
    async fn note_admission(&self, token: &str, position: u64) {
        let committed = async {
            loop {
                match crate::membership::members::committed(&self.proposer) {
                    Some((index, members)) if index >= position => return (index, members),
                    _ => tokio::time::sleep(COMMIT_LOOK).await,
                }
            }
        };
        let Ok((index, members)) = tokio::time::timeout(COMMIT_TIMEOUT, committed).await else {
            return;
        };
        let Some(entry) = F::admission(token, index, members) else {
            return;
        };
        if let Err(error) = self.proposer.take(entry.into()).await {
            tracing::warn!(error = %error, token, "could not record which token admitted a node");
        }
    }

    /// The committed membership status and newest start of the caller's claimed identity. `None` while this
    /// node knows no members.
    fn belonging_of(&self, caller: &Caller) -> Option<Belonging> {
        let life = self
            .proposer
            .member(caller.node)
            .filter(|known| known.incarnation == caller.incarnation);

        let receiver = self.proposer.raft().metrics();
        let metrics = receiver.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let known = committed.membership().get_node(&caller.node);
        let member = known.is_some_and(|known| known.is_folder(caller.incarnation));

        // Non-membership holds as of the whole applied log, not just the last membership change: no earlier
        // entry admitted the caller.
        let changed = committed.log_id().as_ref()?;
        let applied = metrics.last_applied.as_ref().filter(|_| !member);
        Some(Belonging {
            members: Some(wire::position(
                applied.map_or(changed, |applied| applied.max(changed)),
            )),
            member,
            life: life.map(|known| wire::life(known.life)),
        })
    }

    /// Refuses to handle secrets over an insecure connection.
    fn check_near(&self) -> Result<(), Status> {
        if self.near {
            return Ok(());
        }
        Err(Status::permission_denied(
            "this port has no TLS, so keys are only sent to the same machine; give the nodes \
             --peer-tls-cert, --peer-tls-key and --peer-tls-ca, or copy unit.key and peer.key (mode 0600) \
             from another node's data folder into the calling node's",
        ))
    }
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The join token of a request.
fn join_token(request: &ChangeRequest) -> &str {
    match &request.change {
        Some(change_request::Change::Admit(admit)) => &admit.join_token,
        _ => "",
    }
}

fn ended(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl<F: Fold> PeerService for Service<F> {
    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let caller = self.checked(request.metadata(), Purpose::Join)?;
        let peers = self.proposer.peers();
        let Identity {
            cluster,
            node,
            incarnation,
            life,
        } = peers.identity();

        let leader = self.proposer.leader();
        let begun = self
            .proposer
            .scoped(self.proposer.raft().is_initialized())
            .await
            .map_err(ended)?;

        let (feature_level, feature_level_max) = self
            .proposer
            .shared()
            .read(|state| (state.feature_level(), state.feature_level_max()));

        Ok(Response::new(HelloResponse {
            cluster,
            node,
            incarnation,
            level: LEVEL,
            clock_ms: peers.clock_ms(),
            leader: leader.as_ref().map(|leader| leader.node),
            leader_address: leader.map(|leader| leader.address).unwrap_or_default(),
            empty: !begun,
            feature_level_max,
            feature_level,
            release: self.proposer.options().release.clone(),
            peer_key_id: peers.keyring().key().map_or(0, |key| key.id()),
            life: Some(wire::life(life)),
            belonging: self.belonging_of(&caller),
            heartbeat_ms: peers.pace().heartbeat_ms,
            applied: Some(*self.proposer.shared().applied().borrow()),
        }))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        self.raft_caller(request.metadata()).await?;
        let raft = self.proposer.raft();
        let request = request.into_inner();
        let pre_vote = request.pre_vote;
        let request = wire::raft_vote_request(request).map_err(invalid)?;
        let response = if pre_vote {
            self.proposer.scoped(raft.pre_vote(request)).await
        } else {
            self.proposer.scoped(raft.vote(request)).await
        };
        Ok(Response::new(wire::vote_response(
            &response.map_err(ended)?,
        )))
    }

    type AppendStream = ReceiverStream<Result<AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.raft_caller(request.metadata()).await?;
        self.proposer.called_as_member();
        let belonging = self.proposer.belonging().clone();
        let peers = self.proposer.peers().clone();
        let requests = append::requests(request.into_inner(), move || {
            belonging.led(peers.monotonic_ms())
        });
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        let proposer = self.proposer.clone();
        let scope = self.proposer.clone();
        tokio::spawn(async move {
            let serve = async {
                let results = proposer.raft().stream_append(requests);
                let mut results = std::pin::pin!(results);
                while let Some(result) = results.next().await {
                    let clock_ms = proposer.peers().clock_ms();
                    let life = proposer.peers().life();
                    let answer = result.map(|result| {
                        wire::append_response(&result.map_err(Into::into), clock_ms, life)
                    });
                    let answer = answer.map_err(ended);
                    if answers.send(answer).await.is_err() {
                        return;
                    }
                }
            };

            let mut closing = scope.closing();
            unless_closing(&mut closing, scope.scoped(serve)).await;
        });

        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    type InstallStream = ReceiverStream<Result<InstallResponse, Status>>;

    async fn install(
        &self,
        request: Request<Streaming<InstallRequest>>,
    ) -> Result<Response<Self::InstallStream>, Status> {
        self.raft_caller(request.metadata()).await?;
        let received = self
            .receiver
            .receive(self.proposer.clone(), request.into_inner())
            .await?;
        Ok(Response::new(received))
    }

    async fn forward(
        &self,
        request: Request<ForwardRequest>,
    ) -> Result<Response<ForwardResponse>, Status> {
        self.checked(request.metadata(), Purpose::Write)?;
        let entry = request.into_inner().entry;
        // Validate it like a local entry, because an invalid one would halt every state machine.
        F::inspect(&entry).map_err(|why| invalid(format!("the entry was rejected: {why}")))?;
        let outcome = match self.proposer.take(entry).await {
            Ok((position, reply)) => forward_response::Outcome::Placed(Placed {
                position,
                reply: reply.encode_to_vec(),
            }),
            Err(error) => forward_response::Outcome::Failure(failure::write(&error)),
        };
        Ok(Response::new(ForwardResponse {
            outcome: Some(outcome),
        }))
    }

    async fn ingest(
        &self,
        request: Request<IngestRequest>,
    ) -> Result<Response<IngestResponse>, Status> {
        self.checked(request.metadata(), Purpose::Write)?;
        let batches = request.into_inner().batches;
        if batches.len() > BATCHES_MAX {
            return Err(invalid(format!(
                "{} batches exceed the limit of {BATCHES_MAX}",
                batches.len()
            )));
        }

        let batches = batches
            .into_iter()
            .map(Batch::decode)
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;

        batches
            .iter()
            .try_for_each(State::check_batch)
            .map_err(invalid)?;

        // Order is preserved, because each batch is queued at its first poll.
        let answers = join_all(
            batches
                .into_iter()
                .map(|batch| self.events.ingest_here(batch)),
        )
        .await;

        let answer = |answer: Result<featureops_proto::log::BatchReply, _>| {
            let outcome = match answer {
                Ok(reply) => ingest_answer::Outcome::Reply(reply.encode_to_vec()),
                Err(error) => ingest_answer::Outcome::Failure(failure::write(&error)),
            };

            IngestAnswer {
                outcome: Some(outcome),
            }
        };

        Ok(Response::new(IngestResponse {
            answers: answers.into_iter().map(answer).collect(),
        }))
    }

    async fn barrier(
        &self,
        request: Request<BarrierRequest>,
    ) -> Result<Response<BarrierResponse>, Status> {
        self.checked(request.metadata(), Purpose::Write)?;
        let outcome = match self.proposer.read_index().await {
            Ok(position) => barrier_response::Outcome::Position(position),
            Err(error) => barrier_response::Outcome::Failure(failure::write(&error)),
        };
        Ok(Response::new(BarrierResponse {
            outcome: Some(outcome),
        }))
    }

    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferResponse>, Status> {
        self.raft_caller(request.metadata()).await?;
        let request = request.into_inner();
        let from = wire::vote(request.from).map_err(invalid)?;
        let request = TransferLeaderRequest::new(from, request.to, request.last.map(wire::log_id));
        let taken = self
            .proposer
            .scoped(self.proposer.raft().handle_transfer_leader(request))
            .await;
        let refused = taken
            .map_err(ended)?
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        Ok(Response::new(TransferResponse { refused }))
    }

    async fn change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<ChangeResponse>, Status> {
        let request_change =
            Change::read(request.get_ref()).ok_or_else(|| invalid("unknown membership change"))?;
        let purpose = match request_change {
            Change::Admit(_) => Purpose::Join,
            _ => Purpose::Write,
        };

        let caller = self.checked(request.metadata(), purpose)?;
        let made = async {
            if let Change::Admit(newcomer) = &request_change
                && !self.is_of_cluster(&caller)
            {
                let token = self
                    .let_in(&caller, newcomer, join_token(request.get_ref()))
                    .await?;
                let position =
                    crate::membership::members::change_here(&self.proposer, &request_change)
                        .await?;
                if !token.is_empty() {
                    self.note_admission(&token, position).await;
                }
                return Ok(position);
            }

            crate::membership::members::change_here(&self.proposer, &request_change).await
        };

        let outcome = match made.await {
            Ok(position) => change_response::Outcome::Position(position),
            Err(ChangeError::Refused { why }) => change_response::Outcome::Refused(why),
            Err(ChangeError::Failed(error)) => {
                change_response::Outcome::Failure(failure::write(&error))
            }
        };

        Ok(Response::new(ChangeResponse {
            outcome: Some(outcome),
        }))
    }

    async fn secret(
        &self,
        request: Request<SecretRequest>,
    ) -> Result<Response<SecretResponse>, Status> {
        let caller = self.checked(request.metadata(), Purpose::Write)?;
        self.check_near()?;
        let known = self.proposer.member(caller.node);
        if known.is_none_or(|known| known.incarnation != caller.incarnation) {
            return Err(Status::permission_denied(format!(
                "node {} is not a member",
                caller.node
            )));
        }

        let secret = self
            .proposer
            .options()
            .secret
            .as_ref()
            .and_then(|secret| (secret.0)());

        Ok(Response::new(SecretResponse {
            secret: secret.unwrap_or_default(),
        }))
    }

    async fn entrust(
        &self,
        request: Request<EntrustRequest>,
    ) -> Result<Response<EntrustResponse>, Status> {
        let caller = self.checked(request.metadata(), Purpose::Join)?;
        self.check_near()?;
        let bytes = request.into_inner().peer_key;
        let length = bytes.len();
        let key = <[u8; PEER_KEY_BYTES]>::try_from(bytes).map_err(|_| {
            invalid(format!(
                "peer_key: has {length} bytes, a key has {PEER_KEY_BYTES}"
            ))
        })?;

        let key = PeerKey::new(key);
        let peers = self.proposer.peers();
        let identity = peers.identity();
        let refuse = |why: String| Err(Status::failed_precondition(why));
        if caller.cluster == 0
            || caller.to_node != identity.node
            || caller.to_incarnation != identity.incarnation
        {
            return refuse(format!(
                "node {} only accepts a key that a member addressed to it",
                identity.node
            ));
        }

        match peers.keyring().key() {
            Some(held) if held == key => return Ok(Response::new(EntrustResponse {})),
            Some(held) if identity.cluster != 0 => {
                return refuse(format!(
                    "node {} has peer key {:016x}, but node {} sent {:016x}: copy peer.key from the data \
                     folder of a member with the correct key",
                    identity.node,
                    held.id(),
                    caller.node,
                    key.id()
                ));
            }
            // In a cluster without a key yet, the caller's claim is trusted.
            None if identity.cluster != 0
                && self
                    .proposer
                    .member(caller.node)
                    .is_none_or(|known| known.incarnation != caller.incarnation) =>
            {
                return refuse(format!(
                    "node {} is not a member known to node {}",
                    caller.node, identity.node
                ));
            }
            _ => {}
        }

        let kept = peers.keyring().keep(peers.environment(), key).await;
        kept.map_err(|error| {
            Status::unavailable(format!("could not store the peer key: {error}"))
        })?;
        tracing::info!(by = caller.node, "received the cluster's peer key");
        Ok(Response::new(EntrustResponse {}))
    }
}
