//! Regression detection, causal impact and root-cause analysis, as pure functions of their input.

pub mod attribution;
pub mod baseline;
pub mod canary;
pub mod causal;
mod contrast;
mod dispersion;
pub mod harmed;
pub mod localize;
pub mod logs;
mod moments;
mod novelty;
pub mod onset;
pub mod rca;
mod sample;
pub mod simulation;
pub mod slope;
mod structural;
mod trend;

pub use moments::Moments;

/// Input that cannot be analyzed. The message names the cause and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);
