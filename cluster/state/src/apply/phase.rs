//! Generations and phases.
//!
//! A generation begins when receipts given so far must stop selecting variants. From `rules_version` 3 it is also a phase:
//! the results so far are frozen, and every user enrolls again in an empty ledger.

use featureops_proto::log::{GenerationRecord, PhaseRecord, Refusal};
use featureops_proto::v1::Run;

use super::experiment::BASE_MARGIN_MINUTES;
use super::{Context, limit_reached};
use crate::State;
use crate::experiments::optimizer::{Cause, has_phases, is_sticky, new_salt, phase_start_ms};
use crate::experiments::{MAX_GENERATIONS, shape_of};
use crate::ledger::Ledger;

/// Manual weights leave this many generations for resumes.
const RESERVED_GENERATIONS: usize = 8;

/// Why a generation begins.
#[derive(Debug)]
pub(super) enum Opening {
    Resume,
    LayerShare,
    Weights(Vec<Run>),
}

impl Opening {
    /// As the API names the end of the previous phase.
    const fn name(&self) -> &'static str {
        match self {
            Self::Resume => "trip",
            Self::LayerShare => "layer_share",
            Self::Weights(_) => "weights",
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
                if !optimizer.salt.is_empty()
                    && let Some(salt) = salt
                {
                    optimizer.salt = salt;
                }
            }
        }

        self.open_shares(number);
        if let Opening::Weights(runs) = opening {
            if let Some(record) = self.experiment_mut(number) {
                record.runs = runs;
            }
            self.ramp_allocated(number);
        } else {
            self.ramp_begins_again(number);
        }

        self.allocation_changed(number, Cause::Generation);
        self.mark_dirty(number);
        self.frozen.remove(&number);
        Ok(())
    }

    /// Freezes the phase's results, if it had users, and replaces its ledger with an empty one.
    fn close_phase(&mut self, ctx: &Context, number: u32, opening: &Opening) {
        let open = self
            .experiment_mut(number)
            .and_then(|record| record.generations.last_mut());
        if let Some(generation) = open.filter(|generation| generation.closed_ms == 0) {
            generation.closed_ms = ctx.now_ms;
            generation.closed_position = ctx.position;
        }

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
