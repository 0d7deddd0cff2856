//! The built-in model of headlines, which forecasts before a team has results of its own.
//!
//! Its weights are in `headlines.json`. They were trained on headline tests of the Upworthy Research Archive (CC BY 4.0),
//! by `examples/headline_weights.rs`.

use std::sync::LazyLock;

use featureops_learning::wording::Predictor;
use serde::{Deserialize, Serialize};

use crate::text::{mentions, spaced};

/// Shown with each forecast of this model.
pub const SOURCE_NOTE: &str = "The built-in model of headlines learned from English news headlines of the Upworthy Research Archive. \
    It only hints at which text is better. Your own results replace it once they predict better.";

/// Shown instead of a forecast while the embedding model is missing. On words alone, the model does not beat chance.
pub const NEEDS_MODEL_NOTE: &str = "The built-in forecast for headlines needs the built-in model for search by meaning. \
    An admin can add it.";

/// One model for each way of reading a text. A model that did not beat chance is absent.
#[derive(Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Weights {
    pub words: Option<Predictor>,
    pub embeddings: Option<Predictor>,
}

/// A test checks that the file can be read.
static BUILT_IN: LazyLock<Weights> =
    LazyLock::new(|| serde_json::from_str(include_str!("headlines.json")).unwrap_or_default());

pub fn built_in(has_embeddings: bool) -> Option<&'static Predictor> {
    if has_embeddings {
        BUILT_IN.embeddings.as_ref()
    } else {
        BUILT_IN.words.as_ref()
    }
}

/// Whether an element, such as "newsletter subject line", is a headline or a subject line.
pub fn is_headline(element: &str) -> bool {
    mentions(&spaced(element), "headline|heading|subject ") > 0
}

/// The model knows only English. Letters beyond ASCII are the one sign of another language that needs no dictionary.
pub(crate) fn may_be_english(text: &str) -> bool {
    text.chars()
        .filter(|character| character.is_alphabetic())
        .all(|letter| letter.is_ascii())
}
