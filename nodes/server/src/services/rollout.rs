//! Starts, reads and changes rollouts.

use std::sync::Arc;

use featureops_api::rpc::rollout_service_server::RolloutService;
use featureops_core::offload;
use featureops_core::replication::freshness;
use featureops_proto::log::{self, entry::Command};
use featureops_proto::v1::{ChangeRolloutRequest, GetRolloutRequest, Rollout, StartRolloutRequest};
use featureops_state::rollouts;
use tonic::{Request, Response, Status};

use crate::changes::rollout::start_command;
use crate::host::{Host, Write};
use crate::refusal;
use crate::services::required;
use crate::services::sent::sent;

/// The service.
pub struct Rollouts(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    rollouts::parse_name(name).map_err(|error| refusal::refused(&error))
}

pub fn change_command(request: &ChangeRolloutRequest) -> Command {
    let ChangeRolloutRequest { name, action, reason, basis_points, .. } = request.clone();
    Command::ChangeRollout(log::ChangeRollout { name, action, reason, basis_points })
}

#[tonic::async_trait]
impl RolloutService for Rollouts {
    async fn start_rollout(
        &self,
        request: Request<StartRolloutRequest>,
    ) -> Result<Response<Rollout>, Status> {
        let (from, request) = sent(request);
        let given = required(request.rollout.as_ref(), "rollout")?;
        let (environment, flag) = parse(&given.name)?;
        // The flag or a metric may just have been written on another node.
        Box::pin(freshness::publish(&self.0)).await.ok();
        let command = start_command(&self.0.replica.copy(), given)?;
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command,
        };
        self.0.write(write, |state, _| state.rollout(environment, flag)).await.map(Response::new)
    }

    async fn get_rollout(&self, request: Request<GetRolloutRequest>) -> Result<Response<Rollout>, Status> {
        let name = request.into_inner().name;
        let measured = offload(&self.0, move |host| {
            let (environment, flag) = parse(&name)?;
            let rollout = host.replica.read(|state| state.rollout(environment, flag));
            let rollout = rollout.ok_or_else(|| refusal::not_found("name", &name))?;
            Ok(Rollout {
                status: crate::guard::rollout::measure(host, environment, flag, &rollout),
                ..rollout
            })
        });
        measured.await.map(Response::new)
    }

    async fn change_rollout(
        &self,
        request: Request<ChangeRolloutRequest>,
    ) -> Result<Response<Rollout>, Status> {
        let (from, request) = sent(request);
        let ((environment, flag), command) = (parse(&request.name)?, change_command(&request));
        let write = Write {
            from: &from,
            request_id: &request.request_id,
            validate_only: request.validate_only,
            command,
        };
        self.0.write(write, |state, _| state.rollout(environment, flag)).await.map(Response::new)
    }
}
