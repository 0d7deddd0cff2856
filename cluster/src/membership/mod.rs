//! Cluster membership: joining, admission, membership changes and election eligibility.

pub(crate) mod admission;
pub(crate) mod belonging;
pub(crate) mod entrust;
pub(crate) mod join;
pub mod members;
pub(crate) mod standing;
pub(crate) mod survey;
pub(crate) mod upkeep;
