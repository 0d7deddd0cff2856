//! The base of a featureops node: its replica, the write path, access control, event intake and the published snapshots.

#![recursion_limit = "256"]

pub mod access;
pub mod capture;
mod concurrent;
pub mod consequences;
pub mod definition;
pub mod directions;
pub mod draining;
pub mod files;
pub mod gather;
mod handle;
pub mod ingest;
mod letter_case;
pub mod limits;
pub mod mirror;
pub mod names;
pub mod observation;
pub mod page;
pub mod paths;
pub mod plan;
pub mod publish;
pub mod refusal;
pub mod replication;
pub mod request;
pub mod search;
pub mod sent;
mod start;
mod start_error;
pub mod store;
pub mod streaming;
pub mod targeting;
mod thread_safety;
pub mod usage;

pub use handle::{AWAY, Core, ReplicaFacts, Write, offload};
pub use start::{Caches, ESSENTIAL_TASKS};
pub use start_error::StartError;
