//! A level with a damped slope: the steady-state Kalman filter of a damped-trend model.

const DAMPING: f64 = 0.9;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Trend {
    pub level: f64,
    pub slope: f64,
}

impl Trend {
    /// The expected value `steps` points ahead.
    #[inline]
    pub fn forecast(&self, steps: u32) -> f64 {
        self.level + self.slope * (0..steps).fold(0.0, |sum, _| DAMPING * (1.0 + sum))
    }

    /// Advances one point, given the error of the one-step forecast.
    pub fn update(&mut self, error: f64, gain: f64) {
        self.slope *= DAMPING;
        self.level += self.slope + gain * error;
        self.slope += gain * gain / (2.0 - gain) * error;
    }
}
