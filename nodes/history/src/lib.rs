//! The event history's files, and the one query over them: exposures joined to events, grouped by unit.
//!
//! ```text
//!   outbox entries ── entries ──> format (Parquet) ── source ──> population ── scan ── measure ──> table of sums
//!                                                       └────── sql ── DuckDB or ClickHouse ──────────┘
//! ```
//!
//! The sums go to the estimator in `featureops_decision`. Memory has a budget: `passes` lets small experiments share a scan,
//! and reads a large one in parts.

#![forbid(unsafe_code)]

pub mod audience;
pub mod behavior;

pub mod dates;
pub mod entries;
pub mod erase;
mod figures;
pub mod format;
mod funnel;
mod grouping;
mod ids;
pub mod interaction;
pub mod internal;
mod job;
mod json;
pub mod loads;
mod measure;
mod passes;
pub mod plan;
mod population;
pub mod query;
pub mod refusal;
pub mod replaced;
pub mod sample;
mod scan;
mod selection;
mod sorted;
pub mod source;
pub mod sql;
mod table;
pub mod tables;

/// Errors are messages for the person who asked.
pub type Result<T> = std::result::Result<T, String>;

/// The UTC date of a time, as `2026-06-01`.
#[must_use]
pub fn date(unix_ms: i64) -> String {
    featureops_proto::timestamp(unix_ms)
        .to_string()
        .chars()
        .take(10)
        .collect()
}
