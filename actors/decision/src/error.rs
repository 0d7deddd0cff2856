//! Errors for invalid decision inputs. Inconsistent data is reported, never repaired.

/// Why no decision can be made from the inputs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    /// Fewer than 2 or more than 32 arms.
    #[error("an experiment has 2 to 32 arms, not {0}")]
    Arms(usize),
    /// Lists have mismatched lengths.
    #[error("lengths differ: {0}")]
    Shape(&'static str),
    /// Impossible moments, such as `n Q < S^2` or more conversions than units.
    #[error("inconsistent summary statistics: {0}")]
    Moments(&'static str),
    /// Floor, cap, weights or prior outside their range.
    #[error("out of range: {0}")]
    Range(&'static str),
    /// No metric has the required role, or a metric's kind is unknown.
    #[error("metric: {0}")]
    Metric(&'static str),
    /// The arms' design cannot be solved in floating point.
    #[error("the strata do not determine the arms' contrasts")]
    Degenerate,
}
