//! What all commands share: settings, the connection to a node, errors and output.
//!
//! This crate is internal to the command line; its items may change in any release.

pub mod calls;
pub mod client;
#[doc(hidden)]
pub mod consequences;
pub mod failure;
mod overlap;
pub mod page;
pub mod recording;
pub mod render;
pub mod secrets;
mod servers;
pub mod session;
pub mod settings;
#[doc(hidden)]
pub mod surroundings;
pub mod table_args;
