//! Allocation policies, which turn posteriors into weights in basis points. A policy's name includes its
//! version, and a version's arithmetic never changes: a recorded decision either replays to the same bytes or
//! fails with an error that names the policy.

pub(crate) mod balanced;
pub(crate) mod bandit;
pub(crate) mod contextual;
pub(crate) mod ending;
pub(crate) mod engine;
pub(crate) mod evidence;
pub(crate) mod greedy;
pub(crate) mod promotion;
pub(crate) mod ramp;
pub(crate) mod removal;
pub(crate) mod sampling;
pub(crate) mod search;
pub(crate) mod trip;
