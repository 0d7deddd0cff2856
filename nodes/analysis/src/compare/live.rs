//! The same report of a running experiment: its effects come from a node's ledger; the tests and the page are a file's.

use featureops_decision::analysis::bayes::Prior;
use featureops_decision::analysis::comparison::Comparison;
use featureops_decision::finding::Finding;
use featureops_decision::hygiene;
use featureops_proto::internal::words::FindingId;

use super::{Line, guard, many_tests, power};
use crate::hygiene::{few_units, of_method};
use crate::lift::{Variances, bounded_below, reconcile};
use crate::metrics::Metric;
use crate::report::Report;
use crate::tester::Tester;
use crate::verdict::decide;
use crate::words::p_text;
use crate::{InputError, Method, Options};

/// How a running experiment is analysed.
#[derive(Debug, Clone, PartialEq)]
pub struct Question {
    /// The test.
    pub method: Method,
    /// Error of intervals and decisions.
    pub alpha: f64,
    /// Smallest relative lift that would matter.
    pub mde: f64,
    /// Units planned over both arms of a comparison.
    pub horizon: u64,
    /// Units at earlier looks, for spending.
    pub looks: Vec<u64>,
    /// Mean and standard deviation of the belief about the lift.
    pub prior: Option<Prior>,
    /// Below this p nothing is decided.
    pub srm_threshold: f64,
}

impl Question {
    fn args(&self) -> Options {
        Options {
            method: self.method,
            horizon: Some(self.horizon),
            look: self.looks.clone(),
            prior: self.prior,
            alpha: self.alpha,
            mde: self.mde,
            srm_threshold: self.srm_threshold,
            ..Options::default()
        }
    }
}

/// What a node knows of a running experiment.
#[derive(Debug)]
pub struct Seen {
    /// Variants with their exposed units, control first.
    pub arms: Vec<(String, u64)>,
    /// p of the weights; `None` while too few.
    pub srm: Option<f64>,
    /// Metrics, the primary one first, each with its comparisons.
    pub metrics: Vec<(Metric, Vec<Comparison>)>,
    /// Of the data.
    pub hygiene: Vec<Finding>,
    /// It was stopped: no unit will come any more.
    pub over: bool,
}

/// The report, given which metrics have no negative values. Their intervals end at -100%.
///
/// # Errors
/// Options that make no test.
pub fn report<'a>(
    seen: &'a Seen,
    question: &Question,
    non_negative: impl Fn(&Metric) -> bool,
) -> Result<Report<'a>, InputError> {
    let args = question.args();
    let tester = Tester::of(&args)?;
    let mut lines = Vec::new();
    for (metric, comparisons) in &seen.metrics {
        for found in comparisons {
            let Some((arm, _)) = seen.arms.get(found.arm) else {
                continue;
            };
            let variances = Variances {
                treatment: found.own_variance,
                baseline: None,
            };

            let (relative, absolute) =
                reconcile(tester.answer(found.relative, found.absolute)?, variances);
            let relative = relative.map(|scaled_effect| {
                bounded_below(scaled_effect.judged(metric), non_negative(metric))
            });
            let absolute = absolute.map(|scaled_effect| scaled_effect.judged(metric));
            let lift = relative.as_ref().ok();

            // An arm that starves counts for less than its units: what is still to come is told in units.
            let units = found.units.0 + found.units.1;
            let in_units = |more: f64| {
                found
                    .relative
                    .map_or(more, |effect| more * units / effect.units)
            };

            let power = lift.and_then(|scaled| power(&tester, &args, &scaled.effect));
            lines.push(Line {
                metric,
                arm,
                segment: None,
                control_units: found.units.0,
                treatment_units: found.units.1,
                control_mean: found.means.0,
                treatment_mean: found.means.1,
                own_variance: found.own_variance,
                unadjusted: found.unadjusted,
                guard: guard(
                    &tester,
                    &args,
                    metric,
                    (&relative, &absolute),
                    found.units.0.min(found.units.1),
                ),
                adjusted_p: 1.0,
                believed: false,
                power: power.map(|(power, more)| (power, more.map(in_units))),
                relative,
                absolute,
            });
        }
    }

    many_tests(&mut lines, &args);
    let mut report = Report {
        arms: seen
            .arms
            .iter()
            .map(|(arm, units)| (arm.as_str(), *units))
            .collect(),
        planned: Vec::new(),
        ln_srm: seen.srm.map(f64::ln),
        srm_threshold: args.srm_threshold,
        lines,
        differences: Vec::new(),
        hygiene: Vec::new(),
        verdicts: Vec::new(),
        method: args.method,
        prior: args.prior.is_some(),
        over: seen.over,
        alpha: args.alpha,
        mde: args.mde,
        horizon: args.horizon,
        rows: seen.arms.iter().map(|(_, units)| units).sum(),
    };

    report.hygiene = findings(&seen.hygiene, &report);
    report.verdicts = decide(&report, &tester);
    Ok(report)
}

/// Those of the data, and those of the way they are looked at.
fn findings(data: &[Finding], report: &Report<'_>) -> Vec<Finding> {
    // The sample ratio is judged at the threshold that was asked for.
    let mismatch = report.srm().filter(|_| report.mismatches()).map(|p_value| Finding {
        id: FindingId::SampleRatio.as_str(),
        text: format!(
            "sample ratio mismatch: the variant sizes do not match the traffic split (p = {}), so the results \
             are unreliable",
            p_text(p_value)
        ),
        blocks: true,
        arm: None,
    });

    let mut found: Vec<Finding> = mismatch.into_iter().collect();
    found.extend(
        data.iter()
            .filter(|finding| finding.id != FindingId::SampleRatio)
            .cloned(),
    );

    found.extend(few_units(report));
    let units = report
        .lines
        .first()
        .map_or(0.0, |line| line.control_units + line.treatment_units);

    match report.method {
        Method::Fixed => {
            let horizon = report.horizon.unwrap_or_default() as f64;
            found.extend(hygiene::peeking(units, horizon));
        }
        Method::Bayes => found.extend(of_method(report)),
        Method::Sequential | Method::Obf | Method::Exact => {}
    }

    found
}
