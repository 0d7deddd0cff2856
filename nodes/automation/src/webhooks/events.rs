//! Derives webhook events from decisions, incidents and the audit log.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::{Core, offload, store};
use featureops_proto::v1::decision::{Action, Status as DecisionStatus};
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    AuditRecord, Campaign, Decision, Guard, GuardHealth, GuardTurn, Incident, Webhook,
    WebhookCursor, WebhookEvent, incident, schedule,
};
use featureops_proto::{Collection, Name, id_of, unix_ms};
use featureops_state::State;
use featureops_state::learning::DAY_MS;
use featureops_state::store::{CLUSTER, Stored, put_record, record_name};
use tonic::Status;

use super::{TASK, publish};
use crate::campaigns;
use crate::guard::health;
use crate::learning::record_id;

/// The types that a webhook can subscribe to.
pub const TYPES: [&str; 22] = [
    "campaign.create",
    "campaign.end_round",
    "campaign.pause",
    "campaign.propose",
    "campaign.resume",
    "campaign.review",
    "campaign.start_round",
    "campaign.stop",
    "decision.promote",
    "decision.proposed",
    "decision.protect",
    "decision.reallocate",
    "decision.resolved",
    "decision.trip",
    "digest.weekly",
    "flag.resume",
    "flag.trip",
    "incident.opened",
    "incident.resolved",
    "rollout.failed",
    "rollout.stage",
    "rollout.started",
];
/// Further types, from feature level 5 on.
pub const GUARDRAIL_TYPES: &[&str] = &["guardrail.no_data", "guardrail.sample_mismatch"];
/// The types of events about change requests.
pub const CHANGE_TYPES: &[&str] = &[
    "change.requested",
    "change.applied",
    "change.scheduled",
    "change.rejected",
    "change.cancelled",
    "change.commented",
];
/// Further types, from feature level 6 on.
#[doc(hidden)]
pub const ROLLOUT_TYPES: &[&str] = &[
    "guardrail.dominant_user",
    "guardrail.undecided",
    "incident.updated",
    "rollout.cancelled",
    "rollout.completed",
    "rollout.needs_person",
    "rollout.overdue",
    "rollout.paused",
    "rollout.restarted",
    "rollout.resumed",
    "rollout.retried",
    "rollout.returned",
    "rollout.stepped_back",
];
/// The autopilot ended an experiment and kept control.
#[doc(hidden)]
pub const DECISION_STOP: &str = "decision.stop";
/// The weekly stale-flag report, which its learner queues.
pub const STALE_WEEKLY: &str = "stale.weekly";
/// A person ended an experiment, with or without shipping a variant.
pub const EXPERIMENT_STOP: &str = "experiment.stop";
const CURSOR_ID: &str = "cluster";
const AUDIT_BATCH: usize = 5_000;
const WEEK_MS: i64 = 7 * DAY_MS;
/// 1970-01-05.
const FIRST_MONDAY_MS: i64 = 4 * DAY_MS;

fn event(
    id: String,
    event_type: &str,
    flag: &str,
    resource: &str,
    summary: String,
) -> WebhookEvent {
    WebhookEvent {
        id,
        r#type: event_type.to_owned(),
        flag: flag.to_owned(),
        resource: resource.to_owned(),
        summary,
        ..Default::default()
    }
}

fn number(decision: &Decision) -> u64 {
    id_of(&decision.name, Collection::Decisions)
        .parse()
        .unwrap_or(0)
}

fn applied_type(decision: &Decision) -> &'static str {
    let advance = decision.guard.as_ref().filter(|guard| guard.advance);
    match decision
        .guard
        .as_ref()
        .map(|guard| guard.turn())
        .unwrap_or_default()
    {
        GuardTurn::StepBack | GuardTurn::Suspect => return "rollout.stepped_back",
        GuardTurn::Retry => return "rollout.retried",
        GuardTurn::Restart => return "rollout.restarted",
        GuardTurn::Overdue => return "rollout.overdue",
        GuardTurn::Return => return "rollout.returned",
        GuardTurn::Ask => return "rollout.needs_person",
        GuardTurn::Unspecified => {}
    }

    match decision.action() {
        _ if advance.is_some_and(|guard| guard.rules_before.is_empty()) => "rollout.completed",
        _ if advance.is_some() => "rollout.stage",
        Action::Trip => "decision.trip",
        Action::Promote => "decision.promote",
        Action::Stop => DECISION_STOP,
        _ if decision.guard.is_some() => "decision.protect",
        _ if decision.policy.starts_with("ramp/") => "rollout.stage",
        _ => "decision.reallocate",
    }
}

fn of_decision(decision: &Decision) -> Option<WebhookEvent> {
    let (event_type, stage) = match decision.status() {
        DecisionStatus::Applied | DecisionStatus::Reverted => (applied_type(decision), "applied"),
        // A bandit below A4 renews its proposal every minute.
        DecisionStatus::Proposed if applied_type(decision) == "decision.reallocate" => {
            ("decision.reallocate", "proposed")
        }
        DecisionStatus::Proposed => ("decision.proposed", "proposed"),
        _ => return None,
    };

    let number = number(decision);
    let flag = id_of(&decision.flag, Collection::Flags);
    let summary = format!(
        "Decision {number} on {flag} was {stage}: {}",
        decision.reason
    );

    Some(event(
        format!("decision-{number}-{stage}"),
        event_type,
        flag,
        &decision.name,
        summary,
    ))
}

fn of_audit(state: &State, record: &AuditRecord, events: &mut Vec<WebhookEvent>) -> Option<()> {
    let environment = record.resource.split('/').nth(1)?;
    let id = record.resource.rsplit('/').next()?;
    let by = &record.principal.as_ref()?.id;
    let detail = &record.detail;
    let (event_type, flag, summary) = match record.action.as_str() {
        "flag.trip" => (
            "flag.trip",
            id.to_owned(),
            format!("{by} tripped {id}. {detail}"),
        ),
        "flag.resume" => (
            "flag.resume",
            id.to_owned(),
            format!("{by} resumed {id}. {detail}"),
        ),
        "rollout.start" => (
            "rollout.started",
            id.to_owned(),
            format!("{by} started a rollout of {id}: {detail}."),
        ),
        "rollout.advance" => {
            // The detail starts with the stage that this entry led to.
            let event_type = if detail.starts_with("complete:") {
                "rollout.completed"
            } else {
                "rollout.stage"
            };

            (
                event_type,
                id.to_owned(),
                format!("The rollout of {id} is now {detail}."),
            )
        }
        "rollout.pause" => (
            "rollout.paused",
            id.to_owned(),
            format!("The rollout of {id} is paused: {detail}."),
        ),
        "rollout.resume" => (
            "rollout.resumed",
            id.to_owned(),
            format!("The rollout of {id} goes on: {detail}."),
        ),
        "rollout.cancel" => (
            "rollout.cancelled",
            id.to_owned(),
            format!("The rollout of {id} has ended: {detail}."),
        ),
        EXPERIMENT_STOP => {
            let ended = state
                .experiment(environment, id)
                .filter(|experiment| experiment.start_time.is_some())?;
            let shipped = match ended.shipped_variant.as_str() {
                "" => "without shipping".to_owned(),
                variant => format!("and shipped {variant}"),
            };

            (
                EXPERIMENT_STOP,
                ended.flag,
                format!("{by} ended experiment {id} {shipped}."),
            )
        }
        "decision.resolve" => {
            let decision = state.decision(environment, id.parse().ok()?)?;
            if decision.status() == DecisionStatus::Applied {
                events.extend(of_decision(&decision));
            }
            let flag = Name::parse(&decision.flag, Collection::Flags).ok()?.id;
            let status = decision.status().as_str_name();
            (
                "decision.resolved",
                flag.to_owned(),
                format!("{by} {} decision {id} on {flag}.", status.to_lowercase()),
            )
        }
        "schedule.execute" => {
            let schedule = state.schedule(environment, id)?;
            let (event_type, result) = match schedule.state() {
                _ if featureops_state::changes::missed_users(&schedule) => {
                    ("rollout.failed", "did not take full effect")
                }
                schedule::State::Done => ("rollout.stage", "was applied"),
                _ => ("rollout.failed", "failed"),
            };

            let summary = format!(
                "Scheduled change {id} of {} {result}. {}",
                schedule.flag, schedule.description
            );

            (event_type, schedule.flag, summary)
        }
        "change.comment" => {
            let change = state
                .stored::<featureops_proto::log::ChangeRecord>(environment, id)?
                .value
                .request?;

            let flag = change.flags.into_iter().next().unwrap_or_default();
            (
                "change.commented",
                flag,
                format!("{by} commented on change {id}: {detail}"),
            )
        }
        action if action.starts_with("change.") => {
            // The detail starts with the state that this entry led to, which may have changed since.
            let (outcome, text) = detail.split_once(": ")?;
            let outcome = if outcome == "pending" {
                "requested"
            } else {
                outcome
            };

            let change = state
                .stored::<featureops_proto::log::ChangeRecord>(environment, id)?
                .value
                .request?;

            let verb = match (action, outcome) {
                ("change.approve", _) => "approved",
                (_, "requested") => "requests approval of",
                _ => outcome,
            };

            let event_type = CHANGE_TYPES.iter().find(|known| known.ends_with(outcome))?;
            (
                *event_type,
                change.flags.into_iter().next().unwrap_or_default(),
                format!("{by} {verb} change {id}: {text}"),
            )
        }
        action if action.starts_with("campaign.") => (
            action,
            state.stored::<Campaign>(environment, id)?.value.flag,
            format!("Campaign {id}: {detail}"),
        ),
        _ => return None,
    };

    events.push(event(
        format!("audit-{}", record.number),
        event_type,
        &flag,
        &record.resource,
        summary,
    ));

    Some(())
}

fn of_incident(stored: &Stored<Incident>, since_ms: i64, events: &mut Vec<WebhookEvent>) {
    let id = &stored.id;
    let found = &stored.value;
    let flag = if found.flag.is_empty() {
        &found.detected_by
    } else {
        &found.flag
    };

    let mut add = |stage: &str, version: &str, text: &str| {
        let summary = format!("Incident {id} was {stage}. {text}");
        events.push(event(
            format!("incident-{id}-{stage}{version}"),
            &format!("incident.{stage}"),
            flag,
            &found.name,
            summary,
        ));
    };

    if stored.create_ms >= since_ms {
        add("opened", "", &found.summary);
    }
    let applied = || {
        found
            .actions
            .iter()
            .filter(|action| action.status == "applied")
    };

    let has_acted = applied().any(|action| {
        action
            .time
            .is_some_and(|time| unix_ms(&time) > stored.create_ms)
    });

    let is_verified = matches!(
        found.recovery(),
        incident::Recovery::Recovered | incident::Recovery::NotRecovered
    );

    if found.state() == incident::State::Open && (has_acted || is_verified) {
        add(
            "updated",
            &format!(
                "-{}-{}",
                applied().count(),
                if is_verified { found.recovery } else { 0 }
            ),
            &found.summary,
        );
    }

    if found.state() == incident::State::Resolved {
        add("resolved", "", &found.resolution);
    }
}

fn of_blind_guard(stored: &Stored<GuardHealth>) -> Option<WebhookEvent> {
    let flag = &stored.id;
    let first = stored.value.problems.first()?;
    let event_type = format!("guardrail.{}", health::state_name(first.problem()));
    let id = format!(
        "guard-{}",
        record_id(&format!("{event_type} {flag}"), stored.create_ms)
    );

    let verb = if matches!(first.problem(), Problem::Vanished | Problem::ProbableHarm) {
        "holds"
    } else {
        "does not protect"
    };

    let summary = format!(
        "A guardrail {verb} {flag}: {}.",
        featureops_guard::text::problem(first)
    );

    Some(event(
        id,
        &event_type,
        flag,
        &record_name::<Guard>(&stored.environment, flag),
        summary,
    ))
}

/// The events after the cursor, which moves past them. Nothing before `since_ms` is announced.
fn collect(
    state: &State,
    cursor: &mut WebhookCursor,
    since_ms: i64,
    incidents_since_ms: i64,
) -> Vec<WebhookEvent> {
    let is_recent =
        |time: Option<prost_types::Timestamp>| time.is_some_and(|time| unix_ms(&time) >= since_ms);
    let seen = cursor.decision;
    let decisions: Vec<_> = state
        .newest_decisions(usize::MAX)
        .take_while(|made| number(made) > seen && is_recent(made.time))
        .collect();

    cursor.decision = decisions.first().copied().map_or(seen, number);
    let mut events: Vec<_> = decisions
        .into_iter()
        .rev()
        .filter_map(of_decision)
        .collect();

    for record in state.audit_from(cursor.audit_record + 1, AUDIT_BATCH) {
        cursor.audit_record = record.number;
        if record.refused.is_empty() && is_recent(record.time) {
            of_audit(state, &record, &mut events);
        }
    }

    for stored in state.incidents_since(incidents_since_ms.max(since_ms)) {
        of_incident(&stored, since_ms, &mut events);
    }
    let blind = state
        .all_stored::<GuardHealth>()
        .filter(|stored| stored.update_ms >= incidents_since_ms.max(since_ms));
    events.extend(blind.filter_map(|stored| of_blind_guard(&stored)));
    events
}

/// Queues all new events. Their ids make it safe to repeat after a failure.
pub(super) async fn announce(
    core: &Arc<Core>,
    webhooks: &[Stored<Webhook>],
    incidents_since_ms: &mut i64,
) -> Result<(), Status> {
    let replica = &core.replica;
    let now_ms = replica.read(State::log_time_ms);
    let since_ms = webhooks
        .iter()
        .map(|webhook| webhook.create_ms)
        .min()
        .unwrap_or(now_ms)
        .max(now_ms - DAY_MS);

    let saved = replica
        .read(|state| state.stored::<WebhookCursor>(CLUSTER, CURSOR_ID))
        .map(|stored| stored.value)
        .unwrap_or_default();

    let mut cursor = WebhookCursor {
        digest_week: (now_ms - FIRST_MONDAY_MS).div_euclid(WEEK_MS),
        ..saved
    };

    let mut events =
        replica.read(|state| collect(state, &mut cursor, since_ms, *incidents_since_ms));
    if cursor.digest_week > saved.digest_week {
        let monday_ms = FIRST_MONDAY_MS + cursor.digest_week * WEEK_MS;
        let environments: BTreeSet<String> = webhooks
            .iter()
            .filter(|webhook| webhook.create_ms < monday_ms)
            .map(|webhook| webhook.environment.clone())
            .collect();

        for environment in environments {
            let resource = format!("environments/{environment}");
            let digest = offload(core, move |core| {
                Ok(campaigns::digest(
                    &core.replica.copy(),
                    &environment,
                    WEEK_MS,
                ))
            })
            .await?;

            events.push(event(
                format!("digest-{}", cursor.digest_week),
                "digest.weekly",
                "",
                &resource,
                digest.summary.join("\n"),
            ));
        }
    }

    for event in events {
        let environment = event
            .resource
            .split('/')
            .nth(1)
            .unwrap_or_default()
            .to_owned();

        publish(replica, &environment, event).await?;
    }

    *incidents_since_ms = now_ms;
    if cursor != saved {
        store::propose(replica, TASK, put_record(CLUSTER, CURSOR_ID, &cursor, "")).await?;
    }
    Ok(())
}
