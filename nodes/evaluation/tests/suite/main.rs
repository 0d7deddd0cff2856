//! Tests evaluation against reference models, published suites and other engines.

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

mod arbitrary_bytes;
mod explanations;
mod exported_rules;
mod flagd_document;
mod generated;
mod holdouts;
mod json;
mod left_out;
mod model;
mod placement;
mod prerequisites;
mod public_suite;
mod ramps;
mod receipts;
mod refusals;
mod segments;
mod snapshots;
mod targeting;
mod targeting_operators;
mod targeting_properties;
mod totality;
