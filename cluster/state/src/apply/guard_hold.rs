//! Holds that no decision begins or ends: after an outage, a person's edit, or the removal of the guardrails.

use featureops_proto::unix_ms;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Guard, GuardAction, GuardProgress, GuardReading, Rule};

use super::{Context, flag_changed};
use crate::State;
use crate::effect::Effect;
use crate::guards::{EVIDENCE_LEVEL, rollouts};
use crate::replay;
use crate::state::{Key, key};
use crate::store::parse_record_name;
use crate::traffic::clocks::has_unfinished_ramp;

/// Periods that an owner needs to notice missing data and hold a flag.
const NOTICE_PERIODS: i64 = 7;
/// A jump of log time counts as an outage if it has at least this many periods, and this many milliseconds.
const OUTAGE_PERIODS: i64 = 5;
const OUTAGE_MS: i64 = 10_000;

pub(super) fn end(progress: &mut GuardProgress) {
    progress.action = 0;
    progress.hold_until_ms = 0;
    progress.held_ms = 0;
    progress.paused_ramps.clear();
    progress.ramps_await_answer = false;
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
        let has_own_shares = record.experiment != 0 || rollouts::active(record).is_some();
        let mut present = record.definition.iter();

        !has_own_shares && present.any(|present| sets_shares(earlier, present))
    }

    /// A guardrail acts some time after harm began or data stopped. The stage or step does not count that time either.
    pub(super) fn stop_stage_at_onset(&mut self, flag: &Key, findings: &[GuardReading]) {
        let now_ms = self.log_time_ms();
        let blind_since_ms = now_ms - NOTICE_PERIODS * self.telemetry_period_ms();
        let onset_ms = findings
            .iter()
            .filter_map(|finding| finding.onset_time.as_ref().map(unix_ms))
            .min()
            .unwrap_or(blind_since_ms);
        self.run_stage_clock(flag, onset_ms.min(now_ms));
    }

    /// Ends a guardrail's pause.
    pub(super) fn end_guard_hold(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_below_current_level() {
            return self.end_hold_with_ramps(ctx, flag, decision, effects);
        }

        if let Some(record) = self.flag_mut(flag)
            && !record.archived
            && let Some(progress) = &mut record.guard
            && progress.action() <= GuardAction::Hold
        {
            end(progress);
            effects.push(flag_changed(flag));
        }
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

    /// What survives a person's change: the time that the owner needs to look again.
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
        let paused_ramps = if self.is_below_current_level() {
            replay::ramps::resumable(definition, plan.control(), &plan.progress.paused_ramps)
        } else {
            Vec::new()
        };

        GuardProgress {
            paused_ramps,
            hold_until_ms: if lacks_data || (was_stopped && has_stages) {
                plan.progress.hold_until_ms.min(notice_ms)
            } else {
                0
            },
            ..GuardProgress::default()
        }
    }

    /// No guardrail watched while the cluster was down, so guarded flags are held until data can be back.
    /// Returns the flags whose hold covers the time since `before_ms`.
    pub(super) fn hold_after_outage(&mut self, before_ms: i64) -> Vec<Key> {
        let now_ms = self.log_time_ms();
        let gap_ms = now_ms - before_ms;
        if before_ms == 0 || gap_ms < OUTAGE_MS {
            return Vec::new();
        }
        let period_ms = self.telemetry_period_ms();
        if gap_ms < OUTAGE_PERIODS * period_ms {
            return Vec::new();
        }

        let until_ms = now_ms.saturating_add(NOTICE_PERIODS * period_ms);
        let mut held = Vec::new();
        for flag in self.guarded_flags() {
            let can_grow = self.schedules.pending_of(&flag) > 0
                || self.flags.get(&flag).is_some_and(|record| {
                    rollouts::active(record).is_some() || has_unfinished_ramp(record, before_ms)
                });
            if can_grow && let Some(record) = self.flag_mut(&flag) {
                let progress = record.guard.get_or_insert_default();
                progress.hold_until_ms = progress.hold_until_ms.max(until_ms);
            }

            // A rollout without guardrails is not held.
            if can_grow && self.guard_hold_ms(&flag) != 0 {
                held.push(flag);
            }
        }
        held
    }
}
