//! Effects in the reader's terms: percentages, percentage points, and amounts per month.

use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{
    ExperimentResult, PolicyStatus, SegmentCondition, SegmentFinding, SegmentSearch,
};

use super::result::{lift_text, metric_key};
use crate::format::{count_text, digits};

/// A size with three significant digits, such as `12,300` or `4.5`.
fn rounded(value: f64) -> String {
    let size = value.abs();
    if !(100.0..1e15).contains(&size) {
        return digits(size, 2);
    }

    let step = 10_f64.powf(size.log10().floor() - 2.0);
    count_text(((size / step).round() * step) as u64)
}

/// `+1.25 pp` for a rate, where pp stands for percentage points. Otherwise `+3.2`.
#[must_use]
pub fn difference_text(is_rate: bool, difference: f64) -> String {
    let sign = if difference > 0.0 { "+" } else { "" };

    if is_rate {
        format!("{:+.2} pp", 100.0 * difference)
    } else {
        format!("{sign}{}", digits(difference, 3))
    }
}

/// The lift to plan for, and what it is worth per month. `None` without a winner.
#[must_use]
pub fn gain_text(result: &ExperimentResult) -> Option<String> {
    let gain = result.expected_gain.as_ref()?;
    let primary = result.metrics.first()?;
    let plan = format!("Plan for {}", lift_text(gain.lift));
    let (Some(change), Some(lower), Some(upper), Some(users)) = (
        gain.monthly_change,
        gain.monthly_lower,
        gain.monthly_upper,
        gain.monthly_users,
    ) else {
        return Some(format!("{plan}."));
    };

    let key = metric_key(primary);
    let unit = if gain.unit.is_empty() {
        String::new()
    } else {
        format!("{} ", gain.unit)
    };
    let what = match (primary.metric.as_ref()?.form(), change > 0.0) {
        (Form::Proportion, true) => format!("more users with {key}"),
        (Form::Proportion, false) => format!("fewer users with {key}"),
        (_, true) => format!("{unit}more {key}"),
        (_, false) => format!("{unit}less {key}"),
    };

    Some(format!(
        "{plan}: about {} {what} a month (95% interval {} to {}), at {} new users a month.",
        rounded(change),
        rounded(lower.abs().min(upper.abs())),
        rounded(lower.abs().max(upper.abs())),
        rounded(users)
    ))
}

/// `country = DE and plan = (absent)`.
#[must_use]
pub fn conditions_text(finding: &SegmentFinding) -> String {
    let describe = |condition: &SegmentCondition| match condition.value.as_str() {
        "" => format!("{} = (absent)", condition.attribute),
        value => format!("{} = {value}", condition.attribute),
    };

    Vec::from_iter(finding.conditions.iter().map(describe)).join(" and ")
}

/// The warning on segments and uplift models of an early result.
pub const OPEN_WINDOWS: &str = "Some of these users have not completed the metric's window, so a variant that only makes a group act \
                                sooner looks like a gain. Look again once the result is no longer early.";

/// [`OPEN_WINDOWS`], if a search has found segments in an early result.
#[must_use]
pub fn segments_warning(
    analysis: &featureops_proto::v1::ExperimentAnalysis,
) -> Option<&'static str> {
    let has_findings = !analysis.segments.as_ref()?.findings.is_empty();
    let is_early = analysis.result.as_ref()?.metrics.first()?.early;

    (has_findings && is_early).then_some(OPEN_WINDOWS)
}

/// How a variant's effect in a segment differs from its effect on the other users. `conditions` names the segment.
#[must_use]
pub fn segment_text(search: &SegmentSearch, finding: &SegmentFinding, conditions: &str) -> String {
    let names = SegmentNames {
        conditions,
        variant: &format!("'{}'", finding.variant),
        metric: &search.metric,
    };
    named_segment_text(search, finding, &names)
}

/// What a sentence about a segment calls its parts.
pub struct SegmentNames<'a> {
    pub conditions: &'a str,
    /// With its quotation marks.
    pub variant: &'a str,
    pub metric: &'a str,
}

/// As [`segment_text`], with the reader's names.
#[must_use]
pub fn named_segment_text(
    search: &SegmentSearch,
    finding: &SegmentFinding,
    names: &SegmentNames<'_>,
) -> String {
    let SegmentNames {
        conditions,
        variant,
        metric,
    } = names;
    let change = |difference: f64| match search.control_mean {
        _ if search.is_rate => format!("{:+.1} percentage points", 100.0 * difference),
        Some(mean) if mean > 0.0 => format!(
            "{} per user ({} of control's average)",
            difference_text(false, difference),
            lift_text(difference / mean)
        ),
        _ => difference_text(false, difference),
    };

    format!(
        "Where {conditions} ({:.0}% of users), {variant} changes {metric} by {}, against {} among the others. The search \
         picked this group, so the gap is probably smaller.",
        100.0 * finding.share,
        change(finding.effect),
        change(finding.others_effect)
    )
}

/// What a contextual bandit adds over each way of serving users without it, in one sentence each.
pub fn personalization_texts(policy: &PolicyStatus, metric: &str) -> impl Iterator<Item = String> {
    policy.lifts.iter().filter_map(move |lift| {
        let difference = lift.difference.filter(|_| lift.baseline_mean > 0.0)?;
        let relative = |value: f64| value / lift.baseline_mean;

        Some(format!(
            "Against {}, personalizing changes {metric} by {} (95% interval {}).",
            lift.baseline,
            lift_text(relative(difference.value)),
            super::result::interval_text(
                Some(relative(difference.lower)),
                Some(relative(difference.upper))
            )
        ))
    })
}
