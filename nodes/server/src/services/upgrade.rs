//! The upgrade service: each member's release and feature level, the next step, and the raise by hand.

use std::sync::Arc;

use featureops_api::rpc::upgrade_service_server::UpgradeService;
use featureops_cluster::Surveyed;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::v1::{GetUpgradePlanRequest, RaiseLevelRequest, UpgradePlan};
use featureops_serving::host::Host;
use featureops_state::{FEATURE_LEVEL, State};
use tonic::{Request, Response};

use crate::services::person;
use crate::services::sight::Sight;
use crate::upgrade;

const MAX_EFFECTS: usize = 200;

/// The service.
pub struct Upgrades(pub Arc<Host>);

fn plan(state: &State, members: Vec<Surveyed>, is_led: bool, sight: Sight<'_>) -> UpgradePlan {
    let mut effects = upgrade::effects::of(state);
    effects.retain(|effect| sight.sees_resource(state, &effect.name));
    let left_out = effects.len().saturating_sub(MAX_EFFECTS);
    effects.truncate(MAX_EFFECTS);
    UpgradePlan {
        effects,
        effects_left_out: left_out as u64,
        ..upgrade::plan::plan(state.feature_level(), members, is_led)
    }
}

#[tonic::async_trait]
impl UpgradeService for Upgrades {
    async fn get_upgrade_plan(
        &self,
        request: Request<GetUpgradePlanRequest>,
    ) -> Reply<UpgradePlan> {
        let health = self.0.replica.health();
        if let Some(why) = health
            .excluded
            .or(health.joins.filter(|_| health.cluster == 0))
        {
            return Err(refusal::not_now(format!(
                "this node is not an active cluster member; try another one: {why}"
            )));
        }
        let members = self.0.replica.member().survey().await;
        let is_led = self.0.replica.health().missing.is_none();
        let sight = Sight::of(request.extensions());
        let plan = self
            .0
            .replica
            .read(|state| plan(state, members, is_led, sight));
        Ok(Response::new(plan))
    }

    async fn raise_level(&self, request: Request<RaiseLevelRequest>) -> Reply<UpgradePlan> {
        person(&self.0, &request)?;
        let (from, request) = sent(request);
        self.0.accepts_writes()?;
        let replica = &self.0.replica;
        replica.current().await?;

        let members = replica.member().survey().await;
        let sight = Sight::new(from.grant.as_ref());
        let level = request.feature_level;
        if (1..=replica.read(State::feature_level)).contains(&level) {
            let plan = replica.read(|state| plan(state, members, true, sight));
            return Ok(Response::new(plan));
        }
        if level != FEATURE_LEVEL {
            let message = format!("is not this release's feature level; give {FEATURE_LEVEL}");
            return Err(refusal::invalid("feature_level", level, &message));
        }

        let command = replica.read(|state| upgrade::command(state, &members))?;
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let raised = self
            .0
            .write(write, |state, _| Some(plan(state, members, true, sight)))
            .await?;

        Ok(Response::new(raised))
    }
}
