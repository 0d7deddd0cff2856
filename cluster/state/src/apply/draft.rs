//! Draft experiments: create, edit and discard.

use std::sync::Arc;

use featureops_proto::log::{
    CreateExperiment, DiscardExperiment, ExperimentRecord, PairRecord, Refusal, UpdateExperiment,
};
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::{Experiment, LearnerRecord};
use featureops_proto::{Collection, ErrorCode};

use super::experiment_definition::loosened;
use super::{Context, Outcome, done, invalid, limit_reached, refuse, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::flags::{check_etag, parse};
use crate::state::{Key, key};

impl State {
    pub(super) fn create_experiment(
        &mut self,
        ctx: &Context,
        c: &CreateExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(given) = &c.experiment else {
            return invalid("experiment", "", "missing");
        };
        let id = parse(&given.name, Collection::Experiments)?;
        if self.experiment_numbers.contains_key(&id) {
            return refuse(
                ErrorCode::AlreadyExists,
                "experiment.name",
                &given.name,
                "choose another id",
            );
        }

        if let Some(limit) = self.experiment_limit_reached() {
            return limit_reached("experiment", &given.name, format!("{limit} are kept"));
        }
        let number = self.experiments.len() as u32 + 1;
        let record = self.draft(ctx, &id, number, given)?;
        self.experiments.insert(number, Arc::new(record));
        self.experiment_numbers.insert(id, number);
        self.unarchived.insert(number);
        self.start_external(ctx, number);
        Ok(self.experiment_done(number, effects))
    }

    pub(super) fn update_experiment(
        &mut self,
        ctx: &Context,
        c: &UpdateExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(given) = &c.experiment else {
            return invalid("experiment", "", "missing");
        };
        if c.only_excluded_segments {
            return self.change_excluded_segments(ctx, given, &c.etag, effects);
        }
        let number = self.named_experiment(&given.name)?;
        if let Some(old) = self
            .experiments
            .get(&number)
            .filter(|record| self.is_editable_external(record))
            .cloned()
        {
            check_etag(&c.etag, &format!("e{}", old.version))?;
            self.update_external(ctx, &old, given)?;
            return Ok(self.experiment_done(number, effects));
        }

        let old = self.named_draft(&given.name, &c.etag, "edited")?;
        let (flag, seed) = old
            .definition
            .as_ref()
            .map_or(("", 0), |old| (old.flag.as_str(), old.seed));

        if given.flag != flag {
            let message =
                format!("this draft is on flag {flag}; discard it and create another one");
            return invalid("experiment.flag", &given.flag, message);
        }

        let given = Experiment {
            seed: if given.seed == 0 { seed } else { given.seed },
            ..given.clone()
        };

        let new = self.draft(
            ctx,
            &key(&old.environment, &old.experiment),
            old.number,
            &given,
        )?;

        if let Some(record) = self.experiment_mut(old.number) {
            *record = ExperimentRecord {
                create_ms: old.create_ms,
                version: old.version + 1,
                ..new
            };
        }

        Ok(self.experiment_done(old.number, effects))
    }

    /// Receipts and events refer to experiments by number, so the number is never used again.
    pub(super) fn discard_experiment(&mut self, c: &DiscardExperiment) -> Result<Outcome, Refusal> {
        let old = self.named_draft(&c.name, &c.etag, "discarded")?;
        let number = old.number;
        self.experiment_numbers
            .remove(&key(&old.environment, &old.experiment));
        self.unarchived.remove(&number);
        let state = Phase::Stopped.into();
        let rest = ExperimentRecord {
            number,
            state,
            discarded: true,
            ..ExperimentRecord::default()
        };
        self.experiments.insert(number, Arc::new(rest));
        Ok(done(&c.name, old.version + 1, String::new()).into())
    }

    fn named_draft(
        &self,
        name: &str,
        etag: &str,
        verb: &str,
    ) -> Result<Arc<ExperimentRecord>, Refusal> {
        let record = self
            .experiments
            .get(&self.named_experiment(name)?)
            .cloned()
            .unwrap_or_default();
        check_etag(etag, &format!("e{}", record.version))?;
        if record.state() != Phase::Draft {
            let message = format!("only a draft can be {verb}; create a new experiment instead");
            return wrong_state("name", record.state().as_str_name(), message);
        }
        Ok(record)
    }

    /// Validates a definition and fills in its defaults.
    pub(super) fn draft(
        &self,
        ctx: &Context,
        id: &Key,
        number: u32,
        given: &Experiment,
    ) -> Result<ExperimentRecord, Refusal> {
        let given = &self.with_bandit(id, &self.external_definition(ctx, given)?, number)?;
        self.check_definition(id, given)?;
        self.check_placement(&id.0, given)?;
        self.check_excluded_segments(&id.0, given)?;

        // An agent may draft an even split, which only a person can then start.
        let needs_person = !ctx.is_human()
            && self.feature_level() >= crate::access::teams::LEVEL
            && given.external.is_none()
            && given.policy() == Policy::Fixed
            && given.arms.iter().all(|arm| arm.established);

        if given.external.is_none() {
            let mut judged = given.clone();
            judged
                .arms
                .iter_mut()
                .for_each(|arm| arm.established &= !needs_person);

            loosened(&judged).map_or(Ok(()), |what| ctx.require_human(what))?;
            self.check_control(ctx, &key(&id.0, &given.flag), given)?;
        }

        let (shape, metrics) = self.shape(id, given)?;
        let definition = Experiment {
            policy: if given.policy() == Policy::Unspecified {
                Policy::Thompson as i32
            } else {
                given.policy
            },
            seed: if given.seed == 0 {
                seed_of(id, ctx.position)
            } else {
                given.seed
            },
            planned_units: if given.planned_units == 0 {
                20_000
            } else {
                given.planned_units
            },
            state: 0,
            number: 0,
            allocation: None,
            create_time: None,
            start_time: None,
            end_time: None,
            etag: String::new(),
            cool_down_until: None,
            added_metrics: Vec::new(),
            excluded_segment_changes: Vec::new(),
            enrollment_close_time: None,
            ..self.definition_at_level(given)?
        };

        Ok(ExperimentRecord {
            environment: id.0.clone(),
            experiment: id.1.clone(),
            number,
            definition: Some(definition),
            state: Phase::Draft as i32,
            learner: Some(LearnerRecord {
                version: 1,
                prior_alpha_millionths: 1_000_000,
                prior_beta_millionths: 1_000_000,
                discount_millionths: 1_000_000,
                window_start_minute: 0,
            }),
            create_ms: ctx.now_ms,
            version: 1,
            slots: self.slot_records(&shape),
            pairs: shape
                .pairs
                .iter()
                .map(|(a, b)| PairRecord {
                    numerator: *a as u32,
                    denominator: *b as u32,
                })
                .collect(),
            metrics,
            needs_person,
            ..ExperimentRecord::default()
        })
    }
}

/// A seed that differs by experiment and is the same on every replica.
fn seed_of(id: &Key, position: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(format!("{}/{}", id.0, id.1).as_bytes(), position).max(1)
}
