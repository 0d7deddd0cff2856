//! Generations and phases.
//!
//! A generation begins when receipts given so far must stop selecting variants. From `rules_version` 3 it is also a phase:
//! the results so far are frozen, and every user enrolls again in an empty ledger.
//!
//! From feature level 11, a command that takes enrolled users out of an experiment ends its phase, so that they do not count
//! for a variant that they no longer get. The next phase begins as soon as users can enter again. If enrollment is closed, none
//! follows, and only the guardrails go on counting.

use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, GenerationRecord, PhaseRecord, Refusal};
use featureops_proto::v1::Run;

use super::experiment::BASE_MARGIN_MINUTES;
use super::{Context, flag_changed, limit_reached};
use crate::State;
use crate::consequences::Departures;
use crate::effect::Effect;
use crate::experiments::duration::is_under_way;
use crate::experiments::optimizer::{
    Cause, follow_up_end_ms, has_phases, is_sticky, new_salt, phase_start_ms,
};
use crate::experiments::{MAX_GENERATIONS, enrollment_close_ms, shape_of};
use crate::flags::Change;
use crate::ledger::Ledger;
use crate::state::{Key, key};

/// Manual weights and changes of the audience leave this many generations for resumes.
const RESERVED_GENERATIONS: usize = 8;
/// A phase goes on while segments' lists have taken at most one in so many of its users.
/// Otherwise each entry on a block list would discard weeks of data.
const USERS_PER_RELISTED_USER: u64 = 100;

/// Why a generation begins.
#[derive(Debug)]
pub(super) enum Opening {
    Resume,
    LayerShare,
    Weights(Vec<Run>),
    /// Enrolled users have lost their variant to a switch-off, a rule, a segment or a prerequisite.
    Audience,
    /// The flag or its prerequisite serves users again. A ramp's step goes on from where it stood.
    SwitchedOn,
}

impl Opening {
    /// As the API names the end of the previous phase.
    const fn name(&self) -> &'static str {
        match self {
            Self::Resume => "trip",
            Self::LayerShare => "layer_share",
            Self::Weights(_) => "weights",
            Self::Audience | Self::SwitchedOn => "audience",
        }
    }
}

impl State {
    /// Serves weights that a person chose, to enrolled users too.
    ///
    /// A person's command always takes effect. When no phase is left, users go on counting for their first arm, and the
    /// status reports the dilution.
    pub(super) fn reallocate_everyone(
        &mut self,
        ctx: &Context,
        number: u32,
        runs: Vec<Run>,
    ) -> Result<(), Refusal> {
        let starts_phase = self.experiments.get(&number).is_some_and(|record| {
            let was_reallocated = record.allocation_version > 1 && is_sticky(record);
            has_phases(record)
                && (record.runs != runs || was_reallocated)
                && record
                    .generations
                    .last()
                    .is_some_and(|last| last.closed_ms == 0)
                && record.generations.len() < MAX_GENERATIONS - RESERVED_GENERATIONS
        });

        if starts_phase {
            return self.open_generation(ctx, number, Opening::Weights(runs));
        }
        self.reallocate(number, runs, Cause::Person);
        Ok(())
    }

    /// Whether a command that takes enrolled users out of the experiment ends its phase.
    pub(crate) fn follows_audience(&self, record: &ExperimentRecord) -> bool {
        !self.is_below_current_level() && has_phases(record) && is_under_way(record)
    }

    /// Whether users still get the experiment's variants although its last phase has ended, and no other can follow.
    pub(super) fn outlasts_phase(&self, record: &ExperimentRecord) -> bool {
        let is_frozen = follow_up_end_ms(record).is_some() && enrollment_close_ms(record).is_some();
        let Some(definition) = &record.definition else {
            return false;
        };

        is_frozen
            && self.follows_audience(record)
            && self.is_switched_on(&key(&record.environment, &definition.flag))
    }

    /// Whether neither the flag's switch nor a prerequisite keeps everyone out.
    fn is_switched_on(&self, id: &Key) -> bool {
        let flag = self.flags.get(id).and_then(|flag| flag.definition.as_ref());
        flag.is_some_and(|flag| !flag.disabled) && !self.lacks_prerequisite(id, None)
    }

    /// For the raise. Earlier levels went on counting while a flag was off.
    pub(super) fn end_switched_off_phases(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        let is_counting = |number: u32| {
            let record = self.experiments.get(&number);
            record.is_some_and(|record| has_phases(record) && is_under_way(record))
        };
        let switched_off: Vec<u32> = self
            .flags
            .iter()
            .filter(|(id, flag)| is_counting(flag.experiment) && !self.is_switched_on(id))
            .map(|(_, flag)| flag.experiment)
            .collect();

        for number in switched_off {
            self.end_phase(ctx, number, effects);
        }
    }

    /// Ends and begins the phases of the experiments whose audience the command in hand has changed.
    pub(super) fn follow_audiences(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        if self.unarchived.is_empty() {
            return;
        }

        let edited = self.flags_with_new_versions();
        let mut reached = self.flags_using_changed();
        reached.extend(edited.iter().cloned());
        for (environment, flag) in reached.clone() {
            let dependents = self.resting_on(&environment, &flag);
            reached.extend(dependents.iter().map(|other| key(&environment, other)));
        }

        for flag in &reached {
            self.follow_audience(ctx, flag, edited.contains(flag), effects);
        }
    }

    fn follow_audience(
        &mut self,
        ctx: &Context,
        id: &Key,
        has_new_version: bool,
        effects: &mut Vec<Effect>,
    ) {
        let Some(flag) = self.flags.get(id) else {
            return;
        };
        let number = flag.experiment;
        let record = self.experiments.get(&number);
        let Some(record) = record.filter(|record| self.follows_audience(record)) else {
            return;
        };

        let is_enrolling = enrollment_close_ms(record).is_none();
        let has_phase_left = record.generations.len() < MAX_GENERATIONS - RESERVED_GENERATIONS;
        let was_switched_off = follow_up_end_ms(record).is_some();
        if !was_switched_off {
            let departures = self.departures(flag);
            if !departures.is_some_and(|departures| self.count_departures(number, &departures)) {
                return;
            }
            self.end_phase(ctx, number, effects);
        }

        if !is_enrolling || !self.is_switched_on(id) {
            return;
        }

        let opening = if was_switched_off && !self.is_below_current_level() {
            Opening::SwitchedOn
        } else {
            Opening::Audience
        };

        // Without a phase, nobody can enroll, so no guardrail per user would watch the users who enter.
        if !has_phase_left || self.open_generation(ctx, number, opening).is_err() {
            return self.stop_enrolling(ctx, number, id, effects);
        }

        self.supersede_growth(ctx, id, effects);
        effects.push(Effect::ExperimentChanged { number });
        if !has_new_version {
            let change = Change::Other(ChangeKind::RecountUsers.as_str());
            self.change_flag(ctx, id, change, "");
            effects.push(flag_changed(id));
        }
    }

    /// Notes the enrolled users among those who leave. Returns whether the phase must end.
    fn count_departures(&mut self, number: u32, departures: &Departures) -> bool {
        let Some(ledger) = self.ledgers.get(&number) else {
            return false;
        };
        let users = ledger.rows;
        let listed = match departures {
            Departures::Everyone => return true,
            Departures::Unknown => return users > 0,
            Departures::Listed(listed) => listed,
        };

        let is_enrolled = |user: &&u64| ledger.row(**user).is_some() || ledger.has_link(**user);
        let enrolled = listed.iter().filter(is_enrolled).count() as u64;
        let Some(optimizer) = self.optimizer_mut(number) else {
            return false;
        };
        optimizer.relisted_users += enrolled;
        optimizer.relisted_users > users / USERS_PER_RELISTED_USER
    }

    fn end_phase(&mut self, ctx: &Context, number: u32, effects: &mut Vec<Effect>) {
        self.end_generation(ctx, number);
        self.mark_dirty(number);
        effects.push(Effect::ExperimentChanged { number });
    }

    /// Later events no longer count for the last generation, unless it has ended already.
    fn end_generation(&mut self, ctx: &Context, number: u32) {
        let open = self
            .experiment_mut(number)
            .and_then(|record| record.generations.last_mut());
        if let Some(generation) = open.filter(|generation| generation.closed_ms == 0) {
            generation.closed_ms = ctx.now_ms;
            generation.closed_position = ctx.position;
        }
    }

    /// Opens the next generation.
    pub(super) fn open_generation(
        &mut self,
        ctx: &Context,
        number: u32,
        opening: Opening,
    ) -> Result<(), Refusal> {
        let Some(record) = self.experiments.get(&number) else {
            return Ok(());
        };
        if record.generations.len() >= MAX_GENERATIONS {
            let message = format!(
                "{MAX_GENERATIONS} generations are kept: stop this experiment and start a new one"
            );
            return limit_reached("experiment", &record.experiment, message);
        }

        let is_phase = has_phases(record);
        if is_phase {
            self.close_phase(ctx, number, &opening);
        }
        if let Some(record) = self.experiment_mut(number) {
            let opened = GenerationRecord {
                opened_position: ctx.position,
                opened_ms: ctx.now_ms,
                ..GenerationRecord::default()
            };

            record.generations.push(opened);
            record.allocation_version = 1;
            record.human_allocation_version = 1;

            // With the old salt, the harm that caused the trip would be blamed on the fixed variant.
            let salt = matches!(opening, Opening::Resume).then(|| new_salt(record));
            if is_phase && let Some(optimizer) = record.optimizer.as_mut() {
                optimizer.override_runs = Vec::new();
                optimizer.override_minute = 0;
                optimizer.sticky = false;
                optimizer.relisted_users = 0;
                if !optimizer.salt.is_empty()
                    && let Some(salt) = salt
                {
                    optimizer.salt = salt;
                }
            }
        }

        self.open_shares(number);
        match opening {
            Opening::Weights(runs) => {
                if let Some(record) = self.experiment_mut(number) {
                    record.runs = runs;
                }
                self.ramp_allocated(number);
            }
            Opening::Audience => self.ramp_allocated(number),
            Opening::SwitchedOn => {}
            Opening::Resume | Opening::LayerShare => self.ramp_begins_again(number),
        }

        self.allocation_changed(number, Cause::Generation);
        self.mark_dirty(number);
        self.frozen.remove(&number);
        Ok(())
    }

    /// Freezes the phase's results, if it had users, and replaces its ledger with an empty one.
    fn close_phase(&mut self, ctx: &Context, number: u32, opening: &Opening) {
        self.end_generation(ctx, number);

        let (Some(record), Some(old)) = (self.experiments.get(&number), self.ledgers.get(&number))
        else {
            return;
        };

        let phase = (old.rows > 0).then(|| PhaseRecord {
            start_ms: phase_start_ms(record),
            ended_by: opening.name().to_owned(),
            inputs: Some(self.inputs(record, &self.moments_now(record, old))),
        });

        let mut new = Ledger::new(
            self.clock.minute().saturating_sub(BASE_MARGIN_MINUTES),
            shape_of(record),
        );

        self.begin_parts(record, &mut new);

        // After a new salt, users change arms at random, which is not worth reporting.
        new.succeed(old, phase, !matches!(opening, Opening::Resume));
        self.rows -= old.rows;
        self.entries -= old.entries;
        self.heavy.remove(&number);
        self.ledgers.insert(number, new);
    }
}
