//! How long users take to convert, judged on cohorts whose window is complete.

use featureops_proto::{AGE_BIN_MINUTES, v1};

use crate::moments::metric_of;

/// The share of conversions that a shortened follow-up may miss.
pub(super) const UNSEEN_SHARE: f64 = 0.02;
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
struct Ages {
    events: f64,
    /// The share that came by the end of each bin.
    cumulative: [f64; AGE_BIN_MINUTES.len()],
}

impl Ages {
    fn of(cohorts: &[v1::Stratum], arm: usize) -> Self {
        let cells = || cohorts.iter().filter_map(|cohort| cohort.arms.get(arm));
        let total: f64 = cells().flat_map(|cell| &cell.primary_by_age).map(|weight| *weight as f64).sum();
        let mut sum = 0.0;
        let cumulative = std::array::from_fn(|bin| {
            sum += cells()
                .filter_map(|cell| cell.primary_by_age.get(bin))
                .map(|weight| *weight as f64)
                .sum::<f64>();
            sum / total.max(1.0)
        });
        Self { events: cells().map(|cell| cell.primary_events as f64).sum(), cumulative }
    }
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
    let mut longest = 0;
    for arm in 0..inputs.arms.len() {
        let ages = Ages::of(complete, arm);
        let bin = ages.cumulative.iter().position(|share| *share >= 1.0 - UNSEEN_SHARE);
        longest =
            longest.max(i64::from(*AGE_BIN_MINUTES.get(bin.filter(|_| ages.events >= SHORTENING_EVENTS)?)?));
    }
    (longest < full).then_some(longest)
}

/// Whether some treatment's users convert clearly sooner or later than control's.
pub(super) fn speeds_differ(arms: usize, complete: &[v1::Stratum]) -> bool {
    let control = Ages::of(complete, 0);
    (1..arms).map(|arm| Ages::of(complete, arm)).any(|own| {
        let gaps = own.cumulative.iter().zip(&control.cumulative).map(|(own, control)| (own - control).abs());
        let noise = KOLMOGOROV * libm::sqrt(1.0 / own.events + 1.0 / control.events);
        own.events.min(control.events) >= COMPARISON_EVENTS && gaps.fold(0.0, f64::max) > MATERIAL_GAP + noise
    })
}
