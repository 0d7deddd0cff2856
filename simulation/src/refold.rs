//! The second reading of the log: everything that reached a disk, folded again from the beginning.
//!
//! The nodes got to their state by snapshots, restarts and replays. This gets there in one go. What the nodes told the auditor must
//! be what the log says: a snapshot that lost something, an entry applied twice, or a state that differs from its log shows here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use featureops_cluster::storage::LogEntry;
use featureops_proto::log::{Entry, Reply, entry::Command, reply};
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::{ErrorCode, v1};
use featureops_state::State;
use prost::Message;

use crate::automation::{Automation, GuardStep};
use crate::fence::Unfenced;
use crate::folds::{Fold, Unfolded};
use crate::generation::{is_closed, left_open};
use crate::plan::Plant;
use crate::workload::{ENVIRONMENT, EXPERIMENTS};

/// As much of a log record as is needed: the proposal, absent in raft's own entries.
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

/// What the log says.
#[derive(Debug, Clone, Default)]
pub struct Refolded {
    /// Entries folded.
    pub entries: u64,
    /// Why the fold stopped, if it did.
    pub violation: Option<String>,
    /// Digests at the places asked for.
    pub digests: Vec<(u64, u64)>,
    /// The first of the state's own invariants that did not hold at one of them, of all that it has.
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
    /// Of the units that were asked about, those that something holds at the end.
    pub held: Vec<String>,
    /// Ledgers that folded, each beside a recomputation.
    pub folds: Vec<Fold>,
    /// Decisions with an owner's stamp, in order.
    pub stamped: Vec<Stamped>,
    /// The node of each running experiment's owner at the end.
    pub owners: Vec<u64>,
    /// The place of the last entry that gave owners their nodes.
    pub assigned: u64,
    /// Experiments that went on after a trip.
    pub resumed: Vec<Resumed>,
    /// What came of advice.
    pub advice: Vec<Advised>,
    /// Batches of facts that were in the log before.
    pub repeated: u64,
    /// Commands by their request ids.
    pub requests: BTreeMap<String, Arrived>,
    /// What experiments gave to new arms while their environment had a budget for them, at each change.
    pub budgeted: Vec<Budgeted>,
    /// Places at which units of half of a ledger's hash space left.
    pub thinnings: Vec<u64>,
    /// What guarded flags and the campaign did.
    pub automation: Automation,
}

/// How often a command came, and how often the fold judged it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Arrived {
    /// Entries of the log that brought it.
    pub times: u64,
    /// Those of them that it did, or refused for good: of a repeat it leaves no record.
    pub judged: u64,
}

/// An experiment under its environment's budget. Shares are in basis points.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Budgeted {
    /// The place of the entry after which it was so.
    pub position: u64,
    /// The experiment's key.
    pub experiment: &'static str,
    /// What its arms get that are not established.
    pub share: u32,
    /// What they may get.
    pub budget: u32,
}

/// What experiments give to new arms, where there is a budget; only what is new since `last`.
fn budgeted(state: &State, position: u64, last: &mut BTreeMap<&'static str, (u32, u32)>) -> Vec<Budgeted> {
    let Some(budget) = state.oversight(ENVIRONMENT).new_arm_budget_basis_points else { return Vec::new() };
    let mut found = Vec::new();
    for key in EXPERIMENTS.iter().copied() {
        let served = state.experiment(ENVIRONMENT, key).and_then(|experiment| experiment.allocation);
        let Some(allocation) = served else { continue };
        // The first arm is control, and the only one that is established.
        let share = allocation.weights_basis_points.iter().skip(1).sum();
        if last.insert(key, (share, budget)) != Some((share, budget)) {
            found.push(Budgeted { position, experiment: key, share, budget });
        }
    }
    found
}

/// The command as a fold takes it that remembers no request: under another id.
fn forgotten(command: &Entry, times: u64) -> Bytes {
    let request_id = format!("{} {times}", command.request_id);
    Entry { request_id, ..command.clone() }.encode_to_vec().into()
}

/// A decision that an owner stamped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    /// Its place.
    pub position: u64,
    /// The experiment's key.
    pub experiment: String,
    /// The stamp.
    pub epoch: u64,
    /// See `epoch`.
    pub sequence: u64,
    /// The epoch of the experiment's owner right before it; none while it does not run.
    pub current: Option<u64>,
    /// The place of the last entry before it that gave owners their nodes.
    pub assigned: u64,
    /// Whether it was refused because its epoch had passed.
    pub late: bool,
    /// Whether it was not refused.
    pub accepted: bool,
    /// A reallocation that came after a trip which its owner had not seen.
    pub raced: bool,
}

/// An experiment that goes on after a trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resumed {
    /// The place of the entry by which it does.
    pub position: u64,
    /// The experiment's key.
    pub experiment: &'static str,
    /// Generation in which it was tripped.
    pub tripped: u32,
    /// Whether the trip closed that one.
    pub closed: bool,
    /// Generation in which it goes on.
    pub resumed: u32,
}

/// Weights that the adviser set, as the log has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advised {
    /// The place of the entry.
    pub position: u64,
    /// The experiment's name.
    pub experiment: String,
    /// The weights.
    pub weights: Vec<u32>,
    /// The experiment's etag that they rest on.
    pub read: String,
    /// The experiment's version that they made; none: they were refused.
    pub made: Option<u64>,
}

/// Nobody but the adviser says which etag its weights rest on.
fn advised(position: u64, entry: &Entry, reply: &Reply) -> Option<Advised> {
    let Some(Command::SetAllocation(set)) = &entry.command else { return None };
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

/// Notes which experiments went on after a trip with the entry at `position`; `tripped` holds those that have not.
fn resumed(state: &State, position: u64, tripped: &mut BTreeMap<&'static str, (u32, bool)>) -> Vec<Resumed> {
    let mut found = Vec::new();
    for key in EXPERIMENTS.iter().copied() {
        let Some(experiment) = state.experiment(ENVIRONMENT, key) else { continue };
        let generation = experiment.allocation.as_ref().map_or(0, |allocation| allocation.generation);
        if experiment.state() == Phase::Tripped {
            tripped.entry(key).or_insert_with(|| (generation, is_closed(state, key)));
        } else if let Some((before, closed)) = tripped.remove(key)
            && matches!(experiment.state(), Phase::Running | Phase::Paused)
        {
            found.push(Resumed { position, experiment: key, tripped: before, closed, resumed: generation });
        }
    }
    found
}

/// What the log says of one experiment's ledger.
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
    /// Units that left when a budget was full, and whether sums are held by cluster.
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
        .filter_map(|owned| Some((state.experiment_by_number(owned.experiment)?.name, owned.epoch)))
        .collect()
}

fn stamped(
    (position, assigned): (u64, u64),
    entry: &Entry,
    epochs: &BTreeMap<String, u64>,
    reply: &Reply,
) -> Option<Stamped> {
    let stamp = entry.owner.as_ref()?;
    let Some(Command::SubmitDecision(submitted)) = &entry.command else { return None };
    let refusal = match &reply.result {
        Some(reply::Result::Refusal(refusal)) => Some(refusal),
        _ => None,
    };
    let late = refusal
        .is_some_and(|refusal| refusal.code == ErrorCode::Fenced.as_str() && refusal.field == "owner.epoch");
    let decision = submitted.decision.as_ref().filter(|decision| decision.guard.is_none())?;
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

/// Folds a whole log, takes digests where the nodes took theirs, and looks for units by their hash. Beside it a state
/// is folded whose budgets of sums are never full, by which it is judged what each ledger's fold made.
#[must_use]
pub fn refold(
    entries: Vec<LogEntry>,
    places: &[u64],
    units: &[(String, u64)],
    plant: Option<Plant>,
) -> Refolded {
    let mut unfenced = Unfenced::of(plant);
    let places: BTreeSet<u64> = places.iter().copied().collect();
    let mut refolded = Refolded::default();
    let (mut state, mut unfolded) = (State::new(), Unfolded::default());
    let (mut effects, mut audited) = (Vec::new(), 0);
    let (mut batches, mut tripped, mut assigned) = (BTreeSet::new(), BTreeMap::new(), 0);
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
        let epochs = if command.owner.is_some() { epochs(&state) } else { BTreeMap::new() };
        let times = refolded.requests.get(&command.request_id).map_or(0, |arrived| arrived.times);
        let folded = match &mut unfenced {
            Some(unfenced) => unfenced.pass(&record.proposal, &state, &epochs),
            None if plant == Some(Plant::RequestForgotten) && times > 0 => forgotten(&command, times),
            None => record.proposal.clone(),
        };
        let guard_step = GuardStep::before(&state, &command);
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
        refolded.automation.record(&state, &command, &reply, guard_step);
        refolded.advice.extend(advised(entry.position.index, &command, &reply));
        refolded.stamped.extend(stamped((entry.position.index, assigned), &command, &epochs, &reply));
        if !command.request_id.is_empty() {
            let arrived = refolded.requests.entry(command.request_id.clone()).or_default();
            arrived.times = arrived.times.saturating_add(1);
            // Whoever read again comes under the same id with another etag.
            let for_good = |record: &v1::AuditRecord| record.refused != ErrorCode::EtagMismatch.as_str();
            let judged = state.audit_from(audited + 1, KEPT).iter().any(for_good);
            arrived.judged = arrived.judged.saturating_add(u64::from(judged));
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
                if plant == Some(Plant::OpenGeneration) {
                    state = left_open(&state).unwrap_or(state);
                }
                refolded.resumed.extend(resumed(&state, entry.position.index, &mut tripped));
                refolded.budgeted.extend(budgeted(&state, entry.position.index, &mut shares));
            }
        }
        refolded.entries = refolded.entries.saturating_add(1);
        if unfolded.apply(entry.position.index, &record.proposal).is_err() {
            refolded.violation = Some(format!("entry {} does not apply without compaction", entry.position));
            break;
        }
        for record in state.audit_from(audited + 1, KEPT) {
            audited = record.number;
            match record.action.as_str() {
                "experiment.fold" => {
                    refolded.folds.push(unfolded.fold_of(&state, &record.resource, record.position));
                }
                "experiment.thin" => refolded.thinnings.push(record.position),
                _ => {}
            }
        }
        if places.contains(&state.position()) {
            refolded.digests.push((state.position(), state.digest()));
            let unsound = state.check().err().map(|violation| violation.to_string());
            refolded.unsound = refolded.unsound.or(unsound);
        }
    }
    refolded.assigned = assigned;
    refolded.owners = state.running_experiments().iter().map(|owned| owned.node).collect();
    refolded.flags = state.flags(ENVIRONMENT, "", KEPT, true);
    let history = |flag: &v1::Flag| {
        let key = flag.name.rsplit('/').next().unwrap_or_default();
        let history = state.flag_history(ENVIRONMENT, key);
        history.map(|history| history.newest_first().collect()).unwrap_or_default()
    };
    refolded.histories = refolded.flags.iter().map(history).collect();
    refolded.decisions = state.decisions(ENVIRONMENT, "", 0, KEPT, v1::decision::Status::Unspecified);
    refolded.audit = state.audit_from(1, KEPT);
    for experiment in state.experiments(ENVIRONMENT, "", KEPT) {
        let key = experiment.name.rsplit('/').next().unwrap_or_default().to_owned();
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
    refolded
}
