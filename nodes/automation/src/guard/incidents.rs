//! Opens incidents and keeps them current. Every write is a compare-and-set, so two nodes cannot open the same one twice.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::{self, FlagKey};
use featureops_core::request::named_decision;
use featureops_core::{Core, store};
use featureops_guard::data::periods::HORIZON;
use featureops_guard::gather::is_unattributed;
use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1::decision::{Action, Status as DecisionStatus};
use featureops_proto::v1::incident::{Recovery, State as Phase};
use featureops_proto::v1::{
    Decision, GuardAction, GuardEvidence, GuardReading, GuardTurn, Incident, IncidentAction,
    IncidentEvent,
};
use featureops_proto::{Collection, Name, timestamp};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::store::{ABSENT, Stored, put_record, record_name};
use prost_types::Timestamp;
use tonic::Status;

use super::{TASK, compute, diagnosis, interruptions, reversals};
use crate::learning::{millis, record_id};

/// Onsets this many periods apart belong to one incident.
const SAME_ONSET: i64 = 5;
const MAX_ACTIONS: usize = 16;

fn new_incident(state: &State, environment: &str, detected_by: &str) -> Stored<Incident> {
    let id = state
        .incident_numbers(environment)
        .first()
        .map_or(1, |last| last + 1)
        .to_string();

    let now_ms = state.log_time_ms();
    let value = Incident {
        name: record_name::<Incident>(environment, &id),
        state: Phase::Open.into(),
        create_time: Some(timestamp(now_ms)),
        detected_by: detected_by.to_owned(),
        ..Incident::default()
    };

    Stored {
        environment: environment.to_owned(),
        id,
        value,
        version: 0,
        etag: ABSENT.to_owned(),
        create_ms: now_ms,
        update_ms: now_ms,
    }
}

fn shares_metric(incident: &Incident, findings: &[GuardReading]) -> bool {
    let metric = |finding: &GuardReading| finding.rule.as_ref().map(|rule| rule.metric.clone());
    incident.findings.iter().any(|known_finding| {
        findings
            .iter()
            .any(|other| metric(known_finding) == metric(other))
    })
}

/// A later decision may rest on a longer stretch, whose healthy start would move the onset and dilute the harm.
fn dilutes(incident: &Incident, findings: &[GuardReading], onset_ms: i64, period_ms: i64) -> bool {
    !incident.actions.is_empty()
        && shares_metric(incident, findings)
        && onset_ms < millis(incident.onset_time) - SAME_ONSET * period_ms
}

/// A later decision about gradual harm dates it later each time. Only the first may do that, and not past the incident's opening.
fn refined_onset(incident: &Incident, found: Option<Timestamp>) -> Option<Timestamp> {
    let latest = if incident.actions.is_empty() {
        incident.create_time
    } else {
        incident.onset_time
    };
    if incident.onset_time.is_some() && millis(found) > millis(latest) {
        incident.onset_time
    } else {
        found
    }
}

fn action_of(decision: &Decision) -> IncidentAction {
    let is_applied = decision.status() == DecisionStatus::Applied;
    IncidentAction {
        decision: decision.name.clone(),
        action: decision
            .guard
            .as_ref()
            .map_or(GuardAction::Rollback.into(), |guard| guard.action),
        status: decision.status().as_str_name().to_ascii_lowercase(),
        time: decision
            .resolve_time
            .filter(|_| is_applied)
            .or(decision.time),
        reason: decision.reason.chars().take(500).collect(),
        users_protected: decision
            .guard
            .as_ref()
            .map_or(0, |guard| guard.users_protected),
        turn: decision.guard.as_ref().map_or(0, |guard| guard.turn),
        undo: decision.guard.as_ref().is_some_and(|guard| guard.undo),
    }
}

/// Whether a decision is a first step back, or only proposed, on evidence that compares no variants. Several flags then see the same cause.
fn is_uncontrolled(decision: &Decision) -> bool {
    decision.guard.as_ref().is_some_and(|guard| {
        let is_total = guard
            .findings
            .first()
            .is_some_and(|first| first.evidence() == GuardEvidence::Totals);
        is_unattributed(guard)
            || guard.turn() == GuardTurn::StepBack
            || (is_total && (guard.needs_approval || guard.turn() == GuardTurn::Overdue))
    })
}

/// The breach that an overdue rollout stepped back for. The decision's own finding covers only the last periods.
fn first_breach(decision: &Decision) -> Option<&GuardReading> {
    let guard = decision
        .guard
        .as_ref()
        .filter(|guard| guard.turn() == GuardTurn::Overdue)?;
    let course = guard.inputs.as_ref()?.stage.as_ref()?.course.as_ref()?;

    course.breach.as_ref()?.reading.as_ref()
}

/// The incident that a decision continues or opens, with the decision added. `None` if it is in one already.
fn with_decision(state: &State, name: &str) -> Option<Stored<Incident>> {
    let decision = named_decision(state, name)?;
    let flag = Name::parse(&decision.flag, Collection::Flags).ok()?;
    let findings = decision
        .guard
        .as_ref()
        .map(|guard| guard.findings.clone())
        .unwrap_or_default();

    let onset_time = first_breach(&decision)
        .or(findings.first())
        .and_then(|first| first.onset_time)
        .or(decision.time);

    let recent: Vec<_> = state
        .incidents_since(millis(decision.time) - HOUR_MS)
        .filter(|old| old.environment == flag.environment && !reversals::is_reversal(&old.value))
        .collect();

    if recent
        .iter()
        .flat_map(|old| &old.value.actions)
        .any(|action| action.decision == name)
    {
        return None;
    }

    let continues = |old: &Incident| match old.actions.last() {
        Some(last) => {
            let has_ended = last.status == "reverted"
                || (last.status == "applied" && last.action() > GuardAction::StepDown);
            old.flag == flag.id && !has_ended && old.actions.len() < MAX_ACTIONS
        }
        None => {
            let is_close = (millis(old.onset_time) - millis(onset_time)).abs()
                <= SAME_ONSET * state.telemetry_period_ms();
            old.flag == flag.id
                || (old.flag.is_empty() && is_close && shares_metric(old, &findings))
        }
    };

    let has_same_cause = |old: &Incident| {
        let is_open = |action: &IncidentAction| {
            named_decision(state, &action.decision)
                .is_some_and(|decision| is_uncontrolled(&decision))
        };

        let is_unexplained = old.actions.first().map_or(old.flag.is_empty(), is_open);
        is_uncontrolled(&decision) && is_unexplained && shares_metric(old, &findings)
    };

    let open = recent.into_iter().rfind(|old| {
        old.value.state() == Phase::Open && (continues(&old.value) || has_same_cause(&old.value))
    });
    if open
        .as_ref()
        .is_some_and(|old| old.value.actions.len() >= MAX_ACTIONS)
    {
        return None;
    }

    let mut stored = open.unwrap_or_else(|| new_incident(state, flag.environment, flag.id));
    let incident = &mut stored.value;
    let is_shared = !incident.actions.is_empty() && incident.flag != flag.id;
    let is_diluted = incident.variant == decision.variant
        && dilutes(
            incident,
            &findings,
            millis(onset_time),
            state.telemetry_period_ms(),
        );

    if incident.findings.is_empty() || !(findings.is_empty() || is_shared || is_diluted) {
        incident.findings = findings;
        incident.onset_time = refined_onset(incident, onset_time);
        incident.variant.clone_from(&decision.variant);
    }

    incident.flag = flag.id.to_owned();
    incident.recovery = Recovery::Unspecified.into();
    if is_shared || decision.guard.as_ref().is_some_and(is_unattributed) {
        (incident.flag, incident.variant) = Default::default();
    }
    incident.actions.push(action_of(&decision));
    Some(stored)
}

/// Analyzes an incident, and writes it if it differs from the stored one.
async fn update(core: &Arc<Core>, stored: Stored<Incident>) -> Result<(), Status> {
    let Stored {
        environment,
        id,
        value: mut incident,
        etag,
        ..
    } = stored;

    for action in &mut incident.actions {
        // A decision's record is large, so it is copied only if it may have changed.
        let changed = |state: &State| {
            let is_same = state
                .flag_decisions(&environment, &incident.flag)
                .any(|decision| decision.name == action.decision && action_of(decision) == *action);
            if is_same {
                None
            } else {
                named_decision(state, &action.decision)
            }
        };

        if let Some(decision) = core.replica.read(changed) {
            *action = action_of(&decision);
            if incident.flag.is_empty() && decision.status() == DecisionStatus::Applied {
                featureops_proto::id_of(&decision.flag, Collection::Flags)
                    .clone_into(&mut incident.flag);
            }
        }
    }

    let scope = environment.clone();
    let incident = compute(core, move |core| {
        diagnosis::analyzed(core, &scope, incident)
    })
    .await;

    if core
        .replica
        .read(|state| state.stored::<Incident>(&environment, &id))
        .is_some_and(|old| old.value == incident)
    {
        return Ok(());
    }

    Box::pin(store::propose(
        &core.replica,
        TASK,
        put_record(&environment, &id, &incident, &etag),
    ))
    .await?;

    Ok(())
}

/// Opens an incident for metrics that left their baseline, unless one covers them.
pub(super) async fn report_shift(
    core: &Arc<Core>,
    (environment, flag): &FlagKey,
    findings: Vec<GuardReading>,
) -> Result<(), Status> {
    let onset_time = findings.first().and_then(|first| first.onset_time);
    let new = core.replica.read(|state| {
        let period_ms = state.telemetry_period_ms();

        // A limit stays crossed for as long as its cause lasts, and its onset moves with the window.
        let is_limit = findings
            .iter()
            .all(|finding| finding.evidence() == GuardEvidence::Limit);
        let ongoing_ms = if is_limit {
            DAY_MS
        } else {
            2 * HORIZON * period_ms
        };

        let covers = |old: &Incident| {
            let is_ongoing = old.state() == Phase::Open
                && old.recovery() != Recovery::Recovered
                && shares_metric(old, &findings);
            millis(onset_time) - millis(old.onset_time)
                <= if is_ongoing {
                    ongoing_ms
                } else {
                    SAME_ONSET * period_ms
                }
        };

        let mut recent = state.incidents_since(millis(onset_time) - ongoing_ms);

        // A decision that has just been made opens the incident itself, with the flag named.
        let mut decisions = state.flag_decisions(environment, flag).take(1);
        let is_decided =
            decisions.any(|last| opens_incident(last) && millis(last.time) >= millis(onset_time));
        (!is_decided
            && !recent.any(|old| {
                old.environment == *environment
                    && !reversals::is_reversal(&old.value)
                    && covers(&old.value)
            }))
        .then(|| new_incident(state, environment, flag))
    });

    let Some(mut stored) = new else { return Ok(()) };
    stored.value.findings = findings;
    stored.value.onset_time = onset_time;
    update(core, stored).await
}

/// Keeps a firing alert that names no flag, for the incidents around it. Repeats within an hour are ignored.
pub async fn note_alert(core: &Core, environment: &str, description: String) {
    let now_ms = core.log_time_ms();
    let id = record_id(&description, now_ms / HOUR_MS);
    let event = IncidentEvent {
        kind: "alert".to_owned(),
        description,
        time: Some(timestamp(now_ms)),
    };
    if let Err(status) = store::propose(
        &core.replica,
        TASK,
        put_record(environment, &id, &event, ABSENT),
    )
    .await
    {
        tracing::debug!(error = status.message(), "an alert was not kept");
    }
}

fn opens_incident(decision: &Decision) -> bool {
    decision.action() == Action::Trip
        || interruptions::opens_incident(decision)
        || decision.guard.as_ref().is_some_and(|guard| {
            guard.action() > GuardAction::Hold && !interruptions::is_quiet(decision)
        })
}

/// The number of an open incident about a flag that was opened after a time.
pub(super) fn open_about(state: &State, plan: &GuardPlan, since_ms: i64) -> Option<u64> {
    let is_about = |incident: &Stored<Incident>| {
        (incident.environment == plan.environment
            && incident.create_ms > since_ms
            && incident.value.state() == Phase::Open)
            && [&incident.value.flag, &incident.value.detected_by].contains(&&plan.flag)
    };
    state
        .incidents_since(since_ms)
        .find(is_about)?
        .id
        .parse()
        .ok()
}

/// Log times up to which this node has read the decisions, and at which it next updates the open incidents.
#[derive(Default)]
struct Progress {
    read_ms: i64,
    update_ms: i64,
}

async fn sweep(core: &Arc<Core>, progress: &mut Progress) -> Result<(), Status> {
    let (now_ms, names) = core.replica.read(|state| {
        let since_ms = progress.read_ms.max(state.log_time_ms() - HOUR_MS);
        let new = state
            .newest_decisions(usize::MAX)
            .take_while(|decision| millis(decision.time) >= since_ms);
        (
            state.log_time_ms(),
            new.filter(|decision| opens_incident(decision))
                .map(|decision| decision.name.clone())
                .collect::<Vec<_>>(),
        )
    });

    for name in names.into_iter().rev() {
        if let Some(stored) = core.replica.read(|state| with_decision(state, &name)) {
            Box::pin(update(core, stored)).await?;
        }
    }

    for incident in core
        .replica
        .read(|state| interruptions::ended(state, progress.read_ms))
    {
        Box::pin(store::propose(
            &core.replica,
            TASK,
            put_record(
                &incident.environment,
                &incident.id,
                &incident.value,
                &incident.etag,
            ),
        ))
        .await?;
    }

    progress.read_ms = now_ms;
    if now_ms >= progress.update_ms {
        progress.update_ms = now_ms + core.replica.read(State::telemetry_period_ms) / 6;
        let open: Vec<_> = core.replica.read(|state| {
            state
                .incidents_since(now_ms - DAY_MS)
                .filter(|old| old.value.state() == Phase::Open)
                .collect()
        });

        for stored in open
            .into_iter()
            .filter(|old| !reversals::is_reversal(&old.value))
        {
            Box::pin(update(core, stored)).await?;
        }

        for reversal in compute(core, |core| core.replica.read(reversals::unreported)).await {
            let mut new = core
                .replica
                .read(|state| new_incident(state, &reversal.environment, &reversal.flag));
            reversal.describe(&mut new.value);
            let command = put_record(&new.environment, &new.id, &new.value, &new.etag);
            Box::pin(store::propose(&core.replica, TASK, command)).await?;
        }
    }

    Ok(())
}

/// Follows the decisions while this node leads, until it is dropped.
pub(super) async fn run(core: Arc<Core>) {
    let mut progress = Progress::default();
    loop {
        supervisor::sleep(Duration::from_secs(1)).await;
        if core.replica.health().leads
            && let Err(status) = sweep(&core, &mut progress).await
        {
            tracing::debug!(error = status.message(), "incidents will be updated again");
        }
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::GuardRule;

    use super::*;

    #[test]
    fn the_onset_never_moves_past_the_opening_or_the_first_decision() {
        let at = |minute: i64| Some(timestamp(minute * 60_000));
        let detected = Incident {
            onset_time: at(10),
            create_time: at(20),
            ..Incident::default()
        };
        assert_eq!(refined_onset(&detected, at(12)), at(12));
        assert_eq!(refined_onset(&detected, at(45)), at(10));

        let decided = Incident {
            actions: vec![IncidentAction::default()],
            ..detected
        };
        assert_eq!(refined_onset(&decided, at(12)), at(10));
        assert_eq!(refined_onset(&decided, at(8)), at(8));
    }

    #[test]
    fn a_later_decision_about_the_same_metric_does_not_move_the_onset_back() {
        let of = |metric: &str| {
            let rule = GuardRule {
                metric: metric.to_owned(),
                ..GuardRule::default()
            };

            vec![GuardReading {
                rule: Some(rule),
                ..GuardReading::default()
            }]
        };

        let detected = Incident {
            findings: of("errors"),
            onset_time: Some(timestamp(60_000)),
            ..Incident::default()
        };

        let decided = Incident {
            actions: vec![IncidentAction::default()],
            ..detected.clone()
        };

        assert!(dilutes(&decided, &of("errors"), 20_000, 1_000));
        assert!(
            !dilutes(&decided, &of("errors"), 57_000, 1_000),
            "a close onset refines it"
        );

        assert!(
            !dilutes(&decided, &of("latency"), 20_000, 1_000),
            "another metric has its own onset"
        );

        assert!(
            !dilutes(&detected, &of("errors"), 20_000, 1_000),
            "the first decision sets it"
        );
    }
}
