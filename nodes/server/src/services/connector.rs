//! Lists and resets connectors.

use std::sync::Arc;

use featureops_api::rpc::connector_service_server::ConnectorService;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::log::ConnectorCheckpoint;
use featureops_proto::v1::{
    ListConnectorsRequest, ListConnectorsResponse, ResetConnectorRequest, ResetConnectorResponse,
};
use featureops_serving::connectors;
use featureops_serving::host::Host;
use featureops_state::store::parse_record_name;
use tonic::{Request, Response};

/// The service.
pub struct Connectors(pub Arc<Host>);

#[tonic::async_trait]
impl ConnectorService for Connectors {
    async fn list_connectors(
        &self,
        _: Request<ListConnectorsRequest>,
    ) -> Reply<ListConnectorsResponse> {
        Ok(Response::new(ListConnectorsResponse {
            connectors: connectors::status(&self.0),
        }))
    }

    async fn reset_connector(
        &self,
        request: Request<ResetConnectorRequest>,
    ) -> Reply<ResetConnectorResponse> {
        let (from, request) = sent(request);
        let (environment, id) = parse_record_name::<ConnectorCheckpoint>(&request.name)
            .map_err(|error| refusal::refused(&error))?;
        let command = connectors::reset::command(&self.0, environment, id, &request.topics)?;
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(Response::new(ResetConnectorResponse {})))
            .await
    }
}
