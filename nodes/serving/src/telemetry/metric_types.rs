//! Passes on what a leader has learned of metrics' types, through the log.

use featureops_core::store::AggregateWriter;
use featureops_state::guards::losses::METRIC_TYPES;
use featureops_state::store::Point;
use featureops_telemetry::Pending;
use parking_lot::Mutex;
use tonic::Status;

use crate::host::Host;

/// The old leader may store its last findings after the new one has begun, so the log is read again this often.
const RECALL_MS: i64 = 5_000;

pub(super) struct MetricTypes {
    /// When the log was last read. 0 if the collector knows nothing of it.
    recalled_ms: Mutex<i64>,
    unsent: Mutex<Vec<Pending>>,
    writer: tokio::sync::Mutex<AggregateWriter>,
}

impl MetricTypes {
    pub(super) fn new(node: u64, nonce: u64) -> Self {
        Self {
            recalled_ms: Mutex::new(0),
            unsent: Mutex::default(),
            writer: tokio::sync::Mutex::new(AggregateWriter::new(&METRIC_TYPES, node, nonce)),
        }
    }

    /// Notes that the collector has forgotten what it knew.
    pub(super) fn forget(&self) {
        *self.recalled_ms.lock() = 0;
    }

    fn recall(&self, host: &Host, now_ms: i64) {
        let since_ms = {
            let mut recalled_ms = self.recalled_ms.lock();
            if now_ms - *recalled_ms < RECALL_MS {
                return;
            }
            std::mem::replace(&mut *recalled_ms, now_ms)
        };

        // They are copied, because the collector reads the state while it holds its own lock.
        let stored: Vec<Pending> = host.replica.read(|state| {
            let points = state.aggregates(&METRIC_TYPES, &[], since_ms);
            let copy = |point: &Point<'_>| Pending {
                labels: point.labels.to_vec(),
                start_ms: point.start_ms,
                values: point.values.to_vec(),
            };
            points.iter().rev().map(copy).collect()
        });
        host.telemetry.collector.recall_types(&stored, now_ms);
    }

    /// Receives a request of metrics with what earlier leaders knew, and keeps what it adds to that.
    pub(super) fn around<T>(&self, host: &Host, receive: impl FnOnce() -> T) -> T {
        let now_ms = host.log_time_ms();
        self.recall(host, now_ms);
        let received = receive();

        let learned = host.telemetry.collector.take_types(now_ms);
        let mut unsent = self.unsent.lock();
        unsent.extend(learned);
        // What finds no room is learned again within minutes.
        unsent.truncate(METRIC_TYPES.max_series);
        received
    }

    pub(super) async fn flush(&self, host: &Host) -> Result<(), Status> {
        let mut writer = self.writer.lock().await;
        let unsent = std::mem::take(&mut *self.unsent.lock());
        for point in unsent {
            writer.add(point.labels, point.start_ms, &point.values);
        }
        writer.flush(&host.replica).await
    }
}
