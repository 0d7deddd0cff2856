//! Keeps the history's files in order, one job at a time: checks the store, deletes the oldest files, and erases users.

use std::sync::Arc;

use featureops_actors::supervisor;
use featureops_automation::history::parts;
use featureops_connectors::Result;
use featureops_core::store;
use featureops_history::entries::{part_id, path};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{HistoryErasure, HistoryPart, HistoryProgress};
use featureops_state::history::{HISTORY, MAX_PARTS, WRITER};
use featureops_state::store::{CLUSTER, delete_record};

use super::{
    POLL_INTERVAL, check, erasure, fault_of_node, files, home, lacks_url, record, save, settings,
};
use crate::host::Host;

/// The pause after a failure, in polls. Each attempt at an erasure reads every file, so it grows to `MAX_RETRY_POLLS`.
const RETRY_POLLS: u32 = 20;
const MAX_RETRY_POLLS: u32 = 480;
/// Erasures share a pass. It starts when none has come for so many polls, or the first has waited long, or many wait.
const QUIET_POLLS: u32 = 3;
const MAX_GATHER_POLLS: u32 = 1_200;
const MAX_GATHERED: usize = 50_000;
/// Retention is checked when the files or the settings change, and this often.
const EXPIRY_INTERVAL_MS: i64 = 3_600_000;

/// Decides when the erasures that wait get their pass.
#[derive(Default)]
struct Gathering {
    count: usize,
    quiet: u32,
    waited: u32,
}

impl Gathering {
    fn is_over(&mut self, count: usize) -> bool {
        self.quiet = if count == self.count {
            self.quiet.saturating_add(1)
        } else {
            0
        };
        self.waited = if count == 0 {
            0
        } else {
            self.waited.saturating_add(1)
        };
        self.count = count;
        count > 0
            && (self.quiet >= QUIET_POLLS
                || self.waited >= MAX_GATHER_POLLS
                || count >= MAX_GATHERED)
    }
}

pub(super) async fn run(host: Arc<Host>) {
    let mut checked = None;
    let mut expired = None;
    let mut gathering = Gathering::default();
    let mut backoff = 0;
    let mut pause = 0_u32;
    loop {
        supervisor::sleep(POLL_INTERVAL).await;
        if host.replica.read(|state| state.history_header().is_none())
            || host.accepts_writes().is_err()
        {
            continue;
        }

        let leads = host.replica.health().leads;
        let (occasion, version, waiting, has_place) = host.replica.read(|state| {
            let now_ms = state.log_time_ms();
            let has_place = !lacks_url(&host, state);
            let asked = record(state, check::REQUEST).request;
            let version = (
                state.stored_revision::<HistoryPart>(),
                state.history_settings(),
                now_ms / EXPIRY_INTERVAL_MS,
            );

            // Without any file, an erasure needs no place.
            let waiting = if leads && (has_place || state.history_newest_part().is_none()) {
                erasure::due(state).count()
            } else {
                0
            };

            (
                Some((leads, has_place, home(state), asked, now_ms / DAY_MS)),
                Some(version),
                waiting,
                has_place,
            )
        });

        let is_new = occasion != checked;
        let erases = gathering.is_over(waiting);
        pause = pause.saturating_sub(1);
        if !is_new && (pause > 0 || backoff == 0 && !erases && (!leads || version == expired)) {
            continue;
        }

        // Taken first, so that the check sees every file from before them.
        let mut erasures = Vec::new();
        if erases || is_new && backoff > 0 && waiting > 0 {
            erasures = host
                .replica
                .read(|state| erasure::due(state).cloned().collect());
            gathering = Gathering::default();
        }

        let must_check =
            has_place && (is_new || backoff > 0 || !erasures.is_empty() || has_strays(&host).await);
        let outcome = if must_check {
            Some(check::run(&host, leads).await)
        } else {
            None
        };

        let (mut is_fine, obstacle) = match outcome {
            None => (true, None),
            Some(Ok(found)) => (!found.has_problems, found.obstacle),
            Some(Err(error)) => (false, Some(error)),
        };

        if leads {
            is_fine &= Box::pin(maintain(&host, &erasures, obstacle)).await;
        }
        checked = occasion;
        expired = version;
        backoff = if is_fine {
            0
        } else {
            MAX_RETRY_POLLS.min(if is_new { 0 } else { backoff } + RETRY_POLLS)
        };

        pause = backoff;
    }
}

/// Whether a part was finished under an earlier url.
async fn has_strays(host: &Arc<Host>) -> bool {
    let look = |host: &Host| {
        let state = host.replica.copy();
        let home = home(&state);
        Ok(parts(&state).any(|part| part.root != home))
    };
    featureops_core::offload(host, look).await.unwrap_or(true)
}

/// Returns whether all went well.
async fn maintain(host: &Arc<Host>, erasures: &[HistoryErasure], obstacle: Option<String>) -> bool {
    let mut progress = host.replica.read(|state| state.history_progress(WRITER));
    let before = progress.clone();
    let mut done = expire(host, &mut progress).await;
    if let Some(last) = erasures.last() {
        match erasure::run(host, erasures)
            .await
            .and(obstacle.map_or(Ok(()), Err))
        {
            Ok(()) => progress.erased_position = last.position,
            Err(cause) => done = done.and(Err(format!("an erasure cannot finish: {cause}"))),
        }
    }

    progress.error = done
        .err()
        .map(|cause| fault_of_node(host, "maintain the history", &cause))
        .unwrap_or_default();
    if !progress.error.is_empty() && progress.error != before.error {
        tracing::warn!(
            error = progress.error,
            "the event history cannot be maintained"
        );
    }

    (progress == before || save(host, WRITER, &progress, "").await.is_ok())
        && progress.error.is_empty()
}

async fn expire(host: &Arc<Host>, progress: &mut HistoryProgress) -> Result<()> {
    let read = |host: &Host| {
        let state = host.replica.copy();
        Ok((
            parts(&state).collect::<Vec<_>>(),
            settings(&state),
            state.log_time_ms(),
            super::root_in(&state, "/"),
        ))
    };

    let (all, settings, now_ms, own_folder) = featureops_core::offload(host, read)
        .await
        .map_err(|status| status.message().to_owned())?;
    let size = |part: &HistoryPart| part.files.values().sum::<u64>();
    let mut bytes: u64 = all.iter().map(size).sum();
    for (at, part) in all.iter().enumerate() {
        progress.deleted_cause =
            if now_ms - part.last_ms > i64::from(settings.retention_days) * DAY_MS {
                format!(
                    "they are older than the history's retention of {} days",
                    settings.retention_days
                )
            } else if bytes > settings.max_bytes || all.len() - at > MAX_PARTS {
                "the history reached its size limit and deleted its oldest files".to_owned()
            } else {
                break;
            };

        // Said first, so that no query misses the files without knowing why.
        progress.deleted_ms = progress.deleted_ms.max(part.last_ms);
        save(host, WRITER, progress, "").await?;

        // A restored cluster must not delete what the original one may still read.
        for table in
            files(part).filter(|_| part.root.is_empty() || part.root.ends_with(&own_folder))
        {
            host.history_store
                .open(&part.root)?
                .delete(&path(part, table))
                .await?;
        }

        let forget = delete_record::<HistoryPart>(CLUSTER, &part_id(part), "");
        store::propose(&host.replica, HISTORY, forget)
            .await
            .map_err(|status| status.message().to_owned())?;
        bytes -= size(part);
    }

    Ok(())
}
