//! A variant's lift, with the estimate and interval that the analysis of its experiment shows.

use featureops_proto::v1::{CampaignLift, DecisionInputs, Role};

use crate::analysis::effect::Effect;
use crate::analysis::frequentist::{Side, Test};
use crate::analysis::running::{Comparison, comparisons};
use crate::analysis::sequential::confidence_sequence;
use crate::confidence::planned_for_pair;
use crate::hygiene::is_non_negative;
use crate::moments::metric_of;
use crate::verdict::USERS_MIN;

pub(super) const ALPHA: f64 = 0.05;
/// The relative standard error of the control mean up to which the delta method is accurate.
const PRECISE_BASELINE: f64 = 0.15;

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
        let (lower, upper) = interval(&relative, &found.absolute.ok()?, found.own_variance, planned)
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

/// The delta method's interval, or Fieller's (1954) if the control mean is imprecise or the two scales disagree.
/// `None` if it is unbounded. This must match `lift::reconcile` in `featureops-analysis`, which depends on this crate.
fn interval(relative: &Effect, absolute: &Effect, own_variance: f64, planned: f64) -> Option<(f64, f64)> {
    let [delta, difference] =
        [relative, absolute].map(|own| confidence_sequence(own, planned, ALPHA, Side::Both));
    let (estimate, square) = (relative.estimate, absolute.baseline * absolute.baseline);
    if relative.variance == 0.0 && absolute.variance > 0.0 && estimate == -1.0 {
        return Some((-1.0, difference.upper / absolute.baseline.abs()));
    }
    let control = (absolute.variance - own_variance).max(0.0) / square;
    let covariance = -control * absolute.baseline.signum();
    let derived = (relative.variance - absolute.variance / square + 2.0 * estimate * covariance)
        / (estimate * estimate);
    let baseline = if estimate.abs() < 1e-3 { control } else { derived.max(control) };
    let side = |test: &Test| (test.lower > 0.0, test.upper < 0.0);
    let (lower, upper) = if libm::sqrt(baseline) <= PRECISE_BASELINE && side(&delta) == side(&difference) {
        (delta.lower, delta.upper)
    } else {
        let radius = difference.upper / absolute.baseline.abs() - estimate;
        let critical = radius * radius * square / absolute.variance;
        // The interval is where a L^2 - 2 b L + c <= 0. It is unbounded unless a is positive.
        let a = Some(1.0 - critical * baseline).filter(|a| *a > 0.0)?;
        let (b, c) = (estimate - critical * covariance, estimate * estimate - radius * radius);
        let root = libm::sqrt(b * b - a * c);
        ((b - root) / a, (b + root) / a)
    };
    (lower.is_finite() && upper.is_finite()).then_some((lower, upper))
}
