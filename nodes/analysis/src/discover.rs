//! `--discover`: segments of a file in which the effect on the first metric differs, as messages: the same that a live experiment's
//! search has, on the same page.

use featureops_decision::analysis::segments::{Against, Finding, Search, discover};
use featureops_proto::v1::{SegmentCondition, SegmentConfirmation, SegmentFinding, SegmentSearch};
use serde_json::{Value, json};

use super::metrics::Metric;
use super::report::Report;
use super::sample::Named;

/// Findings of one arm that are told.
pub const TOLD_MAX: usize = 20;

/// A finding without what would confirm it.
#[must_use]
pub fn message_of(finding: &Finding, variant: &str, number: usize) -> SegmentFinding {
    let condition = |(attribute, value): &(String, String)| SegmentCondition {
        attribute: attribute.clone(),
        value: value.clone(),
    };
    SegmentFinding {
        id: format!("segment.{variant}.{number}"),
        variant: variant.to_owned(),
        conditions: finding.conditions.iter().map(condition).collect(),
        share: finding.share,
        effect: finding.effect,
        standard_error: finding.error,
        others_effect: finding.others,
        against_others: finding.against == Against::Others,
        adjusted_p_value: finding.adjusted_p,
        confirmation: None,
    }
}

/// The mean outcome of control's users. `None` if there are none.
#[doc(hidden)]
#[must_use]
pub fn control_mean(units: &featureops_decision::analysis::segments::Units) -> Option<f64> {
    let of_control = units
        .outcomes
        .iter()
        .zip(&units.treated)
        .filter(|(_, is_treated)| !**is_treated);
    let users = of_control.clone().count();

    (users > 0).then(|| of_control.map(|(outcome, _)| outcome).sum::<f64>() / users as f64)
}

/// Looks into the sample, for each arm against control.
#[must_use]
pub fn search(named: &Named, metric: &Metric, report: &Report<'_>) -> SegmentSearch {
    let mut answer = SegmentSearch {
        metric: metric.name.clone(),
        ..SegmentSearch::default()
    };

    if metric.kind.needs_order() {
        answer.unavailable = format!(
            "'{}' is a rank-based metric; segment search needs a proportion, mean or ratio as the primary \
             metric",
            metric.name
        );

        return answer;
    }

    if let Some(finding) = report.blocked(None) {
        answer.unavailable = format!("a data-quality check failed: {}", finding.text);
        return answer;
    }

    // Error shared over the arms.
    let alpha = report.alpha / report.arms.len().saturating_sub(1).max(1) as f64;
    for (at, (arm, _)) in report.arms.iter().enumerate().skip(1) {
        let units = named.pair(at);
        answer.is_rate = metric.kind == crate::metrics::Kind::Proportion;
        answer.control_mean = control_mean(&units).filter(|_| metric.kind.adjusts());
        let treated = units.treated.iter().filter(|treated| **treated).count();
        let treated_share = treated as f64 / units.treated.len().max(1) as f64;
        match discover(
            &units,
            Search {
                treated_share,
                alpha,
                steady: true,
            },
        ) {
            Ok(found) => {
                answer.units = answer.units.max(found.units);
                answer.candidates = answer.candidates.max(found.candidates);
                let told = found.findings.iter().take(TOLD_MAX).enumerate();
                answer
                    .findings
                    .extend(told.map(|(number, finding)| SegmentFinding {
                        confirmation: finding.confirm_units.map(|units| SegmentConfirmation {
                            units,
                            ..SegmentConfirmation::default()
                        }),
                        ..message_of(finding, arm, number + 1)
                    }));
            }
            Err(error) => answer.unavailable = format!("variant '{arm}': {error}"),
        }
    }

    if answer.candidates == 0 && answer.unavailable.is_empty() {
        answer.unavailable = TOO_FEW.to_owned();
    }
    answer
}

/// Where nothing could be looked at.
pub const TOO_FEW: &str = "no segment has enough users yet: each half of the sample needs 200 inside the segment and 200 outside";

/// The search as JSON.
#[must_use]
pub fn json(search: &SegmentSearch) -> Value {
    let finding = |finding: &SegmentFinding| {
        json!({
            "id": finding.id, "arm": finding.variant,
            "conditions": finding.conditions.iter()
                .map(|condition| json!({ "column": condition.attribute, "value": condition.value }))
                .collect::<Vec<_>>(),
            "share": finding.share, "effect": finding.effect, "standard_error": finding.standard_error,
            "others_effect": finding.others_effect, "against_others": finding.against_others,
            "adjusted_p_value": finding.adjusted_p_value,
            "confirm_units": finding.confirmation.as_ref().map(|confirmation| confirmation.units),
        })
    };
    json!({
        "exploratory": true, "metric": search.metric, "units": search.units, "candidates": search.candidates,
        "unavailable": if search.unavailable.is_empty() { None } else { Some(&search.unavailable) },
        "findings": search.findings.iter().map(finding).collect::<Vec<_>>(),
    })
}
