//! What must hold after every step.

use featureops_proto::v1;
use featureops_proto::v1::decision::Status;

use super::crowd::{Served, serve};
use super::shop::{Exclusion, Shop};
use super::steps::Policy;

/// The newest decisions that are replayed at the end of a story.
const REPLAYED: usize = 4;

impl Shop<'_> {
    /// An exclusion lasts as long as its experiment, and a campaign carries it into later rounds.
    fn exclusions_in_force(&self) -> impl Iterator<Item = &Exclusion> {
        self.exclusions.iter().filter(|exclusion| {
            exclusion.experiment == self.phase.0 || self.design.policy == Policy::Campaign
        })
    }

    pub fn check_served(&mut self) -> Result<(), String> {
        let is_serving = self.flag.trip.is_none() && !self.flag.disabled;
        let Some(allocation) = self.flag.allocation.clone().filter(|_| is_serving) else {
            return Ok(());
        };
        let visitors = serve(self.story, &self.visitors);
        let members = serve(self.story, self.members.iter().map(|member| &member.user));

        for exclusion in self.exclusions_in_force() {
            let variant = &exclusion.variant;
            let is_tested = |served: &Served| served.bucket.is_some() && served.variant == *variant;
            if visitors.iter().any(is_tested) {
                return Err(format!("new users get the excluded '{variant}'"));
            }
            let mut enrolled = self.members.iter().zip(&members);
            if enrolled.any(|(member, served)| {
                let may_keep = exclusion.new_users_only && member.variant == *variant;
                is_tested(served) && !may_keep
            }) {
                return Err(format!("enrolled users get the excluded '{variant}'"));
            }
        }

        for (member, served) in self.members.iter_mut().zip(&members) {
            member.was_moved |= member.variant != served.variant;
        }
        self.check_shares(&allocation, &visitors)
    }

    /// The status reports each variant's buckets, and each new user gets the variant of their bucket.
    fn check_shares(&self, allocation: &v1::Allocation, visitors: &[Served]) -> Result<(), String> {
        let arm_of_bucket = |bucket: u16| {
            let mut end = 0;
            let run = allocation.runs.iter().find(|run| {
                end += run.length;
                u32::from(bucket) < end
            });
            run.unwrap().arm as usize
        };

        for served in visitors {
            let Some(arm) = served.bucket.map(arm_of_bucket) else {
                continue;
            };
            let reported = &allocation.variants[arm];
            let is_of_model = allocation.model.is_some() && arm + 1 == allocation.variants.len();
            if served.arm != Some(arm) || !(is_of_model || served.variant == *reported) {
                return Err(format!(
                    "the share of '{reported}' is reported, but a user in it gets {served:?}"
                ));
            }
        }

        let arms = self.status().arms;
        let reported: Vec<u32> = arms.iter().map(|arm| arm.weight_basis_points).collect();
        if reported == allocation.weights_basis_points {
            return Ok(());
        }
        Err(format!(
            "the status reports {reported:?}, but {:?} is served",
            allocation.weights_basis_points
        ))
    }

    /// The winner is not excluded, and the users who count for it and for control have had no other variant.
    pub fn check_ship(&self, ship: &v1::Decision) -> Result<(), String> {
        let winner = &ship.variant;
        if self
            .exclusions_in_force()
            .any(|exclusion| exclusion.variant == *winner)
        {
            return Err(format!("the excluded '{winner}' was shipped"));
        }

        let inputs = ship.inputs.as_ref().unwrap();
        for (arm, input) in inputs.arms.iter().enumerate() {
            // Each step of a ramp moves users of control, which understates the winner's effect.
            let is_control = arm == 0 && inputs.ramp_steps.is_empty();
            if !is_control && input.variant != *winner {
                continue;
            }
            let counted: u64 = inputs
                .strata
                .iter()
                .map(|cohort| cohort.arms[arm].units)
                .sum();
            let members = self.members.iter();
            let faithful = members
                .filter(|member| member.variant == input.variant && !member.was_moved)
                .count();
            if counted > faithful as u64 {
                return Err(format!(
                    "the ship counts {counted} users for '{}', but only {faithful} have always had it",
                    input.variant
                ));
            }
        }
        Ok(())
    }

    pub fn check_replays(&self) -> Result<(), String> {
        let made = self.decisions.iter().rev();
        for decision in made
            .filter(|decision| decision.status() != Status::Shadow)
            .take(REPLAYED)
        {
            let name = decision.name.clone();
            let replay = self
                .story
                .operator()
                .call(v1::ReplayDecisionRequest { name })
                .unwrap();
            if !replay.same {
                return Err(format!(
                    "{} does not replay: {}",
                    decision.name, replay.unavailable
                ));
            }
        }
        Ok(())
    }
}
