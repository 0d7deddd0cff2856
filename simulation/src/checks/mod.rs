//! The checkers: one file per property, each a function of the plan and the client history.
//!
//! A checker also counts its cases, so the simulator can show when it checked nothing. The injected bugs
//! (`bugs/`) verify that each checker can fail.

mod advice;
mod allocation;
mod approvals;
mod audit;
pub mod bounds;
mod campaigns;
mod compaction;
mod convergence;
mod counting;
mod digests;
mod erasure;
mod evaluation;
mod exclusions;
mod facts;
mod guards;
mod history_of_flag;
mod holds;
mod invariants;
mod leaders;
mod linear;
mod lists;
mod log;
mod oversight;
mod ownership;
mod ramps;
mod reads;
mod receipts;
mod replay;
mod requests;
mod results;
mod rollouts;
mod schedules;
mod trips;

use crate::history::Seen;
use crate::plan::Plan;
use crate::workload::features::Observed;

/// What one checker found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Finding {
    /// Cases checked.
    pub looked: u64,
    /// One sentence per violation.
    pub violations: Vec<String>,
}

impl Finding {
    /// Counts a case, and its violation if it is one.
    fn case(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        self.looked = self.looked.saturating_add(1);
        if !holds {
            self.violations.push(violation());
        }
    }
}

pub use evaluation::{ailing_windows, owed_starts};

/// Whether a flag is known to be tripped at a version.
#[must_use]
pub fn tripped_at(seen: &Seen, flag: &str, version: u64) -> bool {
    history_of_flag::is_tripped(&history_of_flag::changes(seen, flag), version) == Some(true)
}

/// Properties that must hold even if the state machine halted, when no writes succeed and there is no final
/// audit.
const WITHOUT_WRITES: &[&str] = &[
    "I", "R2", "R3", "R4", "H1c", "H1r", "H2", "H3", "H4", "H4t", "H5", "H5a", "H5n", "H5s", "H5v",
    "H6", "H8", "F1", "G1", "G2", "G3", "H1", "O3", "S1", "U1", "C1", "V",
];

/// Whether a property applies to this run.
#[must_use]
pub fn is_asked(id: &str, plan: &Plan) -> bool {
    !plan.stops() || WITHOUT_WRITES.contains(&id)
}

/// A checker.
pub type Check = fn(&Plan, &Seen) -> Finding;

/// Every checker: the property's id, its description and the function.
pub const ALL: &[(&str, &str, Check)] = &[
    ("I", "the state's own invariants hold", invariants::sound),
    ("A1", "weights sum to 10,000", allocation::weights),
    ("A3", "caps, floors and budgets hold", allocation::caps),
    (
        "A4",
        "experiments of a layer share no slot",
        allocation::layers,
    ),
    ("A5", "an excluded variant is not served", exclusions::hold),
    ("E1", "counted = distinct accepted events", counting::events),
    ("E2", "exposed = distinct exposed units", counting::units),
    (
        "F1",
        "compacted moments equal a recomputation",
        compaction::recomputed,
    ),
    ("R2", "one leader per term", leaders::one_a_term),
    ("R3", "one entry per log index", leaders::one_entry_a_place),
    ("R4", "a vote is never taken back", leaders::votes),
    (
        "H1",
        "a repeated event batch gets the same reply",
        facts::repeats,
    ),
    (
        "H1c",
        "acknowledged commands stay",
        history_of_flag::commands,
    ),
    (
        "H1r",
        "a repeated command takes effect once",
        requests::once,
    ),
    ("H2", "the control plane has one order", linear::one_order),
    ("H3", "a tripped flag serves its safe variant", trips::safe),
    (
        "H4",
        "no flip for a returned receipt within a generation",
        receipts::flips,
    ),
    ("H4t", "a trip closes the generation", trips::generations),
    ("H5", "evaluation is total", evaluation::total),
    (
        "H5a",
        "evaluation continues during disk faults",
        evaluation::under_ailment,
    ),
    (
        "H5n",
        "evaluation continues on every live node",
        evaluation::on_every_node,
    ),
    (
        "H5s",
        "a restarted node serves its flags promptly",
        evaluation::after_starts,
    ),
    ("H5v", "versions never go back", evaluation::versions),
    (
        "H6",
        "reads see what was acknowledged before",
        reads::own_writes,
    ),
    ("H7", "decisions replay", replay::decisions),
    (
        "H8",
        "lists of units hold what was acknowledged",
        lists::held,
    ),
    ("H9", "an erased unit is held nowhere", erasure::gone),
    ("L1", "audit is gap-free and linked", audit::chain),
    ("G1", "no agent approves", oversight::agents),
    (
        "G2",
        "advice is taken whole and on time, or not at all",
        advice::taken,
    ),
    (
        "G3",
        "no automatic increase under a hold",
        holds::no_increase,
    ),
    ("O1", "an owner's decisions are in order", ownership::rising),
    (
        "O3",
        "epochs rise, and a replaced owner cannot decide",
        ownership::epochs,
    ),
    (
        "O2",
        "no reallocation older than the flag",
        ownership::fresh,
    ),
    ("Q1", "bounds are kept", bounds::kept),
    (
        "P1",
        "a ramp skips no step and asks where it must",
        ramps::steps,
    ),
    (
        "P2",
        "a schedule happens once, not before its time",
        schedules::once,
    ),
    (
        "R1",
        "each node's state equals a replay of its log",
        log::told,
    ),
    ("S1", "one position, one digest", digests::equal),
    (
        "U1",
        "guard decisions are fenced and only protect",
        guards::fenced,
    ),
    ("U2", "a harmful flag is rolled back", guards::rolled_back),
    (
        "C1",
        "campaign steps happen once, within bounds",
        campaigns::bounded,
    ),
    (
        "C2",
        "a campaign runs and stops cleanly",
        campaigns::progresses,
    ),
    (
        "V",
        "service returns after the faults end",
        convergence::served,
    ),
];

type FeatureCheck = fn(&Observed) -> Finding;

/// The checkers of the workloads in [`crate::workload::features`]. They have no cases in a run without those.
pub(crate) const OF_FEATURES: &[(&str, &str, FeatureCheck)] = &[
    (
        "K1",
        "a change applies whole and at most once",
        approvals::whole,
    ),
    ("K2", "acknowledged reviews stay", approvals::durable),
    (
        "K3",
        "nothing applies without another person's approval",
        approvals::approved,
    ),
    (
        "K4",
        "a timed change applies, and not early",
        approvals::on_time,
    ),
    (
        "N1",
        "a rollout takes its stages in order and in time",
        rollouts::staged,
    ),
    ("N2", "a growing rollout keeps its users", rollouts::sticky),
    (
        "N3",
        "a rollout completes unless it is harmful",
        rollouts::ends,
    ),
    (
        "N4",
        "a person's pause or cancellation wins",
        rollouts::obeys,
    ),
    (
        "J1",
        "a user who signed in keeps their variant",
        results::linked,
    ),
    ("J2", "one user takes a device", results::claimed_once),
    (
        "X1",
        "a result counts acknowledged events once",
        results::counted,
    ),
    (
        "X2",
        "only the better variant ships, and that replays",
        results::shipped,
    ),
];
