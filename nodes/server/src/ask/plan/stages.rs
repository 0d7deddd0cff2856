//! Applies an environment's default stages to a rollout whose sentence names none.

use featureops_core::targeting::share::ALL;
use featureops_language::Intent;
use featureops_proto::internal::stages::default_stages;
use featureops_proto::v1::rollout::Stage;

use super::{Planner, basis_points};

impl Planner<'_> {
    /// Empty if the sentence says which stages it wants, or the environment has chosen none.
    fn default_stages(&self, intent: &Intent) -> Vec<Stage> {
        if !intent.stages.is_empty() || intent.count.is_some() || intent.first_percent.is_some() {
            return Vec::new();
        }
        let caller = self.caller;
        let replica = &caller.host.replica;
        replica.read(|state| default_stages(&state.guard_settings(&caller.environment)))
    }

    /// The default shares from above the present one to the one that was asked for. `None` if no defaults apply.
    pub(super) fn default_shares(
        &self,
        intent: &Intent,
        current: u32,
    ) -> Result<Option<Vec<u32>>, String> {
        let defaults = self.default_stages(intent);
        if defaults.is_empty() {
            return Ok(None);
        }

        let last = intent.percent.map_or(ALL, basis_points);
        let passed = defaults
            .iter()
            .filter(|stage| current < stage.basis_points && stage.basis_points <= last);
        if !self.is_one_rollout() && passed.clone().any(|stage| stage.needs_approval) {
            return Err(format!(
                "A default stage of {} waits for approval, which scheduled changes cannot do. Start the rollout now, or name its stages.",
                self.caller.environment
            ));
        }

        let shares = passed
            .map(|stage| stage.basis_points)
            .filter(|share| *share < last);
        Ok(Some(shares.chain([last]).collect()))
    }

    /// The stage at a share. A default stage keeps its approval, and its time unless the sentence gives a duration.
    pub(super) fn stage(&self, basis_points: u32, seconds: u32) -> Stage {
        let defaults = self.default_stages(self.intent);
        let default = defaults
            .iter()
            .find(|stage| stage.basis_points == basis_points);
        Stage {
            basis_points,
            seconds: default
                .filter(|_| self.intent.hours.is_none())
                .map_or(seconds, |stage| stage.seconds),
            needs_approval: default.is_some_and(|stage| stage.needs_approval),
        }
    }
}
