//! Deletes the history's oldest files, and removes erased users from the others.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_automation::history::parts;
use featureops_connectors::Result;
use featureops_core::store;
use featureops_history::entries::{part_id, path};
use featureops_history::erase::Erased;
use featureops_history::format::Table;
use featureops_history::source::Files as _;
use featureops_proto::log::{HistoryErasure, HistoryPart, HistoryProgress};
use featureops_state::State;
use featureops_state::history::{HISTORY, MAX_PARTS, WRITER};
use featureops_state::learning::DAY_MS;
use featureops_state::store::{CLUSTER, delete_record};

use super::{POLL_INTERVAL, in_background, lacks_url, may_run, save, settings};
use crate::host::Host;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Each attempt at an erasure reads every file, so the pause grows to this many intervals.
const MAX_RETRY_INTERVALS: u32 = 24;
/// Retention is checked when the files or the settings change, and this often.
const CHECK_INTERVAL_MS: i64 = 3_600_000;

pub(super) async fn run(host: Arc<Host>) {
    let (mut checked, mut failures) = (None, 0);
    loop {
        supervisor::sleep(POLL_INTERVAL * 2).await;
        if !may_run(&host) {
            continue;
        }
        let (version, erasures) = host.replica.read(|state| {
            let version = (
                state.stored_revision::<HistoryPart>(),
                state.history_settings(),
                state.log_time_ms() / CHECK_INTERVAL_MS,
            );
            (Some(version), due_erasures(&host, state))
        });
        if version == checked && erasures.is_empty() {
            continue;
        }
        let mut progress = host.replica.read(|state| state.history_progress(WRITER));
        let before = progress.clone();
        let expired = expire(&host, &mut progress).await;
        let erased = erase(&host, erasures, &mut progress).await;
        progress.error = expired.and(erased).err().unwrap_or_default().chars().take(500).collect();
        if progress.error.is_empty() {
            checked = version;
        } else if progress.error != before.error {
            tracing::warn!(error = progress.error, "the event history cannot be maintained");
        }
        let is_saved = progress == before || save(&host, WRITER, &progress, "").await.is_ok();
        failures =
            if is_saved && progress.error.is_empty() { 0 } else { MAX_RETRY_INTERVALS.min(failures + 1) };
        if failures > 0 {
            supervisor::sleep(RETRY_INTERVAL * failures).await;
        }
    }
}

/// Those whose earlier events are all in files.
fn due_erasures(host: &Host, state: &State) -> Vec<HistoryErasure> {
    let oldest = state
        .outbox(HISTORY)
        .and_then(|outbox| outbox.entries().next())
        .map_or(u64::MAX, |entry| entry.sequence);
    let all = state.history_header().filter(|header| !header.erasures.is_empty() && !lacks_url(host, state));
    all.into_iter()
        .flat_map(|header| &header.erasures)
        .take_while(|erasure| erasure.sequence < oldest)
        .cloned()
        .collect()
}

fn files(part: &HistoryPart) -> impl Iterator<Item = Table> {
    Table::ALL.into_iter().filter(|table| part.files.contains_key(table.name()))
}

async fn expire(host: &Arc<Host>, progress: &mut HistoryProgress) -> Result<()> {
    let replica = host.replica.clone();
    let read = move || {
        let state = replica.copy();
        Ok((
            parts(&state).collect::<Vec<_>>(),
            settings(&state),
            state.log_time_ms(),
            super::root_in(&state, "/"),
        ))
    };
    let (all, settings, now_ms, own_folder) = crate::connectors::compute(read).await?;
    let size = |part: &HistoryPart| part.files.values().sum::<u64>();
    let mut bytes: u64 = all.iter().map(size).sum();
    for (at, part) in all.iter().enumerate() {
        progress.deleted_cause = if now_ms - part.last_ms > i64::from(settings.retention_days) * DAY_MS {
            format!("they are older than the history's retention of {} days", settings.retention_days)
        } else if bytes > settings.max_bytes || all.len() - at > MAX_PARTS {
            "the history reached its size limit and deleted its oldest files; raise it with 'featureops history set --max-size'".to_owned()
        } else {
            break;
        };
        // Said first, so that no query misses the files without knowing why.
        progress.deleted_ms = progress.deleted_ms.max(part.last_ms);
        save(host, WRITER, progress, "").await?;
        // A restored cluster must not delete what the original one may still read.
        for table in files(part).filter(|_| part.root.is_empty() || part.root.ends_with(&own_folder)) {
            host.history_store.open(&part.root)?.delete(&path(part, table)).await?;
        }
        let forget = delete_record::<HistoryPart>(CLUSTER, &part_id(part), "");
        store::propose(&host.replica, HISTORY, forget).await.map_err(|status| status.message().to_owned())?;
        bytes -= size(part);
    }
    Ok(())
}

async fn erase(
    host: &Arc<Host>,
    erasures: Vec<HistoryErasure>,
    progress: &mut HistoryProgress,
) -> Result<()> {
    let Some(position) = erasures.last().map(|erasure| erasure.position) else { return Ok(()) };
    let all: Vec<HistoryPart> = parts(&host.replica.copy()).collect();
    let with = |table: Table| all.iter().filter(move |part| part.files.contains_key(table.name()));
    let asked = Erased::new(&erasures);
    let mut erased = asked.clone();
    for part in with(Table::Links) {
        supervisor::idle(std::future::ready(())).await;
        if let Some(links) = host.history_store.open(&part.root)?.get(&path(part, Table::Links)).await? {
            // A damaged file is reported below.
            let _ = erased.follow_links(&asked, links);
        }
    }
    let (erased, mut unreadable) = (Arc::new(erased), None);
    for table in Table::ALL {
        // Links come last and wait for the rest, because a repeated attempt finds the users' devices in them.
        if table == Table::Links && unreadable.is_some() {
            break;
        }
        for part in with(table) {
            let (destination, path, erased) =
                (host.history_store.open(&part.root)?, path(part, table), Arc::clone(&erased));
            let rewritten = match destination.get(&path).await? {
                // The file may exist elsewhere, and come back with the user in it.
                None => Err("is missing".to_owned()),
                Some(bytes) if bytes.is_empty() => Ok(None),
                Some(bytes) => in_background(host, move || erased.rewrite(table, bytes)).await.flatten(),
            };
            match rewritten {
                Ok(Some(rewritten)) => destination.put(&path, rewritten.into()).await?,
                Ok(None) => {}
                Err(cause) => unreadable = unreadable.or(Some((part, path, cause))),
            }
        }
    }
    if let Some((part, path, cause)) = unreadable {
        return Err(format!(
            "an erasure cannot finish: {}/{path} {cause}; put back a copy of it, or an empty file if it is lost for good",
            host.history_store.location(&part.root)
        ));
    }
    progress.erased_position = position;
    Ok(())
}
