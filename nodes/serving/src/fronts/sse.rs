//! OFREP's event stream, which only tells a client to refetch.
//!
//! ```text
//!   id: 4f..                                       the configuration's version; sent back as Last-Event-ID
//!   event: message
//!   data: {"type":"refetchEvaluation","etag":"4f..","lastModified":1790000000}
//!
//!   : keep-alive                                   after 20 s of silence
//!
//!   event: status                                  instead, every 2 s, if the query has `heartbeat=true`
//!   data: {"position":123,"current":true}
//! ```
//!
//! The id is a digest of what the client sees, and is the same on every node. No replay buffer is needed: a
//! client that reconnects to any node with another version is told to refetch at once.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use featureops_core::access::grant::granted;
use featureops_core::publish::publisher::Published;
use featureops_core::replication::freshness;
use featureops_core::streaming::until_drain;
use featureops_evaluation::{CompiledFlag, Snapshot};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use xxhash_rust::xxh3::Xxh3;

use crate::fronts::changes::{Follower, HEARTBEAT};
use crate::fronts::events::{KEEP_ALIVE, expiry};
use crate::fronts::ofrep::{Refusal, query};
use crate::fronts::selector::{HEADER, Scope};
use crate::host::Host;
use crate::transport::pages::Unseated;

/// Where the stream is.
pub const EVENTS: &str = featureops_core::paths::OFREP_EVENTS;
/// An inactive browser page may disconnect after this long.
pub const INACTIVITY_DELAY_S: u64 = 120;
/// A page without room for its stream comes back after this long, and at most twice as long.
const RETRY_MS: u64 = 30_000;
/// What RFC 3986 leaves unreserved stays as it is.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The version of what a client sees, equal on all nodes that see the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    etag: String,
    /// Unix seconds; 0 if nothing was ever written. It never goes back, because a flag leaves a selection
    /// only by a write: archiving it, or changing its metadata or its environment's source.
    last_modified: i64,
}

impl Version {
    /// Of a publication, as this scope sees it.
    #[must_use]
    pub fn of(published: &Published, scope: &Scope) -> Self {
        let mut digest = Xxh3::new();
        let selection = scope.select(published);
        let nothing = Snapshot::empty();
        let selected = selection.environments().iter();
        let flags = selected
            .flat_map(|environment| published.snapshot.changed_since(&nothing, environment));
        let environments = published
            .registry
            .environments()
            .map(|(id, _)| published.registry.shared(id));

        let times = flags
            .map(CompiledFlag::update_ms)
            .chain(environments.map(|shared| shared.update_ms()));
        let update_ms = times.max().unwrap_or(0);
        for (key, flag) in selection.flags() {
            digest.update(&(key.len() as u64).to_le_bytes());
            digest.update(key.as_bytes());
            digest.update(&flag.face().to_le_bytes());
        }

        Self {
            etag: format!("{:016x}", digest.digest()),
            last_modified: update_ms / 1_000,
        }
    }

    /// Unix seconds of the last change.
    #[cfg(test)]
    pub(crate) const fn last_modified(&self) -> i64 {
        self.last_modified
    }

    /// Whether this node has the configuration that the client names: the same version, or an older time.
    #[must_use]
    pub fn satisfies(&self, query: &BTreeMap<String, String>) -> bool {
        let same = query
            .get("flagConfigEtag")
            .is_none_or(|etag| etag.trim_matches('"') == self.etag);
        let modified = query.get("flagConfigLastModified");
        // A non-numeric time is not compared, so the response is sent, which is always safe.
        let recent = |time: &String| {
            time.parse::<i64>()
                .is_ok_and(|time| time <= self.last_modified)
        };
        same && modified.is_none_or(recent)
    }
}

/// The stream's relative URI for this client's scope.
#[must_use]
pub fn uri(scope: &Scope) -> String {
    let selector = scope.selector();
    if selector.is_empty() {
        return EVENTS.to_owned();
    }
    format!(
        "{EVENTS}?selector={}",
        utf8_percent_encode(&selector.text(), ESCAPED)
    )
}

/// The stream's relative URI, with the ticket of the caller's token if it has one.
pub(super) fn uri_with_ticket(scope: &Scope, extensions: &Extensions) -> String {
    let uri = uri(scope);
    match granted(extensions)
        .map(|grant| grant.ticket())
        .filter(|ticket| !ticket.is_empty())
    {
        Some(ticket) => format!(
            "{uri}{}ticket={ticket}",
            if uri.contains('?') { '&' } else { '?' }
        ),
        None => uri,
    }
}

/// The path that a proxy has removed from the request. It is empty unless it stays on the same origin.
pub(super) fn forwarded_prefix(headers: &axum::http::HeaderMap) -> &str {
    let is_path = |prefix: &&str| {
        prefix.starts_with('/')
            && !prefix.contains("//")
            && prefix
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "/-._~".contains(character))
    };
    let prefix = headers
        .get("x-forwarded-prefix")
        .and_then(|value| value.to_str().ok());
    prefix
        .filter(is_path)
        .unwrap_or_default()
        .trim_end_matches('/')
}

/// The endpoint. A browser's event source sends no headers, so the selector may stand in the query.
pub async fn events(State(host): State<Arc<Host>>, request: Request) -> Response {
    let (mut parts, _) = request.into_parts();
    let mut query = query(&parts);
    let asked = query.remove("selector");
    let has_heartbeat = query.get("heartbeat").is_some_and(|value| value == "true");
    if let Some(selector) =
        asked.and_then(|selector| HeaderValue::from_bytes(selector.as_bytes()).ok())
    {
        parts.headers.entry(HEADER).or_insert(selector);
    }
    let scope = match host.fronts.scope(&parts.headers, &parts.extensions, "") {
        Ok(scope) => scope,
        Err(fault) => return Refusal::selector(&fault).response(None),
    };

    let last = parts
        .headers
        .get(LAST_EVENT_ID)
        .and_then(|id| id.to_str().ok())
        .map(str::to_owned);

    let follower = Follower::new(Arc::clone(&host), scope);
    let headers = [
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/event-stream"),
        ),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ];

    if parts.extensions.get::<Unseated>().is_some() {
        // An event source gives up after an error status, but comes back after a stream that ends.
        let spread = host.budget.crowd().page_streams.count().wrapping_mul(7_919) % RETRY_MS;
        let retry = format!("retry: {}\n", RETRY_MS + spread);
        return (
            headers,
            [retry.as_bytes(), &greeting(&follower, last)].concat(),
        )
            .into_response();
    }

    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(run(
        Arc::clone(&host),
        follower,
        last,
        has_heartbeat,
        sender,
    ));

    // An event stream has no status to end with: it ends, and the client comes back.
    let stream = until_drain(&host, ReceiverStream::new(receiver).map(Ok), None);
    let frames = stream
        .take_while(Result::is_ok)
        .filter_map(Result::ok)
        .map(Ok::<Bytes, Infallible>);

    (StatusCode::OK, headers, Body::from_stream(frames)).into_response()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Refetch<'a> {
    r#type: &'static str,
    etag: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_modified: Option<i64>,
}

/// A client that comes back must also refetch if the server's staleness differs.
fn id(follower: &Follower, version: &Version) -> String {
    let stale = follower.staleness.map(|flags| format!("-stale-{flags}"));
    version.etag.clone() + &stale.unwrap_or_default()
}

fn frame(follower: &Follower) -> Bytes {
    let version = Version::of(follower.told(), follower.scope());
    let last_modified = Some(version.last_modified).filter(|time| *time > 0);
    let data = Refetch {
        r#type: "refetchEvaluation",
        etag: &version.etag,
        last_modified,
    };
    let data = serde_json::to_string(&data).unwrap_or_default();
    format!(
        "id: {}\nevent: message\ndata: {data}\n\n",
        id(follower, &version)
    )
    .into()
}

fn greeting(follower: &Follower, last: Option<String>) -> Bytes {
    let id = id(follower, &Version::of(follower.told(), follower.scope()));
    match last {
        Some(last) if last != id => frame(follower),
        // The id alone, without data, is no event; the client keeps it for when it comes back.
        _ => format!("id: {id}\n\n").into(),
    }
}

fn status(host: &Host) -> Bytes {
    let (position, current) = freshness::status(host);
    format!("event: status\ndata: {{\"position\":{position},\"current\":{current}}}\n\n").into()
}

async fn run(
    host: Arc<Host>,
    mut follower: Follower,
    last: Option<String>,
    has_heartbeat: bool,
    sender: Sender<Bytes>,
) {
    let deadline = host
        .fronts
        .settings
        .stream_deadline
        .map(|deadline| Instant::now() + deadline);

    let mut next = greeting(&follower, last);
    let mut heartbeats = tokio::time::interval(HEARTBEAT);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        if sender.send(next).await.is_err() {
            return;
        }
        next = tokio::select! {
            () = sender.closed() => return,
            () = expiry(deadline) => return,
            _ = follower.next() => frame(&follower),
            _ = heartbeats.tick(), if has_heartbeat => status(&host),
            () = tokio::time::sleep(KEEP_ALIVE) => Bytes::from_static(b": keep-alive\n\n"),
        };
    }
}
