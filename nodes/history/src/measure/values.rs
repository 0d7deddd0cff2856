//! One unit's numbers under a metric, as they enter the sums.

use super::{Meter, PAST, WINDOW};
use crate::population::Unit;

impl Meter<'_> {
    /// Appends the unit's value and a ratio's denominator, and then their values before the exposure if those are covariates.
    pub fn append_values(&self, at: usize, unit: &Unit, values: &mut Vec<f64>) {
        let outcomes = self.metric.outcomes();
        values.extend(self.outcome(at, unit, WINDOW).into_iter().take(outcomes));
        if self.plan.uses_past(self.metric) {
            values.extend(self.outcome(at, unit, PAST).into_iter().take(outcomes));
        }
    }
}
