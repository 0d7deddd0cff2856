//! Decisions and incident analysis for guarded flags.

#![forbid(unsafe_code)]

mod cell;
pub mod diagnosis;
mod measure;
pub mod policy;
#[cfg(test)]
mod tests;
pub mod text;

pub use cell::{Bucket, Cell};
pub use measure::{ALL_TRAFFIC, Measured, Series, quantile_of};
