//! Allocation policies, which turn posteriors into weights in basis points. A policy's name includes its
//! version, and a version's arithmetic never changes: a recorded decision either replays to the same bytes or
//! fails with an error that names the policy.

pub mod bandit;
pub mod contextual;
mod drift;
pub mod engine;
mod greedy;
pub mod promotion;
pub mod ramp;
mod sampling;
pub mod search;
pub mod thompson;
pub mod weights;
