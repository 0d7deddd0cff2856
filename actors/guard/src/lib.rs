//! Decisions and incident analysis for guarded flags.

#![forbid(unsafe_code)]

pub mod actions;
pub mod checks;
pub mod data;
pub mod gate;
pub mod report;
#[cfg(test)]
mod tests;
pub mod totals;

pub use actions::{backtest, protect};
pub use actions::{course, doubt};
pub use checks::coverage::hold_fast_ramp;
pub use checks::gather;
pub use checks::query;
pub use checks::routes;
pub use checks::within_routes;
pub use checks::{evidence, judge, sources};
pub use data::cell::{Bucket, Cell};
pub use data::measure::{ALL_TRAFFIC, Measured, Series, quantile_of};
pub use data::sums::Weighted;
pub use data::traffic::{Bin, Traffic};
pub use report::leads;
pub use report::suspects;
pub use report::{diagnosis, suggest, trend};
