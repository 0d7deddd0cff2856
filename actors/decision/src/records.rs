//! Builds decision records. Every deciding field of a `Decision` is a pure function of its inputs.
//!
//! Numbers are named, each sentence lists the numbers it cites, and replay compares the bytes of both. The
//! owner fills in the remaining fields (status, sequence, principal, time, inverse).

use featureops_proto::v1;

use crate::best::Posterior;
use crate::confidence::{interval, planned_for_pair};
use crate::error::InputError;
use crate::means::Adjusted;
use crate::number::number;

/// The version of the decisions' mathematics. Any change of a recorded number's bits is a new version.
pub const ENGINE: &str = "featureops-decision/2";

/// What a bandit wants to serve.
#[derive(Debug, Clone, PartialEq)]
pub struct Allocation {
    /// P(best) per arm.
    pub p_best: Vec<f64>,
    /// The posterior of each arm's mean.
    pub posteriors: Vec<Posterior>,
    /// P(best) as weights, before sharpening, exploration and bounds.
    pub unbounded: Vec<u32>,
    /// The proposed weights, which sum to 10,000 and satisfy the bounds.
    pub weights: Vec<u32>,
    /// Basis points that would change arm.
    pub moved: u32,
}

/// Makes the record of a reallocation.
pub(crate) type Recorder = fn(&v1::DecisionInputs, &Allocation) -> Result<v1::Decision, InputError>;

pub(crate) fn common(inputs: &v1::DecisionInputs) -> v1::Decision {
    v1::Decision {
        generation: inputs.generation,
        engine: ENGINE.to_owned(),
        inputs: Some(inputs.clone()),
        ..v1::Decision::default()
    }
}

pub(crate) fn sentence(text: String, numbers: &[&str]) -> v1::Sentence {
    v1::Sentence { text, numbers: numbers.iter().map(|name| (*name).to_owned()).collect() }
}

pub(crate) fn share(alpha: f64, inputs: &v1::DecisionInputs) -> f64 {
    alpha / inputs.arms.len().saturating_sub(1).max(1) as f64
}

/// Units, and every arm's contrast against control under the primary metric.
pub(crate) fn contrasts(
    inputs: &v1::DecisionInputs,
    adjusted: Option<&Adjusted>,
    alpha: f64,
    numbers: &mut Vec<v1::Number>,
) {
    let Some(adjusted) = adjusted else { return };
    numbers.push(number("strata", adjusted.strata as f64));
    let planned = planned_for_pair(inputs.planned_units, inputs.arms.len());
    for (arm, (input, own)) in inputs.arms.iter().zip(&adjusted.arms).enumerate() {
        let variant = &input.variant;
        numbers.push(number(format!("units.{variant}"), own.units));
        if let Some(contrast) = adjusted.contrast(arm) {
            let interval = interval(&contrast, planned, share(alpha, inputs));
            numbers.push(number(format!("difference.{variant}"), contrast.difference));
            numbers.push(number(format!("standard_error.{variant}"), contrast.standard_error()));
            numbers.push(number(format!("lower.{variant}"), interval.lower));
            numbers.push(number(format!("upper.{variant}"), interval.upper));
            numbers.push(number(format!("effective_units.{variant}"), contrast.effective_units));
            numbers.push(number(format!("information.{variant}"), 1.0 / contrast.variance));
        }
    }
}
