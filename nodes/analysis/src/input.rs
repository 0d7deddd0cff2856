//! The columns that an analysis asks for, and the sums that a reader returns.

use crate::metrics::Metric;
use crate::sample::Named;
use crate::sums::Sums;

/// What is to be read, and how.
#[derive(Debug, Clone)]
pub struct Layout {
    pub arm: String,
    pub control: String,
    pub metrics: Vec<Metric>,
    pub unit: Option<String>,
    pub covariates: Vec<String>,
    pub segments: Vec<String>,
    pub delimiter: Option<u8>,
    /// What stands before decimals.
    pub point: u8,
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
    /// Rows without a unit's name, with `--unit`.
    pub without_unit: u64,
    /// Units seen in two arms, left out.
    pub in_two_arms: u64,
    /// By covariate: units without it, counted as 0.
    pub without_covariate: Vec<u64>,
    /// Where segments are looked for.
    pub sample: Option<Named>,
    /// The file's last row does not end.
    pub unfinished: bool,
}
