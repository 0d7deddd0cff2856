//! The final replay: applies the whole log to a fresh state machine.
//!
//! The nodes reached their state through snapshots, restarts and partial replays, and what they reported to
//! the auditor must match this single pass. That exposes a lossy snapshot, an entry applied twice, or a state
//! that diverged from its log.

pub mod automation;
pub mod cluster_log;
pub mod compactions;
pub mod exclusions;
pub mod holds;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use featureops_cluster::storage::LogEntry;
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{Entry, Reply, reply};
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::{ErrorCode, v1};
use featureops_state::State;
use prost::Message;

use crate::bugs::kinds::InjectedBug;
use crate::bugs::open_generation::{is_closed, left_open};
use crate::bugs::unfenced_decisions::Unfenced;
use crate::replay::automation::{Automation, GuardStep};
use crate::replay::compactions::{Compaction, UncompactedState};
use crate::workload::{ENVIRONMENT, EXPERIMENTS};

/// The only part of a log record needed here: the proposal, which Raft's own entries lack.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "2")]
    proposal: Bytes,
}

/// The proposal in a log record; none in raft's own entries, or where there is no record.
#[must_use]
pub fn proposal(record: &Bytes) -> Option<Bytes> {
    let proposal = Record::decode(record.clone()).ok()?.proposal;
    (!proposal.is_empty()).then_some(proposal)
}

/// A record of a proposal.
#[must_use]
pub fn with_proposal(proposal: Bytes) -> Bytes {
    Record { proposal }.encode_to_vec().into()
}

/// The result of replaying the log.
#[derive(Debug, Clone, Default)]
pub struct ReplayedLog {
    /// Entries applied.
    pub entries: u64,
    /// Why the state machine halted, if it did.
    pub violation: Option<String>,
    /// Digests at the requested positions.
    pub digests: Vec<(u64, u64)>,
    /// The first invariant violation found by a full check at those positions.
    pub unsound: Option<String>,
    /// Flags at the end.
    pub flags: Vec<v1::Flag>,
    /// The kept versions of each of them, newest first.
    pub histories: Vec<Vec<v1::FlagVersionRecord>>,
    /// Decisions at the end.
    pub decisions: Vec<v1::Decision>,
    /// Audit records at the end, oldest first.
    pub audit: Vec<v1::AuditRecord>,
    /// Experiments at the end.
    pub experiments: Vec<Counted>,
    /// The queried units that are still stored at the end.
    pub held: Vec<String>,
    /// Ledger compactions, each with its recomputation.
    pub folds: Vec<Compaction>,
    /// Decisions with an owner's stamp, in order.
    pub stamped: Vec<Stamped>,
    /// The node of each running experiment's owner at the end.
    pub owners: Vec<u64>,
    /// Position of the last entry that assigned owners.
    pub assigned: u64,
    /// Experiments that resumed after a trip.
    pub resumed: Vec<Resumed>,
    /// The outcomes of the adviser's commands.
    pub advice: Vec<Advised>,
    /// Duplicate event batches.
    pub repeated: u64,
    /// Commands by their request ids.
    pub requests: BTreeMap<String, Arrived>,
    /// The new arms' traffic at each change while their environment had a budget.
    pub budgeted: Vec<Budgeted>,
    /// Positions at which a ledger was thinned by half of its hash space.
    pub thinnings: Vec<u64>,
    /// What guarded flags and the campaign did.
    pub automation: Automation,
    /// When a person had excluded a treatment.
    pub exclusions: Vec<exclusions::Period>,
    /// The flags that were held when an automatic change or an agent's write was applied.
    pub under_holds: Vec<holds::HeldFlag>,
}

/// How often a command was logged, and how often it was executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Arrived {
    /// Log entries that contain it.
    pub times: u64,
    /// Those that were applied or permanently rejected. A deduplicated retry leaves no audit record.
    pub judged: u64,
}

/// An experiment under its environment's budget. Shares are in basis points.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Budgeted {
    /// Position of the entry that caused this state.
    pub position: u64,
    /// The experiment's key.
    pub experiment: &'static str,
    /// Traffic of its new arms.
    pub share: u32,
    /// The most they may get.
    pub budget: u32,
}

/// The new arms' traffic of each experiment under a budget, if it changed since `last`.
fn budgeted(
    state: &State,
    position: u64,
    last: &mut BTreeMap<&'static str, (u32, u32)>,
) -> Vec<Budgeted> {
    let Some(budget) = state.oversight(ENVIRONMENT).new_arm_budget_basis_points else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for key in EXPERIMENTS.iter().copied() {
        let served = state
            .experiment(ENVIRONMENT, key)
            .and_then(|experiment| experiment.allocation);
        let Some(allocation) = served else { continue };

        // The first arm is control, and the only one that is established.
        let share = allocation.weights_basis_points.iter().skip(1).sum();
        if last.insert(key, (share, budget)) != Some((share, budget)) {
            found.push(Budgeted {
                position,
                experiment: key,
                share,
                budget,
            });
        }
    }

    found
}

/// The command under a new request id, to model a state machine without deduplication.
fn forgotten(command: &Entry, times: u64) -> Bytes {
    let request_id = format!("{} {times}", command.request_id);
    Entry {
        request_id,
        ..command.clone()
    }
    .encode_to_vec()
    .into()
}

/// A decision that an owner stamped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    /// Its log position.
    pub position: u64,
    /// The experiment's key.
    pub experiment: String,
    /// The stamp.
    pub epoch: u64,
    /// See `epoch`.
    pub sequence: u64,
    /// The owner's epoch just before it; `None` if the experiment is not running.
    pub current: Option<u64>,
    /// Position of the last earlier entry that assigned owners.
    pub assigned: u64,
    /// Whether it was rejected for a stale epoch.
    pub late: bool,
    /// Whether it was accepted.
    pub accepted: bool,
    /// A reallocation that came after a trip which its owner had not seen.
    pub raced: bool,
}

/// An experiment that resumed after a trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resumed {
    /// Position of the entry that resumed it.
    pub position: u64,
    /// The experiment's key.
    pub experiment: &'static str,
    /// Generation in which it was tripped.
    pub tripped: u32,
    /// Whether the trip closed that one.
    pub closed: bool,
    /// Generation in which it resumed.
    pub resumed: u32,
}

/// Weights that the adviser set, as the log has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advised {
    /// The entry's log position.
    pub position: u64,
    /// The experiment's name.
    pub experiment: String,
    /// The weights.
    pub weights: Vec<u32>,
    /// The experiment etag that they were based on.
    pub read: String,
    /// The resulting experiment version; `None` if they were rejected.
    pub made: Option<u64>,
}

/// Only the adviser sends an etag with its weights.
fn advised(position: u64, entry: &Entry, reply: &Reply) -> Option<Advised> {
    let Some(Command::SetAllocation(set)) = &entry.command else {
        return None;
    };
    let made = match &reply.result {
        Some(reply::Result::Done(done)) => Some(done.version),
        _ => None,
    };
    (!set.etag.is_empty()).then(|| Advised {
        position,
        experiment: set.name.clone(),
        weights: set.weights_basis_points.clone(),
        read: set.etag.clone(),
        made,
    })
}

/// The experiments that the entry at `position` resumed after a trip. `tripped` tracks those still tripped.
fn resumed(
    state: &State,
    position: u64,
    tripped: &mut BTreeMap<&'static str, (u32, bool)>,
) -> Vec<Resumed> {
    let mut found = Vec::new();
    for key in EXPERIMENTS.iter().copied() {
        let Some(experiment) = state.experiment(ENVIRONMENT, key) else {
            continue;
        };
        let generation = experiment
            .allocation
            .as_ref()
            .map_or(0, |allocation| allocation.generation);

        if experiment.state() == Phase::Tripped {
            tripped
                .entry(key)
                .or_insert_with(|| (generation, is_closed(state, key)));
        } else if let Some((before, closed)) = tripped.remove(key)
            && matches!(experiment.state(), Phase::Running | Phase::Paused)
        {
            found.push(Resumed {
                position,
                experiment: key,
                tripped: before,
                closed,
                resumed: generation,
            });
        }
    }

    found
}

/// One experiment's ledger according to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counted {
    /// Resource name.
    pub name: String,
    /// Events by verdict, sorted.
    pub verdicts: Vec<(String, u64)>,
    /// Units.
    pub rows: u64,
    /// Sums of single units.
    pub entries: u64,
    /// Units removed by thinning, and whether sums are compacted.
    pub thinned: u64,
    /// See `thinned`.
    pub folded: bool,
    /// Units by arm.
    pub arms: Vec<u64>,
}

/// The epochs of running experiments' owners, by name.
fn epochs(state: &State) -> BTreeMap<String, u64> {
    let running = state.running_experiments().into_iter();
    running
        .filter_map(|owned| {
            Some((
                state.experiment_by_number(owned.experiment)?.name,
                owned.epoch,
            ))
        })
        .collect()
}

fn stamped(
    position: u64,
    assigned: u64,
    entry: &Entry,
    epochs: &BTreeMap<String, u64>,
    reply: &Reply,
) -> Option<Stamped> {
    let stamp = entry.owner.as_ref()?;
    let Some(Command::SubmitDecision(submitted)) = &entry.command else {
        return None;
    };
    let refusal = match &reply.result {
        Some(reply::Result::Refusal(refusal)) => Some(refusal),
        _ => None,
    };

    let late = refusal.is_some_and(|refusal| {
        refusal.code == ErrorCode::Fenced.as_str() && refusal.field == "owner.epoch"
    });
    let decision = submitted
        .decision
        .as_ref()
        .filter(|decision| decision.guard.is_none())?;

    let raced = decision.action() == Action::Reallocate
        && refusal.is_some_and(|refusal| refusal.code == ErrorCode::Tripped.as_str());
    Some(Stamped {
        position,
        assigned,
        current: epochs.get(&decision.experiment).copied(),
        experiment: decision.experiment.clone(),
        epoch: stamp.epoch,
        sequence: stamp.sequence,
        late,
        accepted: refusal.is_none(),
        raced,
    })
}

/// Most records read back.
const KEPT: usize = 100_000;

/// Replays a whole log, takes digests at the positions where the nodes did, and looks up units by hash. A
/// second state with unlimited sum budgets runs alongside to verify each compaction.
#[must_use]
pub fn replay_log(
    entries: Vec<LogEntry>,
    places: &[u64],
    units: &[(String, u64)],
    bug: Option<InjectedBug>,
) -> ReplayedLog {
    let mut unfenced = Unfenced::of(bug);
    let places: BTreeSet<u64> = places.iter().copied().collect();
    let mut refolded = ReplayedLog::default();
    let mut state = State::new();
    let mut unfolded = UncompactedState::default();
    let mut effects = Vec::new();
    let mut audited = 0;
    let mut batches = BTreeSet::new();
    let mut tripped = BTreeMap::new();
    let mut assigned = 0;
    let mut shares = BTreeMap::new();
    for entry in entries {
        let Ok(record) = Record::decode(entry.payload) else {
            refolded.violation = Some(format!("entry {} is not a record", entry.position));
            break;
        };

        if record.proposal.is_empty() {
            continue;
        }
        effects.clear();
        let command = Entry::decode(record.proposal.clone()).unwrap_or_default();
        let epochs = if command.owner.is_some() {
            epochs(&state)
        } else {
            BTreeMap::new()
        };

        let times = refolded
            .requests
            .get(&command.request_id)
            .map_or(0, |arrived| arrived.times);

        let folded = match &mut unfenced {
            Some(unfenced) => unfenced.pass(&record.proposal, &state, &epochs),
            None if bug == Some(InjectedBug::RequestForgotten) && times > 0 => {
                forgotten(&command, times)
            }
            None => record.proposal.clone(),
        };

        let guard_step = GuardStep::before(&state, &command);
        let held_flags = holds::before(&state, &command);
        let reply = match state.apply(entry.position.index, &folded, &mut effects) {
            Ok(reply) => reply,
            Err(violation) => {
                refolded.violation = Some(format!("{violation:?}"));
                break;
            }
        };

        if let Some(unfenced) = &mut unfenced {
            unfenced.note(&reply);
        }
        refolded
            .automation
            .record(&state, &command, &reply, guard_step);
        refolded
            .advice
            .extend(advised(entry.position.index, &command, &reply));
        refolded.stamped.extend(stamped(
            entry.position.index,
            assigned,
            &command,
            &epochs,
            &reply,
        ));

        holds::record(&mut refolded.under_holds, &state, held_flags);
        exclusions::record(&mut refolded.exclusions, &state, &command, &reply, audited);
        if !command.request_id.is_empty() {
            note_arrival(&state, &command.request_id, audited, &mut refolded);
        }

        match command.command {
            Some(Command::AssignOwners(_)) => assigned = entry.position.index,
            Some(Command::Ingest(ingest)) => {
                for batch in ingest.batches {
                    let is_new = batches.insert((batch.producer, batch.sequence));
                    refolded.repeated = refolded.repeated.saturating_add(u64::from(!is_new));
                }
            }
            Some(Command::Tick(_)) | None => {}
            Some(_) => {
                if bug == Some(InjectedBug::OpenGeneration) {
                    state = left_open(&state).unwrap_or(state);
                }
                refolded
                    .resumed
                    .extend(resumed(&state, entry.position.index, &mut tripped));
                refolded
                    .budgeted
                    .extend(budgeted(&state, entry.position.index, &mut shares));
            }
        }

        refolded.entries = refolded.entries.saturating_add(1);
        if unfolded
            .apply(entry.position.index, &record.proposal)
            .is_err()
        {
            refolded.violation = Some(format!(
                "entry {} does not apply without compaction",
                entry.position
            ));

            break;
        }

        for record in state.audit_from(audited + 1, KEPT) {
            audited = record.number;
            match AuditAction::of(&record) {
                Some(AuditAction::ExperimentFold) => {
                    refolded.folds.push(unfolded.fold_of(
                        &state,
                        &record.resource,
                        record.position,
                    ));
                }
                Some(AuditAction::ExperimentThin) => refolded.thinnings.push(record.position),
                _ => {}
            }
        }

        note_digest(&state, &places, &mut refolded);
    }

    refolded.assigned = assigned;
    describe_final_state(&state, units, &mut refolded);
    refolded
}

/// Takes the digest and checks the invariants, if the state is at one of these positions.
fn note_digest(state: &State, places: &BTreeSet<u64>, refolded: &mut ReplayedLog) {
    if !places.contains(&state.position()) {
        return;
    }

    refolded.digests.push((state.position(), state.digest()));
    let unsound = state.check().err().map(|violation| violation.to_string());
    refolded.unsound = refolded.unsound.take().or(unsound);
}

/// Notes what the state holds after the last entry: owners, flags, decisions, the audit log, counts and users.
fn describe_final_state(state: &State, units: &[(String, u64)], refolded: &mut ReplayedLog) {
    refolded.owners = state
        .running_experiments()
        .iter()
        .map(|owned| owned.node)
        .collect();

    refolded.flags = state.flags(ENVIRONMENT, "", KEPT, true);
    let history = |flag: &v1::Flag| {
        let key = flag.name.rsplit('/').next().unwrap_or_default();
        let history = state.flag_history(ENVIRONMENT, key);
        history
            .map(|history| history.newest_first().collect())
            .unwrap_or_default()
    };

    refolded.histories = refolded.flags.iter().map(history).collect();
    refolded.decisions =
        state.decisions(ENVIRONMENT, "", 0, KEPT, v1::decision::Status::Unspecified);
    refolded.audit = state.audit_from(1, KEPT);
    for experiment in state.experiments(ENVIRONMENT, "", KEPT) {
        let key = experiment
            .name
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned();

        if let Some(view) = state.experiment_view(ENVIRONMENT, &key) {
            refolded.experiments.push(Counted {
                name: experiment.name,
                verdicts: view.verdicts.into_iter().collect(),
                rows: view.rows,
                entries: view.entries,
                thinned: view.thinned,
                folded: view.folded,
                arms: view.arms.into_iter().map(|arm| arm.units).collect(),
            });
        }
    }

    let held = units.iter().filter(|(_, hash)| state.holds_unit(*hash));
    refolded.held = held.map(|(unit, _)| unit.clone()).collect();
}

/// Counts an entry for its request id, and whether it was judged anew. `audited` is the last audit record before it.
fn note_arrival(state: &State, request_id: &str, audited: u64, refolded: &mut ReplayedLog) {
    let arrived = refolded.requests.entry(request_id.to_owned()).or_default();

    arrived.times = arrived.times.saturating_add(1);

    // After an etag mismatch, the caller retries under the same id with a new etag.
    let for_good = |record: &v1::AuditRecord| record.refused != ErrorCode::EtagMismatch.as_str();
    let judged = state.audit_from(audited + 1, KEPT).iter().any(for_good);
    arrived.judged = arrived.judged.saturating_add(u64::from(judged));
}
