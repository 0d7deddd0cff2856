//! From sums to everything that is shown: the sample ratio, the comparisons, what differs between segments, data quality, decisions.

use featureops_decision::analysis::effect::{Effect, Heterogeneity, heterogeneity};
use featureops_decision::analysis::multiplicity::{Correction, correct};
use featureops_decision::finding::Finding;
use featureops_decision::sample_ratio::{Shares, ln_p_value};
use serde_json::{Value, json};

use super::compare::{Line, lines};
use super::hygiene::{hygiene, json_of};
use super::tester::Tester;
use super::verdict::{Verdict, believed_among_arms, decide, reading};
use super::{Method, Options};
use crate::InputError;
use crate::input::{Layout, Read};

/// Whether an arm's lift of a metric differs between the values of a segment column.
#[derive(Debug, Clone)]
pub struct Difference<'a> {
    pub column: &'a str,
    pub metric: &'a str,
    pub arm: &'a str,
    pub test: Heterogeneity,
    /// p that knows of the other such tests.
    pub adjusted_p: f64,
}

impl Difference<'_> {
    /// What sentences refer to: `metric.arm[column]`.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}.{}[{}]", self.metric, self.arm, self.column)
    }
}

/// Everything that is shown.
#[derive(Debug)]
pub struct Report<'a> {
    pub arms: Vec<(&'a str, u64)>,
    /// Shares that the arms were to have, in all 1; empty when they are not known here.
    pub planned: Vec<f64>,
    /// ln p of them; `None` when nothing could be tested.
    pub ln_srm: Option<f64>,
    pub srm_threshold: f64,
    pub lines: Vec<Line<'a>>,
    pub differences: Vec<Difference<'a>>,
    pub hygiene: Vec<Finding>,
    pub verdicts: Vec<Verdict>,
    pub method: Method,
    /// Whether a prior was named.
    pub prior: bool,
    /// Whether it is known that no unit will come any more.
    pub over: bool,
    pub alpha: f64,
    pub mde: f64,
    pub horizon: Option<u64>,
    pub rows: u64,
}

impl<'a> Report<'a> {
    /// # Errors
    /// Options that make no test, or an arm without units.
    pub fn of(read: &'a Read, layout: &'a Layout, args: &Options) -> Result<Self, InputError> {
        let lines = lines(read, layout, args)?;
        let units: Vec<u64> = read.whole.iter().map(|sums| sums.units).collect();
        let planned = shares(&read.arms, args)?;
        let srm = ln_p_value(&[Shares {
            units: &units,
            expected: &planned,
        }]);

        let mut report = Self {
            arms: read.arms.iter().map(String::as_str).zip(units).collect(),
            planned,
            ln_srm: srm,
            srm_threshold: args.srm_threshold,
            differences: differences(&lines, layout, args.alpha),
            lines,
            hygiene: Vec::new(),
            verdicts: Vec::new(),
            method: args.method,
            prior: args.prior.is_some(),
            over: false,
            alpha: args.alpha,
            mde: args.mde,
            horizon: args.horizon,
            rows: read.rows,
        };

        report.hygiene = hygiene(read, layout, &report);
        report.verdicts = decide(&report, &Tester::of(args)?);
        Ok(report)
    }

    /// p of the planned shares; `None` when nothing could be tested.
    #[must_use]
    pub fn srm(&self) -> Option<f64> {
        self.ln_srm.map(f64::exp)
    }

    /// Whether the arms' units contradict the plan.
    #[must_use]
    pub fn mismatches(&self) -> bool {
        self.srm()
            .is_some_and(|p_value| p_value < self.srm_threshold)
    }

    /// The arm that the others are compared with.
    #[must_use]
    pub fn control(&self) -> &str {
        self.arms.first().map_or("control", |(name, _)| *name)
    }

    /// What blocks a decision, of this arm or of them all.
    #[must_use]
    pub fn blocked(&self, arm: Option<&str>) -> Option<&Finding> {
        let concerns = |finding: &Finding| {
            finding.arm.is_none() || arm.is_none() || finding.arm.as_deref() == arm
        };
        self.hygiene
            .iter()
            .find(|finding| finding.blocks && concerns(finding))
    }

    /// A line's direction after the correction that the recommendation applies to it, and the corrected p-value if there
    /// is a correction. A gain in the primary metric is corrected over the variants. Secondary metrics and segments are
    /// corrected over all such tests. Guardrails are not corrected.
    #[must_use]
    pub fn corrected(&self, line: &Line<'_>) -> (i8, Option<f64>) {
        let direction = line.direction();
        let is_primary = self
            .lines
            .first()
            .is_some_and(|first| first.metric == line.metric);
        if line.segment.is_some() || (!is_primary && line.metric.guardrail.is_none()) {
            return (direction * i8::from(line.believed), Some(line.adjusted_p));
        }
        if !is_primary || self.arms.len() <= 2 || self.method == Method::Bayes {
            return (direction, None);
        }

        let rivals = || {
            let lines = self.lines.iter();
            lines.filter(|rival| rival.segment.is_none() && rival.metric == line.metric)
        };
        let p_values: Vec<f64> = rivals().map(|rival| rival.ln_p().exp()).collect();
        let adjusted = rivals()
            .zip(correct(&p_values, self.alpha, Correction::Holm).adjusted)
            .find(|(rival, _)| rival.arm == line.arm);

        (
            direction.min(i8::from(believed_among_arms(self, line))),
            adjusted.map(|(_, p_value)| p_value),
        )
    }

    /// The whole report.
    #[must_use]
    pub fn json(&self) -> Value {
        let of = |segmented: bool| {
            let lines = self
                .lines
                .iter()
                .filter(|line| line.segment.is_some() == segmented);

            lines.map(Line::json).collect::<Vec<_>>()
        };

        let difference = |difference: &Difference<'_>| {
            json!({
                "id": difference.id(), "column": difference.column, "metric": difference.metric, "arm": difference.arm,
                "q": difference.test.q, "degrees_of_freedom": difference.test.freedom,
                "p_value": difference.test.p_value, "adjusted_p_value": difference.adjusted_p,
            })
        };

        let decision = |verdict: &Verdict| {
            let mut fields = verdict.json();
            let reading = json!(reading(self, &verdict.arm));
            fields
                .as_object_mut()
                .map(|object| object.insert("reading".to_owned(), reading));
            fields
        };

        json!({
            "method": method_word(self.method), "alpha": self.alpha, "mde": self.mde, "horizon": self.horizon, "rows": self.rows,
            "arms": self.arms.iter().map(|(arm, units)| json!({ "arm": arm, "units": units })).collect::<Vec<_>>(),
            "srm": { "id": "srm", "planned": self.planned, "p_value": self.srm(),
                     "log10_p_value": self.ln_srm.map(|ln_p| ln_p / std::f64::consts::LN_10),
                     "threshold": self.srm_threshold, "mismatch": self.mismatches() },
            "metrics": of(false),
            "segments": {
                "exploratory": true, "results": of(true),
                "differences": self.differences.iter().map(difference).collect::<Vec<_>>(),
            },
            "hygiene": self.hygiene.iter().map(json_of).collect::<Vec<_>>(),
            "decisions": self.verdicts.iter().map(decision).collect::<Vec<_>>(),
        })
    }
}

/// For each segment column, metric and arm: do the lifts of its values differ by more than chance?
fn differences<'a>(lines: &[Line<'a>], layout: &'a Layout, alpha: f64) -> Vec<Difference<'a>> {
    let (whole, parts) = lines.split_at(lines.iter().filter(|line| line.segment.is_none()).count());
    let mut found = Vec::new();
    for column in &layout.segments {
        for (at, whole_line) in whole.iter().enumerate() {
            // The lines of each value come in the order of those of the whole.
            let values = parts.iter().skip(at).step_by(whole.len());
            let values = values.filter(|line| line.segment.is_some_and(|(of, _)| of == column));
            let effects: Vec<Effect> = values
                .filter_map(|line| Some(line.relative.as_ref().ok()?.effect))
                .collect();
            found.extend(heterogeneity(&effects).map(|test| Difference {
                column,
                metric: &whole_line.metric.name,
                arm: whole_line.arm,
                test,
                adjusted_p: 1.0,
            }));
        }
    }

    let p: Vec<f64> = found
        .iter()
        .map(|difference| difference.test.p_value)
        .collect();

    for (difference, adjusted) in found
        .iter_mut()
        .zip(correct(&p, alpha, Correction::BenjaminiHochberg).adjusted)
    {
        difference.adjusted_p = adjusted;
    }

    found
}

/// The method as the option names it.
#[must_use]
pub const fn method_word(method: Method) -> &'static str {
    match method {
        Method::Fixed => "fixed",
        Method::Sequential => "sequential",
        Method::Obf => "obf",
        Method::Bayes => "bayes",
        Method::Exact => "exact",
    }
}

/// Planned shares, in all 1.
fn shares(arms: &[String], args: &Options) -> Result<Vec<f64>, InputError> {
    let mut said: Vec<Option<f64>> = vec![None; arms.len()];
    for text in &args.share {
        let wrong = |why: String| InputError::new(format!("--share '{text}': {why}"));
        let (arm, share) = text
            .rsplit_once('=')
            .ok_or_else(|| wrong("must be ARM=SHARE".to_owned()))?;
        let slot = arms
            .iter()
            .position(|known| known == arm)
            .and_then(|at| said.get_mut(at));

        let slot = slot.ok_or_else(|| {
            wrong(format!(
                "there is no such variant; there are {}",
                arms.join(", ")
            ))
        })?;

        let share: f64 = featureops_text::format::parse_fraction(share)
            .ok()
            .filter(|share: &f64| *share >= 0.0 && share.is_finite())
            .ok_or_else(|| wrong("the share must be a number of at least 0".to_owned()))?;

        *slot = Some(share);
    }

    let sum: f64 = said.iter().flatten().sum();
    let others = said.iter().filter(|share| share.is_none()).count();
    let each = if sum > 0.0 && sum < 1.0 {
        (1.0 - sum) / others.max(1) as f64
    } else {
        1.0
    };

    let shares: Vec<f64> = said.iter().map(|share| share.unwrap_or(each)).collect();
    let all: f64 = shares.iter().sum();
    if all <= 0.0 {
        return Err(InputError::new("--share leaves no variant any share"));
    }
    Ok(shares.iter().map(|share| share / all).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arms_that_are_not_named_share_what_is_left() {
        let arms = ["a", "b", "c"].map(ToOwned::to_owned);
        let of = |said: &[&str]| {
            let share = said.iter().map(|text| (*text).to_owned()).collect();
            shares(
                &arms,
                &Options {
                    share,
                    ..Options::default()
                },
            )
            .map_err(|error| error.message)
        };

        let third = 1.0 / 3.0;
        assert_eq!(of(&[]).unwrap(), [third; 3]);
        assert_eq!(of(&["b=.5"]).unwrap(), [0.25, 0.5, 0.25]);
        assert_eq!(of(&["b=2"]).unwrap(), [0.25, 0.5, 0.25]);
        assert_eq!(of(&["a=2", "b=1", "c=1"]).unwrap(), [0.5, 0.25, 0.25]);
        assert_eq!(of(&["c=0"]).unwrap(), [0.5, 0.5, 0.0]);
        assert!(of(&["d=1"]).unwrap_err().contains("no such variant"));
        assert!(
            of(&["a=0", "b=0", "c=0"])
                .unwrap_err()
                .contains("no variant any share")
        );
    }
}
