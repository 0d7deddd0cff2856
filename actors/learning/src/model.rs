//! A model and its stored form: magic bytes, format version, SHA-256 of the body, JSON body.
//!
//! A learner stores these bytes through the log, and every node loads them. Damaged bytes are refused, and never serve.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::classifier::{Classifier, Task};
use crate::impact::revenue::Loss;
use crate::{Algorithm, Error, impact, stale};

pub const MAX_MODEL_BYTES: usize = 64 * 1024;
const MAGIC: &[u8] = b"FOML";
/// The version of a stored model's bytes.
/// It must change with their layout, and with the order or meaning of any feature.
const FORMAT: u8 = 1;

/// Whether a stored number is safe to use: it is not NaN, and too small to overflow a prediction.
pub(crate) fn bounded(value: f64) -> bool {
    value.abs() <= 1e9
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Stale,
    Impact,
}

impl Kind {
    pub const ALL: [Self; 2] = [Self::Stale, Self::Impact];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stale => "stale",
            Self::Impact => "impact",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Parts {
    Stale {
        safety: Classifier,
        hazard: Classifier,
        /// The classifier that sorts the flags in the stale-flag report.
        /// Without it, they are sorted by how safe they are to remove.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ranking: Option<Box<Classifier>>,
    },
    Impact {
        risk: Classifier,
        loss: Loss,
    },
}

/// A built-in or a trained model. Deserializing one validates it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Model(#[serde(deserialize_with = "validated")] pub(crate) Parts);

fn validated<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Parts, D::Error> {
    let parts = Parts::deserialize(deserializer)?;
    let valid = match &parts {
        Parts::Stale {
            safety,
            hazard,
            ranking,
        } => {
            safety.is_valid(&stale::SAFETY)
                && hazard.is_valid(&stale::HAZARD)
                && ranking
                    .iter()
                    .all(|ranking| ranking.is_valid(&stale::SAFETY))
        }
        Parts::Impact { risk, loss } => risk.is_valid(&impact::RISK) && loss.is_valid(),
    };
    valid
        .then_some(parts)
        .ok_or_else(|| serde::de::Error::custom("a parameter is missing or out of range"))
}

impl Model {
    /// The model that answers before any training.
    pub fn prior(kind: Kind) -> Self {
        Self(match kind {
            Kind::Stale => Parts::Stale {
                safety: Classifier::prior(&stale::SAFETY),
                hazard: Classifier::prior(&stale::HAZARD),
                ranking: None,
            },
            Kind::Impact => Parts::Impact {
                risk: Classifier::prior(&impact::RISK),
                loss: Loss::fit(&[]),
            },
        })
    }

    /// Loads a model from its stored bytes.
    ///
    /// # Errors
    /// If the bytes are damaged, have an unknown format or hold another kind of model.
    pub fn from_bytes(kind: Kind, bytes: &[u8]) -> Result<Self, Error> {
        let invalid = |cause: &str| Error::InvalidModel(cause.into());
        if bytes.len() > MAX_MODEL_BYTES {
            return Err(invalid(&format!(
                "it is larger than {MAX_MODEL_BYTES} bytes"
            )));
        }

        let header = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first);
        let (&format, rest) = header.ok_or_else(|| invalid("the header is missing"))?;
        if format != FORMAT {
            return Err(invalid(&format!(
                "it has format {format} and this release reads format {FORMAT}"
            )));
        }

        let (checksum, body) = rest
            .split_first_chunk::<32>()
            .ok_or_else(|| invalid("it is truncated"))?;
        if <[u8; 32]>::from(Sha256::digest(body)) != *checksum {
            return Err(invalid("the checksum does not match"));
        }
        let model: Self =
            serde_json::from_slice(body).map_err(|error| invalid(&error.to_string()))?;
        if model.kind() == kind {
            Ok(model)
        } else {
            Err(model.wrong_kind(kind))
        }
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        // Serializing numbers and lists to memory cannot fail.
        let body = serde_json::to_vec(self).unwrap_or_default();
        [MAGIC, &[FORMAT], &Sha256::digest(&body), &body].concat()
    }

    pub fn kind(&self) -> Kind {
        match self.0 {
            Parts::Stale { .. } => Kind::Stale,
            Parts::Impact { .. } => Kind::Impact,
        }
    }

    /// The algorithm of the model's main classifier, such as logistic regression.
    pub fn algorithm(&self) -> Algorithm {
        self.classifier().0.algorithm()
    }

    /// The name of the model's algorithm, or `base_rate` if it gives every case the same probability.
    pub fn method(&self) -> &'static str {
        if self.classifier().0.is_base_rate() {
            crate::BASE_RATE
        } else {
            self.algorithm().as_str()
        }
    }

    pub fn is_prior(&self) -> bool {
        self.algorithm() == Algorithm::Prior
    }

    /// How many examples the model was trained on.
    pub fn examples(&self) -> usize {
        self.classifier().0.examples
    }

    /// Each feature's share of the total influence, largest first.
    pub fn importances(&self) -> Vec<(&'static str, f64)> {
        let (classifier, task) = self.classifier();
        let total = classifier.importances.iter().sum::<f64>().max(1e-12);
        let mut shares: Vec<_> = task
            .features
            .iter()
            .zip(&classifier.importances)
            .map(|((name, _), importance)| (*name, importance / total))
            .collect();
        shares.sort_by(|a, b| b.1.total_cmp(&a.1));
        shares
    }

    fn classifier(&self) -> (&Classifier, &'static Task) {
        match &self.0 {
            Parts::Stale {
                safety,
                ranking: Some(ranking),
                ..
            } if safety.algorithm() == Algorithm::Prior => (ranking, &stale::SAFETY),
            Parts::Stale { safety, .. } => (safety, &stale::SAFETY),
            Parts::Impact { risk, .. } => (risk, &impact::RISK),
        }
    }

    pub(crate) fn wrong_kind(&self, expected: Kind) -> Error {
        Error::InvalidModel(format!(
            "expected kind {}, found {}",
            expected.as_str(),
            self.kind().as_str()
        ))
    }
}
