//! What only earlier requests tell about a metric. It goes to the log, so that the next leader reads the metric alike.

use std::collections::BTreeSet;

use featureops_state::guards::losses::METRIC_TYPES;

use crate::{Collector, Pending, hash};

/// The metadata of Prometheus call it a counter.
const COUNTER: &str = "counter";
/// Its failures have `error.type`, so that a point without one is a success.
const ERROR_TYPE: &str = "error-type";
/// What still holds is stored again this often.
const REFRESH_MS: i64 = 5 * 60_000;

/// The metrics of one type that are to be stored.
#[derive(Default)]
pub struct Learned {
    /// By the hash of environment and name, since the last refresh.
    noted: BTreeSet<u64>,
    refresh: i64,
    unsent: Vec<[String; 2]>,
}

impl Learned {
    pub fn note(&mut self, environment: &str, name: &str) {
        let has_room = self.noted.len().max(self.unsent.len()) < METRIC_TYPES.max_series;
        if has_room && self.noted.insert(hash(&(environment, name))) {
            self.unsent.push([environment, name].map(str::to_owned));
        }
    }

    fn take(&mut self, metric_type: &str, now_ms: i64) -> Vec<Pending> {
        if std::mem::replace(&mut self.refresh, now_ms / REFRESH_MS) != now_ms / REFRESH_MS {
            self.noted.clear();
        }
        let point = |[environment, name]: [String; 2]| Pending {
            labels: vec![environment, metric_type.to_owned(), name],
            start_ms: now_ms,
            values: vec![now_ms as f64],
        };
        self.unsent.drain(..).map(point).collect()
    }
}

impl Collector {
    /// Adopts stored points of [`METRIC_TYPES`]. It waits for the request that is being decoded.
    pub fn recall_types(&self, stored: &[Pending], now_ms: i64) {
        let mut senders = self.senders.lock();
        for point in stored {
            let ([environment, metric_type, name], &[time_ms]) =
                (point.labels.as_slice(), point.values.as_slice())
            else {
                continue;
            };
            match metric_type.as_str() {
                COUNTER => senders
                    .1
                    .recall_counter(environment, name, time_ms as i64, now_ms),
                ERROR_TYPE => senders.0.recall_error_types(environment, name),
                _ => {}
            }
        }
    }

    /// Takes the points of [`METRIC_TYPES`] that are to be stored. It waits for the request that is being decoded.
    #[must_use]
    pub fn take_types(&self, now_ms: i64) -> Vec<Pending> {
        let mut senders = self.senders.lock();
        let mut points = senders.0.learned.take(ERROR_TYPE, now_ms);
        points.extend(senders.1.learned.take(COUNTER, now_ms));
        points
    }
}
