//! How long users take to convert, judged on cohorts whose window is complete.

use featureops_proto::{AGE_BIN_MINUTES, v1};

use crate::moments::metric_of;

/// The share of conversions that a shortened follow-up may miss.
pub(crate) const UNSEEN_SHARE: f64 = 0.02;
/// Conversions that every arm needs before follow-up is shortened.
const SHORTENING_EVENTS: f64 = 50.0;
/// Conversions that two arms need before their speeds are compared.
const COMPARISON_EVENTS: f64 = 20.0;
/// Returning users also convert a little sooner on a better variant, or on one that got worse during their window. Smaller
/// gaps between the distributions are ignored.
const MATERIAL_GAP: f64 = 0.2;
/// The critical value of the two-sample Kolmogorov-Smirnov test at 1%.
const KOLMOGOROV: f64 = 1.63;

/// One arm's conversions.
pub(crate) struct Ages {
    events: f64,
    /// The share that came by the end of each bin.
    cumulative: [f64; AGE_BIN_MINUTES.len()],
}

impl Ages {
    /// From each cohort's events, and their weights by age.
    pub(crate) fn new(cells: Vec<(u64, Vec<f64>)>) -> Self {
        let total: f64 = cells.iter().flat_map(|(_, by_age)| by_age).sum();
        let mut sum = 0.0;
        let cumulative = std::array::from_fn(|bin| {
            sum += cells.iter().filter_map(|(_, by_age)| by_age.get(bin)).sum::<f64>();
            sum / total.max(1.0)
        });
        Self { events: cells.iter().map(|(events, _)| *events as f64).sum(), cumulative }
    }

    fn of(cohorts: &[v1::Stratum], arms: usize) -> Vec<Self> {
        let cell = |own: &v1::ArmMoments| {
            (own.primary_events, own.primary_by_age.iter().map(|weight| *weight as f64).collect())
        };
        let of = |arm: usize| cohorts.iter().filter_map(|cohort| cohort.arms.get(arm)).map(cell).collect();
        (0..arms).map(|arm| Self::new(of(arm))).collect()
    }
}

/// The minutes within which every arm has nearly all of its conversions.
pub(crate) fn nearly_all_within(arms: &[Ages]) -> Option<u32> {
    arms.iter().try_fold(0, |longest: u32, ages| {
        let bin = ages.cumulative.iter().position(|share| *share >= 1.0 - UNSEEN_SHARE);
        Some(longest.max(*AGE_BIN_MINUTES.get(bin.filter(|_| ages.events >= SHORTENING_EVENTS)?)?))
    })
}

/// The time within which every arm has nearly all of its conversions, if that is less than `full` minutes.
pub(super) fn shorter_follow_up(
    inputs: &v1::DecisionInputs,
    complete: &[v1::Stratum],
    full: i64,
) -> Option<i64> {
    // Only the numerator's ages are known.
    if metric_of(inputs, v1::Role::Primary).ok()?.kind() == v1::metric::Kind::Ratio {
        return None;
    }
    nearly_all_within(&Ages::of(complete, inputs.arms.len())).map(i64::from).filter(|longest| *longest < full)
}

/// Whether some treatment's users convert clearly sooner or later than control's.
pub(super) fn speeds_differ(arms: usize, complete: &[v1::Stratum]) -> bool {
    differ(&Ages::of(complete, arms))
}

pub(crate) fn differ(arms: &[Ages]) -> bool {
    let Some((control, treatments)) = arms.split_first() else { return false };
    treatments.iter().any(|own| {
        let gaps = own.cumulative.iter().zip(&control.cumulative).map(|(own, control)| (own - control).abs());
        let noise = KOLMOGOROV * libm::sqrt(1.0 / own.events + 1.0 / control.events);
        own.events.min(control.events) >= COMPARISON_EVENTS && gaps.fold(0.0, f64::max) > MATERIAL_GAP + noise
    })
}
