//! A guardrail's stored events, summed and paired into the form that the checks compare.

pub(crate) mod cell;
pub(crate) mod compare;
pub(crate) mod heavy;
pub(crate) mod measure;
pub mod observed;
pub mod periods;
pub mod readings;
pub(crate) mod sums;
pub(crate) mod traffic;
