//! Outgoing webhooks. The leader turns changes into stored events and delivers them in order, at least once.
//!
//! Events and each webhook's progress are replicated, so a new leader continues where the last one stopped.

mod delivery;
mod events;
mod flag_changes;
mod result;
pub mod template;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use delivery::SECRET_PREFIX;
pub use events::EXPERIMENT_STOP;
pub use events::{
    CHANGE_TYPES, DECISION_STOP, GUARDRAIL_TYPES, ROLLOUT_TYPES, STALE_WEEKLY, TYPES,
};
use featureops_actors::supervisor::{Supervisor, Task, TaskSet, sleep};
use featureops_core::replication::replica::Replica;
use featureops_core::{Core, store};
use featureops_proto::log::entry::Command;
use featureops_proto::v1::{GuardHealth, Incident, Webhook, WebhookEvent};
use featureops_state::State;
use featureops_state::store::{ABSENT, put_record};
pub use flag_changes::CHANGE_FLAG;
use tonic::{Code, Status};

const TASK: &str = "webhooks";
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_TEAMS: usize = 32;
const MAX_SUMMARY_CHARACTERS: usize = 3_000;

/// Whether a filter names an event type or its group.
#[must_use]
pub fn selects(filter: &str, event_type: &str) -> bool {
    event_type
        .strip_prefix(filter)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn wants_type(webhook: &Webhook, event_type: &str) -> bool {
    if webhook.events.is_empty() {
        return !matches!(event_type, "decision.reallocate" | "ping");
    }
    webhook
        .events
        .iter()
        .any(|filter| selects(filter, event_type))
}

/// The event's first flag that the webhook listens to.
fn flag_for<'a>(webhook: &Webhook, event: &'a WebhookEvent) -> Option<&'a String> {
    let mut flags = std::iter::once(&event.flag).chain(&event.other_flags);
    flags.find(|flag| webhook.flags.is_empty() || webhook.flags.contains(flag))
}

fn wants(id: &str, webhook: &Webhook, event: &WebhookEvent) -> bool {
    if event.webhooks.iter().any(|named| named == id) {
        return true;
    }
    let is_of_team = webhook.team.is_empty() || event.teams.contains(&webhook.team);
    event.r#type != CHANGE_FLAG
        && wants_type(webhook, &event.r#type)
        && is_of_team
        && flag_for(webhook, event).is_some()
}

/// Every flag that an event is about.
fn flags_of(state: &State, event: &WebhookEvent) -> BTreeSet<String> {
    let mut flags = state.flags_of_resource(&event.resource).unwrap_or_default();
    flags.insert(event.flag.clone());
    flags.extend(event.other_flags.iter().cloned());
    flags
}

/// When the record last changed, for an event that is derived from a record. A new leader derives a day of those again.
fn record_time_ms(state: &State, environment: &str, event: &WebhookEvent) -> Option<i64> {
    let id = event.resource.rsplit('/').next()?;
    if selects("incident", &event.r#type) {
        Some(state.stored::<Incident>(environment, id)?.update_ms)
    } else if selects("guardrail", &event.r#type) {
        Some(state.stored::<GuardHealth>(environment, id)?.update_ms)
    } else {
        None
    }
}

/// The command that queues an event, unless no webhook wants it or its id is queued already.
pub(crate) fn queue_command(
    state: &State,
    environment: &str,
    mut event: WebhookEvent,
) -> Option<Command> {
    let flags = flags_of(state, &event);
    let teams: BTreeSet<&str> = flags
        .iter()
        .filter_map(|flag| state.team_of(flag))
        .collect();
    event.teams = teams
        .into_iter()
        .filter(|team| !team.is_empty())
        .take(MAX_TEAMS)
        .map(str::to_owned)
        .collect();

    // A change may have thousands of flags, and each webhook needs only one to select it.
    event.other_flags.clear();
    for webhook in state.stored_in::<Webhook>(environment, "") {
        if flag_for(&webhook.value, &event).is_none() {
            let mut named = webhook.value.flags.into_iter();
            event
                .other_flags
                .extend(named.find(|flag| flags.contains(flag)));
        }
    }

    let time_ms = record_time_ms(state, environment, &event).unwrap_or(i64::MAX);
    let is_needed = state
        .stored::<WebhookEvent>(environment, &event.id)
        .is_none()
        && state
            .stored_in::<Webhook>(environment, "")
            .filter(|webhook| webhook.create_ms <= time_ms)
            .any(|webhook| wants(&webhook.id, &webhook.value, &event));

    if !is_needed {
        return None;
    }
    if let Some(found) = result::of(state, environment, &event) {
        event.summary = result::with_headline(&event.summary, &found);
        event.result = Some(found);
    }

    event.summary = event.summary.chars().take(MAX_SUMMARY_CHARACTERS).collect();
    result::shorten(&mut event);
    Some(put_record(environment, &event.id, &event, ABSENT))
}

/// Queues an event, unless no webhook wants it or its id is queued already.
///
/// # Errors
/// It was not stored, or the outcome is unknown. It is safe to repeat.
pub async fn publish(
    replica: &Replica,
    environment: &str,
    event: WebhookEvent,
) -> Result<(), Status> {
    let Some(command) = replica.read(|state| queue_command(state, environment, event)) else {
        return Ok(());
    };
    match store::propose(replica, TASK, command).await {
        Err(status) if status.code() != Code::Aborted => Err(status),
        _ => Ok(()),
    }
}

/// The task that queues events. Each webhook has a task of its own, so a slow receiver delays no other.
pub(crate) fn task(core: &Arc<Core>, supervisor: &Supervisor) -> Task {
    let shared = (Arc::clone(core), Arc::new(TaskSet::new(supervisor)));
    let task = Task::with("webhook events", &shared, |(core, deliveries)| async move {
        let mut incidents_since_ms = 0;
        loop {
            sleep(INTERVAL).await;
            let leads = core.replica.health().leads;
            let webhooks: Vec<_> = core
                .replica
                .read(|state| state.all_stored::<Webhook>().filter(|_| leads).collect());
            if !webhooks.is_empty()
                && let Err(status) =
                    Box::pin(events::announce(&core, &webhooks, &mut incidents_since_ms)).await
            {
                tracing::debug!(
                    error = status.message(),
                    "webhook events will be queued again"
                );
            }

            let wanted = webhooks
                .into_iter()
                .map(|webhook| (webhook.environment, webhook.id));
            deliveries.reconcile(wanted.collect(), |key| {
                Task::with(
                    "webhook delivery",
                    &(Arc::clone(&core), key.clone()),
                    |(core, (environment, id))| async move {
                        loop {
                            delivery::run(&core, &environment, &id).await;
                            sleep(INTERVAL).await;
                        }
                    },
                )
            });
        }
    });

    // The weekly digest queues behind reports.
    task.deadline(Duration::from_secs(300))
}
