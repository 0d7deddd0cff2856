//! A story's time: tokio's paused clock, which moves only while every task waits for a timer.

use std::time::Duration;

use featureops_cluster::environment::Clock;
use tokio::time::Instant;

/// The longest jump. A node does its hourly and daily work between two of them.
const STRIDE: Duration = Duration::from_secs(3_600);
/// After a jump, every overdue timer fires at once. This is long enough for the work that they start.
const AFTER_STRIDE: Duration = Duration::from_millis(100);
/// The time for the work of overdue timers after a short jump, which starts less work than a stride.
const AFTER_JUMP: Duration = Duration::from_millis(40);
/// The end of a skip passes at the node's own pace, so that each task sees what the others have done.
const SETTLING: Duration = Duration::from_secs(5);

/// Reads the paused clock as wall time.
pub struct PausedClock {
    start: Instant,
    start_unix_ms: i64,
}

impl PausedClock {
    pub fn starting_at(unix_ms: i64) -> Self {
        Self {
            start: Instant::now(),
            start_unix_ms: unix_ms,
        }
    }
}

impl Clock for PausedClock {
    fn unix_ms(&self) -> i64 {
        self.start_unix_ms
            .saturating_add_unsigned(self.monotonic_ms())
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Lets `span` pass in jumps.
pub async fn skip(span: Duration) {
    let end = Instant::now() + span;
    loop {
        let remaining = end.saturating_duration_since(Instant::now() + SETTLING);
        if remaining.is_zero() {
            return tokio::time::sleep_until(end).await;
        }
        tokio::time::advance(remaining.min(STRIDE)).await;
        tokio::time::sleep(AFTER_STRIDE).await;
    }
}

/// Lets `span` pass in a single jump.
pub async fn jump(span: Duration) {
    let settling = AFTER_JUMP.min(span);
    tokio::time::advance(span - settling).await;
    tokio::time::sleep(settling).await;
}
