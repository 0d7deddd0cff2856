//! An estimate's anytime-valid intervals and p-value. All three come from one test, so they always agree.

use super::{Difference, Estimate};
use crate::analysis::distribution::{ln_student_tail, student_upper_quantile};
use crate::analysis::fieller::Fieller;
use crate::confidence::{ratio, two_sided_radius};

/// The error of a metric's intervals, over all looks and treatments.
pub(crate) const ALPHA: f64 = 0.05;
/// The normal quantile of 80% power.
const POWER_Z: f64 = 0.841_621_233_572_914_3;

/// The part of the error that the last look of an experiment with a duration gets.
const LAST_LOOK_SHARE: f64 = 0.8;

/// Which looks share the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Look {
    /// All, without an end.
    Any,
    /// All that come before a last one.
    Interim,
    Last,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Test {
    /// Over all variants.
    pub tuned_users: f64,
    pub variants: usize,
    /// Over all looks and treatments.
    pub alpha: f64,
    pub look: Look,
    /// What conversions that have not happened yet could explain, in the metric's unit. It widens the intervals on both sides.
    pub margin: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Tested {
    pub difference: (f64, f64),
    /// `None` if control's mean is 0. An end may be infinite.
    pub lift: Option<(f64, f64)>,
    /// The log of the two-sided e-value of this comparison alone, times its look's share of the error. At a last look, the
    /// inverse of the p-value stands for the e-value.
    pub ln_evidence: f64,
    /// Corrected for the number of treatments.
    pub ln_p: f64,
}

impl Tested {
    /// 1 if the interval is above 0, -1 if it is below, otherwise 0.
    pub fn side(&self) -> f64 {
        f64::from(i8::from(self.difference.0 > 0.0) - i8::from(self.difference.1 < 0.0))
    }
}

impl Test {
    pub fn new(tuned_users: f64, variants: usize) -> Self {
        Self {
            tuned_users,
            variants,
            alpha: ALPHA,
            look: Look::Any,
            margin: 0.0,
        }
    }

    fn share(&self) -> f64 {
        match self.look {
            Look::Any => 1.0,
            Look::Interim => 1.0 - LAST_LOOK_SHARE,
            Look::Last => LAST_LOOK_SHARE,
        }
    }

    /// Half the interval's width, in standard errors.
    fn critical(&self, users: f64) -> f64 {
        match self.look {
            Look::Last => student_upper_quantile(self.alpha() / 2.0, freedom(users)),
            Look::Any | Look::Interim => two_sided_radius(self.ratio(users), self.alpha()),
        }
    }

    fn treatments(&self) -> f64 {
        self.variants.saturating_sub(1).max(1) as f64
    }

    fn alpha(&self) -> f64 {
        self.alpha * self.share() / self.treatments()
    }

    fn ratio(&self, users: f64) -> f64 {
        ratio(
            users,
            self.tuned_users * 2.0 / self.variants.max(2) as f64,
            self.alpha(),
        )
    }

    /// `None` with too few users, or if none differs from another.
    pub fn of(&self, found: &Estimate, effect: &Difference) -> Option<Tested> {
        if !found.has_enough_users() {
            return None;
        }
        let ratio = Some(self.ratio(found.effective_users))
            .filter(|ratio| *ratio > 0.0 && effect.variance > 0.0)?;
        let error = libm::sqrt(effect.variance);
        let critical = self.critical(found.effective_users);
        let [base, _] = found.means;
        let margin = self.margin;

        let z = (effect.estimate.abs() - margin).max(0.0) / error;
        let ln_evidence = libm::log(self.share())
            + match self.look {
                Look::Last => {
                    -std::f64::consts::LN_2 - ln_student_tail(z, freedom(found.effective_users))
                }
                Look::Any | Look::Interim => {
                    0.5 * z * z * ratio / (1.0 + ratio) - 0.5 * libm::log1p(ratio)
                }
            };

        let lift = |difference: f64| {
            let square = base * base;
            let fieller = Fieller {
                estimate: difference / base.abs(),
                variance: effect.variance / square,
                covariance: effect.covariance * base.signum() / square,
                base_variance: found.base_variance / square,
            };

            fieller.interval(critical * critical)
        };

        let reach = critical * error + margin;
        Some(Tested {
            difference: (effect.estimate - reach, effect.estimate + reach),
            lift: (base != 0.0).then(|| {
                (
                    lift(effect.estimate - margin).0,
                    lift(effect.estimate + margin).1,
                )
            }),
            ln_evidence,
            ln_p: (libm::log(self.treatments()) - ln_evidence).min(0.0),
        })
    }

    /// The smallest lift that `growth` times the users would detect with 80% power.
    pub fn detectable(&self, found: &Estimate, growth: f64) -> Option<f64> {
        let critical = self.critical(found.effective_users * growth);
        let [base, _] = found.means;
        let margin = self.margin / base.abs();
        let lift =
            (critical + POWER_Z) * libm::sqrt(found.effect.variance / growth) / base.abs() + margin;
        Some(lift).filter(|lift| lift.is_finite() && found.effect.variance > 0.0)
    }
}

fn freedom(users: f64) -> f64 {
    (users - 2.0).max(1.0)
}
