//! The simulated clients: services that evaluate and report, a crowd that fills ledgers, an operator who
//! changes flags, an external adviser, a steward who manages the cluster, sentinels and a witness that
//! observe, and an auditor that reads at the end.
//!
//! All are ordinary network clients. Their actions are drawn from the seed, and their observations go into
//! the history.

pub mod adviser;
pub(crate) mod approvals;
pub mod auditor;
pub mod caller;
mod client;
pub mod crowd;
pub mod eraser;
pub mod features;
pub mod flood;
pub mod lister;
pub(crate) mod loads;
pub mod operator;
pub mod overseer;
pub(crate) mod results;
pub(crate) mod rollouts;
pub mod sentinel;
pub mod service;
pub mod shop;
pub mod steward;
pub mod true_effect;
pub mod witness;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use featureops_proto::{Collection, Name};

use crate::faults::late_duplicates::LateDuplicates;
use crate::history::History;
use crate::machine::Machine;
use crate::plan::Plan;
use crate::replay::cluster_log::ClusterLog;
use crate::trace::Trace;
use crate::workload::caller::{Caller, GivenUp};

/// The environment everything lives in.
pub const ENVIRONMENT: &str = "production";
/// Flags that carry an experiment of the same key.
pub const EXPERIMENTS: &[&str] = &["checkout", "search"];
/// The layer that both experiments are in, and the holdout that holds units out of both.
pub const LAYER: &str = "page";
/// A flag without one.
pub const PLAIN_FLAG: &str = "banner";
/// Variants of a flag with an experiment, control first.
pub const ARMS: &[&str] = &["control", "treatment"];
/// Its safe variant.
pub const SAFE: &str = "safe";

/// The stage of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Faults happen.
    Faults = 0,
    /// All faults are healed, and liveness is required.
    Healed = 1,
    /// Clients finish their pending work and start nothing new.
    Closing = 2,
    /// The auditor reads.
    Audit = 3,
}

/// What every client is given.
#[derive(Clone)]
pub struct RunContext {
    /// The options.
    pub plan: Arc<Plan>,
    /// The machines.
    pub machines: Arc<Vec<Machine>>,
    /// The client history.
    pub history: History,
    /// The trace.
    pub trace: Trace,
    /// The current stage.
    pub stage: StageCell,
    /// The leader that the sentinels last saw.
    pub leader: LeaderCell,
    /// The machine whose membership is being changed.
    pub works: Works,
    /// Every log entry written to any disk.
    pub chronicle: ClusterLog,
    /// Delayed duplicates of requests.
    pub late: LateDuplicates,
    /// The state machine halted, so clients stop retrying.
    pub given_up: GivenUp,
}

impl RunContext {
    /// A client of the first node that fails over to the others.
    #[must_use]
    pub fn caller(&self, name: &str, principal: &str) -> Caller {
        let first = self
            .machines
            .first()
            .map(|machine| machine.name.clone())
            .unwrap_or_default();
        let nodes = self
            .machines
            .iter()
            .map(|machine| machine.name.clone())
            .collect();
        let mut caller = Caller::new(name, principal, &first, self.trace.clone()).with(nodes);
        caller.given_up = self.given_up.clone();
        caller
    }
}

/// The leader of the newest known term.
#[derive(Clone, Default)]
pub struct LeaderCell(Arc<parking_lot::Mutex<(u64, u64)>>);

impl LeaderCell {
    /// Records a node's report of a term's leader.
    pub fn note(&self, term: u64, leader: u64, trace: &Trace) {
        let mut known = self.0.lock();
        if (term, leader) > *known {
            *known = (term, leader);
            trace.note("leader", format!("node-{leader} leads term {term}"));
        }
    }

    /// The newest known term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.lock().0
    }

    /// The leader's number; 0 if unknown.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.lock().1
    }
}

/// Allows one membership change at a time, so that a disk is lost only while all others are intact.
#[derive(Clone, Default)]
pub struct Works(Arc<AtomicU64>);

impl Works {
    /// Starts a change on a machine. Returns false if another is in progress.
    #[must_use]
    pub fn begin(&self, machine: u64) -> bool {
        self.0
            .compare_exchange(0, machine, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    }

    /// The machine being changed; 0 if none.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Ends the change.
    pub fn end(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

/// The shared stage.
#[derive(Clone, Default)]
pub struct StageCell(Arc<AtomicU8>);

impl StageCell {
    /// Enters a stage.
    pub fn enter(&self, stage: Stage) {
        self.0.store(stage as u8, Ordering::SeqCst);
    }

    /// Whether it has been reached.
    #[must_use]
    pub fn reached(&self, stage: Stage) -> bool {
        self.0.load(Ordering::SeqCst) >= stage as u8
    }
}

/// Resource name of a flag.
#[must_use]
pub fn flag_name(flag: &str) -> String {
    Name::format(ENVIRONMENT, Collection::Flags, flag)
}

/// Resource name of an experiment.
#[must_use]
pub fn experiment_name(experiment: &str) -> String {
    Name::format(ENVIRONMENT, Collection::Experiments, experiment)
}

/// Key of the metric that counts a flag's converted units.
#[must_use]
pub fn converted(flag: &str) -> String {
    format!("{flag}-converted")
}

/// Key of the metric that counts a flag's clicks.
#[must_use]
pub fn clicks(flag: &str) -> String {
    format!("{flag}-clicks")
}

/// Key of the metric that sums what a flag's units spend; only in runs with tiny ledger budgets.
#[must_use]
pub fn spent(flag: &str) -> String {
    format!("{flag}-spent")
}

/// Key of the spend-per-click metric, in the same runs as [`spent`].
#[must_use]
pub fn spent_a_click(flag: &str) -> String {
    format!("{flag}-spent-a-click")
}

/// Key of the metric that counts a flag's errors; its guardrail.
#[must_use]
pub fn errors(flag: &str) -> String {
    format!("{flag}-errors")
}

/// A string as a `google.protobuf.Value`.
#[must_use]
pub fn text(value: &str) -> prost_types::Value {
    prost_types::Value {
        kind: Some(prost_types::value::Kind::StringValue(value.to_owned())),
    }
}
