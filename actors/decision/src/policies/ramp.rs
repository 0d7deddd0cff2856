//! `ramp/2`: decides whether and when a treatment advances through user-defined weight steps.
//!
//! ```text
//!   current step: the highest that the treatment's weight reaches
//!     hold time elapsed ── enough exposed units ── no guardrail estimate over its limit ── within the cap
//!       ─> REALLOCATE to the next step       a step that needs approval is only proposed, at any level
//!       ─> PROMOTE, after the last           a person promotes
//! ```
//!
//! Tripping a guardrail needs significant evidence, but pausing a ramp does not: the next step waits while
//! the midpoint of a guardrail's anytime-valid interval exceeds its harm limit.

use featureops_proto::v1;

use crate::error::InputError;
use crate::guardrails;
use crate::inputs::{has_phases, variant};
use crate::number::number;
use crate::records::{common, primary_contrasts, sentence};
use crate::timing::span;
use crate::weights::WHOLE;

/// Name and version in the records.
pub(crate) const POLICY: &str = "ramp/2";

/// A ramp's progress.
#[derive(Debug, Clone, PartialEq)]
pub struct Standing {
    /// Index of the current step; `None` below the first.
    pub step: Option<usize>,
    /// Index of the next step; `None` at the last.
    pub next: Option<usize>,
    /// Log time until which the step is held.
    pub hold_until_ms: i64,
    /// Log time for which it was held.
    pub held_ms: i64,
    /// Exposed units of the treatment in the generation.
    pub units: u64,
    /// Minimum units for this step.
    pub units_min: u64,
    /// The next step needs approval.
    pub approval: bool,
}

/// What a ramp waits for.
#[derive(Debug, Clone, PartialEq)]
pub enum Wait {
    /// The step's hold time has not elapsed.
    Hold {
        /// Unix milliseconds.
        until_ms: i64,
    },
    /// The treatment has too few units.
    Units {
        /// Exposed so far.
        units: u64,
        /// Required.
        units_min: u64,
    },
    /// A guardrail's metric looks worse than its limit.
    Guardrail {
        /// The metric.
        metric: String,
        /// Estimated relative harm.
        harm: f64,
        /// The limit.
        limit: f64,
    },
    /// The cap on new arms, or the environment's budget.
    Cap {
        /// The next step's weight, in basis points.
        wanted: u32,
        /// The allowed weight.
        cap: u32,
    },
}

impl Wait {
    /// Whether users should be notified, because time and traffic alone will not resolve it.
    #[must_use]
    pub const fn stands_in_the_way(&self) -> bool {
        matches!(self, Self::Guardrail { .. } | Self::Cap { .. })
    }

    /// A human-readable description.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Hold { until_ms } => {
                format!(
                    "the current step lasts until {}",
                    featureops_proto::timestamp(*until_ms)
                )
            }
            Self::Units { units, units_min } => {
                format!("the treatment has {units} exposed units; this step requires {units_min}")
            }
            Self::Guardrail {
                metric,
                harm,
                limit,
            } => format!(
                "guardrail {metric}: the estimated regression of {:.1}% exceeds its limit of {:.1}%, but is \
                 not yet significant",
                harm * 100.0,
                limit * 100.0
            ),
            Self::Cap { wanted, cap } => {
                format!(
                    "the next step is {wanted} basis points, but new variants are capped at {cap}; raise \
                     the budget, or promote"
                )
            }
        }
    }
}

/// A step that may be taken now.
#[derive(Debug, Clone, PartialEq)]
pub struct Climb {
    /// The ramp's progress.
    pub standing: Standing,
    /// The next step's weights; `None` after the last step, which means promote.
    pub weights: Option<Vec<u32>>,
    /// The result of every guardrail.
    pub judgements: Vec<guardrails::Judgement>,
}

/// Whether to advance or wait.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// Take the next step.
    Go(Box<Climb>),
    /// Stay.
    Wait(Vec<Wait>),
}

/// The ramp's progress at the frozen log position.
///
/// # Errors
/// When the inputs are not those of a ramp.
pub fn standing(inputs: &v1::DecisionInputs) -> Result<Standing, InputError> {
    let [_, weight] = *inputs.weights.as_slice() else {
        return Err(InputError::Shape("weights of a ramp"));
    };
    let steps = &inputs.ramp_steps;
    if inputs.policy() != v1::experiment::Policy::Ramp || steps.is_empty() {
        return Err(InputError::Shape("steps of a ramp"));
    }
    let step = steps.iter().rposition(|step| step.basis_points <= weight);
    let next = steps.iter().position(|step| step.basis_points > weight);
    let current = step.and_then(|step| steps.get(step));
    let hold_ms = current.map_or(0, |step| step.hold_seconds.saturating_mul(1_000));
    let units = inputs
        .strata
        .iter()
        .filter_map(|stratum| stratum.arms.get(1))
        .map(|arm| arm.units);

    Ok(Standing {
        step,
        next,
        hold_until_ms: inputs.allocated_ms.saturating_add(hold_ms),
        held_ms: inputs.log_time_ms.saturating_sub(inputs.allocated_ms),
        units: units.fold(0, u64::saturating_add),
        // A step needs at least one exposed unit.
        units_min: current.map_or(0, |step| step.minimum_units.max(1)),
        approval: !has_phases(inputs)
            || next
                .and_then(|next| steps.get(next))
                .is_none_or(|step| step.approval),
    })
}

/// Decides from the frozen inputs only.
///
/// # Errors
/// When the inputs are inconsistent; never panics.
pub fn decide(inputs: &v1::DecisionInputs) -> Result<Verdict, InputError> {
    let standing = standing(inputs)?;
    let judgements = guardrails::judge(inputs)?;
    let next = standing.next.and_then(|next| inputs.ramp_steps.get(next));
    let mut waits = Vec::new();
    if inputs.log_time_ms < standing.hold_until_ms {
        waits.push(Wait::Hold {
            until_ms: standing.hold_until_ms,
        });
    }

    if standing.units < standing.units_min || inputs.strata.is_empty() {
        waits.push(Wait::Units {
            units: standing.units,
            units_min: standing.units_min.max(1),
        });
    }

    for judgement in judgements
        .iter()
        .filter(|judgement| judgement.harm > judgement.limit)
    {
        waits.push(Wait::Guardrail {
            metric: judgement.metric.clone(),
            harm: judgement.harm,
            limit: judgement.limit,
        });
    }

    let established = inputs.arms.get(1).is_some_and(|arm| arm.established);
    if let Some(next) = next
        && !established
        && next.basis_points > inputs.new_arm_cap_basis_points
    {
        waits.push(Wait::Cap {
            wanted: next.basis_points,
            cap: inputs.new_arm_cap_basis_points,
        });
    }

    if !waits.is_empty() {
        return Ok(Verdict::Wait(waits));
    }
    let weights = next.map(|next| vec![WHOLE.saturating_sub(next.basis_points), next.basis_points]);
    Ok(Verdict::Go(Box::new(Climb {
        standing,
        weights,
        judgements,
    })))
}

/// The record of a step, or of the proposed promotion after the last one.
pub(crate) fn record(
    inputs: &v1::DecisionInputs,
    climb: &Climb,
) -> Result<v1::Decision, InputError> {
    let standing = &climb.standing;
    let name = variant(inputs, 1);
    let step = standing.step.map_or(0, |step| step + 1);
    let hold_seconds = standing
        .step
        .and_then(|at| inputs.ramp_steps.get(at))
        .map_or(0, |ramp_step| ramp_step.hold_seconds);

    let treated = |weights: &[u32]| weights.get(1).copied().unwrap_or(0);
    let before = treated(&inputs.weights);
    let after = climb.weights.as_deref().map_or(WHOLE, treated);
    let users = format!("exposed_units.{name}");
    let mut statistics = vec![
        number("step", step as f64),
        number("held_seconds", (standing.held_ms / 1_000) as f64),
        number(&users, standing.units as f64),
    ];

    let mut thresholds = vec![
        number("steps", inputs.ramp_steps.len() as f64),
        number("held_seconds_min", hold_seconds as f64),
        number("units_min", standing.units_min as f64),
    ];

    let share = featureops_proto::internal::number::share(before);
    let time = span(standing.held_ms / 60_000);
    let text = format!(
        "'{name}' had {share} of traffic for {time}, and has {} users.",
        standing.units
    );

    let mut narrative = vec![sentence(text, &["held_seconds", &users])];
    for judgement in &climb.judgements {
        let [harm, limit] = ["harm", "limit"].map(|kind| format!("{kind}.{}", judgement.metric));
        let text = format!(
            "The guardrail {} is an estimated {:.1}% {} than on control; its limit is {:.1}%.",
            judgement.metric,
            100.0 * judgement.harm.abs(),
            if judgement.harm > 0.0 {
                "worse"
            } else {
                "better"
            },
            100.0 * judgement.limit
        );

        narrative.push(sentence(text, &[&harm, &limit]));
        statistics.push(number(harm, judgement.harm));
        thresholds.push(number(limit, judgement.limit));
    }

    primary_contrasts(inputs, &mut statistics)?;
    narrative.extend(
        standing
            .approval
            .then(|| sentence("A person must approve this step.".to_owned(), &[])),
    );

    let decision = v1::Decision {
        policy: POLICY.to_owned(),
        weights_before: inputs.weights.clone(),
        statistics,
        thresholds,
        narrative,
        alternatives: vec![v1::Alternative {
            weights: inputs.weights.clone(),
            reason: "stay at this step".to_owned(),
        }],
        traffic_moved_basis_points: after.saturating_sub(before),
        ..common(inputs)
    };

    Ok(match &climb.weights {
        Some(weights) => v1::Decision {
            action: v1::decision::Action::Reallocate as i32,
            weights_after: weights.clone(),
            reason: format!("step {} of {}", step + 1, inputs.ramp_steps.len()),
            ..decision
        },
        None => v1::Decision {
            action: v1::decision::Action::Promote as i32,
            variant: name.to_owned(),
            reason: "the ramp's last step was held".to_owned(),
            ..decision
        },
    })
}
