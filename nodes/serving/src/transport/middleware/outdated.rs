//! Sends callers away from a node whose flags are out of date.
//!
//! A node that is cut off keeps evaluating, because its callers may reach no better one. A proxy that knows other nodes
//! asks for a current one with a header. A removed node will never be current again, so it evaluates for nobody.

use std::sync::atomic::Ordering;

use axum::http::{HeaderMap, Response, StatusCode};
use featureops_core::paths::{evaluates, is_console, rests_on_state};
use featureops_core::refusal::{not_current, removed};
use featureops_core::replication::freshness::{self, IF_CURRENT};
use tonic::body::Body;

use super::turned_away;
use crate::host::Host;

/// The response to a request that another node should answer. Nothing of the request has been carried out.
pub(super) fn refusal(host: &Host, path: &str, headers: &HeaderMap) -> Option<Response<Body>> {
    let is_removed = host.is_removed.load(Ordering::Relaxed);
    let status = if is_removed && evaluates(path) {
        removed()
    } else if headers.contains_key(IF_CURRENT)
        && (rests_on_state(path) || is_console(path))
        && (is_removed || host.is_blank() || !freshness::status(host).1)
    {
        not_current()
    } else {
        return None;
    };

    let mut response = turned_away(&status, path, headers);
    // A gRPC error has status 200, but proxies choose the next node by the HTTP status.
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    Some(response)
}
