//! The state that all parts of a node share, and their single write path to the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use featureops_cluster::environment::{BoxFuture, Clock, Compute, Entropy};
use featureops_evaluation::UnitKey;
use featureops_proto::ErrorCode;
use featureops_proto::log::{self, BatchReply, CompiledAgainst, Done, Entry, Reply, entry, reply};
use featureops_proto::v1::Principal;
use featureops_state::State;
use featureops_state::consequences::{Findings, Purposes, may_archive};
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot, watch};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::access::grant::Grant;
use crate::access::{Access, caller};
use crate::consequences::{self, Confirmation, ViableSchedules};
use crate::draining::Parting;
use crate::ingest::anonymous::AnonymousProducer;
use crate::ingest::exposures::{Exposures, FactLog};
use crate::limits::Limits;
use crate::observation::{Observation, Proposed};
use crate::publish::publisher::Publisher;
use crate::refusal::{self, Failure};
use crate::replication::freshness::Barrier;
use crate::replication::log_clock::LogClock;
use crate::replication::replica::Replica;
use crate::replication::unit_key::{Standing, UnitKeyStore};
use crate::request;
use crate::sent::Sent;
use crate::usage::Usage;

/// How long a write waits to become visible to evaluations. After that, the response reports that it is
/// applied but not yet visible.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// This node does not have its cluster's state yet.
pub const AWAY: u64 = u64::MAX;

/// A node's replica, its published snapshot and its write path.
#[non_exhaustive]
pub struct Core {
    /// The replicated state and its log.
    pub replica: Replica,
    /// What evaluations read.
    pub publisher: Arc<Publisher>,
    /// Position of the first state that may be evaluated, or [`AWAY`].
    pub arrival: AtomicU64,
    /// Extrapolates log time between ticks.
    pub log_clock: LogClock,
    /// The read barrier.
    pub barrier: Barrier,
    /// Numbers event batches that arrive without a producer.
    pub anonymous: AnonymousProducer,
    /// Implied exposures.
    pub exposures: Arc<Exposures>,
    /// The key for hashing units. Events are rejected without it. A joining node receives it later.
    pub unit_key: OnceLock<UnitKey>,
    /// Where the key is kept.
    pub keys: Arc<dyn UnitKeyStore>,
    /// Why the key could not be read, if that is why there is none.
    pub unit_key_fault: Option<String>,
    /// Wall and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// Randomness for seeds, which are then written to the log.
    pub entropy: Arc<dyn Entropy>,
    /// The node's metrics counters.
    pub observation: Arc<Observation>,
    /// Unsent usage counts and the samples of contexts.
    pub usage: Arc<Usage>,
    /// Limits how many usage, stale-flag and impact reports are computed at once.
    pub reports: Arc<Semaphore>,
    /// The bounds.
    pub limits: Limits,
    /// Access control.
    pub access: Arc<Access>,
    /// True once shutdown draining has begun: new requests are rejected and streams end.
    pub drain: watch::Receiver<bool>,
    /// Asks connected clients to move when an operator drains this node.
    pub parting: Arc<Parting>,
    /// Where heavy work runs.
    pub compute: Arc<dyn Compute>,
    /// One piece of heavy work at a time: each may hold a copy of State.
    pub heavy: Semaphore,
    /// Set in a relay, whose replica is empty.
    pub(crate) mirror: OnceLock<crate::mirror::Mirror>,
    /// While the disk takes no writes: whether another member may be ahead of this one.
    pub has_better_peer: std::sync::atomic::AtomicBool,
    /// This node was removed from its cluster, so no kill switch reaches it any more.
    pub is_removed: std::sync::atomic::AtomicBool,
}

crate::thread_safe! { Core {
    replica, publisher, arrival, log_clock, barrier, anonymous, exposures, unit_key, keys, unit_key_fault, clock,
    entropy, observation, usage, reports, limits, access, drain, parting, compute, heavy, mirror, has_better_peer,
    is_removed
}}

impl AsRef<Self> for Core {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// A command and how it is to be proposed.
pub struct Write<'a> {
    /// The request's caller and content.
    pub from: &'a Sent,
    /// The caller's request id.
    pub request_id: &'a str,
    /// Dry run.
    pub validate_only: bool,
    /// What to do.
    pub command: entry::Command,
}

impl<'a> Write<'a> {
    #[must_use]
    pub fn new(
        from: &'a Sent,
        request_id: &'a str,
        validate_only: bool,
        command: entry::Command,
    ) -> Self {
        Self {
            from,
            request_id,
            validate_only,
            command,
        }
    }
}

impl Core {
    /// Whether it has nothing to evaluate yet, because it is waiting to join or still replaying the states
    /// from before it joined.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        if self.arrival.load(Ordering::Acquire) == AWAY {
            if !self.replica.health().arrived {
                return true;
            }
            self.arrival
                .fetch_min(self.replica.read(State::position), Ordering::AcqRel);
        }
        self.publisher.load().snapshot.position() < self.arrival.load(Ordering::Acquire)
    }

    /// Why it has no flags, if it is a wiped member that bootstrapped its own cluster. Takes no lock if there
    /// are flags.
    #[must_use]
    pub fn emptied(&self) -> Option<String> {
        let has_none = self
            .publisher
            .load()
            .snapshot
            .environments()
            .next()
            .is_none();
        has_none.then(|| self.replica.member().strayed()).flatten()
    }

    /// Proposes a command, waits until it is applied and published here, and reads the response from State.
    ///
    /// # Errors
    /// The caller's name or request id is malformed, the state machine rejected the command, or there was no
    /// reply.
    pub async fn write<T>(
        &self,
        write: Write<'_>,
        read: impl FnOnce(&State, &Done) -> Option<T>,
    ) -> Result<T, Status> {
        self.write_compiled(write, None, read).await
    }

    /// Like [`Core::write`], for a compiled command. The state machine checks that its inputs have not changed.
    ///
    /// # Errors
    /// As there; [`refusal::is_moved`] when that has changed since: compile it again.
    pub async fn write_compiled<T>(
        &self,
        write: Write<'_>,
        compiled_against: Option<CompiledAgainst>,
        read: impl FnOnce(&State, &Done) -> Option<T>,
    ) -> Result<T, Status> {
        let validate_only = write.validate_only;
        let grant = write.from.grant.as_ref();
        let confirmation = Confirmation::for_command(&write.from.metadata, &write.command)?;
        self.replica
            .read(|state| crate::letter_case::check(state, &write.command))?;
        let entry = self.entry_for(write, compiled_against)?;
        let foreseen = consequences::take_foreseen();
        if entry.command.iter().any(may_archive) {
            Box::pin(crate::usage::flush(self)).await;
        }

        if let Some(command) = &entry.command {
            self.replica
                .read(|state| crate::directions::check(state, command))?;
        }
        let schedules = self
            .replica
            .read(|state| ViableSchedules::of(state, entry.command.as_slice()));
        let unknown = crate::names::unknown_in(self, entry.command.as_slice(), grant).await;

        // A change request has what was foreseen in its review.
        let has_review = matches!(entry.command, Some(entry::Command::SubmitChange(_)));
        let report = |findings: Findings| {
            consequences::report(findings, grant);
            if !has_review {
                consequences::report(foreseen.clone(), grant);
            }
            consequences::report(unknown.clone(), None);
        };

        if validate_only {
            let (state, done) = self.rehearse(entry).await?;
            if done.is_ok() {
                report(findings_at(&state, state.position(), &schedules));
            }

            let answer = done.and_then(|done| read(&state, &done).ok_or_else(|| vanished(&done)));
            self.discard(state).await?;
            return answer;
        }

        let unconfirmed = self.unconfirmed(&entry, confirmation, &schedules, &unknown, &foreseen);
        if let Some(findings) = Box::pin(unconfirmed).await? {
            consequences::report(foreseen.clone(), grant);
            report(findings);
            return Err(consequences::unconfirmed());
        }

        let (position, done) = self.propose(&entry).await?;
        let is_published = self.publisher.reach(position, PUBLISH_TIMEOUT).await;

        // After a disk failure, the replica serves a frozen state, which can be older than what was published.
        let seen = self.replica.read(|state| {
            (is_published && state.position() >= position).then(|| {
                let mut findings = findings_at(state, position, &schedules);
                findings.is_unknown = findings.is_unknown && can_disturb(state, &entry);
                (read(state, &done), findings)
            })
        });
        let (answer, findings) =
            seen.ok_or_else(|| Failure::Unseen(request::position(position)))?;

        report(findings);
        answer.ok_or_else(|| vanished(&done))
    }

    /// The findings of a write's dry run, if it must be refused for lack of confirmation.
    async fn unconfirmed(
        &self,
        entry: &Entry,
        confirmation: Confirmation,
        schedules: &ViableSchedules,
        unknown: &Findings,
        foreseen: &Findings,
    ) -> Result<Option<Findings>, Status> {
        let Some(command) = &entry.command else {
            return Ok(None);
        };
        if confirmation == Confirmation::Given {
            return Ok(None);
        }

        let purposes = self.replica.read(|state| Purposes::of(state, command));
        let is_known = confirmation.refuses(&purposes, unknown)
            || confirmation.refuses_foreseen(&purposes, foreseen);

        // A dry run copies the state, which an ordinary write must not pay for.
        let needs_dry_run = self.replica.read(|state| {
            let is_possible = match confirmation {
                Confirmation::Required => purposes.may_need_confirmation(state, command),
                _ => state.can_disturb(command),
            };
            (is_known || is_possible) && !state.was_done(&entry.encode_to_vec())
        });
        if !needs_dry_run {
            return Ok(None);
        }

        // If the write is refused, the log says so, and the audit log records it.
        let (state, done) = self.rehearse(entry.clone()).await?;
        let findings = findings_at(&state, state.position(), schedules);
        self.discard(state).await?;

        let is_refused = done.is_ok() && (is_known || confirmation.refuses(&purposes, &findings));
        Ok(is_refused.then_some(findings))
    }

    /// The log entry of a write, if the node takes writes now.
    fn entry_for(
        &self,
        write: Write<'_>,
        compiled_against: Option<CompiledAgainst>,
    ) -> Result<Entry, Status> {
        let entry = Entry {
            principal: Some(self.principal(write.from)?),
            request_id: request::request_id(write.request_id)?,
            owner: None,
            compiled_against,
            sent_hash: write.from.hash,
            title: self.title_of(&write.command),
            reason: write.from.reason(),
            command: Some(write.command),
        };

        crate::capture::divert(&entry)?;
        self.accepts_writes()?;
        if write.validate_only {
            // A dry run fails too if writes are unavailable.
            self.replica.accepts_writes()?;
        }

        Ok(entry)
    }

    /// What a write of a flag does, for the audit log.
    fn title_of(&self, command: &featureops_proto::log::entry::Command) -> String {
        let featureops_proto::log::entry::Command::SetFlag(set) = command else {
            return String::new();
        };
        let Some((after, name)) = set.flag.as_ref().and_then(|flag| {
            Some((
                flag,
                featureops_proto::Name::parse(&flag.name, featureops_proto::Collection::Flags)
                    .ok()?,
            ))
        }) else {
            return String::new();
        };

        let before = self
            .replica
            .read(|state| state.flag(name.environment, name.id));
        featureops_text::title::of_edit(before.as_ref(), after)
    }

    /// Waits until everything applied here is published, so that control-plane reads from the snapshot are
    /// not a few milliseconds stale.
    pub async fn compiled(&self) {
        let position = self.replica.read(State::position);
        self.publisher.reach(position, PUBLISH_TIMEOUT).await;
    }

    /// A command's principal: the verified token's or, while no token exists, the one that the caller claims.
    ///
    /// # Errors
    /// The caller's name is malformed, or a required token is missing.
    pub fn principal(&self, from: &Sent) -> Result<Principal, Status> {
        self.principal_of(from.grant.as_ref(), &from.metadata)
    }

    /// As [`Core::principal`], from a request's grant and metadata.
    ///
    /// # Errors
    /// As there.
    pub fn principal_of(
        &self,
        grant: Option<&Arc<Grant>>,
        metadata: &MetadataMap,
    ) -> Result<Principal, Status> {
        match grant.map(|grant| grant.principal()) {
            Some(Some(principal)) => Ok(principal.clone()),
            None if self.access.is_open() => caller::principal(metadata),
            _ => Err(crate::access::no_token()),
        }
    }

    /// Log time, extrapolated even without a leader so that tokens still expire.
    #[must_use]
    pub fn log_time_ms(&self) -> i64 {
        let now_ms = self.log_clock.now_ms(
            self.publisher.load().snapshot.log_time_ms(),
            self.clock.monotonic_ms(),
        );
        // A relay may start from rules that it saved long ago.
        if self.mirror.get().is_some() {
            now_ms.max(self.clock.unix_ms())
        } else {
            now_ms
        }
    }

    /// Proposes an entry and waits for the state machine's reply.
    ///
    /// # Errors
    /// The entry was rejected, or there was no reply.
    pub async fn propose(&self, entry: &Entry) -> Result<(u64, Done), Status> {
        let span = tracing::debug_span!("propose");
        let proposed = self.replica.propose(entry);
        let (position, reply) = match tracing::Instrument::instrument(proposed, span).await {
            Ok(answered) => answered,
            Err(failure) => {
                self.observation.proposed(match failure {
                    Failure::Unknown(_) => Proposed::Unknown,
                    _ => Proposed::Failed,
                });

                return Err(failure.into());
            }
        };

        let outcome = outcome(reply);
        self.observation.proposed(if outcome.is_ok() {
            Proposed::Done
        } else {
            Proposed::Refused
        });

        Ok((position, outcome?))
    }

    /// A dry run: applies an entry to a copy of the state. Returns the copy and the entry's outcome.
    async fn rehearse(&self, entry: Entry) -> Result<(Box<State>, Result<Done, Status>), Status> {
        self.replica.check_storable(&entry).await?;
        let bytes = entry.encode_to_vec();
        State::check_entry(&bytes).map_err(|refusal| refusal::refused(&refusal))?;
        if !entry.request_id.is_empty() {
            let used = self.replica.read(|state| state.used_for_other(&bytes));
            if let Ok(Some(refusal)) = used {
                return outcome(Reply {
                    result: Some(reply::Result::Refusal(refusal)),
                })
                .and_then(|done| Err(vanished(&done)));
            }
        }

        // An import's preview is how its warnings are read, so it needs no approval.
        let unprotect = match &entry.command {
            Some(entry::Command::ImportFlags(import)) if import.promoted_from.is_empty() => {
                let environment = featureops_text::format::key_of(&import.parent);
                let open = featureops_proto::v1::ChangePolicy::default();
                Some(featureops_state::store::put_record(
                    environment,
                    featureops_state::changes::POLICY,
                    &open,
                    "",
                ))
            }
            _ => None,
        };

        // Drop the request id, or a retry would return the stored reply instead of the current result.
        let entry = Entry {
            request_id: String::new(),
            ..entry
        }
        .encode_to_vec();

        let replica = self.replica.clone();
        let rehearsed = self.beside(move || {
            let mut state = Box::new(replica.copy());
            if let Some(command) = unprotect {
                // It is refused only at feature levels without approvals.
                let _ = state.rehearse_step(&crate::access::caller::system("preview"), &command);
            }

            let position = state.position().saturating_add(1);
            let applied = state.apply(position, &entry, &mut Vec::new());
            (state, applied)
        });

        let (state, applied) = rehearsed.await?;
        let reply = applied.map_err(|violation| {
            Status::internal(format!(
                "the command would stop the state machine: {}",
                violation.detail
            ))
        })?;

        Ok((state, outcome(reply)))
    }

    /// Dropping a copy of the state takes as long as making it.
    async fn discard(&self, copy: Box<State>) -> Result<(), Status> {
        self.beside(move || drop(copy)).await
    }

    /// Runs heavy work off the event loop, one piece at a time.
    ///
    /// # Errors
    /// It panicked.
    pub async fn beside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let _one = self.heavy.acquire().await;
        let (sender, receiver) = oneshot::channel();
        self.compute
            .run(Box::new(move || drop(sender.send(work()))))
            .await;
        receiver
            .await
            .map_err(|_| Status::internal("the request's background task did not finish"))
    }

    fn report(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let permit = Arc::clone(&self.reports).acquire_owned().await;
            let holding_permit = move || {
                let _permit = permit;
                work();
            };
            self.compute.run(Box::new(holding_permit)).await;
        })
    }

    /// Whether a drain has begun.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.drain.borrow()
    }

    /// Waits until the process starts draining or an operator drains the node.
    pub fn drained(&self) -> impl Future<Output = ()> + Send + use<> {
        drained(self.drain.clone(), &self.parting)
    }

    /// Waits until the process starts draining, ignoring an operator's drain.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        ended(self.drain.clone())
    }

    /// Whether an operator is draining this member. It still serves, but wants no new clients.
    #[must_use]
    pub fn is_drained_by_person(&self) -> bool {
        let node = self.replica.health().node;
        self.replica.read(|state| {
            state
                .liveness_of(node)
                .is_some_and(|record| record.draining)
        })
    }

    /// Fails while the process is draining.
    ///
    /// # Errors
    /// It is draining.
    pub fn goes_on(&self) -> Result<(), Status> {
        if self.is_draining() {
            return Err(Failure::Halted("this node is draining".to_owned()).into());
        }
        Ok(())
    }

    /// Fails while the process is draining, or if a write would be lost.
    ///
    /// # Errors
    /// Either is the case.
    pub fn accepts_writes(&self) -> Result<(), Status> {
        self.goes_on()?;
        self.replica
            .member()
            .strayed()
            .map_or(Ok(()), |why| Err(Failure::Halted(why).into()))
    }

    /// Whether this node's unit key matches the cluster's.
    pub fn unit_key_standing(&self) -> Standing {
        let wanted = self.publisher.load().unit_key_id;
        wanted.map_or(Standing::Unasked, |wanted| {
            Standing::of(self.unit_key.get(), wanted)
        })
    }

    /// The unit key, if it is the cluster's. Reads the published state, so event intake takes no lock.
    ///
    /// # Errors
    /// The key is missing or wrong, so events are rejected.
    pub fn unit_key(&self) -> Result<&UnitKey, Status> {
        match (self.unit_key.get(), self.unit_key_standing()) {
            (Some(key), Standing::Good) => Ok(key),
            (_, Standing::Unasked) => Err(refusal::coded(
                ErrorCode::NotInitialized,
                "the cluster is not initialized yet; events are accepted once this node has joined or \
                 created one",
            )),
            (_, standing) => Err(refusal::wrong_unit_key(&standing)),
        }
    }
}

/// Waits for either drain to begin.
pub(crate) fn drained(
    drain: watch::Receiver<bool>,
    parting: &Parting,
) -> impl Future<Output = ()> + Send + use<> {
    let ended = ended(drain);
    let parting = parting.asked();
    async move {
        tokio::select! {
            biased;
            () = ended => {}
            () = parting => {}
        }
    }
}

/// Waits for the drain of the process to begin.
pub(crate) async fn ended(mut drain: watch::Receiver<bool>) {
    // A dropped sender counts as a drain.
    let _ = drain.wait_for(|drains| *drains).await;
}

/// A node's event log, which is the replica's coalescer.
pub struct ReplicaFacts(pub Replica);

impl FactLog for ReplicaFacts {
    fn record(&self, batch: log::Batch) -> BoxFuture<'static, Result<BatchReply, Failure>> {
        let replica = self.0.clone();
        Box::pin(async move { replica.record(batch).await })
    }
}

fn findings_at(state: &State, position: u64, schedules: &ViableSchedules) -> Findings {
    let mut findings = state.findings_at(position);
    let schedules = schedules.without_others_flags(state, position);
    schedules.add_failures(state, &mut findings);
    findings
}

fn can_disturb(state: &State, entry: &Entry) -> bool {
    let command = entry.command.as_ref();
    command.is_some_and(|command| state.can_disturb(command))
}

fn outcome(reply: log::Reply) -> Result<Done, Status> {
    match reply.result {
        Some(reply::Result::Done(done)) => Ok(done),
        Some(reply::Result::Refusal(refusal)) => Err(refusal::refused(&refusal)),
        Some(reply::Result::Ingested(_)) | None => Err(Status::internal(
            "the state machine returned no result for the command",
        )),
    }
}

/// The error for a command whose resource was deleted before its result could be read.
fn vanished(done: &Done) -> Status {
    refusal::not_found("name", &done.name)
}

/// Runs a report off the event loop. Reports queue behind each other, but never ahead of flag syncs or dry runs.
///
/// # Errors
/// Those of `work`, or it panicked.
pub async fn offload<H: AsRef<Core> + Send + Sync + 'static, T: Send + 'static>(
    handle: &Arc<H>,
    work: impl FnOnce(&H) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let shared = Arc::clone(handle);
    let (sender, receiver) = oneshot::channel();
    H::as_ref(handle)
        .report(Box::new(move || drop(sender.send(work(&shared)))))
        .await;
    receiver
        .await
        .map_err(|_| Status::internal("the report crashed; see the node's log"))?
}
