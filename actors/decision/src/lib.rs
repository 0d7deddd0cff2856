//! An experiment's statistics and decision logic: what it shows, what to serve next, when to stop, and why.
//!
//! ```text
//!   inputs ─> sums ─> estimator ─> harms, beliefs ─> result ─> policies, records ─> owner, replay
//! ```
//!
//! `owner::Owner` is a step function: events in, actions out. `replay` recomputes a recorded decision.
//! Nothing here reads a clock, draws unseeded random numbers, or keeps what the replicated state does not hold.

#![forbid(unsafe_code)]

pub mod analysis;
pub mod assessment;
mod beliefs;
pub mod best;
pub mod blocks;
pub mod campaign;
pub mod cells;
pub mod chance;
pub mod confidence;
pub mod covariates;
pub mod distinct;
pub mod draft;
mod drift;
pub mod error;
pub mod estimator;
mod exclusions;
pub mod finding;
pub mod guardrails;
pub mod harms;
pub mod hygiene;
pub mod inputs;
pub mod loads;
pub mod matrix;
pub mod means;
pub mod moments;
pub mod number;
pub mod owner;
pub mod policies;
mod posteriors;
mod quality;
pub mod records;
pub mod replay;
pub mod result;
pub mod ruling;
pub mod sample_ratio;
pub mod skew;
pub mod special;
mod sums;
mod timing;
pub mod traffic;
pub mod weights;

pub use records::ENGINE;
