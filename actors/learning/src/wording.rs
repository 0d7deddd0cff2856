//! Learns from past tests which wordings win: ridge regression on differences of text features, then calibration.

use linfa_for_linear::Dataset;
use linfa_for_linear::traits::Fit as _;
use linfa_linear::LinearRegression;
use ndarray::{Array1, Array2, Axis};
use serde::{Deserialize, Serialize};

use crate::logistic::{self, Linear};
use crate::scores::Scores;

const PENALTY: f64 = 10.0;
/// Added to each result's variance for its weight: the part of true effects that no text explains.
const UNEXPLAINED_VARIANCE: f64 = 0.1;
pub const MIN_RESULTS: usize = 200;
/// Among the held-out results, of each class.
const MIN_WINS: usize = 10;
/// The held-out AUC must exceed 0.5 by this many standard errors.
const Z: f64 = 1.645;

/// One variant against its control.
pub struct Example {
    pub features: Vec<f64>,
    /// `None`: the control's text is unknown.
    pub control: Option<Vec<f64>>,
    /// The improvement as a log ratio, and its standard error.
    pub effect: (f64, f64),
    pub is_win: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Predictor {
    weights: Vec<f64>,
    /// The mean score of the results that it was fitted to.
    center: f64,
    /// For a wording alone, and for one with its control. Each exists only if it beat the base rate.
    alone: Option<Calibration>,
    paired: Option<Calibration>,
    /// How well a fit on the older results ranked the wins among the newer ones.
    held_out_auc: f64,
}

/// From a score to chances.
#[derive(Serialize, Deserialize)]
struct Calibration {
    win: Linear,
    better: Linear,
}

impl Calibration {
    /// `None` unless the scores, of results that their fit did not see, rank the wins better than chance.
    fn fit_if_useful(scored: &[(f64, &Example)]) -> Option<Self> {
        let won = scored.iter().filter(|(_, example)| example.is_win).count();
        let lost = scored.len() - won;
        let error = ((won + lost + 1) as f64 / (12 * won * lost) as f64).sqrt();
        let is_useful = won.min(lost) >= MIN_WINS && auc(scored) - 0.5 > Z * error;

        is_useful.then(|| Self::fit(scored))?
    }

    fn fit(scored: &[(f64, &Example)]) -> Option<Self> {
        let scores = scored
            .iter()
            .map(|(score, _)| *score)
            .collect::<Array1<f64>>()
            .insert_axis(Axis(1));

        let calibrate = |label: fn(&Example) -> bool| {
            logistic::fit(
                &scores,
                &scored
                    .iter()
                    .map(|(_, example)| label(example))
                    .collect::<Vec<_>>(),
                &|| false,
            )
            .ok()
        };

        Some(Self {
            win: calibrate(|example| example.is_win)?,
            better: calibrate(|example| example.effect.0 > 0.0)?,
        })
    }
}

/// The chance that a win has a higher score than another result.
fn auc(scored: &[(f64, &Example)]) -> f64 {
    let ranked: Vec<_> = scored
        .iter()
        .map(|(score, example)| (logistic::sigmoid(*score), example.is_win))
        .collect();

    Scores::new(&ranked, 0.5).auc
}

/// The older three quarters of a history, and the newer quarter. `None` if it is too short.
fn split(examples: &[Example]) -> Option<(&[Example], &[Example])> {
    (examples.len() >= MIN_RESULTS).then(|| examples.split_at(examples.len() * 3 / 4))
}

/// For each example whose control is known: its score minus the control's.
fn paired_scores<'a>(weights: &[f64], examples: &'a [Example]) -> Vec<(f64, &'a Example)> {
    let with_difference = |example: &'a Example| {
        let control = score(weights, example.control.as_ref()?);
        Some((score(weights, &example.features) - control, example))
    };

    examples.iter().filter_map(with_difference).collect()
}

fn score(weights: &[f64], features: &[f64]) -> f64 {
    weights
        .iter()
        .zip(features)
        .map(|(weight, feature)| weight * feature)
        .sum()
}

/// The weights, and the mean score.
fn ridge(examples: &[Example]) -> Option<(Vec<f64>, f64)> {
    let shape = (examples.len(), examples.first()?.features.len());
    let mut rows = Array2::from_shape_vec(
        shape,
        examples
            .iter()
            .flat_map(|example| example.features.iter().copied())
            .collect(),
    )
    .ok()?;

    let mean = rows.mean_axis(Axis(0))?;
    for (mut row, example) in rows.outer_iter_mut().zip(examples) {
        row.iter_mut()
            .zip(example.control.as_deref().or(mean.as_slice())?)
            .for_each(|(feature, control)| *feature -= control);
    }

    let mut precision: Array1<f64> = examples
        .iter()
        .map(|example| (example.effect.1.powi(2) + UNEXPLAINED_VARIANCE).recip())
        .collect();

    precision /= precision.mean()?;
    let effects: Array1<f64> = examples.iter().map(|example| example.effect.0).collect();
    let count = examples.len() as f64;
    let root = precision.sqrt();
    let rows = (&rows - precision.dot(&rows) / count) * root.view().insert_axis(Axis(1));
    let effects = (&effects - precision.dot(&effects) / count) * root;

    // The normal equations have one row per feature, however long the history is.
    let equations = Dataset::new(
        rows.t().dot(&rows) + Array2::<f64>::eye(shape.1) * PENALTY,
        rows.t().dot(&effects),
    );

    let weights = LinearRegression::new()
        .with_intercept(false)
        .fit(&equations)
        .ok()?
        .params()
        .clone();

    let center = weights.dot(&mean);
    Some((weights.to_vec(), center))
}

impl Predictor {
    /// Takes the history, oldest first. `None` unless a fit on the older part beats the base rate on the newer.
    pub fn fit(examples: &[Example]) -> Option<Self> {
        let (older, newer) = split(examples)?;
        let (weights, center) = ridge(older)?;
        let alone: Vec<_> = newer
            .iter()
            .map(|example| (score(&weights, &example.features) - center, example))
            .collect();
        let paired = paired_scores(&weights, newer);
        let held_out_auc = auc(if paired.is_empty() { &alone } else { &paired });

        let alone = Calibration::fit_if_useful(&alone);
        let paired = Calibration::fit_if_useful(&paired);
        let (weights, center) =
            (alone.is_some() || paired.is_some()).then(|| ridge(examples))??;

        Some(Self {
            weights,
            center,
            alone,
            paired,
            held_out_auc,
        })
    }

    /// A model that compares a wording with its control. It is not tested, so the caller must do that on other results.
    pub fn fit_untested(examples: &[Example]) -> Option<Self> {
        let (older, newer) = split(examples)?;
        let scored = paired_scores(&ridge(older)?.0, newer);
        let (weights, center) = ridge(examples)?;

        Some(Self {
            weights,
            center,
            alone: None,
            paired: Some(Calibration::fit(&scored)?),
            held_out_auc: auc(&scored),
        })
    }

    /// Whether this model, which was fitted to `examples`, ranked the newer ones better than `other` does.
    pub fn beats(&self, other: &Self, examples: &[Example]) -> bool {
        let Some((_, newer)) = split(examples) else {
            return false;
        };

        let mut scored = paired_scores(&other.weights, newer);
        if scored.is_empty() {
            let alone = newer
                .iter()
                .map(|example| (score(&other.weights, &example.features), example));
            scored.extend(alone);
        }

        self.held_out_auc > auc(&scored)
    }

    /// The chances of a significant win and of any improvement. `None` if the history does not support them.
    pub fn chances(&self, features: &[f64], control: Option<&[f64]>) -> Option<(f64, f64)> {
        let paired = self
            .paired
            .as_ref()
            .zip(control.map(|control| score(&self.weights, control)));
        let (calibration, baseline) =
            paired.or(self.alone.as_ref().map(|alone| (alone, self.center)))?;
        let score = [score(&self.weights, features) - baseline];
        Some((
            calibration.win.probability(&score),
            calibration.better.probability(&score),
        ))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn history(seed: u64, strength: f64) -> Vec<Example> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut example = || {
            let features: Vec<f64> = (0..8).map(|_| random.random_range(-1.0..1.0)).collect();
            let effect = strength * features[0] + random.random_range(-0.2..0.2);
            Example {
                features,
                control: None,
                effect: (effect, 0.07),
                is_win: effect > 0.14,
            }
        };
        (0..400).map(|_| example()).collect()
    }

    #[test]
    fn it_serves_only_where_the_text_matters() {
        let learned = Predictor::fit(&history(1, 0.15)).unwrap();
        assert!(
            learned.chances(&[0.9], None).unwrap().0
                > 3.0 * learned.chances(&[-0.9], None).unwrap().0
        );
        let served_noise = (0..100)
            .filter(|seed| Predictor::fit(&history(*seed, 0.0)).is_some())
            .count();
        assert!(served_noise <= 10, "{served_noise}");
    }

    #[test]
    fn the_same_wording_wins_less_often_against_a_strong_control() {
        let mut examples = history(1, 0.15);
        let controls = history(2, 0.0);
        for (example, control) in examples.iter_mut().zip(controls) {
            example.effect.0 -= 0.15 * control.features[0];
            example.is_win = example.effect.0 > 0.14;
            example.control = Some(control.features);
        }
        let learned = Predictor::fit(&examples).unwrap();
        let against = |control: f64| learned.chances(&[0.3], Some(&[control])).unwrap().0;
        assert!(against(-0.9) > 3.0 * against(0.9));
    }
}
