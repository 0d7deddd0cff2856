//! A variant's lift, with the estimate and interval that the analysis of its experiment shows.

use featureops_proto::v1::{CampaignLift, DecisionInputs, Role};

use crate::analysis::fieller::lift_interval;
use crate::analysis::running::{Comparison, comparisons};
use crate::confidence::planned_for_pair;
use crate::hygiene::is_non_negative;
use crate::moments::metric_of;
use crate::verdict::USERS_MIN;

pub(super) const ALPHA: f64 = 0.05;

/// The estimate in standard errors.
pub(super) fn lead(lift: &CampaignLift) -> f64 {
    lift.estimate / lift.standard_error
}

/// The lift of each arm, by index. Control has none, nor has an arm with too few users. An interval may be unbounded.
pub(super) fn of_arms(inputs: &DecisionInputs) -> Vec<Option<CampaignLift>> {
    let Ok(metric) = metric_of(inputs, Role::Primary) else { return Vec::new() };
    let planned = libm::round(planned_for_pair(inputs.planned_units, inputs.arms.len()));
    let least = if is_non_negative(inputs, metric) { -1.0 } else { f64::NEG_INFINITY };
    let lift = |found: Comparison| {
        let relative =
            found.relative.ok().filter(|_| found.units.0.min(found.units.1) >= USERS_MIN as f64)?;
        let (lower, upper) = lift_interval(&relative, &found.absolute.ok()?, found.own_variance, planned)
            .unwrap_or((f64::NEG_INFINITY, f64::INFINITY));
        let (estimate, lower) = (relative.estimate, lower.max(least).min(upper));
        let (estimate, lower, upper) =
            if metric.lower_is_better { (-estimate, -upper, -lower) } else { (estimate, lower, upper) };
        Some(CampaignLift { estimate, standard_error: relative.standard_error(), lower, upper })
    };
    std::iter::once(None)
        .chain(comparisons(inputs, metric).unwrap_or_default().into_iter().map(lift))
        .collect()
}
