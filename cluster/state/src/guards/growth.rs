//! How a guarded flag's shares have moved, and how far they are about to grow by themselves.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_proto::unix_ms;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{Flag, Rule};

use super::{GuardPlan, shares};
use crate::State;
use crate::guards::rollouts::{active, next_stage, served_share};
use crate::replay;
use crate::traffic::clocks::with_started_ramps;

/// How far ahead an owner looks, in periods. It judges once a period.
const AHEAD_PERIODS: i64 = 3;

/// The highest share that any split or ramp gives each of the plan's arms.
pub(super) fn arm_shares(flag: &Flag, plan: &GuardPlan, time_ms: i64) -> Vec<u32> {
    let splits: Vec<_> = flag
        .rules
        .iter()
        .map(|rule| shares::weights(flag, rule, plan.control(), time_ms))
        .collect();
    let share = |variant: &str| {
        splits
            .iter()
            .map(|weights| shares::share(weights, variant))
            .max()
            .unwrap_or(0)
    };
    plan.arms.iter().map(|arm| share(&arm.variant)).collect()
}

impl State {
    /// What `read` gives for the flag's definition and the time in the middle of each period.
    fn by_period<T>(
        &self,
        plan: &GuardPlan,
        periods: RangeInclusive<i64>,
        read: impl Fn(&Flag, i64) -> T,
    ) -> BTreeMap<i64, T> {
        if plan.experiment != 0 {
            return BTreeMap::new();
        }

        let history = self.history(&crate::state::key(&plan.environment, &plan.flag));
        let period_ms = self.telemetry_period_ms();
        let mut versions = history
            .newest_first()
            .filter_map(|version| Some((unix_ms(&version.time?), version.definition?)))
            .peekable();

        let of_period = |period: i64| {
            let time_ms = period * period_ms + period_ms / 2;
            while versions
                .next_if(|(since_ms, _)| *since_ms > time_ms)
                .is_some()
            {}

            Some((period, read(&versions.peek()?.1, time_ms)))
        };

        periods.rev().map_while(of_period).collect()
    }

    /// The arms' shares in the middle of each period, by the rules of that time. Empty for an experiment.
    #[must_use]
    pub fn guard_share_history(
        &self,
        plan: &GuardPlan,
        periods: RangeInclusive<i64>,
    ) -> BTreeMap<i64, Vec<u32>> {
        self.by_period(plan, periods, |flag, time_ms| {
            arm_shares(flag, plan, time_ms)
        })
    }

    /// The shares of the rollout's variant in the middle of each period, in the rollout's own rule. Empty without a rollout.
    #[must_use]
    pub fn rollout_share_history(
        &self,
        plan: &GuardPlan,
        periods: RangeInclusive<i64>,
    ) -> BTreeMap<i64, u32> {
        let rollout = self
            .flag_record(&plan.environment, &plan.flag)
            .and_then(|record| active(record));
        rollout.map_or_else(BTreeMap::new, |rollout| {
            self.by_period(plan, periods, |flag, _| {
                served_share(flag, rollout).unwrap_or(0)
            })
        })
    }

    /// The share that a rollout, ramp or schedule is about to give to variants other than control. `None` if none is under
    /// way, and 0 while its next step is far off.
    #[must_use]
    pub fn guard_next_share(&self, plan: &GuardPlan) -> Option<u32> {
        if let Some(experiment) = self.experiments.get(&plan.experiment) {
            let definition = experiment
                .definition
                .as_ref()
                .filter(|definition| definition.policy() == Policy::Ramp)?;

            let now: u32 = plan.arms.iter().skip(1).map(|arm| arm.basis_points).sum();
            return definition
                .ramp_steps
                .iter()
                .map(|step| step.basis_points)
                .find(|share| *share > now);
        }

        let record = self.flag_record(&plan.environment, &plan.flag)?;
        let now_ms = self.log_time_ms();
        let of_rollout = active(record)
            .filter(|rollout| rollout.undone.is_none())
            .map(|rollout| next_stage(rollout).map_or(0, |next| next.basis_points));
        let soon_ms = now_ms + AHEAD_PERIODS * self.telemetry_period_ms();
        let definition = record.definition.as_ref()?;

        // The guardrails must know where a ramp that they hold would go.
        let flag = if self.is_below_current_level() {
            replay::ramps::resumed(
                definition,
                plan.control(),
                &plan.progress.paused_ramps,
                now_ms,
            )
        } else {
            with_started_ramps(definition.clone(), now_ms)
        };

        let reach =
            |rule: &Rule| crate::flags::stages::reach(&flag, rule, plan.control(), [soon_ms; 2]);
        let of_ramps = flag
            .rules
            .iter()
            .filter(|rule| shares::is_growing(rule, now_ms))
            .map(reach)
            .max();

        of_rollout
            .max(of_ramps)
            .max(self.next_scheduled_share(plan, soon_ms))
    }
}
