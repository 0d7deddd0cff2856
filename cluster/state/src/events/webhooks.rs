//! Webhooks and the events that wait for delivery.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{Webhook, WebhookCursor, WebhookEvent};

use crate::State;
use crate::replay::levels;
use crate::store::{Resource, Stored, WhenFull};

impl Resource for Webhook {
    const COLLECTION: &'static str = "webhooks";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 64;
    const MAX_BYTES: usize = 16 << 10;
    const AUDIT_NAME: &'static str = "webhook";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let lists = [
            format!("events [{}]", self.events.join(",")),
            format!("flags [{}]", self.flags.join(",")),
        ];
        lists
            .into_iter()
            .chain((!self.team.is_empty()).then(|| format!("team {}", self.team)))
            .collect()
    }
}

/// Events are written once, so their log positions give the order of delivery.
impl Resource for WebhookEvent {
    const COLLECTION: &'static str = "webhook-events";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 10_000;
    const MAX_BYTES: usize = 16 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(8 * DAY_MS);
}

impl Resource for WebhookCursor {
    const COLLECTION: &'static str = "webhook-cursors";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = 1 << 10;
    const ESSENTIAL: bool = true;
}

impl State {
    /// The events of an environment after a log position, oldest first, with their positions.
    pub fn webhook_events<'a>(
        &'a self,
        environment: &'a str,
        after: u64,
    ) -> impl Iterator<Item = (u64, Stored<WebhookEvent>)> {
        let table = self.store.tables.get(WebhookEvent::COLLECTION).into_iter();
        table
            .flat_map(move |table| table.written_after(after))
            .filter(move |record| record.environment == environment)
            .filter_map(move |record| {
                Some((record.position, self.stored(environment, &record.id)?))
            })
    }
}
