//! What the state knows about incoming events: their definitions, their deduplication, and where they are stored.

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
