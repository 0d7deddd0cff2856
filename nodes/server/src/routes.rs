//! Everything on one port: gRPC, gRPC-web, and the plain HTTP of operators and monitors.
//!
//! ```text
//!   /featureops.v1.*/..  /grpc.*/..      gRPC (HTTP/2), gRPC-web and JSON (HTTP/1.1 too)
//!   /openapi.json                        description of the JSON API
//!   /console/..                          the web console (see `console`)
//!   /livez  /readyz[?verbose]            for orchestrators
//!   /metrics                             Prometheus text
//!   /v1/alarms                           webhook of an outside monitor
//!   /v1/{metrics,logs,traces}            OTLP, also over gRPC; /api/v1/write is Prometheus remote write
//!   /v1/{batch,track,identify,..}        Segment's tracking API
//!   /flagd.*/..  /ofrep/v1/..            existing OpenFeature clients (see `fronts`)
//! ```
//!
//! With `flagd_ports` what flagd serves is also where its clients look for it, and nothing else is there.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use featureops_api::rpc::account_service_server::AccountServiceServer;
use featureops_api::rpc::administration_service_server::AdministrationServiceServer;
use featureops_api::rpc::ask_service_server::AskServiceServer;
use featureops_api::rpc::backup_service_server::BackupServiceServer;
use featureops_api::rpc::campaign_service_server::CampaignServiceServer;
use featureops_api::rpc::change_service_server::ChangeServiceServer;
use featureops_api::rpc::clock_service_server::ClockServiceServer;
use featureops_api::rpc::cluster_service_server::ClusterServiceServer;
use featureops_api::rpc::connector_service_server::ConnectorServiceServer;
use featureops_api::rpc::decision_service_server::DecisionServiceServer;
use featureops_api::rpc::environment_service_server::EnvironmentServiceServer;
use featureops_api::rpc::experiment_service_server::ExperimentServiceServer;
use featureops_api::rpc::flag_service_server::FlagServiceServer;
use featureops_api::rpc::guardrail_service_server::GuardrailServiceServer;
use featureops_api::rpc::history_service_server::HistoryServiceServer;
use featureops_api::rpc::impact_service_server::ImpactServiceServer;
use featureops_api::rpc::incident_service_server::IncidentServiceServer;
use featureops_api::rpc::insights_server::InsightsServer;
use featureops_api::rpc::layer_service_server::LayerServiceServer;
use featureops_api::rpc::ledger_service_server::LedgerServiceServer;
use featureops_api::rpc::load_service_server::LoadServiceServer;
use featureops_api::rpc::memory_service_server::MemoryServiceServer;
use featureops_api::rpc::metric_service_server::MetricServiceServer;
use featureops_api::rpc::model_service_server::ModelServiceServer;
use featureops_api::rpc::overview_service_server::OverviewServiceServer;
use featureops_api::rpc::rollout_service_server::RolloutServiceServer;
use featureops_api::rpc::schedule_service_server::ScheduleServiceServer;
use featureops_api::rpc::segment_service_server::SegmentServiceServer;
use featureops_api::rpc::stale_flag_service_server::StaleFlagServiceServer;
use featureops_api::rpc::summary_service_server::SummaryServiceServer;
use featureops_api::rpc::team_service_server::TeamServiceServer;
use featureops_api::rpc::telemetry_service_server::TelemetryServiceServer;
use featureops_api::rpc::token_service_server::TokenServiceServer;
use featureops_api::rpc::upgrade_service_server::UpgradeServiceServer;
use featureops_api::rpc::uplift_service_server::UpliftServiceServer;
use featureops_api::rpc::usage_service_server::UsageServiceServer;
use featureops_api::rpc::variation_service_server::VariationServiceServer;
use featureops_api::rpc::webhook_service_server::WebhookServiceServer;
use featureops_core::access::rules;
use featureops_core::limits::SMALL_BYTES_MAX;
use featureops_core::paths::PLAN_FILE;
use featureops_serving::host::Host;
use featureops_serving::transport::middleware::Front;
use featureops_serving::transport::routes::{flagd_ports, main_port};
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use crate::observe::doctor;
use crate::services::account::Accounts;
use crate::services::administration::Administration;
use crate::services::ask::Asks;
use crate::services::backup::Backups;
use crate::services::campaign::Campaigns;
use crate::services::change::Changes;
use crate::services::clock::Clocks;
use crate::services::cluster::Clusters;
use crate::services::connector::Connectors;
use crate::services::decision::Decisions;
use crate::services::environment::Environments;
use crate::services::experiment::Experiments;
use crate::services::flag::Flags;
use crate::services::guardrail::Guardrails;
use crate::services::health::Healths;
use crate::services::history::Histories;
use crate::services::impact::Impacts;
use crate::services::incident::Incidents;
use crate::services::insights::Analyses;
use crate::services::layer::Layers;
use crate::services::ledger::Ledgers;
use crate::services::load::Loads;
use crate::services::memory::Memories;
use crate::services::metric::Metrics;
use crate::services::model::Models;
use crate::services::overview::Overviews;
use crate::services::rollout::Rollouts;
use crate::services::schedule::Schedules;
use crate::services::segment::Segments;
use crate::services::stale::StaleFlags;
use crate::services::summary::Summaries;
use crate::services::team::Teams;
use crate::services::telemetry::Telemetries;
use crate::services::token::Tokens;
use crate::services::upgrade::Upgrades;
use crate::services::uplift::Uplifts;
use crate::services::usage::Usages;
use crate::services::webhook::Webhooks;

/// Names by which gRPC health is asked.
fn services() -> impl Iterator<Item = &'static str> {
    // These two have no health status of their own.
    const UNREPORTED: [&str; 2] = [
        "featureops.v1.TrackingService",
        "featureops.v1.RelayService",
    ];
    std::iter::once("").chain(rules::services().filter(|name| !UNREPORTED.contains(name)))
}

/// Tells gRPC health whether this node serves.
pub async fn set_serving(health: &HealthReporter, serves: bool) {
    use tonic_health::ServingStatus::{NotServing, Serving};
    for service in services() {
        health
            .set_service_status(service, if serves { Serving } else { NotServing })
            .await;
    }
}

/// A node's request handlers.
pub struct Ways {
    /// Everything, on the main port.
    pub main: Front,
    /// flagd's ports, in the order of [`featureops_serving::fronts::settings::Ports::all`], each with only its own routes.
    pub flagd: [Front; 4],
}

/// Builds a node's request handlers.
///
/// # Errors
/// The API's descriptors cannot be read.
pub fn ways(host: &Arc<Host>, health: &HealthReporter) -> Result<Ways, String> {
    featureops_serving::fronts::in_process::share_with_peers(host);
    let management = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz_as_flagd))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(host));
    let flagd = flagd_ports(host, &Routes::new(alive(host, health)), management);
    Ok(Ways {
        main: main_middleware(host, health)?,
        flagd,
    })
}

/// gRPC reflection. Built once per process, because it is the same for every node and takes longer than the
/// rest of startup.
static REFLECTION: LazyLock<Result<Routes, String>> = LazyLock::new(|| {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(featureops_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(featureops_api::flagd::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    let v1 = reflection().build_v1().map_err(|error| error.to_string())?;
    let v1alpha = reflection()
        .build_v1alpha()
        .map_err(|error| error.to_string())?;
    Ok(Routes::new(v1).add_service(v1alpha))
});

pub(crate) fn alive(host: &Arc<Host>, health: &HealthReporter) -> HealthServer<Healths> {
    let statuses = HealthService::from_health_reporter(health.clone());
    HealthServer::new(Healths {
        host: Arc::clone(host),
        statuses,
    })
}

fn main_middleware(host: &Arc<Host>, health: &HealthReporter) -> Result<Front, String> {
    let bytes = host.limits.request_bytes;

    // Only events, flags, flag sets and unit lists need large messages.
    let small = bytes.min(SMALL_BYTES_MAX);
    let accounts = Accounts::new(host.clone());
    let services = REFLECTION
        .clone()?
        .add_service(FlagServiceServer::new(Flags(host.clone())).max_decoding_message_size(bytes))
        .add_service(
            EnvironmentServiceServer::new(Environments(host.clone()))
                .max_decoding_message_size(bytes),
        )
        .add_service(AskServiceServer::new(Asks(host.clone())).max_decoding_message_size(bytes))
        .add_service(
            SegmentServiceServer::new(Segments(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(
            MetricServiceServer::new(Metrics(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            ExperimentServiceServer::new(Experiments(host.clone()))
                .max_decoding_message_size(small),
        )
        .add_service(
            CampaignServiceServer::new(Campaigns(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            TelemetryServiceServer::new(Telemetries(host.clone())).max_decoding_message_size(small),
        )
        .add_service(TeamServiceServer::new(Teams(host.clone())).max_decoding_message_size(bytes))
        .add_service(
            WebhookServiceServer::new(Webhooks(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            ChangeServiceServer::new(Changes(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(LayerServiceServer::new(Layers(host.clone())).max_decoding_message_size(small))
        .add_service(
            LedgerServiceServer::new(Ledgers(host.clone())).max_decoding_message_size(small),
        )
        .add_service(LoadServiceServer::new(Loads(host.clone())).max_decoding_message_size(bytes))
        .add_service(
            HistoryServiceServer::new(Histories(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(
            InsightsServer::new(Analyses::new(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            MemoryServiceServer::new(Memories(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(
            VariationServiceServer::new(Memories(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            UpliftServiceServer::new(Uplifts(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            SummaryServiceServer::new(Summaries(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            GuardrailServiceServer::new(Guardrails(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            RolloutServiceServer::new(Rollouts(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            IncidentServiceServer::new(Incidents(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            DecisionServiceServer::new(Decisions(host.clone())).max_decoding_message_size(small),
        )
        .add_service(UsageServiceServer::new(Usages(host.clone())).max_decoding_message_size(small))
        .add_service(ModelServiceServer::new(Models(host.clone())).max_decoding_message_size(small))
        .add_service(
            StaleFlagServiceServer::new(StaleFlags(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(
            ImpactServiceServer::new(Impacts(host.clone())).max_decoding_message_size(bytes),
        )
        .add_service(
            ScheduleServiceServer::new(Schedules(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            AdministrationServiceServer::new(Administration(host.clone()))
                .max_decoding_message_size(small),
        )
        .add_service(AccountServiceServer::new(accounts).max_decoding_message_size(small))
        .add_service(TokenServiceServer::new(Tokens(host.clone())).max_decoding_message_size(small))
        .add_service(
            OverviewServiceServer::new(Overviews(host.clone())).max_decoding_message_size(small),
        )
        .add_service(ClockServiceServer::new(Clocks(host.clone())).max_decoding_message_size(small))
        .add_service(
            ClusterServiceServer::new(Clusters(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            ConnectorServiceServer::new(Connectors(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            BackupServiceServer::new(Backups(host.clone())).max_decoding_message_size(small),
        )
        .add_service(
            UpgradeServiceServer::new(Upgrades(host.clone())).max_decoding_message_size(small),
        )
        .add_service(alive(host, health));

    let consequences = axum::middleware::from_fn_with_state(
        Arc::clone(host),
        crate::consequences::add_to_response,
    );
    let router = services
        .into_axum_router()
        .route(PLAN_FILE, crate::files::route(host));
    let services = Routes::from(router.layer(consequences));

    let plain = Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(host));

    Ok(main_port(host, services, plain))
}

async fn readyz(State(host): State<Arc<Host>>, uri: Uri) -> Response {
    let mut health = doctor::examine(&host);

    // This route takes no token.
    if host.access.has_tokens() {
        doctor::hide_flags(&mut health);
    }

    let status = if health.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };

    let verbose = uri
        .query()
        .is_some_and(|query| query.split('&').any(|part| part.starts_with("verbose")));
    let mut text = String::new();
    for check in &health.checks {
        if verbose && check.ok {
            text.push_str(&format!("[+] {}: {}\n", check.name, check.detail));
        } else if !check.ok && (verbose || !health.ready) {
            text.push_str(&format!(
                "[-] {}: {}\n    fix: {}\n",
                check.name, check.detail, check.remedy
            ));
        }
    }

    text.push_str(if health.ready {
        "ready\n"
    } else {
        "not ready\n"
    });

    (status, text).into_response()
}

/// Readiness in flagd's format.
async fn readyz_as_flagd(State(host): State<Arc<Host>>) -> StatusCode {
    if doctor::is_ready(&host) {
        StatusCode::OK
    } else {
        StatusCode::PRECONDITION_FAILED
    }
}

async fn metrics(State(host): State<Arc<Host>>) -> Response {
    let text = crate::observe::exposition::with_peers(&host).await;
    (
        [(
            header::CONTENT_TYPE,
            "text/plain; version=0.0.4; charset=utf-8",
        )],
        text,
    )
        .into_response()
}
