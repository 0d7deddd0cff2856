//! Errors for invalid decision inputs. Inconsistent data is reported, never repaired.

use std::fmt;

/// Why no decision can be made from the inputs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InputError {
    /// Fewer than 2 or more than 32 arms.
    Arms(usize),
    /// Lists have mismatched lengths.
    Shape(&'static str),
    /// Impossible moments, such as `n Q < S^2` or more conversions than units.
    Moments(&'static str),
    /// Floor, cap, weights or prior outside their range.
    Range(&'static str),
    /// No metric has the required role, or a metric's kind is unknown.
    Metric(&'static str),
    /// The arms' design cannot be solved in floating point.
    Degenerate,
}

impl fmt::Display for InputError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Arms(count) => write!(formatter, "an experiment has 2 to 32 arms, not {count}"),
            Self::Shape(what) => write!(formatter, "lengths differ: {what}"),
            Self::Moments(what) => write!(formatter, "inconsistent summary statistics: {what}"),
            Self::Range(what) => write!(formatter, "out of range: {what}"),
            Self::Metric(what) => write!(formatter, "metric: {what}"),
            Self::Degenerate => write!(formatter, "the strata do not determine the arms' contrasts"),
        }
    }
}

impl std::error::Error for InputError {}
