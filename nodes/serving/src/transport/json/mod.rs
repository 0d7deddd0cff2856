//! RPCs as JSON over HTTP, following the Connect protocol.
//!
//! A JSON request is rewritten as gRPC before admission and its response is rewritten last, so authorization, limits and
//! handlers see only gRPC. The protobuf descriptors drive both directions; a new RPC needs no code here.

mod batch;
mod error;
pub mod openapi;
pub use openapi::schemas;
mod request;
mod response;

use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use featureops_core::refusal::clip;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::Status;
use tonic::body::Body;

use crate::fronts::connect;
use crate::transport::reply::{SEND_JSON, is_grpc, is_json};

const NATIVE_PACKAGE: &str = "featureops.v1";
const CONNECT_JSON: &str = "application/connect+json";
const JSON_LINES: &str = "application/x-ndjson";
/// The largest number that `grpc-timeout` can hold.
const GRPC_TIMEOUT_MAX: u64 = 99_999_999;

static DESCRIPTORS: LazyLock<Vec<DescriptorPool>> = LazyLock::new(|| {
    [
        featureops_proto::DESCRIPTORS,
        featureops_api::flagd::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
    ]
    .into_iter()
    .filter_map(|bytes| DescriptorPool::decode(bytes).ok())
    .collect()
});

/// An encoded `featureops.v1` message as protobuf JSON.
pub(crate) fn stored_json(name: &str, bytes: &[u8]) -> Result<serde_json::Value, String> {
    let name = format!("{NATIVE_PACKAGE}.{name}");
    let descriptor = DESCRIPTORS
        .iter()
        .find_map(|pool| pool.get_message_by_name(&name));
    let message = descriptor
        .and_then(|descriptor| prost_reflect::DynamicMessage::decode(descriptor, bytes).ok());
    serde_json::to_value(message.ok_or_else(|| format!("cannot decode a {name}"))?)
        .map_err(|error| error.to_string())
}

/// How JSON messages are delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// One message each way.
    Unary,
    /// Connect's length-prefixed envelopes.
    Envelopes,
    /// One request, and one response per line. This is for `curl`, and not part of Connect.
    Lines,
}

/// A JSON call in progress.
#[derive(Clone)]
pub struct Call {
    method: MethodDescriptor,
    framing: Framing,
}

impl Call {
    /// Recognizes a JSON call and rewrites its head as gRPC. Other requests are left as they are.
    pub fn begin<B>(request: &mut Request<B>) -> Option<Self> {
        let is_enveloped = is_connect_stream(request.headers());

        // flagd's unary evaluation has its own handler, which writes numbers and defaults exactly as flagd does.
        let is_plain = is_json(request.headers()) && !connect::is_asked(request);
        if request.method() != Method::POST || !(is_enveloped || is_plain) {
            return None;
        }
        let method =
            method_at(request.uri().path()).filter(|method| !method.is_client_streaming())?;
        let framing = match (method.is_server_streaming(), is_enveloped) {
            (false, false) => Framing::Unary,
            (false, true) => return None,
            (true, false) => Framing::Lines,
            (true, true) => Framing::Envelopes,
        };

        *request.version_mut() = Version::HTTP_2;
        let headers = request.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );

        headers.remove(header::CONTENT_LENGTH);
        if let Some(timeout) = grpc_timeout(headers) {
            headers.insert("grpc-timeout", timeout);
        }
        Some(Self { method, framing })
    }

    /// Whether it calls the featureops API rather than flagd's or the health service.
    pub fn is_native(&self) -> bool {
        self.method.parent_service().package_name() == NATIVE_PACKAGE
    }
}

/// Rejects a request to the native API that is neither gRPC nor a JSON call.
///
/// Browsers send forms and plain text across sites without a preflight, so those must never reach a handler.
pub fn reject_unsupported<B>(request: &Request<B>) -> Option<Response<Body>> {
    let path = request.uri().path();
    if is_grpc(request.headers()) || !path.strip_prefix('/')?.starts_with(NATIVE_PACKAGE) {
        return None;
    }
    let (http_status, status) = match method_at(path) {
        None => {
            let message = format!(
                "unknown method '{}'; /openapi.json lists the methods",
                clip(path)
            );

            (StatusCode::NOT_FOUND, Status::unimplemented(message))
        }
        Some(method) if method.is_client_streaming() => {
            let message =
                "client streams need gRPC; over HTTP, call one of this service's unary methods";
            (StatusCode::NOT_IMPLEMENTED, Status::unimplemented(message))
        }
        Some(_) => (
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Status::invalid_argument(SEND_JSON),
        ),
    };

    let mut response = error::response(&status);
    *response.status_mut() = http_status;
    Some(response)
}

fn method_at(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    let service = DESCRIPTORS
        .iter()
        .find_map(|pool| pool.get_service_by_name(service))?;
    service.methods().find(|method| method.name() == name)
}

fn is_connect_stream(headers: &HeaderMap) -> bool {
    let media_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(CONNECT_JSON))
}

fn grpc_timeout(headers: &HeaderMap) -> Option<HeaderValue> {
    let ms: u64 = headers
        .get("connect-timeout-ms")?
        .to_str()
        .ok()?
        .parse()
        .ok()?;
    let timeout = if ms <= GRPC_TIMEOUT_MAX {
        format!("{ms}m")
    } else {
        format!("{}S", ms / 1_000)
    };
    timeout.parse().ok()
}

/// A flags byte, a big-endian length and the payload: the frame of both gRPC and Connect.
fn envelope(flags: u8, payload: &[u8]) -> Vec<u8> {
    [&[flags][..], &(payload.len() as u32).to_be_bytes(), payload].concat()
}
