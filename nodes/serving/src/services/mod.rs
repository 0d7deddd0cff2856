//! The gRPC services that applications call: evaluations and events.

pub(crate) mod clocks;
pub(crate) mod counted_batches;
pub mod evaluation;
pub mod facts;
pub(crate) mod relay;
pub(crate) mod segment;
pub mod tracking;
