//! The featureops node: serves the API, publishes evaluation snapshots and hosts the actors.
//!
//! ```text
//!   clients -> transport -> services, fronts -> ingest -> replication -> log, state machine
//!                                 ^                                          |
//!                                 +------------- publish <--- effects -------+--> tasks -> actors
//! ```

#![recursion_limit = "256"]

pub mod access;
mod ask;
pub mod backup;
mod bandits;
pub mod campaigns;
mod concurrent;
pub mod config;
pub mod connectors;
pub mod fronts;
pub mod guard;
pub mod host;
pub mod ingest;
pub mod insights;
pub mod learning;
pub mod limits;
pub mod memory;
pub mod node;
pub mod observe;
pub mod publish;
pub mod refusal;
pub mod replication;
pub mod services;
pub mod store;
pub mod tasks;
pub mod telemetry;
pub mod transport;
pub mod usage;
pub mod webhooks;

mod thread_safety;
use thread_safety::thread_safe;
