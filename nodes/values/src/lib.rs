//! Reads ids, contexts, times, versions and pasted lists as applications and people write them.
//!
//! These readers are lenient and may change, so the state machine does not use them.

pub mod context;
pub mod id;
pub mod json;
pub mod number;
pub mod pasted;
pub mod protobuf;
#[cfg(test)]
mod tests;
pub mod time;
pub mod version;
pub mod zone;

pub use id::{ID_BYTES_MAX, IdFlaw, UnitId};
