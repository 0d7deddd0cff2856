//! The middleware for every request: checks its host name, deadline and memory, and dispatches it.
//!
//! ```text
//!   connection ── Front ──┬─ gRPC evaluation ──> its service directly: a router would cost several times the evaluation
//!                         │  (ours and flagd's two; flagd's also as JSON)
//!                         └─ everything else ──> the router (gRPC, gRPC-web, plain HTTP)
//! ```

mod lasting;
mod outdated;
mod single;

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody as _;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use featureops_api::flagd::evaluation::{v1, v2};
use featureops_api::rpc::evaluation_service_server::EvaluationServiceServer;
use featureops_core::access::console::{ConsoleCall, is_sign_in};
use featureops_core::access::grant::Grant;
use featureops_core::access::{self, Admitted, Now, proxy, rules};
use featureops_core::paths::{
    BULK, CALLER_STREAMS, HOLDING, STREAM_BACKUP, evaluates, is_console, is_method, rests_on_state,
    streams,
};
use featureops_core::refusal;
use featureops_core::replication::freshness;
use hyper::body::Incoming;
use opentelemetry::trace::FutureExt as _;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service as _, ServiceExt as _};

use crate::alarms::webhook;
use crate::fronts::evaluation_v1::EvaluationV1;
use crate::fronts::evaluation_v2::EvaluationV2;
use crate::fronts::selector::Called;
use crate::fronts::{applications, connect, cors, ofrep};
use crate::host::Host;
use crate::services::evaluation::Evaluations;
use crate::telemetry::receivers;
use crate::transport::budget::{Account, Connection};
use crate::transport::denied::Denied;
use crate::transport::json::{self, Call};
use crate::transport::meter::{Form, Metered, meter};
use crate::transport::outgoing::{Lasting, Outgoing};
use crate::transport::reply::{add_error_headers, is_grpc, refused, unknown_method};
use crate::transport::tls::Tls;
use crate::transport::{console, pages};

/// Limits on the bytes and time spent draining a rejected request's body.
const PASSED_OVER_MAX: usize = 64 << 10;
const PASSED_OVER_WITHIN: Duration = Duration::from_secs(1);

/// gRPC codes as header values. flagd's clients expect RESOURCE_EXHAUSTED for an oversized request.
const OUT_OF_RANGE: HeaderValue = HeaderValue::from_static("11");
const RESOURCE_EXHAUSTED: HeaderValue = HeaderValue::from_static("8");
const UNIMPLEMENTED: HeaderValue = HeaderValue::from_static("12");

/// The evaluation services that are reached without the router.
#[derive(Clone, Default)]
pub struct Straight {
    /// Ours.
    pub own: Option<EvaluationServiceServer<Evaluations>>,
    /// flagd's.
    pub v1: Option<v1::service_server::ServiceServer<EvaluationV1>>,
    /// flagd's newer one.
    pub v2: Option<v2::service_server::ServiceServer<EvaluationV2>>,
}

/// The request entry point, cloned for each connection.
#[derive(Clone)]
pub struct Front {
    host: Arc<Host>,
    straight: Straight,
    router: Router,
    connection: Arc<Connection>,
    /// The client's address.
    peer: Option<IpAddr>,
    /// The environments that its certificate selects, if certificates are used for that.
    certified: Option<Called>,
    /// The request being answered came through a proxy. The calls that the console makes for it inherit this.
    is_proxied: bool,
    /// The address of the browser whose request the console is answering.
    browser: Option<IpAddr>,
}

impl Front {
    /// The directly dispatched services are also in the router, for gRPC-web and HTTP/1.1.
    pub fn new(host: Arc<Host>, straight: Straight, router: Router) -> Self {
        let connection = Connection::new(&host.budget);
        Self {
            host,
            straight,
            router,
            connection,
            peer: None,
            certified: None,
            is_proxied: false,
            browser: None,
        }
    }

    /// A clone for a new connection.
    #[must_use]
    pub fn connected(&self, peer: IpAddr) -> Self {
        Self {
            connection: Connection::new(&self.host.budget),
            peer: Some(peer),
            ..self.clone()
        }
    }

    /// Sets the names of the client's certificate; empty if it presented none.
    #[must_use]
    pub fn certified(mut self, names: &[String]) -> Self {
        self.certified = self.host.fronts.views.certified(names);
        self
    }

    /// The environments that the certificate chooses, else the name that was called.
    fn chosen<B>(&self, request: &Request<B>) -> Option<Called> {
        let by_name = || called(request).and_then(|name| self.host.fronts.views.called(name));
        self.certified.clone().or_else(by_name)
    }

    /// Adds the environments that an admitted client has chosen to its request, and notes its application.
    fn select_environments<B>(&self, request: &mut Request<B>) {
        if self.host.fronts.views.named()
            && let Some(called) = self.chosen(request)
        {
            request.extensions_mut().insert(called);
        }
        applications::note_request(&self.host, request);
    }

    /// The listener's certificates; `None` for plain text.
    #[must_use]
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.host.tls.as_ref()
    }

    /// Serves a gRPC request of the console. It is authorized like one from this connection, and may also use a session.
    pub fn call_api(&self, mut request: Request<Body>) -> console::Reply {
        request.extensions_mut().insert(ConsoleCall {
            client: self.browser.or(self.peer),
            is_proxied: self.is_proxied,
        });
        let middleware = self.clone();
        Box::pin(async move {
            if let Err(mut refusal) = middleware.admit(&mut request, None) {
                if let Some(denied) = refusal.extensions_mut().remove::<Denied>() {
                    drop(
                        denied
                            .record(&middleware.host, axum::body::Body::new(request.into_body()))
                            .await,
                    );
                }
                return *refusal;
            }
            middleware
                .through_router(request.map(axum::body::Body::new))
                .await
        })
    }

    /// Serves a gRPC request that a handler makes for its caller. The handler must check the caller's roles.
    pub fn call_for(
        &self,
        grant: Option<Arc<Grant>>,
        mut request: Request<Body>,
    ) -> console::Reply {
        if let Some(grant) = grant {
            request.extensions_mut().insert(grant);
        }
        Box::pin(
            self.clone()
                .through_router(request.map(axum::body::Body::new)),
        )
    }

    /// The node behind this connection.
    #[must_use]
    pub const fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// The console is served on the main port only.
    fn console(&self) -> Option<&console::Handler> {
        self.straight.own.as_ref().and(self.host.console.get())
    }

    async fn answer(
        mut self,
        mut request: Request<Incoming>,
        account: Arc<Account>,
    ) -> Response<Outgoing> {
        self.is_proxied = proxy::is_proxied(&request);
        if self.console().is_some() {
            console::claim_root(&mut request);
        }
        let json = Call::begin(&mut request);
        pages::seat(&self.connection, self.host.limits.connections, &mut request);
        let streams = streams(request.uri().path());
        let longest = if calls_model(&request) {
            self.host.model_deadline()
        } else {
            self.host.limits.request_timeout
        };
        let allowed = allowed(request.headers(), streams, longest);

        // A stream's deadline applies until it ends. Other responses are produced at once.
        let until = allowed
            .filter(|_| streams)
            .and_then(|allowed| Instant::now().checked_add(allowed));
        let origins = &self.host.fronts.settings.cors_origins;
        let page = cors::admitted(origins, &request);
        let varies = cors::varies(origins, request.uri().path());
        let host = Arc::clone(&self.host);
        let is_evaluation = evaluates(request.uri().path());
        let expects_protobuf = receivers::expects_protobuf(&request);
        let mut lasts: Option<Lasting> = None;
        let mut response =
            if page.is_some() && cors::is_preflight(&request) && self.foreign(&request).is_none() {
                cors::preflight_of(&request, page.as_ref())
            } else {
                match self.admit(&mut request, json.as_ref()) {
                    Err(mut refusal) => {
                        let must_read = json.is_some() || !is_grpc(request.headers());
                        let mut body = axum::body::Body::new(request.into_body());
                        if let Some(denied) = refusal.extensions_mut().remove::<Denied>() {
                            body = Box::pin(denied.record(&host, body)).await;
                        }
                        if must_read {
                            pass_over(body).await;
                        }
                        *refusal
                    }
                    Ok(grant) => {
                        lasts = streams.then(|| lasting::of(&host, &mut request, grant));

                        let answered =
                            self.answer_within(allowed, streams, json.as_ref(), request, &account);
                        match lasts.take() {
                            None => answered.await,
                            Some(mut until) => tokio::select! {
                                response = answered => {
                                    lasts = Some(until);
                                    response
                                }
                                status = &mut until => status.into_http(),
                            },
                        }
                    }
                }
            };

        if let Some(call) = json {
            response = Box::pin(call.json_response(response)).await;
        }
        if is_evaluation {
            add_freshness(&host, response.headers_mut());
        } else if expects_protobuf && !response.status().is_success() {
            response = Box::pin(receivers::error_as_protobuf(response)).await;
        }

        if varies {
            // Set this for every origin, so that a cache does not serve one origin's response to another.
            response
                .headers_mut()
                .append(header::VARY, HeaderValue::from_static("origin"));
        }

        if let Some(origin) = page {
            cors::open(response.headers_mut(), origin);
        }
        if streams {
            // By default, nginx holds a response back until its buffer is full.
            response
                .headers_mut()
                .insert("x-accel-buffering", HeaderValue::from_static("no"));
        }

        Outgoing::of(response, account, until, lasts)
    }

    /// Authorizes a request and stores its grant in the extensions, or returns the rejection.
    fn admit<B>(
        &self,
        request: &mut Request<B>,
        json: Option<&Call>,
    ) -> Result<Option<Arc<Grant>>, Box<Response<Body>>> {
        let uri = request.uri();
        let headers = request.headers();

        if let Some(response) = outdated::refusal(&self.host, uri.path(), headers) {
            return Err(Box::new(response));
        }

        // Check this before the token, so that no caller is authorized against outdated tokens.
        let is_blank = self.host.is_blank();
        let no_state = || {
            let status = refusal::no_state(self.host.replica.health().joins.as_deref());
            Box::new(turned_away(&status, uri.path(), headers))
        };

        if is_blank && rests_on_state(uri.path()) {
            return Err(no_state());
        }

        // Clients that received an empty flag set would drop their cached flags.
        if let Some(why) = self.host.emptied().filter(|_| evaluates(uri.path())) {
            return Err(Box::new(turned_away(
                &refusal::no_state(Some(&why)),
                uri.path(),
                headers,
            )));
        }

        if pages::has_no_place(&self.connection, request) {
            // Otherwise retrying clients would hold every spare slot for its full time, crowding out probes.
            self.connection.ask_to_leave();
            return Err(Box::new(turned_away(
                &refusal::no_place(),
                uri.path(),
                headers,
            )));
        }

        let is_proxied = self.is_proxied || proxy::is_proxied(request);
        let rule = self.host.access.rule_for(uri.path(), is_proxied);
        let now = Now {
            log_ms: self.host.token_time_ms(uri.path()),
            monotonic_ms: self.host.clock.monotonic_ms(),
        };

        let access = &self.host.access;
        let as_console = |rule: Option<&rules::Rule>| {
            request.extensions().get::<ConsoleCall>()?;
            access.admit_console(rule, uri, headers, now)
        };
        let admitted = match as_console(rule.as_ref()) {
            Some(admitted) => admitted,
            None if is_proxied => access.admit_proxied(uri, headers, self.peer, now),
            None => access.admit(rule.as_ref(), uri, headers, self.peer, now),
        };

        let grant = match admitted {
            // The node has no tokens to check against yet, which is not the caller's fault.
            Err(_) if is_blank => return Err(no_state()),
            Err(status) => {
                self.host
                    .observation
                    .turned_away
                    .fetch_add(1, Ordering::Relaxed);

                let mut response = turned_away(&status, uri.path(), headers);
                if status.code() == tonic::Code::PermissionDenied
                    && rule.is_some_and(|rule| rule.kind() == rules::Kind::Write)
                    && let Ok(Admitted::Granted(grant)) = as_console(None)
                        .unwrap_or_else(|| access.admit(None, uri, headers, None, now))
                {
                    response.extensions_mut().insert(Denied {
                        grant,
                        path: uri.path().to_owned(),
                        status,
                    });
                }

                return Err(Box::new(response));
            }
            Ok(Admitted::Open) => None,
            Ok(Admitted::Granted(grant)) => Some(grant),
        };

        if grant
            .as_ref()
            .is_none_or(|grant| grant.principal().is_none())
            && let Some(foreign) = self.foreign(request)
        {
            return Err(Box::new(foreign));
        }

        if json.is_some_and(Call::is_native)
            && grant
                .as_ref()
                .is_none_or(|grant| grant.principal().is_none())
        {
            cors::check_origin(
                &self.host.fronts.settings.cors_origins,
                request,
                called(request),
            )
            .map_err(|status| Box::new(status.into_http()))?;
        }

        // A path without an access rule does not exist, for any caller.
        if rule.is_none() && grant.is_some() {
            let path = request.uri().path();
            let gone = match is_grpc(request.headers()) || is_method(path) {
                true => json::reject_unsupported(request).unwrap_or_else(|| unknown_method(path)),
                false => refused(
                    StatusCode::NOT_FOUND,
                    "NOT_FOUND".to_owned(),
                    "not found".to_owned(),
                )
                .map(Body::new),
            };

            return Err(Box::new(gone));
        }

        let path = request.uri().path();
        let Some(grant) = grant else { return Ok(None) };
        if path.starts_with("/flagd.") || path.starts_with("/ofrep/") {
            let checked = self
                .host
                .fronts
                .views
                .check(self.chosen(request).as_ref(), &grant);

            checked.map_err(|status| Box::new(turned_away(&status, path, request.headers())))?;
        }

        access::hide(request.headers_mut());
        request.extensions_mut().insert(Arc::clone(&grant));
        Ok(Some(grant))
    }

    async fn answer_within(
        self,
        allowed: Option<Duration>,
        streams: bool,
        json: Option<&Call>,
        mut request: Request<Incoming>,
        account: &Arc<Account>,
    ) -> Response<Body> {
        self.select_environments(&mut request);
        let grpc = is_grpc(request.headers());
        let longest = self.host.limits.request_timeout;
        if HOLDING.contains(&request.uri().path())
            || featureops_core::paths::is_segment(request.uri().path())
        {
            request.extensions_mut().insert(Arc::clone(account));
        }

        let in_text = streams && is_web_text(request.headers());
        if in_text && CALLER_STREAMS.contains(&request.uri().path()) {
            return one_message_in_text(request.headers());
        }
        let (parts, body) = request.into_parts();

        // The text encoding has no frames to follow, so it may carry only one message.
        let form = match (streams, in_text || json.is_some()) {
            (false, _) => Form::Whole,
            (true, false) => Form::Messages(longest),
            (true, true) => Form::Slow(longest),
        };

        let body = meter(body, account, form);
        let response = self.route(Request::from_parts(parts, body), json);
        let response = match allowed {
            None => response.await,
            // The deadline has passed, even if the request could be answered at once.
            Some(Duration::ZERO) => late(Duration::ZERO, grpc),
            Some(allowed) => match tokio::time::timeout(allowed, response).await {
                Ok(response) => response,
                Err(_) => late(allowed, grpc),
            },
        };

        account.let_go();
        response
    }

    /// What the connection holds.
    #[must_use]
    pub const fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    async fn route(
        mut self,
        request: Request<Metered<Incoming>>,
        json: Option<&Call>,
    ) -> Response<Body> {
        if let Some(call) = json {
            return Box::pin(self.route_json(call, request.map(axum::body::Body::new))).await;
        }
        if let Some(handler) = self.console().filter(|_| is_console(request.uri().path())) {
            let mut front = self.clone();
            let access = &self.host.access;
            front.browser = self
                .peer
                .map(|peer| access.client_address(peer, request.headers()));
            return handler(request.map(Body::new), front).await;
        }
        let Straight {
            own: own_service,
            v1,
            v2,
        } = &mut self.straight;

        let answered = match (plain_evaluation(&request), own_service, v1, v2) {
            (Some(Plain::Own), Some(own_service), _, _) => own_service.call(request).await,
            (Some(Plain::V1), _, Some(v1), _) => v1.call(request).await.map(as_flagd),
            (Some(Plain::V2), _, _, Some(v2)) => v2.call(request).await.map(as_flagd),
            (None, _, Some(_), _) if connect::is_asked(&request) => {
                let request = request.map(axum::body::Body::new);
                return connect::answer(self.host, request).await.map(Body::new);
            }
            (None, _, Some(_), _) if connect::is_of_other_type(&request) => {
                return connect::other_type().map(Body::new);
            }
            _ => {
                return self
                    .through_router(request.map(axum::body::Body::new))
                    .await;
            }
        };

        match answered {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    async fn route_json(self, call: &Call, request: Request<axum::body::Body>) -> Response<Body> {
        match call.grpc_request(&self.host, request).await {
            Ok(request) => self.through_router(request).await,
            Err(status) => status.into_http(),
        }
    }

    async fn through_router(self, mut request: Request<axum::body::Body>) -> Response<Body> {
        let uri = request.uri().clone();
        if request.method() != Method::POST && is_method(uri.path()) {
            return only_post();
        }
        if let Some(rejection) = json::reject_unsupported(&request) {
            pass_over(request.into_body()).await;
            return rejection;
        }

        let current = freshness::reach(&self.host, uri.path()).await;

        // It was admitted by the tokens that this node knew before the barrier.
        let grant = request.extensions().get::<Arc<Grant>>().map(AsRef::as_ref);
        let rule = self.host.access.rule_for(uri.path(), self.is_proxied);
        let admitted = self
            .host
            .access
            .still_admits(grant, rule.as_ref(), self.host.log_time_ms());

        let is_console = request.extensions().get::<ConsoleCall>().is_some();
        if let Err(status) = admitted
            && !(is_console && is_sign_in(uri.path()))
        {
            return turned_away(&status, uri.path(), request.headers());
        }

        // A language model's lookups go through the API.
        if uri.path() == "/featureops.v1.AskService/Ask" {
            request.extensions_mut().insert(self.clone());
        }
        let Ok(mut response) = self.router.oneshot(request).await;
        if !current {
            let (name, value) = freshness::STALE;
            response.headers_mut().insert(name, value);
        }

        // A service gives no details about an unknown method.
        let headers = response.headers();
        if headers
            .get("grpc-status")
            .is_some_and(|code| *code == UNIMPLEMENTED)
            && headers
                .get("grpc-message")
                .is_none_or(HeaderValue::is_empty)
        {
            return unknown_method(uri.path());
        }

        response.map(Body::new)
    }

    /// Rejects non-loopback host names. With DNS rebinding, a web page could otherwise call an open node
    /// through its visitor's browser.
    fn foreign<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        // With tokens the console and Segment's API require one, so a proxy may serve them under any name.
        let signs_in_later = is_console(request.uri().path())
            || featureops_core::paths::is_segment(request.uri().path());

        // Without a token, a proxied request then reaches only the probes and the environments that were opened to everyone.
        let is_proxied = || self.is_proxied || proxy::is_proxied(request);
        if !self.host.loopback_only
            || (self.host.access.has_tokens() && (signs_in_later || is_proxied()))
        {
            return None;
        }
        let authority = request.uri().authority();
        let named = request
            .headers()
            .get_all(header::HOST)
            .iter()
            .map(|host| host.to_str().unwrap_or("?"));

        // A host name that selects environments was configured by the operator.
        let views = &self.host.fronts.views;
        let is_own = |name: &Authority| is_loopback(name) || views.called(name.as_str()).is_some();

        // Browsers always send a host name.
        let foreign = match authority.filter(|authority| !is_own(authority)) {
            Some(authority) => authority.as_str(),
            None => named.into_iter().find(|name| {
                !name
                    .parse::<Authority>()
                    .is_ok_and(|authority| is_own(&authority))
            })?,
        };

        let status = refusal::foreign_host(foreign);
        Some(match is_grpc(request.headers()) {
            true => status.into_http(),
            false => refused(
                StatusCode::FORBIDDEN,
                "FOREIGN_HOST".to_owned(),
                status.message().to_owned(),
            )
            .map(Body::new),
        })
    }
}

impl hyper::service::Service<Request<Incoming>> for Front {
    type Response = Response<Outgoing>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        // Read only when traces are exported, to avoid the cost otherwise.
        let trace = if self.host.exports_traces {
            crate::spans::callers_trace(request.headers())
        } else {
            None
        };

        let path = request.uri().path();
        let account = Account::open(
            &self.connection,
            BULK.contains(&path) || featureops_core::paths::is_telemetry(path),
        );

        if request.uri().path() == STREAM_BACKUP {
            account.keep();
        }
        if request.version() == Version::HTTP_2 {
            self.connection.call(Arc::clone(&account));
        }
        if trace.is_none()
            && let Some(service) = self.single_evaluation(&request)
        {
            return self.evaluate(service, request, account);
        }

        if trace.is_none() && self.is_single_ofrep(&request) {
            return self.evaluate_ofrep(request, account);
        }
        let answer = self.clone().answer(request, account);
        match trace {
            None => Box::pin(async move { Ok(answer.await) }),
            Some(trace) => Box::pin(async move { Ok(answer.with_context(trace).await) }),
        }
    }
}

/// Says which state an answer rests on, and whether that may be behind the cluster's.
fn add_freshness(host: &Host, headers: &mut HeaderMap) {
    let (position, is_current) = freshness::status(host);
    headers.insert(freshness::POSITION, position.into());
    if !is_current {
        headers.insert(freshness::STALE.0, freshness::STALE.1);
    }
}

/// Drains a short body. Responding earlier ends the stream prematurely, which some clients (including curl
/// 7.88) treat as a failure and show nothing.
async fn pass_over(mut body: axum::body::Body) {
    let read = async {
        let mut bytes = 0_usize;
        while bytes <= PASSED_OVER_MAX
            && let Some(Ok(frame)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            bytes = bytes.saturating_add(frame.data_ref().map_or(0, |data| data.len()));
        }
    };
    let _ = tokio::time::timeout(PASSED_OVER_WITHIN, read).await;
}

/// A rejection in the caller's protocol.
fn turned_away(status: &Status, path: &str, headers: &HeaderMap) -> Response<Body> {
    if is_grpc(headers) {
        return status.clone().into_http();
    }
    let mut response = if path.starts_with("/ofrep/") {
        ofrep::turned_away(status)
    } else {
        webhook::plain(status)
    };
    add_error_headers(response.headers_mut(), status);
    response.map(Body::new)
}

/// A service that is reached without the router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Plain {
    Own,
    V1,
    V2,
}

/// Evaluation over HTTP/2 as gRPC. gRPC-web names itself in the content type and goes through the router.
fn plain_evaluation<B>(request: &Request<B>) -> Option<Plain> {
    // Anything else goes through the router, which reports an unknown method.
    let resolves = |method: &str| method.starts_with("Resolve") || method == "EventStream";
    const OWN: &str = <EvaluationServiceServer<Evaluations> as NamedService>::NAME;
    const V1: &str = <v1::service_server::ServiceServer<EvaluationV1> as NamedService>::NAME;
    const V2: &str = <v2::service_server::ServiceServer<EvaluationV2> as NamedService>::NAME;
    let kind = request
        .headers()
        .get(header::CONTENT_TYPE)
        .map(HeaderValue::as_bytes)?;

    if request.version() != Version::HTTP_2
        || request.method() != Method::POST
        || !matches!(kind, b"application/grpc" | b"application/grpc+proto")
    {
        return None;
    }

    match request.uri().path().strip_prefix('/')?.split_once('/')? {
        (OWN, "Evaluate" | "EvaluateAll" | "EvaluateStream" | "Explain") => Some(Plain::Own),
        (V1, method) if resolves(method) => Some(Plain::V1),
        (V2, method) if resolves(method) => Some(Plain::V2),
        _ => None,
    }
}

fn only_post() -> Response<Body> {
    let message = "gRPC methods require POST".to_owned();
    let mut response = refused(
        StatusCode::METHOD_NOT_ALLOWED,
        "METHOD_NOT_ALLOWED".to_owned(),
        message,
    );
    response
        .headers_mut()
        .insert(header::ALLOW, HeaderValue::from_static("POST"));
    response.map(Body::new)
}

/// A message that is too large is RESOURCE_EXHAUSTED to flagd's clients.
fn as_flagd(mut response: Response<Body>) -> Response<Body> {
    if let Some(status) = response.headers_mut().get_mut("grpc-status")
        && *status == OUT_OF_RANGE
    {
        *status = RESOURCE_EXHAUSTED;
    }
    response
}

fn is_web_text(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc-web-text"))
}

/// Rejects client streaming in base64, which gRPC-web does not support.
fn one_message_in_text(headers: &HeaderMap) -> Response<Body> {
    let message = "grpc-web-text cannot stream to the node: send application/grpc-web+proto or gRPC, or one message \
     per call";
    let mut response = Status::unimplemented(message).into_http();
    if let Some(kind) = headers.get(header::CONTENT_TYPE) {
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, kind.clone());
    }
    response
}

/// The name by which the node was called.
fn called<B>(request: &Request<B>) -> Option<&str> {
    let named = || request.headers().get(header::HOST)?.to_str().ok();
    request
        .uri()
        .authority()
        .map(Authority::as_str)
        .or_else(named)
}

/// The time a request has: its own deadline (`grpc-timeout`), and the node's for methods that do not stream.
fn allowed(headers: &HeaderMap, streams: bool, longest: Duration) -> Option<Duration> {
    let wished = headers.get("grpc-timeout").and_then(timeout_of);
    match (wished, streams) {
        (wished, true) => wished,
        (None, false) => Some(longest),
        (Some(wished), false) => Some(wished.min(longest)),
    }
}

/// Whether the answer may have to wait for a language or image model. The console's forms call the same methods.
fn calls_model<B>(request: &Request<B>) -> bool {
    const ENDINGS: [&str; 6] = [
        "AskService/Ask",
        "MemoryService/DesignExperiment",
        "VariationService/GenerateVariations",
        "/ask",
        "/design",
        "/design/variations",
    ];

    let path = request.uri().path();
    let is_own = path.starts_with("/featureops.v1.") || path.starts_with("/console/");
    is_own && ENDINGS.iter().any(|ending| path.ends_with(ending))
}

fn late(allowed: Duration, grpc: bool) -> Response<Body> {
    let message = format!(
        "no answer within {} ms; a write may still take effect: repeat it with the same request_id",
        allowed.as_millis()
    );
    match grpc {
        true => Status::deadline_exceeded(message).into_http(),
        false => refused(
            StatusCode::REQUEST_TIMEOUT,
            "DEADLINE_EXCEEDED".to_owned(),
            message,
        )
        .map(Body::new),
    }
}

/// `localhost`, `127.0.0.0/8` or `[::1]`, with a port or without.
fn is_loopback(authority: &Authority) -> bool {
    let host = authority.host();
    let address = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    host.eq_ignore_ascii_case("localhost")
        || address
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Parses a `grpc-timeout`: at most 8 digits, then H, M, S, m, u or n.
fn timeout_of(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(amount.saturating_mul(3_600)),
        "M" => Duration::from_secs(amount.saturating_mul(60)),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
