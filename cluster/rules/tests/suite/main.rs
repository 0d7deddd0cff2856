//! Tests `exposure` on examples, and against real evaluations of generated flags.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test may fail loudly"
)]

mod crowd;
mod edits;
mod examples;
mod worlds;
