//! The spans of time that all of a guardrail's tests share, in telemetry periods.

/// Periods between two step-downs, and after a flag's change in which a shift is attributed to it.
pub const HORIZON: i64 = 15;
/// Periods without data after which it counts as missing.
pub const GRACE_PERIODS: i64 = 5;
/// Periods before the window that show how things were.
pub const PAST_PERIODS: i64 = 30;
/// A metric that is worse for at most this many periods may only be warming up.
pub const BLIP_PERIODS: usize = 3;
/// Probable harm that has lasted this long needs a person.
pub const LASTING_DOUBT_PERIODS: i64 = 10;
