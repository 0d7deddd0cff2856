//! The limit of an evaluation: a gRPC server of the same messages that decides nothing and answers a constant.
//!
//! It is tonic as it comes: no layers, no limits, no deadline, no health. It decodes requests and encodes answers with
//! tonic's default codec, so it cannot use the generated server, which has the node's codec.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use featureops_api::rpc::evaluation_service_server::SERVICE_NAME;
use featureops_core::streaming::Streamed;
use featureops_proto::v1::{EvaluateRequest, EvaluateResponse};
use featureops_terminal::failure::Failure;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, StreamingService, UnaryService};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// A running echo, ended with this value.
pub struct Echo {
    /// Where it listens.
    pub address: SocketAddr,
    serving: JoinHandle<()>,
}

impl Echo {
    /// Answers evaluations with `answer`.
    pub async fn of_evaluations(answer: EvaluateResponse) -> Result<Self, Failure> {
        Self::start(Routes::new(EchoService(Arc::new(answer)))).await
    }

    /// Serves on a free port of loopback.
    pub async fn start(routes: Routes) -> Result<Self, Failure> {
        let unserved =
            |error: std::io::Error| Failure::internal(format!("the echo did not start: {error}"));
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0))
            .await
            .map_err(unserved)?;
        let address = listener.local_addr().map_err(unserved)?;
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let serving = tokio::spawn(async move {
            if let Err(error) = Server::builder()
                .add_routes(routes)
                .serve_with_incoming(incoming)
                .await
            {
                tracing::error!(error = %error, "the echo ended");
            }
        });
        Ok(Self { address, serving })
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

#[derive(Clone)]
struct EchoService(Arc<EvaluateResponse>);

impl NamedService for EchoService {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for EchoService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let constant = Constant(Arc::clone(&self.0));
        let mut grpc = Grpc::new(ProstCodec::default());
        if request.uri().path().ends_with("/EvaluateStream") {
            Box::pin(async move { Ok(grpc.streaming(constant, request).await) })
        } else {
            Box::pin(async move { Ok(grpc.unary(constant, request).await) })
        }
    }
}

struct Constant(Arc<EvaluateResponse>);

impl UnaryService<EvaluateRequest> for Constant {
    type Response = EvaluateResponse;
    type Future = Ready<Result<Response<EvaluateResponse>, Status>>;

    fn call(&mut self, _: Request<EvaluateRequest>) -> Self::Future {
        ready(Ok(Response::new(EvaluateResponse::clone(&self.0))))
    }
}

impl StreamingService<EvaluateRequest> for Constant {
    type Response = EvaluateResponse;
    type ResponseStream = Streamed<EvaluateResponse>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<EvaluateRequest>>) -> Self::Future {
        let answer = Arc::clone(&self.0);
        let answers = request
            .into_inner()
            .map(move |request| request.map(|_| EvaluateResponse::clone(&answer)));
        ready(Ok(Response::new(Box::pin(answers))))
    }
}
