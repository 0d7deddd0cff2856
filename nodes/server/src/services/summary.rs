//! The summaries of ended experiments, the query over all experiments, and the conclusions that people write.

use std::sync::Arc;

use featureops_api::rpc::summary_service_server::SummaryService;
use featureops_automation::insights::overall;
use featureops_automation::memory;
use featureops_automation::memory::query::{self, Reader, Sees};
use featureops_core::access::grant::{check, granted};
use featureops_core::names::check_flag_filter;
use featureops_core::request::{Reply, name};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal, store};
use featureops_proto::v1::{
    ConcludeExperimentRequest, ExperimentConclusion, ExperimentSummary, FindExperimentsRequest,
    FindExperimentsResponse, GetExperimentSummaryRequest, ListExperimentSummariesRequest,
    ListExperimentSummariesResponse,
};
use featureops_proto::{Collection, ErrorCode};
use featureops_serving::host::Host;
use featureops_state::store::{ABSENT, put_record};
use tonic::{Request, Response};

const MAX_TEXT_BYTES: usize = 2_000;

/// The service.
pub struct Summaries(pub Arc<Host>);

impl Summaries {
    fn up_to_date(&self, environment: &str, summary: ExperimentSummary) -> ExperimentSummary {
        let replica = &self.0.replica;
        let mut summary =
            replica.read(|state| memory::summary::up_to_date(state, environment, summary));
        if let (Some(experiment), Some(analysis)) = (&summary.experiment, &mut summary.analysis) {
            overall::add_to_analysis(experiment, analysis);
        }
        summary
    }
}

#[tonic::async_trait]
impl SummaryService for Summaries {
    async fn get_experiment_summary(
        &self,
        request: Request<GetExperimentSummaryRequest>,
    ) -> Reply<ExperimentSummary> {
        let summary = store::get(&self.0.replica, &request.get_ref().name)?;
        check(
            granted(request.extensions()),
            &summary.environment,
            flag_of(&summary.value),
        )?;
        Ok(Response::new(
            self.up_to_date(&summary.environment, summary.value),
        ))
    }

    async fn find_experiments(
        &self,
        request: Request<FindExperimentsRequest>,
    ) -> Reply<FindExperimentsResponse> {
        let sees = granted(request.extensions())
            .filter(|grant| grant.check_all_flags().is_err())
            .cloned()
            .map(|grant| -> Sees { Box::new(move |flag: &str| grant.covers_flag(flag)) });

        let caller = self
            .0
            .principal_of(granted(request.extensions()), request.metadata());
        let id = caller.map(|principal| principal.id).unwrap_or_default();
        let reader = Reader { id, sees };
        query::find(&self.0, request.into_inner(), reader)
            .await
            .map(Response::new)
    }

    async fn conclude_experiment(
        &self,
        request: Request<ConcludeExperimentRequest>,
    ) -> Reply<ExperimentConclusion> {
        let (from, request) = sent(request);
        let name = name(&request.name, Collection::Experiments, "name")?;
        for (field, text) in [
            ("conclusion", request.conclusion()),
            ("learned", request.learned()),
        ] {
            if text.len() > MAX_TEXT_BYTES {
                return Err(refusal::invalid(
                    field,
                    "",
                    "exceeds 2,000 bytes; shorten it, or link to a longer report",
                ));
            }
        }

        let replica = &self.0.replica;
        let experiment = replica.read(|state| state.experiment(name.environment, name.id));
        let experiment = experiment.ok_or_else(|| refusal::not_found("name", &request.name))?;
        if experiment.start_time.is_none() {
            let message = format!(
                "'{}' has not started, so there is nothing to conclude",
                name.id
            );
            return Err(refusal::coded(ErrorCode::WrongState, message));
        }

        let (earlier, etag) = match replica.read(|state| state.stored(name.environment, name.id)) {
            Some(stored) => (stored.value, stored.etag),
            None => (ExperimentConclusion::default(), ABSENT.to_owned()),
        };
        let record = ExperimentConclusion {
            conclusion: request.conclusion.unwrap_or(earlier.conclusion),
            learned: request.learned.unwrap_or(earlier.learned),
        };

        let command = put_record(name.environment, name.id, &record, &etag);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| {
                state.conclusion(name.environment, name.id)
            })
            .await
            .map(Response::new)
    }

    async fn list_experiment_summaries(
        &self,
        request: Request<ListExperimentSummariesRequest>,
    ) -> Reply<ListExperimentSummariesResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        check_flag_filter(&self.0, granted(&extensions), environment, &request.flag);
        let keep = |summary: &ExperimentSummary| {
            let flag = flag_of(summary);
            (request.flag.is_empty() || request.flag == flag) && super::sees(&extensions, flag)
        };

        let (summaries, next_page_token) = store::list(
            &self.0.replica,
            environment,
            request.page_size,
            &request.page_token,
            keep,
        )?;

        Ok(Response::new(ListExperimentSummariesResponse {
            summaries: summaries
                .into_iter()
                .map(|summary| self.up_to_date(environment, summary))
                .collect(),
            next_page_token,
        }))
    }
}

fn flag_of(summary: &ExperimentSummary) -> &str {
    summary
        .experiment
        .as_ref()
        .map_or("", |experiment| &experiment.flag)
}
