//! Experiment memory: search over past results, priors learned from them, and proposals for new experiments.
//!
//! Lifts are relative, so 0.05 is +5%. An improvement is a lift in the metric's good direction.

mod audience;
pub mod design;
mod direction;
pub mod entry;
pub mod forecast;
pub mod headlines;
mod index;
pub mod meta;
pub mod opportunities;
pub mod outcome;
pub mod patterns;
mod prior;
pub mod query;
pub mod repeats;
pub mod stats;
mod text;
pub mod variations;

pub use index::{Memory, Query, nearest};

/// Experiments with results that shrinkage and forecasts need.
pub const MIN_HISTORY: usize = 3;
/// The longest query, goal or description.
pub const MAX_TEXT_BYTES: usize = 2_000;
/// Half the width of a 95% normal interval, in standard errors.
const Z_95: f64 = 1.959_963_984_540_054;

/// Invalid input. The message names the cause and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

fn require(condition: bool, message: &str) -> Result<(), Error> {
    if condition {
        Ok(())
    } else {
        Err(Error(message.to_owned()))
    }
}
