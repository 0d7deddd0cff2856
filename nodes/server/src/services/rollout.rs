//! Starts, reads and changes rollouts.

use std::sync::Arc;

use featureops_api::rpc::rollout_service_server::RolloutService;
use featureops_automation::guard::rollout;
use featureops_core::consequences::foresee;
use featureops_core::page::Page;
use featureops_core::replication::freshness;
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::{Write, offload, refusal};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::unix_ms;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State as ChangeState;
use featureops_proto::v1::rollout::State as RolloutState;
use featureops_proto::v1::{
    ChangeRequest, ChangeRolloutRequest, GetRolloutRequest, ListRolloutsRequest,
    ListRolloutsResponse, Rollout, StartRolloutRequest,
};
use featureops_serving::host::Host;
use featureops_state::guards::past_rollouts::{History, lasted_until};
use featureops_state::{State, rollouts};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::changes::rollout::{check_queries, start_command};
use crate::consequences::kept_rules::{self, Origin};

/// The service.
pub struct Rollouts(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    rollouts::parse_name(name).map_err(|error| refusal::refused(&error))
}

fn is_asked_for(rollout: &Rollout, request: &GetRolloutRequest) -> bool {
    rollout.name == request.name
        && (request.release.is_empty() || rollout.release == request.release)
}

/// The rollout that a change would start, in the state of that change. `None` if it has started.
fn unstarted(change: &ChangeRequest, request: &GetRolloutRequest) -> Option<Rollout> {
    let rollout = change
        .operations
        .iter()
        .find_map(|step| match &step.request {
            Some(Operation::StartRollout(start)) => start
                .rollout
                .as_ref()
                .filter(|rollout| is_asked_for(rollout, request)),
            _ => None,
        })?;

    let (state, outcome) = match change.state() {
        ChangeState::Applied | ChangeState::Unspecified => return None,
        ChangeState::Pending => (RolloutState::Requested, "waits for approval"),
        ChangeState::Scheduled => (RolloutState::Requested, "waits for its time"),
        ChangeState::Rejected => (RolloutState::Rejected, "was rejected"),
        ChangeState::Cancelled => (RolloutState::Rejected, "was withdrawn"),
        ChangeState::Failed => (RolloutState::Rejected, "failed"),
    };

    let note = format!(
        "change {} {outcome}",
        featureops_text::format::key_of(&change.name)
    );

    Some(Rollout {
        state: state.into(),
        author: change.author.clone(),
        note,
        status: None,
        ..rollout.clone()
    })
}

/// The newest release that was requested after the last rollout started, unless that one still runs.
fn newer_request(
    state: &State,
    environment: &str,
    request: &GetRolloutRequest,
    last: Option<&Rollout>,
) -> Option<Rollout> {
    if last.is_some_and(|last| last.end_time.is_none()) {
        return None;
    }
    let started_ms = last.and_then(|last| last.start_time.as_ref()).map(unix_ms);
    let changes = state
        .stored_in::<log::ChangeRecord>(environment, "")
        .filter(|change| Some(change.create_ms) > started_ms);
    let requests = changes.filter_map(|change| {
        Some((
            change.create_ms,
            unstarted(&change.value.request?, request)?,
        ))
    });

    requests
        .max_by_key(|(create_ms, _)| *create_ms)
        .map(|(_, rollout)| rollout)
}

fn history_page(
    history: History,
    environment: &str,
    request: &ListRolloutsRequest,
) -> Result<ListRolloutsResponse, Status> {
    let since_ms = request.start_time.as_ref().map_or(i64::MIN, unix_ms);
    let scope = ["earlier rollouts", environment, &since_ms.to_string()];
    let page = Page::of(request.page_size, &request.page_token, &scope)?;
    let shown = history
        .rollouts
        .into_iter()
        .filter(|(key, rollout)| *key > page.after && lasted_until(rollout, since_ms));
    let (found, next_page_token) = page.cut_by(
        shown,
        |(key, _)| key.clone(),
        |(_, rollout)| rollout.encoded_len(),
    );

    Ok(ListRolloutsResponse {
        rollouts: found.into_iter().map(|(_, rollout)| rollout).collect(),
        next_page_token,
        complete_from_time: history
            .complete_from_ms
            .filter(|from_ms| *from_ms > since_ms)
            .map(featureops_proto::timestamp),
    })
}

pub fn change_command(request: &ChangeRolloutRequest) -> Command {
    let ChangeRolloutRequest {
        name,
        action,
        reason,
        basis_points,
        ..
    } = request.clone();
    Command::ChangeRollout(log::ChangeRollout {
        name,
        action,
        reason,
        basis_points,
    })
}

#[tonic::async_trait]
impl RolloutService for Rollouts {
    async fn start_rollout(&self, request: Request<StartRolloutRequest>) -> Reply<Rollout> {
        let (from, request) = sent(request);
        let given = required(request.rollout.as_ref(), "rollout")?;
        let (environment, flag) = parse(&given.name)?;
        // The flag or a metric may just have been written on another node.
        Box::pin(freshness::publish(&self.0)).await.ok();
        let command = start_command(&self.0.replica.copy(), given)?;
        Box::pin(check_queries(&self.0, &command)).await?;
        let held = self.0.replica.read(|state| state.flag(environment, flag));
        if let (Some(old), Command::StartRollout(start)) = (&held, &command) {
            let first_stage = start.flag.iter();
            let findings =
                first_stage.filter_map(|new| kept_rules::removed(old, new, Origin::Edit));
            foresee(findings);
        }

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| state.rollout(environment, flag))
            .await
            .map(Response::new)
    }

    async fn get_rollout(&self, request: Request<GetRolloutRequest>) -> Reply<Rollout> {
        let request = request.into_inner();
        let measured = offload(&self.0, move |host| {
            let (environment, flag) = parse(&request.name)?;
            let (last, requested) = host.replica.read(|state| {
                let last = state
                    .rollout(environment, flag)
                    .filter(|rollout| is_asked_for(rollout, &request));
                let requested = request
                    .include_requests
                    .then(|| newer_request(state, environment, &request, last.as_ref()));
                (last, requested.flatten())
            });

            if let Some(requested) = requested {
                return Ok(requested);
            }
            let rollout = last.ok_or_else(|| refusal::not_found("name", &request.name))?;
            Ok(Rollout {
                status: rollout::measure(host, environment, flag, &rollout),
                ..rollout
            })
        });

        measured.await.map(Response::new)
    }

    async fn list_rollouts(
        &self,
        request: Request<ListRolloutsRequest>,
    ) -> Reply<ListRolloutsResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        if request.show_earlier {
            let sees = |flag: &str| super::sees(&extensions, flag);
            let history = self
                .0
                .replica
                .read(|state| state.rollout_history(environment, &sees));
            return history_page(history, environment, &request).map(Response::new);
        }

        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["rollouts", environment],
        )?;

        let (found, next_page_token) = self.0.replica.read(|state| {
            let flags = state
                .environment_flags(environment)
                .map(|record| &record.flag);
            let flags = flags.filter(|flag| **flag > page.after && super::sees(&extensions, flag));
            let all = flags.filter_map(|flag| Some((state.rollout(environment, flag)?, flag)));
            let shown = all.filter(|(rollout, _)| request.show_ended || rollout.end_time.is_none());
            let (found, token) = page.cut_by(
                shown,
                |(_, flag)| (*flag).clone(),
                |(rollout, _)| rollout.encoded_len(),
            );

            (
                found.into_iter().map(|(rollout, _)| rollout).collect(),
                token,
            )
        });

        Ok(Response::new(ListRolloutsResponse {
            rollouts: found,
            next_page_token,
            complete_from_time: None,
        }))
    }

    async fn change_rollout(&self, request: Request<ChangeRolloutRequest>) -> Reply<Rollout> {
        let (from, request) = sent(request);
        let (environment, flag) = parse(&request.name)?;
        let command = change_command(&request);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| state.rollout(environment, flag))
            .await
            .map(Response::new)
    }
}
