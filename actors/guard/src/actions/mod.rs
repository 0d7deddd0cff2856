//! Decides what to do about the checks' findings, and records each decision so that it replays.

pub mod backtest;
pub mod course;
pub mod doubt;
mod harms;
pub mod protect;
pub(crate) mod record;
pub mod replay;
