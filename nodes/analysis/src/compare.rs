//! Every arm against control, under every metric, in everything and in each segment; then all of these tests together.

pub mod live;

use featureops_decision::analysis::arm::Arm;
use featureops_decision::analysis::effect::{Effect, Scale, Undefined, effect};
use featureops_decision::analysis::frequentist::{Side, non_inferior, p_of};
use featureops_decision::analysis::multiplicity::{Correction, correct, e_benjamini_hochberg};
use featureops_decision::analysis::power::Midway;
use featureops_decision::analysis::sequential::confidence_sequence;
use featureops_decision::analysis::winners_curse::planning_share;
use serde_json::{Value, json};

use super::hygiene::FEW_UNITS;
use super::metrics::{Kind, Metric};
use super::sums::{Cell, Sums};
use super::tester::{Answer, Scaled, Tester};
use super::{Method, Options};
use crate::InputError;
use crate::input::{Layout, Read};
use crate::lift::{PRECISE_BASELINE, Variances, bounded_below, reconcile};
use crate::quantiles::{self, Cap};

/// A guardrail's question: is the arm worse by less than the margin?
#[derive(Debug, Clone, Copy)]
pub struct Guard {
    /// Whether it was shown.
    pub kept: bool,
    /// p of the test, where the method has one.
    pub p: Option<f64>,
}

/// An arm against control under a metric.
#[derive(Debug, Clone)]
pub struct Line<'a> {
    pub metric: &'a Metric,
    pub arm: &'a str,
    /// (column, value) of a segment.
    pub segment: Option<(&'a str, &'a str)>,
    pub control_units: f64,
    pub treatment_units: f64,
    pub control_mean: f64,
    pub treatment_mean: f64,
    /// Variance of the arm's own mean, as it stands in `absolute`.
    pub own_variance: f64,
    pub relative: Result<Scaled, Undefined>,
    pub absolute: Result<Scaled, Undefined>,
    /// Without covariates, where there are some.
    pub unadjusted: Option<Effect>,
    pub guard: Option<Guard>,
    /// p that knows of the other tests.
    pub adjusted_p: f64,
    /// Believed among all tests.
    pub believed: bool,
    /// Power for the smallest lift that matters, and units still to come for 80 %; not of segments.
    pub power: Option<(f64, Option<f64>)>,
}

impl Line<'_> {
    /// What sentences refer to: `metric.arm`, or `metric.arm[column=value]`.
    #[must_use]
    pub fn id(&self) -> String {
        match self.segment {
            None => format!("{}.{}", self.metric.name, self.arm),
            Some((column, value)) => format!("{}.{}[{column}={value}]", self.metric.name, self.arm),
        }
    }

    /// +1 when the interval of the difference says better, -1 worse, 0 when it says neither. The lift's is not asked: while events are few
    /// its delta method says too much of a loss and too little of a gain.
    #[must_use]
    pub fn direction(&self) -> i8 {
        let side = self.absolute.as_ref().map_or(0, Scaled::side);
        if self.metric.lower_is_better {
            -side
        } else {
            side
        }
    }

    /// ln p of the difference; 0 without one.
    #[must_use]
    pub fn ln_p(&self) -> f64 {
        self.absolute
            .as_ref()
            .map_or(0.0, |scaled| scaled.test.ln_p)
    }

    /// The lift to plan for. `None` if the difference is not significant, and for a Bayesian estimate.
    #[must_use]
    pub fn lift_after_selection(&self) -> Option<f64> {
        let chosen = self
            .absolute
            .as_ref()
            .ok()
            .filter(|scaled| scaled.belief.is_none())?;
        let effect = &chosen.effect;
        let kept = planning_share(effect.estimate / effect.standard_error());
        (self.direction() != 0).then_some(self.relative.as_ref().ok()?.effect.estimate * kept)
    }

    /// As JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        let scaled = |scaled: &Result<Scaled, Undefined>| match scaled {
            Ok(scaled) => json_of(scaled),
            Err(undefined) => json!({ "estimate": null, "error": undefined.name() }),
        };
        json!({
            "id": self.id(), "metric": self.metric.name, "kind": self.metric.kind.word(), "arm": self.arm,
            "segment": self.segment.map(|(column, value)| json!({ "column": column, "value": value })),
            "control": { "n": self.control_units, "mean": self.control_mean },
            "treatment": { "n": self.treatment_units, "mean": self.treatment_mean },
            "relative": scaled(&self.relative), "absolute": scaled(&self.absolute),
            "lift_after_selection": self.lift_after_selection(),
            "unadjusted_relative": self.unadjusted.map(|effect| json!({ "estimate": effect.estimate, "se": effect.standard_error() })),
            "non_inferior": self.guard.map(|guard| guard.kept),
            "non_inferiority_p_value": self.guard.and_then(|guard| guard.p),
            "adjusted_p_value": self.adjusted_p, "believed_among_all": self.believed,
            "power_at_mde": self.power.map(|(power, _)| power),
            "units_to_power": self.power.and_then(|(_, units)| units),
        })
    }
}

fn json_of(scaled: &Scaled) -> Value {
    let (lower, upper) = scaled.ends();

    // JSON knows no infinity, so it is a word there.
    let end = |value: f64| {
        if value.is_finite() {
            json!(value)
        } else {
            json!(if value > 0.0 { "inf" } else { "-inf" })
        }
    };

    let mut value = json!({
        "estimate": scaled.estimate(), "se": scaled.effect.standard_error(), "ci": [end(lower), end(upper)],
        "p_value": scaled.test.p_value(), "log10_p_value": scaled.test.ln_p / std::f64::consts::LN_10, "error": null,
    });

    if let (Some(belief), Some(object)) = (&scaled.belief, value.as_object_mut()) {
        object.insert("chance_to_win".to_owned(), json!(belief.chance_to_win));
        object.insert(
            "risk".to_owned(),
            json!([belief.risk_control, belief.risk_treatment]),
        );
    }

    value
}

/// All lines: the whole experiment first, then segments.
///
/// # Errors
/// An arm without units, or options that make no test.
pub fn lines<'a>(
    read: &'a Read,
    layout: &'a Layout,
    args: &Options,
) -> Result<Vec<Line<'a>>, InputError> {
    let tester = Tester::of(args)?;
    check_looks(read, args)?;
    let comparisons = read.arms.len().saturating_sub(1) * layout.metrics.len();
    let mut lines = Vec::with_capacity(comparisons * (1 + read.segments.len()));
    let comparer = Comparer {
        read,
        layout,
        tester,
        args,
    };

    comparer.compare(&mut lines, &read.whole, None)?;
    for (column, value, sums) in &read.segments {
        comparer.compare(&mut lines, sums, Some((column.as_str(), value.as_str())))?;
    }
    many_tests(&mut lines, args);
    Ok(lines)
}

/// Refuses an earlier look that cannot have been one.
fn check_looks(read: &Read, args: &Options) -> Result<(), InputError> {
    let mut units = read.whole.iter().map(|sums| sums.units);
    let both = units.next().unwrap_or(0) + units.max().unwrap_or(0);
    match args.look.iter().find(|look| **look >= both) {
        Some(look) => Err(InputError::new(format!(
            "--look {look} is not an earlier look: control and the largest other variant have {both} users now"
        ))),
        None => Ok(()),
    }
}

/// What every comparison needs.
struct Comparer<'a, 'b> {
    read: &'a Read,
    layout: &'a Layout,
    tester: Tester,
    args: &'b Options,
}

impl<'a> Comparer<'a, '_> {
    fn compare(
        &self,
        lines: &mut Vec<Line<'a>>,
        sums: &[Sums],
        segment: Option<(&'a str, &'a str)>,
    ) -> Result<(), InputError> {
        let Some((control, treatments)) = sums.split_first() else {
            return Ok(());
        };
        for (at, metric) in self.layout.metrics.iter().enumerate() {
            let cut = match &metric.kind {
                Kind::Winsorised(level) => quantiles::cap(sums, at, *level),
                _ => None,
            };

            for (arm, treatment) in self.read.arms.iter().skip(1).zip(treatments) {
                let (Some(a), Some(b)) = (control.cells.get(at), treatment.cells.get(at)) else {
                    continue;
                };
                if segment.is_none() && (a.units() == 0.0 || b.units() == 0.0) {
                    let empty = if a.units() == 0.0 {
                        &self.layout.control
                    } else {
                        arm
                    };

                    return Err(InputError::new(format!(
                        "variant '{empty}' has no user with a value of metric '{}' (column '{}'): nothing to compare",
                        metric.name, metric.column
                    )));
                }

                lines.push(self.line(metric, arm, segment, a, b, cut)?);
            }
        }

        Ok(())
    }

    fn line(
        &self,
        metric: &'a Metric,
        arm: &'a str,
        segment: Option<(&'a str, &'a str)>,
        control: &Cell,
        treatment: &Cell,
        cut: Option<Cap>,
    ) -> Result<Line<'a>, InputError> {
        let cap = cut.map(|cap| cap.value);
        let plain = match (&metric.kind, control.sketch().zip(treatment.sketch())) {
            (Kind::Quantile(level), Some((a, b))) => quantiles::pair(a, b, *level),
            (kind, _) => (control.arm(kind, cap), treatment.arm(kind, cap)),
        };

        let flattened = cut.filter(|cap| cap.degenerate);
        let undefined =
            flattened.is_some() || plain.0.has_zero_denominator() || plain.1.has_zero_denominator();
        let mean = |arm: &Arm| match flattened {
            Some(cap) if arm.plain_mean() > cap.value - 1e-9 * (1.0 + cap.value.abs()) => cap.value,
            _ if arm.has_zero_denominator() => f64::NAN,
            _ => arm.plain_mean(),
        };

        let exact = self.args.method == Method::Exact;
        let adjusted = if exact {
            None
        } else {
            control.adjusted(treatment, &metric.kind)
        };

        let (a, b) = adjusted.as_ref().unwrap_or(&plain);
        let (relative, absolute): Answer = if exact {
            self.tester.exact(metric, control, treatment)?
        } else if undefined {
            (
                Err(Undefined::ZeroNegativeVariance),
                Err(Undefined::ZeroNegativeVariance),
            )
        } else {
            self.tester.test(a, b)?
        };

        let own_variance = absolute.as_ref().map_or(f64::INFINITY, |scaled| {
            let of = |arm: &Arm| arm.variance(scaled.effect.theta) / arm.units();

            // An arm without any event stands there with the variance of both.
            if of(a) > 0.0 {
                scaled.effect.variance - of(a)
            } else {
                of(b)
            }
        });

        let variances = Variances {
            treatment: own_variance,
            baseline: Some(plain.0.variance(0.0) / plain.0.units()),
        };

        let (relative, absolute) = if exact {
            (relative, absolute)
        } else {
            reconcile((relative, absolute), variances)
        };

        let non_negative = !control.has_negative()
            && !treatment.has_negative()
            && mean(&plain.0).min(mean(&plain.1)) >= 0.0;
        let relative =
            relative.map(|scaled_effect| bounded_below(scaled_effect.judged(metric), non_negative));
        let absolute = absolute.map(|scaled_effect| scaled_effect.judged(metric));
        let found = relative.as_ref().ok();
        let units = plain.0.units().min(plain.1.units());
        Ok(Line {
            metric,
            arm,
            segment,
            control_units: plain.0.units(),
            treatment_units: plain.1.units(),
            control_mean: mean(&plain.0),
            treatment_mean: mean(&plain.1),
            own_variance,
            unadjusted: adjusted.and_then(|_| effect(&plain.0, &plain.1, Scale::Relative).ok()),
            guard: guard(
                &self.tester,
                self.args,
                metric,
                (&relative, &absolute),
                units,
            )
            .filter(|_| !undefined),
            adjusted_p: 1.0,
            believed: false,
            power: found
                .filter(|_| segment.is_none())
                .and_then(|scaled| power(&self.tester, self.args, &scaled.effect)),
            relative,
            absolute,
        })
    }
}

/// Is the arm worse by less than the guardrail's margin? `units`: of the smaller arm.
fn guard(
    tester: &Tester,
    args: &Options,
    metric: &Metric,
    effects: (&Result<Scaled, Undefined>, &Result<Scaled, Undefined>),
    units: f64,
) -> Option<Guard> {
    let (margin, scaled) = match (metric.guardrail?, effects) {
        (margin, (Ok(relative), _)) => (margin, relative),
        // Any share of nothing is nothing.
        (_, (Err(_), Ok(absolute))) => (0.0, absolute),
        // No unit of either arm differs from another: what has never happened is no harm.
        (..) => {
            return (units >= FEW_UNITS as f64).then_some(Guard {
                kept: true,
                p: None,
            });
        }
    };

    let (lower, upper) = scaled.ends();
    let up = !metric.lower_is_better;

    // With rare events the lift's variance is far too small after a drop. Near the margin it is about that of the difference.
    let effect = match effects {
        (Ok(_), Ok(difference))
            if difference.effect.standard_error()
                > PRECISE_BASELINE * difference.effect.baseline.abs() =>
        {
            let variance = difference.effect.variance / difference.effect.baseline.powi(2);
            Effect {
                variance: variance.max(scaled.effect.variance),
                ..scaled.effect
            }
        }
        _ => scaled.effect,
    };

    let p = match args.method {
        Method::Fixed | Method::Bayes => non_inferior(&effect, margin, args.alpha, up).p_value(),
        Method::Sequential => {
            let away = if up { margin } else { -margin };
            let moved = Effect {
                estimate: effect.estimate + away,
                ..effect
            };

            let side = if up { Side::Greater } else { Side::Less };
            confidence_sequence(&moved, tester.planned(), args.alpha, side).p_value()
        }
        // Their intervals are what they promise.
        Method::Obf | Method::Exact => {
            return Some(Guard {
                kept: if up { lower > -margin } else { upper < margin },
                p: None,
            });
        }
    };

    Some(Guard {
        kept: p < args.alpha,
        p: Some(p),
    })
}

/// Power for the smallest lift that matters, and units still to come for 80 %.
fn power(tester: &Tester, args: &Options, found: &Effect) -> Option<(f64, Option<f64>)> {
    let sequential = matches!(args.method, Method::Sequential | Method::Exact);
    let midway = Midway {
        variance: found.variance,
        units: found.units,
        size: args.mde,
        alpha: args.alpha,
        tests: 1.0,
        sequential: sequential.then(|| tester.planned()),
    };
    (found.variance > 0.0).then(|| {
        (
            midway.power(0.0),
            midway
                .factor_for(0.8)
                .ok()
                .map(|factor| factor * found.units),
        )
    })
}

/// Every test of the report at once, and those of segments among themselves: BH on p-values, e-BH on a sequence's evidence.
fn many_tests(lines: &mut [Line<'_>], args: &Options) {
    for segmented in [false, true] {
        let mut family: Vec<&mut Line<'_>> = lines
            .iter_mut()
            .filter(|line| line.segment.is_some() == segmented)
            .collect();

        let p: Vec<f64> = family.iter().map(|line| p_of(line.ln_p())).collect();
        let corrected = correct(&p, args.alpha, Correction::BenjaminiHochberg);
        let mut reject = corrected.reject;
        if args.method == Method::Sequential {
            let evidence: Vec<f64> = family
                .iter()
                .map(|line| (-line.ln_p()).min(700.0).exp())
                .collect();

            reject = e_benjamini_hochberg(&evidence, args.alpha);
        }

        for ((line, adjusted), reject) in family.iter_mut().zip(corrected.adjusted).zip(reject) {
            line.adjusted_p = adjusted;
            line.believed = reject;
        }
    }
}
