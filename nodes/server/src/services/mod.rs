//! The gRPC services: one file per service of `proto/featureops/v1`.
//!
//! ```text
//!   request ── fields checked here ──> log::Entry ── Host::write ──> reply ── applied and published ──> State, read
//!                                          └─ validate_only: the same entry, applied to a copy of State
//! ```
//!
//! A service validates the request's form and limits, identifies the principal, and proposes a command. The
//! state machine decides whether it is allowed, and its rejections are returned unchanged.

pub(crate) mod account;
pub mod administration;
pub mod ask;
mod audit_search;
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
pub(crate) mod inbox;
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
pub(crate) mod sight;
pub mod stale;
pub mod summary;
pub(crate) mod team;
pub mod telemetry;
pub mod token;
pub mod upgrade;
pub mod uplift;
pub mod usage;
mod user_export;
mod uses;
pub mod webhook;

use std::sync::Arc;

use featureops_core::access::grant::{Grant, granted};
use featureops_core::refusal::{self, Hinted as _};
use featureops_core::request::{Reply, environment, name};
use featureops_proto::log::Done;
use featureops_proto::v1::{Principal, principal};
use featureops_proto::{Collection, ErrorCode, Name, environment_of};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::{CLUSTER, Resource, parse_record_name};
use featureops_text::internal::consequences::unknown_environment;
use featureops_text::nearest::nearest;
use tonic::{Request, Response, Status};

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

/// How State finds a resource by environment and id.
type Find<T> = fn(&State, &str, &str) -> Option<T>;

/// Answers a `Get` RPC.
fn get<T>(host: &Host, text: &str, collection: Collection, find: Find<T>) -> Reply<T> {
    let name = name(text, collection, "name")?;
    let found = host
        .replica
        .read(|state| find(state, name.environment, name.id));
    found
        .map(Response::new)
        .ok_or_else(|| refusal::not_found("name", text))
}

/// Reads the resource that a write's reply names.
fn written<T>(collection: Collection, find: Find<T>) -> impl FnOnce(&State, &Done) -> Option<T> {
    move |state, done| {
        let name = Name::parse(&done.name, collection).ok()?;
        find(state, name.environment, name.id)
    }
}

/// The environment that a request's `parent` names.
fn parent(text: &str) -> Result<&str, Status> {
    environment_of(text).map_err(refusal::bad_name("parent"))
}

/// For a write that protects or fills an environment. With a misspelt name, it would succeed and miss the real one.
fn check_environment_exists(
    host: &Host,
    grant: Option<&Arc<Grant>>,
    id: &str,
) -> Result<(), Status> {
    let mut known = host
        .replica
        .read(|state| inbox::environments(state, "", usize::MAX));
    if known.iter().any(|other| other == id) {
        return Ok(());
    }

    known.retain(|other| grant.is_none_or(|grant| grant.covers(other)));
    let message = unknown_environment(id, nearest(id, known.iter().map(String::as_str)));
    let hint = format!("to create it, run 'featureops environment set {id}'");
    Err(refusal::coded(ErrorCode::NotFound, message).hint(hint))
}

/// The environment and id of a record that must be in an environment. `hint` describes its name.
fn scoped<'a, R: Resource>(name: &'a str, hint: &str) -> Result<(&'a str, &'a str), Status> {
    match parse_record_name::<R>(name).map_err(|error| refusal::refused(&error))? {
        (CLUSTER, _) => Err(refusal::invalid("name", name, hint)),
        parsed => Ok(parsed),
    }
}

/// Answers with a report that is made off the event loop.
async fn report<T: Send + 'static>(
    host: &Arc<Host>,
    work: impl FnOnce(&Host) -> Result<T, Status> + Send + 'static,
) -> Reply<T> {
    featureops_core::offload(host, work)
        .await
        .map(Response::new)
}

/// Whether the caller's token, if there is one, covers this flag.
fn sees(extensions: &tonic::Extensions, flag: &str) -> bool {
    sight::Sight::of(extensions).sees(flag)
}
