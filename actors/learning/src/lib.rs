//! Models that find stale flags and predict the impact of a rollout.
//!
//! Days count from the Unix epoch. Shares and probabilities lie between 0 and 1.

mod boosting;
mod classifier;
pub mod generate;
pub mod impact;
pub mod logistic;
mod model;
mod scores;
pub mod stale;
mod training;
pub mod wording;

pub use classifier::{Algorithm, Factor};
pub use logistic::Linear;
pub use model::{Kind, MAX_MODEL_BYTES, Model};
pub use scores::Scores;
pub use training::{MAX_EXAMPLES, MIN_CLEANUP_EXAMPLES, MIN_EXAMPLES, Training};

/// The name of the plain rule that gives every case the team's own rate.
pub const BASE_RATE: &str = "base_rate";

/// Returns true when training should stop. Polled between solver rounds.
pub type Cancel<'a> = &'a dyn Fn() -> bool;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "training needs at least {needed} {what} and has {found}; train again when there are more"
    )]
    NotEnoughData {
        what: &'static str,
        found: usize,
        needed: usize,
    },
    #[error("training needs examples of both outcomes; train again when there are more {missing}")]
    OneClass { missing: String },
    #[error("invalid input: {0}")]
    InvalidInput(String),
    #[error("invalid model: {0}; train a new model or roll back to an earlier one")]
    InvalidModel(String),
    #[error("training failed: {0}")]
    Training(String),
    #[error("training was cancelled before it finished")]
    Cancelled,
}

fn check_cancelled(cancel: Cancel) -> Result<(), Error> {
    if cancel() {
        Err(Error::Cancelled)
    } else {
        Ok(())
    }
}
