//! `--discover`: segments of a file in which the effect on the first metric differs, as messages: the same that a live experiment's
//! search has, on the same page.

use featureops_decision::analysis::segments::{
    Against, Discovery, Finding, Search, SearchError, Units, discover,
};
use featureops_decision::special::normal_cdf;
use featureops_proto::v1::{SegmentCondition, SegmentConfirmation, SegmentFinding, SegmentSearch};
use serde_json::{Value, json};

use super::balance::unequal_spread;
use super::metrics::Metric;
use super::ratios;
use super::report::Report;
use super::sample::Named;

/// Findings of one arm that are told.
pub const TOLD_MAX: usize = 20;
const MIN_ERROR: f64 = 1e-9;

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
#[must_use]
pub fn control_mean(units: &Units) -> Option<f64> {
    let of_control = units
        .outcomes
        .iter()
        .zip(&units.treated)
        .filter(|(_, is_treated)| !**is_treated);
    let users = of_control.clone().count();

    (users > 0).then(|| of_control.map(|(outcome, _)| outcome).sum::<f64>() / users as f64)
}

/// Removes the dimensions that differ between the two variants, and returns their names.
fn leave_out_changed(units: &mut Units, threshold: f64) -> Vec<String> {
    let threshold = threshold / units.dimensions.len().max(1) as f64;
    let dimensions = std::mem::take(&mut units.dimensions);
    let columns = std::mem::take(&mut units.codes);
    let mut changed = Vec::new();

    for (dimension, codes) in dimensions.into_iter().zip(columns) {
        let mut counts = vec![[0_u64; 2]; dimension.values.len()];
        for (code, is_treated) in codes.iter().zip(&units.treated) {
            if let Some([control, treated]) = counts.get_mut(usize::from(*code)) {
                *control += u64::from(!is_treated);
                *treated += u64::from(*is_treated);
            }
        }

        if unequal_spread(counts, threshold).is_some() {
            changed.push(dimension.name);
        } else {
            units.dimensions.push(dimension);
            units.codes.push(codes);
        }
    }

    changed
}

/// The difference between the variants' means or ratios among some units, and its standard error by the delta method.
fn plain_difference(
    units: &Units,
    denominators: Option<&[f64]>,
    is_chosen: impl Fn(usize) -> bool,
) -> Option<(f64, f64)> {
    let denominator = |at: usize| {
        denominators
            .and_then(|all| all.get(at))
            .map_or(1.0, |value| *value)
    };
    let ratio_and_variance = |wanted: bool| {
        let rows: Vec<(f64, f64)> = (units.outcomes.iter().zip(&units.treated).enumerate())
            .filter(|(at, (_, is_treated))| **is_treated == wanted && is_chosen(*at))
            .map(|(at, (outcome, _))| (*outcome, denominator(at)))
            .collect();
        let count = rows.len() as f64;
        let total: f64 = rows.iter().map(|(_, below)| below).sum();
        let ratio = rows.iter().map(|(above, _)| above).sum::<f64>() / total;
        let squares: f64 = rows
            .iter()
            .map(|(above, below)| (above - ratio * below).powi(2))
            .sum();

        (rows.len() > 1 && total > 0.0)
            .then(|| (ratio, squares / (total * total) * count / (count - 1.0)))
    };
    let (control, control_variance) = ratio_and_variance(false)?;
    let (treated, treated_variance) = ratio_and_variance(true)?;

    Some((
        treated - control,
        (control_variance + treated_variance).sqrt(),
    ))
}

/// A finding is tested on half of the units. Its figures become those of all units, as a breakdown shows them.
///
/// The search only approximates a ratio, so its finding must also differ from the other units in those figures, at
/// Bonferroni's level for all candidates.
fn with_plain_effects(
    mut finding: Finding,
    (units, denominators): (&Units, Option<&[f64]>),
    candidates: u64,
    alpha: f64,
) -> Option<Finding> {
    let locate = |(name, value): &(String, String)| {
        let mut columns = units.dimensions.iter().zip(&units.codes);
        let (dimension, codes) = columns.find(|(dimension, _)| dimension.name == *name)?;
        let code = dimension.values.iter().position(|known| known == value)?;
        Some((codes, u16::try_from(code).ok()?))
    };
    let conditions: Vec<(&Vec<u16>, u16)> = finding
        .conditions
        .iter()
        .map(locate)
        .collect::<Option<_>>()?;
    let is_inside = |at: usize| {
        conditions
            .iter()
            .all(|(codes, code)| codes.get(at) == Some(code))
    };

    let (effect, error) = plain_difference(units, denominators, is_inside)?;
    let (others, others_error) = plain_difference(units, denominators, |at| !is_inside(at))?;

    if denominators.is_some() {
        // Where every event of a group has the same value, only rounding errors are left.
        let z = (effect - others).abs() / error.hypot(others_error).max(MIN_ERROR);
        let p_value = 2.0 * normal_cdf(-z) * candidates as f64;
        if p_value > alpha {
            return None;
        }
        finding.against = Against::Others;
        finding.adjusted_p = finding.adjusted_p.max(p_value);
    }

    Some(Finding {
        effect,
        error,
        others,
        ..finding
    })
}

/// The search of a file and of a live experiment, for one variant against control.
///
/// For a ratio, the units' outcomes are the numerators that belong to `denominators`.
/// It also returns the dimensions that it left out, because they differ between the variants at `threshold`.
///
/// # Errors
/// Inconsistent columns, or numbers outside their range.
pub fn search_pair(
    mut units: Units,
    denominators: Option<&[f64]>,
    search: Search,
    threshold: f64,
) -> Result<(Discovery, Vec<String>), SearchError> {
    let changed = leave_out_changed(&mut units, threshold);
    let mut found = match denominators {
        None => discover(&units, search)?,
        Some(denominators) => {
            let linear = Units {
                outcomes: ratios::residuals(&units, denominators),
                ..units.clone()
            };
            discover(&linear, search)?
        }
    };

    let candidates = found.candidates;
    found.findings = found
        .findings
        .into_iter()
        .filter_map(|finding| {
            with_plain_effects(finding, (&units, denominators), candidates, search.alpha)
        })
        .collect();

    Ok((found, changed))
}

/// Why no segment was tested, given the dimensions that were left out.
#[must_use]
pub fn nothing_searched(changed: &[String]) -> String {
    match changed.first() {
        Some(name) => format!(
            "{name} differs between the variants, so its segments are not comparable, and no other segment has enough users"
        ),
        None => TOO_FEW.to_owned(),
    }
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
    let treatments = report.arms.len().saturating_sub(1).max(1) as f64;
    let alpha = report.alpha / treatments;
    let mut changed_columns = Vec::new();
    for (at, (arm, _)) in report.arms.iter().enumerate().skip(1) {
        let (units, denominators) = named.pair_with_denominators(at);
        answer.is_rate = metric.kind == crate::metrics::Kind::Proportion;
        answer.control_mean =
            control_mean(&units).filter(|_| metric.kind.adjusts() && denominators.is_none());
        let treated = units.treated.iter().filter(|treated| **treated).count();
        let treated_share = treated as f64 / units.treated.len().max(1) as f64;
        let search = Search {
            treated_share,
            alpha,
            steady: true,
        };
        let threshold = report.srm_threshold / treatments;
        match search_pair(units, denominators.as_deref(), search, threshold) {
            Ok((found, changed)) => {
                changed_columns.extend(changed);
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
        answer.unavailable = nothing_searched(&changed_columns);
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
