//! Notes which application sent a request, and for which environment.
//!
//! | request | its environment is in | noted by |
//! |---|---|---|
//! | one OFREP or flagd evaluation | a header | the middleware, with [`note_request`] |
//! | one call of the native API | the message | its handler, with [`note`] |
//! | a stream, or a download of the rules | a message or the query | its handler, through a [`Visit`] |

mod agent;

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request};
use featureops_core::access::grant::{Grant, granted};
use featureops_core::access::{reports, sightings};
use featureops_core::paths::{OFREP_EVENTS, streams};
use featureops_core::refusal;
use featureops_proto::check_id;
use featureops_proto::internal::names;
use featureops_proto::log::ReceivedUses;
use featureops_proto::v1::{SeenApplication, UsesReport};
use featureops_state::KEY_ID_DIGITS;
use parking_lot::Mutex;
use tonic::Status;

use super::selector::{self, Called, Scope};
use crate::host::Host;
use crate::relay::Relay;

const SELECTOR: HeaderName = HeaderName::from_static(selector::HEADER);
const DEFAULT_ENVIRONMENT: &str = "production";
const NATIVE_STREAMS: [&str; 2] = [
    "/featureops.v1.EvaluationService/EvaluateStream",
    "/featureops.v1.FactService/StreamFacts",
];

/// Notes a call of the native API for the environment that it names.
pub(crate) fn note(host: &Host, headers: &HeaderMap, extensions: &Extensions, environment: &str) {
    let grant = granted(extensions).map(Arc::as_ref);
    note_named(host, agent::of(headers), grant, environment);
}

fn note_named(host: &Host, agent: &[u8], grant: Option<&Grant>, named: &str) {
    sightings::note(host, grant, &[agent, named.as_bytes()], || {
        SeenApplication {
            environment: existing(host, grant, named).unwrap_or_default(),
            ..agent::parse(agent)
        }
    });
}

/// The environment that a caller means, if it exists and the caller may use it.
fn existing(host: &Host, grant: Option<&Grant>, named: &str) -> Option<String> {
    let id = match (named, grant.and_then(Grant::environments)) {
        ("", Some([only])) => only.as_str(),
        ("", _) => host
            .connectors
            .relay()
            .map_or(DEFAULT_ENVIRONMENT, Relay::environment),
        _ => named.strip_prefix(names::ENVIRONMENTS).unwrap_or(named),
    };

    let is_covered = grant.is_none_or(|grant| grant.covers(id));
    (is_covered && has_environment(host, id)).then(|| id.to_owned())
}

/// Whether an environment exists. The default one does before anything is in it.
#[must_use]
pub fn has_environment(host: &Host, id: &str) -> bool {
    let published = host.publisher.load();
    id == DEFAULT_ENVIRONMENT
        || host
            .fronts
            .settings
            .environments
            .iter()
            .any(|known| known == id)
        || published.registry.environment(id).is_some()
        || published.snapshot.environments().any(|known| known == id)
}

fn selected(host: &Host, scope: &Scope) -> Option<String> {
    let published = host.publisher.load();
    let view = &host.fronts.settings.environments;
    scope.environment(&published, view).ok()
}

/// Notes an admitted request of OFREP or flagd that is no stream.
pub(crate) fn note_request<B>(host: &Arc<Host>, request: &mut Request<B>) {
    let path = request.uri().path();
    if !(path.starts_with("/ofrep/") || path.starts_with("/flagd.")) || streams(path) {
        return;
    }
    if path.starts_with("/flagd.sync.") {
        Visit::attach(host, request);
        return;
    }

    let headers = request.headers();
    let extensions = request.extensions();
    let agent = agent::of(headers);
    let selector = headers.get(SELECTOR).map_or(&[][..], HeaderValue::as_bytes);
    let called = extensions
        .get::<Called>()
        .and_then(|called| called.0.last());
    let parts = [agent, selector, called.map_or(&[][..], String::as_bytes)];

    let grant = granted(extensions).map(Arc::as_ref);
    sightings::note(host, grant, &parts, || {
        let scope = host.fronts.scope(headers, extensions, "").ok();
        let environment = scope.and_then(|scope| selected(host, &scope));
        SeenApplication {
            environment: environment.unwrap_or_default(),
            ..agent::parse(agent)
        }
    });
}

/// An application's request whose handler finds the environment. It is in the request's extensions.
pub(crate) struct Visit {
    host: Arc<Host>,
    agent: Vec<u8>,
    grant: Option<Arc<Grant>>,
    /// The latest that the handler has found.
    environment: Mutex<Option<String>>,
}

impl Visit {
    fn attach<B>(host: &Arc<Host>, request: &mut Request<B>) -> Arc<Self> {
        let visit = Arc::new(Self {
            host: Arc::clone(host),
            agent: agent::of(request.headers()).to_vec(),
            grant: granted(request.extensions()).cloned(),
            environment: Mutex::default(),
        });
        request.extensions_mut().insert(Arc::clone(&visit));
        visit
    }

    /// Begins the visit of a stream, if it is one that applications open.
    pub(crate) fn of_stream<B>(host: &Arc<Host>, request: &mut Request<B>) -> Option<Arc<Self>> {
        let path = request.uri().path();
        let is_for_applications =
            path.starts_with("/flagd.") || path == OFREP_EVENTS || NATIVE_STREAMS.contains(&path);
        is_for_applications.then(|| Self::attach(host, request))
    }

    pub(crate) fn of(extensions: &Extensions) -> Option<Arc<Self>> {
        extensions.get::<Arc<Self>>().cloned()
    }

    /// Notes a message for the environment that it names.
    pub(crate) fn note(&self, environment: &str) {
        note_named(&self.host, &self.agent, self.grant.as_deref(), environment);
        let mut latest = self.environment.lock();
        if latest.as_deref() != Some(environment) {
            *latest = Some(environment.to_owned());
        }
    }

    pub(super) fn note_scope(&self, scope: &Scope) {
        // No environment has this id, whereas an empty one means the default.
        const UNKNOWN: &str = "/";
        self.note(selected(&self.host, scope).as_deref().unwrap_or(UNKNOWN));
    }

    /// Notes the application again and again, because an open stream can be silent for months. Never returns.
    pub(crate) async fn keep_noting(&self) -> Status {
        loop {
            tokio::time::sleep(Duration::from_millis(sightings::STEP_MS)).await;
            let latest = self.environment.lock().clone();
            if let Some(environment) = latest {
                self.note(&environment);
            }
        }
    }
}

/// Records a relay's report, within the relay's environment.
pub(crate) async fn record_relayed(
    host: &Host,
    environment: &str,
    mut report: UsesReport,
) -> Result<(), Status> {
    check_id(&report.relay_id).map_err(refusal::bad_name("uses.relay_id"))?;

    host.replica.read(|state| {
        report.tokens.retain(|reported| {
            let is_in_scope =
                |ids: &[String]| ids.is_empty() || ids.iter().any(|id| id == environment);
            let token = state.token(&reported.token);
            token.is_none_or(|token| is_in_scope(&token.environments))
        });
    });

    // The relay's clock may be ahead.
    let now_ms = host.log_time_ms();
    for reported in &mut report.tokens {
        reported.dropped_ms = now_ms.min(reported.dropped_ms);
        for use_ms in reported.secrets.values_mut() {
            *use_ms = now_ms.min(*use_ms);
        }
        for application in &mut reported.applications {
            agent::clean(application);
            application.seen_ms = now_ms.min(application.seen_ms);
            if application.key_id.len() != KEY_ID_DIGITS {
                application.key_id.clear();
            }
            if application.environment != environment {
                application.environment.clear();
            }
        }
    }

    let received = ReceivedUses {
        node: 0,
        environment: environment.to_owned(),
        report: Some(report),
    };
    reports::record(host, &received).await
}
