//! Moves the history's outbox into files.
//!
//! A part's range is committed before its files are written, and it determines their names and rows. Whoever repeats an
//! interrupted write therefore replaces the files with the same ones. While the files cannot be written, for whatever
//! reason, their events stay in the outbox.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_connectors::Result;
use featureops_history::entries::{Encoded, encode_entries, part_id, path};
use featureops_proto::log::{HistoryPart, HistoryProgress, OutboxEntry};
use featureops_state::State;
use featureops_state::history::{FLUSH, HISTORY};
use featureops_state::store::{ABSENT, CLUSTER};

use super::{POLL_INTERVAL, fault_of_node, home, lacks_url, marker, may_run, save};
use crate::host::Host;

/// The id of this task's [`HistoryProgress`].
pub const ERRORS: &str = "errors";
const PART_BYTES: u64 = 4 << 20;
/// Queries read the outbox too, so waiting only keeps files from being tiny.
const PART_AGE_MS: i64 = 15 * 60_000;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(host: Arc<Host>) {
    loop {
        let due = may_run(&host)
            .then(|| host.replica.read(|state| due(&host, state)))
            .flatten();
        let Some((part, etag)) = due else {
            supervisor::sleep(POLL_INTERVAL).await;
            continue;
        };

        let written = write(&host, part, etag).await;
        let before = host.replica.read(|state| state.history_progress(ERRORS));
        let error = match &written {
            Ok(()) => String::new(),
            Err(cause) => fault_of_node(&host, "write the history, so events wait", cause),
        };

        if error != before.error {
            if !error.is_empty() {
                tracing::warn!(%error, "the event history cannot be written");
            }

            // If this fails, so does the log, and the next attempt reports again.
            let _ = save(&host, ERRORS, &HistoryProgress { error, ..before }, "").await;
        }

        if written.is_err() {
            supervisor::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The next part and its record's etag, once it is large, old or asked for.
fn due(host: &Host, state: &State) -> Option<(HistoryPart, String)> {
    let outbox = state.outbox(HISTORY)?;
    let first = outbox.entries().next()?;
    let erased = state
        .history_header()?
        .erasures
        .last()
        .map_or(0, |erasure| erasure.sequence);

    let is_due = outbox.bytes() >= PART_BYTES
        || state.log_time_ms() - first.time_ms >= PART_AGE_MS
        || first.sequence <= erased.max(state.history_progress(FLUSH).flush_sequence)
        || !state.history_progress(ERRORS).error.is_empty();

    if !is_due || lacks_url(host, state) {
        return None;
    }
    let mut part = HistoryPart {
        first_sequence: first.sequence,
        first_ms: first.time_ms,
        last_sequence: outbox.oldest(PART_BYTES).last()?.sequence,
        pending: true,
        root: home(state),
        ..HistoryPart::default()
    };

    let Some(begun) = state.stored::<HistoryPart>(CLUSTER, &part_id(&part)) else {
        return Some((part, ABSENT.to_owned()));
    };
    part.last_sequence = begun.value.last_sequence;
    Some((part, begun.etag))
}

async fn write(host: &Arc<Host>, begun: HistoryPart, mut etag: String) -> Result<()> {
    let store = &host.history_store;
    marker::verify(host, &begun.root).await?;
    store.check_room(&begun.root, 0).await?;
    marker::mark(host, &begun.root).await?;

    let id = part_id(&begun);
    if etag == ABSENT {
        etag = save(host, &id, &begun, ABSENT).await?;
    }
    let entries: Vec<Arc<OutboxEntry>> = host.replica.read(|state| {
        let all = state
            .outbox(HISTORY)
            .into_iter()
            .flat_map(|outbox| outbox.entries());

        all.filter(|entry| (begun.first_sequence..=begun.last_sequence).contains(&entry.sequence))
            .cloned()
            .collect()
    });

    let replica = host.replica.clone();
    let encode = move || {
        encode_entries(entries.iter().map(AsRef::as_ref), &|number| {
            replica.read(|state| state.experiment_by_number(number))
        })
    };

    let Encoded {
        files, mut part, ..
    } = crate::connectors::compute(encode).await?;
    if (part.first_sequence, part.last_sequence) != (begun.first_sequence, begun.last_sequence) {
        return Ok(());
    }
    part.root = begun.root;
    store
        .check_room(&part.root, part.files.values().sum())
        .await?;

    let destination = store.open(&part.root)?;
    for (table, bytes) in files {
        destination.put(&path(&part, table), bytes.into()).await?;
    }

    // The volume may have gone meanwhile, and saving the part drops its events from the outbox.
    marker::verify(host, &part.root).await?;
    save(host, &id, &part, &etag).await.map(drop)
}
