//! Doubly robust scores with a known treatment probability (Robins, Rotnitzky & Zhao 1994; as effect scores,
//! Kennedy 2023, eq. 3):
//!
//! psi = m1(x) - m0(x) + w / e (y - m1(x)) - (1 - w) / (1 - e) (y - m0(x))
//!
//! m0 and m1 are additive models, mean + sum_d g_d(value), fitted on the proposing half by two rounds of
//! backfitting. Each term is shrunk towards 0 with 20 pseudo-units. The mean of psi is unbiased for any
//! model; a good model lowers its variance.

use super::Units;

/// Pseudo-units that shrink each term towards 0.
const SHRINKAGE_UNITS: f64 = 20.0;
const ROUNDS: usize = 2;

/// One score per unit, from outcome models that are trained on the proposing half.
pub fn scores(
    units: &Units,
    share: f64,
    in_second_half: &[bool],
    second_half_proposes: bool,
) -> Vec<f64> {
    let [control, treatment] = [false, true].map(|arm| {
        let learns: Vec<bool> = in_second_half
            .iter()
            .zip(&units.treated)
            .map(|(half, treated)| *half == second_half_proposes && *treated == arm)
            .collect();

        predictions(units, &learns)
    });

    let each = units
        .outcomes
        .iter()
        .zip(&units.treated)
        .zip(control.iter().zip(&treatment));

    each.map(|((outcome, treated), (m0, m1))| {
        let surprise = if *treated {
            (outcome - m1) / share
        } else {
            -(outcome - m0) / (1.0 - share)
        };

        m1 - m0 + surprise
    })
    .collect()
}

/// Predictions for all units, from a model fitted on those marked in `learns`.
fn predictions(units: &Units, learns: &[bool]) -> Vec<f64> {
    let count = learns.iter().filter(|learns| **learns).count();
    let sum: f64 = units
        .outcomes
        .iter()
        .zip(learns)
        .filter(|(_, learns)| **learns)
        .map(|(outcome, _)| outcome)
        .sum();

    let mean = if count == 0 { 0.0 } else { sum / count as f64 };
    let mut expected = vec![mean; learns.len()];
    let mut parts: Vec<Vec<f64>> = units
        .dimensions
        .iter()
        .map(|dimension| vec![0.0; dimension.values.len()])
        .collect();

    for _ in 0..ROUNDS {
        for (part, codes) in parts.iter_mut().zip(&units.codes) {
            let mut sums = vec![(0.0_f64, 0.0_f64); part.len()];
            let rows = codes.iter().zip(&units.outcomes).zip(&expected).zip(learns);
            for (((code, y), expected), _) in rows.filter(|(_, learns)| **learns) {
                if let Some((units, left)) = sums.get_mut(usize::from(*code)) {
                    *units += 1.0;
                    *left += y - expected;
                }
            }

            // Partial residuals: add this dimension's current term back.
            let fresh: Vec<f64> = sums
                .iter()
                .zip(part.iter())
                .map(|((units, left), current_term)| {
                    (left + units * current_term) / (units + SHRINKAGE_UNITS)
                })
                .collect();

            for (code, expected) in codes.iter().zip(expected.iter_mut()) {
                let at = usize::from(*code);
                *expected +=
                    fresh.get(at).copied().unwrap_or(0.0) - part.get(at).copied().unwrap_or(0.0);
            }

            *part = fresh;
        }
    }

    expected
}
