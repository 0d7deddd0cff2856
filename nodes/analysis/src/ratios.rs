//! Segments of a ratio of sums, such as revenue per order.
//!
//! Each group of users has its own usual ratio. Measured against the ratio of all users, a group with large orders would
//! seem to gain from any variant that brings more orders.

use featureops_decision::analysis::segments::Units;

const FITTING_ROUNDS: usize = 5;

/// Each unit's numerator, less its denominator times the usual ratio of such units, over the mean denominator.
///
/// The usual ratio has one term for each dimension, and is fitted on both variants together.
pub(crate) fn residuals(units: &Units, denominators: &[f64]) -> Vec<f64> {
    let mut residuals = units.outcomes.clone();
    let columns = || units.dimensions.iter().zip(&units.codes);

    for (dimension, codes) in (0..FITTING_ROUNDS).flat_map(|_| columns()) {
        let mut totals = vec![(0.0_f64, 0.0_f64); dimension.values.len()];
        for ((code, residual), denominator) in codes.iter().zip(&residuals).zip(denominators) {
            if let Some((above, below)) = totals.get_mut(usize::from(*code)) {
                *above += residual;
                *below += denominator;
            }
        }

        for ((code, residual), denominator) in codes.iter().zip(&mut residuals).zip(denominators) {
            let total = totals.get(usize::from(*code));
            if let Some((above, below)) = total.filter(|(_, below)| *below > 0.0) {
                *residual -= denominator * above / below;
            }
        }
    }

    let mean = denominators.iter().sum::<f64>() / denominators.len() as f64;
    if mean > 0.0 {
        residuals.iter_mut().for_each(|residual| *residual /= mean);
    }
    residuals
}
