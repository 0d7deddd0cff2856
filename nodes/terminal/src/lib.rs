//! What all commands share: settings, the connection to a node, errors and output.

pub mod calls;
pub mod client;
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
pub mod surroundings;
pub mod table_args;
