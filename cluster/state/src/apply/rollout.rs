//! Starts, advances and ends rollouts.
//!
//! ```text
//!   start ──> RUNNING <──> PAUSED ──> COMPLETED   after the last stage
//!                │ rollback   │  └──> CANCELLED   on request, or by an edit of its rule
//!                └─> resume: the first stage
//! ```

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::audit::detail;
use featureops_proto::internal::flag::{FIELDS, Kind, copy};
use featureops_proto::internal::number;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ChangeRollout, Refusal, SetFlag, StartRollout};
use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::{Flag, OnHarm, Rollout};
use featureops_proto::{ErrorCode, timestamp};
use prost::Message as _;

use super::course::new_course;
use super::{
    Context, Outcome, done, flag_changed, flag_name, invalid, refuse, tripped, wrong_state,
};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::flags::Change;
use crate::guards::rollouts::{active, at_share, next_stage, served_share};
use crate::guards::{check_rules, rollouts};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::traffic::Hold;

pub(crate) const MAX_STAGES: usize = 20;
pub(crate) const MAX_STAGE_SECONDS: u32 = 366 * 86_400;
const MAX_BYTES: usize = 64 << 10;
const MAX_REASON_BYTES: usize = 2_000;
const MAX_RELEASE_BYTES: usize = 128;

/// A checked step to the next stage, or to the end if it has no definition.
pub(super) struct Advance {
    pub definition: Option<Flag>,
}

fn check_plan(rollout: &Rollout) -> Result<(), Refusal> {
    let shares: Vec<u32> = rollout
        .stages
        .iter()
        .map(|stage| stage.basis_points)
        .collect();

    let is_rising = shares.is_sorted_by(|a, b| a < b) && shares.last() <= Some(&BUCKETS);
    let problem = if !is_rising
        || !shares
            .first()
            .is_some_and(|first| (1..BUCKETS).contains(first))
    {
        "must rise to at most 100%, and begin below it, so that there is a control to compare with"
    } else if rollout
        .stages
        .first()
        .is_some_and(|first| first.needs_approval)
    {
        "cannot begin with a stage that needs approval, because the first stage is served at once"
    } else if shares.len() > MAX_STAGES {
        "must be at most 20"
    } else if rollout
        .stages
        .iter()
        .any(|stage| !(1..=MAX_STAGE_SECONDS).contains(&stage.seconds))
    {
        "must each last between a second and a year"
    } else if rollout.encoded_len() > MAX_BYTES {
        return invalid(
            "rollout",
            rollout.encoded_len(),
            "exceeds 64 KiB; name its users in a segment",
        );
    } else {
        return Ok(());
    };

    let given: Vec<String> = shares
        .into_iter()
        .take(MAX_STAGES + 1)
        .map(number::share)
        .collect();

    invalid("rollout.stages", given.join(", "), problem)
}

impl State {
    fn rollout_key(&self, name: &str) -> Result<Key, Refusal> {
        let (environment, flag) = rollouts::parse_name(name)?;
        self.live_flag(&flag_name(&key(environment, flag)))
    }

    pub(crate) fn active_rollout(&self, flag: &Key) -> Option<(&Rollout, &Flag)> {
        let record = self.flags.get(flag)?;
        active(record).zip(record.definition.as_ref())
    }

    pub(crate) fn rollout_mut(&mut self, flag: &Key) -> Option<&mut Rollout> {
        self.active_rollout(flag)?;
        self.flag_mut(flag)?.rollout.as_mut()
    }

    /// Refuses what needs the flag for itself.
    ///
    /// # Errors
    /// The flag has a rollout that has not ended.
    pub fn check_no_rollout(&self, environment: &str, flag: &str) -> Result<(), Refusal> {
        let Some((rollout, _)) = self.active_rollout(&key(environment, flag)) else {
            return Ok(());
        };
        let message = format!(
            "has a rollout, at {}; see 'featureops rollout status {flag}', or end it with 'featureops rollout cancel {flag}'",
            number::share(rollout.basis_points)
        );
        wrong_state("flag", flag, message)
    }

    pub(super) fn start_rollout(
        &mut self,
        ctx: &Context,
        c: &StartRollout,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let mut given = c.rollout.clone().unwrap_or_default();
        let first = c.flag.clone().unwrap_or_default();
        let flag = self.rollout_key(&given.name)?;
        self.check_no_rollout(&flag.0, &flag.1)?;
        let mut definition = self.flag(&flag.0, &flag.1).unwrap_or_default();
        if definition.trip.is_some() {
            let message = format!(
                "is rolled back; first run 'featureops resume {} --reason TEXT'",
                flag.1
            );

            return tripped("flag", &flag.1, message);
        }

        if self
            .flags
            .get(&flag)
            .is_some_and(|record| record.experiment != 0)
        {
            return wrong_state("flag", &flag.1, "is in an experiment; stop that first");
        }

        if self.guard_hold_ms(&flag) != 0 {
            ctx.require_human("starting a rollout of a flag that a guardrail holds")?;
        }
        self.check_agent_may_raise(ctx, &flag.0, [flag.1.clone()], "starting this rollout")?;
        if first.safe_variant() == given.variant {
            let message = format!(
                "is the safe variant, which a rollback serves to everyone; first run 'featureops flag set {} --update --safe {}'",
                flag.1, given.control
            );

            return invalid("rollout.variant", &given.variant, message);
        }

        check_plan(&given)?;
        if given.release.len() > MAX_RELEASE_BYTES {
            return invalid(
                "rollout.release",
                given.release.len(),
                "must have at most 128 bytes",
            );
        }

        if OnHarm::try_from(given.on_harm).is_err() {
            return invalid(
                "rollout.on_harm",
                given.on_harm,
                "use TRIP or UNDO, or leave it out",
            );
        }

        check_rules(self, &flag.0, "rollout.guardrails", &given.guardrails)?;
        self.mark_per_user(&flag.0, &mut given.guardrails);
        self.draft_measurement(&flag, &given)?;
        let basis_points = given.stages.first().map_or(0, |stage| stage.basis_points);
        if served_share(&first, &given) != Some(basis_points) {
            return invalid(
                "rollout.rule",
                &given.rule,
                "does not serve the first stage",
            );
        }

        let before = crate::guards::cancellation::stored_for_cancelling(&definition);
        for (path, _) in FIELDS.iter().filter(|(_, kind)| *kind == Kind::Serving) {
            copy(&mut definition, &first, path);
        }
        self.set_flag(
            ctx,
            &SetFlag {
                flag: Some(definition),
                etag: c.etag.clone(),
            },
            effects,
        )?;

        let name = given.name.clone();
        let now = Some(timestamp(ctx.now_ms));
        let stages: Vec<String> = given
            .stages
            .iter()
            .map(|stage| number::share(stage.basis_points))
            .collect();

        let detail = format!("{} in stages of {}", given.variant, stages.join(", "));
        let course =
            (self.feature_level() >= rollouts::COURSE_LEVEL).then(|| new_course(ctx.now_ms));
        self.keep_last_rollout(&flag);
        if let Some(record) = self.flag_mut(&flag) {
            record.rollout = Some(Rollout {
                state: Phase::Running.into(),
                basis_points,
                start_time: now,
                stage_time: now,
                end_time: None,
                author: Some(ctx.principal.clone()),
                note: String::new(),
                status: None,
                earlier_rules: Vec::new(),
                before: Some(before),
                course,
                undone: None,
                last_rollback: None,
                measurement: 0,
                ..given
            });
        }

        self.note_share_reached(ctx.now_ms, &flag);
        self.update_measurement(ctx, &flag);

        self.reset_guard(ctx, &flag);
        Ok(Outcome {
            done: done(&name, 0, String::new()),
            detail,
            touched: Vec::new(),
        })
    }

    pub(super) fn check_advance(&self, flag: &Key) -> Result<Advance, Refusal> {
        let Some((rollout, definition)) = self.active_rollout(flag) else {
            return refuse(
                ErrorCode::StaleDecision,
                "flag",
                &flag.1,
                "has no rollout in progress",
            );
        };
        let next =
            next_stage(rollout).map(|stage| at_share(definition, rollout, stage.basis_points));
        Ok(Advance {
            definition: next.transpose()?,
        })
    }

    /// Returns the flag's new version.
    pub(super) fn advance_rollout(
        &mut self,
        ctx: &Context,
        flag: &Key,
        step: Advance,
        decision: &str,
    ) -> u64 {
        if step.definition.is_none() {
            self.end_rollout(ctx, flag, Phase::Completed, String::new());
            return self.change_flag(
                ctx,
                flag,
                Change::Other(ChangeKind::CompleteRollout.as_str()),
                decision,
            );
        }
        self.define(flag, step.definition);
        self.follow_rule(flag);
        if let Some(rollout) = self.rollout_mut(flag) {
            rollout.stage_time = Some(timestamp(ctx.now_ms));
        }
        self.note_share_reached(ctx.now_ms, flag);
        self.change_flag(ctx, flag, Change::Set, decision)
    }

    /// Notes the share after a decision has changed the rollout's rule.
    pub(super) fn follow_rule(&mut self, flag: &Key) {
        let share = self
            .active_rollout(flag)
            .and_then(|(rollout, definition)| served_share(definition, rollout));
        if let Some((share, rollout)) = share.zip(self.rollout_mut(flag)) {
            rollout.basis_points = share;
        }
    }

    /// The guardrails retire. Their hold ends with them only if a person ends the rollout.
    fn end_rollout(&mut self, ctx: &Context, flag: &Key, phase: Phase, note: String) {
        let was_paused = if self.is_below_current_level() {
            self.is_paused_by_guardrail(flag)
        } else {
            self.has_hold(flag, Hold::is_by_guardrail)
        };
        if let Some(rollout) = self.rollout_mut(flag) {
            rollout.state = phase.into();
            rollout.end_time = Some(timestamp(ctx.now_ms));
            rollout.note = note;

            // A rollback during the day after can make it an undone rollout, which a person may then cancel.
            if rollout
                .course
                .iter()
                .all(|course| course.unjudged_routes.is_empty())
            {
                rollout.before = None;
            }
        }

        self.update_measurement(ctx, flag);
        if self
            .guard_plan(&flag.0, &flag.1)
            .is_some_and(|plan| plan.rules.is_empty())
        {
            self.reset_guard(ctx, flag);
        }
        if was_paused {
            self.leave_pause(ctx, flag);
        }
    }

    pub(super) fn pause_rollout(&mut self, flag: &Key, note: String) {
        if let Some(rollout) = self.rollout_mut(flag) {
            rollout.state = Phase::Paused.into();
            rollout.note = note;
        }
    }

    /// An edit that changes the rollout's rule, or turns the flag off, ends the rollout.
    pub(super) fn yield_to_edit(&mut self, ctx: &Context, flag: &Key, effects: &mut Vec<Effect>) {
        self.end_left_pause(ctx, flag);
        let is_archived = self.flags.get(flag).is_some_and(|record| record.archived);
        let Some((rollout, definition)) = self.active_rollout(flag) else {
            return;
        };
        if !is_archived
            && !definition.disabled
            && served_share(definition, rollout) == Some(rollout.basis_points)
        {
            return;
        }
        let name = rollout.name.clone();
        let note = format!("{} changed the flag", ctx.principal.id);
        self.end_rollout(ctx, flag, Phase::Cancelled, note.clone());
        self.record(
            ctx,
            AuditAction::RolloutCancel,
            name,
            note,
            String::new(),
            effects,
        );
    }

    /// A new value of the rollout's variant or control is untested, so the stage starts again, as it does after a deploy.
    pub(super) fn restart_stage_for_new_value(
        &mut self,
        ctx: &Context,
        flag: &Key,
        earlier: &Flag,
    ) {
        if self.is_below_current_level() {
            self.restart_step_after_off(flag, earlier);
        }

        let Some((rollout, definition)) = self.active_rollout(flag) else {
            return;
        };
        let is_unchanged =
            |variant: &String| earlier.variants.get(variant) == definition.variants.get(variant);
        // A resume starts from the first stage anyway.
        let is_rolled_back = rollout.undone.is_some()
            || self
                .flags
                .get(flag)
                .is_some_and(|record| record.trip.is_some());
        if is_rolled_back || (is_unchanged(&rollout.variant) && is_unchanged(&rollout.control)) {
            return;
        }

        if let Some(rollout) = self.rollout_mut(flag) {
            rollout.stage_time = Some(timestamp(ctx.now_ms));
            if let Some(course) = &mut rollout.course {
                course.evidence_ms = ctx.now_ms;
            }
        }
        self.note_share_reached(ctx.now_ms, flag);
        self.recount_users(ctx, flag);
    }

    /// After a rollback, the rollout starts from its first stage.
    pub(super) fn restart_rollout(&mut self, ctx: &Context, flag: &Key, decision: &str) {
        let first = |(rollout, definition): (&Rollout, &Flag)| {
            at_share(definition, rollout, rollout.stages.first()?.basis_points).ok()
        };
        let found = self
            .active_rollout(flag)
            .filter(|(rollout, _)| rollout.undone.is_none());
        if let Some(definition) = found.and_then(first) {
            self.restart_course(ctx.now_ms, flag);
            self.advance_rollout(
                ctx,
                flag,
                Advance {
                    definition: Some(definition),
                },
                decision,
            );
        }
    }

    /// Whether resuming a rollout also sets aside its open incidents and what its guardrails have seen.
    /// A resume that is exempt from required approval must not, because one person could then raise the share.
    fn resume_overrules(&self, flag: &Key) -> bool {
        let has_stepped_back = self
            .active_rollout(flag)
            .and_then(|(rollout, _)| rollout.course.as_ref())
            .is_some_and(|course| course.breach.is_some());

        has_stepped_back
            || !self.requires_approval(&flag.0)
            || self.feature_level() < levels::APPROVAL_BY_EFFECT
    }

    pub(super) fn change_rollout(
        &mut self,
        ctx: &Context,
        c: &ChangeRollout,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let flag = self.rollout_key(&c.name)?;
        let wrong = |message: String| wrong_state("flag", &flag.1, message);
        let Some((rollout, definition)) = self.active_rollout(&flag) else {
            return wrong(format!(
                "has no rollout in progress; start one with 'featureops rollout start {}'",
                flag.1
            ));
        };

        let action = c.action();
        let before = rollout.basis_points;
        if c.reason.len() > MAX_REASON_BYTES {
            return invalid("reason", c.reason.len(), "must have at most 2,000 bytes");
        }
        if c.basis_points.is_some_and(|seen| seen != before) {
            return wrong(format!(
                "is at {} by now; look at its rollout again",
                number::share(before)
            ));
        }

        if matches!(action, Action::Resume | Action::Advance)
            && (rollout.undone.is_some()
                || self
                    .flags
                    .get(&flag)
                    .is_some_and(|flag_record| flag_record.trip.is_some()))
        {
            return wrong(format!(
                "is rolled back; 'featureops resume {} --reason TEXT' starts again from the first stage",
                flag.1
            ));
        }

        let note = |verb: &str| {
            let reason = Some(&c.reason).filter(|reason| !reason.is_empty());
            format!(
                "{} {verb}{}",
                ctx.principal.id,
                reason
                    .map(|reason| format!(": {reason}"))
                    .unwrap_or_default()
            )
        };

        let mut detail = note(match action {
            Action::Unspecified => {
                return invalid("action", c.action, "is missing");
            }
            Action::Pause => "paused it",
            Action::Resume => "resumed it",
            Action::Advance => "advanced it",
            Action::Cancel => "cancelled it",
            Action::Keep => "ended it at its share",
        });

        if !matches!(action, Action::Pause | Action::Cancel) {
            ctx.require_human("resuming, advancing or keeping a rollout")?;
        }
        match action {
            Action::Pause | Action::Unspecified => self.pause_rollout(&flag, detail.clone()),
            Action::Resume => {
                if let Some(rollout) = self.rollout_mut(&flag) {
                    rollout.state = Phase::Running.into();
                    rollout.note = String::new();
                }

                if self.resume_overrules(&flag) {
                    self.overrule_course(ctx.now_ms, &flag);
                } else {
                    self.note_share_reached(ctx.now_ms, &flag);
                }
            }
            Action::Advance => {
                let step = self.check_advance(&flag)?;
                let next_share = next_stage(rollout).map(|next| number::share(next.basis_points));
                detail = detail::rollout_advance(next_share.as_deref(), &detail);
                self.overrule_course(ctx.now_ms, &flag);
                self.accept_problems(&flag);
                self.advance_rollout(ctx, &flag, step, "");
                self.overrule(ctx, &flag, effects);
            }
            Action::Cancel => {
                let definition = self.without_rollout(&flag, definition, rollout)?;
                self.end_rollout(ctx, &flag, Phase::Cancelled, detail.clone());
                let serves = self.define_with_maps(&flag, Some(definition));
                self.flag_written(ctx, &flag, Change::Set, serves, String::new(), effects);
            }
            Action::Keep => self.end_rollout(ctx, &flag, Phase::Cancelled, detail.clone()),
        }

        if !matches!(action, Action::Advance | Action::Cancel) {
            self.change_flag(ctx, &flag, Change::Other(ChangeKind::Rollout.as_str()), "");
        }
        effects.push(flag_changed(&flag));
        Ok(Outcome {
            done: done(&c.name, 0, String::new()),
            detail,
            touched: Vec::new(),
        })
    }
}
