//! A metric whose direction nobody has chosen. A person may choose it later, also while experiments read the metric.

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::{Guard, GuardRule, GuardSettings, Metric};

use crate::State;
use crate::guards::rollouts::active;
use crate::replay::levels;
use crate::state::{Key, key};

/// Turns the rules that have the metric's old direction, and returns whether there were any.
/// An absolute limit has a direction of its own, and a metric that is guarded both ways stays so.
fn turn_rules(rules: &mut [GuardRule], metric: &str, is_higher_better: bool) -> bool {
    let has = |rule: &GuardRule, direction: bool| {
        rule.metric == metric
            && rule.source() == Source::Outcomes
            && rule.bound.is_none()
            && rule.higher_is_better == Some(direction)
    };
    if rules.iter().any(|rule| has(rule, is_higher_better)) {
        return false;
    }

    let mut has_turned = false;
    for rule in rules.iter_mut().filter(|rule| has(rule, !is_higher_better)) {
        rule.higher_is_better = Some(is_higher_better);
        has_turned = true;
    }
    has_turned
}

impl State {
    /// Gives a metric's new direction to the guardrails of flags and rollouts, and to the environment's default ones.
    pub(super) fn turn_guardrails(&mut self, (environment, metric): &Key, direction: Direction) {
        if self.feature_level() < levels::FOLLOWED_DIRECTIONS {
            return;
        }
        let is_higher_better = direction != Direction::LowerIsBetter;
        let turn = |rules: &mut [GuardRule]| turn_rules(rules, metric, is_higher_better);

        self.amend_stored(environment, |guard: &mut Guard| turn(&mut guard.rules));
        self.amend_stored(environment, |settings: &mut GuardSettings| {
            let defaults = settings.defaults.as_mut();
            defaults.is_some_and(|defaults| turn(&mut defaults.rules))
        });

        let of_rollouts: Vec<(Key, Vec<GuardRule>)> = self
            .environment_flags(environment)
            .filter_map(|record| {
                let mut rules = active(record)?.guardrails.clone();
                turn(&mut rules).then(|| (key(environment, &record.flag), rules))
            })
            .collect();
        for (flag, rules) in of_rollouts {
            let record = self.flag_mut(&flag);
            if let Some(rollout) = record.and_then(|record| record.rollout.as_mut()) {
                rollout.guardrails = rules;
            }
        }
    }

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
