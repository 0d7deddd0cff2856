//! Tells a node's answer from that of a gateway in front of it.
//!
//! gRPC turns a gateway's 401 into UNAUTHENTICATED and its 404 into UNIMPLEMENTED, as if a node had refused the relay.
//! Here every such answer becomes UNAVAILABLE, so the relay treats it as an outage.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http::{HeaderMap, Request, Response, StatusCode};
use featureops_core::refusal::clip;
use featureops_core::replication::freshness;
use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::Service;

use crate::transport::reply::is_grpc;

/// An answer that no node has given.
#[derive(Debug)]
struct GatewayAnswer {
    http: StatusCode,
    /// Some gateways, such as Envoy, write their own errors as gRPC statuses.
    grpc: Option<(Code, String)>,
}

impl GatewayAnswer {
    fn of(http: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let is_grpc_reply = http == StatusCode::OK && is_grpc(headers);
        let code = headers.get(Status::GRPC_STATUS);
        let code = code.map(|code| Code::from_bytes(code.as_bytes()));

        // A node names its position in every answer. Its errors also have details, in case a proxy drops that header.
        let is_marked = headers.contains_key(freshness::POSITION)
            || headers.contains_key(Status::GRPC_STATUS_DETAILS);
        if is_grpc_reply && (code.is_none() || is_marked) {
            return None;
        }

        let message = headers.get(Status::GRPC_MESSAGE);
        let message = message.map_or(&[][..], |message| message.as_bytes());
        let message = percent_encoding::percent_decode(message).decode_utf8_lossy();
        let grpc = code.map(|code| (code, clip(&message)));
        Some(Self { http, grpc })
    }
}

impl fmt::Display for GatewayAnswer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a gateway answered in place of a node, with ")?;
        match (&self.grpc, self.http) {
            (Some((code, message)), _) => write!(out, "the gRPC status {code:?} ({message})"),
            (None, StatusCode::OK) => {
                write!(out, "HTTP 200 and no gRPC reply, as a sign-in page does")
            }
            (None, StatusCode::PAYLOAD_TOO_LARGE) => {
                write!(out, "HTTP 413; let it pass requests of 4 MiB")
            }
            (None, http) => write!(out, "HTTP {}", http.as_u16()),
        }
    }
}

impl Error for GatewayAnswer {}

/// Whether a gateway may have refused the request for its size.
pub(super) fn is_too_large(status: &Status) -> bool {
    let cause = status.source();
    let answer = cause.and_then(|cause| cause.downcast_ref::<GatewayAnswer>());
    answer.is_some_and(|answer| {
        answer.http == StatusCode::PAYLOAD_TOO_LARGE
            || matches!(answer.grpc, Some((Code::ResourceExhausted, _)))
    })
}

/// A channel on which only a node's answers arrive.
#[derive(Clone)]
pub(super) struct ToNode(pub Channel);

fn broken(error: tonic::transport::Error) -> Status {
    Status::from_error(Box::new(error))
}

impl Service<Request<Body>> for ToNode {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.0.poll_ready(context).map_err(broken)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let sent = self.0.call(request);
        Box::pin(async move {
            let response = sent.await.map_err(broken)?;
            let Some(answer) = GatewayAnswer::of(response.status(), response.headers()) else {
                return Ok(response);
            };

            let mut status = Status::unavailable(answer.to_string());
            status.set_source(Arc::new(answer));
            Err(status)
        })
    }
}
