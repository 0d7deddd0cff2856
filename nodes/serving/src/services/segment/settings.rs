//! The settings that Segment's and RudderStack's browser libraries load before they send anything.
//!
//! They hold only what the request said, so they need no token. They name the node as the only destination, and turn the vendors' own reports off.

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::routing::get;
use featureops_core::paths::{SOURCE_CONFIG, project_key};
use serde_json::{Value, json};

use crate::transport::reply;

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let rudderstack = get(|| async { reply::json(StatusCode::OK, &source_config()) });
    Router::new()
        .route(
            "/v1/projects/{key}/settings",
            get(|request: Request| async move { reply::json(StatusCode::OK, &project(&request)) }),
        )
        .route(SOURCE_CONFIG, rudderstack.clone())
        .route(&format!("{SOURCE_CONFIG}/"), rudderstack)
}

fn project(request: &Request) -> Value {
    let first = |name: &str| {
        Some(
            request
                .headers()
                .get(name)?
                .to_str()
                .ok()?
                .split(',')
                .next()?
                .trim(),
        )
    };

    let uri = request.uri();
    let host = first("x-forwarded-host")
        .or(uri.authority().map(|authority| authority.as_str()))
        .or(first(header::HOST.as_str()));

    // Only HTTP/2 states the scheme. A secure page can only have made a secure request.
    let of_page =
        first(header::ORIGIN.as_str()).and_then(|origin| Some(origin.split_once("://")?.0));
    let is_secure = first("x-forwarded-proto").or(uri.scheme_str()).or(of_page) == Some("https");
    let host = format!("{}/v1", host.unwrap_or_default());
    let protocol = if is_secure { "https" } else { "http" };
    json!({
        "integrations": { "Segment.io": { "apiKey": project_key(uri.path()), "apiHost": host, "protocol": protocol } },
        "metrics": { "sampleRate": 0, "host": host },
    })
}

fn source_config() -> Value {
    let off = json!({ "enabled": false });
    let config = json!({ "statsCollection": { "errors": off, "metrics": off } });
    json!({ "source": {
        "id": "featureops", "name": "featureops", "workspaceId": "featureops", "enabled": true, "config": config, "destinations": [],
    } })
}
