//! Sets, reads and removes the guardrails of flags.

use std::sync::Arc;

use featureops_api::rpc::guardrail_service_server::GuardrailService;
pub use featureops_core::definition::guard as definition;
use featureops_core::offload;
use featureops_core::replication::freshness;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::{
    DeleteGuardRequest, DeleteGuardResponse, GetGuardRequest, Guard, ListGuardsRequest, ListGuardsResponse,
    SetGuardRequest,
};
use featureops_proto::{ErrorCode, environment_of};
use featureops_state::State;
use featureops_state::guards::EVIDENCE_LEVEL;
use featureops_state::guards::rules::is_extended;
use featureops_state::store::{delete_record, parse_record_name, put_record};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::access::grant::{check, granted};
use crate::guard::{health, status};
use crate::host::{Host, Write};
use crate::refusal;
use crate::services::page::Page;
use crate::services::required;
use crate::services::sent::sent;

/// The service.
pub struct Guardrails(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    parse_record_name::<Guard>(name).map_err(|error| refusal::refused(&error))
}

/// The command that a request stands for.
///
/// # Errors
/// The guard is missing or its name is malformed.
pub fn set_command(request: &SetGuardRequest) -> Result<Command, Status> {
    let guard = definition(required(request.guard.clone(), "guard")?);
    let (environment, flag) = parse(&guard.name)?;
    Ok(put_record(environment, flag, &guard, &request.etag))
}

#[tonic::async_trait]
impl GuardrailService for Guardrails {
    async fn set_guard(&self, request: Request<SetGuardRequest>) -> Result<Response<Guard>, Status> {
        let (from, mut request) = sent(request);
        let guard = required(request.guard.take(), "guard")?;
        let name = guard.name.clone();
        let (environment, flag) = parse(&name)?;
        check(from.grant.as_ref(), environment, flag)?;
        if guard.rules.iter().any(is_extended) && self.0.replica.read(State::feature_level) < EVIDENCE_LEVEL {
            let message = format!(
                "this guardrail's options need feature level {EVIDENCE_LEVEL}; see 'featureops upgrade plan'"
            );
            return Err(refusal::coded(ErrorCode::FeatureLevelTooLow, message));
        }
        // A metric that was just defined on another node decides the source.
        Box::pin(freshness::publish(&self.0)).await.ok();
        request.guard = Some(self.0.replica.read(|state| state.pinned_guard(environment, flag, guard)));
        let command = set_command(&request)?;
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command,
        };
        self.0.write(write, |state, _| status::describe(state, environment, flag)).await.map(Response::new)
    }

    async fn get_guard(&self, request: Request<GetGuardRequest>) -> Result<Response<Guard>, Status> {
        let (_, extensions, GetGuardRequest { name }) = request.into_parts();
        let (environment, flag) = parse(&name)?;
        check(granted(&extensions), environment, flag)?;
        let guard = self.0.replica.read(|state| status::describe(state, environment, flag));
        let mut guard = guard.ok_or_else(|| refusal::not_found("name", &name))?;
        let (environment, flag) = (environment.to_owned(), flag.to_owned());
        let measured = offload(&self.0, move |host| {
            status::measure(host, &environment, &flag, guard.status.get_or_insert_default());
            Ok(guard)
        });
        measured.await.map(Response::new)
    }

    async fn list_guards(
        &self,
        request: Request<ListGuardsRequest>,
    ) -> Result<Response<ListGuardsResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let environment = environment_of(&request.parent).map_err(refusal::bad_name("parent"))?;
        let page = Page::of(request.page_size, &request.page_token, &["guards", environment])?;
        let flags = self.0.replica.read(State::guarded_flags).into_iter().filter(|(own, flag)| {
            own == environment
                && *flag > page.after
                && granted(&extensions).is_none_or(|grant| grant.covers_flag(flag))
        });
        let dropped = self.0.replica.read(|state| health::dropped_telemetry(state, environment));
        let guards = flags.filter_map(|(_, flag)| {
            let mut guard = self.0.replica.read(|state| status::describe(state, environment, &flag))?;
            guard
                .status
                .as_mut()?
                .notes
                .extend(dropped.iter().map(|dropped| format!("In this environment, {dropped}.")));
            Some((guard, flag))
        });
        let (guards, next_page_token) =
            page.cut_by(guards, |(_, flag)| flag.clone(), |(guard, _)| guard.encoded_len());
        Ok(Response::new(ListGuardsResponse {
            guards: guards.into_iter().map(|(guard, _)| guard).collect(),
            next_page_token,
        }))
    }

    async fn delete_guard(
        &self,
        request: Request<DeleteGuardRequest>,
    ) -> Result<Response<DeleteGuardResponse>, Status> {
        let (from, request) = sent(request);
        let (environment, flag) = parse(&request.name)?;
        check(from.grant.as_ref(), environment, flag)?;
        let command = delete_record::<Guard>(environment, flag, &request.etag);
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command,
        };
        self.0.write(write, |_, _| Some(DeleteGuardResponse {})).await.map(Response::new)
    }
}
