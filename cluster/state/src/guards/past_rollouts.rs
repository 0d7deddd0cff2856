//! The rollouts that a flag has had, and how they went.

use featureops_proto::log::FlagRecord;
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::{Rollout, Trip};
use featureops_proto::{timestamp, unix_ms};

use crate::State;
use crate::apply::Context;
use crate::guards::rollouts::active;
use crate::replay::levels;
use crate::state::Key;

/// For each flag, besides its present or last one.
pub const MAX_KEPT: usize = 100;
const MAX_TEXT_CHARS: usize = 200;

fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// Without what can be large.
fn summary(rollout: Rollout) -> Rollout {
    Rollout {
        conditions: Vec::new(),
        guardrails: Vec::new(),
        stages: Vec::new(),
        before: None,
        course: None,
        undone: None,
        measurement: 0,
        note: shortened(&rollout.note),
        ..rollout
    }
}

/// Whether it was rolled back at any time, whatever a person did with it afterwards.
#[must_use]
pub fn was_rolled_back(rollout: &Rollout) -> bool {
    rollout.last_rollback.is_some() || rollout.state() == Phase::RolledBack
}

/// When a rollout was last rolled back, in Unix milliseconds.
#[must_use]
pub fn rollback_ms(rollout: &Rollout) -> Option<i64> {
    rollout.last_rollback.as_ref()?.time.as_ref().map(unix_ms)
}

/// Whether a rollout was under way or was rolled back at a time, or later.
#[must_use]
pub fn lasted_until(rollout: &Rollout, time_ms: i64) -> bool {
    let end_ms = rollout.end_time.as_ref().map_or(i64::MAX, unix_ms);
    end_ms >= time_ms || rollback_ms(rollout) >= Some(time_ms)
}

/// Rollouts of several flags.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct History {
    /// Newest first, each with a key that sorts in that order.
    pub rollouts: Vec<(String, Rollout)>,
    /// The newest start among the oldest rollouts of the flags that may have lost earlier ones.
    pub complete_from_ms: Option<i64>,
}

impl State {
    /// Sets the flag's last rollout aside, before a new one replaces it.
    pub(crate) fn keep_last_rollout(&mut self, flag: &Key) {
        if self.feature_level() < levels::PAST_ROLLOUTS {
            return;
        }
        if let Some(record) = self.flag_mut(flag)
            && let Some(last) = record.rollout.clone()
        {
            record.past_rollouts.insert(0, summary(last));
            record.past_rollouts.truncate(MAX_KEPT);
        }
    }

    /// Notes a rollback on the rollout that is under way or still watched, where it outlasts a resume or a cancellation.
    pub(crate) fn note_rollback(
        &mut self,
        ctx: &Context,
        flag: &Key,
        reason: &str,
        decision: &str,
    ) {
        let is_watched = self
            .flag_record(&flag.0, &flag.1)
            .is_some_and(|record| active(record).or(self.in_day_after(record)).is_some());
        if !is_watched || self.feature_level() < levels::PAST_ROLLOUTS {
            return;
        }
        if let Some(rollout) = self
            .flag_mut(flag)
            .and_then(|record| record.rollout.as_mut())
        {
            rollout.last_rollback = Some(Trip {
                reason: shortened(reason),
                time: Some(timestamp(ctx.now_ms)),
                principal: Some(ctx.principal.clone()),
                decision: decision.to_owned(),
            });
        }
    }

    /// A flag's present or last rollout. One that was rolled back below feature level 10 gets its rollback from the flag.
    fn last_rollout(&self, record: &FlagRecord) -> Option<Rollout> {
        let mut rollout = self.rollout(&record.environment, &record.flag)?;
        if rollout.state() == Phase::RolledBack && rollout.last_rollback.is_none() {
            rollout.last_rollback = rollout.undone.clone().or_else(|| record.trip.clone());
        }
        Some(rollout)
    }

    /// Every kept rollout of the flags that `is_wanted` accepts, archived flags included.
    #[must_use]
    pub fn rollout_history(&self, environment: &str, is_wanted: &dyn Fn(&str) -> bool) -> History {
        let start_ms = |rollout: &Rollout| rollout.start_time.as_ref().map_or(0, unix_ms);
        let mut history = History::default();
        for record in self.environment_flags(environment) {
            if record.rollout.is_none() || !is_wanted(&record.flag) {
                continue;
            }

            let oldest = record.past_rollouts.get(MAX_KEPT - 1);
            history.complete_from_ms = history.complete_from_ms.max(oldest.map(start_ms));
            let all = self
                .last_rollout(record)
                .into_iter()
                .chain(record.past_rollouts.iter().cloned());

            // Rollouts of one flag can start in the same millisecond.
            let mut previous = (i64::MIN, 0);
            for rollout in all {
                let started_ms = start_ms(&rollout);
                let repeats = if previous.0 == started_ms {
                    previous.1 + 1
                } else {
                    0
                };
                previous = (started_ms, repeats);
                let age = i64::MAX.saturating_sub(started_ms);
                let key = format!("{age:019} {} {repeats:03}", record.flag);
                history.rollouts.push((key, rollout));
            }
        }
        history.rollouts.sort_by(|a, b| a.0.cmp(&b.0));
        history
    }
}
