//! The file's own numbers, computed as a textbook would, and the node's beside them.
//!
//! Per arm: n, mean. Against control: the difference of means and its standard error, sqrt(v_a / n_a + v_c / n_c) with
//! v = p (1 - p) for a proportion and the sample variance (n - 1) for a mean. The node combines contrasts within time
//! strata; with one stratum that is the same quantity, with several it is another one and is shown, not compared.

use featureops_proto::v1;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{count_text, number_text};

use super::source::{Kind, Source};
use super::units::Unit;

/// Relative difference from which on two numbers are not the same.
const TOLERANCE: f64 = 1e-6;

/// One arm under one metric.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Moments {
    units: u64,
    sum: f64,
    mean: f64,
    /// The sum of squared deviations from the mean.
    squares: f64,
}

impl Moments {
    /// Welford's update. A plain sum of squares loses digits exactly where they are compared.
    fn add(&mut self, value: f64) {
        let deviation = value - self.mean;
        self.units += 1;
        self.sum += value;
        self.mean = self.sum / self.units as f64;
        self.squares += deviation * (value - self.mean);
    }

    fn variance_of_mean(&self, kind: Kind) -> f64 {
        let units = self.units as f64;
        match kind {
            Kind::Proportion => self.mean * (1.0 - self.mean) / units,
            Kind::Mean => self.squares / (units - 1.0).max(1.0) / units,
        }
    }
}

/// The file's numbers, by outcome and arm.
#[derive(Debug)]
pub struct Analysis(Vec<Vec<Moments>>);

impl Analysis {
    pub fn new(source: &Source) -> Self {
        Self(vec![
            vec![Moments::default(); source.arms.len()];
            source.outcomes.len()
        ])
    }

    pub fn add(&mut self, source: &Source, unit: &Unit) {
        let Some(arm) = source.arms.iter().position(|arm| *arm == unit.arm) else {
            return;
        };
        for ((arms, outcome), total) in self.0.iter_mut().zip(&source.outcomes).zip(&unit.totals) {
            if let Some(moments) = arms.get_mut(arm) {
                moments.add(match outcome.kind {
                    Kind::Proportion => f64::from(u8::from(total.success)),
                    Kind::Mean => total.sum,
                });
            }
        }
    }
}

/// A number of the node beside the file's.
#[derive(Debug, Clone, PartialEq)]
struct Pair {
    metric: String,
    arm: String,
    what: &'static str,
    node: f64,
    file: f64,
    /// Whether they must agree.
    compared: bool,
}

impl Pair {
    fn agrees(&self) -> bool {
        let size = self.node.abs().max(self.file.abs());
        // Below 1e-12 both are nothing. What is not finite is no number to agree with.
        !self.compared
            || size.is_finite() && (self.node - self.file).abs() <= TOLERANCE * size + 1e-12
    }
}

/// All pairs.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    units: u64,
    strata: u64,
    /// Whether the node estimates the variances of means from groups of units.
    compacted: bool,
    pairs: Vec<Pair>,
}

impl Comparison {
    #[must_use]
    pub fn new(source: &Source, expected: &Analysis, status: &v1::ExperimentStatus) -> Self {
        let mut pairs = Vec::new();
        for (place, arm) in source.arms.iter().enumerate() {
            let theirs = status.arms.iter().find(|theirs| &theirs.variant == arm);
            for (outcome, cells) in source.outcomes.iter().zip(&expected.0) {
                let Some(ours) = cells.get(place) else {
                    continue;
                };
                let totals = theirs.and_then(|arm_totals| {
                    arm_totals
                        .metrics
                        .iter()
                        .find(|metric_totals| metric_totals.metric == outcome.metric)
                });

                let mut pair = |what, node: Option<f64>, file| {
                    let node = node.unwrap_or(f64::NAN);
                    pairs.push(Pair {
                        metric: outcome.metric.clone(),
                        arm: arm.clone(),
                        what,
                        node,
                        file,
                        compared: true,
                    });
                };

                pair(
                    "units",
                    theirs.map(|arm_totals| arm_totals.units as f64),
                    ours.units as f64,
                );

                // An arm without units has no mean to compare.
                if ours.units > 0 {
                    pair(
                        "mean",
                        totals.map(|metric_totals| metric_totals.mean),
                        ours.mean,
                    );
                }
            }
        }

        for (outcome, cells) in source.outcomes.iter().zip(&expected.0) {
            let Some(control) = cells.first() else {
                continue;
            };
            for (arm, ours) in source.arms.iter().zip(cells).skip(1) {
                if ours.units == 0 || control.units == 0 {
                    continue;
                }
                let found = status
                    .contrasts
                    .iter()
                    .find(|contrast| &contrast.variant == arm && contrast.metric == outcome.metric);

                // A file has no past, by which the node adjusts when it knows the users.
                let found = found.map(|contrast| match &contrast.adjustment {
                    Some(plain) => (plain.difference, plain.standard_error),
                    None => (contrast.difference, contrast.standard_error),
                });

                let error = (ours.variance_of_mean(outcome.kind)
                    + control.variance_of_mean(outcome.kind))
                .sqrt();

                // A mean's variance takes two units, and is only an estimate once the node has compacted the sums.
                let spread = outcome.kind == Kind::Proportion
                    || (ours.units.min(control.units) > 1 && !status.folded);
                for (what, node, file, known) in [
                    (
                        "difference",
                        found.map(|estimate| estimate.0),
                        ours.mean - control.mean,
                        true,
                    ),
                    (
                        "standard error",
                        found.map(|estimate| estimate.1),
                        error,
                        spread,
                    ),
                ] {
                    pairs.push(Pair {
                        metric: outcome.metric.clone(),
                        arm: arm.clone(),
                        what,
                        node: node.unwrap_or(f64::NAN),
                        file,
                        compared: known && status.strata <= 1,
                    });
                }
            }
        }

        Self {
            units: source.units,
            strata: status.strata,
            compacted: status.folded,
            pairs,
        }
    }

    #[must_use]
    pub fn agrees(&self) -> bool {
        self.pairs.iter().all(Pair::agrees)
    }

    /// One line a number that differs.
    #[must_use]
    pub fn differences(&self) -> Vec<String> {
        self.pairs
            .iter()
            .filter(|pair| !pair.agrees())
            .map(|pair| {
                format!(
                    "{} {} {}: node {}, file {}",
                    pair.metric, pair.arm, pair.what, pair.node, pair.file
                )
            })
            .collect()
    }

    pub fn describe(&self, page: &mut Page) {
        page.heading("Results from the node and from the file");
        page.list(&self.pairs, "nothing to compare", |pair| {
            let (word, tone) = match (pair.compared, pair.agrees()) {
                (false, _) => ("not compared", Tone::Faint),
                (true, true) => ("agrees", Tone::Good),
                (true, false) => ("DIFFERS", Tone::Bad),
            };

            let show = |number: f64| {
                if pair.what == "units" && number.is_finite() {
                    count_text(number as u64)
                } else {
                    number_text(number)
                }
            };

            [
                ("METRIC", Cell::new(&pair.metric)),
                ("VARIANT", Cell::new(&pair.arm)),
                ("NUMBER", Cell::new(pair.what)),
                ("NODE", Cell::number(show(pair.node))),
                ("FILE", Cell::number(show(pair.file))),
                ("", Cell::new(word).tone(tone)),
            ]
        });

        if self.strata > 1 {
            page.line(
                Tone::Plain,
                format!(
                    "the node stratifies by {} time periods, so its effects differ from the file's pooled \
                 ones",
                    self.strata
                ),
            );
        }

        if self.compacted {
            let text = "the node compacted its per-user sums to stay within its memory budget, so its standard \
                        errors of means are estimates";
            page.line(Tone::Plain, text);
        }

        if self.agrees() {
            page.line(
                Tone::Good,
                format!("agrees: {} users, to 1e-6", count_text(self.units)),
            );
        }
    }

    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        let numbers: Vec<_> = self
            .pairs
            .iter()
            .map(|pair| {
                serde_json::json!({
                    "metric": pair.metric, "arm": pair.arm, "number": pair.what,
                    "node": pair.node, "file": pair.file,
                    "compared": pair.compared, "agrees": pair.agrees(),
                })
            })
            .collect();
        serde_json::json!({ "agrees": self.agrees(), "units": self.units, "strata": self.strata, "numbers": numbers })
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::source;
    use super::*;

    const TEXT: &str =
        "user,arm,kept,spent\nu1,a,1,1\nu2,a,0,3\nu3,b,1,2\nu4,b,1,\nu4,b,0,6\nu5,b,0,1\n";

    fn compare(status: &v1::ExperimentStatus) -> Comparison {
        let (source, grouped) =
            source(TEXT, &["--arm-column", "arm", "--outcome", "spent=spent"]).unwrap();
        let mut analysis = Analysis::new(&source);
        grouped
            .units
            .for_each(|unit| analysis.add(&source, &unit.unwrap()));
        Comparison::new(&source, &analysis, status)
    }

    fn status(second: f64) -> v1::ExperimentStatus {
        let arm = |variant: &str, units, kept: f64, spent: f64| v1::ArmStatus {
            variant: variant.into(),
            units,
            metrics: [("kept", kept), ("spent", spent)]
                .map(|(metric, mean)| v1::MetricTotals {
                    metric: metric.into(),
                    total: 0.0,
                    mean,
                    ..Default::default()
                })
                .to_vec(),
            ..v1::ArmStatus::default()
        };

        let contrast = |metric: &str, difference, standard_error| v1::ContrastStatus {
            variant: "b".into(),
            metric: metric.into(),
            difference,
            standard_error,
            ..v1::ContrastStatus::default()
        };

        v1::ExperimentStatus {
            arms: vec![arm("a", 2, 0.5, 2.0), arm("b", 3, 2.0 / 3.0, second)],
            contrasts: vec![
                // p (1 - p) / n: 1/8 and 2/27.
                contrast("kept", 1.0 / 6.0, (1.0 / 8.0 + 2.0 / 27.0_f64).sqrt()),
                // Values 1, 3 and 2, 6, 1: variances 2 and 7, so 2/2 and 7/3.
                contrast("spent", 1.0, (1.0 + 7.0 / 3.0_f64).sqrt()),
            ],
            strata: 1,
            ..v1::ExperimentStatus::default()
        }
    }

    #[test]
    fn textbook_numbers_agree_with_hand_computed_ones() {
        let comparison = compare(&status(3.0));
        assert!(comparison.agrees(), "{:?}", comparison.differences());
        let mut page = Page::new(false);
        comparison.describe(&mut page);
        assert!(page.into_text().ends_with("agrees: 5 users, to 1e-6\n"));
    }

    #[test]
    fn standard_errors_of_compacted_sums_are_not_compared() {
        let mut status = status(3.0);
        status.contrasts[1].standard_error *= 1.02;
        assert!(!compare(&status).agrees());
        status.folded = true;
        assert!(compare(&status).agrees());
        status.contrasts[1].difference *= 1.02;
        assert!(!compare(&status).agrees());
    }

    #[test]
    fn a_difference_above_the_tolerance_is_named() {
        let comparison = compare(&status(3.000_01));
        assert_eq!(
            comparison.differences(),
            ["spent b mean: node 3.00001, file 3"]
        );
        // What overflows agrees with nothing.
        let infinite = Pair {
            file: f64::INFINITY,
            ..comparison.pairs[0].clone()
        };
        assert!(!infinite.agrees());
        // A number the node does not give never agrees.
        let comparison = compare(&v1::ExperimentStatus::default());
        assert!(!comparison.agrees());
    }
}
