//! Whether an experiment lacks events that wait in Kafka or in a relay.
//!
//! The metrics of waiting events are unknown, so a backlog concerns every experiment of the connector's environment.

use featureops_proto::log::{ConnectorCheckpoint, ExperimentRecord};

use crate::State;
use crate::events::connectors::KAFKA_IN;
use crate::experiments::is_external;
use crate::replay::levels;
use crate::store::CLUSTER;

/// A reader that is further behind has a backlog.
const MAX_LAG_MS: i64 = 60_000;
/// A running reader writes its checkpoint more often than this.
const SILENCE_MS: i64 = 120_000;

/// Whether events wait, by a checkpoint that was written at `written_ms`.
fn has_backlog(checkpoint: &ConnectorCheckpoint, written_ms: i64, now_ms: i64) -> bool {
    let keeps_up = checkpoint
        .status
        .as_ref()
        .is_some_and(|status| status.healthy && status.lag_seconds * 1e3 <= MAX_LAG_MS as f64);

    !keeps_up || now_ms.saturating_sub(written_ms) > SILENCE_MS
}

impl State {
    /// Completes the Kafka reader's next checkpoint with its environment and the times of its last backlog.
    pub fn note_kafka_progress(&self, environment: &str, next: &mut ConnectorCheckpoint) {
        if self.feature_level() < levels::KAFKA_BACKLOG {
            return;
        }
        environment.clone_into(&mut next.environment);

        let now_ms = self.log_time_ms();
        // Experiments that ended before the reader began lack nothing.
        if next.current_ms == 0 {
            next.current_ms = now_ms;
        }
        if has_backlog(next, now_ms, now_ms) {
            return;
        }

        next.current_ms = now_ms;
        if self.kafka_backlog_since_ms(environment).is_some() {
            next.caught_up_ms = now_ms;
        }
    }

    /// The checkpoint of the reader that feeds an environment, and when it was written.
    fn kafka_reader(&self, environment: &str) -> Option<(ConnectorCheckpoint, i64)> {
        if self.feature_level() < levels::KAFKA_BACKLOG {
            return None;
        }
        let stored = self.stored::<ConnectorCheckpoint>(CLUSTER, KAFKA_IN)?;
        (stored.value.environment == environment).then_some((stored.value, stored.update_ms))
    }

    /// The time from which an environment's events may wait in Kafka. `None` if none wait.
    #[must_use]
    pub fn kafka_backlog_since_ms(&self, environment: &str) -> Option<i64> {
        let (checkpoint, written_ms) = self.kafka_reader(environment)?;
        has_backlog(&checkpoint, written_ms, self.log_time_ms())
            .then_some(checkpoint.current_ms - MAX_LAG_MS)
    }

    /// Whether events wait in Kafka, or the experiment's sums were read from the history while some did.
    pub(crate) fn lacks_kafka_events(&self, record: &ExperimentRecord) -> bool {
        let Some((checkpoint, written_ms)) = self.kafka_reader(&record.environment) else {
            return false;
        };
        let has_older_sums = || {
            self.result_inputs(record.number, record.generations.len() as u32)
                .and_then(|inputs| inputs.history)
                .is_some_and(|sums| sums.gap.is_empty() && sums.time_ms <= checkpoint.caught_up_ms)
        };

        !is_external(record)
            && (has_backlog(&checkpoint, written_ms, self.log_time_ms()) || has_older_sums())
    }

    /// Whether some of the experiment's events may wait in a relay that is cut off.
    pub(crate) fn lacks_relayed_events(&self, record: &ExperimentRecord) -> bool {
        !is_external(record) && self.has_silent_relay(&record.environment, self.log_time_ms())
    }

    /// Whether an experiment's automatic decisions wait for a relay.
    #[must_use]
    pub fn awaits_relay(&self, number: u32) -> bool {
        self.experiments
            .get(&number)
            .is_some_and(|record| self.lacks_relayed_events(record))
    }

    /// Whether an experiment's automatic decisions wait for events from Kafka.
    #[must_use]
    pub fn awaits_kafka(&self, number: u32) -> bool {
        self.experiments
            .get(&number)
            .is_some_and(|record| self.lacks_kafka_events(record))
    }
}
