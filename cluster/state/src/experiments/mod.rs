//! Experiments: shares, limits, and the message a reader gets.

pub(crate) mod allocation;
mod backlog;
pub mod campaigns;
pub(crate) mod covariates;
pub(crate) mod decisions;
pub(crate) mod dimensions;
pub(crate) mod duration;
pub(crate) mod enrollments;
pub(crate) mod exclusions;
pub(crate) mod holdout_slots;
pub(crate) mod layers;
pub(crate) mod memory;
pub(crate) mod optimizer;
pub(crate) mod policies;
pub(crate) mod ramps;
pub mod results;
pub(crate) mod shares;
pub(crate) mod summaries;
pub(crate) mod view;

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::Experiment;
use featureops_proto::{Collection, Name, timestamp_if_set};

use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::flags::above;
use crate::ledger::{NO_CAP, Shape};
use crate::members::placement::Owned;
use crate::state::key;

/// Cap on arms that are not established, when none is stated.
pub const DEFAULT_NEW_ARM_CAP: u32 = 2_000;
/// Cool-down after a human command, when none is stated.
pub const DEFAULT_COOL_DOWN_SECONDS: i64 = 300;
/// Generations of one experiment.
pub const MAX_GENERATIONS: usize = 32;
/// Arms of one experiment.
pub const MAX_ARMS: usize = 32;

/// Traffic to arms that are not established, in basis points. Control is always established.
pub fn new_share(definition: &Experiment, weights: &[u32]) -> u32 {
    weights
        .iter()
        .zip(&definition.arms)
        .skip(1)
        .filter(|(_, arm)| !arm.established)
        .map(|(weight, _)| *weight)
        .sum()
}

/// Whether people can see the record as an experiment. A discarded draft and a rollout's measurement are hidden.
pub(crate) const fn is_listed(record: &ExperimentRecord) -> bool {
    !record.discarded && !record.measures_rollout
}

/// Whether another system assigned the experiment's users.
pub(crate) fn is_external(record: &ExperimentRecord) -> bool {
    record
        .definition
        .as_ref()
        .is_some_and(|definition| definition.external.is_some())
}

/// When that system stopped serving the variants.
pub(crate) fn external_end_ms(record: &ExperimentRecord) -> Option<i64> {
    record
        .definition
        .as_ref()?
        .external
        .as_ref()?
        .end_time
        .as_ref()
        .map(featureops_proto::unix_ms)
}

/// When the experiment stopped enrolling users.
pub fn enrollment_close_ms(record: &ExperimentRecord) -> Option<i64> {
    record
        .definition
        .as_ref()?
        .enrollment_close_time
        .as_ref()
        .map(featureops_proto::unix_ms)
}

impl State {
    /// The experiment's cap and the environment's budget, whichever is less.
    pub(crate) fn new_arm_cap(&self, record: &ExperimentRecord) -> u32 {
        let experiment_cap = record
            .definition
            .as_ref()
            .and_then(|definition| {
                definition
                    .new_arm_cap_basis_points
                    .or_else(|| ramps::highest(definition))
            })
            .unwrap_or(DEFAULT_NEW_ARM_CAP);
        let budget = self
            .oversight
            .get(&record.environment)
            .and_then(|oversight| oversight.definition.as_ref()?.new_arm_budget_basis_points)
            .unwrap_or(BUCKETS);
        experiment_cap.min(budget)
    }

    /// An experiment with its output fields.
    #[must_use]
    pub fn experiment(&self, environment: &str, experiment: &str) -> Option<Experiment> {
        self.experiment_record(environment, experiment)
            .map(|record| self.experiment_message(record))
    }

    /// An experiment by its number.
    #[must_use]
    pub fn experiment_by_number(&self, number: u32) -> Option<Experiment> {
        let record = self
            .experiments
            .get(&number)
            .filter(|record| is_listed(record))?;
        Some(self.experiment_message(record))
    }

    /// Experiments of an environment whose id is above `after`, by id.
    #[must_use]
    pub fn experiments(&self, environment: &str, after: &str, limit: usize) -> Vec<Experiment> {
        above(&self.experiment_numbers, environment, after)
            .take(limit)
            .filter_map(|number| self.experiment_by_number(*number))
            .collect()
    }

    /// How many experiments that another system assigned have not been stopped.
    #[must_use]
    pub fn running_loaded_experiments(&self, environment: &str) -> usize {
        self.unarchived_experiments()
            .filter(|record| record.environment == environment && record.end_ms == 0)
            .filter_map(|record| record.definition.as_ref())
            .filter(|definition| definition.external.is_some())
            .count()
    }

    /// Experiments whose owner may decide, by number. That of a paused one may only roll back.
    #[must_use]
    pub fn running_experiments(&self) -> Vec<Owned> {
        self.unarchived_experiments()
            .filter(|record| self.needs_owner(record) && !is_external(record))
            .map(|record| {
                let (node, epoch) = record
                    .owner
                    .as_ref()
                    .map_or((0, 0), |owner| (owner.node, owner.epoch));
                Owned {
                    experiment: record.number,
                    node,
                    epoch,
                }
            })
            .collect()
    }

    /// The node that is assigned the flag's running or paused experiment.
    #[must_use]
    pub fn experiment_owner_of(&self, environment: &str, flag: &str) -> Option<u64> {
        let record = self
            .experiments
            .get(&self.flag_record(environment, flag)?.experiment)?;
        Some(record.owner.as_ref()?.node).filter(|node| *node != 0 && self.needs_owner(record))
    }

    pub(crate) fn experiment_message(&self, record: &ExperimentRecord) -> Experiment {
        let mut experiment = record.definition.clone().unwrap_or_default();
        experiment.name = Name::format(
            &record.environment,
            Collection::Experiments,
            &record.experiment,
        );
        experiment.state = record.state;
        experiment.number = record.number;
        experiment.allocation = self.allocation_of(record.number);
        experiment.exclusions.clone_from(&record.exclusions);
        experiment.create_time = timestamp_if_set(record.create_ms);
        experiment.start_time = timestamp_if_set(record.start_ms);
        experiment.end_time = timestamp_if_set(record.end_ms);
        experiment.etag = format!("e{}", record.version);
        let flag = self.flags.get(&key(&record.environment, &experiment.flag));
        experiment.cool_down_until =
            flag.and_then(|flag| timestamp_if_set(flag.cool_down_until_ms));
        experiment
    }
}

/// The ledger's shape, from the record's slots and pairs.
pub fn shape_of(record: &ExperimentRecord) -> Shape {
    let arms = record
        .definition
        .as_ref()
        .map_or(0, |definition| definition.arms.len());

    let mut shape = Shape {
        arms,
        ..Shape::default()
    };

    for slot in &record.slots {
        if slot.start_minutes > 0 {
            shape.starts.push((shape.slots.len(), slot.start_minutes));
        }
        let at = shape.slot(
            slot.metric,
            slot.kind(),
            if slot.cap == 0 { NO_CAP } else { slot.cap },
        );

        if slot.caps_both_ways
            && let Some(at) = at
        {
            shape.cap_both_ways(at);
        }
    }

    for _ in record
        .definition
        .iter()
        .flat_map(|definition| &definition.covariates)
    {
        shape.covariate();
    }

    for pair in &record.pairs {
        shape.pair(pair.numerator as usize, pair.denominator as usize);
    }
    shape
}
