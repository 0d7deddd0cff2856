//! Experiments with a duration: enrollment closes at a fixed time, and one last look is recorded when all windows are complete.
//!
//! That look is a test at a fixed size, so it is valid only if nobody chose its time after seeing results. The duration cannot
//! change after the start, and an experiment that a person closes sooner has no last look.

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::LastLook;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::result_metric::Role;

use crate::State;
use crate::experiments::enrollment_close_ms;
use crate::optimizer::follow_up_limit_seconds;

/// When enrollment closes by itself.
pub(crate) fn planned_close_ms(record: &ExperimentRecord) -> Option<i64> {
    let seconds = record.definition.as_ref()?.duration_seconds;
    (seconds > 0 && record.start_ms != 0)
        .then(|| record.start_ms.saturating_add(seconds.saturating_mul(1_000)))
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
    let treatments = record.definition.as_ref().map_or(0, |own| own.arms.len().saturating_sub(1));
    record.optimizer.as_ref().is_some_and(|own| {
        own.last_look.is_some() || own.policy_state.iter().any(|state| state.dropped_arms.len() >= treatments)
    })
}

impl State {
    /// The last look, if it is due and the phase's source has followed every user to the end of their window.
    fn last_look(&self, record: &ExperimentRecord) -> Option<LastLook> {
        planned_close_ms(record).filter(|_| is_under_way(record) && !is_closed_early(record))?;
        let optimizer = record.optimizer.as_ref().filter(|own| own.last_look.is_none())?;
        let limit = follow_up_limit_seconds(record).map_or(i64::MAX, |seconds| seconds / 60);
        let minutes = i64::from(optimizer.window_minutes).min(limit);
        let (due_ms, time_ms) = (enrollment_close_ms(record)? + minutes * 60_000, self.clock.now_ms());
        if time_ms < due_ms {
            return None;
        }
        let generation = record.generations.len() as u32;
        let inputs = self.result_inputs(record.number, generation)?;
        if inputs.from_history && inputs.history.iter().all(|own| own.gap.is_empty()) {
            let history = inputs.history.filter(|own| own.time_ms >= due_ms && own.unreadable.is_empty())?;
            let mut metrics = history.metrics.into_iter();
            let sums =
                metrics.find(|own| own.metric.as_ref().is_some_and(|own| own.role() == Role::Primary))?;
            let is_complete = sums.unavailable.is_empty()
                && (sums.loaded_ms == 0 || sums.loaded_ms >= due_ms)
                && sums.groups.iter().all(|group| {
                    i64::from(group.followed_minutes) >= minutes
                        || group.cells.iter().all(|cell| cell.users == 0)
                });
            return is_complete.then_some(LastLook { time_ms, sums: Some(sums), strata: Vec::new() });
        }
        let ledger = self.ledgers.get(&record.number)?;
        let strata = ledger.strata.messages(ledger.base_minute, Some(generation as u8));
        Some(LastLook { time_ms, sums: None, strata })
    }

    /// Records the experiment's last look, if its time has come.
    pub(crate) fn take_last_look(&mut self, number: u32) {
        let Some(look) = self.experiments.get(&number).and_then(|record| self.last_look(record)) else {
            return;
        };
        self.optimizer_mut(number).into_iter().for_each(|own| own.last_look = Some(look.clone()));
        self.mark_dirty(number);
    }
}
