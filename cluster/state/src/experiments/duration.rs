//! Experiments with a duration: enrollment closes at a fixed time, and one last look is recorded when all windows are complete.
//!
//! That look is a test at a fixed size, so it is valid only if nobody chose its time after seeing results. The duration cannot
//! change after the start, and an experiment that a person closes sooner has no last look. A load that corrects rows repeats
//! the look on the same users.

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{LastLook, MetricSums};

use crate::State;
use crate::events::loads::TABLES_LEVEL;
use crate::experiments::enrollment_close_ms;
use crate::experiments::optimizer::{follow_up_end_ms, follow_up_limit_seconds};

/// When enrollment closes by itself.
pub(crate) fn planned_close_ms(record: &ExperimentRecord) -> Option<i64> {
    let seconds = record.definition.as_ref()?.duration_seconds;
    (seconds > 0 && record.start_ms != 0).then(|| {
        record
            .start_ms
            .saturating_add(seconds.saturating_mul(1_000))
    })
}

pub(crate) fn is_closed_early(record: &ExperimentRecord) -> bool {
    enrollment_close_ms(record)
        .zip(planned_close_ms(record))
        .is_some_and(|(closed, planned)| closed < planned)
}

pub(crate) fn is_under_way(record: &ExperimentRecord) -> bool {
    matches!(record.state(), Phase::Running | Phase::Paused)
}

/// Whether the experiment has had its last look, or has dropped all of its treatments.
pub(crate) fn may_stop(record: &ExperimentRecord) -> bool {
    let treatments = record
        .definition
        .as_ref()
        .map_or(0, |definition| definition.arms.len().saturating_sub(1));
    let excluded = crate::experiments::exclusions::arms(record);
    let has_dropped_the_rest = |state: &featureops_proto::v1::PolicyState| {
        let others = excluded
            .iter()
            .filter(|arm| !state.dropped_arms.contains(arm));
        state.dropped_arms.len() + others.count() >= treatments
    };

    record.optimizer.as_ref().is_some_and(|optimizer| {
        optimizer.last_look.is_some() || optimizer.policy_state.iter().any(has_dropped_the_rest)
    })
}

/// Whether two scans found the same total in each variant. Their groups differ, because those follow the users' age.
fn have_equal_totals(earlier: &MetricSums, later: &MetricSums) -> bool {
    let total = |sums: &MetricSums, arm: usize, column: usize| -> f64 {
        sums.groups
            .iter()
            .filter_map(|group| group.cells.get(arm)?.sums.get(column))
            .sum()
    };
    let arms = earlier.groups.first().map_or(0, |group| group.cells.len());
    let is_ratio = earlier
        .metric
        .as_ref()
        .is_some_and(|metric| metric.form() == Form::Ratio);
    (0..arms).all(|arm| {
        (0..=usize::from(is_ratio)).all(|column| {
            let before = total(earlier, arm, column);
            (total(later, arm, column) - before).abs() <= 1e-9 * before.abs()
        })
    })
}

impl State {
    /// The last look with the present rows, if replacing loads have changed those of its users.
    fn repeated_look(&self, record: &ExperimentRecord) -> Option<LastLook> {
        if self.feature_level() < TABLES_LEVEL {
            return None;
        }

        let look = record.optimizer.as_ref()?.last_look.as_ref()?;
        let earlier = look.sums.as_ref()?;
        let history = self
            .result_inputs(record.number, record.generations.len() as u32)?
            .history?;
        let is_replaced_primary = |sums: &MetricSums| {
            sums.metric
                .as_ref()
                .is_some_and(|metric| metric.role() == Role::Primary && metric.replaced)
        };

        let later = history.metrics.into_iter().find(is_replaced_primary)?;
        let is_same =
            earlier.unavailable == later.unavailable && have_equal_totals(earlier, &later);
        (!is_same).then(|| LastLook {
            sums: Some(later),
            repeated_ms: self.clock.now_ms(),
            ..look.clone()
        })
    }

    /// The last look, if it is due and the phase's source has followed every user to the end of their window.
    fn last_look(&self, record: &ExperimentRecord) -> Option<LastLook> {
        let runs_to_planned_close =
            planned_close_ms(record).is_some() && is_under_way(record) && !is_closed_early(record);
        if !runs_to_planned_close {
            return None;
        }
        let optimizer = record
            .optimizer
            .as_ref()
            .filter(|optimizer| optimizer.last_look.is_none())?;

        let limit = follow_up_limit_seconds(record).map_or(i64::MAX, |seconds| seconds / 60);
        let minutes = i64::from(optimizer.window_minutes).min(limit);
        let due_ms = enrollment_close_ms(record)? + minutes * 60_000;
        let time_ms = self.clock.now_ms();
        let is_cut_short = follow_up_end_ms(record).is_some_and(|end_ms| end_ms < due_ms);
        if time_ms < due_ms || is_cut_short || self.lacks_kafka_events(record) {
            return None;
        }
        let generation = record.generations.len() as u32;
        let inputs = self.result_inputs(record.number, generation)?;
        if inputs.from_history && inputs.history.iter().all(|history| history.gap.is_empty()) {
            let history = inputs
                .history
                .filter(|history| history.time_ms >= due_ms && history.unreadable.is_empty())?;
            let mut metrics = history.metrics.into_iter();
            let sums = metrics.find(|metric_sums| {
                metric_sums
                    .metric
                    .as_ref()
                    .is_some_and(|metric| metric.role() == Role::Primary)
            })?;

            let mut excluded = sums.excluded_segments.iter();
            let is_complete = sums.unavailable.is_empty()
                && sums.follows_exclusions(&inputs.excluded_segments)
                && excluded.all(|segment| segment.unavailable.is_empty())
                && (sums.loaded_ms == 0 || sums.loaded_ms >= due_ms)
                && sums.groups.iter().all(|group| {
                    i64::from(group.followed_minutes) >= minutes
                        || group.cells.iter().all(|cell| cell.users == 0)
                });

            return is_complete.then_some(LastLook {
                time_ms,
                sums: Some(sums),
                ..LastLook::default()
            });
        }

        let ledger = self.ledgers.get(&record.number)?;
        let strata = ledger
            .strata
            .messages(ledger.base_minute, Some(generation as u8));
        Some(LastLook {
            time_ms,
            strata,
            ..LastLook::default()
        })
    }

    /// Records the experiment's last look, if its time has come or its rows have changed.
    pub(crate) fn take_last_look(&mut self, number: u32) {
        let Some(look) = self.experiments.get(&number).and_then(|record| {
            self.last_look(record)
                .or_else(|| self.repeated_look(record))
        }) else {
            return;
        };
        self.optimizer_mut(number)
            .into_iter()
            .for_each(|optimizer| optimizer.last_look = Some(look.clone()));
        self.mark_dirty(number);
    }
}
