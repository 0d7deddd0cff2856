//! The workloads for change requests, rollouts, sign-in links and experiment results: which runs have them, what they
//! record, and their coverage counters.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::bugs::in_features::FeatureBug;
use crate::plan::Plan;
use crate::workload::approvals::Approvals;
use crate::workload::results::Results;
use crate::workload::rollouts::Rollout;

/// Options of a run that no seed selects.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Options {
    /// A bug to inject into what these workloads recorded.
    pub bug: Option<&'static FeatureBug>,
    /// Turns the event history on in every multi-node run, instead of every fourth seed's. Its events stay in the
    /// replicated buffer, without files.
    pub event_history: bool,
}

impl Options {
    pub(crate) fn has_history(self, plan: &Plan) -> bool {
        // A single node would keep its history in a real folder.
        (self.event_history || plan.seed.is_multiple_of(4)) && plan.machines > 1 && are_active(plan)
    }
}

/// Whether a run has these workloads. They need default ledger budgets, and writes to the end.
#[must_use]
pub fn are_active(plan: &Plan) -> bool {
    plan.seed.is_multiple_of(2) && plan.brim.is_none() && plan.plant.is_none() && !plan.stops()
}

/// What the workloads' clients saw.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    pub approvals: Approvals,
    pub rollouts: Vec<Rollout>,
    pub results: Results,
    pub loads: Vec<crate::workload::loads::Count>,
    pub counters: BTreeMap<&'static str, u64>,
}

/// The shared record. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<Observed>>);

impl Recorder {
    pub fn with<T>(&self, access: impl FnOnce(&mut Observed) -> T) -> T {
        access(&mut self.0.lock())
    }

    pub fn count(&self, counter: &'static str) {
        self.with(|observed| *observed.counters.entry(counter).or_default() += 1);
    }
}

/// The names of the coverage counters.
pub(crate) mod counter {
    pub const CHANGE_APPLIED: &str = "change applied to several flags";
    pub const CHANGE_TIMED: &str = "timed change applied";
    pub const CHANGE_WITHDRAWN: &str = "change rejected or cancelled";
    pub const CHANGE_RACED: &str = "change reviews raced";
    pub const CHANGE_RETRIED: &str = "change review retried";
    pub const ROLLOUT_COMPLETED: &str = "rollout completed";
    pub const ROLLOUT_ROLLED_BACK: &str = "rollout rolled back";
    pub const ROLLOUT_PAUSED: &str = "rollout paused by a person";
    pub const ROLLOUT_CANCELLED: &str = "rollout cancelled by a person";
    pub const LINK_RACED: &str = "sign-ins raced on one device";
    pub const LINK_RETRIED: &str = "sign-in link retried";
    pub const RESULT_COMPARED: &str = "result compared with acknowledged events";
    pub const SHIPPED: &str = "experiment shipped automatically";
    pub const HISTORY_COMPARED: &str = "result read from the history";
    pub const HISTORY_SHIPPED: &str = "experiment shipped on the history's sums";
    pub const LOAD_REPLACED: &str = "replacing load committed";
    pub const TEAM_REFUSED: &str = "approval refused for a team's reviewers";

    pub const ALWAYS: &[&str] = &[
        CHANGE_APPLIED,
        CHANGE_TIMED,
        CHANGE_WITHDRAWN,
        CHANGE_RACED,
        CHANGE_RETRIED,
        TEAM_REFUSED,
        ROLLOUT_COMPLETED,
        ROLLOUT_ROLLED_BACK,
        ROLLOUT_PAUSED,
        ROLLOUT_CANCELLED,
        LINK_RACED,
        LINK_RETRIED,
        RESULT_COMPARED,
        SHIPPED,
    ];
    pub const WITH_HISTORY: &[&str] = &[HISTORY_COMPARED, HISTORY_SHIPPED, LOAD_REPLACED];
}

impl Observed {
    /// Every counter, also those at zero.
    pub fn coverage(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let names = counter::ALWAYS.iter().chain(counter::WITH_HISTORY);
        names.map(|name| (*name, self.counters.get(name).copied().unwrap_or(0)))
    }
}
