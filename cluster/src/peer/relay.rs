//! Passes an opaque request to the leader's process, for work that must happen in one place but not in the log.
//!
//! It is a unary gRPC call on the peer port, with `google.protobuf.BytesValue` both ways. Only members may call it.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::http::uri::PathAndQuery;
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::{MESSAGE_BYTES_MAX, Peers, Target, Use};
use crate::environment::BoxFuture;

pub(super) const PATH: &str = "/featureops.peer.v1.RelayService/Relay";
const TIMEOUT: Duration = Duration::from_secs(30);

pub type RelayReply = BoxFuture<'static, Result<Vec<u8>, Status>>;
pub type RelayHandler = Arc<dyn Fn(Vec<u8>) -> RelayReply + Send + Sync>;
pub(super) type Codec = ProstCodec<Vec<u8>, Vec<u8>>;

pub(super) struct Method(pub(super) Option<RelayHandler>);

impl UnaryService<Vec<u8>> for Method {
    type Response = Vec<u8>;
    type Future = BoxFuture<'static, Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Vec<u8>>) -> Self::Future {
        let reply = self.0.as_ref().map(|handler| handler(request.into_inner()));
        Box::pin(async move {
            reply
                .ok_or_else(|| Status::unavailable("the node is starting"))?
                .await
                .map(Response::new)
        })
    }
}

impl Peers {
    pub(crate) fn set_relay_handler(&self, handler: RelayHandler) {
        *self.0.relay.lock() = Some(handler);
    }

    pub(super) fn serve_relay(
        &self,
        request: hyper::Request<Incoming>,
    ) -> BoxFuture<'static, hyper::Response<tonic::body::Body>> {
        let method = Method(self.0.relay.lock().clone());
        Box::pin(async move {
            let mut server = tonic::server::Grpc::new(Codec::default())
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            server.unary(method, request).await
        })
    }

    pub(crate) fn relay(&self, target: &Target, message: Vec<u8>) -> RelayReply {
        let mut client = tonic::client::Grpc::new(self.0.links.channel(&target.address, Use::Bulk));
        let request = self.request(target, message);
        let call: RelayReply = Box::pin(async move {
            client
                .ready()
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(PATH);
            client
                .unary(request, path, Codec::default())
                .await
                .map(Response::into_inner)
        });
        Box::pin(async move {
            let reply = tokio::time::timeout(TIMEOUT, call).await;
            reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("the call timed out")))
        })
    }
}
