//! A timed ramp's clock, which stands still during a hold. The ramp's own dates never move.

use prost_types::Timestamp;

use crate::v1::{Ramp, RampClock};

fn seconds(time: Option<Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

impl Ramp {
    /// Whether two ramps are the same one, and so share a clock. Their rules, their ends and their final shares may differ.
    #[must_use]
    pub fn starts_like(&self, other: &Self) -> bool {
        self.variant == other.variant
            && self.start_time == other.start_time
            && self.start_basis_points == other.start_basis_points
    }

    /// How many seconds earlier holds have put the ramp behind its dates.
    #[must_use]
    pub fn delay_seconds(&self) -> i64 {
        self.clock.map_or(0, |clock| clock.delay_seconds.max(0))
    }

    /// The second from which the ramp stands still. It may lie ahead.
    #[must_use]
    pub fn stop_second(&self) -> Option<i64> {
        Some(self.clock?.stop_time?.seconds)
    }

    /// The second among the ramp's own dates whose share it serves at this time.
    #[must_use]
    pub fn clock_second(&self, now_ms: i64) -> i64 {
        let stop = self.stop_second().unwrap_or(i64::MAX);
        (now_ms / 1_000)
            .min(stop)
            .saturating_sub(self.delay_seconds())
    }

    /// Whether a hold keeps the ramp at its share at this time.
    #[must_use]
    pub fn is_stopped(&self, now_ms: i64) -> bool {
        self.stop_second()
            .is_some_and(|stop| stop <= now_ms / 1_000)
    }

    /// Whether the ramp has reached its final share.
    #[must_use]
    pub fn is_over(&self, now_ms: i64) -> bool {
        self.end_time
            .is_none_or(|end| end.seconds <= self.clock_second(now_ms))
    }

    /// The start, moved by the holds that have ended.
    #[must_use]
    pub fn delayed_start(&self) -> Option<Timestamp> {
        self.start_time.map(|time| self.delayed(time))
    }

    /// The end, moved by the holds that have ended.
    #[must_use]
    pub fn delayed_end(&self) -> Option<Timestamp> {
        self.end_time.map(|time| self.delayed(time))
    }

    fn delayed(&self, time: Timestamp) -> Timestamp {
        Timestamp {
            seconds: time.seconds.saturating_add(self.delay_seconds()),
            ..time
        }
    }

    /// The ramp going on from the share that it has at this time, with no stop ahead. A hold before its start costs it no time.
    #[must_use]
    pub fn started(&self, now_ms: i64) -> Self {
        let reached = self.clock_second(now_ms).max(seconds(self.start_time));
        let delay_seconds = (now_ms / 1_000)
            .saturating_sub(reached)
            .max(self.delay_seconds());
        let clock = RampClock {
            stop_time: None,
            delay_seconds,
        };

        Self {
            clock: (delay_seconds > 0).then_some(clock),
            ..self.clone()
        }
    }

    /// The ramp standing still from this time on, or from its present stop if that is earlier.
    #[must_use]
    pub fn stopped(&self, stop_ms: i64) -> Self {
        let stop_time = Timestamp {
            seconds: (stop_ms / 1_000).min(self.stop_second().unwrap_or(i64::MAX)),
            nanos: 0,
        };
        let clock = RampClock {
            stop_time: Some(stop_time),
            delay_seconds: self.delay_seconds(),
        };

        Self {
            clock: Some(clock),
            ..self.clone()
        }
    }
}
