//! Readings in the words of those who run a service: "45% of GET /cart failed, against 0%".

use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{
    GateCheck, GuardCoverage, GuardEvidence, GuardReading, GuardRule, Incident,
};

use crate::data::compare::sign;
use crate::quantile_of;
use crate::report::names;
use crate::report::names::digits;
use crate::report::suggest::{REFUSAL_POINTS, REFUSALS, SERVER_SPANS, seconds_per_unit};

fn is_errors(rule: &GuardRule) -> bool {
    rule.metric.ends_with(".error")
        && rule.per.is_empty()
        && rule.query.is_empty()
        && !rule.higher_is_better()
}

/// Whether it is the default guardrail on refusals. Other rules on statuses keep the words of their recorded decisions.
fn is_refusals(rule: &GuardRule) -> bool {
    is_errors(rule)
        && rule.error_statuses == [REFUSALS]
        && rule.hold_only
        && rule.minimum_change == REFUSAL_POINTS
}

/// Whether the rule's values are shares of its events, and so read as percentages.
#[must_use]
pub fn is_share(rule: &GuardRule) -> bool {
    let is_rate =
        rule.statistic == "rate" && rule.source() == Source::Outcomes && rule.per.is_empty();
    is_rate || is_errors(rule)
}

/// A value with its unit, as far as that is known.
#[must_use]
pub fn amount(rule: &GuardRule, value: f64) -> String {
    match seconds_per_unit(&rule.metric).map(|unit| unit * value) {
        _ if is_share(rule) => format!(
            "{}%",
            digits(100.0 * value, if value < 0.995 { 2 } else { 3 })
        ),
        Some(seconds) if seconds.abs() < 1.0 => format!("{} ms", digits(1e3 * seconds, 3)),
        Some(seconds) => format!("{} s", digits(seconds, 3)),
        None => digits(value, 3),
    }
}

/// The unit of a rule's values if they are durations, such as `ms`. Otherwise empty.
#[must_use]
pub fn time_unit(rule: &GuardRule) -> &'static str {
    match seconds_per_unit(&rule.metric) {
        Some(1.0) => "s",
        Some(1e-3) => "ms",
        _ => "",
    }
}

/// What a guardrail tolerates, with units, as in `20%, by at least 20 ms`.
#[must_use]
pub fn limit(rule: &GuardRule) -> String {
    let in_unit = |value: f64| match seconds_per_unit(&rule.metric) {
        Some(_) => amount(rule, value),
        None if is_share(rule) => format!("{}%", digits(100.0 * value, 6)),
        None => value.to_string(),
    };
    let change = match rule.minimum_change {
        change if is_share(rule) => format!("{} points", digits(100.0 * change, 6)),
        change => in_unit(change),
    };
    names::limit_with(rule, &change, rule.bound.map(in_unit))
}

/// One of a reading's values with its unit.
#[must_use]
pub fn reading_amount(reading: &GuardReading, value: f64) -> String {
    match &reading.rule {
        Some(rule) if !reading.is_count => amount(rule, value),
        _ => format!("{} a period", digits(value, 3)),
    }
}

/// What a rule's events are: `requests`, or `GET /cart`.
fn subject(rule: &GuardRule) -> String {
    let name = match rule.metric.as_str() {
        _ if !rule.route.is_empty() => &rule.route,
        metric if metric.starts_with(SERVER_SPANS) => "requests",
        metric => metric
            .trim_end_matches(".error")
            .trim_end_matches(".duration"),
    };
    if rule.filters.is_empty() {
        name.to_owned()
    } else {
        format!("{name} where {}", rule.filters.join(" and "))
    }
}

fn is_latency(rule: &GuardRule) -> bool {
    rule.metric.ends_with(".duration")
        && seconds_per_unit(&rule.metric).is_some()
        && rule.query.is_empty()
}

/// As `errors of GET /cart in web` or `p99 latency of requests`.
#[must_use]
pub fn name(rule: &GuardRule) -> String {
    let kind = match quantile_of(rule) {
        _ if is_errors(rule) && rule.error_statuses.is_empty() => "errors".to_owned(),
        _ if is_refusals(rule) => "refusals".to_owned(),
        Some(_) if is_latency(rule) => format!("{} latency", rule.statistic),
        None if is_latency(rule) => "mean latency".to_owned(),
        _ => return names::rule(rule),
    };
    let service = if rule.service.is_empty() {
        String::new()
    } else {
        format!(" in {}", rule.service)
    };
    format!("{kind} of {}{service}", subject(rule))
}

/// Whether a guardrail compares a business metric's value per event. It then cannot see users who send no event, such as lost buyers.
#[must_use]
pub fn is_business_metric_per_event(rule: &GuardRule) -> bool {
    rule.source() == featureops_proto::v1::guard_rule::Source::Outcomes
        && rule.higher_is_better()
        && rule.per.is_empty()
        && !rule.per_user
}

/// A guardrail's name in a rollout's status, as in `revenue per event`. Recorded reasons use [`name`], which must not change.
#[must_use]
pub fn label(rule: &GuardRule) -> String {
    if is_business_metric_per_event(rule) {
        format!("{} per event", name(rule))
    } else {
        name(rule)
    }
}

/// The finding to tell first: one about a single route says more than the same about all requests.
#[must_use]
pub fn leading(findings: &[GuardReading]) -> Option<&GuardReading> {
    let first = findings.first()?;
    let metric = &first.rule.as_ref()?.metric;
    let is_route = |finding: &&GuardReading| {
        finding
            .rule
            .as_ref()
            .is_some_and(|rule| rule.metric == *metric && !rule.route.is_empty())
    };
    findings.iter().find(is_route).or(Some(first))
}

/// Whether two readings are of the same events, as those of a service and of its only route are.
#[must_use]
pub fn is_same(a: &GuardReading, b: &GuardReading) -> bool {
    let measure = |rule: &GuardRule| GuardRule {
        service: String::new(),
        route: String::new(),
        ..rule.clone()
    };
    (&a.variant, a.events, digits(a.value, 6)) == (&b.variant, b.events, digits(b.value, 6))
        && a.rule.as_ref().map(measure) == b.rule.as_ref().map(measure)
}

/// The readings without repeats. A reading about all requests is a repeat if a single route's reading has the same events.
pub fn distinct(readings: &[GuardReading]) -> impl Iterator<Item = &GuardReading> {
    let is_route = |reading: &GuardReading| {
        reading
            .rule
            .as_ref()
            .is_some_and(|rule| !rule.route.is_empty())
    };
    let is_told_by_a_route = move |reading: &GuardReading| {
        !is_route(reading)
            && readings
                .iter()
                .any(|other| is_route(other) && is_same(reading, other))
    };

    readings
        .iter()
        .enumerate()
        .filter_map(move |(at, reading)| {
            let is_repeat = readings.iter().take(at).any(|earlier| earlier == reading);
            (!is_repeat && !is_told_by_a_route(reading)).then_some(reading)
        })
}

/// What a test left out. `None` if nothing.
#[must_use]
pub fn left_out(reading: &GuardReading) -> Option<String> {
    let rule = reading.rule.as_ref()?;
    let users = match reading.left_out_users {
        0 => return None,
        1 => "one very large user".to_owned(),
        count => format!("{count} very large users"),
    };
    Some(format!(
        "without {users}, {} against {}",
        amount(rule, reading.tested_value),
        amount(rule, reading.tested_expected)
    ))
}

#[must_use]
pub fn finding(reading: &GuardReading) -> String {
    let rule = reading.rule.clone().unwrap_or_default();
    let value = reading_amount(reading, reading.value);
    let expected = reading_amount(reading, reading.expected);
    let subject = subject(&rule);
    let observed = match quantile_of(&rule) {
        _ if reading.is_count => format!("{} occurred {value}, scaled to all traffic", rule.metric),
        _ if is_refusals(&rule) => format!("{value} of {subject} were refused"),
        _ if is_errors(&rule) => format!("{value} of {subject} failed"),
        Some(_) if is_latency(&rule) => format!("the {} of {subject} was {value}", rule.statistic),
        None if is_latency(&rule) => format!("{subject} took {value} on average"),
        _ => format!("{} was {value}", names::rule(&rule)),
    };

    let reference = match reading.variant.as_str() {
        _ if reading.evidence() == GuardEvidence::Limit => format!("a limit of {expected}"),
        "" => format!("{expected} before"),
        _ if reading.reference.is_empty() => format!("{expected} for control"),
        _ => format!("{expected} for {}", reading.reference),
    };

    let whose = match (reading.variant.as_str(), reading.reference.as_str()) {
        ("", "") => "all traffic".to_owned(),
        ("", users) => users.to_owned(),
        (variant, _) => format!("variant '{variant}'"),
    };

    let forecast = reading
        .crossing_seconds
        .map(|seconds| match (seconds / 60.0).round() {
            _ if seconds <= 0.0 => {
                ", and its rising trend has already reached its limit".to_owned()
            }
            minutes if minutes >= 2.0 => {
                format!(", and at this trend it will cross its limit in about {minutes} minutes")
            }
            _ => ", and at this trend it will cross its limit within about a minute".to_owned(),
        });

    let service = (!rule.service.is_empty()).then(|| format!(", service {}", rule.service));
    let left_out = left_out(reading).map(|text| format!("; {text}"));
    format!(
        "{observed}, against {reference} ({whose}{}{}){}",
        service.unwrap_or_default(),
        left_out.unwrap_or_default(),
        forecast.unwrap_or_default()
    )
}

/// A metric's name in a sentence whose figures have no unit of their own, as `Order value (EUR)`.
#[must_use]
pub fn with_unit(name: &str, unit: &str) -> String {
    if unit.is_empty() {
        name.to_owned()
    } else {
        format!("{name} ({unit})")
    }
}

/// A copy with names in place of the keys of its metrics, for the functions that write sentences. No decision records it.
#[must_use]
pub fn named_rule(rule: &GuardRule, name_of: &dyn Fn(&str) -> String) -> GuardRule {
    let mut named = rule.clone();
    if rule.source() == Source::Outcomes {
        named.metric = name_of(&rule.metric);
        if !rule.per.is_empty() {
            named.per = name_of(&rule.per);
        }
    }
    named
}

/// As [`named_rule`].
#[must_use]
pub fn named_reading(reading: &GuardReading, name_of: &dyn Fn(&str) -> String) -> GuardReading {
    GuardReading {
        rule: reading.rule.as_ref().map(|rule| named_rule(rule, name_of)),
        ..reading.clone()
    }
}

/// As [`named_rule`].
#[must_use]
pub fn named_problem(coverage: &GuardCoverage, name_of: &dyn Fn(&str) -> String) -> GuardCoverage {
    GuardCoverage {
        rule: coverage.rule.as_ref().map(|rule| named_rule(rule, name_of)),
        ..coverage.clone()
    }
}

/// As [`named_rule`].
#[must_use]
pub fn named_incident(incident: &Incident, name_of: &dyn Fn(&str) -> String) -> Incident {
    let findings = incident.findings.iter();
    Incident {
        findings: findings
            .map(|finding| named_reading(finding, name_of))
            .collect(),
        ..incident.clone()
    }
}

/// A command to copy, such as `featureops rollout status checkout --environment staging`.
#[must_use]
pub fn command_line(environment: &str, words: &str) -> String {
    match environment {
        "" | featureops_proto::internal::PRODUCTION => format!("featureops {words}"),
        _ => format!("featureops {words} --environment {environment}"),
    }
}

/// A command to copy, for the environment of a resource such as `environments/staging/rollouts/checkout`.
#[must_use]
pub fn command_about(resource: &str, words: &str) -> String {
    command_line(resource.split('/').nth(1).unwrap_or_default(), words)
}

/// Why a metric per user has not passed the gate.
fn unproven_per_user(rule: &GuardRule, check: &GateCheck) -> String {
    let name = name(rule);
    let value = amount(rule, check.value);
    let expected = amount(rule, check.expected);
    let change = if rule.higher_is_better() {
        "loss"
    } else {
        "rise"
    };
    let worst_percent = check
        .worst
        // A bound within the limit rests on too few users to be quoted.
        .filter(|worst| sign(rule) * (worst - check.limit) > 0.0)
        .map(|worst| 100.0 * sign(rule) * (worst - check.expected) / check.expected.abs())
        .filter(|percent| (0.0..100.0).contains(percent));

    match worst_percent {
        _ if check.doubtful => format!(
            "{name} looks worse: {value} for the variant, against {expected} for control. That may still be chance"
        ),
        _ if check.value == 0.0 && check.expected == 0.0 => {
            format!("too few events to judge {name}. None has come from a user of this stage")
        }
        Some(percent) => format!(
            "too few users to judge {name}. A {change} of up to {percent:.0}% is still possible"
        ),
        None => format!("too few users to judge {name}"),
    }
}

/// Why a check has not passed.
#[must_use]
pub fn unproven(check: &GateCheck) -> String {
    let rule = check.rule.clone().unwrap_or_default();
    if rule.per_user {
        return unproven_per_user(&rule, check);
    }

    let variant = &check.variant;
    let limit = amount(&rule, check.limit);
    let events = check.events;
    let [value, expected] = [check.value, check.expected].map(|value| amount(&rule, value));
    match (check.worst, check.periods_needed) {
        _ if !check.dominant_variant.is_empty() => {
            format!(
                "one user or account sends most events of variant '{}', so the events say little about the other users",
                check.dominant_variant
            )
        }
        _ if check.few_users => format!(
            "too few users or accounts send the events of variant '{variant}' to rule out serious harm"
        ),
        _ if check.missing_events > 0.0 => format!(
            "variant '{variant}' should have about {:.0} requests here, and has next to none; they may crash or hang \
             before their span ends",
            check.missing_events
        ),
        _ if check.probable_harm => format!(
            "variant '{variant}' has {value} against {expected} for control, over {events:.0} events"
        ),
        _ if check.doubtful => {
            format!(
                "variant '{variant}' has {value} against {expected}, which is beyond its limit if it lasts"
            )
        }
        _ if events <= 0.0 => format!("variant '{variant}' has no events yet"),
        (Some(worst), None) if (worst - check.limit) * (check.limit - check.expected) < 0.0 => {
            format!(
                "variant '{variant}' has {value} against {expected}, which is beyond its limit if it lasts"
            )
        }
        (_, None) => format!(
            "variant '{variant}' has {value} against {expected}, and serious harm begins at {limit}"
        ),
        (Some(worst), _) => format!(
            "the {events:.0} events of variant '{variant}' still allow {}, and serious harm begins at {limit}",
            amount(&rule, worst)
        ),
        (None, _) => {
            format!("the {events:.0} events of variant '{variant}' are too few to exclude {limit}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_has_one_reading_and_other_routes_keep_theirs() {
        let reading = |route: &str| GuardReading {
            rule: Some(GuardRule {
                route: route.to_owned(),
                ..GuardRule::default()
            }),
            events: 50.0,
            value: 0.36,
            ..GuardReading::default()
        };

        let readings = ["", "POST /pay", "POST /pay", "GET /cart"].map(reading);
        let kept: Vec<GuardReading> = distinct(&readings).cloned().collect();
        assert_eq!(kept, ["POST /pay", "GET /cart"].map(reading));
    }
}
