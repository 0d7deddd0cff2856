//! The featureops node: starts and stops its parts, and serves the administrative API.
//!
//! ```text
//!   featureops-server      Node, configuration, administrative services, ask, doctor, backups
//!   featureops-serving     Host, connections, evaluation, event intake, telemetry, connectors
//!   featureops-automation  guardrails, campaigns, learners, analysis, schedules, webhooks
//!   featureops-core        Core: replica, write path, access control, published snapshots
//! ```
//!
//! Each crate depends only on those below it.

#![recursion_limit = "256"]

mod ask;
pub mod backup;
mod caller;
mod changes;
pub mod config;
mod consequences;
mod files;
pub mod node;
pub mod observe;
pub mod preflight;
pub mod relay;
mod routes;
pub mod services;
mod upgrade;

pub use changes::outlook::outlook;
