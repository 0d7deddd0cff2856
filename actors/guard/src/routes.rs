//! A quick look at one route, which spares the full tests for the many that show nothing.

use crate::compare::excess;
use crate::measure::limit;
use crate::sources::{Observed, Situation};

/// The last periods that are looked at, beside the whole window.
const SPANS: [i64; 3] = [3, 10, 25];
/// The tests need more than this many standard errors, and events or failures.
const LEAST: (f64, f64) = (2.0, 3.0);

/// Events, weighted events, sum and sum of squares over each span and the window.
fn sums(observed: &Observed, situation: &Situation, is_own: impl Fn(&str) -> bool) -> [[f64; 4]; 4] {
    let (mut all, [short, middle, long]) = ([[0.0; 4]; 4], SPANS.map(|span| situation.last - span + 1));
    let variants =
        [&observed.split, &observed.other].into_iter().flat_map(|traffic| &traffic.measured.values);
    for (period, cell) in
        variants.filter(|(name, _)| is_own(name)).flat_map(|(_, cells)| cells.range(situation.first..))
    {
        let [n, sum] = cell.total();
        for (own, _) in all.iter_mut().zip([short, middle, long, i64::MIN]).filter(|(_, from)| period >= from)
        {
            own.iter_mut().zip([cell.events, n, sum, cell.squares]).for_each(|(total, more)| *total += more);
        }
    }
    all
}

/// Whether the variant looks worse than tolerated on this route.
pub fn is_suspect(observed: &Observed, situation: &Situation, variant: &str) -> bool {
    let rule = &observed.rule;
    let [treated, others] =
        [true, false].map(|is_own| sums(observed, situation, |name| (name == variant) == is_own));
    let [.., [compared, weighted, total, _]] = others;
    let Some(expected) = rule.bound.or((weighted > 0.0).then(|| total / weighted)) else { return false };
    treated.into_iter().any(|[events, n, sum, squares]| {
        let (value, is_rate) = (sum / n, rule.metric.ends_with(".error"));
        let variance = if is_rate { expected } else { (squares / n - value * value).max(0.0) };
        let error = (variance / events + if rule.bound.is_some() { 0.0 } else { variance / compared }).sqrt();
        events * if is_rate { value } else { 1.0 } >= LEAST.1 - 0.5
            && excess(rule, limit(rule), value, expected) > 0.0
            && (value - expected).abs() > LEAST.0 * error
    })
}
