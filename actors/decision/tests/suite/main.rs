//! Tests the decision logic against reference values and simulated experiments.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test may fail loudly, and what it starts lives in real time"
)]

mod clusters;
mod covariates;
mod experiments;
mod golden;
mod harness;
mod modules;
mod never_panics;
mod owner;
mod peeking;
mod properties;
mod ramp;
mod running;
mod sample_ratio;
mod segments;
mod swing;
