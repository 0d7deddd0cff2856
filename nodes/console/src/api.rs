//! Typed calls to the public API.

use std::sync::Arc;

use axum::http::{Request, Version, header};
use bytes::{Buf as _, Bytes};
use featureops_proto::v1;
use prost::Message;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use crate::{Backend, Result};

const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A request message, with its method and response.
pub trait Rpc: Message {
    const METHOD: &'static str;
    type Response: Message + Default;

    /// Makes a write safe to repeat.
    fn set_request_id(&mut self, _id: String) {}
}

/// The API as one user.
#[derive(Clone)]
pub struct Api {
    pub backend: Arc<dyn Backend>,
    /// Empty while authentication is off.
    pub token: String,
}

impl Api {
    /// Returns the response, or the first message of a stream.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.call_method(R::METHOD, request).await
    }

    pub async fn call_method<R: Rpc>(&self, method: &str, request: R) -> Result<R::Response> {
        let first = self.open(method, request.encode_to_vec()).await?.message().await?;
        let message = first.and_then(|bytes| R::Response::decode(bytes).ok());
        message.ok_or_else(|| Status::internal("The node's response could not be read. Try again."))
    }

    /// Returns the encoded responses.
    pub async fn open(&self, method: &str, message: Vec<u8>) -> Result<Streaming<Bytes>> {
        let mut request = Request::post(format!("/featureops.v1.{method}"))
            .version(Version::HTTP_2)
            .header(header::CONTENT_TYPE, "application/grpc");
        if !self.token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.token));
        }
        let frame = [[0].as_slice(), &(message.len() as u32).to_be_bytes(), &message].concat();
        let request = request
            .body(tonic::body::Body::new(axum::body::Body::from(frame)))
            .map_err(|_| Status::unauthenticated("This is not a token. Tokens start with fo_."))?;
        let (head, body) = self.backend.call(request).await.into_parts();
        match Status::from_header_map(&head.headers) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(Streaming::new_response(Encoded, body, head.status, None, Some(RESPONSE_BYTES_MAX))),
        }
    }
}

struct Encoded;

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}

macro_rules! methods {
    ($($method:literal: $request:ident => $response:ident $(, $id:ident)?;)*) => {
        $(impl Rpc for v1::$request {
            const METHOD: &'static str = $method;
            type Response = v1::$response;
            $(fn set_request_id(&mut self, id: String) { self.$id = id; })?
        })*

        #[cfg(test)]
        const DECLARED: &[[&str; 3]] = &[$([$method, stringify!($request), stringify!($response)]),*];
    };
}

methods! {
    "AdministrationService/TripFlag": TripFlagRequest => Flag, request_id;
    "AdministrationService/ResumeFlag": ResumeFlagRequest => Flag, request_id;
    "AdministrationService/GetOversight": GetOversightRequest => Oversight;
    "AdministrationService/SetOversight": SetOversightRequest => Oversight, request_id;
    "AdministrationService/SetFlagAutonomy": SetFlagAutonomyRequest => Flag, request_id;
    "AdministrationService/ListAudit": ListAuditRequest => ListAuditResponse;
    "AdministrationService/VerifyAudit": VerifyAuditRequest => VerifyAuditResponse;
    "AdministrationService/GetNodeHealth": GetNodeHealthRequest => NodeHealth;
    "AskService/Ask": AskRequest => AskResponse;
    "AskService/ApplyPlan": ApplyPlanRequest => ApplyPlanResponse, request_id;
    "CampaignService/CreateCampaign": CreateCampaignRequest => Campaign, request_id;
    "CampaignService/GetCampaign": GetCampaignRequest => Campaign;
    "CampaignService/ListCampaigns": ListCampaignsRequest => ListCampaignsResponse;
    "CampaignService/PauseCampaign": ChangeCampaignRequest => Campaign, request_id;
    "CampaignService/ReviewCampaign": ReviewCampaignRequest => Campaign, request_id;
    "CampaignService/GetDecisionDigest": GetDecisionDigestRequest => DecisionDigest;
    "ChangeService/SubmitChange": SubmitChangeRequest => ChangeRequest, request_id;
    "ChangeService/GetChange": GetChangeRequest => ChangeRequest;
    "ChangeService/ListChanges": ListChangesRequest => ListChangesResponse;
    "ChangeService/ApproveChange": ReviewChangeRequest => ChangeRequest, request_id;
    "ChangeService/GetChangePolicy": GetChangePolicyRequest => ChangePolicy;
    "ChangeService/SetChangePolicy": SetChangePolicyRequest => ChangePolicy, request_id;
    "ClusterService/GetCluster": GetClusterRequest => Cluster;
    "ConnectorService/ListConnectors": ListConnectorsRequest => ListConnectorsResponse;
    "DecisionService/GetDecision": GetDecisionRequest => Decision;
    "DecisionService/ListDecisions": ListDecisionsRequest => ListDecisionsResponse;
    "DecisionService/ApproveDecision": ApproveDecisionRequest => Decision, request_id;
    "DecisionService/RejectDecision": RejectDecisionRequest => Decision, request_id;
    "DecisionService/RevertDecision": RevertDecisionRequest => Decision, request_id;
    "DecisionService/ReplayDecision": ReplayDecisionRequest => ReplayDecisionResponse;
    "EnvironmentService/SetEnvironment": SetEnvironmentRequest => Environment, request_id;
    "EnvironmentService/ImportFlags": ImportFlagsRequest => ImportFlagsResponse, request_id;
    "EnvironmentService/PromoteFlags": PromoteFlagsRequest => PromoteFlagsResponse, request_id;
    "EvaluationService/Explain": ExplainRequest => ExplainResponse;
    "ExperimentService/ListExperiments": ListExperimentsRequest => ListExperimentsResponse;
    "ExperimentService/CreateExperiment": CreateExperimentRequest => Experiment, request_id;
    "ExperimentService/GetExperiment": GetExperimentRequest => Experiment;
    "ExperimentService/UpdateExperiment": UpdateExperimentRequest => Experiment, request_id;
    "ExperimentService/DiscardExperiment": DiscardExperimentRequest => DiscardExperimentResponse, request_id;
    "ExperimentService/StartExperiment": StartExperimentRequest => Experiment, request_id;
    "ExperimentService/PauseExperiment": PauseExperimentRequest => Experiment, request_id;
    "ExperimentService/StopExperiment": StopExperimentRequest => Experiment, request_id;
    "ExperimentService/GetExperimentStatus": GetExperimentStatusRequest => ExperimentStatus;
    "ExperimentService/SetAllocation": SetAllocationRequest => Experiment, request_id;
    "ExperimentService/SetLayerShare": SetLayerShareRequest => Experiment, request_id;
    "FlagService/GetFlag": GetFlagRequest => Flag;
    "FlagService/SetFlag": SetFlagRequest => Flag, request_id;
    "FlagService/ArchiveFlag": ArchiveFlagRequest => Flag, request_id;
    "FlagService/RevertFlag": RevertFlagRequest => Flag, request_id;
    "FlagService/ListFlagVersions": ListFlagVersionsRequest => ListFlagVersionsResponse;
    "FlagService/ListFlags": ListFlagsRequest => ListFlagsResponse;
    "GuardrailService/SetGuard": SetGuardRequest => Guard, request_id;
    "GuardrailService/GetGuard": GetGuardRequest => Guard;
    "GuardrailService/ListGuards": ListGuardsRequest => ListGuardsResponse;
    "GuardrailService/DeleteGuard": DeleteGuardRequest => DeleteGuardResponse, request_id;
    "HistoryService/GetHistory": GetHistoryRequest => History;
    "HistoryService/SetHistory": SetHistoryRequest => History, request_id;
    "HistoryService/QueryExperiment": QueryExperimentRequest => QueryResult;
    "HistoryService/ListEvents": ListEventsRequest => ListEventsResponse;
    "HistoryService/TailEvents": TailEventsRequest => TailEventsResponse;
    "ImpactService/AssessImpact": AssessImpactRequest => ImpactAssessment;
    "ImpactService/GetContextSample": GetContextSampleRequest => ContextSample;
    "ImpactService/SetContextSample": SetContextSampleRequest => ContextSample, request_id;
    "IncidentService/GetIncident": GetIncidentRequest => Incident;
    "IncidentService/ListIncidents": ListIncidentsRequest => ListIncidentsResponse;
    "IncidentService/ResolveIncident": ResolveIncidentRequest => Incident, request_id;
    "Insights/AnalyzeExperiment": AnalyzeExperimentRequest => ExperimentAnalysis;
    "Insights/CheckExperiment": CheckExperimentRequest => ExperimentCheck;
    "LayerService/ListLayers": ListLayersRequest => ListLayersResponse;
    "LayerService/SetLayer": SetLayerRequest => Layer, request_id;
    "LayerService/DeleteLayer": DeleteLayerRequest => DeleteLayerResponse, request_id;
    "LayerService/ListHoldouts": ListHoldoutsRequest => ListHoldoutsResponse;
    "LayerService/SetHoldout": SetHoldoutRequest => Holdout, request_id;
    "LayerService/DeleteHoldout": DeleteHoldoutRequest => DeleteHoldoutResponse, request_id;
    "LedgerService/GetExperimentSeries": GetExperimentSeriesRequest => ExperimentSeries;
    "MemoryService/SearchMemory": SearchMemoryRequest => MemoryMatches;
    "MemoryService/FindSimilarExperiments": FindSimilarExperimentsRequest => MemoryMatches;
    "MemoryService/GetMemoryStats": GetMemoryStatsRequest => MemoryStats;
    "MemoryService/DesignExperiment": DesignExperimentRequest => GoalDesign;
    "MetricService/GetMetric": GetMetricRequest => Metric;
    "MetricService/ListMetrics": ListMetricsRequest => ListMetricsResponse;
    "MetricService/SetMetric": SetMetricRequest => Metric, request_id;
    "ModelService/ListModels": ListModelsRequest => ListModelsResponse;
    "ModelService/TrainModel": TrainModelRequest => Model, request_id;
    "ModelService/RollbackModel": RollbackModelRequest => Model, request_id;
    "OverviewService/GetCaller": GetCallerRequest => Caller;
    "OverviewService/GetOverview": GetOverviewRequest => Overview;
    "OverviewService/ListFlagMatches": ListFlagMatchesRequest => ListFlagMatchesResponse;
    "OverviewService/GetAllocationHistory": GetAllocationHistoryRequest => AllocationHistory;
    "OverviewService/GetSampleSize": GetSampleSizeRequest => SampleSizeEstimate;
    "OverviewService/WatchRevision": WatchRevisionRequest => ClusterRevision;
    "ScheduleService/ListSchedules": ListSchedulesRequest => ListSchedulesResponse;
    "ScheduleService/CancelSchedule": CancelScheduleRequest => Schedule, request_id;
    "SegmentService/GetSegment": GetSegmentRequest => Segment;
    "SegmentService/ListSegments": ListSegmentsRequest => ListSegmentsResponse;
    "SegmentService/SetSegment": SetSegmentRequest => Segment, request_id;
    "SegmentService/DeleteSegment": DeleteSegmentRequest => DeleteSegmentResponse, request_id;
    "SegmentService/UpdateSegmentUnits": UpdateSegmentUnitsRequest => UpdateSegmentUnitsResponse, request_id;
    "SegmentService/TestSegment": TestSegmentRequest => TestSegmentResponse;
    "StaleFlagService/GetStaleReport": GetStaleReportRequest => StaleReport;
    "StaleFlagService/GetWeeklyStaleReport": GetWeeklyStaleReportRequest => StaleReport;
    "StaleFlagService/ExplainStaleFlag": ExplainStaleFlagRequest => StaleAssessment;
    "StaleFlagService/KeepFlag": KeepFlagRequest => CleanupDecision, request_id;
    "SummaryService/GetExperimentSummary": GetExperimentSummaryRequest => ExperimentSummary;
    "TelemetryService/GetTelemetry": GetTelemetryRequest => TelemetryReport;
    "TokenService/CreateToken": CreateTokenRequest => CreateTokenResponse, request_id;
    "TokenService/GetToken": GetTokenRequest => Token;
    "TokenService/ListTokens": ListTokensRequest => ListTokensResponse;
    "TokenService/RevokeToken": RevokeTokenRequest => RevokeTokenResponse, request_id;
    "UpliftService/TrainUplift": TrainUpliftRequest => Uplift, request_id;
    "UpliftService/GetUplift": GetUpliftRequest => Uplift;
    "UsageService/GetFlagUsage": GetFlagUsageRequest => FlagUsage;
    "UsageService/ListFlagUsage": ListFlagUsageRequest => ListFlagUsageResponse;
    "VariationService/GenerateVariations": GenerateVariationsRequest => VariationSet;
    "WebhookService/CreateWebhook": CreateWebhookRequest => Webhook, request_id;
    "WebhookService/ListWebhooks": ListWebhooksRequest => ListWebhooksResponse;
    "WebhookService/DeleteWebhook": DeleteWebhookRequest => Webhook, request_id;
    "WebhookService/PingWebhook": PingWebhookRequest => Webhook, request_id;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_matches_the_protobuf_descriptors() {
        let files = prost_types::FileDescriptorSet::decode(featureops_proto::DESCRIPTORS).unwrap().file;
        for [path, request, response] in DECLARED {
            let (service, method) = path.split_once('/').unwrap();
            let service = files
                .iter()
                .flat_map(|file| &file.service)
                .find(|known| known.name() == service)
                .expect(path);
            let method = service.method.iter().find(|known| known.name() == method).expect(path);
            assert_eq!(method.input_type(), format!(".featureops.v1.{request}"));
            assert_eq!(method.output_type(), format!(".featureops.v1.{response}"));
        }
    }
}
