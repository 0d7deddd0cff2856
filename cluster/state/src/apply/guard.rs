//! Decisions of a guarded flag's owner. They are fenced like an experiment's, and can only move users to control.
//!
//! Every node runs this when a guardrail's decision reaches it through the log.
//! The flag's autonomy level says whether the decision applies, waits for a person, or is only recorded.

use featureops_proto::internal::flag::clear_clocks;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, OwnerStamp, Refusal};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::rollout::State as RolloutState;
use featureops_proto::v1::{
    AutonomyLevel, Decision, Flag, FlagVersionRecord, GuardAction, GuardDecision, GuardProgress,
    GuardTurn, Inverse,
};
use featureops_proto::{Collection, ErrorCode, Name};
use prost::Message as _;

use super::{Context, Outcome, fenced, flag_changed, invalid, refuse, tripped, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::{BUCKETS, move_exactly};
use crate::experiments::exclusions;
use crate::experiments::optimizer::Cause;
use crate::flags::Change;
use crate::guards::{GuardPlan, shares};
use crate::replay::{self, levels};
use crate::state::Key;
use crate::traffic::clocks;

/// How long the guard pauses traffic increases, in telemetry periods.
const HOLD_PERIODS: i64 = 15;
/// The length of a pause that only a person ends. The guard sets it after it has reduced traffic.
const UNTIL_RELEASED_MS: i64 = 366 * DAY_MS;
const MAX_BYTES: usize = 1 << 20;

/// A guard's decision that has passed all checks, so that applying it cannot fail.
struct Step {
    action: GuardAction,
    weights: Vec<u32>,
    /// The flag's new definition, if it changes.
    definition: Option<Flag>,
    hold: PauseChange,
}

/// How a decision changes the guard's pause of traffic increases.
enum PauseChange {
    Unchanged,
    Begins,
    Ends,
    /// The decision is about a rollout. A rollout stores its own pauses, so the flag's pause does not change.
    Course,
}

fn stale<T>(decision: &Decision, message: &str) -> Result<T, Refusal> {
    refuse(
        ErrorCode::StaleDecision,
        "decision",
        &decision.flag,
        message,
    )
}

impl State {
    pub(super) fn submit_guard_decision(
        &mut self,
        ctx: &Context,
        decision: &Decision,
        guard: &GuardDecision,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let flag = self.live_flag(&decision.flag)?;
        let epoch = self.guard_owner(&flag.0, &flag.1).map(|(_, epoch)| epoch);
        let Some(stamp) = ctx.owner.filter(|stamp| Some(stamp.epoch) == epoch) else {
            return fenced("owner.epoch", &decision.flag, "the flag has another owner");
        };
        if guard.advance && self.feature_level() >= crate::guards::rollouts::LEVEL {
            return self.submit_advance(ctx, &flag, stamp, decision, effects);
        }
        let (plan, step) = self.check_guard_step(&flag, decision)?;
        if stamp.expected_flag_version != plan.flag_version
            || stamp.sequence != plan.progress.last_decision + 1
        {
            return stale(decision, "the flag changed after the owner looked");
        }

        // A rollout without guardrails also asks for the approval of a stage.
        if plan.rules.is_empty()
            && guard.turn() != GuardTurn::Ask
            && !(guard.needs_approval && self.day_after_rollout(&flag.0, &flag.1).is_some())
        {
            return stale(decision, "the flag is no longer guarded");
        }

        if decision.encoded_len() > MAX_BYTES {
            let message = format!("at most {MAX_BYTES} bytes");
            return invalid("decision", decision.encoded_len(), message);
        }

        let status = match plan.autonomy {
            // The owner only undoes its own hold.
            _ if matches!(step.hold, PauseChange::Ends) => Status::Applied,
            // These move no traffic, or only take back the owner's own step back.
            _ if matches!(step.hold, PauseChange::Course)
                && step.action == GuardAction::Unspecified =>
            {
                Status::Applied
            }
            AutonomyLevel::Unspecified | AutonomyLevel::A0Off => {
                return refuse(
                    ErrorCode::AutonomyTooLow,
                    "autonomy",
                    "A0_OFF",
                    "protection is off for this flag",
                );
            }
            AutonomyLevel::A1Observe => Status::Shadow,
            AutonomyLevel::A2Recommend => Status::Proposed,
            _ if guard.needs_approval => Status::Proposed,
            _ => Status::Applied,
        };

        let experiment = self.experiments.get(&plan.experiment);
        let is_rollback = step.action == GuardAction::Rollback;
        let stored = Decision {
            action: if is_rollback {
                Action::Trip
            } else {
                Action::Reallocate
            }
            .into(),
            status: status.into(),
            experiment: experiment
                .map(|experiment| {
                    Name::format(&flag.0, Collection::Experiments, &experiment.experiment)
                })
                .unwrap_or_default(),
            generation: experiment.map_or(0, |record| record.generations.len() as u32),
            weights_before: plan.arms.iter().map(|arm| arm.basis_points).collect(),
            bounds: vec![
                match guard.turn() {
                    GuardTurn::Return => "at most the share before the step back".to_owned(),
                    _ => "users move only to control".to_owned(),
                },
                "made on the current flag version".to_owned(),
            ],
            inverse: Some(Inverse {
                resume: is_rollback,
                ..Inverse::default()
            }),
            autonomy: plan.autonomy.into(),
            inputs: None,
            ..decision.clone()
        };

        let number = self.file_decision(ctx, &flag, stored, effects);
        if let Some(record) = self.flag_mut(&flag) {
            record.guard.get_or_insert_default().last_decision = number;
        }
        for older in self.decisions.proposed(&flag) {
            let is_replaced = |old: &Decision| {
                old.variant == decision.variant
                    && old
                        .guard
                        .as_ref()
                        .is_some_and(|old| old.action <= guard.action)
            };

            if older != number
                && self
                    .decisions
                    .get(older)
                    .is_some_and(|(_, old)| is_replaced(old))
            {
                self.resolve(ctx, older, Status::Superseded, "", effects);
            }
        }

        if status == Status::Applied {
            self.take_guard_step(ctx, &plan, number, step, effects);
        }
        if guard.action() >= GuardAction::Hold && !self.is_below_current_level() {
            self.stop_stage_at_onset(&flag, &guard.findings);
        }
        let touched = Some(plan.experiment).filter(|number| *number != 0);
        Ok(self.decision_done(
            number,
            status == Status::Applied,
            touched.into_iter().collect(),
        ))
    }

    /// Applies the guard's decision to move a rollout to its next stage.
    /// It needs no approval, because the person who started the rollout has approved its stages.
    fn submit_advance(
        &mut self,
        ctx: &Context,
        flag: &Key,
        stamp: OwnerStamp,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let (Some(plan), Some(stage)) = (
            self.guard_plan(&flag.0, &flag.1),
            self.rollout_stage(&flag.0, &flag.1),
        ) else {
            return stale(decision, "the flag has no rollout in progress");
        };

        if stamp.expected_flag_version != plan.flag_version
            || stamp.sequence != plan.progress.last_decision + 1
        {
            return stale(decision, "the flag changed after the owner looked");
        }

        let is_stepped_back = stage
            .course
            .as_ref()
            .is_some_and(|course| course.breach.is_some());

        if plan.tripped
            || self.stage_waits(flag, &stage)
            || stage.next_needs_approval
            || is_stepped_back
            || stage.due_ms > ctx.now_ms
            || decision.encoded_len() > MAX_BYTES
        {
            return stale(decision, "the rollout may not advance now");
        }

        let step = self.check_advance(flag)?;
        let before = if step.definition.is_some() {
            self.flag(&flag.0, &flag.1)
        } else {
            None
        };
        let mut stored = Decision {
            action: Action::Reallocate.into(),
            status: Status::Applied.into(),
            weights_before: plan.arms.iter().map(|arm| arm.basis_points).collect(),
            weights_applied: decision.weights_after.clone(),
            bounds: vec![
                "a stage of the plan that was started".to_owned(),
                "made on the current flag version".to_owned(),
            ],
            inverse: Some(Inverse::default()),
            inputs: None,
            ..decision.clone()
        };

        stored.guard.get_or_insert_default().rules_before = before
            .map(|definition| definition.rules)
            .unwrap_or_default();
        let number = self.file_decision(ctx, flag, stored, effects);
        if let Some(record) = self.flag_mut(flag) {
            record.guard.get_or_insert_default().last_decision = number;
        }
        if step.definition.is_none() {
            self.note_unjudged_routes(flag, decision);
        }
        let version = self.advance_rollout(
            ctx,
            flag,
            step,
            &Name::format(&flag.0, Collection::Decisions, number),
        );

        let rollout = self
            .flag_mut(flag)
            .and_then(|record| record.rollout.as_mut());
        if let Some(completed) =
            rollout.filter(|rollout| rollout.course.is_some() && rollout.end_time.is_some())
        {
            completed.note.clone_from(&decision.reason);
        }

        if let Some(decision) = self.decisions.get_mut(number) {
            decision.flag_version_after = version;
        }
        effects.push(flag_changed(flag));
        Ok(self.decision_done(number, true, Vec::new()))
    }

    fn check_guard_step(
        &self,
        flag: &Key,
        decision: &Decision,
    ) -> Result<(GuardPlan, Step), Refusal> {
        let current = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.as_ref());

        let (Some(plan), Some(current)) = (self.guard_plan(&flag.0, &flag.1), current) else {
            return stale(decision, "the flag is archived");
        };
        if plan.tripped {
            return tripped("decision", &decision.flag, "the flag is tripped already");
        }
        let action = decision
            .guard
            .as_ref()
            .map(GuardDecision::action)
            .unwrap_or_default();

        let mut weights: Vec<u32> = plan.arms.iter().map(|arm| arm.basis_points).collect();
        if self.is_about_course(decision) {
            let definition = self.check_course(flag, decision)?;
            return Ok((
                plan,
                Step {
                    action,
                    weights,
                    definition,
                    hold: PauseChange::Course,
                },
            ));
        }

        let is_release = decision.guard.as_ref().is_some_and(|guard| guard.release);
        if self.releases_holds(&decision.policy) && action <= GuardAction::Hold {
            let progress = &plan.progress;
            let is_held = progress.held_ms != 0 || !progress.paused_ramps.is_empty();
            let hold = if action == GuardAction::Hold {
                PauseChange::Begins
            } else if is_release && is_held && progress.action() <= GuardAction::Hold {
                PauseChange::Ends
            } else {
                return stale(decision, "the flag has no hold that its owner may end");
            };

            let definition = if self.is_below_current_level() {
                replay::ramps::after_decision(current, &plan, action, self.log_time_ms())
            } else {
                None
            };
            return Ok((
                plan,
                Step {
                    action,
                    weights,
                    definition,
                    hold,
                },
            ));
        }

        let definition = if action == GuardAction::Rollback {
            let safe_variant = Some(plan.control().to_owned());
            current.safe_variant.is_none().then(|| Flag {
                safe_variant,
                ..current.clone()
            })
        } else {
            let arm = plan
                .arms
                .iter()
                .position(|arm| arm.variant == decision.variant)
                .filter(|arm| *arm > 0);

            let cap = match action {
                GuardAction::Hold => Some(BUCKETS),
                GuardAction::StepDown => {
                    arm.and_then(|arm| decision.weights_after.get(arm).copied())
                }
                GuardAction::RemoveArm => Some(0),
                GuardAction::Rollback | GuardAction::Unspecified => None,
            };

            let (Some(weight), Some(cap)) = (arm.and_then(|arm| weights.get_mut(arm)), cap) else {
                return stale(
                    decision,
                    "it needs an action, and a served variant other than control",
                );
            };

            let moved = weight.saturating_sub(cap);
            if moved == 0 && action == GuardAction::StepDown {
                return stale(decision, "a step down must lower the variant's share");
            }
            *weight -= moved;
            if let Some(control) = weights.first_mut() {
                *control = control.saturating_add(moved).min(BUCKETS);
            }
            let capped = self.reduced(current, &decision.variant, cap, plan.control())?;
            Some(capped).filter(|capped| capped != current)
        };

        Ok((
            plan,
            Step {
                action,
                weights,
                definition,
                hold: PauseChange::Unchanged,
            },
        ))
    }

    /// The flag with the variant's share at most `cap`. Its ramps go on from there after the hold, unless the variant is removed.
    fn reduced(
        &self,
        current: &Flag,
        variant: &str,
        cap: u32,
        control: &str,
    ) -> Result<Flag, Refusal> {
        let now_ms = self.log_time_ms();
        let mut reduced = shares::capped(current, variant, cap, control, now_ms)?;
        if cap > 0 && !self.is_below_current_level() {
            clocks::keep_reduced_ramps(current, &mut reduced, control, now_ms);
        }
        Ok(reduced)
    }

    fn take_guard_step(
        &mut self,
        ctx: &Context,
        plan: &GuardPlan,
        number: u64,
        step: Step,
        effects: &mut Vec<Effect>,
    ) {
        let Some((flag, decision)) = self.decisions.get(number) else {
            return;
        };
        let flag = flag.clone();
        let name = decision.name.clone();
        let variant = decision.variant.clone();
        let has_clocks = !self.is_below_current_level();
        match step.hold {
            PauseChange::Course => return self.take_course(ctx, number, step.definition, effects),
            PauseChange::Ends => self.restart_watch(ctx.now_ms, &flag),
            PauseChange::Begins if !has_clocks => {
                self.store_paused_ramps(&flag, plan.control(), ctx.now_ms);
            }
            PauseChange::Unchanged | PauseChange::Begins => {}
        }

        let hold_ms = if step.action == GuardAction::Hold {
            HOLD_PERIODS * self.telemetry_period_ms()
        } else {
            UNTIL_RELEASED_MS
        };

        let Some(record) = self.flag_mut(&flag) else {
            return;
        };
        let progress = record.guard.get_or_insert_default();
        progress.action = progress.action.max(step.action.into());
        progress.hold_until_ms = progress
            .hold_until_ms
            .max(ctx.now_ms.saturating_add(hold_ms));
        match step.hold {
            PauseChange::Unchanged | PauseChange::Course => {}
            PauseChange::Begins => {
                progress.held_ms = ctx.now_ms;
                progress.hold_until_ms = ctx.now_ms.saturating_add(UNTIL_RELEASED_MS);
            }
            PauseChange::Ends => super::guard_hold::end(progress),
        }

        if step.action == GuardAction::StepDown {
            progress.step_down_ms.insert(variant, ctx.now_ms);
        }
        let mut rules_before = match &record.definition {
            Some(old) if step.definition.is_some() => old.rules.clone(),
            _ => Vec::new(),
        };
        if has_clocks {
            clocks::stop_ramps(&mut rules_before, ctx.now_ms);
        }
        let change = if step.definition.is_some() {
            Change::Set
        } else {
            Change::Other(ChangeKind::Guardrail.as_str())
        };

        if step.definition.is_some() {
            self.define(&flag, step.definition);
            self.follow_rule(&flag);
        }

        if step.action == GuardAction::Rollback {
            if change == Change::Set {
                self.change_flag(ctx, &flag, change, &name);
            }
            return self.carry_out(ctx, &flag, plan.experiment, number, Vec::new(), effects);
        }

        let moves_traffic = step.action > GuardAction::Hold;
        let experiment = if moves_traffic {
            self.experiments.get(&plan.experiment)
        } else {
            None
        };
        let runs = experiment
            .map(|record| record.runs.clone())
            .unwrap_or_default();
        if !runs.is_empty() {
            // The exclusion takes a removed variant from its users, so those of the other variants can stay where they are.
            let only_excludes = step.action == GuardAction::RemoveArm && self.stores_exclusions();
            let cause = if only_excludes {
                Cause::Policy
            } else {
                Cause::Person
            };
            self.exclude_removed(plan.experiment, number);
            self.reallocate(plan.experiment, move_exactly(&runs, &step.weights), cause);
            self.note_override(plan.experiment, effects);
        }
        let version = self.change_flag(ctx, &flag, change, &name);
        effects.push(flag_changed(&flag));
        if let Some(decision) = self.decisions.get_mut(number) {
            decision.weights_applied = step.weights;
            decision.flag_version_after = version;
            decision.inverse.get_or_insert_default().runs = runs;
            decision.guard.get_or_insert_default().rules_before = rules_before;
        }

        if step.action == GuardAction::Unspecified {
            return;
        }
        for older in self.decisions.proposed(&flag) {
            if self
                .decisions
                .get(older)
                .is_some_and(|(_, old)| old.guard.is_none() && old.action() != Action::Trip)
            {
                self.resolve(ctx, older, Status::Superseded, "", effects);
            }
        }
    }

    /// Notes that the guard, or the revert of its decision, has set an experiment's shares over those of its policy.
    fn note_override(&mut self, number: u32, effects: &mut Vec<Effect>) {
        self.align_policy_state(number);
        if let Some(record) = self.experiment_mut(number) {
            record.human_allocation_version = record.allocation_version;
            record.version += 1;
        }
        effects.push(Effect::ExperimentChanged { number });
    }

    pub(super) fn approve_guard_decision(
        &mut self,
        ctx: &Context,
        flag: &Key,
        number: u64,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let (plan, step) = self.check_guard_step(flag, decision)?;
        let same_arms =
            step.action != GuardAction::StepDown || plan.arms.len() == decision.weights_after.len();
        if !same_arms || plan.experiment != self.named_experiment(&decision.experiment).unwrap_or(0)
        {
            return stale(
                decision,
                "the flag's variants or experiment changed since it was proposed",
            );
        }

        self.take_guard_step(ctx, &plan, number, step, effects);
        Ok(())
    }

    /// Whether the shares that a guard's decision left are still those of the flag, so that it can be reverted.
    fn is_still_in_force(&self, flag: &Key, decision: &Decision) -> bool {
        let history = self.history(flag);

        // The shares from before this decision lack a variant that the revert of an earlier removal has brought back.
        let is_earlier_removal = |other: &Decision| {
            let mut guard = other.guard.iter();
            other.flag_version_after < decision.flag_version_after
                && guard.any(|guard| guard.action() == GuardAction::RemoveArm)
        };
        let is_undone = |name: &str| {
            self.decisions.of_flag(flag).any(|(_, other)| {
                other.name == name
                    && other.status() == Status::Reverted
                    && !is_earlier_removal(other)
            })
        };

        let rules_of = |mut definition: Flag| {
            clear_clocks(&mut definition.rules);
            definition.rules
        };
        let rules_after = history
            .newest_first()
            .skip_while(|version| version.flag_version > decision.flag_version_after)
            .find_map(|version| version.definition)
            .map(rules_of);
        let experiment = self.named_experiment(&decision.experiment).unwrap_or(0);
        let record = self.flags.get(flag).filter(|record| {
            self.feature_level() >= levels::LASTING_GUARDS
                && record.experiment == experiment
                && !record.archived
        });
        let restores_rules = decision
            .guard
            .iter()
            .any(|guard| !guard.rules_before.is_empty());
        let has_same_shares = record
            .and_then(|record| record.definition.as_ref())
            .is_some_and(|present| {
                !restores_rules || rules_after == Some(rules_of(present.clone()))
            });

        // An edit that leaves a guardrail's pause in place must also leave the way to end it.
        let leaves_shares = |version: &FlagVersionRecord| {
            has_same_shares
                && version.decision.is_empty()
                && version.change != ChangeKind::SetAllocation
        };

        history
            .newest_first()
            .take_while(|version| version.flag_version > decision.flag_version_after)
            .all(|version| {
                matches!(
                    ChangeKind::of(&version.change),
                    Some(ChangeKind::Trip | ChangeKind::Resume)
                ) || is_undone(&version.decision)
                    || leaves_shares(&version)
            })
    }

    /// Reverts a guard's decision, by restoring the shares from before it paused, reduced or removed traffic.
    pub(super) fn revert_guard_decision(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Some(record) = self.flags.get(flag).cloned() else {
            return Ok(());
        };

        // The advance that completes a rollout changes no rule.
        let has_completed = record
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state() == RolloutState::Completed);
        let is_of_completed_rollout = decision
            .guard
            .as_ref()
            .is_some_and(|guard| guard.advance && (has_completed || guard.rules_before.is_empty()));
        if is_of_completed_rollout && self.feature_level() >= levels::SINGLE_REVERTS {
            let message = "a completed rollout cannot run again; lower the flag's share by hand, or turn on its kill switch";
            return wrong_state("decision", &decision.name, message);
        }

        if !self.is_still_in_force(flag, decision) {
            return stale(
                decision,
                "the flag changed since; revert the later decisions first, or set its shares by hand",
            );
        }

        let is_hold = decision
            .guard
            .as_ref()
            .is_some_and(|guard| guard.action() == GuardAction::Hold);

        if self.releases_holds(&decision.policy) && is_hold {
            self.end_guard_hold(ctx, flag, &decision.name, effects);
            self.reset_guard(ctx, flag);
            return Ok(());
        }

        let runs = decision
            .inverse
            .as_ref()
            .map(|inverse| inverse.runs.clone())
            .unwrap_or_default();

        if !runs.is_empty()
            && let Some(experiment) = self.experiments.get(&record.experiment)
        {
            let mut wanted = ExperimentRecord::clone(experiment);
            exclusions::lift(&mut wanted, &decision.name);
            let runs = exclusions::runs_without_excluded(&wanted, runs);
            self.check_bounds(&wanted, &runs)?;

            if let Some(stored) = self.experiment_mut(record.experiment) {
                stored.exclusions = wanted.exclusions;
            }

            // The users whom the guard moved still count for their first variant, so no winner may rest on this phase.
            if self.feature_level() >= levels::SINGLE_REVERTS {
                self.reallocate_everyone(ctx, record.experiment, runs)?;
            } else {
                self.reallocate(record.experiment, runs, Cause::Person);
            }
            self.note_override(record.experiment, effects);
        }

        let rules = decision
            .guard
            .as_ref()
            .map(|guard| guard.rules_before.clone())
            .unwrap_or_default();

        let mut change = Change::Other(ChangeKind::RevertDecision.as_str());
        if !rules.is_empty()
            && let Some(current) = record.definition.as_ref()
        {
            self.define_with_maps(
                flag,
                Some(Flag {
                    rules,
                    ..current.clone()
                }),
            );

            self.follow_rule(flag);
            change = Change::Revert;
        }

        if self.is_about_course(decision) {
            self.overrule_course(ctx.now_ms, flag);
        }
        if decision.guard.as_ref().is_some_and(|guard| guard.advance) {
            self.pause_rollout(flag, format!("{} reverted a stage", ctx.principal.id));
        }
        self.change_flag(ctx, flag, change, &decision.name);
        effects.push(flag_changed(flag));
        Ok(())
    }

    /// Ends the guard's pause of traffic increases, and discards the data that it has seen so far. Otherwise it would
    /// at once repeat the decision that a person has just overruled.
    pub(crate) fn reset_guard(&mut self, ctx: &Context, flag: &Key) {
        let has_progress = self
            .flags
            .get(flag)
            .is_some_and(|record| record.guard.is_some());

        let is_guarded = has_progress
            || self
                .guard_plan(&flag.0, &flag.1)
                .is_some_and(|plan| !plan.rules.is_empty());

        let kept = self.hold_after_reset(ctx, flag);
        if is_guarded && let Some(record) = self.flag_mut(flag) {
            let last_decision = record
                .guard
                .as_ref()
                .map_or(0, |progress| progress.last_decision);

            record.guard = Some(GuardProgress {
                last_decision,
                reset_ms: ctx.now_ms,
                ..kept
            });
        }
    }

    /// The log time until which the guard pauses the flag's traffic increases, or 0.
    pub(crate) fn guard_hold_ms(&self, flag: &Key) -> i64 {
        let until_ms = self
            .flags
            .get(flag)
            .and_then(|record| record.guard.as_ref())
            .map_or(0, |guard| guard.hold_until_ms);
        let is_guarded = || {
            self.guard_plan(&flag.0, &flag.1)
                .is_some_and(|plan| !plan.rules.is_empty())
        };
        if until_ms > self.log_time_ms() && is_guarded() {
            until_ms
        } else {
            0
        }
    }
}
