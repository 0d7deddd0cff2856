//! Merges points in memory and sends them to the log in batches that count once.

use std::collections::BTreeMap;

use featureops_proto::log::{AddAggregates, AggregatePoint, entry};
use featureops_state::store::{AggregateKind, MAX_BATCH_POINTS};
use tonic::Status;

use crate::replication::replica::Replica;

/// A node's unsent points of one kind. Points that are still here when the process ends are lost.
pub struct AggregateWriter {
    kind: &'static AggregateKind,
    /// By start of the period and labels.
    pending: BTreeMap<(i64, Vec<String>), Vec<f64>>,
    /// Resent unchanged until it is acknowledged; it then has no points.
    batch: AddAggregates,
}

impl AggregateWriter {
    /// `nonce` must be random, so that each writer and each restart has its own sequence numbers.
    #[must_use]
    pub fn new(kind: &'static AggregateKind, node: u64, nonce: u64) -> Self {
        let producer = featureops_state::node_producer(node, nonce);
        let batch = AddAggregates {
            kind: kind.name.to_owned(),
            producer,
            ..AddAggregates::default()
        };
        Self {
            kind,
            pending: BTreeMap::new(),
            batch,
        }
    }

    /// Merges a point. Returns false if it is invalid or the buffer, which holds two full periods, is full.
    pub fn add(&mut self, labels: Vec<String>, time_ms: i64, values: &[f64]) -> bool {
        if !self.kind.accepts(&labels, values) {
            return false;
        }
        let key = (self.kind.period_of(time_ms), labels);
        if let Some(totals) = self.pending.get_mut(&key) {
            self.kind.merge(totals, values);
        } else if self.pending.len() < 2 * self.kind.max_series {
            self.pending.insert(key, values.to_vec());
        } else {
            return false;
        }
        true
    }

    /// Whether guardrails judge by its points.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.kind.name.starts_with("guard-") || self.kind.name.starts_with("telemetry-service")
    }

    /// Whether the log has acknowledged every point.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.batch.points.is_empty()
    }

    /// Whether it holds half of what it can.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.pending.len() >= self.kind.max_series
    }

    /// Sends all points. After an error or a cancellation, the next call resumes without counting any twice.
    ///
    /// # Errors
    /// A batch was not acknowledged, for example without a quorum.
    pub async fn flush(&mut self, replica: &Replica) -> Result<(), Status> {
        while let Some(batch) = self.unacknowledged() {
            super::propose(
                replica,
                self.kind.name,
                entry::Command::AddAggregates(batch),
            )
            .await?;
            self.batch.points.clear();
        }
        Ok(())
    }

    fn unacknowledged(&mut self) -> Option<AddAggregates> {
        if self.batch.points.is_empty() && !self.pending.is_empty() {
            self.batch.sequence += 1;
            self.batch.points = std::iter::from_fn(|| self.pending.pop_first())
                .take(MAX_BATCH_POINTS)
                .map(|((time_ms, labels), values)| AggregatePoint {
                    labels,
                    time_ms,
                    values,
                })
                .collect();
        }
        (!self.batch.points.is_empty()).then(|| self.batch.clone())
    }
}

#[cfg(test)]
mod tests {
    use featureops_state::store::Merge;

    use super::*;

    const COUNTS: AggregateKind = AggregateKind {
        name: "counts",
        level: 4,
        columns: &[Merge::Sum],
        period_ms: 10,
        periods: 2,
        max_series: 1,
        max_points: 2,
    };

    #[test]
    fn a_batch_is_resent_unchanged_while_new_points_wait_in_a_bounded_buffer() {
        let mut writer = AggregateWriter::new(&COUNTS, 1, 7);
        assert_eq!(writer.unacknowledged(), None);
        assert!(writer.add(vec![], 11, &[1.0]) && writer.add(vec![], 19, &[2.0]));
        assert!(!writer.add(vec![], 11, &[f64::NAN]));
        let first = writer.unacknowledged().unwrap();
        assert_eq!(
            first.points,
            [AggregatePoint {
                labels: vec![],
                time_ms: 10,
                values: vec![3.0]
            }]
        );

        assert_eq!(
            [10, 20, 30].map(|time_ms| writer.add(vec![], time_ms, &[1.0])),
            [true, true, false]
        );

        assert_eq!(writer.unacknowledged(), Some(first));
        writer.batch.points.clear();
        let second = writer.unacknowledged().unwrap();
        assert_eq!((second.sequence, second.points.len()), (2, 2));
    }
}
