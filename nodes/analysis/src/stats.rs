//! Arms as sums in JSON, and the whole answer to them: both scales, every method, under the names other tools use.
//!
//! ```json
//! {"alpha": 0.05,
//!  "control":   {"type": "proportion", "n": 44700, "sum": 8502},
//!  "treatment": {"type": "proportion", "n": 45489, "sum": 8279}}
//! ```
//!
//! Types: `proportion` (n, sum), `mean`, `count` and `winsorised` (n, sum, `sum_squares`), `ratio` (n, num, den, `sum_products`),
//! `regression_adjusted` (n, post, pre, `sum_products`), `quantile` (n, level, estimate, lower, upper). Instead of the two arms
//! there may be `strata`, a list of such pairs.
//!
//! The results follow the `gbstats` engine, except that:
//! - An arm without conversions still gives an absolute difference, and a small arm with few events gets at least the
//!   pooled variance.
//! - A negative control mean does not flip the lift.
//! - A two-sided interval of the lift that contradicts the test of the difference is replaced by Fieller's. One-sided and
//!   Bayesian lifts always use the delta method, so the absolute results are safer when events are rare.

use featureops_decision::analysis::arm::{Arm, Part, pooled_theta};
use featureops_decision::analysis::bayes::{Prior, posterior};
use featureops_decision::analysis::effect::{
    Effect, Scale, Undefined, effect_with, post_stratified,
};
use featureops_decision::analysis::frequentist::{Side, Test, welch};
use featureops_decision::analysis::sequential::confidence_sequence;
use featureops_text::nearest::distance;
use serde_json::{Map, Value, json};

use crate::lift::{Variances, fieller};
use crate::tester::Scaled;

/// Sizes at which the sequences of the answer are tightest, when the input names none.
pub const TUNINGS: [f64; 3] = [1_000.0, 5_000.0, 50_000.0];
/// Strata of one input.
const STRATA_MAX: usize = 10_000;

/// The first of these fields that is there.
fn field<'a>(value: &'a Value, names: &[&str]) -> Option<&'a Value> {
    names
        .iter()
        .find_map(|name| value.get(*name))
        .filter(|found| !found.is_null())
}

fn number(value: &Value, path: &str, names: &[&str]) -> Result<f64, String> {
    let name = names.first().copied().unwrap_or_default();
    let found = field(value, names).ok_or_else(|| format!("{path}.{name} is missing"))?;
    found
        .as_f64()
        .filter(|number| number.is_finite())
        .ok_or_else(|| format!("{path}.{name} is {found}, not a finite number"))
}

fn part(value: &Value, path: &str, units: Option<f64>) -> Result<Part, String> {
    let n = match (units, value.get("n")) {
        (Some(units), None) => units,
        _ => number(value, path, &["n"])?,
    };

    let sum = match field(value, &["sum"]) {
        None if field(value, &["mean", "rate"]).is_some() => {
            n * number(value, path, &["mean", "rate"])?
        }
        _ => number(value, path, &["sum"]).map_err(|error| format!("{error}; give sum or mean"))?,
    };

    match value.get("type").and_then(Value::as_str).unwrap_or("mean") {
        "proportion" => Ok(Part::proportion(n, sum)),
        "mean" | "count" | "winsorised" | "winsorized" => {
            Ok(Part::mean_of(n, sum, sum_squares(value, path, n, sum)?))
        }
        other => Err(format!(
            "{path}.type is '{other}'; parts are proportion, mean, count or winsorised"
        )),
    }
}

/// The sum of squares as given, or from the sample variance or standard deviation.
fn sum_squares(value: &Value, path: &str, n: f64, sum: f64) -> Result<f64, String> {
    for (name, power) in [
        ("variance", 1),
        ("var", 1),
        ("sd", 2),
        ("std", 2),
        ("stddev", 2),
    ] {
        if field(value, &["sum_squares"]).is_none() && field(value, &[name]).is_some() {
            let spread = number(value, path, &[name])?;
            if spread < 0.0 {
                return Err(format!("{path}.{name} must not be negative"));
            }
            return Ok(spread.powi(power) * (n - 1.0).max(0.0) + sum * sum / n.max(1.0));
        }
    }
    number(value, path, &["sum_squares"])
        .map_err(|error| format!("{error}; give sum_squares, variance or sd"))
}

/// An arm from its object.
///
/// # Errors
/// What is missing or wrong, by its path.
pub fn arm(value: &Value, path: &str) -> Result<Arm, String> {
    if !value.is_object() {
        return Err(format!(
            "{path} is missing, or is not an object with type, n and sums"
        ));
    }

    let kind = value
        .get("type")
        .and_then(Value::as_str)
        .ok_or_else(|| format!("{path}.type is missing"))?;

    let pair =
        |left: &[&str], right: &[&str], products: &[&str]| -> Result<(Part, Part, f64), String> {
            let units = value.get("n").and_then(Value::as_f64);
            let inner = |names: &[&str]| {
                let name = names.first().copied().unwrap_or_default();
                let found =
                    field(value, names).ok_or_else(|| format!("{path}.{name} is missing"))?;
                part(found, &format!("{path}.{name}"), units)
            };

            Ok((inner(left)?, inner(right)?, number(value, path, products)?))
        };

    let arm = match kind {
        "proportion" | "mean" | "count" | "winsorised" | "winsorized" => {
            Arm::Single(part(value, path, None)?)
        }
        "ratio" => {
            let (numerator, denominator, products) = pair(
                &["num", "numerator", "m_statistic"],
                &["den", "denominator", "d_statistic"],
                &["sum_products", "m_d_sum_of_products"],
            )?;

            Arm::Ratio {
                numerator,
                denominator,
                products,
            }
        }
        "regression_adjusted" | "adjusted" | "cuped" | "mean_ra" => {
            let (post, pre, products) = pair(
                &["post", "post_statistic"],
                &["pre", "pre_statistic"],
                &["sum_products", "post_pre_sum_of_products"],
            )?;

            Arm::Adjusted {
                post,
                pre,
                products,
            }
        }
        "quantile" => {
            let n = number(value, path, &["n"])?;
            let estimate = number(value, path, &["estimate", "quantile_hat"])?;

            // Ends found on fewer units than the arm has lie farther apart than the arm's would.
            let interval_units = field(value, &["n_star"])
                .and_then(Value::as_f64)
                .filter(|units| *units > 0.0)
                .unwrap_or(n);

            let shrink = if n > 0.0 {
                (interval_units / n).sqrt()
            } else {
                1.0
            };

            let end = |names: &[&str]| {
                Ok::<f64, String>(estimate + (number(value, path, names)? - estimate) * shrink)
            };
            let lower = end(&["lower", "quantile_lower"])?;
            let upper = end(&["upper", "quantile_upper"])?;
            Arm::Quantile {
                n,
                level: number(value, path, &["level", "nu", "quantile"])?,
                estimate,
                lower,
                upper,
            }
        }
        other => {
            return Err(format!(
                "{path}.type is '{other}'; the types are proportion, mean, count, winsorised, ratio, regression_adjusted, quantile"
            ));
        }
    };

    arm.check().map_err(|error| format!("{path}: {error}"))?;
    Ok(arm)
}

/// Whether it counts zeros and ones.
pub const fn is_rate(arm: &Arm) -> bool {
    matches!(
        arm,
        Arm::Single(Part {
            proportion: true,
            ..
        })
    )
}

/// What a question may hold; what else stands there is the author's.
const FIELDS: [&str; 6] = [
    "alpha",
    "control",
    "treatment",
    "strata",
    "sequential_tuning",
    "prior",
];

/// A field that is one of ours but for a letter would be passed over in silence.
fn check_spelling(value: &Value) -> Result<(), String> {
    for name in value.as_object().into_iter().flat_map(Map::keys) {
        let near = FIELDS
            .into_iter()
            .find(|field| distance(name, field) == 1 && value.get(*field).is_none());
        if let Some(near) = near {
            return Err(format!(
                "{name} is not a known field; did you mean '{near}'?"
            ));
        }
    }
    Ok(())
}

/// What a file of sums asks for.
#[derive(Debug, Clone)]
pub struct Question {
    /// Named by the file.
    pub id: Option<String>,
    /// Error of intervals.
    pub alpha: f64,
    /// Pairs of control and treatment; more than one when post-stratified.
    pub strata: Vec<(Arm, Arm)>,
    /// Where sequences are to be tightest.
    pub tunings: Vec<f64>,
    /// Belief about the relative lift.
    pub prior: Prior,
}

impl Question {
    /// Reads one case.
    ///
    /// # Errors
    /// What is missing or wrong, by its path.
    pub fn read(value: &Value) -> Result<Self, String> {
        check_spelling(value)?;
        let alpha = value.get("alpha").map_or(Ok(0.05), |alpha| {
            alpha
                .as_f64()
                .filter(|alpha| *alpha > 0.0 && *alpha < 0.5)
                .ok_or_else(|| format!("alpha is {alpha}; it must be above 0 and below .5"))
        })?;

        let pair = |value: &Value, path: &str| -> Result<(Arm, Arm), String> {
            let name = |part: &str| {
                if path.is_empty() {
                    part.to_owned()
                } else {
                    format!("{path}.{part}")
                }
            };

            let a = arm(
                value.get("control").unwrap_or(&Value::Null),
                &name("control"),
            )?;

            let b = arm(
                value.get("treatment").unwrap_or(&Value::Null),
                &name("treatment"),
            )?;

            if std::mem::discriminant(&a) == std::mem::discriminant(&b)
                && is_rate(&a) == is_rate(&b)
            {
                Ok((a, b))
            } else {
                Err(format!(
                    "{}: the variants' types differ",
                    name("treatment.type")
                ))
            }
        };

        let strata = match value.get("strata").and_then(Value::as_array) {
            Some(list) if list.is_empty() || list.len() > STRATA_MAX => {
                return Err(format!(
                    "strata has {} entries; it must have 1 to {STRATA_MAX}",
                    list.len()
                ));
            }
            Some(list) => list
                .iter()
                .enumerate()
                .map(|(at, each)| pair(each, &format!("strata[{at}]")))
                .collect::<Result<_, _>>()?,
            None => vec![pair(value, "")?],
        };

        let tunings = match value.get("sequential_tuning") {
            None => TUNINGS.to_vec(),
            Some(one) => {
                let list = one.as_array().cloned().unwrap_or_else(|| vec![one.clone()]);
                let tuning = |each: &Value| {
                    each.as_f64()
                        .filter(|units| *units >= 1.0 && units.is_finite())
                        .ok_or_else(|| {
                            format!("sequential_tuning has {each}; it is a number of users")
                        })
                };

                list.iter().take(20).map(tuning).collect::<Result<_, _>>()?
            }
        };

        let prior = match value.get("prior") {
            None => Prior { mean: 0.0, sd: 0.3 },
            Some(prior) => {
                let prior = Prior {
                    mean: number(prior, "prior", &["mean"])?,
                    sd: number(prior, "prior", &["sd", "stddev"])?,
                };

                if prior.sd <= 0.0 {
                    return Err("prior.sd must be positive".to_owned());
                }
                prior
            }
        };

        let id = value
            .get("id")
            .and_then(Value::as_str)
            .map(ToOwned::to_owned);

        Ok(Self {
            id,
            alpha,
            strata,
            tunings,
            prior,
        })
    }

    /// The effect on a scale.
    ///
    /// # Errors
    /// When there is none to speak of.
    pub fn effect(&self, scale: Scale) -> Result<Effect, Undefined> {
        match self.strata.as_slice() {
            [(control, treatment)] => {
                effect_with(control, treatment, scale, pooled_theta(control, treatment))
            }
            strata => post_stratified(strata, scale),
        }
    }

    /// The absolute difference.
    ///
    /// # Errors
    /// As [`Question::effect`].
    pub fn difference(&self) -> Result<Effect, Undefined> {
        self.effect(Scale::Absolute)
    }

    /// A two-sided test of an effect. A lift whose interval contradicts that of the difference gets Fieller's interval.
    pub fn two_sided(&self, effect: &Effect, test: impl Fn(&Effect) -> Test) -> Test {
        let scaled = |effect: Effect| Scaled {
            effect,
            test: test(&effect),
            belief: None,
        };

        let scaled_effect = scaled(*effect);
        match self.difference().map(scaled) {
            Ok(difference) if difference.side() != scaled_effect.side() => {
                let Effect { units, theta, .. } = difference.effect;
                let strata = self.strata.iter().map(|(a, b)| {
                    ((a.units() + b.units()) / units).powi(2) * b.variance(theta)
                        / b.units().max(1.0)
                });

                fieller(
                    &scaled_effect,
                    &difference,
                    Variances {
                        treatment: strata.sum(),
                        baseline: None,
                    },
                )
                .test
            }
            _ => scaled_effect.test,
        }
    }

    /// The answer on both scales.
    #[must_use]
    pub fn answer(&self) -> Value {
        json!({ "relative": self.on(Scale::Relative), "absolute": self.on(Scale::Absolute) })
    }

    fn on(&self, scale: Scale) -> Value {
        let prior_name = format!("bayes_prior_rel_N({},{}^2)", self.prior.mean, self.prior.sd);
        let mut all = Map::new();
        let found = match self.effect(scale) {
            Ok(found) => found,
            Err(undefined) => {
                let error = undefined.name();
                let none = json!({ "estimate": 0.0, "se": 0.0, "ci": [0.0, 0.0], "p_value": 1.0, "error": error });
                let belief = json!({
                    "estimate": 0.0, "sd": 0.0, "ci": [0.0, 0.0], "chance_to_win": 0.5,
                    "risk_choose_control_when_treatment_better": 0.0, "risk_choose_treatment_when_control_better": 0.0,
                    "risk": [0.0, 0.0], "error": error,
                });

                all.insert("frequentist".to_owned(), none.clone());
                all.insert("one_sided_greater".to_owned(), none.clone());
                for units in &self.tunings {
                    all.insert(format!("sequential_{units}"), none.clone());
                    all.insert(
                        format!("sequential_one_sided_greater_{units}"),
                        none.clone(),
                    );
                }

                all.insert("bayes_flat".to_owned(), belief.clone());
                all.insert(prior_name, belief);
                all.insert("message".to_owned(), json!(undefined.meaning()));
                return Value::Object(all);
            }
        };

        let shown = |test: Test| {
            json!({
                "estimate": found.estimate, "se": found.standard_error(), "ci": [end(test.lower), end(test.upper)],
                "p_value": test.p_value(), "log10_p_value": test.ln_p.min(0.0) / std::f64::consts::LN_10, "error": null,
            })
        };

        all.insert(
            "frequentist".to_owned(),
            shown(self.two_sided(&found, |effect| welch(effect, 0.0, self.alpha, Side::Both))),
        );

        all.insert(
            "one_sided_greater".to_owned(),
            shown(welch(&found, 0.0, self.alpha, Side::Greater)),
        );

        for units in &self.tunings {
            let sequence = |side| shown(confidence_sequence(&found, *units, self.alpha, side));
            let both = self.two_sided(&found, |effect| {
                confidence_sequence(effect, *units, self.alpha, Side::Both)
            });
            all.insert(format!("sequential_{units}"), shown(both));
            all.insert(
                format!("sequential_one_sided_greater_{units}"),
                sequence(Side::Greater),
            );
        }

        for (name, prior) in [
            ("bayes_flat".to_owned(), None),
            (prior_name, Some(self.prior)),
        ] {
            let belief = posterior(&found, prior.filter(|_| found.baseline != 0.0), self.alpha);
            all.insert(
                name,
                json!({
                    "estimate": belief.mean, "sd": belief.sd, "ci": [belief.lower, belief.upper],
                    "chance_to_win": belief.chance_to_win,
                    "risk_choose_control_when_treatment_better": belief.risk_control,
                    "risk_choose_treatment_when_control_better": belief.risk_treatment,
                    "risk": [belief.risk_control, belief.risk_treatment], "error": null,
                }),
            );
        }

        Value::Object(all)
    }
}

/// An end of an interval; JSON knows no infinity, so it is a word there.
fn end(value: f64) -> Value {
    if value.is_finite() {
        json!(value)
    } else {
        json!(if value > 0.0 { "inf" } else { "-inf" })
    }
}
