//! An anytime-valid 95% interval for a relative lift that agrees with the test of the difference.

use super::effect::Effect;
use super::frequentist::{Side, Test};
use super::sequential::confidence_sequence;

const ALPHA: f64 = 0.05;
/// The relative standard error of the control mean up to which the delta method is accurate.
const PRECISE_BASELINE: f64 = 0.15;

/// The delta method's interval, or Fieller's (1954) if the control mean is imprecise or the two scales disagree.
/// `None` if it is unbounded. This must match `lift::reconcile` in `featureops-analysis`, which depends on this crate.
#[must_use]
pub fn lift_interval(
    relative: &Effect,
    absolute: &Effect,
    own_variance: f64,
    planned: f64,
) -> Option<(f64, f64)> {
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
