//! Closing an experiment's enrollment while its users' windows finish.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{CloseEnrollment, ExperimentRecord, ExposureFact, Refusal};
use featureops_proto::timestamp;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::State as Phase;

use super::{Context, Outcome, flag_changed, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::duration::{is_under_way, planned_close_ms};
use crate::experiments::enrollment_close_ms;
use crate::experiments::optimizer::has_phases;
use crate::flags::Change;
use crate::state::{Key, key};
use crate::traffic::Mover;

/// Other weights or slots would move enrolled users, or begin a phase that nobody can enter.
pub(super) fn check_enrolling(record: &ExperimentRecord) -> Result<(), Refusal> {
    if enrollment_close_ms(record).is_none() {
        return Ok(());
    }
    let message = "its enrollment is closed, so its traffic cannot change; stop it and start a new experiment";
    wrong_state("name", &record.experiment, message)
}

/// Whether an exposure happened after the close. One without its own time did.
pub(super) fn is_after_close(record: &ExperimentRecord, event: &ExposureFact) -> bool {
    let own_ms =
        i64::from(event.minute) * 60_000 + i64::from(event.second.saturating_sub(1)) * 1_000;
    enrollment_close_ms(record).is_some_and(|close_ms| event.minute == 0 || own_ms > close_ms)
}

impl State {
    pub(super) fn close_enrollment(
        &mut self,
        ctx: &Context,
        c: &CloseEnrollment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("closing an experiment's enrollment")?;
        let number = self.named_experiment(&c.name)?;
        let flag = self.in_phase(number, &c.name, &c.etag, &[Phase::Running, Phase::Paused])?;
        let record = self.experiments.get(&number).cloned().unwrap_or_default();
        if enrollment_close_ms(&record).is_some() {
            return wrong_state("name", &c.name, "its enrollment is closed already");
        }
        if !has_phases(&record) {
            let message = "it started below feature level 5, where events count for a window after the stop; stop it instead";
            return wrong_state("name", &c.name, message);
        }
        self.stop_enrolling(ctx, number, &flag, effects);
        Ok(self.experiment_done(number, effects))
    }

    pub(super) fn stop_enrolling(
        &mut self,
        ctx: &Context,
        number: u32,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(record) = self.experiment_mut(number) {
            record.version += 1;
            record
                .definition
                .get_or_insert_default()
                .enrollment_close_time = Some(timestamp(ctx.now_ms));

            // It would wait for new users for ever.
            record
                .optimizer
                .iter_mut()
                .for_each(|optimizer| optimizer.confirmation = None);
        }

        self.change_flag(
            ctx,
            flag,
            Change::Other(ChangeKind::CloseEnrollment.as_str()),
            "",
        );

        // Enrolled users keep their variant, so a proposal to protect them still needs an answer.
        self.supersede_growth(ctx, flag, effects);
        effects.push(flag_changed(flag));
    }

    /// Whether a hold keeps an experiment open, because the flag's default would raise the exposure of new users.
    fn stays_open(&self, record: &ExperimentRecord) -> bool {
        if enrollment_close_ms(record).is_some() {
            return false;
        }
        let Some(design) = &record.definition else {
            return false;
        };
        let id = key(&record.environment, &design.flag);
        let is_held = if self.is_below_current_level() {
            self.is_close_held(&id, design, &record.runs)
        } else {
            self.is_blocked(&id, Mover::Step)
        };
        is_held && self.leaves_unsafe_default(&record.environment, &record.experiment)
    }

    /// Closes the experiments whose duration has passed, and takes the last looks that are due.
    pub(super) fn end_durations(
        &mut self,
        ctx: &Context,
        before_ms: i64,
        effects: &mut Vec<Effect>,
    ) {
        let is_due = |record: &ExperimentRecord| {
            is_under_way(record)
                && planned_close_ms(record).is_some_and(|ms| ms <= ctx.now_ms)
                && !self.stays_open(record)
        };
        let due: Vec<u32> = self
            .unarchived_experiments()
            .filter(|record| is_due(record))
            .map(|record| record.number)
            .collect();

        for number in due {
            let Some(record) = self.experiments.get(&number).cloned() else {
                continue;
            };
            if enrollment_close_ms(&record).is_none() {
                let flag = key(
                    &record.environment,
                    record
                        .definition
                        .as_ref()
                        .map_or("", |definition| &definition.flag),
                );

                self.stop_enrolling(ctx, number, &flag, effects);
                let name = self.experiment_done(number, effects).done.name;
                let detail = "its duration has passed".to_owned();
                self.record(
                    ctx,
                    AuditAction::ExperimentClose,
                    name,
                    detail,
                    String::new(),
                    effects,
                );
            } else if before_ms / 60_000 != ctx.now_ms / 60_000 {
                self.take_last_look(number);
            }

            self.withdraw_outdated_proposals(ctx, &record, effects);
        }
    }

    /// Withdraws the proposals that rest on a last look which has been repeated since. The owner renews one that still holds.
    fn withdraw_outdated_proposals(
        &mut self,
        ctx: &Context,
        record: &ExperimentRecord,
        effects: &mut Vec<Effect>,
    ) {
        let look = record
            .optimizer
            .as_ref()
            .and_then(|optimizer| optimizer.last_look.as_ref());

        let Some(look) = look.filter(|look| look.repeated_ms != 0) else {
            return;
        };
        let flag = key(
            &record.environment,
            record
                .definition
                .as_ref()
                .map_or("", |definition| &definition.flag),
        );

        for number in self.decisions.proposed(&flag) {
            let Some((_, proposal)) = self.decisions.get(number) else {
                continue;
            };
            let basis = proposal
                .inputs
                .as_ref()
                .and_then(|inputs| inputs.optimizer.as_ref()?.last_look.as_ref());

            if matches!(proposal.action(), Action::Promote | Action::Stop) && basis != Some(look) {
                self.resolve(
                    ctx,
                    number,
                    Status::Superseded,
                    "a load corrected the rows of the last look",
                    effects,
                );

                self.mark_dirty(record.number);
            }
        }
    }
}
