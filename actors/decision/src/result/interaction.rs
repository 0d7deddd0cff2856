//! Tests whether a treatment's effect differs between two groups of users, such as two variants of another experiment.
//!
//! Each group's effect comes from the result's estimator, and the groups are independent, so this is a Wald test of the
//! difference between two estimates. Two effects that multiply differ in the metric's unit, and two that add up differ as lifts.
//! Neither is an interaction that matters, so both scales must show one (an intersection-union test; Berger 1982).

use featureops_proto::v1::{InteractionTest, MetricSums};

use crate::analysis::distribution::normal_quantile;
use crate::estimator::interval::ALPHA;
use crate::estimator::{Estimate, estimate};
use crate::special::normal_cdf;
use crate::sums::followed;

/// The difference between two independent estimates.
#[derive(Clone, Copy)]
struct Gap {
    estimate: f64,
    error: f64,
}

impl Gap {
    fn new(estimate: f64, variance: f64) -> Option<Self> {
        (estimate.is_finite() && variance.is_finite() && variance > 0.0).then(|| Self {
            estimate,
            error: libm::sqrt(variance),
        })
    }

    fn of_lifts(base: &Estimate, other: &Estimate) -> Option<Self> {
        Self::new(
            other.lift(&other.effect)? - base.lift(&base.effect)?,
            other.lift_variance(&other.effect)? + base.lift_variance(&base.effect)?,
        )
    }

    fn p_value(self) -> f64 {
        2.0 * normal_cdf(-(self.estimate / self.error).abs())
    }
}

/// Compares the effect of the variant `arm` in `other` with that in `base`, at one look. The error is shared among `tests`
/// tests (Bonferroni). `None` with too little data.
#[must_use]
pub fn test(
    base: &MetricSums,
    other: &MetricSums,
    arm: usize,
    tests: usize,
) -> Option<InteractionTest> {
    let effect = |sums: &MetricSums| {
        estimate(sums, &followed(sums, 0), [0, arm]).filter(Estimate::has_enough_users)
    };
    let base = effect(base)?;
    let other = effect(other)?;

    let absolute = Gap::new(
        other.effect.estimate - base.effect.estimate,
        other.effect.variance + base.effect.variance,
    )?;
    let relative = Gap::of_lifts(&base, &other);

    let tests = tests.max(1) as f64;
    let critical = normal_quantile(1.0 - ALPHA / (2.0 * tests));
    let larger = absolute.p_value().max(relative.map_or(0.0, Gap::p_value));
    let p_value = (tests * larger).min(1.0);
    Some(InteractionTest {
        difference: Some(absolute.estimate),
        standard_error: Some(absolute.error),
        difference_lower: Some(absolute.estimate - critical * absolute.error),
        difference_upper: Some(absolute.estimate + critical * absolute.error),
        lift_difference: relative.map(|gap| gap.estimate),
        lift_difference_lower: relative.map(|gap| gap.estimate - critical * gap.error),
        lift_difference_upper: relative.map(|gap| gap.estimate + critical * gap.error),
        p_value: Some(p_value),
        interacts: p_value < ALPHA,
        ..InteractionTest::default()
    })
}
