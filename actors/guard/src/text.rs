//! Reasons, summaries and next actions, rendered from numbers.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::incident::{Recovery, State};
use featureops_proto::v1::{
    GuardAction, GuardCoverage, GuardEvidence, GuardReading, GuardRule, Incident, IncidentSegment,
};

/// A number rounded to significant digits.
#[must_use]
pub fn digits(value: f64, significant: usize) -> String {
    format!("{value:.*e}", significant.saturating_sub(1)).parse::<f64>().unwrap_or(value).to_string()
}

/// As in `p99 latency` or `errors per requests`.
#[must_use]
pub fn rule(rule: &GuardRule) -> String {
    let mut name = match rule.statistic.as_str() {
        _ if !rule.per.is_empty() => format!("{} per {}", rule.metric, rule.per),
        "" => rule.metric.clone(),
        "rate" => format!("{} rate", rule.metric),
        statistic => format!("{statistic} {}", rule.metric),
    };
    if !rule.query.is_empty() {
        return rule.metric.clone();
    }
    if !rule.route.is_empty() {
        name = format!("{name} of {}", [rule.service.as_str(), &rule.route].join(" ").trim_start());
    }
    if !rule.error_statuses.is_empty() {
        name = format!("{name} ({})", rule.error_statuses.join(", "));
    }
    if rule.filters.is_empty() { name } else { format!("{name} where {}", rule.filters.join(" and ")) }
}

/// What a guardrail tolerates, as in `20%, at least 0.02` or `at most 0.01`.
#[must_use]
pub fn limit(rule: &GuardRule) -> String {
    let basis_points =
        if rule.limit_basis_points == 0 && rule.bound.is_none() { 500 } else { rule.limit_basis_points };
    let parts = [
        (basis_points > 0).then(|| format!("{}%", f64::from(basis_points) / 100.0)),
        (rule.minimum_change > 0.0).then(|| format!("by at least {}", rule.minimum_change)),
        rule.bound.map(|bound| format!("{} {bound}", if rule.higher_is_better() { "min" } else { "max" })),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

#[must_use]
pub const fn evidence(evidence: GuardEvidence) -> &'static str {
    match evidence {
        GuardEvidence::Unspecified => "none",
        GuardEvidence::Split => "randomized split",
        GuardEvidence::Tagged => "tagged variants",
        GuardEvidence::Totals => "before and after",
        GuardEvidence::Limit => "absolute limit",
    }
}

/// Why a guardrail cannot judge, as in `mean latency cannot be judged: variant 'on' has no events`.
#[must_use]
pub fn problem(coverage: &GuardCoverage) -> String {
    let named = |name: fn(&GuardRule) -> String| coverage.rule.as_ref().map(name).unwrap_or_default();
    let user =
        if coverage.user.is_empty() { String::new() } else { format!(" (the user is '{}')", coverage.user) };
    match coverage.problem() {
        Problem::Unproven | Problem::Undecided => {
            format!("gross harm to the {} is not excluded: {}", named(crate::wording::name), coverage.detail)
        }
        _ => format!("{} cannot be judged: {}{user}", named(rule), coverage.detail),
    }
}

/// The relative difference, as in `+136%`. Empty if nothing was expected.
#[must_use]
pub fn change(reading: &GuardReading) -> String {
    let percent = 100.0 * (reading.value - reading.expected) / reading.expected.abs();
    if percent.is_finite() { format!("{percent:+.0}%") } else { String::new() }
}

#[must_use]
pub fn finding(reading: &GuardReading) -> String {
    let name = reading.rule.as_ref().map(rule).unwrap_or_default();
    let (value, expected) = (digits(reading.value, 3), digits(reading.expected, 3));
    let change = Some(change(reading))
        .filter(|text| !text.is_empty())
        .map(|text| format!(" ({text})"))
        .unwrap_or_default();
    match reading.variant.as_str() {
        "" if reading.evidence() == GuardEvidence::Limit => {
            format!("{name} is {value} over all traffic, with a limit of {expected}")
        }
        variant if reading.evidence() == GuardEvidence::Limit => {
            format!("{name} is {value} for variant '{variant}', with a limit of {expected}")
        }
        variant if !reading.reference.is_empty() => {
            format!(
                "{name} is {value} for variant '{variant}' and {expected} for {}{change}",
                reading.reference
            )
        }
        "" => format!("{name} is {value} over all traffic against a baseline of {expected}{change}"),
        variant => format!("{name} is {value} for variant '{variant}' and {expected} for control{change}"),
    }
}

#[must_use]
pub const fn action(action: GuardAction) -> &'static str {
    match action {
        GuardAction::Unspecified | GuardAction::Hold => "hold",
        GuardAction::StepDown => "step down",
        GuardAction::RemoveArm => "remove",
        GuardAction::Rollback => "roll back",
    }
}

pub(crate) fn step(action: GuardAction, variant: &str, (before, after): (u32, u32)) -> String {
    let percent = |basis_points: u32| f64::from(basis_points) / 100.0;
    match action {
        GuardAction::Unspecified | GuardAction::Hold => "Hold the rollout".to_owned(),
        GuardAction::StepDown => format!("Step down from {}% to {}%", percent(before), percent(after)),
        GuardAction::RemoveArm => format!("Remove variant '{variant}'"),
        GuardAction::Rollback => "Roll back".to_owned(),
    }
}

#[must_use]
pub fn segment(segment: &IncidentSegment) -> String {
    segment.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" and ")
}

fn id(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or_default()
}

fn last_applied(incident: &Incident) -> Option<GuardAction> {
    incident.actions.iter().rfind(|action| action.status == "applied").map(|action| action.action())
}

/// Writes an incident's summary and next actions from its other fields.
pub fn describe(incident: &mut Incident) {
    let (flag, finding) = (&incident.flag, crate::wording::finding);
    let mut parts = vec![match crate::wording::leading(&incident.findings) {
        Some(first) if flag.is_empty() && !incident.actions.is_empty() => {
            format!(
                "No flag is singled out, because none has a control or a change of its own to compare with: {}",
                finding(first)
            )
        }
        Some(first) if flag.is_empty() && first.evidence() == GuardEvidence::Limit => {
            format!("The limit is also crossed without flag {}: {}", incident.detected_by, finding(first))
        }
        Some(first) if flag.is_empty() && incident.suspects.is_empty() => format!(
            "The cause is not known: {}, and the metric does not say which variants were served",
            finding(first)
        ),
        Some(first) if flag.is_empty() => format!(
            "No flag is to blame: {}, and no variant that could be compared explains it",
            finding(first)
        ),
        Some(first) if incident.variant.is_empty() && first.evidence() == GuardEvidence::Limit => {
            format!("Flag {flag} crossed its limit: {}", finding(first))
        }
        Some(first) if first.evidence() == GuardEvidence::Tagged => {
            format!("Flag {flag} is the likely cause: {}", finding(first))
        }
        Some(first) if incident.variant.is_empty() => {
            format!("Flag {flag} changed just before the onset: {}", finding(first))
        }
        Some(first) => format!("Flag {flag} is responsible: {}", finding(first)),
        None => format!(
            "Flag {flag} was reported as harmful: {}",
            incident.actions.first().map_or("", |first| &first.reason)
        ),
    }];
    if !incident.segments.is_empty() {
        parts.push(format!(
            "It is concentrated in {}",
            incident.segments.iter().map(segment).collect::<Vec<_>>().join(", ")
        ));
    }
    parts.extend(
        incident.logs.first().map(|log| format!("The log line that grew most is \"{}\"", log.template)),
    );
    if let Some(action) = last_applied(incident) {
        let done = match action {
            GuardAction::Rollback => "The flag was rolled back",
            GuardAction::RemoveArm => "The variant was removed",
            _ => "The flag was stepped down",
        };
        parts.push(match incident.users_protected {
            0 => done.to_owned(),
            users => format!("{done}, which protects about {users} users"),
        });
    } else if incident.actions.iter().any(|action| action.status == "proposed") {
        parts.push("No traffic was moved; a proposal waits for a person".to_owned());
    }
    let rule =
        crate::wording::leading(&incident.findings).and_then(|own| own.rule.clone()).unwrap_or_default();
    let after = crate::wording::amount(&rule, incident.value_after.unwrap_or_default());
    parts.extend(match incident.recovery() {
        Recovery::Recovered => Some(format!("The metric has recovered to {after}")),
        Recovery::NotRecovered => Some(format!("The metric has not recovered and is at {after}")),
        Recovery::Unverified => Some("Recovery is not verified yet".to_owned()),
        Recovery::Unspecified => None,
    });
    incident.summary = parts.join(". ") + ".";
    incident.next_actions =
        if incident.state() == State::Resolved { Vec::new() } else { next_actions(incident) };
}

/// Where in the console a step is taken.
#[doc(hidden)]
#[derive(Debug)]
pub enum Place {
    Flag,
    Decision(String),
    Elsewhere,
}

#[doc(hidden)]
#[derive(Debug)]
pub struct Step {
    pub text: String,
    /// Without the program's name. Empty if no command takes the step.
    pub command: String,
    pub place: Place,
}

/// The kind of the related event of an incident about a shipped variant.
#[doc(hidden)]
pub const SHIPPED: &str = "shipped";

/// What to do about an open incident.
#[doc(hidden)]
#[must_use]
pub fn next_steps(incident: &Incident) -> Vec<Step> {
    let flag = &incident.flag;
    let advice = |text: String| Step { text, command: String::new(), place: Place::Elsewhere };
    let on_flag = |text: &str, command: String| Step { text: text.to_owned(), command, place: Place::Flag };
    let on_decision = |text: String, verb: &str, decision: &str| {
        let number = id(decision);
        Step { text, command: format!("decision {verb} {number}"), place: Place::Decision(number.to_owned()) }
    };
    if incident.related.iter().any(|event| event.kind == SHIPPED) {
        return vec![on_flag("To go back, make the earlier variant the flag's default", String::new())];
    }
    let waiting = incident.actions.iter().filter(|action| action.status == "proposed");
    let mut next: Vec<Step> = waiting
        .map(|own| {
            on_decision(format!("Review the proposal to {}", action(own.action())), "approve", &own.decision)
        })
        .collect();
    if flag.is_empty() || incident.recovery() == Recovery::NotRecovered {
        let changes = incident.related.iter().filter(|event| event.kind != "alert").take(3);
        next.extend(changes.map(|event| advice(format!("Check this change: {}", event.description))));
        next.push(advice("Check the infrastructure and dependencies that all variants share".to_owned()));
    }
    next.extend(
        incident.segments.first().map(|first| advice(format!("Reproduce it with {}", segment(first)))),
    );
    let past = incident.similar.first();
    next.extend(past.map(|past| {
        advice(format!("Try what resolved incident {}: {}", id(&past.incident), past.resolution))
    }));
    next.extend(match incident.actions.iter().rfind(|action| action.status == "applied") {
        Some(last) if last.action() == GuardAction::Rollback => {
            Some(on_flag("After the fix, resume the flag", format!("resume {flag} --reason TEXT")))
        }
        Some(last) => {
            Some(on_decision("After the fix, restore its share".to_owned(), "revert", &last.decision))
        }
        None => (!flag.is_empty() && incident.actions.is_empty())
            .then(|| on_flag("Roll the flag back", format!("trip {flag} --reason TEXT"))),
    });
    let command = format!("incident resolve {} --resolution TEXT", id(&incident.name));
    next.push(Step { command, ..advice("Record the fix".to_owned()) });
    next
}

fn next_actions(incident: &Incident) -> Vec<String> {
    let line = |Step { text, command, .. }| {
        if command.is_empty() { text } else { format!("{text}: featureops {command}") }
    };
    next_steps(incident).into_iter().map(line).collect()
}
