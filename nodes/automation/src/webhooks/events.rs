//! Derives webhook events from decisions, incidents and the audit log.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::{Core, offload, store};
use featureops_proto::internal::audit::{AuditAction, kept_reason};
use featureops_proto::internal::names;
use featureops_proto::internal::units::{DAY_MS, WEEK_MS};
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::decision::{Action, Status as DecisionStatus};
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    AuditFacts, AuditRecord, Campaign, ChangeRequest, Decision, Guard, GuardHealth, GuardTurn,
    Incident, Webhook, WebhookCursor, WebhookEvent, change_request, incident, principal, schedule,
};
use featureops_proto::{Collection, Name, id_of, unix_ms};
use featureops_state::State;
use featureops_state::store::{CLUSTER, Stored, put_record, record_name};
use tonic::Status;

use super::{TASK, flag_changes, publish};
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
/// The types of events about a guardrail's data.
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
/// The types of events about a rollout in progress.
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
pub const DECISION_STOP: &str = "decision.stop";
/// The weekly stale-flag report, which its learner queues.
pub const STALE_WEEKLY: &str = "stale.weekly";
/// A person ended an experiment, with or without shipping a variant.
pub const EXPERIMENT_STOP: &str = "experiment.stop";
const CHANGE_APPLIED: &str = "change.applied";
pub(super) const CHANGE_CANCELLED: &str = "change.cancelled";
pub(super) const ROLLOUT_CANCELLED: &str = "rollout.cancelled";
const CURSOR_ID: &str = "cluster";
const AUDIT_BATCH: usize = 5_000;
/// 1970-01-05.
const FIRST_MONDAY_MS: i64 = 4 * DAY_MS;

pub(super) fn event(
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

pub(super) fn of_decision(decision: &Decision) -> Option<WebhookEvent> {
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

/// What a webhook says about an audit record.
struct Notice {
    event_type: &'static str,
    flag: String,
    summary: String,
}

/// An audit record, with the parts that every notice needs.
struct Audited<'a> {
    action: AuditAction,
    environment: &'a str,
    /// The id of the record's resource.
    id: &'a str,
    author: &'a str,
    is_automatic: bool,
    detail: &'a str,
    /// Records from before level 11 have none.
    facts: Option<&'a AuditFacts>,
}

/// The events of the audit records that one log entry wrote.
fn of_entry(
    state: &State,
    webhooks: &[Stored<Webhook>],
    records: &[AuditRecord],
) -> Vec<WebhookEvent> {
    let cancels_request = records
        .iter()
        .any(|record| AuditAction::ChangeCancel.is_in(record));
    let mut cancelled_flags = BTreeSet::new();
    let mut events = Vec::new();
    for record in records {
        // One message tells a flag's webhooks of all its schedules that the entry has cancelled.
        if AuditAction::ScheduleCancel.is_in(record)
            && (cancels_request || !cancelled_flags.insert(&record.flags))
        {
            continue;
        }
        of_audit(state, record, &mut events);
    }

    // A request's steps may change flags that it does not name, for example through a segment.
    for applied in events
        .iter_mut()
        .filter(|event| event.r#type == CHANGE_APPLIED)
    {
        applied.other_flags = records
            .iter()
            .filter(|record| !AuditAction::FlagChangePrerequisite.is_in(record))
            .flat_map(|record| record.flags.clone())
            .collect();
    }

    flag_changes::add(state, webhooks, records, &mut events);
    events
}

/// Adds the events of an audit record. Most actions have none.
fn of_audit(state: &State, record: &AuditRecord, events: &mut Vec<WebhookEvent>) -> Option<()> {
    let audited = Audited {
        action: AuditAction::of(record)?,
        environment: record.resource.split('/').nth(1)?,
        id: record.resource.rsplit('/').next()?,
        author: &record.principal.as_ref()?.id,
        is_automatic: record.principal.as_ref()?.kind() == principal::Kind::System,
        detail: &record.detail,
        facts: record.facts.as_deref(),
    };

    let notice = match audited.action {
        AuditAction::ExperimentStop => audited.experiment_stop(state),
        AuditAction::DecisionResolve => audited.resolved_decision(state, events),
        AuditAction::DecisionSubmit => {
            // Without facts, the event comes from the flag's version or from the cursor over decisions.
            let submitted = Name::parse(&audited.facts?.decision, Collection::Decisions).ok()?;
            let decision = state.decision(submitted.environment, submitted.id.parse().ok()?)?;
            events.extend(of_decision(&decision));
            None
        }
        AuditAction::ScheduleCancel => audited.cancelled_schedule(state),
        AuditAction::ScheduleExecute => audited.executed_schedule(state),
        action if action == AuditAction::ChangeComment || action.moves_change_request() => {
            audited.change_request(state)
        }
        action if action.is_campaign_step() => audited.campaign_step(state),
        AuditAction::RolloutAdvance => Some(audited.advanced_rollout(state, record.position)),
        _ => audited.flag_action(),
    }?;

    events.push(event(
        format!("audit-{}", record.number),
        notice.event_type,
        &notice.flag,
        &record.resource,
        notice.summary,
    ));

    Some(())
}

impl Audited<'_> {
    /// The notice of a kill switch, or of a person's action on a rollout.
    fn flag_action(&self) -> Option<Notice> {
        let Self {
            id, author, detail, ..
        } = *self;
        let (event_type, summary) = match self.action {
            AuditAction::FlagTrip => ("flag.trip", format!("{author} tripped {id}. {detail}")),
            AuditAction::FlagResume => ("flag.resume", format!("{author} resumed {id}. {detail}")),
            AuditAction::RolloutStart => (
                "rollout.started",
                format!("{author} started a rollout of {id}: {detail}."),
            ),
            AuditAction::RolloutPause => (
                "rollout.paused",
                format!("The rollout of {id} is paused: {detail}."),
            ),
            AuditAction::RolloutResume => (
                "rollout.resumed",
                format!("The rollout of {id} goes on: {detail}."),
            ),
            AuditAction::RolloutCancel => (
                ROLLOUT_CANCELLED,
                format!("The rollout of {id} has ended: {detail}."),
            ),
            _ => return None,
        };

        Some(Notice {
            event_type,
            flag: id.to_owned(),
            summary,
        })
    }

    fn advanced_rollout(&self, state: &State, position: u64) -> Notice {
        let Self {
            id, author, detail, ..
        } = *self;
        let has_completed = state
            .flag_history(self.environment, id)
            .is_some_and(|history| {
                history.newest_first().any(|version| {
                    version.position == position && version.change == ChangeKind::CompleteRollout
                })
            });

        let (event_type, verb) = if has_completed {
            ("rollout.completed", "completed")
        } else {
            ("rollout.stage", "advanced")
        };
        Notice {
            event_type,
            flag: id.to_owned(),
            summary: format!("{author} {verb} the rollout of {id}: {detail}."),
        }
    }

    /// An experiment that never started has no notice.
    fn experiment_stop(&self, state: &State) -> Option<Notice> {
        let ended = state
            .experiment(self.environment, self.id)
            .filter(|experiment| experiment.start_time.is_some())?;
        let shipped = match ended.shipped_variant.as_str() {
            "" => "without shipping".to_owned(),
            variant => format!("and shipped {variant}"),
        };

        let mut summary = format!("{} ended experiment {} {shipped}.", self.author, self.id);
        if let Some(written) = state.conclusion(self.environment, self.id) {
            summary += &format!(" Reason: {:.500}", written.conclusion);
        }

        Some(Notice {
            event_type: EXPERIMENT_STOP,
            flag: ended.flag,
            summary,
        })
    }

    /// An approval also applies the decision, so it adds that decision's own event.
    fn resolved_decision(&self, state: &State, events: &mut Vec<WebhookEvent>) -> Option<Notice> {
        let decision = state.decision(self.environment, self.id.parse().ok()?)?;
        if decision.status() == DecisionStatus::Applied {
            events.extend(of_decision(&decision));
        }

        let flag = Name::parse(&decision.flag, Collection::Flags).ok()?.id;
        let status = decision.status().as_str_name().to_lowercase();
        let mut summary = format!("{} {status} decision {} on {flag}.", self.author, self.id);
        if !decision.resolve_note.is_empty() {
            summary += &format!(" Reason: {:.500}", decision.resolve_note);
        }
        Some(Notice {
            event_type: "decision.resolved",
            flag: flag.to_owned(),
            summary,
        })
    }

    fn cancelled_schedule(&self, state: &State) -> Option<Notice> {
        let schedule = state.schedule(self.environment, self.id)?;
        let summary = format!(
            "{} cancelled the scheduled change {} of {}. {}",
            self.author, self.id, schedule.flag, schedule.description
        );
        Some(Notice {
            event_type: CHANGE_CANCELLED,
            flag: schedule.flag,
            summary,
        })
    }

    fn executed_schedule(&self, state: &State) -> Option<Notice> {
        let schedule = state.schedule(self.environment, self.id)?;
        let (event_type, result) = match schedule.state() {
            _ if featureops_state::changes::missed_users(&schedule) => (
                "rollout.failed",
                featureops_state::changes::shortfall(&schedule),
            ),
            schedule::State::Done => ("rollout.stage", "was applied"),
            _ => ("rollout.failed", "failed"),
        };

        let mut summary = format!(
            "Scheduled change {} of {} {result}. {}",
            self.id, schedule.flag, schedule.description
        );
        if let Some(author) = &schedule.author {
            summary = format!("{} (scheduled by {})", summary.trim_end(), author.id);
        }
        Some(Notice {
            event_type,
            flag: schedule.flag,
            summary,
        })
    }

    fn change_request(&self, state: &State) -> Option<Notice> {
        let Self {
            id, author, detail, ..
        } = *self;
        let change = state
            .stored::<ChangeRecord>(self.environment, id)?
            .value
            .request?;
        let flag = change.flags.first().cloned().unwrap_or_default();
        if self.action == AuditAction::ChangeComment {
            let summary = format!("{author} commented on change {id}: {detail}");
            return Some(Notice {
                event_type: "change.commented",
                flag,
                summary,
            });
        }

        // The request's state may have changed since, so the notice uses the one in the record.
        let facts = self.facts.cloned();
        let facts = facts.unwrap_or_else(|| present_facts(self.action, &change));
        let (event_type, verb) = match change_request::State::from_str_name(&facts.request_state)? {
            change_request::State::Pending => ("change.requested", "requests approval of"),
            change_request::State::Applied => (CHANGE_APPLIED, "applied"),
            change_request::State::Scheduled => ("change.scheduled", "scheduled"),
            change_request::State::Rejected => ("change.rejected", "rejected"),
            change_request::State::Cancelled => (CHANGE_CANCELLED, "cancelled"),
            _ => return None,
        };

        let verb = if self.action == AuditAction::ChangeApprove {
            "approved"
        } else {
            verb
        };
        let text = format!("{} {}", facts.request_summary, facts.request_reason);
        let mut summary = format!("{author} {verb} change {id}: {}", text.trim_end());
        if !facts.reason.is_empty() && facts.reason != facts.request_reason {
            summary += &format!("; reason: {}", facts.reason);
        }
        if let Some(requester) = change.author.filter(|requester| requester.id != author) {
            summary += &format!(" (requested by {})", requester.id);
        }
        if self.action == AuditAction::ChangeReject && !change.comment.is_empty() {
            summary += &format!(" Comment: {:.500}", change.comment);
        }
        Some(Notice {
            event_type,
            flag,
            summary,
        })
    }

    fn campaign_step(&self, state: &State) -> Option<Notice> {
        let mut summary = format!("Campaign {}: {}", self.id, self.detail);
        if !self.is_automatic {
            summary += &format!(" (by {})", self.author);
        }
        Some(Notice {
            event_type: self.action.as_str(),
            flag: state
                .stored::<Campaign>(self.environment, self.id)?
                .value
                .flag,
            summary,
        })
    }
}

/// For a record without facts: what a stored request still shows of the action on it.
fn present_facts(action: AuditAction, request: &ChangeRequest) -> AuditFacts {
    use change_request::State::{Cancelled, Pending, Rejected, Scheduled};
    let reached = match action {
        AuditAction::ChangeReject => Rejected,
        AuditAction::ChangeCancel => Cancelled,
        AuditAction::ChangeSubmit if request.needs_approval => Pending,
        // A later action may have ended it. Only a pending request is rejected, and an applied one is never cancelled.
        _ => match request.state() {
            Rejected => Pending,
            Cancelled => Scheduled,
            present => present,
        },
    };

    let review = request.review.as_ref();
    AuditFacts {
        request_state: reached.as_str_name().to_owned(),
        request_summary: review
            .map(|review| review.summary.clone())
            .unwrap_or_default(),
        request_reason: kept_reason(&request.reason),
        ..AuditFacts::default()
    }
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
        featureops_guard::report::reasons::problem(first)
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
    webhooks: &[Stored<Webhook>],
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

    // A batch ends with a whole entry.
    let mut records = state.audit_from(cursor.audit_record + 1, AUDIT_BATCH);
    if let Some(last) = records
        .last()
        .filter(|last| last.number == cursor.audit_record + AUDIT_BATCH as u64)
    {
        let position = last.position;
        let rest = state.audit_from(last.number + 1, AUDIT_BATCH).into_iter();
        records.extend(rest.take_while(|record| record.position == position));
    }
    cursor.audit_record = records
        .last()
        .map_or(cursor.audit_record, |last| last.number);
    records.retain(|record| record.refused.is_empty() && is_recent(record.time));

    let entries = records.chunk_by(|one, next| one.position == next.position);
    let mut events: Vec<_> = entries
        .flat_map(|entry| of_entry(state, webhooks, entry))
        .collect();

    // Most decisions are in their place above already, and an id is queued only once.
    events.extend(decisions.into_iter().rev().filter_map(of_decision));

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
        replica.read(|state| collect(state, webhooks, &mut cursor, since_ms, *incidents_since_ms));
    if cursor.digest_week > saved.digest_week {
        let monday_ms = FIRST_MONDAY_MS + cursor.digest_week * WEEK_MS;
        let environments: BTreeSet<String> = webhooks
            .iter()
            .filter(|webhook| webhook.create_ms < monday_ms)
            .map(|webhook| webhook.environment.clone())
            .collect();

        for environment in environments {
            let resource = names::environment(&environment);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_is_announced_once_before_and_after_the_raise() {
        let webhooks = [Stored {
            environment: "p".to_owned(),
            id: "chat".to_owned(),
            value: Webhook::default(),
            version: 1,
            etag: String::new(),
            create_ms: 0,
            update_ms: 0,
        }];

        for (level, has_facts) in [(10, false), (11, true)] {
            let state = crate::guard::tests::rolled_back(level);
            let submission = state.audit(0, 1).remove(0);
            assert_eq!(submission.action, "decision.submit");
            assert_eq!(submission.facts.is_some(), has_facts);

            let mut cursor = WebhookCursor {
                audit_record: submission.number - 1,
                ..WebhookCursor::default()
            };
            let mut events = collect(&state, &webhooks, &mut cursor, 0, i64::MAX);
            // The queue takes an id only once.
            events.dedup_by(|next, kept| next.id == kept.id);
            let types = Vec::from_iter(events.iter().map(|event| event.r#type.as_str()));
            assert_eq!(types, ["decision.trip"], "level {level}");
            assert_eq!(events[0].flag, "f");
            assert!(collect(&state, &webhooks, &mut cursor, 0, i64::MAX).is_empty());

            // A proposal makes no version of the flag, so the cursor over decisions must find a decision by itself.
            cursor.decision = 0;
            assert_eq!(collect(&state, &webhooks, &mut cursor, 0, i64::MAX), events);
        }
    }

    #[test]
    fn a_record_without_facts_tells_its_own_step_of_a_request_that_has_moved_on() {
        use change_request::State::{Applied, Cancelled, Pending, Rejected, Scheduled};
        for (action, needs_approval, present, reached) in [
            (AuditAction::ChangeSubmit, true, Applied, Pending),
            (AuditAction::ChangeSubmit, false, Applied, Applied),
            (AuditAction::ChangeSubmit, false, Cancelled, Scheduled),
            (AuditAction::ChangeApprove, true, Applied, Applied),
            (AuditAction::ChangeApprove, true, Rejected, Pending),
            (AuditAction::ChangeReject, true, Pending, Rejected),
            (AuditAction::ChangeCancel, true, Cancelled, Cancelled),
        ] {
            let request = ChangeRequest {
                state: present.into(),
                needs_approval,
                ..ChangeRequest::default()
            };
            let facts = present_facts(action, &request);
            assert_eq!(facts.request_state, reached.as_str_name(), "{action}");
        }
    }
}
