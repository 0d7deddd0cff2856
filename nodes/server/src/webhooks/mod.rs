//! Outgoing webhooks. The leader turns changes into stored events and delivers them in order, at least once.
//!
//! Events and each webhook's progress are replicated, so a new leader continues where the last one stopped.

mod delivery;
mod events;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_proto::v1::{Webhook, WebhookEvent};
use featureops_state::State;
use featureops_state::store::{ABSENT, put_record};
use tokio::task::{AbortHandle, JoinSet};
use tonic::{Code, Status};

use crate::host::Host;
use crate::replication::replica::Replica;
use crate::store;

pub use delivery::SECRET_PREFIX;
pub use events::TYPES;

const TASK: &str = "webhooks";
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_SUMMARY_CHARACTERS: usize = 3_000;

/// Whether a filter names an event type or its group.
#[must_use]
pub fn selects(filter: &str, event_type: &str) -> bool {
    event_type.strip_prefix(filter).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn wants(id: &str, webhook: &Webhook, event: &WebhookEvent) -> bool {
    let has_type = if webhook.events.is_empty() {
        !matches!(event.r#type.as_str(), "decision.reallocate" | "ping")
    } else {
        webhook.events.iter().any(|filter| selects(filter, &event.r#type))
    };
    event.webhooks.iter().any(|named| named == id)
        || (has_type && (webhook.flags.is_empty() || webhook.flags.contains(&event.flag)))
}

/// Queues an event, unless no webhook wants it or its id is queued already.
///
/// # Errors
/// It was not stored, or the outcome is unknown. It is safe to repeat.
pub async fn publish(replica: &Replica, environment: &str, mut event: WebhookEvent) -> Result<(), Status> {
    let is_needed = |state: &State| {
        state.stored::<WebhookEvent>(environment, &event.id).is_none()
            && state
                .stored_in::<Webhook>(environment, "")
                .any(|webhook| wants(&webhook.id, &webhook.value, &event))
    };
    if !replica.read(is_needed) {
        return Ok(());
    }
    event.summary = event.summary.chars().take(MAX_SUMMARY_CHARACTERS).collect();
    match store::propose(replica, TASK, put_record(environment, &event.id, &event, ABSENT)).await {
        Err(status) if status.code() != Code::Aborted => Err(status),
        _ => Ok(()),
    }
}

/// Runs until it is dropped. Each webhook has its own task, so a slow receiver delays no other.
pub(crate) async fn run(host: Arc<Host>) {
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<String, AbortHandle>::new());
    let mut incidents_since_ms = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        let webhooks: Vec<_> = host.replica.read(|state| state.all_stored::<Webhook>().collect());
        if webhooks.is_empty() || !host.replica.health().leads {
            continue;
        }
        if let Err(status) = Box::pin(events::announce(&host, &webhooks, &mut incidents_since_ms)).await {
            tracing::debug!(error = status.message(), "webhook events will be queued again");
        }
        for webhook in webhooks {
            let (environment, id) = (webhook.environment, webhook.id);
            running
                .entry(webhook.value.name)
                .or_insert_with(|| tasks.spawn(delivery::run(Arc::clone(&host), environment, id)));
        }
    }
}
