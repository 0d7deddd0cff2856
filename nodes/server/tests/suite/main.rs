//! What a node does over its own sockets, each story with a node of its own.

#![allow(
    clippy::too_many_lines,
    reason = "a test tells one story from start to end"
)]
#![recursion_limit = "256"]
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
mod autonomy;
mod awkward;
mod cleanup;
mod connect;
mod covariates;
mod delivery;
mod environments;
mod events;
mod fixture;
mod flags;
mod hostile;
mod impact;
mod imported;
mod insights;
mod json_api;
mod layers;
mod ledger;
mod logs;
mod nesting;
mod obstacles;
mod operations;
mod oversized;
mod overview;
mod pressure;
mod promotion;
mod protocols;
mod ramps;
mod raw;
mod rehearsals;
mod reimports;
mod schedules;
mod segment_api;
mod segments;
mod sign_in;
mod stale;
mod streams;
mod summaries;
mod surface;
mod tokens;
mod usage;
