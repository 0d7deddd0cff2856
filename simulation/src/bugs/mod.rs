//! Bugs that a run injects on purpose, to prove that the checkers find them.

pub mod in_disk;
pub mod in_features;
pub mod in_history;
pub mod kinds;
pub mod lost_sum;
pub mod open_generation;
pub mod unfenced_decisions;
