//! Summaries of ended experiments, and archiving.
//!
//! An experiment is archived by its final summary. It keeps its definition and moments, so every read still answers, but
//! ticks and checks no longer visit it and it does not count against the limit on experiments.

use std::collections::BTreeMap;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Experiment, ExperimentConclusion, ExperimentSummary};

use crate::State;
use crate::apply::{not_permitted, wrong_state};
use crate::ledger::view::dimensions;
use crate::replay::levels;
use crate::state::{MAX_EXPERIMENTS, key};
use crate::store::{Change, Resource};

impl Resource for ExperimentSummary {
    const COLLECTION: &'static str = "summaries";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 1_000_000;
    const MAX_BYTES: usize = 4 << 20;

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let is_by_cluster = change.principal.kind() == Kind::System;
        let new = match change.new {
            Some(new) if is_by_cluster => new,
            _ => {
                let message = "summaries are permanent and written only by the cluster";
                return not_permitted("name", change.id, message);
            }
        };

        let experiment = change
            .state
            .experiment_record(change.environment, change.id);
        let problem = match experiment.filter(|record| record.state() == Phase::Stopped) {
            None => "is not an ended experiment",
            Some(_) if change.old.is_some_and(|old| old.archived) => {
                "already has its final summary"
            }
            Some(record) if new.archived && !change.state.has_finished_counting(record) => {
                "still counts events"
            }
            Some(_) => return Ok(()),
        };

        wrong_state("name", change.id, problem)
    }

    fn after_write(state: &mut State, environment: &str, id: &str) {
        if state.is_archived(environment, id)
            && let Some(&number) = state.experiment_numbers.get(&key(environment, id))
        {
            state.unarchived.remove(&number);
            state.release_ledger(number);
        }
    }
}

/// An ended experiment that needs a summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueSummary {
    pub environment: String,
    pub experiment: String,
    /// Whether the final summary is due rather than the provisional one.
    pub is_final: bool,
}

/// Who ran an experiment. A name is empty if the audit log does not have it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ExperimentPeople {
    /// Who first started it, or else who created it.
    pub author: String,
    pub ended_by: String,
    has_started: bool,
}

impl State {
    /// By experiment id, from the audit log.
    #[must_use]
    pub fn experiment_people(&self, environment: &str) -> BTreeMap<String, ExperimentPeople> {
        let prefix = format!("environments/{environment}/experiments/");
        let mut all = BTreeMap::<String, ExperimentPeople>::new();
        for record in self
            .audit
            .records()
            .filter(|record| record.refused.is_empty())
        {
            let (Some(id), Some(principal)) =
                (record.resource.strip_prefix(&prefix), &record.principal)
            else {
                continue;
            };

            let people = all.entry(id.to_owned()).or_default();
            if AuditAction::ExperimentCreate.is_in(record) {
                people.author.clone_from(&principal.id);
            } else if AuditAction::ExperimentStart.is_in(record) && !people.has_started {
                people.author.clone_from(&principal.id);
                people.has_started = true;
            } else if AuditAction::ExperimentStop.is_in(record) {
                people.ended_by.clone_from(&principal.id);
            }
        }
        all
    }

    /// How many of an environment's experiments have ended, and how many of those are shipped. A stop or a revert changes it.
    #[must_use]
    pub fn ended_and_shipped(&self, environment: &str) -> (usize, usize) {
        let ended = self.experiments.values().filter(|record| {
            record.environment == environment
                && record.state() == Phase::Stopped
                && super::is_listed(record)
        });

        ended.fold((0, 0), |(ended, shipped), record| {
            let definition = record.definition.as_ref();
            let has_shipped = definition.is_some_and(|design| !design.shipped_variant.is_empty());
            (ended + 1, shipped + usize::from(has_shipped))
        })
    }

    /// The experiments that have started and have no summary, whether or not they have ended.
    #[must_use]
    pub fn unsummarized_experiments(&self, environment: &str) -> Vec<Experiment> {
        let lacks_summary = |record: &&ExperimentRecord| {
            let id = key(environment, &record.experiment);
            record.environment == environment
                && self.store.get(ExperimentSummary::COLLECTION, &id).is_none()
        };

        self.unarchived_experiments()
            .filter(lacks_summary)
            .map(|record| self.experiment_message(record))
            .filter(|experiment| experiment.start_time.is_some())
            .collect()
    }

    /// What people wrote about an experiment, if they wrote anything.
    #[must_use]
    pub fn conclusion(&self, environment: &str, experiment: &str) -> Option<ExperimentConclusion> {
        self.stored(environment, experiment)
            .map(|stored| stored.value)
    }

    /// The summaries that should be written now, oldest experiment first.
    #[must_use]
    pub fn due_summaries(&self, limit: usize) -> Vec<DueSummary> {
        if self.feature_level() < ExperimentSummary::LEVEL {
            return Vec::new();
        }
        let due = |record: &ExperimentRecord| {
            let id = key(&record.environment, &record.experiment);
            let is_final = self.has_finished_counting(record);
            let is_due = is_final || self.store.get(ExperimentSummary::COLLECTION, &id).is_none();
            is_due.then_some(DueSummary {
                environment: id.0,
                experiment: id.1,
                is_final,
            })
        };
        let ended = self
            .unarchived_experiments()
            .filter(|record| record.state() == Phase::Stopped);
        ended.filter_map(due).take(limit).collect()
    }

    /// Experiments that shipped a variant and whose results can still change, because they are not archived.
    pub fn shipped_experiments(&self) -> impl Iterator<Item = Experiment> {
        let has_shipped = |record: &&ExperimentRecord| {
            record
                .definition
                .as_ref()
                .is_some_and(|definition| !definition.shipped_variant.is_empty())
        };
        self.unarchived_experiments()
            .filter(has_shipped)
            .map(|record| self.experiment_message(record))
    }

    /// By number.
    pub(crate) fn unarchived_experiments(&self) -> impl Iterator<Item = &ExperimentRecord> {
        self.unarchived
            .iter()
            .filter_map(|number| self.experiments.get(number))
            .map(AsRef::as_ref)
    }

    /// Rebuilds the indexes after a restore.
    pub(crate) fn index_unarchived(&mut self) {
        let measurements = self
            .experiments
            .values()
            .filter(|record| record.measures_rollout && !record.discarded);
        self.measurements = measurements.map(|record| record.number).collect();

        let records = self
            .experiments
            .values()
            .filter(|record| super::is_listed(record));
        let unarchived =
            records.filter(|record| !self.is_archived(&record.environment, &record.experiment));
        self.unarchived = unarchived.map(|record| record.number).collect();
    }

    /// The limit that prevents creating an experiment, if one is reached.
    pub(crate) fn experiment_limit_reached(&self) -> Option<usize> {
        [
            (self.unarchived.len(), MAX_EXPERIMENTS),
            (self.experiments.len(), ExperimentSummary::MAX_RECORDS),
        ]
        .into_iter()
        .find_map(|(count, limit)| (count >= limit).then_some(limit))
    }

    /// Whether the final summary still needs the experiment's sample of users to search it for segments.
    pub(crate) fn summary_needs_sample(&self, number: u32) -> bool {
        self.feature_level() >= ExperimentSummary::LEVEL
            && self.unarchived.contains(&number)
            && self
                .experiments
                .get(&number)
                .is_some_and(|record| !dimensions(record).is_empty())
    }

    /// Drops an experiment's per-user data. Its moments stay.
    pub(crate) fn release_ledger(&mut self, number: u32) {
        let Some(ledger) = self.ledgers.get_mut(&number) else {
            return;
        };
        if !ledger.released {
            self.rows -= ledger.rows;
            self.entries -= ledger.entries;
            ledger.release();
        }
        self.heavy.remove(&number);
        self.frozen.remove(&number);
    }

    fn is_archived(&self, environment: &str, id: &str) -> bool {
        self.stored::<ExperimentSummary>(environment, id)
            .is_some_and(|summary| summary.value.archived)
    }

    /// The comparison is strict because a window that ends with the experiment is closed by the next tick.
    fn has_finished_counting(&self, ended: &ExperimentRecord) -> bool {
        ended.generations.is_empty()
            || ended
                .counts_until_ms
                .iter()
                .all(|until_ms| *until_ms < self.log_time_ms())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn archived_experiments_do_not_count_against_the_limit() {
        let mut state = State::new();
        let record = Arc::new(ExperimentRecord::default());
        state.unarchived = (1..=MAX_EXPERIMENTS as u32).collect();
        state.experiments = state
            .unarchived
            .iter()
            .map(|number| (*number, Arc::clone(&record)))
            .collect();
        assert_eq!(state.experiment_limit_reached(), Some(MAX_EXPERIMENTS));
        state.unarchived.remove(&1);
        assert_eq!(state.experiment_limit_reached(), None);
    }
}
