//! The report as a message, and the message as a report again: a client shows it with the page of a file's analysis.

use featureops_analysis::Method;
use featureops_analysis::compare::{Guard, Line};
use featureops_analysis::live::Question;
use featureops_analysis::metrics::{Kind, Metric};
use featureops_analysis::report::Report;
use featureops_analysis::tester::Scaled;
use featureops_analysis::verdict::{Sentence, Verdict};
use featureops_decision::analysis::bayes::Posterior;
use featureops_decision::analysis::effect::{Effect, Scale, Undefined};
use featureops_decision::analysis::frequentist::Test;
use featureops_decision::finding::Finding;
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::analyze_experiment_request::Method as Asked;
use featureops_proto::v1::arm_decision::Verdict as Word;
use featureops_proto::v1::{
    AnalyzedArm, ArmDecision, EffectEstimate, EffectResult, ExperimentAnalysis, HygieneFinding,
    StatedSentence,
};
use featureops_state::ExperimentView;
use featureops_text::format::count_text;

use super::traffic::Traffic;

/// Verdicts as the report words them.
const WORDS: [(&str, Word); 5] = [
    (VerdictWord::Ship.as_str(), Word::Ship),
    (VerdictWord::Iterate.as_str(), Word::Iterate),
    (VerdictWord::Kill.as_str(), Word::Kill),
    (VerdictWord::KeepRunning.as_str(), Word::KeepRunning),
    (VerdictWord::Blocked.as_str(), Word::Blocked),
];
const METHODS: [(Method, Asked); 4] = [
    (Method::Fixed, Asked::Fixed),
    (Method::Sequential, Asked::Sequential),
    (Method::Obf, Asked::ObrienFleming),
    (Method::Bayes, Asked::Bayesian),
];

/// The report as the API shows it, with how long it may still take.
#[must_use]
pub fn of(
    report: &Report<'_>,
    question: &Question,
    view: &ExperimentView,
    traffic: &Traffic,
) -> ExperimentAnalysis {
    let method = METHODS.iter().find(|(method, _)| *method == report.method);
    let results: Vec<EffectResult> = report
        .lines
        .iter()
        .map(|line| result(line, report, traffic))
        .collect();

    let decisions = report.verdicts.iter().map(decision);
    ExperimentAnalysis {
        name: view.experiment.name.clone(),
        state: view.experiment.state,
        method: method
            .map_or(Asked::Unspecified, |(_, asked)| *asked)
            .into(),
        alpha: report.alpha,
        minimum_effect: report.mde,
        horizon: question.horizon,
        arms: report
            .arms
            .iter()
            .map(|(variant, units)| AnalyzedArm {
                variant: (*variant).to_owned(),
                units: *units,
            })
            .collect(),
        sample_ratio_p: report.srm(),
        sample_ratio_threshold: report.srm_threshold,
        hygiene: report
            .hygiene
            .iter()
            .map(crate::insights::hygiene::message)
            .collect(),
        decisions: decisions.collect(),
        results,
        strata: view.strata.len() as u64,
        ..ExperimentAnalysis::default()
    }
}

fn result(line: &Line<'_>, report: &Report<'_>, traffic: &Traffic) -> EffectResult {
    let arm = report
        .arms
        .iter()
        .position(|(variant, _)| *variant == line.arm)
        .unwrap_or_default();

    let units_to_power = line.power.and_then(|(_, units)| units);
    EffectResult {
        id: line.id(),
        metric: line.metric.name.clone(),
        kind: match &line.metric.kind {
            Kind::Ratio(_) => "ratio".to_owned(),
            _ => line.metric.kind.word(),
        },
        variant: line.arm.to_owned(),
        lower_is_better: line.metric.lower_is_better,
        guardrail_margin: line.metric.guardrail,
        control_units: line.control_units,
        treatment_units: line.treatment_units,
        control_mean: line.control_mean,
        treatment_mean: line.treatment_mean,
        relative: Some(estimate(&line.relative)),
        absolute: Some(estimate(&line.absolute)),
        unadjusted_relative: line.unadjusted.map(|effect| EffectEstimate {
            estimate: effect.estimate,
            standard_error: effect.standard_error(),
            ..EffectEstimate::default()
        }),
        non_inferiority_p_value: line.guard.and_then(|guard| guard.p),
        non_inferior: line.guard.map(|guard| guard.kept),
        adjusted_p_value: line.adjusted_p,
        believed_among_all: line.believed,
        power: line.power.map(|(power, _)| power),
        units_to_power,
        days_left: units_to_power.and_then(|units| traffic.days_left(units, arm, 1.0)),
        lift_after_selection: line.lift_after_selection(),
    }
}

fn estimate(scaled: &Result<Scaled, Undefined>) -> EffectEstimate {
    let scaled = match scaled {
        Ok(scaled) => scaled,
        Err(undefined) => {
            return EffectEstimate {
                undefined: undefined.name().to_owned(),
                ..EffectEstimate::default()
            };
        }
    };

    let (lower, upper) = scaled.ends();
    EffectEstimate {
        estimate: scaled.estimate(),
        standard_error: scaled.effect.standard_error(),
        lower,
        upper,
        p_value: scaled.test.p_value(),
        log10_p_value: scaled.test.ln_p / std::f64::consts::LN_10,
        chance_to_win: scaled.belief.map(|belief| belief.chance_to_win),
        risk_control: scaled.belief.map(|belief| belief.risk_control),
        risk_treatment: scaled.belief.map(|belief| belief.risk_treatment),
        undefined: String::new(),
    }
}

fn decision(verdict: &Verdict) -> ArmDecision {
    let word = WORDS
        .iter()
        .find(|(word, _)| *word == verdict.decision)
        .map_or(Word::Unspecified, |(_, word)| *word);
    let narrative: Vec<StatedSentence> = verdict
        .sentences
        .iter()
        .map(|sentence| StatedSentence {
            text: sentence.text.clone(),
            statistics: sentence.statistics.clone(),
        })
        .collect();
    ArmDecision {
        variant: verdict.arm.clone(),
        verdict: word.into(),
        narrative,
        early: false,
    }
}

/// `12.5 days (9.8 to 17.2)`.
#[must_use]
pub fn days_text(left: &featureops_proto::v1::DaysLeft) -> String {
    let day = |days: f64| {
        if days >= 9.95 {
            count_text(days.round() as u64)
        } else {
            format!("{}", (days * 10.0).round() / 10.0)
        }
    };
    if left.days < 0.05 {
        return "about an hour or less".to_owned();
    }
    let days = day(left.days);
    match (left.lower > 0.0, left.upper.is_finite()) {
        (_, true) => format!("{days} days ({} to {})", day(left.lower), day(left.upper)),
        (true, false) => format!("{days} days (at least {})", day(left.lower)),
        (false, false) => format!("about {days} days"),
    }
}

/// What the results are about, for [`report_of`] to refer to.
#[must_use]
pub fn metrics_of(analysis: &ExperimentAnalysis) -> Vec<Metric> {
    let metric = |result: &EffectResult| Metric {
        name: result.metric.clone(),
        column: String::new(),
        kind: if result.kind == "proportion" {
            Kind::Proportion
        } else {
            Kind::Mean
        },
        lower_is_better: result.lower_is_better,
        guardrail: result.guardrail_margin,
        range: None,
    };
    analysis.results.iter().map(metric).collect()
}

/// The message as the report that its page is written from.
#[must_use]
pub fn report_of<'a>(analysis: &'a ExperimentAnalysis, metrics: &'a [Metric]) -> Report<'a> {
    let method = METHODS
        .iter()
        .find(|(_, asked)| *asked == analysis.method());
    let finding = |finding: &HygieneFinding| Finding {
        id: "",
        text: finding.text.clone(),
        blocks: finding.blocks,
        arm: None,
    };

    let verdict = |decision: &ArmDecision| Verdict {
        arm: decision.variant.clone(),
        decision: WORDS
            .iter()
            .find(|(_, word)| *word == decision.verdict())
            .map_or("unknown", |(text, _)| *text),
        sentences: decision
            .narrative
            .iter()
            .map(|said| Sentence {
                text: said.text.clone(),
                statistics: said.statistics.clone(),
            })
            .collect(),
    };

    let lines = analysis
        .results
        .iter()
        .zip(metrics)
        .map(|(result, metric)| line_of(result, metric));

    Report {
        arms: analysis
            .arms
            .iter()
            .map(|arm| (arm.variant.as_str(), arm.units))
            .collect(),
        planned: Vec::new(),
        ln_srm: analysis.sample_ratio_p.map(f64::ln),
        srm_threshold: analysis.sample_ratio_threshold,
        lines: lines.collect(),
        differences: Vec::new(),
        hygiene: analysis.hygiene.iter().map(finding).collect(),
        verdicts: analysis.decisions.iter().map(verdict).collect(),
        method: method.map_or(Method::Sequential, |(method, _)| *method),
        prior: false,
        over: false,
        alpha: analysis.alpha,
        mde: analysis.minimum_effect,
        horizon: Some(analysis.horizon),
        rows: analysis.arms.iter().map(|arm| arm.units).sum(),
    }
}

fn line_of<'a>(result: &'a EffectResult, metric: &'a Metric) -> Line<'a> {
    let scaled = |estimate: &Option<EffectEstimate>, scale| {
        let found = estimate.clone().unwrap_or_default();
        if !found.undefined.is_empty() {
            return Err(
                if found.undefined == Undefined::BaselineVariationZero.name() {
                    Undefined::BaselineVariationZero
                } else {
                    Undefined::ZeroNegativeVariance
                },
            );
        }

        let ln_p = found.log10_p_value * std::f64::consts::LN_10;
        Ok(Scaled {
            effect: Effect {
                estimate: found.estimate,
                variance: found.standard_error * found.standard_error,
                freedom: f64::INFINITY,
                units: result.control_units + result.treatment_units,
                baseline: result.control_mean,
                scale,
                theta: 0.0,
            },
            test: Test {
                lower: found.lower,
                upper: found.upper,
                ln_p,
            },
            belief: found.chance_to_win.map(|chance_to_win| Posterior {
                mean: found.estimate,
                sd: found.standard_error,
                lower: found.lower,
                upper: found.upper,
                chance_to_win,
                ln_chance_to_win: chance_to_win.ln(),
                risk_control: found.risk_control.unwrap_or_default(),
                risk_treatment: found.risk_treatment.unwrap_or_default(),
            }),
        })
    };

    Line {
        metric,
        arm: &result.variant,
        segment: None,
        control_units: result.control_units,
        treatment_units: result.treatment_units,
        control_mean: result.control_mean,
        treatment_mean: result.treatment_mean,
        // Verdicts come with the message.
        own_variance: 0.0,
        relative: scaled(&result.relative, Scale::Relative),
        absolute: scaled(&result.absolute, Scale::Absolute),
        unadjusted: None,
        guard: result.non_inferior.map(|kept| Guard {
            kept,
            p: result.non_inferiority_p_value,
        }),
        adjusted_p: result.adjusted_p_value,
        believed: result.believed_among_all,
        power: result.power.map(|power| (power, result.units_to_power)),
    }
}
