//! Incidents about a rollout that may go on by itself. They are resolved when it does.

use featureops_core::access::caller;
use featureops_core::request::named_decision;
use featureops_guard::report::plain_readings as wording;
use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::incident::State as Phase;
use featureops_proto::v1::{
    Decision, GuardAction, GuardDecision, GuardTurn, Incident, IncidentAction,
};
use featureops_proto::{Collection, Name, timestamp};
use featureops_state::State;
use featureops_state::store::Stored;

use super::TASK;
use crate::learning::millis;

/// A share of events that has risen by this much is worth a page, also under a guardrail that only holds.
const GROSS_POINTS: f64 = 0.05;

/// Whether a decision that moves no traffic still needs a person.
pub(super) fn opens_incident(decision: &Decision) -> bool {
    let Some(guard) = &decision.guard else {
        return false;
    };
    let is_gross = guard.findings.first().is_some_and(|finding| {
        finding
            .rule
            .iter()
            .any(|rule| rule.hold_only && wording::is_share(rule))
            && (finding.value - finding.expected).abs() >= GROSS_POINTS
    });
    guard.turn() == GuardTurn::Overdue || (guard.action() == GuardAction::Hold && is_gross)
}

/// Whether a decision is a rollout's first step back, which pages nobody. Most follow a burst that passes by itself.
pub(super) fn is_quiet(decision: &Decision) -> bool {
    decision
        .guard
        .as_ref()
        .is_some_and(|guard| guard.turn() == GuardTurn::StepBack)
}

fn goes_on(guard: &GuardDecision) -> bool {
    guard.advance || guard.release || guard.turn() == GuardTurn::Retry
}

/// The later decision of the same flag that ends what an action began.
fn end_of<'a>(state: &'a State, action: &IncidentAction) -> Option<&'a Decision> {
    let decision = named_decision(state, &action.decision)?;
    let flag = Name::parse(&decision.flag, Collection::Flags).ok()?;
    let ends = |guard: &GuardDecision| match (action.turn(), action.action()) {
        (GuardTurn::StepBack, _) => guard.turn() == GuardTurn::Retry,
        (GuardTurn::Overdue, _) => guard.advance || guard.turn() == GuardTurn::Retry,
        (GuardTurn::Unspecified, GuardAction::Hold) => guard.release,
        _ => false,
    };
    let mut later = state
        .flag_decisions(flag.environment, flag.id)
        .take_while(|later_decision| later_decision.name != decision.name);
    later.find(|later_decision| {
        later_decision.status() == Status::Applied
            && later_decision.guard.as_ref().is_some_and(ends)
    })
}

/// The open incidents whose every action has been ended, as resolved. Empty unless some rollout has gone on since a time.
pub(super) fn ended(state: &State, since_ms: i64) -> Vec<Stored<Incident>> {
    let since_ms = since_ms.max(state.log_time_ms() - HOUR_MS);
    let mut new = state
        .newest_decisions(usize::MAX)
        .take_while(|decision| millis(decision.time) >= since_ms);
    if !new.any(|decision| decision.guard.as_ref().is_some_and(goes_on)) {
        return Vec::new();
    }
    let resolved = |mut stored: Stored<Incident>| {
        let ends: Vec<&Decision> = stored
            .value
            .actions
            .iter()
            .map(|action| end_of(state, action))
            .collect::<Option<_>>()?;

        let incident = &mut stored.value;
        incident.resolution = format!("The rollout went on by itself. {}.", ends.last()?.reason);
        incident.state = Phase::Resolved.into();
        incident.resolved_by = Some(caller::system(TASK));
        incident.resolve_time = Some(timestamp(state.log_time_ms()));
        incident.next_actions = Vec::new();
        Some(stored)
    };

    state
        .incidents_since(0)
        .filter(|incident| incident.value.state() == Phase::Open)
        .filter_map(resolved)
        .collect()
}
