//! The gate: every automatic increase of traffic, and every increase by an agent, asks it first.
//!
//! ```text
//!   does the change raise exposure? ── no ──> it goes ahead
//!                 │ yes
//!   State::holds(flag) ── blocks(hold, mover) for any? ── yes ──> it waits, and its clock stops
//! ```
//!
//! A proposer asks before it proposes, and the state machine asks again when it applies the entry.
//! Reports ask the same functions, so what they call waiting does wait.

pub(crate) mod clocks;
mod dependents;
mod ends;
mod exposure;
mod fence;
mod holds;
mod table;

pub(crate) use exposure::SegmentEdit;
pub use fence::mover_of_split;
pub(crate) use fence::refuse_held;
pub use holds::{ActiveHold, Hold, HoldEnd};
pub use table::{Answer, Mover, answer, blocks};
