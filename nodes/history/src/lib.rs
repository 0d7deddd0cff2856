//! The event history's files, and the one query over them: exposures joined to events, grouped by unit.
//!
//! ```text
//!   outbox entries ── entries ──> format (Parquet) ── source ──> population ── scan ── measure ──> summary
//!                                                       └────── sql ── DuckDB or ClickHouse ──────────┘
//! ```
//!
//! Memory grows with an experiment's users, never with its events.

#![forbid(unsafe_code)]

pub mod audience;
pub mod behavior;
pub mod entries;
pub mod erase;
pub mod format;
mod ids;
mod json;
mod measure;
pub mod plan;
mod population;
pub mod query;
mod scan;
pub mod source;
pub mod sql;
mod summary;

/// Errors are messages for the person who asked.
pub type Result<T> = std::result::Result<T, String>;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

/// The UTC date of a time, as `2026-06-01`.
#[must_use]
pub fn date(unix_ms: i64) -> String {
    featureops_proto::timestamp(unix_ms).to_string().chars().take(10).collect()
}
