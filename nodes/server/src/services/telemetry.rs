//! Shows received telemetry and changes its settings.

use std::sync::Arc;

use featureops_api::rpc::telemetry_service_server::TelemetryService;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_core::{Write, refusal, request};
use featureops_proto::v1::{
    GetTelemetryRequest, GetTelemetrySettingsRequest, SetTelemetrySettingsRequest, TelemetryReport,
    TelemetrySettings,
};
use featureops_serving::host::Host;
use featureops_serving::telemetry;
use featureops_serving::telemetry::report::report;
use featureops_state::State;
use featureops_state::store::{CLUSTER, put_record};
use featureops_state::telemetry::SETTINGS_ID;
use tonic::{Request, Response};

pub struct Telemetries(pub Arc<Host>);

#[tonic::async_trait]
impl TelemetryService for Telemetries {
    async fn get_telemetry(&self, request: Request<GetTelemetryRequest>) -> Reply<TelemetryReport> {
        let request = request.into_inner();
        telemetry::flush(&self.0).await;
        let work = move |host: &Host| {
            let environment = super::parent(&request.parent)?;
            // A copy, so that a long report does not delay writes.
            let state = host.replica.copy();
            if !request.flag.is_empty() && state.flag(environment, &request.flag).is_none() {
                return Err(refusal::not_found("flag", &request.flag));
            }
            Ok(report(&state, environment, &request))
        };
        super::report(&self.0, work).await
    }

    async fn get_telemetry_settings(
        &self,
        _: Request<GetTelemetrySettingsRequest>,
    ) -> Reply<TelemetrySettings> {
        Ok(Response::new(
            self.0.replica.read(State::telemetry_settings),
        ))
    }

    async fn set_telemetry_settings(
        &self,
        request: Request<SetTelemetrySettingsRequest>,
    ) -> Reply<TelemetrySettings> {
        let (from, request) = sent(request);
        let mut settings = request::required(request.settings, "settings")?;
        let current = self.0.replica.read(State::telemetry_settings);
        if settings.period_seconds == 0 {
            settings.period_seconds = current.period_seconds;
        }
        if settings.segment_attributes.is_empty() {
            settings.segment_attributes = current.segment_attributes;
        }
        if settings.trace_memory_mib == 0 {
            settings.trace_memory_mib = current.trace_memory_mib;
        }
        settings.segment_attributes.sort();
        settings.segment_attributes.dedup();
        let command = put_record(CLUSTER, SETTINGS_ID, &settings, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| Some(state.telemetry_settings()))
            .await
            .map(Response::new)
    }
}
