//! The fields of a status and an analysis that repeat parts of the result. Nothing is computed here.

use featureops_decision::analysis::winners_curse::planning_lift;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{
    AdjustmentStatus, ArmDecision, ArmVerdict, ContrastStatus, CovariateEffect, EffectEstimate,
    EffectResult, MetricCell, MetricResult, StatedSentence, VariantResult,
};

use super::outcome::Outcome;

fn ends(lower: Option<f64>, upper: Option<f64>) -> (f64, f64) {
    (
        lower.unwrap_or(f64::NEG_INFINITY),
        upper.unwrap_or(f64::INFINITY),
    )
}

impl Outcome {
    /// Every treatment's cell, with the indexes of its metric and its variant.
    fn cells(&self) -> impl Iterator<Item = ((usize, usize), &MetricResult, &MetricCell)> {
        self.found
            .result
            .metrics
            .iter()
            .enumerate()
            .flat_map(|(at, row)| {
                row.cells
                    .iter()
                    .enumerate()
                    .skip(1)
                    .map(move |(arm, cell)| ((at, arm), row, cell))
            })
    }

    pub fn contrasts(&self) -> Vec<ContrastStatus> {
        let contrast = |(place, row, cell): ((usize, usize), &MetricResult, &MetricCell)| {
            let metric = row.metric.as_ref()?;
            let base = row.cells.first()?.mean?;
            let difference = cell.difference.or(Some(cell.mean? - base))?;
            let (lower, upper) = ends(cell.difference_lower, cell.difference_upper);
            let (relative_lower, relative_upper) = cell
                .lift
                .map(|_| ends(cell.lift_lower, cell.lift_upper))
                .unzip();

            let role = match metric.role() {
                Role::Primary => "primary",
                Role::Guardrail => "guardrail",
                Role::Secondary | Role::Unspecified => "secondary",
            };

            Some(ContrastStatus {
                variant: cell.variant.clone(),
                metric: metric.metric.clone(),
                difference,
                standard_error: cell.standard_error(),
                lower,
                upper,
                relative: cell.lift.or((base != 0.0).then(|| difference / base.abs())),
                role: role.to_owned(),
                adjustment: self.adjustment(place, cell),
                relative_lower,
                relative_upper,
            })
        };

        self.cells().filter_map(contrast).collect()
    }

    fn adjustment(
        &self,
        (metric, arm): (usize, usize),
        cell: &MetricCell,
    ) -> Option<AdjustmentStatus> {
        let declared = &self.inputs.covariates;
        let theta = self.found.theta(metric, arm);
        if declared.is_empty() && theta.is_empty() {
            return None;
        }
        let (difference, standard_error, (lower, upper)) = self.found.unadjusted(metric, arm)?;

        // The history puts the users' own past first.
        let past = (theta.len() > declared.len()).then(|| "(past)".to_owned());
        let names = past
            .into_iter()
            .chain(declared.iter().map(|covariate| covariate.attribute.clone()));
        Some(AdjustmentStatus {
            difference,
            standard_error,
            lower,
            upper,
            relative: cell.unadjusted_lift.or(cell.lift),
            decides: if theta.is_empty() {
                "unadjusted"
            } else {
                "adjusted"
            }
            .to_owned(),
            covariates: names
                .zip(theta)
                .map(|(attribute, theta)| CovariateEffect {
                    attribute,
                    theta: *theta,
                })
                .collect(),
            variance_reduction: cell.variance_reduction(),
        })
    }

    pub fn verdicts(&self) -> Vec<ArmVerdict> {
        let verdict = |(arm, variant_result): (usize, &VariantResult)| ArmVerdict {
            variant: variant_result.variant.clone(),
            verdict: variant_result.verdict.clone(),
            reason: variant_result.text.clone(),
            early: self.found.is_early_for(arm),
        };
        (1..)
            .zip(&self.found.result.variants)
            .map(verdict)
            .collect()
    }

    /// Gives a report of the sequential test the result's intervals and p-values.
    pub fn restate(&self, results: &mut [EffectResult], alpha: f64) {
        for ((metric, arm), row, cell) in self.cells() {
            let name = row.metric.as_ref().map_or("", |metric| &metric.metric);
            let Some(effect_result) = results
                .iter_mut()
                .find(|result| result.metric == name && result.variant == cell.variant)
            else {
                continue;
            };

            let log10_p_value =
                self.found.ln_p(metric, arm).unwrap_or(0.0) / std::f64::consts::LN_10;
            let p_value = cell.p_value.unwrap_or(1.0);
            for (estimate, (lower, upper)) in [
                (
                    &mut effect_result.relative,
                    ends(cell.lift_lower, cell.lift_upper),
                ),
                (
                    &mut effect_result.absolute,
                    ends(cell.difference_lower, cell.difference_upper),
                ),
            ] {
                if let Some(estimate) = estimate
                    .as_mut()
                    .filter(|estimate| estimate.undefined.is_empty())
                {
                    *estimate = EffectEstimate {
                        lower,
                        upper,
                        p_value,
                        log10_p_value,
                        ..std::mem::take(estimate)
                    };
                }
            }

            effect_result.adjusted_p_value = cell.adjusted_p_value.unwrap_or(1.0);
            effect_result.believed_among_all = effect_result.adjusted_p_value < alpha;
            effect_result.lift_after_selection = planning_lift(cell);
        }
    }

    /// The result's verdict on a treatment, with its sentences.
    pub fn decision(&self, arm: usize, variant_result: &VariantResult) -> ArmDecision {
        let result = &self.found.result;
        let verdict = Verdict::from_str_name(&variant_result.verdict.to_ascii_uppercase())
            .unwrap_or_default();
        let label = match (variant_result.reading(), verdict) {
            (Reading::Mixed, _) => "Mixed result",
            (_, Verdict::Ship) => "Ship",
            (_, Verdict::Kill) => "Kill",
            (_, Verdict::Blocked) => "Blocked",
            (_, Verdict::Iterate) => "Iterate",
            (Reading::Early, _) => "Early result",
            (_, Verdict::KeepRunning | Verdict::Unspecified) => "Keep running",
        };

        let metrics = result.metrics.iter().filter_map(|row| row.metric.as_ref());
        let statistics: Vec<String> = metrics
            .map(|metric| format!("{}.{}", metric.metric, variant_result.variant))
            .collect();
        let texts = std::iter::once(format!("{label}: {}", variant_result.text))
            .chain(result.notes.iter().map(|note| note.text.clone()));
        ArmDecision {
            variant: variant_result.variant.clone(),
            verdict: verdict.into(),
            narrative: texts
                .map(|text| StatedSentence {
                    text,
                    statistics: statistics.clone(),
                })
                .collect(),
            early: self.found.is_early_for(arm),
        }
    }

    /// Whether the result's verdict holds under any test: too early, mixed, or stopped by a guardrail.
    pub fn overrides_other_tests(&self, arm: usize, variant_result: &VariantResult) -> bool {
        let primary = self
            .found
            .result
            .metrics
            .first()
            .and_then(|row| row.cells.get(arm));
        let is_guardrail_kill = variant_result.reading() == Reading::Worse
            && primary.is_none_or(|cell| cell.reading() != Reading::Worse);
        self.found.is_early_for(arm)
            || variant_result.reading() == Reading::Mixed
            || is_guardrail_kill
    }
}
