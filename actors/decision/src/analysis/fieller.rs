//! Fieller's interval (1954) for a relative lift: all lifts L for which `difference - L * |control mean|` is not significant.
//! It excludes 0 exactly when the difference's interval does.

/// A difference and its uncertainty, all relative to the control mean.
#[derive(Debug, Clone, Copy)]
pub struct Fieller {
    pub estimate: f64,
    pub variance: f64,
    /// With the absolute control mean.
    pub covariance: f64,
    /// Of the control mean.
    pub base_variance: f64,
}

impl Fieller {
    /// The interval at a squared critical value. An end is infinite if the control mean may be 0.
    #[must_use]
    pub fn interval(&self, critical: f64) -> (f64, f64) {
        let Self {
            estimate,
            variance,
            covariance,
            base_variance,
        } = *self;
        // The interval is where a L^2 - 2 b L + c <= 0.
        let a = 1.0 - critical * base_variance;
        let b = estimate - critical * covariance;
        let c = estimate * estimate - critical * variance;
        let root = libm::sqrt(b * b - a * c);
        match ((b - root) / a, (b + root) / a) {
            ends if a > 0.0 && root.is_finite() => ends,
            // The solution is two rays. Keep the one with the estimate, unless 0 is in the other.
            (lower, upper) if estimate >= lower && upper < 0.0 => (lower, f64::INFINITY),
            (lower, upper) if estimate <= upper && lower > 0.0 => (f64::NEG_INFINITY, upper),
            _ => (f64::NEG_INFINITY, f64::INFINITY),
        }
    }
}
