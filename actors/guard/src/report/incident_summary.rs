//! An incident's summary and next steps, rendered from its other fields.

use featureops_proto::unix_ms;
use featureops_proto::v1::incident::{Recovery, State};
use featureops_proto::v1::{
    GuardAction, GuardEvidence, GuardTurn, Incident, IncidentAction, IncidentEvent, IncidentSegment,
};

use crate::data::compare::sign;
use crate::report::plain_readings;
use crate::report::reasons::action;

/// A deploy counts as just before the onset from this long before it, until this long after its estimate.
const DEPLOY_MS: (i64, i64) = (15 * 60_000, 60_000);
/// A suspect is named as the cause from this probability on.
const NAMED_PROBABILITY: f64 = 0.95;

#[must_use]
pub fn segment(segment: &IncidentSegment) -> String {
    segment
        .attributes
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect::<Vec<_>>()
        .join(" and ")
}

fn id(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or_default()
}

fn last_applied(incident: &Incident) -> Option<&IncidentAction> {
    incident
        .actions
        .iter()
        .rfind(|action| action.status == "applied")
}

/// The latest deploy just before the onset.
fn deploy(incident: &Incident) -> Option<&IncidentEvent> {
    let onset_ms = unix_ms(incident.onset_time.as_ref()?);
    let is_close =
        |time| (onset_ms - DEPLOY_MS.0..=onset_ms + DEPLOY_MS.1).contains(&unix_ms(time));
    incident
        .related
        .iter()
        .rfind(|event| event.kind == "deploy" && event.time.as_ref().is_some_and(is_close))
}

/// The first sentence of an incident that a turn in a rollout's course has opened.
fn of_turn(incident: &Incident) -> Option<String> {
    let flag = &incident.flag;
    let last = incident.actions.last()?;
    let finding = incident
        .findings
        .first()
        .map(plain_readings::finding)
        .unwrap_or_default();
    match last.turn() {
        GuardTurn::StepBack => Some(format!(
            "Totals got worse during the rollout of {flag}, which may or may not be the cause: {finding}"
        )),
        GuardTurn::Suspect => Some(format!(
            "The rollout of {flag} is a suspect, because totals got worse during it twice: {finding}"
        )),
        GuardTurn::Overdue => Some(format!("Flag {flag} needs a person. {}", last.reason)),
        GuardTurn::Unspecified
        | GuardTurn::Retry
        | GuardTurn::Restart
        | GuardTurn::Return
        | GuardTurn::Ask => None,
    }
}

/// Another flag that the comparison of variants blames, where a rollout has only reacted to the totals.
fn other_culprit(incident: &Incident) -> Option<&featureops_proto::v1::IncidentSuspect> {
    let is_blind = matches!(
        incident.actions.last()?.turn(),
        GuardTurn::StepBack | GuardTurn::Suspect | GuardTurn::Overdue
    );
    incident.suspects.first().filter(|suspect| {
        is_blind && suspect.flag != incident.flag && suspect.probability >= NAMED_PROBABILITY
    })
}

fn done(action: &IncidentAction) -> &'static str {
    match (action.action(), action.turn()) {
        (_, GuardTurn::StepBack) => {
            "The rollout was stepped back, and tries again once they are normal"
        }
        (_, GuardTurn::Suspect) => "It stays stepped back until a person acts",
        (GuardAction::Rollback, _) if action.undo => "The rollout was undone",
        (GuardAction::Rollback, _) => "The flag was rolled back",
        (GuardAction::RemoveArm, _) => "The variant was removed",
        (GuardAction::StepDown, _) => "The flag was stepped down",
        (GuardAction::Hold | GuardAction::Unspecified, _) => "The rollout keeps its share",
    }
}

fn recovery(incident: &Incident) -> Option<String> {
    let finding = plain_readings::leading(&incident.findings)
        .cloned()
        .unwrap_or_default();
    let value = incident.value_after.unwrap_or_default();
    let after = plain_readings::reading_amount(&finding, value);
    let sign = finding.rule.as_ref().map_or(1.0, sign);
    let is_better = sign * (value - finding.value.midpoint(finding.expected)) < 0.0;
    match incident.recovery() {
        Recovery::Recovered => Some(format!("The metric has recovered to {after}")),
        Recovery::NotRecovered if is_better => Some(format!(
            "The metric is better, but still beyond its limit at {after}"
        )),
        Recovery::NotRecovered => Some(format!("The metric has not recovered and is at {after}")),
        Recovery::Unverified => Some("Recovery is not verified yet".to_owned()),
        Recovery::Unspecified => None,
    }
}

fn cause(incident: &Incident) -> String {
    let flag = &incident.flag;
    let finding = plain_readings::finding;
    match plain_readings::leading(&incident.findings) {
        Some(first) if flag.is_empty() && !incident.actions.is_empty() => {
            format!(
                "No flag is singled out, because none has a control or a change of its own to compare with: {}",
                finding(first)
            )
        }
        Some(first) if flag.is_empty() && first.evidence() == GuardEvidence::Limit => {
            format!(
                "The limit is also crossed without flag {}: {}",
                incident.detected_by,
                finding(first)
            )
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
            format!(
                "Flag {flag} changed just before the onset: {}",
                finding(first)
            )
        }
        Some(first) => format!("Flag {flag} is responsible: {}", finding(first)),
        None => format!(
            "Flag {flag} was reported as harmful: {}",
            incident.actions.first().map_or("", |first| &first.reason)
        ),
    }
}

/// The sentences that say what happened.
fn opening(incident: &Incident) -> Vec<String> {
    let mut parts = Vec::from_iter(other_culprit(incident).map(|other| {
        format!(
            "Flag {} is the likely cause, because its variant '{}' does worse than its control",
            other.flag, other.variant
        )
    }));
    let is_unexplained = parts.is_empty()
        && incident
            .actions
            .last()
            .is_some_and(|last| last.turn() == GuardTurn::Overdue)
        && incident
            .findings
            .first()
            .is_some_and(|first| first.evidence() == GuardEvidence::Totals)
        && incident
            .suspects
            .iter()
            .all(|suspect| suspect.probability < NAMED_PROBABILITY);

    parts.push(of_turn(incident).unwrap_or_else(|| cause(incident)));
    if is_unexplained {
        parts.push("The traces cannot tell whether a flag is the cause, because no variant does clearly worse than its control".to_owned());
    }
    parts
}

/// What happened, without the details of the summary.
#[must_use]
pub fn headline(incident: &Incident) -> String {
    let is_about_a_result = incident.findings.is_empty() && incident.actions.is_empty();
    if is_about_a_result {
        incident.summary.clone()
    } else {
        opening(incident).join(". ") + "."
    }
}

/// What was done about the harm, and whether that helped. The sentences have no full stop.
#[must_use]
pub fn response(incident: &Incident) -> Vec<String> {
    let is_proposed = incident
        .actions
        .iter()
        .any(|action| action.status == "proposed");
    let action = match (last_applied(incident).map(done), incident.users_protected) {
        (Some(done), 0) => Some(done.to_owned()),
        (Some(done), users) => Some(format!("{done}, which protects about {users} users")),
        (None, _) => {
            is_proposed.then(|| "No traffic was moved; a proposal waits for a person".to_owned())
        }
    };

    action.into_iter().chain(recovery(incident)).collect()
}

/// Writes an incident's summary and next actions from its other fields.
pub fn describe(incident: &mut Incident) {
    let mut parts = opening(incident);
    parts.extend(
        incident
            .exceptions
            .first()
            .map(|exception| format!("The exception that grew most is \"{}\"", exception.template)),
    );

    parts.extend(
        deploy(incident)
            .map(|event| format!("A deploy came just before the onset: {}", event.description)),
    );

    if !incident.segments.is_empty() {
        parts.push(format!(
            "It is concentrated in {}",
            incident
                .segments
                .iter()
                .map(segment)
                .collect::<Vec<_>>()
                .join(", ")
        ));
    }

    // An exception that the application handled may be unrelated, so the log line is named too.
    let log = incident.logs.first();
    parts.extend(log.map(|log| format!("The log line that grew most is \"{}\"", log.template)));
    parts.extend(response(incident));
    parts.extend(
        incident
            .trace_ids
            .first()
            .map(|id| format!("One failed trace is {id}")),
    );

    incident.summary = parts.join(". ") + ".";
    incident.next_actions = if incident.state() == State::Resolved {
        Vec::new()
    } else {
        next_actions(incident)
    };
}

/// Where in the console a step is taken.
#[derive(Debug)]
pub enum Place {
    Flag,
    Decision(String),
    Elsewhere,
}

#[derive(Debug)]
pub struct Step {
    pub text: String,
    /// Without the program's name. Empty if no command takes the step.
    pub command: String,
    pub place: Place,
}

/// The kind of the related event of an incident about a shipped variant.
pub const SHIPPED: &str = "shipped";

/// What to do about an open incident.
#[must_use]
pub fn next_steps(incident: &Incident) -> Vec<Step> {
    let flag = &incident.flag;
    let advice = |text: String| Step {
        text,
        command: String::new(),
        place: Place::Elsewhere,
    };

    let on_flag = |text: &str, command: String| Step {
        text: text.to_owned(),
        command,
        place: Place::Flag,
    };

    let on_decision = |text: String, verb: &str, decision: &str| {
        let number = id(decision);
        Step {
            text,
            command: format!("decision {verb} {number}"),
            place: Place::Decision(number.to_owned()),
        }
    };

    if incident.related.iter().any(|event| event.kind == SHIPPED) {
        return vec![on_flag(
            "To go back, make the earlier variant the flag's default",
            String::new(),
        )];
    }

    let waiting = incident
        .actions
        .iter()
        .filter(|action| action.status == "proposed");

    let mut next: Vec<Step> = waiting
        .map(|proposal| {
            on_decision(
                format!("Review the proposal to {}", action(proposal.action())),
                "approve",
                &proposal.decision,
            )
        })
        .collect();

    next.extend(other_culprit(incident).map(|culprit| Step {
        command: format!("trip {} --reason TEXT", culprit.flag),
        ..advice(format!("Roll back flag {}", culprit.flag))
    }));

    let deploy = deploy(incident);
    let turn = incident
        .actions
        .last()
        .map(IncidentAction::turn)
        .unwrap_or_default();

    next.extend(deploy.map(|event| advice(format!("Check this deploy: {}", event.description))));
    if !incident.trace_ids.is_empty() {
        next.push(advice(format!(
            "Open a failed trace: {}",
            incident.trace_ids.join(", ")
        )));
    }

    let is_undone = last_applied(incident).is_some_and(|last| last.undo);
    if is_undone && incident.recovery() == Recovery::NotRecovered {
        next.push(on_flag(
            "If users who had the variant before the rollout suffer too, use the kill switch",
            format!("trip {flag} --reason TEXT"),
        ));
    }

    let is_shared = flag.is_empty() || matches!(turn, GuardTurn::StepBack | GuardTurn::Suspect);
    if is_shared || incident.recovery() == Recovery::NotRecovered {
        let changes = incident
            .related
            .iter()
            .filter(|event| !matches!(event.kind.as_str(), "alert" | "left_out"))
            .filter(|event| Some(*event) != deploy)
            .take(3);

        next.extend(
            changes.map(|event| advice(format!("Check this change: {}", event.description))),
        );
        next.push(advice(
            "Check the infrastructure and dependencies that all variants share".to_owned(),
        ));
    }

    next.extend(
        incident
            .segments
            .first()
            .map(|first| advice(format!("Reproduce it with {}", segment(first)))),
    );

    let past = incident.similar.first();
    next.extend(past.map(|past| {
        advice(format!(
            "Try what resolved incident {}: {}",
            id(&past.incident),
            past.resolution
        ))
    }));

    next.extend(match last_applied(incident) {
        Some(last) if last.turn() == GuardTurn::Suspect => Some(on_flag(
            "After the fix, or if the flag is not the cause, resume the rollout",
            format!("rollout resume {flag}"),
        )),
        Some(last) if last.turn != 0 || last.action() == GuardAction::Hold => Some(on_flag(
            "See what the rollout waits for",
            format!("rollout status {flag}"),
        )),
        Some(last) if last.action() == GuardAction::Rollback => Some(on_flag(
            "After the fix, resume the flag",
            format!("resume {flag} --reason TEXT"),
        )),
        Some(last) => Some(on_decision(
            "After the fix, restore its share".to_owned(),
            "revert",
            &last.decision,
        )),
        None => (!flag.is_empty() && incident.actions.is_empty())
            .then(|| on_flag("Roll the flag back", format!("trip {flag} --reason TEXT"))),
    });

    let command = format!("incident resolve {} --resolution TEXT", id(&incident.name));
    next.push(Step {
        command,
        ..advice("Record the fix".to_owned())
    });

    next
}

fn next_actions(incident: &Incident) -> Vec<String> {
    let line = |Step { text, command, .. }| {
        if command.is_empty() {
            text
        } else {
            format!(
                "{text}: {}",
                plain_readings::command_about(&incident.name, &command)
            )
        }
    };
    next_steps(incident).into_iter().map(line).collect()
}
