//! Decisions: read, listed, resolved by a person, replayed.

use std::sync::Arc;

use featureops_api::rpc::decision_service_server::DecisionService;
use featureops_automation::insights::attention;
use featureops_automation::tasks::owners;
use featureops_core::access::grant::granted;
use featureops_core::names::check_flag_filter;
use featureops_core::page::Page;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, name, named_decision, text};
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal};
use featureops_decision::policies::promotion;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self, entry};
use featureops_proto::v1::{
    ApproveDecisionRequest, Decision, GetDecisionRequest, ListDecisionsRequest,
    ListDecisionsResponse, RejectDecisionRequest, ReplayDecisionRequest, ReplayDecisionResponse,
    RevertDecisionRequest, decision,
};
use featureops_proto::{Collection, ErrorCode, Name, id_of};
use featureops_serving::host::Host;
use tonic::{Request, Response, Status};

/// The service.
pub struct Decisions(pub Arc<Host>);

impl Decisions {
    fn find(&self, text: &str) -> Result<Decision, Status> {
        let parsed = name(text, Collection::Decisions, "name")?;
        if parsed.id.parse::<u64>().is_err() {
            return Err(refusal::invalid(
                "name",
                text,
                "must end with a decision's number",
            ));
        }
        let found = self.0.replica.read(|state| named_decision(state, text));
        found.ok_or_else(|| refusal::not_found("name", text))
    }

    /// Refuses a proposal to ship that a fresh result no longer supports.
    async fn check_promotion(&self, proposal: &Decision) -> Result<(), Status> {
        let is_promotion =
            proposal.action() == decision::Action::Promote && proposal.policy == promotion::POLICY;
        if !is_promotion || proposal.status() != decision::Status::Proposed {
            return Ok(());
        }
        let Ok(name) = Name::parse(&proposal.experiment, Collection::Experiments) else {
            return Ok(());
        };
        featureops_automation::results::freshen(&self.0.automation, name.environment, name.id)
            .await;
        let objection = self
            .0
            .replica
            .read(|state| attention::objection(state, proposal));

        objection.map_err(|error| refusal::not_now(error.to_string()))?.map_or(Ok(()), |reason| {
            let message = format!(
                "the result has changed since this was proposed. {reason} Reject the proposal, or ship the variant by hand"
        );
        let hint = format!("ship anyway with 'featureops experiment stop {} --ship {}'", name.id, proposal.variant);

            Err(refusal::coded(ErrorCode::StaleDecision, message).hint(hint))
        })
    }

    async fn resolve(
        &self,
        from: &Sent,
        resolution: Resolution,
        decision: String,
        note: String,
        request_id: String,
        validate_only: bool,
    ) -> Reply<Decision> {
        let found = self.find(&decision)?;
        if resolution == Resolution::Approve {
            Box::pin(self.check_promotion(&found)).await?;
        }
        let command = entry::Command::ResolveDecision(log::ResolveDecision {
            name: decision.clone(),
            resolution: resolution.into(),
            note: text(&note, "note")?,
        });

        let write = Write::new(from, &request_id, validate_only, command);
        self.0
            .write(write, |state, _| named_decision(state, &decision))
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl DecisionService for Decisions {
    async fn get_decision(&self, request: Request<GetDecisionRequest>) -> Reply<Decision> {
        self.find(&request.into_inner().name).map(Response::new)
    }

    async fn list_decisions(
        &self,
        request: Request<ListDecisionsRequest>,
    ) -> Reply<ListDecisionsResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        check_flag_filter(&self.0, granted(&extensions), environment, &request.flag);
        let status = decision::Status::try_from(request.status).map_err(|_| {
            refusal::invalid(
                "status",
                request.status,
                "is not a decision status; omit it to list all",
            )
        })?;

        if request.flag.len() > 128 {
            return Err(refusal::invalid(
                "flag",
                &request.flag,
                "is not a valid flag key",
            ));
        }

        let scope = [
            "decisions",
            environment,
            &request.flag,
            status.as_str_name(),
        ];

        let page = Page::of(request.page_size, &request.page_token, &scope)?;
        page.before()?;
        let read = |before: &str, limit| {
            let before = before.parse().unwrap_or_default();
            self.0
                .replica
                .read(|state| state.decisions(environment, &request.flag, before, limit, status))
        };

        let (decisions, next_page_token) = page.read_where(
            read,
            |decision| id_of(&decision.name, Collection::Decisions).to_owned(),
            |decision| super::sees(&extensions, &decision.flag),
        );
        Ok(Response::new(ListDecisionsResponse {
            decisions,
            next_page_token,
        }))
    }

    async fn approve_decision(&self, request: Request<ApproveDecisionRequest>) -> Reply<Decision> {
        let (from, request) = sent(request);

        self.resolve(
            &from,
            Resolution::Approve,
            request.name,
            request.note,
            request.request_id,
            request.validate_only,
        )
        .await
    }

    async fn reject_decision(&self, request: Request<RejectDecisionRequest>) -> Reply<Decision> {
        let (from, request) = sent(request);

        self.resolve(
            &from,
            Resolution::Reject,
            request.name,
            request.note,
            request.request_id,
            request.validate_only,
        )
        .await
    }

    async fn revert_decision(&self, request: Request<RevertDecisionRequest>) -> Reply<Decision> {
        let (from, request) = sent(request);

        self.resolve(
            &from,
            Resolution::Revert,
            request.name,
            request.note,
            request.request_id,
            request.validate_only,
        )
        .await
    }

    async fn replay_decision(
        &self,
        request: Request<ReplayDecisionRequest>,
    ) -> Reply<ReplayDecisionResponse> {
        let recorded = self.find(&request.into_inner().name)?;
        self.0
            .beside(move || owners::replay(recorded))
            .await
            .map(Response::new)
    }
}
