//! Compares a decision with recorded ones, and recomputes a recorded one.

use std::fmt;

use featureops_proto::unix_ms;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::{Decision, GuardDecision};

use crate::actions::protect;
use crate::actions::record::{ENGINE, POLICY};

/// Whether an earlier decision makes a new one pointless: it waits for a person, or was rejected or observed within the hour.
#[must_use]
pub fn repeats(new: &Decision, earlier: &Decision) -> bool {
    let (Some(guard), Some(old)) = (&new.guard, &earlier.guard) else {
        return false;
    };
    let Some(inputs) = &guard.inputs else {
        return false;
    };
    let is_recent = inputs.log_time_ms - earlier.time.as_ref().map_or(0, unix_ms) < 3_600_000;
    let applies = inputs.automatic && !guard.needs_approval;
    let stands = match earlier.status() {
        Status::Proposed => !applies,
        Status::Shadow => is_recent && new.autonomy == earlier.autonomy,
        // A rejected finding is among the policy's inputs, so a new decision with findings is about other harm.
        Status::Rejected => is_recent && guard.findings.is_empty() && old.findings.is_empty(),
        _ => false,
    };

    let only_notes = guard.turn != 0 && guard.breach.is_none();
    stands
        && !only_notes
        && !guard.release
        && !guard.advance
        && old.action >= guard.action
        && earlier.variant == new.variant
}

/// Why a recorded decision cannot be recomputed. None of these means that the decision was wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unavailable {
    /// Another version of the policy made it, such as `guard/3`.
    Policy(String),
    /// Another version of the statistical tests made it.
    Engine(String),
    /// The record has lost its inputs, or they lead to no such action.
    NoEvidence,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy(policy) => {
                write!(f, "policy {policy} made it, and this release has {POLICY}")
            }
            Self::Engine(engine) => {
                write!(f, "engine {engine} made it, and this release has {ENGINE}")
            }
            Self::NoEvidence => {
                f.write_str("the record no longer holds evidence that leads to an action")
            }
        }
    }
}

impl std::error::Error for Unavailable {}

/// Returns the decision that the policy makes on a record's inputs, which equals the record if it replays.
/// What the state machine added is taken from the record.
///
/// # Errors
/// [`Unavailable::Policy`] for a decision of any other version of the policy. Its inputs are not judged again, so it
/// never shows a difference. The other variants are for a record of this version that cannot be recomputed.
pub fn replay(recorded: &Decision) -> Result<Decision, Unavailable> {
    if recorded.policy != POLICY {
        return Err(Unavailable::Policy(recorded.policy.clone()));
    }
    if recorded.engine != ENGINE {
        return Err(Unavailable::Engine(recorded.engine.clone()));
    }

    let mut guard = recorded.guard.clone().unwrap_or_default();
    let inputs = guard.inputs.take();
    let rules_before = std::mem::take(&mut guard.rules_before);
    let new = inputs
        .and_then(|inputs| protect::recompute(inputs, &guard))
        .ok_or(Unavailable::NoEvidence)?;
    Ok(Decision {
        action: new.action,
        weights_after: new.weights_after,
        traffic_moved_basis_points: new.traffic_moved_basis_points,
        statistics: new.statistics,
        thresholds: new.thresholds,
        narrative: new.narrative,
        reason: new.reason,
        variant: new.variant,
        guard: new.guard.map(|guard| GuardDecision {
            rules_before,
            ..guard
        }),
        ..recorded.clone()
    })
}
