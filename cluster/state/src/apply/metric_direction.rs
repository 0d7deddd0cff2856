//! A metric whose direction nobody has chosen. A person may choose it later, also while experiments read the metric.

use featureops_proto::internal::levels;
use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::Direction;

use crate::State;
use crate::state::Key;

impl State {
    /// Whether the direction is only assumed after this write. A direction that was chosen once stays chosen.
    pub(super) fn is_direction_assumed(&self, stored: Option<&Metric>, given: &Metric) -> bool {
        let was_chosen = stored
            .is_some_and(|metric| !metric.direction_assumed && metric.direction == given.direction);

        self.feature_level() >= levels::ASSUMED_DIRECTIONS
            && given.direction_assumed
            && given.direction() == Direction::HigherIsBetter
            && !was_chosen
    }

    /// Whether an experiment that is not archived optimizes the metric. Its traffic may have followed the direction.
    pub(super) fn is_primary_metric(&self, environment: &str, metric: &str) -> bool {
        self.unarchived_experiments()
            .filter(|record| record.environment == environment)
            .filter_map(|record| record.metrics.first())
            .any(|primary| primary.metric == metric)
    }

    /// Gives a direction that was just chosen to the experiments that read the metric beside their primary one.
    pub(super) fn pass_on_direction(&mut self, (environment, metric): &Key, direction: Direction) {
        let reads_metric = |record: &&ExperimentRecord| {
            record.environment == *environment
                && record
                    .metrics
                    .iter()
                    .skip(1)
                    .any(|input| input.metric == *metric)
        };
        let numbers: Vec<u32> = self
            .unarchived_experiments()
            .filter(reads_metric)
            .map(|record| record.number)
            .collect();

        for number in numbers {
            if let Some(record) = self.experiment_mut(number) {
                record.version += 1;
                for input in record
                    .metrics
                    .iter_mut()
                    .filter(|input| input.metric == *metric)
                {
                    input.lower_is_better = direction == Direction::LowerIsBetter;
                }
            }
            self.mark_dirty(number);
        }
    }
}
