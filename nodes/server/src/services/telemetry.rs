//! Shows received telemetry and changes its settings.

use std::sync::Arc;

use featureops_api::rpc::telemetry_service_server::TelemetryService;
use featureops_core::offload;
use featureops_proto::environment_of;
use featureops_proto::v1::{
    GetTelemetryRequest, GetTelemetrySettingsRequest, SetTelemetrySettingsRequest, TelemetryReport,
    TelemetrySettings,
};
use featureops_state::State;
use featureops_state::store::{CLUSTER, put_record};
use featureops_state::telemetry::SETTINGS_ID;
use tonic::{Request, Response, Status};

use crate::host::{Host, Write};
use crate::services::sent::sent;
use crate::telemetry::report::report;
use crate::{refusal, services, telemetry};

pub struct Telemetries(pub Arc<Host>);

#[tonic::async_trait]
impl TelemetryService for Telemetries {
    async fn get_telemetry(
        &self,
        request: Request<GetTelemetryRequest>,
    ) -> Result<Response<TelemetryReport>, Status> {
        let request = request.into_inner();
        telemetry::flush(&self.0).await;
        let work = move |host: &Host| {
            let environment = environment_of(&request.parent).map_err(refusal::bad_name("parent"))?;
            // A copy, so that a long report does not delay writes.
            let state = host.replica.copy();
            if !request.flag.is_empty() && state.flag(environment, &request.flag).is_none() {
                return Err(refusal::not_found("flag", &request.flag));
            }
            Ok(report(&state, environment, &request))
        };
        offload(&self.0, work).await.map(Response::new)
    }

    async fn get_telemetry_settings(
        &self,
        _: Request<GetTelemetrySettingsRequest>,
    ) -> Result<Response<TelemetrySettings>, Status> {
        Ok(Response::new(self.0.replica.read(State::telemetry_settings)))
    }

    async fn set_telemetry_settings(
        &self,
        request: Request<SetTelemetrySettingsRequest>,
    ) -> Result<Response<TelemetrySettings>, Status> {
        let (from, request) = sent(request);
        let mut settings = services::required(request.settings, "settings")?;
        let current = self.0.replica.read(State::telemetry_settings);
        if settings.period_seconds == 0 {
            settings.period_seconds = current.period_seconds;
        }
        if settings.segment_attributes.is_empty() {
            settings.segment_attributes = current.segment_attributes;
        }
        settings.segment_attributes.sort();
        settings.segment_attributes.dedup();
        let command = put_record(CLUSTER, SETTINGS_ID, &settings, "");
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command,
        };
        self.0.write(write, |state, _| Some(state.telemetry_settings())).await.map(Response::new)
    }
}
