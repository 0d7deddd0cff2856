//! Tells the log what a node's guardrail sums lack, and while the node holds sums that a crash would lose.

use std::collections::BTreeMap;

use featureops_state::State;
use featureops_state::guards::losses::{Feed, LOSSES, SUMMING, Tally};
use tonic::Status;

use super::AggregateWriter;
use crate::Core;

const REPORTS_PER_PERIOD: i64 = 4;

/// One process's reports about one feed.
pub struct LossWriter {
    feed: Feed,
    node: u64,
    process: u64,
    losses: AggregateWriter,
    summing: AggregateWriter,
    /// By environment: when sums last arrived, and when the log was last told.
    active: BTreeMap<String, Activity>,
}

#[derive(Default)]
struct Activity {
    summed_ms: i64,
    reported_ms: i64,
}

impl LossWriter {
    /// `nonces` must be random.
    #[must_use]
    pub fn new(feed: Feed, node: u64, nonces: [u64; 2]) -> Self {
        let [process, other] = nonces;
        Self {
            feed,
            node,
            process,
            losses: AggregateWriter::new(&LOSSES, node, process),
            summing: AggregateWriter::new(&SUMMING, node, other),
            active: BTreeMap::new(),
        }
    }

    /// Notes that the node has summed something for an environment's guardrails.
    pub fn note_sums(&mut self, environment: &str, now_ms: i64) {
        match self.active.get_mut(environment) {
            Some(activity) => activity.summed_ms = now_ms,
            None => {
                let activity = Activity {
                    summed_ms: now_ms,
                    reported_ms: 0,
                };
                self.active.insert(environment.to_owned(), activity);
            }
        }
    }

    /// Keeps losses for [`Self::flush`]. If the log is away for so long that they find no room, the missing reports show the gap.
    pub fn add(&mut self, core: &Core, tally: Tally) {
        let now_ms = core.log_time_ms();
        let start_ms = now_ms - now_ms % core.replica.read(State::telemetry_period_ms);
        for (labels, count) in tally.into_counts() {
            self.losses.add(labels.into(), start_ms, &[count as f64]);
        }
    }

    /// Sends the losses. Call it before the sums are sent, so that no guardrail takes those for complete.
    ///
    /// # Errors
    /// The log did not acknowledge them. The next call sends them again.
    pub async fn flush(&mut self, core: &Core) -> Result<(), Status> {
        self.losses.flush(&core.replica).await
    }

    /// Reports that the node is still summing, or has stopped. Call it once all sums so far are stored.
    ///
    /// # Errors
    /// The log did not acknowledge the report. The next call sends it again.
    pub async fn confirm(&mut self, core: &Core, is_last: bool) -> Result<(), Status> {
        let now_ms = core.log_time_ms();
        let period_ms = core.replica.read(State::telemetry_period_ms);

        self.active.retain(|environment, activity| {
            let has_stopped = is_last || now_ms - activity.summed_ms > 2 * period_ms;
            if has_stopped || now_ms - activity.reported_ms >= period_ms / REPORTS_PER_PERIOD {
                activity.reported_ms = now_ms.max(activity.reported_ms);
                let time_ms = activity.reported_ms as f64;
                let labels = vec![
                    environment.clone(),
                    self.feed.name().to_owned(),
                    self.node.to_string(),
                    format!("{:x}", self.process),
                ];
                let stopped_ms = if has_stopped { time_ms } else { 0.0 };
                self.summing.add(labels, now_ms, &[time_ms, stopped_ms]);
            }
            !has_stopped
        });
        self.summing.flush(&core.replica).await
    }
}
