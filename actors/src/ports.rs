//! The interfaces that actors need from the rest of the node, which implements them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use featureops_decision::chance::Chance;
use featureops_decision::owner::FrozenView;
use featureops_proto::{ErrorCode, log, v1};

use crate::mind::Minds;

/// A pending reply to a proposal.
pub type Submission = Pin<Box<dyn Future<Output = Answer> + Send>>;
/// CPU-bound work.
pub type Work = Box<dyn FnOnce() + Send>;
/// Resolves when the work is done.
pub type Worked = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A decision with the stamp that the state machine uses for fencing.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal {
    /// Number of the experiment.
    pub experiment: u32,
    /// Owner epoch, sequence, and the flag version it was decided on.
    pub stamp: log::OwnerStamp,
    /// The record.
    pub decision: v1::Decision,
}

/// The outcome of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Committed, and it took effect as recorded.
    Accepted,
    /// Committed, but rejected by the state machine.
    Refused(ErrorCode),
    /// No reply: it may or may not be committed. Proposing the same sequence again is idempotent.
    Unknown,
}

/// Submits proposals to the log. Implementations must bound their queue.
pub trait Proposer: Send + Sync + 'static {
    /// Proposes the decision. The future may be dropped; the outcome is then unknown.
    fn submit(&self, proposal: Proposal) -> Submission;
}

/// What an owner reads on each wake-up.
#[derive(Debug, Clone, PartialEq)]
pub struct OwnerView {
    /// The frozen view, with the current assignment's epoch.
    pub frozen: FrozenView,
    /// The experiment's seed.
    pub seed: u64,
}

/// Reads of the committed state.
pub trait Views: Send + Sync + 'static {
    /// The experiment's latest frozen view; `None` if there is no such experiment.
    fn owner_view(&self, experiment: u32) -> Option<OwnerView>;
}

/// The node's clock.
pub trait Clock: Send + Sync + 'static {
    /// Unix time in milliseconds. Only for timestamps of notes: every rule uses log time from the view.
    fn now_ms(&self) -> i64;
}

/// Runs decision logic: off the evaluation threads in production, inline in simulation.
pub trait Compute: Send + Sync + 'static {
    /// Runs the work to completion. Dropping it unrun crashes the owner that submitted it.
    fn run(&self, work: Work) -> Worked;
}

/// Runs work on the calling thread. For tests and simulation, where a machine has one core.
#[derive(Debug, Clone, Copy, Default)]
pub struct Inline;

impl Compute for Inline {
    fn run(&self, work: Work) -> Worked {
        Box::pin(async move { work() })
    }
}

/// All ports of one node's owners.
#[derive(Clone)]
pub struct Ports {
    /// Submits proposals to the log.
    pub proposer: Arc<dyn Proposer>,
    /// Reads of the committed state.
    pub views: Arc<dyn Views>,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// Runs decision logic.
    pub compute: Arc<dyn Compute>,
    /// Creates decision logic.
    pub minds: Arc<dyn Minds>,
}

/// The RNG for one step. It depends only on logged values, so a restarted or new owner draws the same
/// numbers.
#[must_use]
pub fn chance_of(seed: u64, epoch: u64, sequence: u64) -> Chance {
    // Pass each word through the generator before mixing in the next, so that adjacent inputs give unrelated
    // streams.
    let mut mixed = Chance::from_seed(seed).bits();
    mixed = Chance::from_seed(mixed ^ epoch).bits();
    mixed = Chance::from_seed(mixed ^ sequence).bits();
    Chance::from_seed(mixed)
}
