//! Numbers and guardrails as text.

use featureops_proto::v1::GuardRule;

/// A number rounded to significant digits.
#[must_use]
pub fn digits(value: f64, significant: usize) -> String {
    format!("{value:.*e}", significant.saturating_sub(1))
        .parse::<f64>()
        .unwrap_or(value)
        .to_string()
}

/// As in `p99 latency` or `errors per requests`.
#[must_use]
pub fn rule(rule: &GuardRule) -> String {
    let mut name = match rule.statistic.as_str() {
        "ratio" if rule.per_user => rule.metric.clone(),
        _ if rule.per_user => format!("{} per user", rule.metric),
        _ if !rule.per.is_empty() => format!("{} per {}", rule.metric, rule.per),
        "" => rule.metric.clone(),
        // Only a display name has a space.
        "rate" if rule.metric.ends_with(" rate") => rule.metric.clone(),
        "rate" => format!("{} rate", rule.metric),
        statistic => format!("{statistic} {}", rule.metric),
    };

    if !rule.query.is_empty() {
        return rule.metric.clone();
    }
    if !rule.route.is_empty() {
        name = format!(
            "{name} of {}",
            [rule.service.as_str(), &rule.route].join(" ").trim_start()
        );
    }

    if !rule.error_statuses.is_empty() {
        name = format!("{name} ({})", rule.error_statuses.join(", "));
    }
    if rule.filters.is_empty() {
        name
    } else {
        format!("{name} where {}", rule.filters.join(" and "))
    }
}

/// What a guardrail tolerates, as in `20%, at least 0.02` or `at most 0.01`.
#[must_use]
pub fn limit(rule: &GuardRule) -> String {
    limit_with(
        rule,
        &rule.minimum_change.to_string(),
        rule.bound.map(|bound| bound.to_string()),
    )
}

pub(crate) fn limit_with(rule: &GuardRule, minimum_change: &str, bound: Option<String>) -> String {
    let basis_points = if rule.limit_basis_points == 0 && rule.bound.is_none() {
        500
    } else {
        rule.limit_basis_points
    };

    let parts = [
        (basis_points > 0).then(|| format!("{}%", f64::from(basis_points) / 100.0)),
        (rule.minimum_change > 0.0).then(|| format!("by at least {minimum_change}")),
        bound.map(|bound| {
            format!(
                "{} {bound}",
                if rule.higher_is_better() {
                    "min"
                } else {
                    "max"
                }
            )
        }),
    ];

    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
