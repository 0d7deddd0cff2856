//! Owners: this node's side of the actors' ports.
//!
//! ```text
//!   apply ── effects ──> bell ──> reconcile: State's assignments for this node  ──> actors start and stop
//!        └── Frozen ──────────> owner looks ──> logic ──> Proposer ──> SubmitDecision, stamped ──> log
//!   leader of several ── marks, moves ──> AssignOwners (`placement.rs`)
//!   a node that is alone ── unassigned experiments, and all of its own after a restart ──> one AssignOwners
//! ```
//!
//! Truth stays in the log: an assignment counts when it was applied here, and a decision counts when apply let it through.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use featureops_actors::directory::Standing;
use featureops_actors::ports::{
    Answer, Clock, Compute, OwnerView, Ports, Proposal, Proposer, Submission, Views, Work, Worked,
};
use featureops_actors::supervisor::{Restarts, Supervisor, Wrapper, idle};
use featureops_cluster::{Environment, Health};
use featureops_core::access::caller;
use featureops_core::refusal;
use featureops_core::replication::replica::Replica;
use featureops_decision::owner::{FrozenView, Recent};
use featureops_proto::log::assign_owners::Assignment;
use featureops_proto::log::{AssignOwners, Entry, entry, reply};
use featureops_proto::{ErrorCode, log, unix_ms, v1};
use featureops_state::Effect;
use featureops_state::placement::{MAX_ASSIGNMENTS, Owned};
use prost::Message as _;
use tokio::sync::Notify;

use crate::fits::{TrainingOwners, flag_of};
use crate::learning::training::Pool;

/// Decisions of a flag that an owner is shown; promotions also beyond them.
const RECENT_MAX: usize = 64;
/// How often assignments are looked at without a bell: a leader that changed rings none.
const LOOK: Duration = Duration::from_secs(1);

/// The owners of this node.
#[derive(Clone)]
pub struct Owners {
    actors: Arc<featureops_actors::Owners>,
    bell: Arc<Bell>,
}

/// Rung by apply.
#[derive(Default)]
pub struct Bell {
    notify: Notify,
    placing: Notify,
}

impl Bell {
    /// Something about experiments or their owners changed.
    pub fn ring(&self) {
        self.notify.notify_one();
    }

    /// Who may own, or what there is to own, changed.
    fn ring_to_place(&self) {
        self.placing.notify_one();
    }

    /// Waits for that.
    pub(crate) async fn placing(&self) {
        self.placing.notified().await;
    }
}

impl Owners {
    /// Starts the supervisor.
    ///
    /// # Errors
    /// It could not be spawned; the text says why.
    pub async fn start(
        environment: &Environment,
        replica: &Replica,
        bell: Arc<Bell>,
    ) -> Result<Self, String> {
        let compute = Arc::clone(&environment.compute);
        let wrapper: Wrapper = Arc::new(move |kind, run| compute.background(kind, run));
        let supervisor = Supervisor::start_wrapped(Restarts::default(), wrapper)
            .await
            .map_err(|error| error.to_string())?;
        let actors = Arc::new_cyclic(|owners| {
            let factory = TrainingOwners {
                replica: replica.clone(),
                owners: Weak::clone(owners),
                pool: Arc::new(Pool(Arc::clone(&environment.compute))),
            };

            let ports = Ports {
                proposer: Arc::new(LogProposer(replica.clone())),
                views: Arc::new(StateViews(replica.clone())),
                clock: Arc::new(NodeClock(Arc::clone(&environment.clock))),
                compute: Arc::new(Beside(Arc::clone(&environment.compute))),
                minds: Arc::new(factory),
            };

            featureops_actors::Owners::under(supervisor, ports)
        });

        Ok(Self { actors, bell })
    }

    /// The node's one supervisor, which also runs all its other background tasks.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        self.actors.supervisor()
    }

    pub(crate) fn bell(&self) -> Arc<Bell> {
        Arc::clone(&self.bell)
    }

    /// Hears what was applied. Called by apply: never waits.
    pub fn note(&self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Frozen { number } => {
                    self.actors.frozen(*number);
                }
                Effect::ExperimentChanged { .. } | Effect::LivenessChanged => {
                    self.bell.ring();
                    self.bell.ring_to_place();
                }
                Effect::OwnerAssigned { .. } => self.bell.ring(),
                _ => {}
            }
        }
    }

    /// Follows the assignments until it is dropped.
    pub async fn run(self, replica: Replica) {
        let mut known: BTreeSet<u32> = self
            .actors
            .health()
            .iter()
            .map(|owner| owner.experiment)
            .collect();

        // A new incarnation takes new epochs, so that whatever the last one still had under way is fenced off.
        let mut claimed = BTreeSet::new();
        loop {
            let health = replica.health();
            let node = health.node;
            let (running, marked, stands) = replica.read(|state| {
                let stands = state.liveness_of(node).map(|record| record.boot);
                (
                    state.running_experiments(),
                    !state.liveness().is_empty(),
                    stands,
                )
            });

            if marked {
                // What was assigned before this life was noted is of the last one: its epoch may be in use still.
                claimed.clear();
            }

            let lives = marked && stands == Some(health.boot);
            let mut mine = BTreeSet::new();
            for Owned {
                experiment,
                node: owner,
                epoch,
            } in &running
            {
                if *owner == node && (lives || claimed.contains(experiment)) {
                    mine.insert(*experiment);
                    let flag = || flag_of(&replica, *experiment);
                    if let Err(full) = self.actors.assigned_under(*experiment, *epoch, &flag) {
                        tracing::warn!(experiment, error = %full, "experiment actor did not start");
                    }
                }
            }

            for gone in known.difference(&mine) {
                self.actors.ended(*gone);
            }
            known = mine;
            if health.leads && !marked {
                claim(&replica, &health, &running, &mut claimed).await;
            }
            claimed.retain(|number| running.iter().any(|owned| owned.experiment == *number));
            let _ = idle(tokio::time::timeout(LOOK, self.bell.notify.notified())).await;
        }
    }

    /// Experiments whose owner crashed too often.
    #[must_use]
    pub fn held(&self) -> Vec<u32> {
        let health = self.actors.health();
        let held = health
            .into_iter()
            .filter(|owner| matches!(owner.standing, Standing::Held { .. }));
        held.map(|owner| owner.experiment).collect()
    }

    /// Owners that run.
    #[must_use]
    pub fn running(&self) -> usize {
        self.actors.running()
    }

    /// Stops the supervisor and all its tasks: afterwards none proposes.
    pub async fn stop(&self) {
        self.actors.stop().await;
    }
}

/// Proposes this node, which leads, as owner of whatever it does not own, and again of what was its own before it started: without
/// marks nobody knows whether another owner lives.
async fn claim(replica: &Replica, health: &Health, running: &[Owned], claimed: &mut BTreeSet<u32>) {
    let node = health.node;
    let wanted: Vec<u32> = running
        .iter()
        .filter(|owned| owned.node != node || !claimed.contains(&owned.experiment))
        .map(|owned| owned.experiment)
        .take(MAX_ASSIGNMENTS)
        .collect();

    if wanted.is_empty() {
        return;
    }
    let assignment = |experiment: &u32| Assignment {
        experiment: *experiment,
        node,
        from_epoch: None,
    };

    let assignments = wanted.iter().map(assignment).collect();
    let entry = caller::entry(
        caller::system("placement"),
        entry::Command::AssignOwners(AssignOwners { assignments }),
    );

    match replica.propose(&entry).await {
        Ok((_, reply)) => match reply.result {
            Some(reply::Result::Refusal(refusal)) => {
                tracing::warn!(
                    code = refusal.code,
                    message = refusal.message,
                    "experiment actors were not assigned"
                );
            }
            _ => claimed.extend(wanted),
        },
        // Looked at again in a second; assigning twice only raises the epoch.
        Err(failure) => tracing::debug!(?failure, "experiment actors were not assigned yet"),
    }
}

struct LogProposer(Replica);

impl Proposer for LogProposer {
    fn submit(&self, proposal: Proposal) -> Submission {
        let replica = self.0.clone();
        Box::pin(async move {
            let span = tracing::debug_span!("decide", experiment = proposal.experiment);
            let entry = Entry {
                principal: Some(caller::system("owner")),
                owner: Some(proposal.stamp),
                command: Some(entry::Command::SubmitDecision(log::SubmitDecision {
                    decision: Some(proposal.decision),
                })),
                ..Default::default()
            };

            let answered = tracing::Instrument::instrument(replica.propose(&entry), span).await;
            match answered.map(|(_, reply)| reply.result) {
                Ok(Some(reply::Result::Done(_))) => Answer::Accepted,
                // A code of another release stops growth for a while, as any refusal that a newer view does not cure.
                Ok(Some(reply::Result::Refusal(refusal))) => Answer::Refused(
                    ErrorCode::parse(&refusal.code).unwrap_or(ErrorCode::WrongState),
                ),
                // Repeating it would keep the owner from a rollback, which the cluster does take.
                Err(refusal::Failure::Upgrading) => Answer::Refused(ErrorCode::WrongState),
                // Not proposed at all is the same to an owner: it repeats the sequence, which the log answers once.
                Ok(_) | Err(_) => Answer::Unknown,
            }
        })
    }
}

struct StateViews(Replica);

impl Views for StateViews {
    fn owner_view(&self, experiment: u32) -> Option<OwnerView> {
        self.0.read(|state| {
            let view = state.owner_view(experiment)?;
            let definition = state.experiment_by_number(experiment)?;
            let flag = state.flag(&view.environment, &view.flag)?;
            let decisions = state.flag_decisions(&view.environment, &view.flag);
            Some(OwnerView {
                seed: view.seed,
                frozen: frozen_view(view, &definition, &flag, decisions),
            })
        })
    }
}

/// State's view in the decision logic's terms. `decisions` are the flag's, newest first.
pub fn frozen_view<'d>(
    view: featureops_state::OwnerView,
    definition: &v1::Experiment,
    flag: &v1::Flag,
    decisions: impl Iterator<Item = &'d v1::Decision>,
) -> FrozenView {
    FrozenView {
        experiment: definition.name.clone(),
        state: definition.state(),
        runs: definition
            .allocation
            .as_ref()
            .map(|allocation| allocation.runs.clone())
            .unwrap_or_default(),
        default_variant: flag.default_variant.clone().unwrap_or_default(),
        growth: view.reallocate,
        protection: view.trip,
        cool_down_until_ms: view.cool_down_until_ms,
        is_held: view.is_held,
        safe_variant: flag.safe_variant().to_owned(),
        last_decision_ms: view.last_decision_ms,
        recent: decisions
            .enumerate()
            .filter(|(at, decision)| {
                // A promotion or a stop is proposed once a generation, however many reallocations came after it.
                let ends = matches!(
                    decision.action(),
                    v1::decision::Action::Promote | v1::decision::Action::Stop
                );

                decision.experiment == definition.name && (*at < RECENT_MAX || ends)
            })
            .map(|(_, decision)| recent(decision))
            .collect(),
        epoch: view.epoch,
        last_sequence: view.last_sequence,
        flag: view.flag,
        inputs: view.inputs,
    }
}

fn recent(decision: &v1::Decision) -> Recent {
    Recent {
        action: decision.action(),
        status: decision.status(),
        generation: decision.generation,
        variant: decision.variant.clone(),
        weights_after: decision.weights_after.clone(),
        time_ms: decision.time.as_ref().map_or(0, unix_ms),
    }
}

struct NodeClock(Arc<dyn featureops_cluster::environment::Clock>);

impl Clock for NodeClock {
    fn now_ms(&self) -> i64 {
        self.0.unix_ms()
    }
}

/// Decision logic runs where the environment puts heavy work.
struct Beside(Arc<dyn featureops_cluster::environment::Compute>);

impl Compute for Beside {
    fn run(&self, work: Work) -> Worked {
        self.0.think(work)
    }
}

/// Recomputes a recorded decision.
#[must_use]
pub fn replay(recorded: v1::Decision) -> v1::ReplayDecisionResponse {
    let replayed = match recorded.guard {
        Some(_) => {
            featureops_guard::actions::replay::replay(&recorded).map_err(|error| error.to_string())
        }
        None => featureops_decision::replay::replay(&recorded).map_err(|error| error.to_string()),
    };
    v1::ReplayDecisionResponse {
        same: replayed.as_ref().is_ok_and(|replayed_decision| {
            replayed_decision.encode_to_vec() == recorded.encode_to_vec()
        }),
        recorded: Some(recorded),
        unavailable: replayed.as_ref().err().cloned().unwrap_or_default(),
        recomputed: replayed.ok(),
    }
}
