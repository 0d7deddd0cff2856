//! Decisions and incident analysis for guarded flags.

#![forbid(unsafe_code)]

pub mod backtest;
mod cell;
pub mod diagnosis;
pub mod evidence;
mod measure;
pub mod policy;
mod sums;
#[cfg(test)]
mod tests;
pub mod text;

pub use cell::{Bucket, Cell};
pub use measure::{ALL_TRAFFIC, Measured, Series, quantile_of};
pub use sums::Weighted;
