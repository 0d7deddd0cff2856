//! What guardrails, ramps and bandits take from an estimator: each arm's mean at a common mix of cohorts, and its difference
//! from control.

use std::ops::Range;

use featureops_proto::v1;

use crate::cells::Table;
use crate::error::InputError;
use crate::moments::Scope;

/// One arm, adjusted to the common strata mix.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AdjustedArm {
    /// Units in the table, after any discount.
    pub units: f64,
    /// Mean at the strata mix of all units; the plain mean for an arm that shares no stratum with control.
    pub mean: f64,
    /// Variance of `mean` as if arms were independent (quasi-variance). Infinite without units.
    pub variance: f64,
    /// Whether a chain of shared strata connects it with the reference arm.
    pub linked: bool,
}

/// An arm minus control.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Contrast {
    /// The arm's adjusted mean minus control's.
    pub difference: f64,
    /// Variance of the difference.
    pub variance: f64,
    /// Variance of the difference if every arm had its strata's common variance: that of a score test of no effect.
    pub null_variance: f64,
    /// Units of a balanced pair in one stratum that would carry the same information: 4 sum_s n_0 n_a / (n_0 + n_a).
    pub effective_units: f64,
    /// The arm's adjusted mean.
    pub mean: f64,
    /// Control's adjusted mean.
    pub control: f64,
}

impl Contrast {
    /// difference / |control|; `None` when control's mean is 0.
    #[must_use]
    pub fn relative(&self) -> Option<f64> {
        (self.control != 0.0).then(|| self.difference / self.control.abs())
    }

    /// sqrt(variance).
    #[must_use]
    pub fn standard_error(&self) -> f64 {
        libm::sqrt(self.variance)
    }
}

/// Every arm, and its difference from control.
#[derive(Debug, Clone, PartialEq)]
pub struct Adjusted {
    /// In the order of the arms.
    pub arms: Vec<AdjustedArm>,
    /// Strata that had units.
    pub strata: usize,
    /// Total variance of one unit, over all arms.
    pub unit_variance: f64,
    /// Mean of all units.
    pub mean: f64,
    /// By arm.
    pub(crate) contrasts: Vec<Option<Contrast>>,
}

impl Adjusted {
    /// Arm minus control (arm 0); `None` when they cannot be compared.
    #[must_use]
    pub fn contrast(&self, arm: usize) -> Option<Contrast> {
        self.contrasts.get(arm).copied().flatten()
    }
}

/// The arms' means over a range of cohorts; `None` without users.
pub(crate) type Means = Box<dyn Fn(Range<usize>) -> Result<Option<Adjusted>, InputError>>;

/// One metric's cohorts that have users, oldest first.
pub(crate) struct Cohorts {
    pub table: Table,
    pub means: Means,
}

impl Cohorts {
    /// The means from this cohort on.
    pub fn since(&self, first: usize) -> Result<Option<Adjusted>, InputError> {
        (self.means)(first..self.table.strata.len())
    }
}

/// A way to compare arms in the ledger. An experiment keeps the one that it started with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Estimator {
    pub name: &'static str,
    pub cohorts: fn(&v1::DecisionInputs, &v1::MetricInput, Scope) -> Result<Cohorts, InputError>,
}

impl PartialEq for Estimator {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Estimator {
    /// The means over the running generation.
    pub fn means(
        self,
        inputs: &v1::DecisionInputs,
        metric: &v1::MetricInput,
    ) -> Result<Option<Adjusted>, InputError> {
        (self.cohorts)(inputs, metric, Scope::Generation)?.since(0)
    }
}
