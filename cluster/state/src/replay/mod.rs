//! What only entries below the current feature level reach.
//!
//! The log records no outcomes, so an old entry must be applied exactly as it first was, even where it was refused.
//! Nothing here may change its behavior, or call a function whose behavior changes. `tests/logs` holds logs that check it.

pub(crate) mod commands;
mod earlier_splits;
mod holds;
pub mod levels;
pub(crate) mod ramps;
mod stage_restarts;
mod widening;
