//! The routes for OTLP over gRPC and HTTP, and for Prometheus remote write.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use bytes::{BufMut as _, Bytes};
use featureops_core::access::grant::{Grant, granted};
use featureops_core::paths::TELEMETRY;
use featureops_core::refusal;
use featureops_proto::ErrorCode;
use featureops_state::guards::losses::{ANY, Affected, Loss};
use featureops_state::guards::watches::Watch;
use featureops_state::telemetry::trace_memory_mib;
use featureops_telemetry::{
    Catalog, Collector, Compression, Error, Format, Receipt, Scope, Signal,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio_stream::StreamExt as _;
use tonic::codec::{EncodeBody, EncodeBuf, Encoder};
use tonic::{Code, Status};

use super::{admission, relay};
use crate::alarms::webhook::plain;
use crate::host::Host;
use crate::transport::reply::{add_error_headers, is_native_grpc, refused};

/// The kind of telemetry that arrives at each path in [`TELEMETRY`].
const SIGNALS: [Signal; TELEMETRY.len()] = [
    Signal::Metrics,
    Signal::Logs,
    Signal::Traces,
    Signal::RemoteWrite,
    Signal::Metrics,
    Signal::Logs,
    Signal::Traces,
];
const ENVIRONMENT_HEADER: &str = "featureops-environment";
const PROTOBUF: &str = "application/x-protobuf";
const JSON: &str = "application/json";
/// A gRPC message starts with its compression flag and its length.
const FRAME_HEADER_BYTES: usize = 5;

pub(crate) fn routes(host: &Arc<Host>) -> Router {
    let mut router = Router::new();
    for (path, signal) in TELEMETRY.into_iter().zip(SIGNALS) {
        let handler = move |State(host): State<Arc<Host>>, request: Request| async move {
            if is_native_grpc(request.headers()) {
                grpc_response(over_grpc(host, signal, request).await)
            } else {
                over_http(host, signal, request).await
            }
        };
        router = router.route(path, post(handler));
    }
    router.with_state(Arc::clone(host))
}

/// The sender of a telemetry request, and the environment that its data belong to.
#[derive(Clone)]
pub(super) struct Sender {
    pub host: Arc<Host>,
    /// The token's environments, if it is limited.
    pub allowed: Option<Vec<String>>,
    /// The environment that the request's header or the token's scope names.
    pub environment: Option<String>,
}

impl Catalog for Sender {
    fn has_environment(&self, environment: &str) -> bool {
        self.allowed.as_ref().is_none_or(|allowed| {
            allowed
                .iter()
                .any(|allowed_environment| allowed_environment == environment)
        }) && self
            .host
            .replica
            .read(|state| !state.flags(environment, "", 1, true).is_empty())
    }

    fn variants(&self, environment: &str, flag: &str) -> Option<Vec<String>> {
        let flag = self
            .host
            .replica
            .read(|state| state.flag(environment, flag))?;
        Some(flag.variants.into_keys().collect())
    }

    fn watches(&self, environment: &str, metric: &str) -> Vec<Arc<Watch>> {
        self.host.guards.watches(environment, metric)
    }

    fn is_split(
        &self,
        environment: &str,
        served: (&str, &str),
        attribute: &dyn Fn(&str) -> Option<String>,
    ) -> Option<bool> {
        self.host
            .guards
            .is_split(&self.host, environment, served, attribute)
    }

    fn clock_lead_ms(&self) -> i64 {
        self.host
            .unconfirmed_time_ms()
            .map_or(0, |unix_ms| unix_ms - self.host.log_time_ms())
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

impl Sender {
    fn of(host: Arc<Host>, request: &Request) -> Result<Self, Status> {
        let grant = granted(request.extensions()).cloned();
        let environment = match (
            text(request.headers(), ENVIRONMENT_HEADER),
            grant.as_deref().and_then(Grant::environments),
        ) {
            (Some(named), _) => {
                Some(featureops_core::request::environment(named, ENVIRONMENT_HEADER)?.to_owned())
            }
            (None, Some([only])) => Some(only.clone()),
            (None, _) => None,
        };

        if let Some(grant) = &grant {
            // Totals over all traffic can affect any flag's guardrails.
            grant.check_all_flags()?;
            environment
                .as_deref()
                .map_or(Ok(()), |named| grant.check_environment(named))?;
        }

        let allowed = grant
            .as_deref()
            .and_then(Grant::environments)
            .map(<[String]>::to_vec);

        Ok(Self {
            host,
            allowed,
            environment,
        })
    }

    fn check_cluster(&self) -> Result<(), Status> {
        self.host.accepts_writes()?;
        if self.host.replica.health().leader.is_none() {
            return Err(Status::unavailable(
                "the cluster has no leader; send it again later",
            ));
        }
        Ok(())
    }

    /// Counts a batch that was not taken, and returns the answer to it. Only the node that answers the sender counts it.
    fn refuse(&self, signal: Signal, status: Status) -> Status {
        let host = &self.host;
        let is_leader = host.replica.health().leader == Some(host.replica.health().node);
        let (loss, result) = match status.code() {
            Code::OutOfRange => (Loss::Oversized, "oversized_batches"),
            Code::InvalidArgument | Code::Internal => (Loss::Undecodable, "undecodable_batches"),
            _ if is_leader || admission::is_retried(&status) => (Loss::Refused, "refused_batches"),
            _ => (Loss::NotForwarded, "refused_batches"),
        };
        let affected = match signal {
            Signal::Traces => Affected::SPANS,
            Signal::Logs => Affected::LOGS,
            Signal::Metrics | Signal::RemoteWrite => Affected::METRICS,
        };

        let now_ms = host.log_time_ms();
        let collector = &host.telemetry.collector;
        collector.advance(
            now_ms,
            host.replica
                .read(featureops_state::State::telemetry_period_ms),
        );
        host.telemetry.admission.count(loss);

        let environment = self.environment.as_deref().unwrap_or("production");
        if self.has_environment(environment) {
            collector.count_batch(environment, result);
        }

        // Unless the request names its environment, the points that it held may have named any that the token allows.
        match self
            .environment
            .as_ref()
            .map(std::slice::from_ref)
            .or(self.allowed.as_deref())
        {
            Some(environments) => {
                for environment in environments
                    .iter()
                    .filter(|name| self.has_environment(name))
                {
                    collector.lose(environment, loss, affected, 1);
                }
            }
            None => collector.lose(ANY, loss, affected, 1),
        }

        let minute = now_ms / 60_000;
        if host.telemetry.warned_minute.swap(minute, Relaxed) != minute {
            match loss {
                Loss::Oversized => tracing::warn!(
                    environment,
                    "a batch of telemetry was too large, and is lost; in the Collector's batch processor, set send_batch_max_size: 2048"
                ),
                _ => tracing::warn!(
                    environment,
                    reason = status.message(),
                    "a batch of telemetry was refused"
                ),
            }
        }

        match status.code() {
            Code::Unavailable => admission::retry_later(status.message()),
            _ => status,
        }
    }

    async fn read(&self, body: Body) -> Result<Bytes, Status> {
        let limit = self.host.limits.request_bytes;
        let mut chunks = body.into_data_stream();
        let mut all = Vec::new();
        while let Some(chunk) = chunks.next().await {
            // The node's memory budget is used up, or the connection broke. Senders retry on this code.
            let chunk =
                chunk.map_err(|error| match Status::try_from_error(error.into_inner()) {
                    Ok(status) => admission::retry_later(status.message()),
                    Err(_) => admission::retry_later("the body is incomplete; send it again"),
                })?;
            if all.len() + chunk.len() > limit {
                return Err(Status::out_of_range(format!(
                    "the body exceeds {limit} bytes; send smaller batches"
                )));
            }
            all.extend_from_slice(&chunk);
        }
        all.shrink_to_fit();
        Ok(all.into())
    }

    /// Counts a batch in a compression that is not supported. Its sender does not send it again.
    fn refuse_compression(host: Arc<Host>, signal: Signal, request: &Request, fix: &str) {
        if let Ok(sender) = Self::of(host, request) {
            sender.refuse(signal, Status::invalid_argument(fix));
        }
    }

    /// Brings the collector up to date, and runs `record` with the scope of this request.
    pub(super) fn in_scope<T>(&self, record: impl FnOnce(&Collector, &Scope<'_>) -> T) -> T {
        let settings = self
            .host
            .replica
            .read(featureops_state::State::telemetry_settings);

        let scope = Scope {
            now_ms: self.host.log_time_ms(),
            environment: self.environment.as_deref().unwrap_or("production"),
            is_environment_fixed: self.environment.is_some(),
            segment_attributes: &settings.segment_attributes,
            catalog: self,
        };

        let collector = &self.host.telemetry.collector;
        collector.advance(scope.now_ms, i64::from(settings.period_seconds) * 1_000);
        self.host.guards.refresh(&self.host);
        collector.set_trace_memory((trace_memory_mib(&settings) as usize) << 20);
        record(collector, &scope)
    }

    fn collect(&self, format: Format, body: &[u8]) -> Result<Receipt, Error> {
        let receive = || self.in_scope(|collector, scope| collector.receive(scope, format, body));
        let receipt = match format.signal {
            Signal::Metrics | Signal::RemoteWrite => {
                self.host.telemetry.types.around(&self.host, receive)?
            }
            Signal::Logs | Signal::Traces => receive()?,
        };

        // Remote write cannot tell its sender.
        let minute = self.host.log_time_ms() / 60_000;
        if receipt.warning.contains("over_limit")
            && self.host.telemetry.warned_minute.swap(minute, Relaxed) != minute
        {
            tracing::warn!(
                points = receipt.warning,
                "telemetry was dropped; see 'featureops telemetry show'"
            );
        }

        Ok(receipt)
    }

    /// Decodes and records a telemetry request, and returns the body of the response.
    async fn receive(self, format: Format, body: Bytes) -> Result<Vec<u8>, Status> {
        if relay::is_follower(&self.host) {
            return relay::send(self, format, body).await;
        }
        self.receive_here(format, body).await
    }

    pub(super) async fn receive_here(self, format: Format, body: Bytes) -> Result<Vec<u8>, Status> {
        let permit = self.host.telemetry.admit().await?;
        let work = move |sender: &Self| sender.collect(format, &body);
        Ok(format.response(&self.decode(permit, work).await?))
    }

    /// Runs `work` off the runtime's threads, and holds the decoder meanwhile.
    pub(super) async fn decode<T: Send + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let sender = self.clone();
        let (reply, result) = oneshot::channel();
        let work = move || {
            let _permit = permit;
            let _ = reply.send(work(&sender));
        };

        self.host.compute.run(Box::new(work)).await;
        let result = result
            .await
            .map_err(|_| Status::internal("decoding crashed; see the node's log"))?;
        result.map_err(|error| match error {
            Error::TooLarge => Status::out_of_range(error.to_string()),
            Error::Malformed(_) => refusal::coded(ErrorCode::InvalidArgument, &error),
        })
    }
}

fn compression(name: Option<&str>) -> Result<Compression, &'static str> {
    match name {
        None | Some("identity") => Ok(Compression::None),
        Some("gzip") => Ok(Compression::Gzip),
        Some("snappy") => Ok(Compression::Snappy),
        Some(_) => Err("unsupported compression; use gzip, or snappy for remote write"),
    }
}

/// Reads from the content type whether a telemetry request is JSON or protobuf. Other types are refused, because a web
/// page could send those to this node without the browser asking for permission.
fn http_format(signal: Signal, headers: &HeaderMap) -> Result<Format, &'static str> {
    let content_type = text(headers, "content-type").unwrap_or_default();
    let json = match content_type.split(';').next().map(str::trim) {
        _ if content_type.contains("io.prometheus.write.v2") => {
            return Err("use remote write 1.0 (prometheus.WriteRequest)");
        }
        Some(PROTOBUF) => false,
        Some(JSON) if signal != Signal::RemoteWrite => true,
        _ => return Err("send Content-Type: application/x-protobuf, or application/json for OTLP"),
    };
    Ok(Format {
        signal,
        json,
        compression: compression(text(headers, "content-encoding"))?,
    })
}

/// Whether an error for this request must be encoded as protobuf, because OTLP over HTTP answers in the request's
/// encoding.
pub(crate) fn expects_protobuf<B>(request: &axum::http::Request<B>) -> bool {
    TELEMETRY
        .iter()
        .zip(SIGNALS)
        .any(|(path, signal)| *path == request.uri().path() && signal != Signal::RemoteWrite)
        && text(request.headers(), "content-type")
            .is_some_and(|content_type| content_type.starts_with(PROTOBUF))
}

/// Converts an error response from JSON to a protobuf `google.rpc.Status`.
pub(crate) async fn error_as_protobuf(
    response: axum::http::Response<tonic::body::Body>,
) -> axum::http::Response<tonic::body::Body> {
    #[derive(Default, serde::Deserialize)]
    struct Refused {
        message: String,
    }
    let (mut head, body) = response.into_parts();
    let json = axum::body::to_bytes(Body::new(body), usize::from(u16::MAX))
        .await
        .unwrap_or_default();
    let Refused { message } = serde_json::from_slice(&json).unwrap_or_default();
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static(PROTOBUF),
    );

    let status = prost::Message::encode_to_vec(&tonic_types::Status {
        message,
        ..Default::default()
    });

    axum::http::Response::from_parts(head, tonic::body::Body::new(Body::from(status)))
}

async fn over_http(host: Arc<Host>, signal: Signal, request: Request) -> Response {
    let format = match http_format(signal, request.headers()) {
        Ok(format) => format,
        Err(fix) => {
            if compression(text(request.headers(), "content-encoding")).is_err() {
                Sender::refuse_compression(host, signal, &request, fix);
            }
            return refused(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "INVALID_ARGUMENT".to_owned(),
                fix.to_owned(),
            );
        }
    };

    let received = async move {
        let sender = Sender::of(host, &request)?;
        let taken = async {
            sender.check_cluster()?;
            let body = sender.read(request.into_body()).await?;
            sender.clone().receive(format, body).await
        };
        taken.await.map_err(|status| sender.refuse(signal, status))
    };

    match received.await {
        Ok(_) if signal == Signal::RemoteWrite => StatusCode::NO_CONTENT.into_response(),
        Ok(body) => (
            [(
                header::CONTENT_TYPE,
                if format.json { JSON } else { PROTOBUF },
            )],
            body,
        )
            .into_response(),
        Err(status) if status.code() == Code::OutOfRange => refused(
            StatusCode::PAYLOAD_TOO_LARGE,
            "TOO_LARGE".to_owned(),
            status.message().to_owned(),
        ),
        Err(status) => {
            let mut response = plain(&status);
            add_error_headers(response.headers_mut(), &status);
            response
        }
    }
}

/// Receives telemetry over gRPC. The message is kept compressed while it waits for the decoder, which saves memory.
async fn over_grpc(host: Arc<Host>, signal: Signal, request: Request) -> Result<Vec<u8>, Status> {
    let declared = match compression(text(request.headers(), "grpc-encoding")) {
        Ok(declared) => declared,
        Err(fix) => {
            Sender::refuse_compression(host, signal, &request, fix);
            return Err(Status::unimplemented(fix));
        }
    };
    let sender = Sender::of(host, &request)?;
    let taken = take_frame(&sender, signal, declared, request.into_body()).await;
    taken.map_err(|status| sender.refuse(signal, status))
}

async fn take_frame(
    sender: &Sender,
    signal: Signal,
    declared: Compression,
    body: Body,
) -> Result<Vec<u8>, Status> {
    sender.check_cluster()?;
    let frame = sender.read(body).await?;
    let compression = match frame.split_first_chunk::<FRAME_HEADER_BYTES>() {
        Some((&[flag, ref length @ ..], message))
            if u32::from_be_bytes(*length) as usize == message.len() =>
        {
            if flag == 0 {
                Compression::None
            } else {
                declared
            }
        }
        _ => return Err(Status::invalid_argument("send exactly one gRPC message")),
    };

    let format = Format {
        signal,
        json: false,
        compression,
    };

    sender
        .clone()
        .receive(format, frame.slice(FRAME_HEADER_BYTES..))
        .await
}

/// A gRPC codec that sends an already encoded response as it is.
struct Encoded;

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

fn grpc_response(result: Result<Vec<u8>, Status>) -> Response {
    match result {
        Ok(message) => {
            let body = EncodeBody::new_server(
                Encoded,
                tokio_stream::once(Ok(message)),
                None,
                Default::default(),
                None,
            );

            (
                [(header::CONTENT_TYPE, "application/grpc")],
                Body::new(body),
            )
                .into_response()
        }
        // Exporters would retry OUT_OF_RANGE.
        Err(status) if status.code() == Code::OutOfRange => {
            Status::resource_exhausted(status.message()).into_http()
        }
        Err(status) => status.into_http(),
    }
}
