//! The gRPC services that applications call: evaluations and events.

pub mod evaluation;
pub mod facts;
pub(crate) mod segment;
pub mod tracking;
