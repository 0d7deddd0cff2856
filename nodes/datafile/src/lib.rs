//! Reads users' data files as streams.

pub mod columns;
pub mod count;
pub mod numbers;
pub mod progress;
pub mod reader;
pub mod reading;
mod records;
pub mod tally;
pub mod units;
