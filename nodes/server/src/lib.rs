//! The featureops node: starts and stops its parts, and serves the administrative API.
//!
//! ```text
//!   featureops-server      Node, configuration, administrative services, ask, doctor, backups
//!   featureops-serving     Host, connections, evaluation, event intake, telemetry, connectors
//!   featureops-automation  guardrails, campaigns, learners, analysis, schedules, webhooks
//!   featureops-core        Core: replica, write path, access control, published snapshots
//! ```
//!
//! Each crate depends only on those below it. This one re-exports their modules.

#![recursion_limit = "256"]

mod ask;
pub mod backup;
mod caller;
mod changes;
pub mod config;
mod consequences;
pub mod node;
pub mod observe;
#[doc(hidden)]
pub mod preflight;
#[doc(hidden)]
pub mod relay;
mod routes;
pub mod services;

pub use featureops_automation::{campaigns, guard, insights, learning, memory, webhooks};
pub use featureops_core::{limits, publish, refusal, replication, store, usage};
pub use featureops_serving::{connectors, fronts, host, telemetry};

/// Tokens, roles and rate limits.
pub mod access {
    pub use featureops_core::access::*;
    pub use featureops_serving::transport::scope;
}

/// Validates exposures, outcomes and alarms before they enter the log.
pub mod ingest {
    pub use featureops_core::ingest::*;
    pub use featureops_serving::alarms::{alerts, webhook};
}

/// Background work: optimizers, their placement, and schedules.
pub mod tasks {
    pub use featureops_automation::tasks::*;
    pub use featureops_serving::vital;
}

/// Connections, TLS, routing and request limits.
pub mod transport {
    pub use featureops_core::draining;
    pub use featureops_serving::transport::*;

    /// Everything on one port: gRPC, gRPC-web, and plain HTTP.
    pub mod http {
        pub use crate::routes::{Ways, set_serving, ways};
    }
}

#[doc(hidden)]
pub use changes::outlook::outlook;
