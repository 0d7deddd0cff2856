//! What an application or a browser sends to a story's node. Every request passes the node's middleware.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, Response};
use featureops_api::unary;
use featureops_cluster::environment::Clock;
use featureops_proto::internal::Rpc;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tower::ServiceExt as _;

const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// One caller's connection. A background task can own it.
#[derive(Clone)]
pub struct Connection {
    pub(super) channel: Channel,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) authorization: Option<MetadataValue<Ascii>>,
    pub(super) is_confirming: bool,
}

impl Connection {
    /// The story's present, in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.clock.unix_ms()
    }

    /// The channel, without the caller's token, for a method that streams.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Calls the gRPC method that takes this message.
    pub async fn call<R: Rpc + Default>(&self, message: R) -> Result<R::Response, Status> {
        let mut request = tonic::Request::new(message);
        if let Some(authorization) = &self.authorization {
            request
                .metadata_mut()
                .insert("authorization", authorization.clone());
        }
        if self.is_confirming {
            let yes = MetadataValue::from_static("yes");
            request.metadata_mut().insert("featureops-confirm", yes);
        }
        unary(self.channel.clone(), request)
            .await
            .map(tonic::Response::into_inner)
    }

    /// Sends any other request, as for OFREP, OTLP or a page of the console.
    pub async fn http(&self, mut request: Request<Vec<u8>>) -> Response<String> {
        if let Some(authorization) = &self.authorization {
            let value = authorization
                .as_bytes()
                .try_into()
                .expect("metadata is a valid header");

            request.headers_mut().insert("authorization", value);
        }

        let request = request.map(|bytes| tonic::body::Body::new(Body::from(bytes)));
        let response = self
            .channel
            .clone()
            .oneshot(request)
            .await
            .expect("the node should respond");

        let (head, body) = response.into_parts();
        let bytes = axum::body::to_bytes(Body::new(body), MAX_RESPONSE_BYTES)
            .await
            .expect("the response should end");
        Response::from_parts(head, String::from_utf8_lossy(&bytes).into_owned())
    }
}
