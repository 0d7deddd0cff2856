//! Only its own cause or a person ends a hold.
//!
//! A schedule, an agent or a campaign may end the rollout or experiment whose guardrails hold a flag. The hold then stays,
//! as [`Hold::LeftPause`], and so does every proposal to protect the flag's users.

use featureops_proto::log::change_record::Step;
use featureops_proto::v1::Decision;
use featureops_proto::v1::decision::Action;

use super::{Hold, HoldEnd};
use crate::State;
use crate::apply::Context;
use crate::effect::Effect;
use crate::flags::schedules::intent_of;
use crate::state::Key;

/// Whether a person gives the command now. The author of a schedule did not know what guardrails would see.
fn is_by_person(ctx: &Context) -> bool {
    ctx.is_human() && !ctx.is_scheduled
}

impl State {
    /// The context in which a change writes a flag. A decrease that the change's own end takes back answers no guardrail,
    /// so it leaves pauses and proposals in force, as it does if it is scheduled.
    pub(crate) fn step_context(&self, author: &Context, steps: &[Step], flag: &str) -> Context {
        let is_taken_back = steps
            .iter()
            .filter(|step| step.flag == flag)
            .filter_map(|step| step.schedule.as_ref()?.intent.as_ref())
            .any(|intent| intent.is_end && intent.gives_back);

        Context {
            is_scheduled: author.is_scheduled || (is_taken_back && !self.is_below_current_level()),
            ..author.clone()
        }
    }

    /// Whether a pending end is to give users a variant of the flag back.
    pub(crate) fn has_pending_return(&self, flag: &Key) -> bool {
        let queue = self.schedules.queue_of(flag);
        queue
            .iter()
            .filter_map(|record| intent_of(record))
            .any(|intent| intent.is_end && intent.gives_back)
    }

    /// A command from outside the loop wins: growth rests for a while, and proposals to grow are overtaken.
    /// A person's command also takes the place of what the guardrails have decided or proposed.
    pub(crate) fn overrule(&mut self, ctx: &Context, flag: &Key, effects: &mut Vec<Effect>) {
        if self.is_below_current_level() {
            return self.overrule_by_principal(ctx, flag, effects);
        }

        if is_by_person(ctx) && self.guard_hold_ms(flag) != 0 {
            self.reset_guard(ctx, flag);
        }
        self.cool_down(ctx, flag);
        self.supersede_outdated(ctx, flag, effects);
    }

    /// Marks the flag's proposals as outdated. Those that protect its users stay, unless a person gives the command.
    pub(crate) fn supersede_outdated(
        &mut self,
        ctx: &Context,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) {
        if is_by_person(ctx) || self.is_below_current_level() {
            return self.supersede(ctx, flag, effects);
        }
        let is_archived = self.flags.get(flag).is_some_and(|record| record.archived);
        if !is_archived {
            return self.supersede_growth(ctx, flag, effects);
        }

        // An archived flag has nothing to roll back, so the question waits until a person restores it.
        if self.has_hold(flag, |hold| hold == Hold::Proposal) {
            self.leave_pause(ctx, flag);
        }
        self.supersede(ctx, flag, effects);
    }

    pub(crate) fn has_hold(&self, flag: &Key, is_wanted: impl Fn(Hold) -> bool) -> bool {
        let holds = self.holds(&flag.0, &flag.1);
        holds.iter().any(|active| is_wanted(active.hold))
    }

    /// Keeps a guardrail's hold in force after the guardrail has retired, unless a person has retired it.
    /// The flag's other guardrails do not take over, because an agent may have added them itself.
    pub(crate) fn leave_pause(&mut self, ctx: &Context, flag: &Key) {
        if self.is_below_current_level() {
            return self.keep_pause_for_agents(ctx, flag);
        }
        if !is_by_person(ctx)
            && let Some(record) = self.flag_mut(flag)
        {
            record.guard.get_or_insert_default().pause_binds_agents = true;
        }
    }

    /// Ends the pauses that no guardrail can end, unless the flag is rolled back. Returns whether there were any.
    pub(crate) fn end_unwatched_pauses(&mut self, ctx: &Context, flag: &Key) -> bool {
        let holds = self.holds(&flag.0, &flag.1);
        let awaits_person = |kinds: &[Hold]| {
            holds
                .iter()
                .any(|active| kinds.contains(&active.hold) && active.end == HoldEnd::Person)
        };
        if self.is_below_current_level() || awaits_person(&[Hold::KillSwitch, Hold::Rollback]) {
            return false;
        }

        let is_paused_while_off = awaits_person(&[Hold::Pause, Hold::Blindness]);
        if is_paused_while_off {
            self.reset_guard(ctx, flag);
        }
        self.end_left_pause(ctx, flag);
        is_paused_while_off || awaits_person(&[Hold::LeftPause])
    }

    /// Ends a hold that has outlasted its guardrail, if a person gives the command.
    pub(crate) fn end_left_pause(&mut self, ctx: &Context, flag: &Key) {
        let progress = self
            .flags
            .get(flag)
            .and_then(|record| record.guard.as_ref());
        if is_by_person(ctx)
            && progress.is_some_and(|progress| progress.pause_binds_agents)
            && let Some(record) = self.flag_mut(flag)
        {
            record.guard.get_or_insert_default().pause_binds_agents = false;
        }
    }

    /// Whether a proposed rollback has outlasted its rollout or experiment, so that only the kill switch can carry it out.
    pub(crate) fn needs_kill_switch(
        &self,
        flag: &Key,
        experiment: u32,
        proposal: &Decision,
    ) -> bool {
        if self.is_below_current_level() || proposal.action() != Action::Trip {
            return false;
        }
        let Some(record) = self.flags.get(flag) else {
            return false;
        };

        let undoes = proposal.guard.iter().any(|guard| guard.undo);
        let has_outlasted = (experiment != 0 && experiment != record.experiment)
            || (undoes && self.check_course(flag, proposal).is_err());
        let mut definition = record.definition.iter();
        let would_spread_harm = definition
            .any(|served| served.safe_variant.as_deref() == Some(proposal.variant.as_str()));

        has_outlasted && !would_spread_harm
    }
}
