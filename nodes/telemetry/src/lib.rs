//! Turns OTLP and Prometheus remote write into bounded aggregates by flag, variant and segment.

#![forbid(unsafe_code)]

mod attributes;
mod browser;
mod buffer;
mod guarded;
mod harmed_users;
mod json;
mod labels;
mod large_users;
mod layouts;
mod losses;
mod metric_types;
mod otlp;
mod prometheus;
mod route_latencies;
mod sampling;
mod services;
mod session;
mod spans;
mod status;
mod streams;
mod targets;
#[cfg(test)]
mod tests;
mod traces;
mod wire;

use std::hash::{DefaultHasher, Hash, Hasher as _};

pub use buffer::{KINDS, Pending};
pub use guarded::DETAILED_KINDS;
pub use guarded::GUARDED_KINDS;
pub use guarded::TRACE_KINDS;
use parking_lot::Mutex;
pub use services::SERVICE_KINDS;
pub use session::{Catalog, Receipt, Scope};
pub use traces::TracesKept;
pub use traces::forwarding::{ForLeader, Joined, Rest};
pub use wire::{Compression, Error, Format, MAX_REQUEST_BYTES, Signal};

/// Series and streams give up their slot after this long without data.
const IDLE_MS: i64 = 15 * 60_000;

/// Values in the range from `lower` to `upper`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bucket {
    pub lower: f64,
    pub upper: f64,
    pub count: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// One observation, which also enters the histogram.
    One(f64),
    Sums {
        n: f64,
        sum: f64,
        sum_squares: f64,
    },
    /// The variance is estimated from the buckets.
    Histogram {
        n: f64,
        sum: f64,
        buckets: &'a [Bucket],
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Measurement<'a> {
    pub metric: &'a str,
    pub time_ms: i64,
    /// Flags and the variants that they served.
    pub variants: &'a [(&'a str, &'a str)],
    /// Attributes and their values.
    pub segment: &'a [(&'a str, &'a str)],
    pub value: Value<'a>,
}

/// One node's telemetry that has not reached the log yet.
#[derive(Default)]
pub struct Collector {
    /// Locked for one point at a time, so a large request does not delay [`Collector::record`].
    buffer: Mutex<buffer::Buffer>,
    senders: Mutex<(streams::Streams, prometheus::Families, traces::Traces)>,
}

impl Collector {
    /// Sets the time and the aggregation period.
    pub fn advance(&self, now_ms: i64, period_ms: i64) {
        self.buffer.lock().advance(now_ms, period_ms);
        if let Some(mut senders) = self.senders.try_lock() {
            senders.2.advance(now_ms);
        }
    }

    /// Sets the memory for traces. It waits for the request that is being decoded.
    pub fn set_trace_memory(&self, bytes: usize) {
        self.senders.lock().2.budget_bytes = bytes;
    }

    /// The traces in memory. It waits for the request that is being decoded.
    #[must_use]
    pub fn traces_kept(&self) -> TracesKept {
        self.senders.lock().2.kept()
    }

    /// Adds a measurement to the total over all traffic and to each of its variants.
    pub fn record(&self, environment: &str, measurement: &Measurement<'_>) {
        let mut buffer = self.buffer.lock();
        if let Err(reason) = buffer.record(environment, measurement) {
            buffer.count(environment, reason.as_str(), 1);
        }
    }

    /// Adds the points of one request.
    ///
    /// # Errors
    /// The body is too large or malformed. Nothing is recorded then.
    pub fn receive(
        &self,
        scope: &Scope<'_>,
        format: Format,
        body: &[u8],
    ) -> Result<Receipt, Error> {
        if format.signal == Signal::Traces {
            return self.receive_traces(scope, format, body);
        }
        let body = format.decompress(body)?;

        // Decoding under the lock bounds memory to one decoded request.
        let mut senders = self.senders.lock();
        let (streams, families, traces) = &mut *senders;
        if streams.expire(scope.now_ms) {
            families.expire(scope.now_ms);
        }
        let mut session = session::Session::new(scope, &self.buffer, streams, traces);
        match format.signal {
            Signal::Metrics => {
                let (request, unreadable) = format.decode_otlp(&body)?;
                otlp::metrics(&mut session, &request);
                unreadable.report(&mut session, format.signal);
            }
            Signal::Logs => {
                let (request, unreadable) = format.decode_otlp(&body)?;
                otlp::logs(&mut session, &request, hash(&body));
                unreadable.report(&mut session, format.signal);
            }
            _ => families.receive(&mut session, &format.decode_protobuf(&body)?),
        }

        Ok(session.finish().receipt())
    }

    /// Call this repeatedly while another node receives the metrics, so that what it counts is not counted here later.
    pub fn forget_cumulative(&self, now_ms: i64) {
        if let Some(mut senders) = self.senders.try_lock() {
            senders.0.forget_cumulative(now_ms);
            senders.1 = prometheus::Families::default();
        }
    }

    /// Takes the sums, in the order of [`KINDS`].
    #[must_use]
    pub fn drain(&self) -> [Vec<Pending>; 6] {
        self.buffer.lock().drain(KINDS)
    }

    /// Takes the sums that guardrails read, in the order of [`GUARDED_KINDS`].
    #[must_use]
    pub fn drain_guarded(&self) -> [Vec<Pending>; 4] {
        self.buffer.lock().drain(GUARDED_KINDS)
    }

    /// Takes the sums by route and by user, in the order of [`DETAILED_KINDS`].
    #[must_use]
    pub fn drain_detailed(&self) -> [Vec<Pending>; 3] {
        self.buffer.lock().drain(DETAILED_KINDS)
    }

    /// Takes the log latencies by route and the counts of incomplete traces, in the order of [`TRACE_KINDS`].
    #[must_use]
    pub fn drain_traces(&self) -> [Vec<Pending>; 2] {
        self.buffer.lock().drain(TRACE_KINDS)
    }

    /// Takes the sums by service, the exceptions and the failed traces, in the order of [`SERVICE_KINDS`].
    #[must_use]
    pub fn drain_services(&self) -> [Vec<Pending>; SERVICE_KINDS.len()] {
        self.buffer.lock().drain(SERVICE_KINDS)
    }

    /// Tests the guardrails whose variants have had a bad request since the last call.
    #[must_use]
    pub fn take_harmed_users(&self, now_ms: i64) -> Vec<harmed_users::Finding> {
        self.buffer.lock().harmed_users.take_findings(now_ms)
    }

    /// Counts points that were lost after they had been accepted.
    pub fn count_lost(&self, environment: &str, points: u64) {
        self.buffer.lock().count(environment, "lost", points);
    }
}

/// Identifies series within this process.
fn hash(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// At most the first `bytes` bytes.
#[inline]
fn clip(text: &str, bytes: usize) -> &str {
    if text.len() <= bytes {
        return text;
    }
    (0..=bytes.min(text.len()))
        .rev()
        .find_map(|end| text.get(..end))
        .unwrap_or_default()
}
