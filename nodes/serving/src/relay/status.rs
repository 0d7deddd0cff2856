//! Tells the cluster which trips a relay serves, what it has dropped, and how often each flag was read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_core::{mirror, usage};
use featureops_proto::v1::{RelayStatus, RelayedCount, ReportRelayRequest};
use featureops_proto::{Collection, id_of, unix_ms};
use featureops_state::relays::MAX_TRIPS;
use tokio::time::Instant;

use super::Relay;
use super::upstream::describe;
use crate::host::Host;

const COUNTS_INTERVAL: Duration = Duration::from_secs(10);
/// An unchanged status is repeated this often, which shows that the relay is alive.
const STATUS_INTERVAL: Duration = Duration::from_secs(300);
const RETRY: Duration = Duration::from_millis(250);

fn status(relay: &Relay, host: &Host) -> RelayStatus {
    let rules = mirror::rules(host).unwrap_or_default();
    let published = host.publisher.load();
    let trips = rules.flags.iter().filter_map(|flag| {
        let key = id_of(&flag.name, Collection::Flags);

        // The rules are stored before they are published.
        published
            .snapshot
            .get(&relay.environment, key)
            .filter(|compiled_flag| compiled_flag.is_tripped())?;

        Some((
            key.to_owned(),
            flag.trip.as_ref()?.time.as_ref().map_or(0, unix_ms),
        ))
    });

    let mut trips: Vec<_> = trips.collect();
    trips.sort_by_key(|(_, time_ms)| std::cmp::Reverse(*time_ms));
    RelayStatus {
        id: relay.folder.id().to_owned(),
        name: relay.name.clone(),
        trips: trips.into_iter().take(MAX_TRIPS).collect(),
        dropped_events: relay.counters.dropped_events.load(Ordering::Relaxed),
        queued_bytes: relay.queued_bytes(),
        failing_checks: relay.health.lock().failing_checks.clone(),
        key_id: relay.upstream.key_id(),
        reports_uses: true,
    }
}

/// Usage counts that no node has acknowledged. A node may have added them all the same, so they are sent again unchanged.
#[derive(Clone)]
pub(super) struct Counts {
    id: u64,
    counts: Vec<RelayedCount>,
}

/// Returns whether a node took it. Otherwise the counts are kept for the next report.
async fn send(relay: &Relay, host: &Host, status: Option<RelayStatus>, leaving: bool) -> bool {
    let take = || Counts {
        id: host.entropy.next_u64(),
        counts: usage::relayed::take(host),
    };
    let Counts { id, counts } = relay.unsent_counts.lock().get_or_insert_with(take).clone();

    if status.is_some() || !counts.is_empty() {
        let report = ReportRelayRequest {
            parent: relay.parent(),
            status,
            leaving,
            counts,
            counts_id: id,
            ..Default::default()
        };

        if let Err(failure) = relay.upstream.report(report).await {
            let problem = describe(&failure);
            relay.upstream.warn(format!(
                "cannot report this relay's status and usage: {problem}"
            ));
            return false;
        }
    }

    *relay.unsent_counts.lock() = None;
    true
}

pub(super) async fn keep_reporting(relay: Arc<Relay>, host: Arc<Host>) {
    let mut revisions = host.publisher.revisions();
    let mut told = None::<(RelayStatus, Instant)>;
    loop {
        revisions.borrow_and_update();
        let now = status(&relay, &host);
        let is_news = told.as_ref().is_none_or(|(before, at)| {
            RelayStatus {
                queued_bytes: now.queued_bytes,
                ..before.clone()
            } != now
                || at.elapsed() >= STATUS_INTERVAL
        });

        if !send(&relay, &host, is_news.then(|| now.clone()), false).await {
            supervisor::sleep(RETRY).await;
            continue;
        }

        if is_news {
            told = Some((now, Instant::now()));
        }
        let key_id = told.as_ref().map(|(status, _)| status.key_id.clone());
        let next_report = Instant::now() + COUNTS_INTERVAL;
        while Instant::now() < next_report && key_id == Some(relay.upstream.key_id()) {
            if supervisor::idle(tokio::time::timeout(RETRY, revisions.changed()))
                .await
                .is_ok()
            {
                break;
            }
        }
    }
}

pub(super) async fn leave(relay: &Relay, host: &Host) {
    let has_unsent_counts = relay.unsent_counts.lock().is_some();
    if has_unsent_counts {
        send(relay, host, None, false).await;
    }
    send(relay, host, Some(status(relay, host)), true).await;
}
