//! Lists and resets connectors.

use std::sync::Arc;

use featureops_api::rpc::connector_service_server::ConnectorService;
use featureops_proto::log::ConnectorCheckpoint;
use featureops_proto::v1::{
    ListConnectorsRequest, ListConnectorsResponse, ResetConnectorRequest, ResetConnectorResponse,
};
use featureops_state::store::{delete_record, parse_record_name};
use tonic::{Request, Response, Status};

use crate::host::{Host, Write};
use crate::services::sent::sent;
use crate::{connectors, refusal};

/// The service.
pub struct Connectors(pub Arc<Host>);

#[tonic::async_trait]
impl ConnectorService for Connectors {
    async fn list_connectors(
        &self,
        _: Request<ListConnectorsRequest>,
    ) -> Result<Response<ListConnectorsResponse>, Status> {
        Ok(Response::new(ListConnectorsResponse { connectors: connectors::status(&self.0) }))
    }

    async fn reset_connector(
        &self,
        request: Request<ResetConnectorRequest>,
    ) -> Result<Response<ResetConnectorResponse>, Status> {
        let (from, request) = sent(request);
        let (environment, id) = parse_record_name::<ConnectorCheckpoint>(&request.name)
            .map_err(|error| refusal::refused(&error))?;
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command: delete_record::<ConnectorCheckpoint>(environment, id, ""),
        };
        self.0.write(write, |_, _| Some(Response::new(ResetConnectorResponse {}))).await
    }
}
