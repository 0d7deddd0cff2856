//! Chooses the evidence for each guardrail, and tests whether a variant does harm.

pub(crate) mod coverage;
pub mod evidence;
pub(crate) mod exact;
pub mod gather;
pub(crate) mod harm;
pub(crate) mod harmed_users;
pub mod judge;
pub mod query;
pub mod routes;
pub mod seasonal;
pub(crate) mod shift;
pub mod situation;
pub(crate) mod slope;
pub mod sources;
pub mod within_routes;
