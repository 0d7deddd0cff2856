//! Tests of the simulator binary, and of real nodes and decision logic under simulated faults.

#![allow(
    clippy::too_many_lines,
    reason = "a test tells one story from start to end"
)]
#![recursion_limit = "256"]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test may fail loudly"
)]

mod benchmark_report;
mod fencing;
mod learners;
mod programme;
mod runs;
mod stories;
mod supervision;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
