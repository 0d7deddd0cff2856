//! Turns per-arm sums into a report with a verdict, for files and for running experiments.

pub mod balance;
pub mod compare;
pub mod confirm;
pub mod directions;
pub mod discover;
mod error;
pub mod hygiene;
pub mod input;
pub mod lift;
pub mod metrics;
mod options;
mod quantiles;
mod ratios;
pub mod report;
pub mod rivals;
pub mod run;
pub mod sample;
pub mod stats;
pub mod sums;
pub mod tester;
pub mod verdict;
pub mod words;

pub use compare::live;
pub use error::InputError;
pub use options::{Method, Options};
pub use quantiles::level_of;
