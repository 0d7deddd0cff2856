//! How long users take to convert, judged on cohorts whose window is complete.

use std::borrow::Cow;

use featureops_proto::{AGE_BIN_MINUTES, v1};

use crate::inputs::{age, follow_up};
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
            sum += cells
                .iter()
                .filter_map(|(_, by_age)| by_age.get(bin))
                .sum::<f64>();
            sum / total.max(1.0)
        });
        Self {
            events: cells.iter().map(|(events, _)| *events as f64).sum(),
            cumulative,
        }
    }

    fn of(cohorts: &[v1::Stratum], arms: usize) -> Vec<Self> {
        let cell = |moments: &v1::ArmMoments| {
            (
                moments.primary_events,
                moments
                    .primary_by_age
                    .iter()
                    .map(|weight| *weight as f64)
                    .collect(),
            )
        };
        let of = |arm: usize| {
            cohorts
                .iter()
                .filter_map(|cohort| cohort.arms.get(arm))
                .map(cell)
                .collect()
        };
        (0..arms).map(|arm| Self::new(of(arm))).collect()
    }
}

/// The minutes within which every arm has nearly all of its conversions.
pub(crate) fn nearly_all_within(arms: &[Ages]) -> Option<u32> {
    arms.iter().try_fold(0, |longest: u32, ages| {
        let has_enough_events = ages.events >= SHORTENING_EVENTS;
        if !has_enough_events {
            return None;
        }
        let bin = ages
            .cumulative
            .iter()
            .position(|share| *share >= 1.0 - UNSEEN_SHARE)?;
        Some(longest.max(*AGE_BIN_MINUTES.get(bin)?))
    })
}

/// The time within which every arm has nearly all of its conversions, if that is less than `full` minutes.
pub(crate) fn shorter_follow_up(
    inputs: &v1::DecisionInputs,
    complete: &[v1::Stratum],
    full: i64,
) -> Option<i64> {
    // Only the numerator's ages are known.
    if metric_of(inputs, v1::Role::Primary).ok()?.kind() == v1::metric::Kind::Ratio {
        return None;
    }
    nearly_all_within(&Ages::of(complete, inputs.arms.len()))
        .map(i64::from)
        .filter(|longest| *longest < full)
}

/// Whether some treatment's users convert clearly sooner or later than control's.
fn speeds_differ(arms: usize, complete: &[v1::Stratum]) -> bool {
    differ(&Ages::of(complete, arms))
}

pub(crate) fn differ(arms: &[Ages]) -> bool {
    let Some((control, treatments)) = arms.split_first() else {
        return false;
    };
    treatments.iter().any(|treatment| {
        let gaps = treatment
            .cumulative
            .iter()
            .zip(&control.cumulative)
            .map(|(treatment_share, control)| (treatment_share - control).abs());
        let noise = KOLMOGOROV * libm::sqrt(1.0 / treatment.events + 1.0 / control.events);
        treatment.events.min(control.events) >= COMPARISON_EVENTS
            && gaps.fold(0.0, f64::max) > MATERIAL_GAP + noise
    })
}

/// The cohorts that have been followed for at least this long.
pub(crate) fn followed_for(inputs: &v1::DecisionInputs, minutes: i64) -> &[v1::Stratum] {
    let count = inputs
        .strata
        .iter()
        .take_while(|cohort| age(inputs, cohort) >= minutes)
        .count();
    inputs.strata.get(..count).unwrap_or_default()
}

/// The window, or the explicit minimum duration if that is shorter. `None` for a window as long as the experiment.
pub(crate) fn full_minutes(inputs: &v1::DecisionInputs) -> Option<i64> {
    let settings = follow_up(inputs).filter(|settings| settings.window_minutes > 0)?;
    Some(
        i64::from(settings.window_minutes)
            .min(settings.limit_seconds.map_or(i64::MAX, |limit| limit / 60)),
    )
}

pub(crate) fn with_cohorts<'a>(
    inputs: &'a v1::DecisionInputs,
    cohorts: &[v1::Stratum],
) -> Cow<'a, v1::DecisionInputs> {
    if cohorts.len() == inputs.strata.len() {
        return Cow::Borrowed(inputs);
    }
    let mut part = inputs.clone();
    part.strata.truncate(cohorts.len());
    Cow::Owned(part)
}

/// The complete cohorts, if they show that the arms convert at different speeds. Younger cohorts would then mislead a bandit.
pub(crate) fn unbiased_cohorts(inputs: &v1::DecisionInputs) -> Option<Cow<'_, v1::DecisionInputs>> {
    let full = full_minutes(inputs).filter(|full| *full > 0)?;
    let complete = followed_for(inputs, full);
    speeds_differ(inputs.arms.len(), complete).then(|| {
        let minutes = shorter_follow_up(inputs, complete, full).unwrap_or(full);
        with_cohorts(inputs, followed_for(inputs, minutes))
    })
}

/// Such as "7 days" or "36 hours", rounded down.
pub(crate) fn span(minutes: i64) -> String {
    let (count, unit) = match minutes {
        _ if minutes >= 3 * 1_440 || (minutes > 0 && minutes % 1_440 == 0) => {
            (minutes / 1_440, "day")
        }
        _ if minutes >= 3 * 60 || (minutes > 0 && minutes % 60 == 0) => (minutes / 60, "hour"),
        _ => (minutes, "minute"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
