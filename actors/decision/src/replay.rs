//! Replay: the same inputs, the same bytes; or a plain statement that this build cannot tell.
//!
//! What `apply` writes into the record (name, status, bounds that held, weights before and applied, inverse, level, principal,
//! time, versions) is the log's own and is taken from the record as it stands.

use featureops_proto::internal::rules_versions;
use featureops_proto::{ALARM_POLICY, v1};

use crate::error::InputError;
use crate::harms;
use crate::inputs::configuration;
use crate::policies::evidence::Evidence;
use crate::policies::{balanced, bandit, ending, engine, promotion, ramp, removal, search, trip};
use crate::records::{ENGINE, growth};
use crate::result::{assess, breaches, judge};

/// Why a recorded decision cannot be recomputed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// An outside monitor's alarm made it, on evidence that no record holds.
    #[error("it was triggered by an external alarm and has no recorded inputs")]
    Alarm,
    /// The record has no inputs, or has lost its moments: only the newest of a flag keep them.
    #[error("its inputs are no longer retained")]
    NoInputs,
    /// Another version of the mathematics made it.
    #[error("it was made by engine {0}, and this release can recompute only decisions of {ENGINE}")]
    Engine(String),
    /// Earlier rules made it, under the name of today's engine.
    #[error(
        "it was made under version {0} of the experiment rules, which this release cannot recompute"
    )]
    Rules(u32),
    /// A policy or version this build does not have.
    #[error("policy {0} is not available in this release")]
    Policy(String),
    /// The inputs are refused today.
    #[error("inputs: {0}")]
    Inputs(InputError),
    /// From these inputs the policy takes no such action: the record and the inputs do not belong together.
    #[error("the policy takes no action on these inputs")]
    NoAction,
}

impl From<InputError> for Unavailable {
    fn from(error: InputError) -> Self {
        Self::Inputs(error)
    }
}

/// Recomputes the deciding fields from the recorded inputs; all other fields are the record's own.
///
/// # Errors
/// When an alarm made it, when the policy, its version or the engine is gone, or the inputs do not lead to an action at all.
pub fn replay(recorded: &v1::Decision) -> Result<v1::Decision, Unavailable> {
    // First: an alarm's record never had inputs, so it has lost none.
    if recorded.policy == ALARM_POLICY {
        return Err(Unavailable::Alarm);
    }
    if recorded.engine != ENGINE {
        return Err(Unavailable::Engine(recorded.engine.clone()));
    }
    let inputs = recorded.inputs.as_ref().ok_or(Unavailable::NoInputs)?;

    // Decisions under still earlier rules name another engine, so with this engine they are today's.
    let optimizer = inputs.optimizer.as_ref();
    let rules = optimizer.map_or(0, |optimizer| optimizer.rules_version);
    if (rules_versions::AUTOPILOT..rules_versions::CURRENT).contains(&rules) {
        return Err(Unavailable::Rules(rules));
    }
    if inputs.strata.is_empty() {
        return Err(Unavailable::NoInputs);
    }

    let recomputed = recompute(recorded, inputs)?.ok_or(Unavailable::NoAction)?;
    Ok(v1::Decision {
        action: recomputed.action,
        generation: recomputed.generation,
        policy: recomputed.policy,
        inputs: recomputed.inputs,
        weights_after: recomputed.weights_after,
        statistics: recomputed.statistics,
        thresholds: recomputed.thresholds,
        alternatives: recomputed.alternatives,
        expected_effect: recomputed.expected_effect,
        traffic_moved_basis_points: recomputed.traffic_moved_basis_points,
        narrative: recomputed.narrative,
        variant: recomputed.variant,
        reason: recomputed.reason,
        policy_state: recomputed.policy_state,
        ..recorded.clone()
    })
}

/// What the recorded policy decides from the inputs.
fn recompute(
    recorded: &v1::Decision,
    inputs: &v1::DecisionInputs,
) -> Result<Option<v1::Decision>, Unavailable> {
    let decision = match recorded.policy.as_str() {
        harms::POLICY => return Ok(trip::decide(inputs, &breaches::harms(inputs)?)),
        removal::POLICY => return Ok(removal::decide(inputs)?),
        ramp::POLICY => match ramp::decide(inputs)? {
            ramp::Verdict::Go(climb) => Some(ramp::record(inputs, &climb)?),
            ramp::Verdict::Wait(_) => None,
        },
        balanced::POLICY => balanced::decide(inputs, &judge(inputs)?)?,
        ending::POLICY => ending::decide(inputs, &judge(inputs)?),
        bandit::POLICY => bandit::decide(inputs, &assess(inputs)?)?,
        promotion::POLICY => match promotion::next_for(inputs, &judge(inputs)?)? {
            promotion::Step::Decide(decision) => Some(*decision),
            promotion::Step::None | promotion::Step::Wait(_) => None,
        },
        _ => return of_configured_policy(recorded, inputs),
    };

    Ok(decision.map(|decision| growth(inputs, decision)))
}

/// A fitted model is taken from the record: its training data is not kept.
fn of_configured_policy(
    recorded: &v1::Decision,
    inputs: &v1::DecisionInputs,
) -> Result<Option<v1::Decision>, Unavailable> {
    let name =
        configuration(inputs).map(|(settings, _)| engine::policy(settings.algorithm()).name());
    if name != Some(recorded.policy.as_str()) {
        return Err(Unavailable::Policy(recorded.policy.clone()));
    }

    let assessment = assess(inputs)?;
    let evidence = Evidence::of(inputs, &assessment).ok_or(Unavailable::NoInputs)?;
    if let Some(retirement) = search::retirement(&evidence)? {
        return Ok(Some(retirement));
    }

    let decision = evidence.decide(|| recorded.policy_state.clone().unwrap_or_default());
    Ok(decision
        .ok()
        .flatten()
        .map(|decision| growth(inputs, decision)))
}
