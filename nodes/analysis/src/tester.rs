//! A method's answer to one comparison: estimate, interval and p on both scales.

use featureops_decision::analysis::arm::{Arm, pooled_theta};
use featureops_decision::analysis::bayes::{Posterior, Prior, posterior};
use featureops_decision::analysis::distribution::UpperTail;
use featureops_decision::analysis::effect::{Effect, Scale, Undefined, effect_with};
use featureops_decision::analysis::exact::{Sample, compare};
use featureops_decision::analysis::frequentist::{Side, Test, welch_both};
use featureops_decision::analysis::group::{LOOKS_MAX, Spending, boundaries};
use featureops_decision::analysis::sequential::confidence_sequence;
use featureops_decision::special::ln_normal_cdf;

use super::metrics::{Kind, Metric};
use super::sums::Cell;
use super::{Method, Options};
use crate::InputError;

/// Units at which a sequence is tightest when no horizon is named.
const PLANNED: f64 = 5_000.0;
/// Units at which a sequence for tiny samples is tightest when no horizon is named.
const PLANNED_EXACT: f64 = 200.0;

/// Degrees of freedom below which a normal approximation is corrected.
const FEW_DEGREES: f64 = 30.0;
/// A confidence sequence's boundary is near the normal quantile of alpha divided by this.
const SEQUENTIAL_TAIL: f64 = 50.0;

/// One scale of one comparison.
#[derive(Debug, Clone)]
pub struct Scaled {
    pub effect: Effect,
    pub test: Test,
    /// With `--method bayes`.
    pub belief: Option<Posterior>,
}

impl Scaled {
    /// The interval that the method stands for.
    #[must_use]
    pub fn ends(&self) -> (f64, f64) {
        self.belief
            .as_ref()
            .map_or((self.test.lower, self.test.upper), |belief| {
                (belief.lower, belief.upper)
            })
    }

    /// +1 when its interval lies above 0, -1 when below, else 0.
    #[must_use]
    pub fn side(&self) -> i8 {
        let (lower, upper) = self.ends();
        i8::from(lower > 0.0) - i8::from(upper < 0.0)
    }

    /// This answer as judged by the metric's direction, since less is better for some metrics.
    #[must_use]
    pub fn judged(self, metric: &Metric) -> Self {
        let belief = self.belief.map(|belief| {
            if metric.lower_is_better {
                belief.of_less()
            } else {
                belief
            }
        });
        Self { belief, ..self }
    }

    /// The estimate that belongs to it.
    #[must_use]
    pub fn estimate(&self) -> f64 {
        self.belief
            .as_ref()
            .map_or(self.effect.estimate, |belief| belief.mean)
    }
}

/// The tests of a method.
#[derive(Debug)]
pub struct Tester {
    method: Method,
    alpha: f64,
    /// Of half the error.
    tail: UpperTail,
    planned: f64,
    earlier: Vec<f64>,
    prior: Option<Prior>,
}

/// One answer a scale: relative, absolute.
pub type Answer = (Result<Scaled, Undefined>, Result<Scaled, Undefined>);

impl Tester {
    /// # Errors
    /// Options that make no test.
    pub fn of(args: &Options) -> Result<Self, InputError> {
        if args.look.len() >= LOOKS_MAX {
            return Err(InputError::new(format!(
                "--look is given {} times; it must be fewer than {LOOKS_MAX}",
                args.look.len()
            )));
        }

        let mut earlier: Vec<f64> = args.look.iter().map(|units| *units as f64).collect();
        earlier.sort_by(f64::total_cmp);
        earlier.dedup();
        Ok(Self {
            method: args.method,
            alpha: args.alpha,
            tail: UpperTail::new(args.alpha / 2.0),
            planned: args.horizon.map_or(
                if args.method == Method::Exact {
                    PLANNED_EXACT
                } else {
                    PLANNED
                },
                |units| units as f64,
            ),
            earlier,
            prior: args.prior,
        })
    }

    /// Error of the intervals.
    #[must_use]
    pub const fn alpha(&self) -> f64 {
        self.alpha
    }

    /// Units at which sequences are tightest.
    #[must_use]
    pub const fn planned(&self) -> f64 {
        self.planned
    }

    /// Control and treatment by their sums.
    ///
    /// # Errors
    /// Looks that no error can be spent on.
    pub fn test(&self, control: &Arm, treatment: &Arm) -> Result<Answer, InputError> {
        let theta = pooled_theta(control, treatment);
        let on = |scale| effect_with(control, treatment, scale, theta);
        self.answer(on(Scale::Relative), on(Scale::Absolute))
    }

    /// Tests effects that are estimated already.
    ///
    /// # Errors
    /// Looks that no error can be spent on.
    pub fn answer(
        &self,
        relative: Result<Effect, Undefined>,
        absolute: Result<Effect, Undefined>,
    ) -> Result<Answer, InputError> {
        // Without a difference there is no share of it either.
        let difference = match absolute {
            Ok(difference) => difference,
            Err(undefined) => return Ok((Err(undefined), Err(undefined))),
        };

        let factor = self.small_sample_factor(difference.freedom);
        let widened = |effect: &Effect| Effect {
            variance: effect.variance * factor,
            ..*effect
        };

        // A prior on the relative lift says nothing about a difference from 0.
        let prior = self.prior.filter(|_| difference.baseline != 0.0);
        let (first, second) = match self.method {
            Method::Fixed | Method::Bayes => {
                welch_both(relative.as_ref().ok(), &difference, &self.tail)
            }
            Method::Sequential | Method::Exact => {
                let test = |found: &Effect| {
                    confidence_sequence(&widened(found), self.planned, self.alpha, Side::Both)
                };
                (relative.as_ref().ok().map(test), test(&difference))
            }
            Method::Obf => {
                // Both scales are of the same units, and so have the same boundary.
                let bound = self.spent(difference.units)?;
                (
                    relative
                        .as_ref()
                        .ok()
                        .map(|found| within(&widened(found), bound)),
                    within(&widened(&difference), bound),
                )
            }
        };

        let scaled = |effect: Effect, test: Test| {
            let belief = (self.method == Method::Bayes)
                .then(|| posterior(&widened(&effect), prior, self.alpha));
            Scaled {
                effect,
                test,
                belief,
            }
        };

        let relative = match (relative, first) {
            (Ok(found), Some(test)) => Ok(scaled(found, test)),
            (Err(undefined), _) => Err(undefined),
            (Ok(_), None) => Err(Undefined::ZeroNegativeVariance),
        };

        Ok((relative, Ok(scaled(difference, second))))
    }

    /// All methods but Welch's take the variance as known. With few units this factor on the variance moves their critical value from the
    /// normal distribution to Student's.
    fn small_sample_factor(&self, freedom: f64) -> f64 {
        let tail = match self.method {
            Method::Sequential if freedom < FEW_DEGREES => {
                UpperTail::new(self.alpha / SEQUENTIAL_TAIL)
            }
            Method::Obf | Method::Bayes if freedom < FEW_DEGREES => self.tail,
            _ => return 1.0,
        };
        (tail.student(freedom.max(1.0)) / tail.student(f64::INFINITY)).powi(2)
    }

    /// Two treatments by their difference; `None` where only units could tell, or no error can be spent.
    #[must_use]
    pub fn between(&self, difference: Effect) -> Option<Scaled> {
        match self.method {
            Method::Exact => None,
            // Nobody has a belief about this difference.
            Method::Bayes => {
                let test = welch_both(None, &difference, &self.tail).1;
                Some(Scaled {
                    effect: difference,
                    test,
                    belief: None,
                })
            }
            _ => self
                .answer(Err(Undefined::BaselineVariationZero), Ok(difference))
                .ok()?
                .1
                .ok(),
        }
    }

    /// The boundary of this look, in standard errors.
    fn spent(&self, units: f64) -> Result<f64, InputError> {
        // Beyond the horizon nothing is left to spend: the last look is at the horizon.
        let now = (units / self.planned).min(1.0);
        let mut shares: Vec<f64> = self
            .earlier
            .iter()
            .map(|units| units / self.planned)
            .filter(|share| *share < now)
            .collect();
        shares.push(now);
        let bounds = boundaries(&shares, self.alpha, Spending::OBrienFleming)
            .map_err(|error| InputError::new(format!("--look and --horizon: {error}")))?;
        Ok(bounds.last().copied().unwrap_or(f64::INFINITY))
    }

    /// Control and treatment by their units, for `--method exact`.
    ///
    /// # Errors
    /// The metric has no exact test, or its values leave the range that was named.
    pub fn exact(
        &self,
        metric: &Metric,
        control: &Cell,
        treatment: &Cell,
    ) -> Result<Answer, InputError> {
        let fault =
            |why: &str| InputError::new(format!("--method exact, metric '{}': {why}", metric.name));
        let a = control.arm(&metric.kind, None);
        let b = treatment.arm(&metric.kind, None);
        let values = match (&metric.kind, metric.range) {
            (Kind::Proportion, _) => None,
            (Kind::Mean, Some((low, high))) => {
                let scaled = |cell: &Cell| {
                    let values = cell.in_order().ok_or_else(|| {
                        fault("a variant has more than 10,000 users; use --method sequential")
                    })?;
                    let inside = values.iter().all(|value| (low..=high).contains(value));
                    if !inside {
                        return Err(fault(&format!("a value is outside --range {low},{high}")));
                    }
                    Ok(values
                        .iter()
                        .map(|value| (value - low) / (high - low))
                        .collect::<Vec<f64>>())
                };

                Some((scaled(control)?, scaled(treatment)?, low, high - low))
            }
            (Kind::Mean, None) => {
                let why = format!(
                    "give the range of possible values, such as --range {}=0,100",
                    metric.name
                );

                return Err(fault(&why));
            }
            _ => return Err(fault("only proportions and means have an exact test")),
        };

        let mean = a.plain_mean();
        let other = b.plain_mean();
        let on = |scale: Scale| {
            if a.units() < 1.0 || b.units() < 1.0 {
                return Err(Undefined::ZeroNegativeVariance);
            }
            if scale == Scale::Relative && mean == 0.0 {
                return Err(Undefined::BaselineVariationZero);
            }
            let test = match &values {
                None => {
                    let rate = |arm: &Arm| Sample::Rate {
                        successes: (arm.plain_mean() * arm.units()).round(),
                        trials: arm.units(),
                    };

                    compare(&rate(&a), &rate(&b), scale, 0.0, self.planned, self.alpha)
                }
                Some((control, treatment, low, width)) => {
                    let control = Sample::Values(control);
                    let treatment = Sample::Values(treatment);
                    let mut test = compare(
                        &control,
                        &treatment,
                        scale,
                        low / width,
                        self.planned,
                        self.alpha,
                    );

                    if scale == Scale::Absolute {
                        test.lower *= width;
                        test.upper *= width;
                    } else if mean < 0.0 {
                        (test.lower, test.upper) = (-test.upper, -test.lower);
                    }

                    test
                }
            };

            // Of a ratio by the delta method, as in `effect.rs`.
            let (estimate, below, weight) = if scale == Scale::Relative {
                (
                    (other - mean) / mean.abs(),
                    mean * mean,
                    (other / mean) * (other / mean),
                )
            } else {
                (other - mean, 1.0, 1.0)
            };

            let variance = weight * a.variance(0.0) / a.units() + b.variance(0.0) / b.units();
            let effect = Effect {
                estimate,
                variance: variance / below,
                freedom: f64::INFINITY,
                units: a.units() + b.units(),
                baseline: mean,
                scale,
                theta: 0.0,
            };

            Ok(Scaled {
                effect,
                test,
                belief: None,
            })
        };

        Ok((on(Scale::Relative), on(Scale::Absolute)))
    }
}

/// An effect between boundaries of so many standard errors.
fn within(found: &Effect, bound: f64) -> Test {
    let error = found.standard_error();
    let z = (found.estimate / error).abs();
    let ln_p = (std::f64::consts::LN_2 + ln_normal_cdf(-z)).min(0.0);
    Test {
        lower: found.estimate - bound * error,
        upper: found.estimate + bound * error,
        ln_p,
    }
}
