//! Serves `PlanFile` apart from its service, whose limit is too small for it and whose codec runs on the event loop.

use std::sync::Arc;

use axum::extract::State;
use axum::http;
use axum::routing::{MethodRouter, post};
use bytes::Bytes;
use featureops_api::rpc::change_service_server::ChangeService as _;
use featureops_core::offload;
use featureops_proto::v1::PlanFileRequest;
use featureops_serving::host::Host;
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use crate::services::change::Changes;

/// A decoded request may take this many times the size of the largest encoded one.
const DECODED_FACTOR: usize = 8;

#[derive(Clone)]
struct Planner {
    host: Arc<Host>,
    /// One plan at a time, because each may hold two copies of an environment.
    turn: Arc<Semaphore>,
}

pub fn route(host: &Arc<Host>) -> MethodRouter {
    post(serve).with_state(Planner {
        host: Arc::clone(host),
        turn: Arc::new(Semaphore::new(1)),
    })
}

async fn serve(
    State(planner): State<Planner>,
    request: axum::extract::Request,
) -> http::Response<Body> {
    let max_bytes = planner.host.limits.plan_bytes();
    featureops_api::serve_encoded(request.map(Body::new), max_bytes, move |encoded| {
        Box::pin(planner.clone().answer(encoded))
    })
    .await
}

impl Planner {
    async fn answer(self, request: Request<Bytes>) -> Result<Response<Vec<u8>>, Status> {
        let _turn = self.turn.acquire().await;
        let (metadata, extensions, bytes) = request.into_parts();
        let budget = self.host.limits.plan_bytes().saturating_mul(DECODED_FACTOR);
        let decode =
            move |_: &Host| featureops_api::decode_within::<PlanFileRequest>(&bytes, budget);
        let message = offload(&self.host, decode).await?;

        let service = Changes(Arc::clone(&self.host));
        let request = Request::from_parts(metadata, extensions, message);
        let plan = service.plan_file(request).await?.into_inner();

        let encoded = offload(&self.host, move |_| Ok(plan.encode_to_vec())).await?;
        Ok(Response::new(encoded))
    }
}
