//! The routes that applications call, and the layers around all routes. They are built here so that they are optimized.

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use featureops_api::flagd::evaluation::{v1, v2};
use featureops_api::flagd::sync::v1::flag_sync_service_server::FlagSyncServiceServer;
use featureops_api::rpc::evaluation_service_server::EvaluationServiceServer;
use featureops_api::rpc::fact_service_server::FactServiceServer;
use featureops_api::rpc::relay_service_server::RelayServiceServer;
use featureops_api::rpc::tracking_service_server::TrackingServiceServer;
use featureops_core::limits::{EVALUATION_BYTES_MAX, FLAGD_REQUEST_BYTES_MAX, SYNC_BYTES_MAX};
use tonic::service::Routes;

use super::middleware::{Front, Straight};
use super::reply::{is_grpc, unknown_method};
use super::scope;
use crate::alarms::alerts::NOTIFICATION_BYTES_MAX;
use crate::alarms::webhook;
use crate::fronts::evaluation_v1::EvaluationV1;
use crate::fronts::evaluation_v2::EvaluationV2;
use crate::fronts::ofrep;
use crate::fronts::sync::Sync;
use crate::host::Host;
use crate::services::evaluation::Evaluations;
use crate::services::facts::Facts;
use crate::services::relay::Relays;
use crate::services::tracking::Tracking;

fn flagd_evaluation(host: &Arc<Host>, routes: Routes) -> (Straight, Routes) {
    let v1 = v1::service_server::ServiceServer::new(EvaluationV1(Arc::clone(host)));
    let v2 = v2::service_server::ServiceServer::new(EvaluationV2(Arc::clone(host)));
    let v1 = v1.max_decoding_message_size(FLAGD_REQUEST_BYTES_MAX);
    let v2 = v2.max_decoding_message_size(FLAGD_REQUEST_BYTES_MAX);
    (
        Straight {
            own: None,
            v1: Some(v1.clone()),
            v2: Some(v2.clone()),
        },
        routes.add_service(v1).add_service(v2),
    )
}

fn flagd_sync(host: &Arc<Host>) -> FlagSyncServiceServer<Sync> {
    FlagSyncServiceServer::new(Sync(Arc::clone(host))).max_decoding_message_size(SYNC_BYTES_MAX)
}

/// flagd's ports, in the order of [`crate::fronts::settings::Ports::all`]. `health` is served on those that speak gRPC.
#[must_use]
pub fn flagd_ports(host: &Arc<Host>, health: &Routes, management: Router) -> [Front; 4] {
    let grpc = |routes: Routes| {
        routes
            .into_axum_router()
            .reset_fallback()
            .layer(tonic_web::GrpcWebLayer::new())
    };

    let only = |straight, router: Router| {
        Front::new(Arc::clone(host), straight, router.fallback(nothing_here))
    };
    let (straight, evaluation) = flagd_evaluation(host, health.clone());
    [
        only(straight, grpc(evaluation)),
        only(Straight::default(), grpc(health.clone()).merge(management)),
        only(
            Straight::default(),
            grpc(health.clone().add_service(flagd_sync(host))),
        ),
        only(Straight::default(), ofrep::routes(host)),
    ]
}

/// The main port: the routes of this crate, with further gRPC services and plain HTTP routes.
#[must_use]
pub fn main_port(host: &Arc<Host>, services: Routes, plain: Router) -> Front {
    let bytes = host.limits.request_bytes;
    let (straight, services) = for_applications(host, services);

    // A relay adds times and rights to a batch of the largest size.
    let relays =
        RelayServiceServer::new(Relays(host.clone())).max_decoding_message_size(bytes + (1 << 20));
    let services = services
        .add_service(FactServiceServer::new(Facts(host.clone())).max_decoding_message_size(bytes))
        .add_service(relays);

    // Inside of gRPC-web: whatever dialect it came in, a request is looked at as gRPC.
    let scoped = axum::middleware::from_fn_with_state(Arc::clone(host), scope::check);
    let grpc = services
        .into_axum_router()
        .reset_fallback()
        .layer(scoped)
        .layer(tonic_web::GrpcWebLayer::new());

    let own_routes = Router::new()
        .route("/openapi.json", get(super::json::openapi::serve))
        .route(
            "/v1/alarms",
            post(webhook::alarm).layer(DefaultBodyLimit::max(NOTIFICATION_BYTES_MAX)),
        )
        .with_state(Arc::clone(host));

    let router = grpc
        .merge(plain)
        .merge(own_routes)
        .merge(crate::telemetry::receivers::routes(host))
        .merge(crate::services::segment::routes(host))
        .merge(ofrep::routes(host))
        .fallback(nothing_here);

    Front::new(Arc::clone(host), straight, router)
}

/// The gRPC services that nodes and relays have in common.
fn for_applications(host: &Arc<Host>, services: Routes) -> (Straight, Routes) {
    let bytes = host.limits.request_bytes;
    let evaluation = EvaluationServiceServer::new(Evaluations(host.clone()))
        .max_decoding_message_size(bytes.min(EVALUATION_BYTES_MAX));
    let (flagd, services) = flagd_evaluation(host, services);
    let services = services
        .add_service(evaluation.clone())
        .add_service(
            TrackingServiceServer::new(Tracking(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(flagd_sync(host));
    (
        Straight {
            own: Some(evaluation),
            ..flagd
        },
        services,
    )
}

/// A relay's main port.
#[must_use]
pub fn relay_port(host: &Arc<Host>, services: Routes, plain: Router) -> Front {
    const ONLY: &str = "a relay serves only evaluation, flagd's sync and TrackingService/ReportActivity; send this to a node";
    let elsewhere = |headers: HeaderMap| async move {
        match is_grpc(&headers) {
            true => tonic::Status::unimplemented(ONLY).into_http::<axum::body::Body>(),
            false => super::reply::refused(
                StatusCode::NOT_FOUND,
                "NOT_FOUND".to_owned(),
                ONLY.to_owned(),
            ),
        }
    };

    let (straight, services) = for_applications(host, services);
    let grpc = services
        .into_axum_router()
        .reset_fallback()
        .layer(tonic_web::GrpcWebLayer::new());

    Front::new(
        Arc::clone(host),
        straight,
        grpc.merge(plain)
            .merge(ofrep::routes(host))
            .fallback(elsewhere),
    )
}

async fn nothing_here(uri: Uri, headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        return unknown_method(uri.path()).map(axum::body::Body::new);
    }
    (
        StatusCode::NOT_FOUND,
        "not found; available: /livez, /readyz?verbose, /metrics, /openapi.json, /v1/alarms, /ofrep/v1 and \
         gRPC\n",
    )
        .into_response()
}
