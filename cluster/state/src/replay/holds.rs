//! The lists of reasons to wait that each mover had before the gate, and the writes that ended a hold.

use featureops_proto::log::{Refusal, ScheduleRecord};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rollout::State as RolloutPhase;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, Decision, Experiment, GuardAction, GuardProgress, Rollout, Run,
};
use featureops_proto::{ErrorCode, timestamp};

use super::levels;
use crate::State;
use crate::access::oversight::ActionClass;
use crate::apply::{Context, refuse};
use crate::effect::Effect;
use crate::experiments::allocation::weights_of;
use crate::experiments::campaigns::open_round;
use crate::guards::rollouts;
use crate::state::{Key, key};

impl State {
    /// Whether a proposal to roll the flag back, or to reduce its traffic, waits for a person.
    /// Ending the flag's experiment would discard it unanswered.
    pub(crate) fn awaits_protection(&self, flag: &Key) -> bool {
        let protects = |decision: &Decision| {
            let mut guard = decision.guard.iter();
            decision.action() == Action::Trip
                || guard.any(|guard| guard.action() > GuardAction::Hold)
        };
        self.feature_level() >= levels::LASTING_GUARDS
            && self
                .decisions
                .of_flag(flag)
                .any(|(_, decision)| decision.status() == Status::Proposed && protects(decision))
    }

    /// End of a freeze or cool-down that holds growth off now.
    pub(crate) fn growth_held(&self, flag: &Key) -> Option<(ErrorCode, i64)> {
        let now = self.clock.now_ms();
        if let Some(until) = self.frozen_until(&flag.0) {
            return Some((ErrorCode::Frozen, until));
        }
        let until = self
            .flags
            .get(flag)?
            .cool_down_until_ms
            .max(self.guard_hold_ms(flag));
        (until > now).then_some((ErrorCode::CoolDown, until))
    }

    /// The level at which an experiment's owner decides now. While a rollback waits for a person, so does more traffic.
    pub(crate) fn deciding_level(&self, flag: &Key, class: ActionClass) -> AutonomyLevel {
        let level = self.effective_level(flag, class);
        if class == ActionClass::Reallocate && self.awaits_protection(flag) {
            level.min(AutonomyLevel::A3Guarded)
        } else {
            level
        }
    }

    /// Whether a guardrail has paused a flag's traffic increases, or has taken its rollout back.
    pub(crate) fn is_paused_by_guardrail(&self, flag: &Key) -> bool {
        let Some(record) = self.flags.get(flag) else {
            return false;
        };
        let is_taken_back = |rollout: &Rollout| {
            record.trip.is_some()
                || rollout.undone.is_some()
                || rollout.course.iter().any(|course| course.breach.is_some())
        };
        let has_outlasted = |progress: &GuardProgress| {
            progress.pause_binds_agents
                || (record.archived && progress.hold_until_ms > self.log_time_ms())
        };

        self.guard_hold_ms(flag) != 0
            || rollouts::active(record).is_some_and(is_taken_back)
            || record.guard.as_ref().is_some_and(has_outlasted)
    }

    /// A command from outside the loop wins: growth rests for a while and what was proposed is overtaken.
    pub(crate) fn overrule_by_principal(
        &mut self,
        ctx: &Context,
        key: &Key,
        effects: &mut Vec<Effect>,
    ) {
        // Otherwise the end of a timed change would release the schedules that a guardrail holds.
        let is_on = self.flags.get(key).is_some_and(|record| {
            !record.archived && record.definition.iter().any(|flag| !flag.disabled)
        });
        if ctx.is_scheduled && is_on {
            self.cool_down(ctx, key);
            return self.supersede_growth(ctx, key, effects);
        }

        // An agent cannot remove a guardrail, so it cannot end its hold or discard its evidence either.
        let is_agent = ctx.principal.kind() == featureops_proto::v1::principal::Kind::Agent;
        if self.guard_hold_ms(key) != 0
            && !(is_agent && self.feature_level() >= crate::guards::EVIDENCE_LEVEL)
        {
            self.reset_guard(ctx, key);
        }
        self.cool_down(ctx, key);
        if is_agent && is_on && self.feature_level() >= levels::LASTING_GUARDS {
            return self.supersede_for_agent(ctx, key, effects);
        }
        self.supersede(ctx, key, effects);
    }

    /// Marks this flag's waiting proposals as outdated, except the rollbacks of alarms and experiments, which only a
    /// person may turn down. The guard keeps its evidence, and proposes again for the new shares.
    fn supersede_for_agent(&mut self, ctx: &Context, flag: &Key, effects: &mut Vec<Effect>) {
        for number in self.decisions.proposed(flag) {
            let stays = self.decisions.get(number).is_some_and(|(_, proposal)| {
                proposal.guard.is_none() && proposal.action() == Action::Trip
            });
            if !stays {
                self.resolve(ctx, number, Status::Superseded, "", effects);
            }
        }
    }

    /// Why the campaign must not start or abandon a round now. It continues by itself afterwards.
    pub(crate) fn listed_campaign_hold(
        &self,
        environment: &str,
        campaign: &Campaign,
    ) -> Option<String> {
        let id = key(environment, &campaign.flag);
        let flag = self.flags.get(&id)?;
        let experiment = self.experiments.get(&flag.experiment);
        if let Some((lead, until_ms)) = self.timed_campaign_hold(environment, campaign) {
            Some(format!("{lead} {}", timestamp(until_ms)))
        } else if self.guard_hold_ms(&id) != 0 {
            Some("a guardrail holds the flag".to_owned())
        } else if experiment.is_some_and(|record| self.lacks_kafka_events(record)) {
            Some("its round waits for events from Kafka".to_owned())
        } else if experiment.is_some_and(|record| self.lacks_relayed_events(record)) {
            Some("its round waits for a relay that has stopped reporting".to_owned())
        } else if self.awaits_protection(&id) {
            Some("a proposal to reduce the flag's traffic needs an answer".to_owned())
        } else if self.effective_level(&id, ActionClass::Reallocate) < AutonomyLevel::A4Bounded
            && !self.is_lent(flag, campaign)
        {
            Some("the environment limits autonomy to less than A4".to_owned())
        } else if self
            .oversight(environment)
            .new_arm_budget_basis_points
            .is_some_and(|budget| budget < 100)
        {
            Some("the environment allows less than 1% of traffic on new variants".to_owned())
        } else if flag
            .definition
            .as_ref()
            .is_some_and(|definition| definition.disabled)
        {
            Some("the flag is disabled".to_owned())
        } else if open_round(campaign).is_none() {
            experiment.map(|other| format!("experiment {} uses the flag", other.experiment))
        } else {
            let paused = experiment.filter(|experiment| experiment.state() == Phase::Paused);
            paused.map(|experiment| format!("experiment {} is paused", experiment.experiment))
        }
    }

    /// Refuses an experiment's decision in a freeze, a cool-down or a guardrail's pause, also if it lowers exposure.
    pub(crate) fn check_growth_not_held(
        &self,
        flag: &Key,
        decision: &Decision,
    ) -> Result<(), Refusal> {
        self.growth_held(flag).map_or(Ok(()), |(code, until)| {
            let message = format!("growth is held off until {until} ms of log time");
            refuse(code, "decision", &decision.experiment, message)
        })
    }

    /// Turning the flag off outdates a ramp's step by the flag's version. A proposed rollback leaves that version alone.
    pub(crate) fn check_no_protection_awaited(
        &self,
        flag: &Key,
        decision: &Decision,
    ) -> Result<(), Refusal> {
        if !self.awaits_protection(flag) {
            return Ok(());
        }
        let message = "a proposed rollback waits for a person";
        refuse(
            ErrorCode::StaleDecision,
            "decision",
            &decision.experiment,
            message,
        )
    }

    /// Whether a promotion is left to a person: a rollback waits for approval, or the flag or a prerequisite is off.
    pub(crate) fn has_sign_of_harm(&self, flag: &Key) -> bool {
        let is_off = self.feature_level() >= levels::LASTING_GUARDS
            && self
                .flags
                .get(flag)
                .and_then(|held| held.definition.as_ref())
                .is_some_and(|held| held.disabled);

        is_off || self.lacks_prerequisite(flag, None) || self.awaits_protection(flag)
    }

    /// Whether a freeze or a guardrail's pause keeps open an experiment that gives some new users the safe variant.
    pub(crate) fn is_close_held(&self, flag: &Key, design: &Experiment, runs: &[Run]) -> bool {
        let is_held = self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && (self.frozen_until(&flag.0).is_some() || self.guard_hold_ms(flag) != 0);
        if !is_held {
            return false;
        }

        let served = self.flag(&flag.0, &flag.1).unwrap_or_default();
        let weights = weights_of(runs, design.arms.len());
        design
            .arms
            .iter()
            .zip(weights)
            .any(|(arm, weight)| weight > 0 && arm.variant == served.safe_variant())
    }

    /// Whether the flag's rollout may neither advance nor return to a higher share.
    pub(crate) fn listed_stage_waits(&self, flag: &Key) -> bool {
        let is_paused = self
            .flag_record(&flag.0, &flag.1)
            .and_then(rollouts::active)
            .is_some_and(|rollout| rollout.state() == RolloutPhase::Paused);

        is_paused
            || self.frozen_until(&flag.0).is_some()
            || self.guard_hold_ms(flag) != 0
            || self.lacks_prerequisite(flag, None)
    }

    /// The end of the freeze in which a schedule is refused, also if it lowers exposure.
    pub(crate) fn schedule_frozen_until(&self, record: &ScheduleRecord) -> Option<i64> {
        let until = self.frozen_until(&record.environment)?;
        (!self.is_withdrawal(record)).then_some(until)
    }

    /// Keeps a pause in force for agents, after one of them has ended the rollout whose guardrails caused it.
    pub(crate) fn keep_pause_for_agents(&mut self, ctx: &Context, flag: &Key) {
        if ctx.principal.kind() == Kind::Agent
            && self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && let Some(record) = self.flag_mut(flag)
        {
            record.guard.get_or_insert_default().pause_binds_agents = true;
        }
    }
}
