//! What the state knows about events: the definitions and deduplication of incoming ones, and where events are stored and sent.

pub(crate) mod batch_ids;
pub(crate) mod catalog;
pub mod client_hashes;
pub mod connectors;
pub(crate) mod exported;
pub mod history;
pub(crate) mod identities;
pub mod loads;
pub(crate) mod metrics;
pub(crate) mod producers;
pub(crate) mod sign_ins;
pub mod telemetry;
mod webhooks;
