//! A result for messages that have none, such as the summaries that an older release stored.

use std::borrow::Cow;

use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{
    ArmDecision, ArmVerdict, EffectResult, ExperimentAnalysis, ExperimentResult, ExperimentStatus,
    MetricCell, MetricResult, PhaseResult, ResultMetric, ResultNote, VariantResult,
};

use crate::results::{ADJUSTED_MEANS, narrative, primary_contrast};

/// The reading that a verdict stands for, in a stored summary or in memory.
#[must_use]
pub fn reading_of(verdict: &str, early: bool) -> Reading {
    match VerdictWord::of(verdict) {
        Some(VerdictWord::Blocked) => Reading::Blocked,
        Some(VerdictWord::Kill | VerdictWord::Worse) => Reading::Worse,
        Some(VerdictWord::Mixed) => Reading::Mixed,
        _ if early => Reading::Early,
        Some(VerdictWord::Ship | VerdictWord::Better) => Reading::Better,
        _ => Reading::Inconclusive,
    }
}

fn variant_of(arm: &ArmVerdict) -> VariantResult {
    VariantResult {
        variant: arm.variant.clone(),
        reading: reading_of(&arm.verdict, arm.early).into(),
        verdict: arm.verdict.clone(),
        text: arm.reason.clone(),
        ..Default::default()
    }
}

/// The status' result. It is empty if the node could not compute one.
#[must_use]
pub fn of_status(status: &ExperimentStatus) -> Cow<'_, ExperimentResult> {
    status
        .result
        .as_ref()
        .map_or_else(Cow::default, Cow::Borrowed)
}

fn of_verdicts(verdicts: &[ArmVerdict]) -> ExperimentResult {
    let variants: Vec<_> = verdicts.iter().map(variant_of).collect();
    let leader = variants
        .iter()
        .find(|variant| variant.verdict == VerdictWord::Ship)
        .or(variants.first())
        .cloned()
        .unwrap_or_default();
    ExperimentResult {
        reading: leader.reading,
        variant: leader.variant,
        headline: leader.text,
        variants,
        ..Default::default()
    }
}

/// The phase's result. The fallback has only the primary metric's lifts.
#[must_use]
pub fn of_phase(phase: &PhaseResult) -> Cow<'_, ExperimentResult> {
    if let Some(result) = &phase.result {
        return Cow::Borrowed(result);
    }
    let cells = phase.arms.iter().map(|arm| {
        let contrast = primary_contrast(phase, &arm.variant)
            .cloned()
            .unwrap_or_default();
        MetricCell {
            variant: arm.variant.clone(),
            users: arm.units,
            lift: contrast.relative,
            lift_lower: contrast.relative_lower,
            lift_upper: contrast.relative_upper,
            ..Default::default()
        }
    });

    let metrics = vec![MetricResult {
        cells: cells.collect(),
        ..Default::default()
    }];

    Cow::Owned(ExperimentResult {
        metrics,
        ..of_verdicts(&phase.decisions)
    })
}

/// The analysis' result. The fallback has adjusted means, and no totals.
#[must_use]
pub fn of_analysis(analysis: &ExperimentAnalysis) -> Cow<'_, ExperimentResult> {
    if let Some(result) = &analysis.result {
        return Cow::Borrowed(result);
    }
    let verdict = |arm: &ArmDecision| ArmVerdict {
        variant: arm.variant.clone(),
        verdict: arm.verdict().as_str_name().to_ascii_lowercase(),
        reason: narrative(arm, analysis.follow_up.as_ref())
            .first()
            .map(|sentence| sentence.text.clone())
            .unwrap_or_default(),
        early: arm.early,
    };

    let note = |id: &str, text: &str, blocks| ResultNote {
        id: id.to_owned(),
        text: text.to_owned(),
        blocks,
    };

    let metrics = analysis
        .results
        .chunk_by(|a, b| a.metric == b.metric)
        .enumerate();

    let follow_up = analysis
        .follow_up
        .iter()
        .map(|follow_up| note("follow_up", &follow_up.text, false));

    Cow::Owned(ExperimentResult {
        metrics: metrics
            .filter_map(|(index, effects)| metric_of(analysis, effects, index == 0))
            .collect(),
        warnings: analysis
            .hygiene
            .iter()
            .map(|finding| note(&finding.id, &finding.text, finding.blocks))
            .collect(),
        notes: follow_up
            .chain(
                analysis
                    .results
                    .first()
                    .map(|_| note("adjusted", ADJUSTED_MEANS, false)),
            )
            .collect(),
        ..of_verdicts(&analysis.decisions.iter().map(verdict).collect::<Vec<_>>())
    })
}

fn metric_of(
    analysis: &ExperimentAnalysis,
    effects: &[EffectResult],
    is_primary: bool,
) -> Option<MetricResult> {
    let first = effects.first()?;
    let cell = |variant: &str, users: f64, mean: f64| MetricCell {
        variant: variant.to_owned(),
        users: users as u64,
        total: f64::NAN,
        mean: (users > 0.0).then_some(mean),
        ..Default::default()
    };

    let treatment = |effect: &EffectResult| {
        let lift = effect
            .relative
            .as_ref()
            .filter(|relative_effect| relative_effect.undefined.is_empty());

        let decision = analysis
            .decisions
            .iter()
            .find(|arm| arm.variant == effect.variant);

        let verdict = decision
            .map(|arm| arm.verdict().as_str_name().to_ascii_lowercase())
            .unwrap_or_default();
        let clear =
            lift.filter(|lift| effect.believed_among_all && (lift.lower > 0.0 || lift.upper < 0.0));
        let reading = match (
            reading_of(&verdict, decision.is_some_and(|arm| arm.early)),
            clear,
        ) {
            (whole @ (Reading::Blocked | Reading::Early), _) => whole,
            (Reading::Inconclusive, _) if is_primary => Reading::Inconclusive,
            (_, Some(clear_lift)) if (clear_lift.estimate < 0.0) == effect.lower_is_better => {
                Reading::Better
            }
            (_, Some(_)) => Reading::Worse,
            (_, None) => Reading::Inconclusive,
        };

        MetricCell {
            reading: reading.into(),
            lift: lift.map(|lift| lift.estimate),
            lift_lower: lift.map(|lift| lift.lower),
            lift_upper: lift.map(|lift| lift.upper),
            ..cell(
                &effect.variant,
                effect.treatment_units,
                effect.treatment_mean,
            )
        }
    };

    let role = match first.guardrail_margin {
        _ if is_primary => Role::Primary,
        Some(_) => Role::Guardrail,
        None => Role::Secondary,
    };

    let metric = ResultMetric {
        metric: first.metric.clone(),
        role: role.into(),
        form: if first.kind == "proportion" {
            Form::Proportion
        } else {
            Form::Mean
        }
        .into(),
        lower_is_better: first.lower_is_better,
        limit: first.guardrail_margin(),
        ..Default::default()
    };

    let control = cell(
        &analysis.arms.first()?.variant,
        first.control_units,
        first.control_mean,
    );

    let cells = std::iter::once(control)
        .chain(effects.iter().map(treatment))
        .collect();
    Some(MetricResult {
        metric: Some(metric),
        cells,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::arm_decision::Verdict;
    use featureops_proto::v1::{AnalyzedArm, EffectEstimate};

    use super::*;
    use crate::internal::result::row_of;

    #[test]
    fn a_stored_analysis_claims_no_more_than_its_verdict() {
        let effect = EffectResult {
            metric: "purchase".into(),
            kind: "proportion".into(),
            variant: "on".into(),
            treatment_units: 300.0,
            treatment_mean: 0.186,
            relative: Some(EffectEstimate {
                estimate: 0.2,
                lower: 0.1,
                upper: 0.3,
                ..Default::default()
            }),
            believed_among_all: true,
            ..Default::default()
        };

        for (verdict, early, expected) in [
            (Verdict::Ship, false, Reading::Better),
            (Verdict::KeepRunning, false, Reading::Inconclusive),
            (Verdict::KeepRunning, true, Reading::Early),
        ] {
            let analysis = ExperimentAnalysis {
                arms: vec![AnalyzedArm::default()],
                results: vec![effect.clone()],
                decisions: vec![ArmDecision {
                    variant: "on".into(),
                    verdict: verdict.into(),
                    early,
                    ..Default::default()
                }],
                ..Default::default()
            };

            let result = of_analysis(&analysis);
            let row = row_of(&result.metrics[0], "on").unwrap();
            assert_eq!([result.reading(), row.reading], [expected; 2]);
            assert_eq!(
                [row.value, row.counts, row.interval],
                ["18.60%", "300 users", "+10.0% to +30.0%"]
            );
        }
    }
}
