//! Tests of the state machine, driven by log entries.

#![allow(
    clippy::too_many_lines,
    reason = "a test tells one story from start to end"
)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test may fail loudly, and what it starts lives in real time"
)]

mod added_metrics;
mod arbitrary_bytes;
mod attribution;
mod audit_facts;
mod bad_input;
mod boundaries;
mod budgets;
mod campaigns;
mod caps;
mod client_hashes;
mod closing;
mod connectors;
mod conversion;
mod covariates;
mod draws;
mod driver;
mod environments;
mod erasure;
mod feature_levels;
mod golden;
mod guards;
mod held;
mod hold_table;
mod holdouts;
mod identity;
mod joining;
mod layers;
mod ledger_model;
mod liveness;
mod members;
mod missed;
mod nesting;
mod optimizer;
mod oversight;
mod persons;
mod policies;
mod prerequisites;
mod ramps;
mod recorded_logs;
mod sample;
mod schedules;
mod segments;
mod series;
mod shares;
mod sticky;
mod summaries;
mod tokens;
