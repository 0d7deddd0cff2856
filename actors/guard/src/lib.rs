//! Decisions and incident analysis for guarded flags.

#![forbid(unsafe_code)]

mod actions;
mod checks;
mod data;
#[doc(hidden)]
pub mod gate;
pub mod policy;
mod report;
mod retired;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod totals;
#[doc(hidden)]
pub mod versions;

pub use actions::{backtest, protect};
#[doc(hidden)]
pub use actions::{course, doubt};
pub use checks::coverage::hold_fast_ramp;
#[doc(hidden)]
pub use checks::gather;
#[doc(hidden)]
pub use checks::query;
#[doc(hidden)]
pub use checks::routes;
#[doc(hidden)]
pub use checks::within_routes;
pub use checks::{evidence, judge, sources};
pub use data::cell::{Bucket, Cell};
pub use data::measure::{ALL_TRAFFIC, Measured, Series, quantile_of};
pub use data::sums::Weighted;
pub use data::traffic::{Bin, Traffic};
#[doc(hidden)]
pub use report::leads;
#[doc(hidden)]
pub use report::plain_readings as wording;
#[doc(hidden)]
pub use report::rollout_notice as notice;
#[doc(hidden)]
pub use report::suspects;
pub use report::{diagnosis, reasons as text, suggest, trend};
pub use retired::crossing;
