//! Allocation policies, which turn posteriors into weights in basis points. A policy's name includes its
//! version, and a version's arithmetic never changes: a recorded decision either replays to the same bytes or
//! fails with an error that names the policy.

pub(crate) mod balanced;
pub mod bandit;
pub mod contextual;
pub(crate) mod ending;
pub(crate) mod engine;
pub mod evidence;
pub(crate) mod greedy;
pub mod promotion;
pub mod ramp;
pub(crate) mod removal;
pub(crate) mod sampling;
pub mod search;
pub mod trip;
