//! Exports the outbox as Parquet files.
//!
//! The range of entries is committed before any file is written, and it determines the files' names and rows. Whoever
//! repeats an interrupted export therefore replaces its files with the same ones.

use std::sync::Arc;
use std::time::Duration;

use featureops_connectors::Result;
use featureops_connectors::warehouse::{Destination, Settings};
use featureops_proto::log::OutboxEntry;
use featureops_state::State;
use featureops_state::connectors::WAREHOUSE;

use super::checkpoint::{Checkpoint, POLL_INTERVAL};
use super::export_erasure::Eraser;
use super::export_parts::{BATCH_BYTES, Exported, Part};
use super::{export_volume, rows};
use crate::host::Host;

/// An erasure waits until the events before it are in files.
const ERASING_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(host: &Host, checkpoint: &mut Checkpoint) -> Result<()> {
    let destination = host
        .connectors
        .destination
        .as_ref()
        .ok_or("warehouse.url is not set")?;

    let mut eraser = Eraser::default();
    loop {
        eraser.advance(host, destination, checkpoint).await?;
        let is_interrupted = checkpoint.value.writing > checkpoint.value.delivered;
        if !is_interrupted {
            let Some(last) = host
                .replica
                .read(|state| due(state, &host.connectors.settings.warehouse))
            else {
                checkpoint.heartbeat().await?;
                if !eraser.is_busy() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                continue;
            };

            checkpoint.save(|value, _| value.writing = last).await?;
        }

        let entries = host
            .replica
            .read(|state| entries_through(state, checkpoint.value.writing));
        let node = host.replica.health().node;
        let blamed = |error| format!("node {node} cannot export: {error}");

        // Checked first, so that the retries of a full volume encode nothing.
        export_volume::verify(host, destination)
            .await
            .map_err(blamed)?;
        destination.check_room(0).await.map_err(blamed)?;
        export_volume::mark(host, destination)
            .await
            .map_err(blamed)?;

        let may_be_inherited =
            is_interrupted && host.replica.read(|state| state.restored().is_some());
        let exported = if may_be_inherited {
            Exported::list(destination, &entries)
                .await
                .map_err(blamed)?
        } else {
            Exported::default()
        };
        for part in exported.parts(&entries) {
            write(host, destination, part, &exported)
                .await
                .map_err(blamed)?;
        }
        checkpoint.acknowledge(&entries).await?;
    }
}

/// Writes the files of a part that the destination lacks.
async fn write(
    host: &Host,
    destination: &Destination,
    part: Part,
    exported: &Exported,
) -> Result<()> {
    let Part { file, entries } = part;
    let replica = host.replica.clone();
    for (table, bytes) in super::compute(move || rows::files(&replica, &entries)).await? {
        let path = format!("{table}/{file}");
        if !exported.has(&path) {
            destination.put(&path, bytes).await?;
        }
    }
    Ok(())
}

/// The last sequence of the next batch, once it is old or large enough.
fn due(state: &State, settings: &Settings) -> Option<u64> {
    let outbox = state.outbox(WAREHOUSE)?;
    let age_ms = state
        .log_time_ms()
        .abs_diff(outbox.entries().next()?.time_ms);
    let is_erasing = state
        .export_erasures()
        .is_some_and(|pending| !pending.is_empty());
    let interval = if is_erasing {
        settings.interval.min(ERASING_INTERVAL)
    } else {
        settings.interval
    };

    if u128::from(age_ms) < interval.as_millis()
        && outbox.bytes() < BATCH_BYTES.min(settings.buffer_bytes / 4)
    {
        return None;
    }

    outbox
        .oldest(BATCH_BYTES)
        .last()
        .map(|entry| entry.sequence)
}

fn entries_through(state: &State, last: u64) -> Vec<Arc<OutboxEntry>> {
    let entries = state
        .outbox(WAREHOUSE)
        .into_iter()
        .flat_map(|outbox| outbox.entries());
    entries
        .take_while(|entry| entry.sequence <= last)
        .cloned()
        .collect()
}
