//! Reads users' data files as streams. [`Table`] is the reader behind every command that takes rows.

mod batch;
pub mod experiment;
mod formats;
mod numbers;
mod options;
pub mod past_results;
mod progress;
pub mod reading;
mod table;
#[cfg(test)]
mod tests;
pub mod values;

pub use options::{Format, Header, Options, same_name};
pub use table::{Row, Table};
