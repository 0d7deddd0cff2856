//! Decisions and incident analysis for guarded flags.

#![forbid(unsafe_code)]

pub mod backtest;
mod cell;
mod compare;
#[doc(hidden)]
pub mod course;
mod coverage;
pub mod crossing;
pub mod diagnosis;
pub mod evidence;
mod exact;
#[doc(hidden)]
pub mod gate;
#[doc(hidden)]
pub mod gather;
mod harm;
mod harmed_users;
mod heavy;
pub mod judge;
mod measure;
mod names;
#[doc(hidden)]
pub mod notice;
mod observed;
mod periods;
pub mod policy;
pub mod protect;
#[doc(hidden)]
pub mod query;
mod readings;
mod record;
mod replay;
mod retired;
#[doc(hidden)]
pub mod routes;
mod seasonal;
mod shift;
mod situation;
pub mod sources;
pub mod suggest;
mod summary;
mod sums;
#[cfg(test)]
mod tests;
pub mod text;
#[doc(hidden)]
pub mod totals;
mod traffic;
pub mod trend;
#[doc(hidden)]
pub mod versions;
#[doc(hidden)]
pub mod wording;

pub use cell::{Bucket, Cell};
pub use coverage::hold_fast_ramp;
pub use measure::{ALL_TRAFFIC, Measured, Series, quantile_of};
pub use sums::Weighted;
pub use traffic::{Bin, Traffic};
