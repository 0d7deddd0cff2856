//! An estimated effect, as the tests of this module take it.

use super::effect::{Effect, Undefined};

/// An arm against control under one metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// Index of the arm.
    pub arm: usize,
    /// Exposed units of control and of the arm.
    pub units: (f64, f64),
    /// Their plain means, at the same mix of strata.
    pub means: (f64, f64),
    /// Variance of the arm's mean, after covariates; without an event that which all arms share, infinite without units.
    pub own_variance: f64,
    /// Share of control's mean.
    pub relative: Result<Effect, Undefined>,
    /// In the metric's own unit.
    pub absolute: Result<Effect, Undefined>,
    /// The relative lift without covariates, where the others are adjusted by them.
    pub unadjusted: Option<Effect>,
}
