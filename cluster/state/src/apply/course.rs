//! The course of a rollout that started at feature level 7 or later: its turns, and the rollback that undoes only it.

use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::Refusal;
use featureops_proto::v1::{
    Decision, Flag, GuardDecision, GuardHealth, GuardTurn, OnHarm, Rollout, RolloutCourse, Trip,
};
use featureops_proto::{ALARM_POLICY, Collection, ErrorCode, Name, timestamp, unix_ms};

use super::{Context, flag_changed, refuse};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::flags::Change;
use crate::guards::rollouts::{PER_USER_LEVEL, RELEASE_LEVEL, at_share, next_stage};
use crate::state::Key;

/// After the guard has reduced a rollout's traffic, the service's metrics must be normal for this many periods before
/// the higher share is tried again.
const NORMAL_PERIODS: i64 = 15;
/// If a rollout is resumed after more than this many periods, the metrics' normal levels are measured again. By then,
/// the last hour's data no longer include the rollout's harm.
const STALE_BASELINE_PERIODS: i64 = 240;

/// A fresh course, the guard's record of a rollout's progress.
/// A rollout gets one when it starts, and when a person gives it a new baseline.
pub(super) fn new_course(now_ms: i64) -> RolloutCourse {
    RolloutCourse {
        baseline_ms: now_ms,
        totals_ms: now_ms,
        evidence_ms: now_ms,
        reached_ms: now_ms,
        overruled_ms: now_ms,
        ..RolloutCourse::default()
    }
}

impl State {
    fn course_mut(&mut self, flag: &Key) -> Option<&mut RolloutCourse> {
        self.rollout_mut(flag)?.course.as_mut()
    }

    /// Whether a guard's decision changes the progress of a rollout: it reduces the rollout's share, tries a share
    /// again, or undoes the rollout.
    pub(super) fn is_about_course(&self, decision: &Decision) -> bool {
        self.feature_level() >= crate::guards::rollouts::COURSE_LEVEL
            && decision
                .guard
                .as_ref()
                .is_some_and(|guard| guard.turn != 0 || guard.undo)
    }

    /// Checks that a guard's decision about a rollout can be applied. Returns the flag's new definition, if the
    /// decision changes it.
    pub(crate) fn check_course(
        &self,
        flag: &Key,
        decision: &Decision,
    ) -> Result<Option<Flag>, Refusal> {
        let stale = |message: &str| {
            refuse(
                ErrorCode::StaleDecision,
                "decision",
                &decision.flag,
                message,
            )
        };

        let completed = || {
            let is_undo = decision.guard.iter().any(|guard| guard.undo);
            if !is_undo {
                return None;
            }
            let record = self.flags.get(flag)?;
            self.in_day_after(record)
                .or_else(|| self.completed_to_undo(record))
                .zip(record.definition.as_ref())
        };

        let found = self
            .active_rollout(flag)
            .filter(|(rollout, _)| rollout.undone.is_none())
            .or_else(completed);

        let (
            Some((
                rollout @ Rollout {
                    course: Some(course),
                    ..
                },
                definition,
            )),
            Some(guard),
        ) = (found, &decision.guard)
        else {
            return stale("the flag has no such rollout in progress");
        };

        let may_return = course.breach.is_some()
            && course.breaches < 2
            && course.basis_points_before_breach > rollout.basis_points
            && self
                .rollout_stage(&flag.0, &flag.1)
                .is_some_and(|stage| !self.stage_waits(flag, &stage));

        let share = match guard.turn() {
            GuardTurn::Return if may_return => {
                return at_share(definition, rollout, course.basis_points_before_breach).map(Some);
            }
            GuardTurn::Ask if self.feature_level() >= PER_USER_LEVEL => BUCKETS,
            GuardTurn::Unspecified if guard.undo && rollout.on_harm() == OnHarm::Undo => {
                rollout.start_basis_points
            }
            GuardTurn::StepBack | GuardTurn::Suspect if guard.breach.is_some() => {
                BUCKETS.saturating_sub(decision.weights_after.first().copied().unwrap_or(0))
            }
            GuardTurn::Retry if course.breach.is_some() && course.breaches < 2 => BUCKETS,
            GuardTurn::Restart | GuardTurn::Overdue => BUCKETS,
            _ => return stale("the rollout cannot take this turn now"),
        };

        (share < rollout.basis_points)
            .then(|| at_share(definition, rollout, share))
            .transpose()
    }

    fn note_turn(&mut self, now_ms: i64, flag: &Key, guard: &GuardDecision) {
        let period_ms = self.telemetry_period_ms();
        let has_breach_time = self.feature_level() >= RELEASE_LEVEL;
        let can_return = self.feature_level() >= PER_USER_LEVEL;
        let Some(Rollout {
            course: Some(course),
            stage_time,
            basis_points,
            ..
        }) = self.rollout_mut(flag)
        else {
            return;
        };

        match guard.turn() {
            GuardTurn::StepBack | GuardTurn::Suspect => {
                if has_breach_time && course.breach.is_none() {
                    course.breach_ms = now_ms;
                }
                // Only a first step back can show that the share does not matter.
                let is_first = course.breach.iter().all(|breach| breach.is_outage);
                course.basis_points_before_breach = if can_return && is_first {
                    *basis_points
                } else {
                    0
                };
                course.has_asked = false;
                course.breaches += u32::from(course.breach.is_none());
                course.breach = guard.breach.clone();
                course.step_back_ms = now_ms;
                if *basis_points == BUCKETS {
                    course.control_ms = now_ms;
                }
            }
            GuardTurn::Return => {
                course.has_outside_cause = true;
                // This breach was not the rollout's, so the next one does not make it a suspect.
                course.breaches = 0;
            }
            GuardTurn::Ask => return course.has_asked = true,
            GuardTurn::Retry => {
                course.breach = None;
                course.has_outside_cause = false;
                course.watch_ms = if can_return { now_ms } else { 0 };
                course.totals_ms = now_ms - NORMAL_PERIODS * period_ms;
                course.reached_ms = now_ms;
                course.is_overdue = false;
            }
            GuardTurn::Restart => course.evidence_ms = now_ms,
            GuardTurn::Overdue => return course.is_overdue = true,
            GuardTurn::Unspecified => return,
        }

        *stage_time = Some(timestamp(now_ms));
    }

    /// Carries out a decision that [`Self::check_course`] has accepted.
    pub(super) fn take_course(
        &mut self,
        ctx: &Context,
        number: u64,
        definition: Option<Flag>,
        effects: &mut Vec<Effect>,
    ) {
        let Some((
            flag,
            Decision {
                name,
                reason,
                guard: Some(guard),
                ..
            },
        )) = self.decisions.get(number)
        else {
            return;
        };

        let guard = GuardDecision {
            turn: guard.turn,
            undo: guard.undo,
            breach: guard.breach.clone(),
            ..GuardDecision::default()
        };

        let flag = flag.clone();
        let name = name.clone();
        let reason = reason.clone();
        let before = if definition.is_some() {
            self.flag(&flag.0, &flag.1).map(|current| current.rules)
        } else {
            None
        };

        self.reopen_completed(&flag);
        self.note_turn(ctx.now_ms, &flag, &guard);
        if definition.is_some() {
            self.define(&flag, definition);
            self.follow_rule(&flag);
        }

        if guard.undo {
            self.mark_undone(ctx, &flag, number, reason, effects);
        }
        let change = if before.is_some() {
            Change::Set
        } else {
            Change::Other(ChangeKind::Guardrail.as_str())
        };

        let version = self.change_flag(ctx, &flag, change, &name);
        effects.push(flag_changed(&flag));
        if let Some(decision) = self.decisions.get_mut(number) {
            decision.weights_applied = decision.weights_after.clone();
            decision.flag_version_after = version;
            decision.guard.get_or_insert_default().rules_before = before.unwrap_or_default();
        }
    }

    /// Stores, for a completed rollout, which of the service's routes had too little traffic to be checked.
    pub(super) fn note_unjudged_routes(&mut self, flag: &Key, completion: &Decision) {
        let inputs = completion
            .guard
            .as_ref()
            .and_then(|guard| guard.inputs.as_ref());
        let scope = inputs.and_then(|inputs| inputs.scope.as_ref());
        let stores_routes = self.feature_level() >= RELEASE_LEVEL;
        if let Some((scope, course)) = scope.zip(self.course_mut(flag))
            && stores_routes
        {
            course.unjudged_routes.clone_from(&scope.unjudged_routes);
        }
    }

    /// Marks a completed rollout as running again. This is done when a rollout is undone after its completion.
    fn reopen_completed(&mut self, flag: &Key) {
        let rollout = self
            .flag_mut(flag)
            .and_then(|record| record.rollout.as_mut());
        if let Some(rollout) = rollout.filter(|rollout| rollout.end_time.is_some()) {
            rollout.end_time = None;
            rollout.note.clear();
            rollout.set_state(featureops_proto::v1::rollout::State::Running);
            rollout
                .course
                .get_or_insert_default()
                .unjudged_routes
                .clear();
        }
    }

    /// Undoes the flag's rollout because an external alarm has fired, if the rollout is set to be undone then.
    /// Returns whether it did.
    pub(super) fn undo_for_alarm(
        &mut self,
        ctx: &Context,
        flag: &Key,
        number: u64,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let alarm = self.decisions.get(number).map(|(_, decision)| decision);
        let alarm = alarm.filter(|decision| {
            decision.policy == ALARM_POLICY && self.feature_level() >= RELEASE_LEVEL
        });
        let completed = || {
            let record = self.flags.get(flag)?;
            self.completed_to_undo(record)
                .zip(record.definition.as_ref())
        };
        let rollout = self
            .active_rollout(flag)
            .filter(|(rollout, _)| rollout.on_harm() == OnHarm::Undo && rollout.undone.is_none())
            .or_else(completed);
        let Some((alarm, (rollout, definition))) = alarm.zip(rollout) else {
            return false;
        };
        let Ok(definition) = at_share(
            definition,
            rollout,
            rollout.start_basis_points.min(rollout.basis_points),
        ) else {
            return false;
        };

        let name = alarm.name.clone();
        let reason = alarm.reason.clone();
        self.reopen_completed(flag);
        self.define(flag, Some(definition));
        self.follow_rule(flag);
        self.mark_undone(ctx, flag, number, reason, effects);
        self.change_flag(ctx, flag, Change::Set, &name);
        effects.push(flag_changed(flag));
        true
    }

    /// Finds the decision that has already undone the flag's rollout for the same harm as a new alarm. The harm counts
    /// as the same if the alarm has the same source, or comes within an hour.
    pub(super) fn undo_covering_alarm(
        &self,
        flag: &Key,
        source: &str,
        now_ms: i64,
    ) -> Option<String> {
        if self.feature_level() < RELEASE_LEVEL {
            return None;
        }
        let undone = self.active_rollout(flag)?.0.undone.as_ref()?;
        let is_recent = now_ms - undone.time.as_ref().map_or(0, unix_ms) < HOUR_MS;
        (is_recent || super::trip::is_from(&undone.reason, source)).then(|| undone.decision.clone())
    }

    fn mark_undone(
        &mut self,
        ctx: &Context,
        flag: &Key,
        number: u64,
        reason: String,
        effects: &mut Vec<Effect>,
    ) {
        let decision = Name::format(&flag.0, Collection::Decisions, number);
        self.note_rollback(ctx, flag, &reason, &decision);
        if let Some(rollout) = self.rollout_mut(flag) {
            rollout.undone = Some(Trip {
                reason,
                time: Some(timestamp(ctx.now_ms)),
                principal: Some(ctx.principal.clone()),
                decision,
            });
            self.reset_guard(ctx, flag);
            self.supersede_except(ctx, flag, number, effects);
        }
    }

    /// Notes when the rollout reached a new share, because its deadline counts from then.
    pub(crate) fn note_share_reached(&mut self, now_ms: i64, flag: &Key) {
        let times_watches = self.feature_level() >= PER_USER_LEVEL;
        if let Some(course) = self.course_mut(flag) {
            course.reached_ms = now_ms;
            course.is_overdue = false;
            course.has_asked = false;
            course.watch_ms = if times_watches { now_ms } else { 0 };
        }
    }

    /// Records that a person has advanced the rollout despite its guardrails' warnings, so that those warnings no
    /// longer hold it.
    pub(super) fn accept_problems(&mut self, flag: &Key) {
        let stores_problems = self.feature_level() >= PER_USER_LEVEL;
        let health = self.stored::<GuardHealth>(&flag.0, &flag.1);
        if let Some((health, course)) = health.zip(self.course_mut(flag))
            && stores_problems
        {
            let accepted = &mut course.accepted_problems;
            accepted.extend(
                health
                    .value
                    .problems
                    .iter()
                    .map(|coverage| coverage.problem),
            );
            accepted.sort_unstable();
            accepted.dedup();
        }
    }

    /// Restarts the time for which a rollout is watched at 100%, because a guardrail saw harm or had no data during a
    /// part of it.
    pub(super) fn restart_watch(&mut self, now_ms: i64, flag: &Key) {
        if let Some(rollout) = self
            .rollout_mut(flag)
            .filter(|rollout| rollout.course.is_some() && next_stage(rollout).is_none())
        {
            rollout.stage_time = Some(timestamp(now_ms));
        }
    }

    /// Lifts the guard's pause when a person tells a rollout to continue. If the service's metrics are abnormal at that
    /// time, their current levels count as normal from then on.
    pub(super) fn overrule_course(&mut self, now_ms: i64, flag: &Key) {
        let Some(course) = self.course_mut(flag) else {
            return;
        };
        if course.breach.is_some() {
            *course = RolloutCourse {
                evidence_ms: course.evidence_ms,
                control_ms: course.control_ms,
                accepted_problems: std::mem::take(&mut course.accepted_problems),
                ..new_course(now_ms)
            };
        }
        course.overruled_ms = now_ms;
        self.note_share_reached(now_ms, flag);
    }

    /// Resets a rollout's pauses and retries when a person resumes the flag after a rollback. The metrics' normal
    /// levels are kept if they are recent, because new ones would be measured on the harmed traffic.
    pub(super) fn restart_course(&mut self, now_ms: i64, flag: &Key) {
        let stale_ms = now_ms - STALE_BASELINE_PERIODS * self.telemetry_period_ms();
        if let Some(Rollout {
            course: Some(course),
            stage_time,
            ..
        }) = self.rollout_mut(flag)
        {
            let is_recent = stage_time.as_ref().map_or(0, unix_ms) > stale_ms;
            *course = RolloutCourse {
                baseline_ms: if is_recent {
                    course.baseline_ms
                } else {
                    now_ms
                },
                ..new_course(now_ms)
            };
        }
    }
}
