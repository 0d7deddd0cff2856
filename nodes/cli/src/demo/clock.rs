//! A clock that starts in the past and can be fast-forwarded up to the present.

use std::sync::atomic::{AtomicI64, Ordering};

use featureops_cluster::environment::{Clock, SystemClock};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Wall time and monotonic time skip together, so the node sees time pass and no clock jump.
pub struct PastClock {
    system: SystemClock,
    start_ago_ms: i64,
    ago_ms: AtomicI64,
}

impl PastClock {
    pub fn new(ago_ms: i64) -> Self {
        Self {
            system: SystemClock::start(),
            start_ago_ms: ago_ms,
            ago_ms: AtomicI64::new(ago_ms),
        }
    }

    /// Moves forward to `ago_ms` before the present, and returns the new time.
    pub fn skip_to(&self, ago_ms: i64) -> i64 {
        self.ago_ms.fetch_min(ago_ms.max(0), Ordering::SeqCst);
        self.unix_ms()
    }

    pub fn present_ms(&self) -> i64 {
        self.system.unix_ms()
    }
}

impl Clock for PastClock {
    fn unix_ms(&self) -> i64 {
        self.present_ms() - self.ago_ms.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> u64 {
        // Disk syncs are timed on single-threaded runtimes. A skip during one must not be reported as a slow disk.
        if Handle::try_current()
            .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread)
        {
            return self.system.monotonic_ms();
        }
        self.system.monotonic_ms()
            + self
                .start_ago_ms
                .abs_diff(self.ago_ms.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::internal::units::DAY_MS;

    use super::*;

    #[test]
    fn it_moves_neither_back_nor_beyond_the_present() {
        let clock = PastClock::new(5 * DAY_MS);
        for (target, ago) in [(3, 3), (4, 3), (-2, 0)] {
            let now_ms = clock.skip_to(target * DAY_MS);
            assert_eq!((clock.present_ms() - now_ms) / DAY_MS, ago);
            assert_eq!(clock.monotonic_ms() as i64 / DAY_MS, 5 - ago);
        }
    }
}
