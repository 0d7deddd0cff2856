//! The node's replica of the state, its clock and its keys.

pub(crate) mod clock_jump;
pub mod freshness;
pub mod identity;
pub mod log_clock;
pub mod peer_key;
pub mod replica;
pub mod unit_key;
