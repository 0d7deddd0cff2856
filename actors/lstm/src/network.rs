//! The candle network: one LSTM layer and a linear output.

use candle_core::{DType, Device, Module, Result, Tensor, Var};
use candle_nn::{AdamW, LSTM, LSTMConfig, Linear, Optimizer, RNN, VarBuilder};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::WINDOW;

const HIDDEN: usize = 8;
const GATES: usize = 4 * HIDDEN;
/// The tensors in the order in which they are stored, under the names that candle looks up.
const LAYOUT: [(&str, &[usize]); 5] = [
    ("weight_ih_l0", &[GATES, 1]),
    ("weight_hh_l0", &[GATES, HIDDEN]),
    ("bias_ih_l0", &[GATES]),
    ("weight", &[1, HIDDEN]),
    ("bias", &[1]),
];
pub const PARAMETERS: usize = GATES * (HIDDEN + 2) + HIDDEN + 1;
const STEPS: u32 = 80;
const BATCH: usize = 16;
const LEARNING_RATE: f64 = 0.06;

#[derive(Debug, Clone)]
pub struct Network {
    lstm: LSTM,
    output: Linear,
}

impl Network {
    pub fn load(weights: &[f32]) -> Result<Self> {
        Self::new(&Tensor::new(weights, &Device::Cpu)?)
    }

    fn new(weights: &Tensor) -> Result<Self> {
        let mut offset = 0;
        let tensors = LAYOUT.into_iter().map(|(name, shape)| {
            let length: usize = shape.iter().product();
            offset += length;
            Ok((
                name.to_owned(),
                weights.narrow(0, offset - length, length)?.reshape(shape)?,
            ))
        });

        let builder =
            VarBuilder::from_tensors(tensors.collect::<Result<_>>()?, DType::F32, &Device::Cpu);
        let config = LSTMConfig {
            b_hh_init: None,
            ..LSTMConfig::default()
        };

        Ok(Self {
            lstm: LSTM::new(1, HIDDEN, config, builder.clone())?,
            output: candle_nn::linear(HIDDEN, 1, builder)?,
        })
    }

    /// Maps (batch, [`WINDOW`]) to (batch, 1).
    fn forward(&self, windows: &Tensor) -> Result<Tensor> {
        let mut state = self.lstm.zero_state(windows.dim(0)?)?;
        for step in 0..WINDOW {
            state = self
                .lstm
                .step(&windows.narrow(1, step, 1)?.contiguous()?, &state)?;
        }
        self.output.forward(state.h())
    }

    pub fn predict(&self, windows: &[f32]) -> Result<Vec<f32>> {
        let windows = Tensor::from_slice(windows, (windows.len() / WINDOW, WINDOW), &Device::Cpu)?;
        self.forward(&windows)?.flatten_all()?.to_vec1()
    }
}

/// Fits weights to examples of [`WINDOW`] inputs followed by the value to predict.
pub fn train(examples: &[Vec<f32>], seed: u64) -> Result<Vec<f32>> {
    // candle's own initializers cannot be seeded on the CPU.
    let mut rng = StdRng::seed_from_u64(seed);
    let initial: Vec<f32> = (0..PARAMETERS)
        .map(|_| rng.random_range(-0.35..0.35))
        .collect();
    let weights = Var::new(initial.as_slice(), &Device::Cpu)?;
    let mut optimizer = AdamW::new_lr(vec![weights.clone()], LEARNING_RATE)?;
    for step in 0..STEPS {
        let batch: Vec<f32> = examples
            .sample(&mut rng, BATCH)
            .flatten()
            .copied()
            .collect();

        let batch = Tensor::from_vec(batch, (BATCH, WINDOW + 1), &Device::Cpu)?;
        let forecast = Network::new(&weights)?.forward(&batch)?;
        optimizer.set_learning_rate(LEARNING_RATE * f64::from(STEPS - step) / f64::from(STEPS));
        optimizer.backward_step(&candle_nn::loss::mse(
            &forecast,
            &batch.narrow(1, WINDOW, 1)?,
        )?)?;
    }

    weights.to_vec1()
}
