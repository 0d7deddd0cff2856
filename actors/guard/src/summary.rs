//! An incident's summary and next steps, rendered from its other fields.

use featureops_proto::v1::incident::{Recovery, State};
use featureops_proto::v1::{GuardAction, GuardEvidence, Incident, IncidentSegment};

use crate::text::action;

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
