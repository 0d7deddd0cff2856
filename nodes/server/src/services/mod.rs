//! The gRPC services: one file per service of `proto/featureops/v1`.
//!
//! ```text
//!   request ── fields checked here ──> log::Entry ── Host::write ──> reply ── applied and published ──> State, read
//!                                          └─ validate_only: the same entry, applied to a copy of State
//! ```
//!
//! A service validates the request's form and limits, identifies the principal, and proposes a command. The
//! state machine decides whether it is allowed, and its rejections are returned unchanged.

pub mod administration;
pub mod ask;
pub mod backup;
pub mod campaign;
pub mod change;
pub mod clock;
pub mod cluster;
pub mod compiled;
pub mod connector;
pub mod decision;
pub mod environment;
pub mod experiment;
pub mod flag;
mod flag_search;
pub mod guardrail;
pub mod health;
pub mod history;
pub mod impact;
mod import_merge;
mod inbox;
pub mod incident;
pub mod insights;
pub mod layer;
pub mod ledger;
pub(crate) mod load;
pub mod memory;
pub mod metric;
pub mod model;
pub mod overview;
mod promotion;
mod reach;
pub(crate) mod rollout;
pub mod schedule;
pub mod segment;
pub mod stale;
pub mod summary;
pub(crate) mod team;
pub mod telemetry;
pub mod token;
pub mod upgrade;
pub mod uplift;
pub mod usage;
pub mod webhook;

pub use featureops_core::request::{environment, name, position, request_id, required, text};
pub use featureops_core::streaming::{Streamed, until_drain, until_end};
pub use featureops_core::{page, sent};
pub use featureops_serving::services::{evaluation, facts, tracking};

use featureops_proto::ErrorCode;
use featureops_proto::v1::{Principal, principal};
use tonic::{Request, Status};

use crate::access::grant::granted;
use crate::host::Host;
use crate::refusal;

/// The principal for changing or backing up the cluster, which agents may not do.
///
/// # Errors
/// The caller is an agent, or as for [`Host::principal_of`].
pub fn person<T>(host: &Host, from: &Request<T>) -> Result<Principal, Status> {
    let principal = host.principal_of(granted(from.extensions()), from.metadata())?;
    if principal.kind() == principal::Kind::Agent {
        let message = "agents cannot change or back up the cluster; act as human:<id>";
        return Err(refusal::coded(ErrorCode::NotPermitted, message));
    }
    Ok(principal)
}
