//! Sentence embeddings: BERT with mean pooling, as `sentence-transformers/all-MiniLM-L6-v2` defines them.

mod tokens;

use candle_core::{D, DType, Device, Module as _, Result, Tensor};
use candle_nn::{Embedding, LayerNorm, Linear, VarBuilder};
use sha2::{Digest as _, Sha256};
use tokens::{MAX_TOKENS, Tokenizer};

/// On huggingface.co.
pub const REPOSITORY: &str = "sentence-transformers/all-MiniLM-L6-v2";
/// The vocabulary and the weights, with their SHA-256 digests.
pub const FILES: [(&str, &str); 2] = [
    (
        "vocab.txt",
        "07eced375cec144d27c900241f3e339478dec958f92fddbc551f295c992038a3",
    ),
    (
        "model.safetensors",
        "53aa51172d142c89d9012cce15ae4d6cc0ca6895895114379cacb4fab128d9db",
    ),
];
const WIDTH: usize = 384;
const HEADS: usize = 12;
const LAYERS: usize = 6;
const WORDS: usize = 30_522;
const POSITIONS: usize = 512;
const EPSILON: f64 = 1e-12;

/// Whether these are the bytes of the file with this name.
pub fn is_intact(name: &str, bytes: &[u8]) -> bool {
    FILES.contains(&(name, &hex::encode(Sha256::digest(bytes))))
}

struct Layer {
    query: Linear,
    key: Linear,
    value: Linear,
    attended: (Linear, LayerNorm),
    widen: Linear,
    output: (Linear, LayerNorm),
}

impl Layer {
    fn load(weights: &VarBuilder) -> Result<Self> {
        let linear = |from, to, name: &str| candle_nn::linear(from, to, weights.pp(name));
        let normalized = |from, name: &str| -> Result<_> {
            Ok((
                linear(from, WIDTH, &format!("{name}.dense"))?,
                candle_nn::layer_norm(WIDTH, EPSILON, weights.pp(name).pp("LayerNorm"))?,
            ))
        };
        Ok(Self {
            query: linear(WIDTH, WIDTH, "attention.self.query")?,
            key: linear(WIDTH, WIDTH, "attention.self.key")?,
            value: linear(WIDTH, WIDTH, "attention.self.value")?,
            attended: normalized(WIDTH, "attention.output")?,
            widen: linear(WIDTH, 4 * WIDTH, "intermediate.dense")?,
            output: normalized(4 * WIDTH, "output")?,
        })
    }

    /// One row per token.
    fn forward(&self, input: &Tensor) -> Result<Tensor> {
        let tokens = input.dim(0)?;
        let heads = |projection: &Linear| {
            projection
                .forward(input)?
                .reshape((tokens, HEADS, WIDTH / HEADS))?
                .transpose(0, 1)?
                .contiguous()
        };

        let scores = (heads(&self.query)?.matmul(&heads(&self.key)?.t()?)?
            / ((WIDTH / HEADS) as f64).sqrt())?;
        let attended = candle_nn::ops::softmax(&scores, D::Minus1)?
            .matmul(&heads(&self.value)?)?
            .transpose(0, 1)?
            .reshape((tokens, WIDTH))?;

        let add =
            |(dense, norm): &(Linear, LayerNorm), hidden_states: &Tensor, residual: &Tensor| {
                norm.forward(&(dense.forward(hidden_states)? + residual)?)
            };

        let attended = add(&self.attended, &attended, input)?;
        add(
            &self.output,
            &self.widen.forward(&attended)?.gelu_erf()?,
            &attended,
        )
    }
}

pub struct Model {
    tokenizer: Tokenizer,
    words: Embedding,
    /// With the embedding of the token type added.
    positions: Tensor,
    norm: LayerNorm,
    layers: Vec<Layer>,
}

impl Model {
    /// Takes the bytes of [`FILES`], in their order.
    ///
    /// # Errors
    /// Names the file that is damaged.
    pub fn load([vocabulary, weights]: [Vec<u8>; 2]) -> std::result::Result<Self, String> {
        if let Some(((name, _), _)) = FILES
            .iter()
            .zip([&vocabulary, &weights])
            .find(|((name, _), bytes)| !is_intact(name, bytes))
        {
            return Err(format!("{name} is damaged, or is not that of {REPOSITORY}"));
        }
        let tokenizer = Tokenizer::new(&vocabulary).map_err(|error| error.to_string())?;
        Self::read(tokenizer, weights).map_err(|error| error.to_string())
    }

    fn read(tokenizer: Tokenizer, weights: Vec<u8>) -> Result<Self> {
        let weights = VarBuilder::from_buffered_safetensors(weights, DType::F32, &Device::Cpu)?;
        let table = |name: &str, rows| {
            weights.get(
                (rows, WIDTH),
                &format!("embeddings.{name}_embeddings.weight"),
            )
        };
        Ok(Self {
            tokenizer,
            words: Embedding::new(table("word", WORDS)?, WIDTH),
            positions: table("position", POSITIONS)?
                .narrow(0, 0, MAX_TOKENS)?
                .broadcast_add(&table("token_type", 2)?.get(0)?)?,
            norm: candle_nn::layer_norm(WIDTH, EPSILON, weights.pp("embeddings.LayerNorm"))?,
            layers: (0..LAYERS)
                .map(|at| Layer::load(&weights.pp(format!("encoder.layer.{at}"))))
                .collect::<Result<_>>()?,
        })
    }

    /// A vector of length 1. Text beyond 256 tokens is not read.
    ///
    /// # Errors
    /// The tokenizer or candle failed.
    pub fn embed(&self, text: &str) -> std::result::Result<Vec<f32>, String> {
        let ids = self
            .tokenizer
            .ids(text)
            .map_err(|error| error.to_string())?;
        self.forward(&ids).map_err(|error| error.to_string())
    }

    fn forward(&self, ids: &[u32]) -> Result<Vec<f32>> {
        let input = (self.words.forward(&Tensor::new(ids, &Device::Cpu)?)?
            + self.positions.narrow(0, 0, ids.len())?)?;
        let mean = self
            .layers
            .iter()
            .try_fold(self.norm.forward(&input)?, |tokens, layer| {
                layer.forward(&tokens)
            })?
            .mean(0)?;
        mean.broadcast_div(&mean.sqr()?.sum_all()?.sqrt()?)?
            .to_vec1()
    }
}
