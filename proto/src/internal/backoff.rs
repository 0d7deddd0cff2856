//! Waits that double after each failure. Nothing here reads a clock or a source of randomness, so simulations replay.

use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    wait: Duration,
    longest: Duration,
}

impl Backoff {
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            wait: first,
            longest,
        }
    }

    #[must_use]
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Self::new(Duration::from_millis(first), Duration::from_millis(longest))
    }

    /// Returns the present wait, and doubles the following one.
    pub fn next_wait(&mut self) -> Duration {
        let wait = self.wait;
        self.wait = wait.saturating_mul(2).min(self.longest);
        wait
    }
}

/// Between half and all of the wait, so that clients do not all return at once.
#[must_use]
pub fn jittered(wait: Duration, random: u64) -> Duration {
    let half = wait / 2;
    let part = u32::try_from(random % 1_024).unwrap_or(0);
    half.saturating_add(half.saturating_mul(part) / 1_024)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn waits_double_up_to_the_longest() {
        let mut backoff = Backoff::from_millis(30, 200);
        let waits_ms: [u128; 5] = std::array::from_fn(|_| backoff.next_wait().as_millis());
        assert_eq!(waits_ms, [30, 60, 120, 200, 200]);
    }

    #[test]
    fn jittered_waits_stay_between_half_and_whole_and_differ() {
        let wait = Duration::from_millis(100);
        let waits: BTreeSet<_> = (0..2_048).map(|random| jittered(wait, random)).collect();
        assert_eq!(waits.len(), 1_024);
        assert!(waits.iter().all(|found| (wait / 2..=wait).contains(found)));
    }
}
