//! Reads and resolves incidents, and records the deploys and alerts that they refer to.

use std::sync::Arc;

use featureops_api::rpc::incident_service_server::IncidentService;
use featureops_automation::learning::record_id;
use featureops_core::access::grant::granted;
use featureops_core::names::check_flag_filter;
use featureops_core::page::Page;
use featureops_core::request::{Reply, required, text};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal, store};
use featureops_proto::v1::incident::State as Phase;
use featureops_proto::v1::{
    GetIncidentRequest, Incident, IncidentEvent, ListIncidentsRequest, ListIncidentsResponse,
    RecordIncidentEventRequest, ResolveIncidentRequest,
};
use featureops_proto::{timestamp, unix_ms};
use featureops_serving::host::Host;
use featureops_state::store::{Stored, put_record};
use prost::Message as _;
use tonic::{Code, Request, Response};

/// The service.
pub struct Incidents(pub Arc<Host>);

#[tonic::async_trait]
impl IncidentService for Incidents {
    async fn get_incident(&self, request: Request<GetIncidentRequest>) -> Reply<Incident> {
        Ok(Response::new(
            store::get(&self.0.replica, &request.get_ref().name)?.value,
        ))
    }

    async fn list_incidents(
        &self,
        request: Request<ListIncidentsRequest>,
    ) -> Reply<ListIncidentsResponse> {
        let replica = &self.0.replica;
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        check_flag_filter(&self.0, granted(&extensions), environment, &request.flag);
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["incidents", environment],
        )?;

        let before = page.before()?;
        let numbers = replica
            .read(|state| state.incident_numbers(environment))
            .into_iter();
        let found = numbers
            .filter(|number| before == 0 || *number < before)
            .filter_map(|number| {
                replica.read(|state| state.stored::<Incident>(environment, &number.to_string()))
            })
            .filter(|stored| request.flag.is_empty() || stored.value.flag == request.flag)
            .filter(|stored| request.state == 0 || stored.value.state == request.state);

        let (found, next_page_token) = page.cut_by(
            found,
            |stored| stored.id.clone(),
            |stored| stored.value.encoded_len(),
        );

        Ok(Response::new(ListIncidentsResponse {
            incidents: found.into_iter().map(|stored| stored.value).collect(),
            next_page_token,
        }))
    }

    async fn resolve_incident(&self, request: Request<ResolveIncidentRequest>) -> Reply<Incident> {
        let (from, request) = sent(request);
        let mut retries = 0..5;
        loop {
            let Stored {
                environment,
                id,
                value,
                etag,
                ..
            } = store::get::<Incident>(&self.0.replica, &request.name)?;

            if request.resolution.trim().is_empty() {
                return Err(refusal::invalid(
                    "resolution",
                    "",
                    "say what fixed it; similar incidents will show it",
                ));
            }

            let incident = Incident {
                state: Phase::Resolved.into(),
                resolution: text(&request.resolution, "resolution")?,
                resolved_by: Some(self.0.principal(&from)?),
                resolve_time: Some(timestamp(self.0.log_time_ms())),
                next_actions: Vec::new(),
                ..value
            };

            let command = put_record(&environment, &id, &incident, &etag);
            let write = Write::new(&from, &request.request_id, request.validate_only, command);
            match self
                .0
                .write(write, |state, _| {
                    state.stored::<Incident>(&environment, &id)
                })
                .await
            {
                // The leader updated the analysis meanwhile.
                Err(status) if status.code() == Code::Aborted && retries.next().is_some() => {}
                result => return Ok(Response::new(result?.value)),
            }
        }
    }

    async fn record_incident_event(
        &self,
        request: Request<RecordIncidentEventRequest>,
    ) -> Reply<IncidentEvent> {
        let (from, request) = sent(request);
        let environment = super::parent(&request.parent)?;
        let mut event = required(request.event, "event")?;
        if !matches!(event.kind.as_str(), "deploy" | "alert") {
            return Err(refusal::invalid(
                "event.kind",
                &event.kind,
                "must be deploy or alert",
            ));
        }

        if !(1..=1_000).contains(&event.description.len()) {
            return Err(refusal::invalid(
                "event.description",
                &event.description,
                "must have 1 to 1,000 bytes",
            ));
        }

        let now_ms = self.0.log_time_ms();
        event.time = Some(timestamp(
            event
                .time
                .as_ref()
                .map_or(now_ms, unix_ms)
                .clamp(0, now_ms.max(0)),
        ));

        // A retry must name the same record.
        let id = if request.request_id.is_empty() {
            record_id(&event.description, now_ms)
        } else {
            record_id(&request.request_id, 0)
        };

        let command = put_record(environment, &id, &event, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| {
                Some(state.stored::<IncidentEvent>(environment, &id)?.value)
            })
            .await
            .map(Response::new)
    }
}
