//! Holds that no decision begins or ends: after an outage, a person's edit, or the removal of the guardrails,
//! and while a proposed rollback waits.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::FlagRecord;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Guard, GuardAction, GuardProgress, Rule};
use featureops_proto::{Collection, Name};

use super::{Context, flag_changed, flag_name};
use crate::State;
use crate::effect::Effect;
use crate::flags::Change;
use crate::guards::{EVIDENCE_LEVEL, ramps, shares};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::parse_record_name;

/// Periods that an owner needs to notice missing data and hold a flag.
const NOTICE_PERIODS: i64 = 7;
/// A jump of log time counts as an outage from this many periods, and this many milliseconds, on.
const OUTAGE: (i64, i64) = (5, 10_000);

pub(super) fn end(progress: &mut GuardProgress) {
    progress.action = 0;
    progress.hold_until_ms = 0;
    progress.held_ms = 0;
    progress.paused_ramps.clear();
    progress.ramps_await_answer = false;
}

/// Stores what is left of newly paused ramps, in place of what their rules had stored.
pub(super) fn keep_paused(progress: &mut GuardProgress, paused: Vec<Rule>) {
    progress
        .paused_ramps
        .retain(|old| paused.iter().all(|new| new.id != old.id));
    progress.paused_ramps.extend(paused);
}

/// Whether a timed ramp of the flag is paused or has not reached its end.
fn has_unfinished_ramp(record: &FlagRecord, now_ms: i64) -> bool {
    let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
    let mut progress = record.guard.iter();

    rules.any(|rule| shares::is_growing(rule, now_ms))
        || progress.any(|progress| !progress.paused_ramps.is_empty())
}

/// Whether a timed ramp of the flag will move users anywhere but to control.
fn exposes_more(flag: &Flag, control: &str, now_ms: i64) -> bool {
    flag.rules.iter().any(|rule| {
        let [now, last] =
            [now_ms, i64::MAX].map(|time_ms| shares::weights(flag, rule, control, time_ms));
        now != last && shares::share(&last, control) <= shares::share(&now, control)
    })
}

/// Whether an edit sets anew who gets which variant. A rule for another audience, an override or a new value does not.
fn sets_shares(earlier: &Flag, present: &Flag) -> bool {
    let is_in = |flag: &Flag, rule: &Rule| {
        let mut rules = flag.rules.iter();
        rules.any(|other| other.conditions == rule.conditions && other.serve == rule.serve)
    };
    let splits = |rule: &Rule| matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_)));
    let has_split = earlier.rules.iter().any(splits);
    let mut guarded = earlier
        .rules
        .iter()
        .filter(|rule| !has_split || splits(rule));
    let mut for_everyone = present
        .rules
        .iter()
        .filter(|rule| rule.conditions.is_empty());

    earlier.default_variant != present.default_variant
        || earlier.targeting != present.targeting
        || guarded.any(|rule| !is_in(present, rule))
        || for_everyone.any(|rule| !is_in(earlier, rule))
}

impl State {
    /// Whether a person's edit takes the place of what the flag's guardrails have decided. A rollout and an experiment
    /// have their own commands for that.
    pub(super) fn overrules_guard(&self, flag: &Key, earlier: &Flag) -> bool {
        let Some(record) = self.flags.get(flag).filter(|record| !record.archived) else {
            return true;
        };
        let has_own_shares =
            record.experiment != 0 || crate::guards::rollouts::active(record).is_some();
        let mut present = record.definition.iter();

        !has_own_shares && present.any(|present| sets_shares(earlier, present))
    }

    /// Ends a hold and lets its paused ramps go on.
    pub(super) fn end_guard_hold(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) {
        let plan = self
            .guard_plan(&flag.0, &flag.1)
            .filter(|plan| plan.progress.action() <= GuardAction::Hold);
        let (Some(plan), Some(record)) = (plan, self.flag_mut(flag)) else {
            return;
        };
        record.guard.iter_mut().for_each(end);
        let resumed = record.definition.as_ref().map(|old| {
            ramps::resumed(old, plan.control(), &plan.progress.paused_ramps, ctx.now_ms)
        });
        if resumed != record.definition {
            self.define(flag, resumed);
            self.change_flag(ctx, flag, Change::Set, decision);
        }

        effects.push(flag_changed(flag));
    }

    /// Pauses the timed ramps of every flag whose proposed rollback waits for a person, and lets them go on afterwards.
    pub(super) fn hold_ramps_for_rollbacks(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        if self.feature_level() < levels::LASTING_GUARDS {
            return;
        }
        let ramping: Vec<Key> = self
            .flags
            .iter()
            .filter(|(_, record)| !record.archived && record.trip.is_none())
            .filter(|(_, record)| has_unfinished_ramp(record, ctx.now_ms))
            .map(|(flag, _)| flag.clone())
            .collect();

        for flag in ramping {
            let detail = match self.proposed_rollbacks(&flag).first() {
                Some(number) => self
                    .pause_ramps_for(ctx, &flag, *number, effects)
                    .then(|| format!("its ramp waits for the answer to decision {number}")),
                None => self
                    .resume_answered_ramps(ctx, &flag, effects)
                    .then(|| "its ramp goes on, because no rollback waits".to_owned()),
            };
            if let Some(detail) = detail {
                let name = flag_name(&flag);
                self.record(
                    ctx,
                    AuditAction::FlagSet,
                    name,
                    detail,
                    String::new(),
                    effects,
                );
            }
        }
    }

    /// Pauses a flag's ramps as a guardrail's hold does, because of a proposal. Returns whether it paused any.
    fn pause_ramps_for(
        &mut self,
        ctx: &Context,
        flag: &Key,
        proposal: u64,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let definition = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.clone());
        let (Some(plan), Some(mut stopped)) = (self.guard_plan(&flag.0, &flag.1), definition)
        else {
            return false;
        };
        if !exposes_more(&stopped, plan.control(), ctx.now_ms) {
            return false;
        }

        let paused = ramps::pause(&mut stopped, plan.control(), ctx.now_ms);
        if paused.is_empty() {
            return false;
        }
        if let Some(record) = self.flag_mut(flag) {
            let progress = record.guard.get_or_insert_default();
            progress.ramps_await_answer = true;
            keep_paused(progress, paused);
        }

        let decision = Name::format(&flag.0, Collection::Decisions, proposal);
        self.define(flag, Some(stopped));
        self.change_flag(ctx, flag, Change::Set, &decision);
        effects.push(flag_changed(flag));
        true
    }

    /// Lets paused ramps go on, unless the flag's guardrails hold them too. Returns whether any went on.
    fn resume_answered_ramps(
        &mut self,
        ctx: &Context,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let version = |state: &Self| state.flags.get(flag).map(|record| record.flag_version);
        let before = version(self);
        let progress = self
            .flags
            .get(flag)
            .and_then(|record| record.guard.as_ref());
        let Some(progress) = progress.filter(|progress| !progress.paused_ramps.is_empty()) else {
            return false;
        };

        // The resume of a kill switch leaves paused ramps to the flag's owner, which a flag without guardrails lacks.
        let is_released = progress.ramps_await_answer
            || self
                .guard_plan(&flag.0, &flag.1)
                .is_some_and(|plan| plan.rules.is_empty());
        if is_released && self.guard_hold_ms(flag) == 0 {
            self.end_guard_hold(ctx, flag, "", effects);
        }
        version(self) != before
    }

    /// Releases the hold of a flag whose last guardrail was removed, since no owner will.
    pub(super) fn guard_removed(&mut self, ctx: &Context, name: &str, effects: &mut Vec<Effect>) {
        let Ok((environment, flag)) = parse_record_name::<Guard>(name) else {
            return;
        };
        let is_left_held = self.guard_plan(environment, flag).is_some_and(|plan| {
            plan.rules.is_empty()
                && (plan.progress.held_ms != 0 || !plan.progress.paused_ramps.is_empty())
        });
        if is_left_held {
            self.end_guard_hold(ctx, &key(environment, flag), "", effects);
        }
    }

    /// What survives a person's change: ramps that they left paused, and the time that the owner needs to look again.
    pub(super) fn hold_after_reset(&self, ctx: &Context, flag: &Key) -> GuardProgress {
        let definition = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.as_ref());

        let (Some(plan), Some(definition)) = (self.guard_plan(&flag.0, &flag.1), definition) else {
            return GuardProgress::default();
        };
        let notice_ms = ctx
            .now_ms
            .saturating_add(NOTICE_PERIODS * self.telemetry_period_ms());
        let lacks_data = self
            .stored::<featureops_proto::v1::GuardHealth>(&flag.0, &flag.1)
            .is_some();

        // A stage that came due during a rollback must not run before the resumed flag has been looked at.
        let was_stopped =
            plan.progress.action() == GuardAction::Rollback || plan.progress.reset_ms == ctx.now_ms;
        let has_stages =
            self.feature_level() >= EVIDENCE_LEVEL && self.schedules.pending_of(flag) > 0;
        GuardProgress {
            paused_ramps: ramps::resumable(definition, plan.control(), &plan.progress.paused_ramps),
            hold_until_ms: if lacks_data || (was_stopped && has_stages) {
                plan.progress.hold_until_ms.min(notice_ms)
            } else {
                0
            },
            ..GuardProgress::default()
        }
    }

    /// No guardrail watched while the cluster was down, so guarded rollouts go on from where they were, once data can be back.
    pub(super) fn hold_after_outage(
        &mut self,
        ctx: &Context,
        before_ms: i64,
        effects: &mut Vec<Effect>,
    ) {
        let gap_ms = ctx.now_ms - before_ms;
        if self.feature_level() < EVIDENCE_LEVEL || before_ms == 0 || gap_ms < OUTAGE.1 {
            return;
        }
        let period_ms = self.telemetry_period_ms();
        let start_ms = ctx.now_ms.saturating_add(NOTICE_PERIODS * period_ms);
        if gap_ms < OUTAGE.0 * period_ms {
            return;
        }

        for flag in self.guarded_flags() {
            let has_rollout = self
                .flags
                .get(&flag)
                .is_some_and(|record| crate::guards::rollouts::active(record).is_some());

            if (has_rollout || self.schedules.pending_of(&flag) > 0)
                && let Some(record) = self.flag_mut(&flag)
            {
                let progress = record.guard.get_or_insert_default();
                progress.hold_until_ms = progress.hold_until_ms.max(start_ms);
            }

            // A tripped flag's ramps are postponed when it is resumed.
            let is_tripped = self
                .flags
                .get(&flag)
                .is_some_and(|record| record.trip.is_some());

            if !is_tripped && self.postpone_ramps(ctx, &flag, before_ms, start_ms, "", effects) {
                let detail = format!(
                    "its ramp is postponed, because no guardrail watched it for {} s",
                    gap_ms / 1_000
                );

                self.record(
                    ctx,
                    AuditAction::FlagSet,
                    flag_name(&flag),
                    detail,
                    String::new(),
                    effects,
                );
            }
        }
    }

    /// Makes a guarded flag's timed ramps stand still between two times. Returns whether that changed any.
    pub(super) fn postpone_ramps(
        &mut self,
        ctx: &Context,
        flag: &Key,
        from_ms: i64,
        until_ms: i64,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let plan = self
            .guard_plan(&flag.0, &flag.1)
            .filter(|plan| !plan.rules.is_empty() && self.feature_level() >= EVIDENCE_LEVEL);
        let (Some(plan), Some(before)) = (
            plan,
            self.flags
                .get(flag)
                .and_then(|record| record.definition.as_ref()),
        ) else {
            return false;
        };

        let mut stopped = before.clone();
        let paused = ramps::pause(&mut stopped, plan.control(), from_ms);
        let after = ramps::resumed(&stopped, plan.control(), &paused, until_ms);
        if after == *before {
            return false;
        }
        self.define(flag, Some(after));
        self.change_flag(ctx, flag, Change::Set, decision);
        effects.push(flag_changed(flag));
        true
    }
}
