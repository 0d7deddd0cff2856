//! What guardrails, ramps and bandits take from the estimator: each arm's mean at a common mix of cohorts, and its difference
//! from control.

/// One arm, adjusted to the common strata mix.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AdjustedArm {
    /// Units in the table.
    pub units: f64,
    /// Mean at the strata mix of all units; the plain mean for an arm that shares no stratum with control.
    pub mean: f64,
    /// Variance of `mean` as if arms were independent (quasi-variance). Infinite without units.
    pub variance: f64,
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
