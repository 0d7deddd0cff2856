//! Lengths of time. A constant's name ends with its unit: `DAY_MS` is a day in milliseconds.

pub const MINUTE_MS: i64 = 60_000;
pub const HOUR_MS: i64 = 60 * MINUTE_MS;
pub const DAY_MS: i64 = 24 * HOUR_MS;
pub const WEEK_MS: i64 = 7 * DAY_MS;

pub const DAY_SECONDS: i64 = 86_400;
pub const WEEK_SECONDS: i64 = 7 * DAY_SECONDS;

pub const HOUR_MINUTES: u32 = 60;
pub const DAY_MINUTES: u32 = 24 * HOUR_MINUTES;
pub const WEEK_MINUTES: u32 = 7 * DAY_MINUTES;
