//! Trips and resumes. A tripped flag serves its safe variant to all users until a person resumes it.

use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{Done, Refusal, ResumeFlag, TripFlag};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{AutonomyLevel, Decision, Inverse, Number, Sentence, Trip};
use featureops_proto::{ALARM_POLICY, Collection, ErrorCode, Name, timestamp, unix_ms};

use super::{
    Context, Outcome, done, flag_changed, flag_name, invalid, not_found, refuse, tripped,
    wrong_state,
};
use crate::State;
use crate::access::oversight::ActionClass;
use crate::effect::Effect;
use crate::flags::{Change, etag};
use crate::state::Key;

const MAX_REASON_BYTES: usize = 4_096;

/// Whether a decision was caused by an alarm from this external source, judging by the decision's recorded reason.
pub(super) fn is_from(reason: &str, source: &str) -> bool {
    reason.starts_with(&format!("{source}: "))
}

impl State {
    pub(super) fn trip_command(
        &mut self,
        ctx: &Context,
        c: &TripFlag,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let key = self.live_flag(&c.name)?;
        if c.reason.len() > MAX_REASON_BYTES || c.source.len() > MAX_REASON_BYTES {
            return invalid(
                "reason",
                c.reason.len(),
                format!("at most {MAX_REASON_BYTES} bytes"),
            );
        }

        if !c.alarm
            && let Some(disabled) = self.provide_kill_switch(ctx, &key, &c.reason, effects)?
        {
            return Ok(disabled);
        }

        self.can_trip(&key, &c.name)?;
        let mut decision = String::new();
        let mut took_effect = true;
        if c.alarm {
            let level = self.effective_level(&key, ActionClass::Trip);
            let status = match level {
                AutonomyLevel::Unspecified | AutonomyLevel::A0Off => {
                    let message = "protection is off for this flag; trip it by hand";
                    return refuse(
                        ErrorCode::AutonomyTooLow,
                        "autonomy",
                        level.as_str_name(),
                        message,
                    );
                }
                AutonomyLevel::A1Observe => Status::Shadow,
                AutonomyLevel::A2Recommend => Status::Proposed,
                _ => Status::Applied,
            };

            let undo = self.undo_covering_alarm(&key, &c.source, ctx.now_ms);
            if let Some(same) = undo.or_else(|| self.same_alarm(&key, c, ctx.now_ms)) {
                let done = Done {
                    name: flag_name(&key),
                    decision: same,
                    ..Done::default()
                };

                return Ok(Outcome {
                    done,
                    detail: "repeated".to_owned(),
                    ..Outcome::default()
                });
            }

            let number = self.file_decision(
                ctx,
                &key,
                self.alarm_decision(&key, c, status, level),
                effects,
            );

            decision = Name::format(&key.0, Collection::Decisions, number);
            took_effect = status == Status::Applied;
            if took_effect {
                let experiment = self.flags.get(&key).map_or(0, |record| record.experiment);
                self.carry_out(ctx, &key, experiment, number, Vec::new(), effects);
            }
        } else {
            ctx.require_human("tripping by hand")?;
            self.trip(ctx, &key, &c.reason, "", effects);
            self.overrule(ctx, &key, effects);
        }

        let (touched, version, etag) = self.flag_facts(&key);
        let done = Done {
            decision,
            took_effect,
            ..done(&flag_name(&key), version, etag)
        };

        Ok(Outcome {
            done,
            detail: c.reason.clone(),
            touched,
        })
    }

    /// Finds a way to turn off a flag that has no safe variant, without waiting for approval.
    /// It serves the variant that is false. If there is none, it disables the flag.
    fn provide_kill_switch(
        &mut self,
        ctx: &Context,
        key: &Key,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<Outcome>, Refusal> {
        let is_protected = self.feature_level() >= crate::access::changes::STRICT_LEVEL
            && self.requires_approval(&key.0);
        let held = self
            .flags
            .get(key)
            .and_then(|record| record.definition.as_ref());

        let Some(mut flag) = held
            .filter(|definition| is_protected && definition.safe_variant.is_none())
            .cloned()
        else {
            return Ok(None);
        };

        ctx.require_human("tripping by hand")?;
        flag.safe_variant =
            featureops_proto::internal::flag::boolean_variant(&flag, false).cloned();
        let disables = flag.safe_variant.is_none();
        flag.disabled |= disables;
        let serves = self.define(key, Some(flag));
        let detail = format!("disabled, because it has no safe variant: {reason}");
        let outcome = self.flag_written(ctx, key, Change::Set, serves, detail, effects);
        Ok(disables.then_some(outcome))
    }

    pub(super) fn can_trip(&self, key: &Key, name: &str) -> Result<(), Refusal> {
        let Some(record) = self.flags.get(key) else {
            return not_found("name", name, "no such flag");
        };
        if record.trip.is_some() {
            return tripped("name", name, "the flag is tripped already");
        }
        if record
            .definition
            .as_ref()
            .is_none_or(|definition| definition.safe_variant.is_none())
        {
            return wrong_state(
                "name",
                name,
                "the flag has no safe variant to serve; set one",
            );
        }
        Ok(())
    }

    /// Finds the decision for an identical alarm that still waits for approval, or that is less than a minute old. It
    /// is reused, so that a monitor that repeats itself cannot fill the flag's list of decisions.
    fn same_alarm(&self, key: &Key, c: &TripFlag, now_ms: i64) -> Option<String> {
        const NOTED_MS: i64 = 60_000;
        let mut alarms = self.decisions.of_flag(key).filter(|(_, decision)| {
            decision.policy == ALARM_POLICY && is_from(&decision.reason, &c.source)
        });
        let (_, newest) = alarms.next()?;
        let age_ms = now_ms - newest.time.as_ref().map_or(0, unix_ms);
        let same = newest.status() == Status::Proposed
            || newest.status() == Status::Shadow && age_ms < NOTED_MS;
        same.then(|| newest.name.clone())
    }

    fn alarm_decision(
        &self,
        key: &Key,
        c: &TripFlag,
        status: Status,
        level: AutonomyLevel,
    ) -> Decision {
        let number = self.flags.get(key).map_or(0, |record| record.experiment);
        let experiment = self.experiments.get(&number);
        Decision {
            experiment: experiment
                .map(|experiment| {
                    Name::format(
                        &experiment.environment,
                        Collection::Experiments,
                        &experiment.experiment,
                    )
                })
                .unwrap_or_default(),
            generation: experiment.map_or(0, |experiment| experiment.generations.len() as u32),
            action: Action::Trip as i32,
            status: status as i32,
            policy: ALARM_POLICY.to_owned(),
            statistics: vec![Number {
                name: "alarms".to_owned(),
                value: "1".to_owned(),
            }],
            inverse: Some(Inverse {
                runs: experiment
                    .map(|experiment| experiment.runs.clone())
                    .unwrap_or_default(),
                learner: experiment.and_then(|experiment| experiment.learner),
                resume: true,
                default_variant: None,
            }),
            narrative: vec![Sentence {
                text: format!("{} raised an alarm: {}", c.source, c.reason),
                numbers: vec!["alarms".to_owned()],
            }],
            reason: format!("{}: {}", c.source, c.reason),
            autonomy: level as i32,
            ..Decision::default()
        }
    }

    /// Turns the kill switch on: everyone gets the safe variant, and the experiment's current generation ends.
    pub(super) fn trip(
        &mut self,
        ctx: &Context,
        key: &Key,
        reason: &str,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) {
        self.note_rollback(ctx, key, reason, decision);
        let Some(record) = self.flag_mut(key) else {
            return;
        };
        record.trip = Some(Trip {
            reason: reason.to_owned(),
            time: Some(timestamp(ctx.now_ms)),
            principal: Some(ctx.principal.clone()),
            decision: decision.to_owned(),
        });

        let number = record.experiment;
        if let Some(experiment) = self.experiment_mut(number)
            && matches!(experiment.state(), Phase::Running | Phase::Paused)
        {
            experiment.paused_before_trip = experiment.state() == Phase::Paused;
            experiment.state = Phase::Tripped as i32;
            experiment.version += 1;
            let position = if crate::experiments::optimizer::has_phases(experiment) {
                ctx.position
            } else {
                0
            };

            // Turning the flag off has ended the phase already.
            if let Some(generation) = experiment.generations.last_mut()
                && generation.closed_ms == 0
            {
                generation.closed_ms = ctx.now_ms;
                generation.closed_position = position;
            }

            effects.push(Effect::ExperimentChanged { number });
        }

        self.change_flag(ctx, key, Change::Other(ChangeKind::Trip.as_str()), decision);
        effects.push(flag_changed(key));
    }

    pub(super) fn resume_flag(
        &mut self,
        ctx: &Context,
        c: &ResumeFlag,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("resuming a flag")?;
        let key = self.live_flag(&c.name)?;
        if self.end_unwatched_pauses(ctx, &key) {
            self.change_flag(ctx, &key, Change::Other(ChangeKind::Resume.as_str()), "");
            effects.push(flag_changed(&key));
        } else {
            self.resume(ctx, &key, "", effects)?;
            self.overrule(ctx, &key, effects);
        }

        let (touched, version, etag) = self.flag_facts(&key);
        let done = done(&flag_name(&key), version, etag);
        Ok(Outcome {
            done,
            detail: c.reason.clone(),
            touched,
        })
    }

    /// Turns the kill switch off, so that the flag's rules apply again.
    /// Its experiment gets a new generation with the previous shares, and stays paused if it was.
    pub(super) fn resume(
        &mut self,
        ctx: &Context,
        key: &Key,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Some(record) = self.flags.get(key) else {
            return Ok(());
        };
        let number = record.experiment;

        // A trip on top of an undone rollout ends first, and leaves that undone.
        if record.trip.is_none() {
            if !crate::guards::rollouts::is_undone(record) {
                return wrong_state("name", flag_name(key), "the flag is not tripped");
            }
            self.rollout_mut(key)
                .into_iter()
                .for_each(|rollout| rollout.undone = None);
        }

        if self
            .experiments
            .get(&number)
            .is_some_and(|experiment| experiment.state() == Phase::Tripped)
        {
            self.open_generation(ctx, number, super::phase::Opening::Resume)?;
            if let Some(experiment) = self.experiment_mut(number) {
                let paused = experiment.paused_before_trip;
                experiment.state = if paused {
                    Phase::Paused
                } else {
                    Phase::Running
                } as i32;

                experiment.version += 1;
            }

            effects.push(Effect::ExperimentChanged { number });
        }

        let trip = self.flag_mut(key).and_then(|record| record.trip.take());
        if let Some(time) = trip.and_then(|trip| trip.time)
            && self.is_below_current_level()
        {
            self.postpone_ramps(
                ctx,
                key,
                featureops_proto::unix_ms(&time),
                ctx.now_ms,
                decision,
                effects,
            );
        }

        self.restart_rollout(ctx, key, decision);
        self.reset_guard(ctx, key);
        self.change_flag(
            ctx,
            key,
            Change::Other(ChangeKind::Resume.as_str()),
            decision,
        );
        effects.push(flag_changed(key));
        Ok(())
    }

    /// Collects what is needed to answer a change of this flag: the numbers of its experiments, its version, and its
    /// etag.
    fn flag_facts(&self, key: &Key) -> (Vec<u32>, u64, String) {
        match self.flags.get(key) {
            Some(record) => {
                let touched = (record.experiment != 0).then_some(record.experiment);
                (
                    touched.into_iter().collect(),
                    record.flag_version,
                    etag(record),
                )
            }
            None => (Vec::new(), 0, String::new()),
        }
    }
}
