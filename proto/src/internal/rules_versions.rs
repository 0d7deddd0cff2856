//! The values of an experiment's `rules_version`, which says what the state machine stores for it.
//!
//! One set of policies judges all experiments. A released value never changes, because old logs replay under it.

/// Assignment follows the current weights, and there is no optimizer record.
pub const FIRST: u32 = 0;
/// A user counts once, for the arm of the first exposure, and assignment is sticky.
pub const OPTIMIZER: u32 = 2;
/// The experiment has a salt and phases, and counts conversions by attribution window.
pub const PHASES: u32 = 3;
/// Its guardrails are planned with the result's estimator.
pub const AUTOPILOT: u32 = 4;
/// The autopilot may ship at its verdict, and remove a harmful variant alone.
pub const DIRECT_SHIP: u32 = 5;
/// What a new experiment gets.
pub const CURRENT: u32 = 6;
