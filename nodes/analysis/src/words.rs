//! Numbers as an analyst writes them: as many digits as say something.

use featureops_decision::analysis::effect::Undefined;
use featureops_text::format::{
    count_text as count, digits, part_text as part, percent_text as lift,
};

use super::compare::Line;
use super::metrics::{Kind, Metric};
use super::tester::Scaled;

/// p: two digits.
#[must_use]
pub fn p_text(p: f64) -> String {
    if p > 0.0 && p < 1e-4 {
        format!("{p:.0e}")
    } else {
        digits(p, 2)
    }
}

/// p by its logarithm, also where it is smaller than any float.
#[must_use]
pub fn ln_p_text(ln_p: f64) -> String {
    if ln_p < -690.0 && ln_p.is_finite() {
        format!("1e{:.0}", ln_p / std::f64::consts::LN_10)
    } else {
        p_text(ln_p.exp())
    }
}

/// The confidence level: `95%`.
#[must_use]
pub fn level(alpha: f64) -> String {
    format!("{}%", digits((1.0 - alpha) * 100.0, 6))
}

/// A rounded count: `4.1M`, `12,000`, `87`.
#[must_use]
pub fn approximate(number: f64) -> String {
    if number >= 1e6 {
        return format!("{}M", digits(number / 1e6, 2));
    }
    let step = 10_f64.powf((number.log10().floor() - 1.0).max(0.0));
    count(((number / step).ceil() * step) as u64)
}

/// p of a test.
#[must_use]
pub fn p_of(scaled: &Scaled) -> String {
    ln_p_text(scaled.test.ln_p)
}

/// A metric's value: rates in percent.
#[must_use]
pub fn value(metric: &Metric, value: f64) -> String {
    amount(matches!(metric.kind, Kind::Proportion), value)
}

/// A number, or a rate in percent.
#[must_use]
pub fn amount(is_rate: bool, value: f64) -> String {
    match is_rate {
        _ if value.is_nan() => "undefined".to_owned(),
        // Rates below a hundredth need more decimals than others.
        true if value.abs() < 0.01 => format!("{}%", digits(value * 100.0, 3)),
        true => part(value),
        false => digits(value, 4),
    }
}

/// The size of an effect and its interval: as lift, or where there is none as a difference, and why.
pub struct Effect {
    pub estimate: String,
    pub interval: String,
    /// The difference, because control's mean is 0.
    pub absolute: bool,
}

/// What to show of a line, and the test that decides: that of the difference.
///
/// # Errors
/// There is no effect.
pub fn effect<'a>(line: &'a Line<'_>) -> Result<(Effect, &'a Scaled), Undefined> {
    let (scaled, absolute) = match (&line.relative, &line.absolute) {
        (Ok(relative), _) => (relative, false),
        (Err(_), Ok(absolute)) => (absolute, true),
        (Err(_), Err(undefined)) => return Err(*undefined),
    };
    let text = |number: f64| match (number.is_finite(), absolute) {
        (false, _) => "unbounded".to_owned(),
        (true, false) => lift(number),
        (true, true) => value(line.metric, number),
    };
    let (lower, upper) = scaled.ends();
    let shown = Effect {
        estimate: text(scaled.estimate()),
        interval: format!("{} to {}", text(lower), text(upper)),
        absolute,
    };
    Ok((shown, line.absolute.as_ref().unwrap_or(scaled)))
}

/// Why nothing can be told of a line: no test has anything to judge its difference by.
#[must_use]
pub fn silence(line: &Line<'_>, control: &str) -> String {
    let arms = [
        (control, line.control_units),
        (line.arm, line.treatment_units),
    ];

    if let Some((arm, units)) = arms.iter().find(|(_, units)| *units < 2.0) {
        let has = if *units < 1.0 {
            "no user"
        } else {
            "one user only"
        };

        return format!("{arm} has {has} with a value");
    }

    if line.control_mean.is_nan() || line.treatment_mean.is_nan() {
        let arm = if line.control_mean.is_nan() {
            control
        } else {
            line.arm
        };

        if let Kind::Ratio(column) = &line.metric.kind {
            return format!(
                "the ratio is undefined because its denominator '{column}' sums to 0 in {arm}"
            );
        }
    }

    if line.control_mean.abs().max(line.treatment_mean.abs()) > 1e100 {
        return "the values are too large to compute a variance; rescale the column".to_owned();
    }
    let a = value(line.metric, line.control_mean);
    let b = value(line.metric, line.treatment_mean);
    if line.absolute.is_ok() {
        return format!(
            "{control} is at {a}, so the lift is undefined, and {} at {b} is not significantly different",
            line.arm
        );
    }

    format!(
        "the metric has zero variance ({control}: {a}, {}: {b})",
        line.arm
    )
}

/// A difference of two values of a metric, without its sign.
#[must_use]
pub fn distance(metric: &Metric, difference: f64) -> String {
    match metric.kind {
        Kind::Proportion => format!("{} percentage points", digits(difference.abs() * 100.0, 3)),
        _ => digits(difference.abs(), 4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_digits_as_say_something() {
        assert_eq!(
            [0.001_217, 0.366_7, 5.1e-16, 0.05].map(p_text),
            ["0.0012", "0.37", "5e-16", "0.05"]
        );
        assert_eq!(
            [-0.1, -3_000.0, f64::NEG_INFINITY].map(ln_p_text),
            ["0.9", "1e-1303", "0"]
        );
        assert_eq!(
            [52.456_3, 0.574_01, 123_456.7, 0.0].map(|number| digits(number, 4)),
            ["52.46", "0.574", "123457", "0"]
        );
    }
}
