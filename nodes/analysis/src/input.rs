//! The columns that an analysis asks for, and the sums that a reader returns.

use crate::metrics::Metric;
use crate::sample::Named;
use crate::sums::Sums;

/// How a missing metric value is treated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Missing {
    /// Leave out units that have no value.
    #[default]
    Skip,
    /// Count a missing value as 0.
    Zero,
}

/// What is to be read, and how.
#[derive(Debug, Clone)]
pub struct Layout {
    pub arm: String,
    pub control: String,
    pub metrics: Vec<Metric>,
    pub unit: Option<String>,
    pub covariates: Vec<String>,
    pub segments: Vec<String>,
    /// The arms to compare with control; all if empty.
    pub arms: Vec<String>,
    pub missing: Missing,
    pub units_max: usize,
    pub segments_max: usize,
    /// Keep a sample of the units.
    pub discover: bool,
}

/// What a file held.
#[derive(Debug, Clone)]
pub struct Read {
    /// Names; the first is control.
    pub arms: Vec<String>,
    /// By arm.
    pub whole: Vec<Sums>,
    /// (column, value, by arm), by column and value.
    pub segments: Vec<(String, String, Vec<Sums>)>,
    /// Rows read.
    pub rows: u64,
    /// Rows without an arm.
    pub without_arm: u64,
    /// Rows without a unit's name, with `--user-column`.
    pub without_unit: u64,
    /// Units seen in two arms, left out.
    pub in_two_arms: u64,
    /// By covariate: units without it, which get the mean.
    pub without_covariate: Vec<u64>,
    /// Where segments are looked for.
    pub sample: Option<Named>,
    /// The file's last row does not end.
    pub unfinished: bool,
    /// Rows of arms that were not selected.
    pub in_other_arms: u64,
    /// Missing metric values that were counted as 0.
    pub zero_filled: u64,
    /// What the reader had to assume about the file.
    pub notes: Vec<String>,
}
