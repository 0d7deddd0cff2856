//! A small LSTM that forecasts the next point of a series, and the backtest that decides whether to use it.

mod network;
#[cfg(test)]
mod tests;

use featureops_detection::Error;
use featureops_detection::baseline::Baseline;
use network::{Network, PARAMETERS};

/// Points that a forecast looks back on.
pub const WINDOW: usize = 12;
pub const MIN_POINTS: usize = 200;
/// Training uses at most this many of the newest points.
const MAX_POINTS: usize = 10_080;
/// The LSTM wins if its error is below this share of the baseline's.
const WINNING_RATIO: f64 = 0.9;
const MAGIC: &[u8; 8] = b"FOLSTM01";

/// Mean absolute one-step errors on the last quarter of the series, which training does not see.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Backtest {
    pub lstm_error: f64,
    /// The better of the seasonal baseline and repeating the last value.
    pub baseline_error: f64,
    pub wins: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Trained {
    /// For [`Model::from_bytes`].
    pub bytes: Vec<u8>,
    pub backtest: Backtest,
}

#[derive(Debug, Clone, Copy)]
struct Scaling {
    center: f64,
    scale: f64,
}

impl Scaling {
    fn of(values: &[f64]) -> Self {
        let present = values.iter().filter(|value| value.is_finite());
        let count = present.clone().count() as f64;
        let center = present.clone().sum::<f64>() / count;
        let scale = present.map(|value| (value - center).abs()).sum::<f64>() / count;
        Self {
            center,
            scale: if scale > 0.0 { scale } else { 1.0 },
        }
    }

    fn apply(&self, values: &[f64]) -> Vec<f32> {
        values
            .iter()
            .map(|value| ((value - self.center) / self.scale).clamp(-8.0, 8.0) as f32)
            .collect()
    }
}

#[derive(Debug, Clone)]
pub struct Model {
    scaling: Scaling,
    network: Network,
}

impl Model {
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let (words, rest) = bytes
            .strip_prefix(MAGIC)
            .unwrap_or_default()
            .as_chunks::<8>();

        let numbers: Vec<f64> = words.iter().copied().map(f64::from_le_bytes).collect();
        match numbers.as_slice() {
            [center, scale, weights @ ..]
                if weights.len() == PARAMETERS
                    && rest.is_empty()
                    && *scale > 0.0
                    && is_complete(&numbers) =>
            {
                let weights: Vec<f32> = weights.iter().map(|weight| *weight as f32).collect();
                Ok(Self {
                    scaling: Scaling {
                        center: *center,
                        scale: *scale,
                    },
                    network: Network::load(&weights).map_err(failed)?,
                })
            }
            _ => Err(Error(
                "the LSTM model is damaged or from another version; train it again".to_owned(),
            )),
        }
    }

    /// The next value. `None` unless the last [`WINDOW`] points are all present.
    pub fn predict(&self, history: &[f64]) -> Option<f64> {
        let window = history
            .last_chunk::<WINDOW>()
            .filter(|window| is_complete(*window))?;
        self.predict_batch(window).ok()?.pop()
    }

    /// One forecast for each [`WINDOW`] values.
    fn predict_batch(&self, windows: &[f64]) -> Result<Vec<f64>, Error> {
        let outputs = self
            .network
            .predict(&self.scaling.apply(windows))
            .map_err(failed)?;
        Ok(outputs
            .into_iter()
            .map(|output| self.scaling.center + self.scaling.scale * f64::from(output))
            .collect())
    }
}

fn is_complete(values: &[f64]) -> bool {
    values.iter().all(|value| value.is_finite())
}

fn failed(error: candle_core::Error) -> Error {
    Error(format!("the LSTM failed: {error}"))
}

/// Trains on the first three quarters of a series and tests on the rest. Values that are not finite are gaps.
pub fn train(values: &[f64], season_points: usize, seed: u64) -> Result<Trained, Error> {
    let values = values.split_at(values.len().saturating_sub(MAX_POINTS)).1;
    let (training, held_out) = values.split_at(values.len() * 3 / 4);
    let scaling = Scaling::of(training);
    let examples: Vec<Vec<f32>> = training
        .windows(WINDOW + 1)
        .filter(|window| is_complete(window))
        .map(|window| scaling.apply(window))
        .collect();

    let tests = held_out
        .windows(WINDOW + 1)
        .filter(|window| is_complete(window))
        .count();

    if values.len() < MIN_POINTS || examples.len() < MIN_POINTS / 2 || tests < MIN_POINTS / 8 {
        return Err(Error(format!(
            "the LSTM needs at least {MIN_POINTS} points with few gaps"
        )));
    }

    let weights = network::train(&examples, seed).map_err(failed)?;
    let numbers = [scaling.center, scaling.scale]
        .into_iter()
        .chain(weights.into_iter().map(f64::from));
    let bytes: Vec<u8> = MAGIC
        .iter()
        .copied()
        .chain(numbers.flat_map(f64::to_le_bytes))
        .collect();

    let backtest = backtest(
        &Model::from_bytes(&bytes)?,
        values,
        training.len(),
        season_points,
    )?;

    Ok(Trained { bytes, backtest })
}

fn backtest(
    model: &Model,
    values: &[f64],
    start: usize,
    season_points: usize,
) -> Result<Backtest, Error> {
    let mut baseline = Baseline::new(season_points);
    let expected: Vec<f64> = values
        .iter()
        .map(|value| baseline.observe(*value).expected)
        .collect();

    let mut windows = Vec::new();
    let mut actual = Vec::new();
    let mut seasonal_error = 0.0;
    let mut naive_error = 0.0_f64;
    for (window, expected) in values
        .windows(WINDOW + 1)
        .zip(expected.iter().skip(WINDOW))
        .skip(start - WINDOW)
    {
        if let [.., previous, value] = window
            && is_complete(window)
        {
            windows.extend(window.iter().take(WINDOW));
            actual.push(*value);
            seasonal_error += (value - expected).abs();
            naive_error += (value - previous).abs();
        }
    }

    let count = actual.len() as f64;
    let lstm_error = model
        .predict_batch(&windows)?
        .iter()
        .zip(actual)
        .map(|(forecast, value)| (value - forecast).abs())
        .sum::<f64>()
        / count;

    let baseline_error = naive_error.min(seasonal_error) / count;
    Ok(Backtest {
        lstm_error,
        baseline_error,
        wins: lstm_error < WINNING_RATIO * baseline_error,
    })
}
