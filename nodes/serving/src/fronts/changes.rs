//! Change notifications for one client: the latest state wins, at most one message a second, and no change is
//! missed.
//!
//! A follower keeps the last publication that it reported and diffs it against the newest. Nothing is queued,
//! so nothing can be lost. Publications share unchanged data, so a diff costs one check per block of flags,
//! and keeping an old one costs only what has changed since.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_core::publish::publisher::Published;
use featureops_core::publish::view::View;
use featureops_core::replication::freshness;
use featureops_evaluation::internal::stale_limit;
use featureops_evaluation::{CompiledFlag, Snapshot};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::fronts::selector::{Scope, Selection};
use crate::host::Host;

/// Shortest time between two messages about changes on one stream.
const PACE: Duration = Duration::from_secs(1);
/// How often a stream looks whether the server is current, and tells the featureops providers.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(2);
/// A healthy server's state is at most this old, so its streams need not look at each flag's limit of staleness.
const USUAL_AGE_MS: i64 = 2_000;
/// Clients keep STATIC results across a lost connection, so a new stream first reports the changes of this
/// period.
const RECENT_MS: i64 = 24 * 60 * 60 * 1_000;

/// The time between two status messages that keeps a healthy client within its flags' shortest limit of staleness.
pub(crate) fn heartbeat(shortest_ms: Option<i64>) -> Duration {
    shortest_ms.map_or(HEARTBEAT, |ms| {
        Duration::from_millis((ms.unsigned_abs() / 8).max(100)).min(HEARTBEAT)
    })
}

/// The number of the client's flags that are past their limit of staleness. `None` if none is, and the server is current.
///
/// A server that is catching up counts as current a few seconds early, while a flag with a short limit can still be past it.
fn staleness(host: &Host, scope: &Scope, published: &Published) -> Option<usize> {
    let is_current = freshness::is_current(host, published.snapshot.log_time_ms());
    let age_ms = View::new(host, published, "").state_age_ms();
    if is_current && age_ms <= USUAL_AGE_MS {
        return None;
    }

    let selection = scope.select(published);
    let limits = selection
        .sorted()
        .into_iter()
        .filter_map(|flag| stale_limit(&published.snapshot, flag));
    let expired = limits.filter(|limit| age_ms > limit.after_ms).count();

    (expired > 0 || !is_current).then_some(expired)
}

/// How often a relay has had to answer without a node, and could try again. Always 0 on a node.
fn refetches(host: &Host) -> u64 {
    host.connectors
        .relay()
        .map_or(0, |relay| relay.refetches(host))
}

/// What happened to a flag, as clients see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It is new, or back from the archive.
    Write,
    /// Its results may have changed.
    Update,
    /// It is gone.
    Delete,
}

impl Change {
    /// As event streams name it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

/// Follows the publications for one client.
pub struct Follower {
    host: Arc<Host>,
    scope: Scope,
    revisions: watch::Receiver<u64>,
    /// The server's [`staleness`] when the client last heard of it.
    pub(super) staleness: Option<usize>,
    /// The server's [`refetches`] when the client last heard of them.
    refetches: u64,
    /// The publication that the client last heard of.
    told: Arc<Published>,
    told_at: Option<Instant>,
}

impl Follower {
    /// Begins with what is published now.
    #[must_use]
    pub fn new(host: Arc<Host>, scope: Scope) -> Self {
        let revisions = host.publisher.revisions();
        let told = Arc::clone(&host.publisher.load());
        let staleness = staleness(&host, &scope, &told);
        Self {
            refetches: refetches(&host),
            host,
            scope,
            revisions,
            staleness,
            told,
            told_at: None,
        }
    }

    /// The publication that the client last heard of.
    #[must_use]
    pub const fn told(&self) -> &Arc<Published> {
        &self.told
    }

    /// What the client sees.
    #[must_use]
    pub const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Recently changed flags, including archived ones, and those with a limit of staleness, for which a reconnecting client may have stale
    /// results.
    #[must_use]
    pub fn recent(&self) -> BTreeMap<String, Change> {
        let now_ms = self.told.snapshot.log_time_ms();
        let selection = self.scope.select(&self.told);
        let recent = |flag: &&CompiledFlag| {
            now_ms.saturating_sub(flag.update_ms()) <= RECENT_MS
                || stale_limit(&self.told.snapshot, flag).is_some()
        };

        let environments = selection.environments().iter();
        let nothing = Snapshot::empty();
        environments
            .flat_map(|environment| self.told.snapshot.changed_since(&nothing, environment))
            .filter(recent)
            .filter(|flag| selection.reaches(flag))
            .map(|flag| {
                let there = selection.find(flag.key()).is_some();
                (
                    flag.key().to_owned(),
                    if there {
                        Change::Update
                    } else {
                        Change::Delete
                    },
                )
            })
            .collect()
    }

    /// Waits for all changes since the last call, at least a second after it. Cancel-safe.
    ///
    /// When the server turns stale or current, all flags change, because their metadata says which it is.
    /// All flags also change when a flag passes its limit of staleness, and soon after a current relay got no answer from a node.
    pub async fn next(&mut self) -> BTreeMap<String, Change> {
        if let Some(told_at) = self.told_at {
            tokio::time::sleep_until(told_at + PACE).await;
        }
        loop {
            self.revisions.borrow_and_update();
            let now = Arc::clone(&self.host.publisher.load());
            let mut changes = between(&self.scope, &self.told, &now);
            let staleness = staleness(&self.host, &self.scope, &now);
            let refetches = refetches(&self.host);
            let must_refetch = std::mem::replace(&mut self.refetches, refetches) != refetches
                && staleness.is_none();
            if std::mem::replace(&mut self.staleness, staleness) != staleness || must_refetch {
                for flag in self.scope.select(&now).sorted() {
                    changes
                        .entry(flag.key().to_owned())
                        .or_insert(Change::Update);
                }
            }

            self.told = now;
            if !changes.is_empty() {
                self.told_at = Some(Instant::now());
                return changes;
            }

            let pause = if staleness.is_some() { PACE } else { HEARTBEAT };
            if let Ok(Err(_)) = tokio::time::timeout(pause, self.revisions.changed()).await {
                // The publisher is gone: nothing changes any more.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// What changed for this client from one publication to a later one.
#[must_use]
pub fn between(scope: &Scope, before: &Published, now: &Published) -> BTreeMap<String, Change> {
    if std::ptr::eq(before, now) {
        return BTreeMap::new();
    }
    let old = scope.select(before);
    let new = scope.select(now);
    if old.environments() != new.environments() {
        // The view itself changed: an environment was added or renamed.
        let old_flags = old.flags();
        let new_flags = new.flags();
        let keys = old_flags.keys().chain(new_flags.keys()).copied();
        return keys.filter_map(|key| change(&old, &new, key)).collect();
    }
    let changed = new.environments().iter();
    changed
        .flat_map(|environment| now.snapshot.changed_since(&before.snapshot, environment))
        .filter_map(|flag| change(&old, &new, flag.key()))
        .collect()
}

fn change(old: &Selection<'_>, new: &Selection<'_>, key: &str) -> Option<(String, Change)> {
    let change = match (old.find(key), new.find(key)) {
        (None, None) => return None,
        // The flag is shadowed by another environment's, or its change is invisible to clients.
        (Some(old), Some(new)) if std::ptr::eq(old, new) || same_fingerprint(old, new) => {
            return None;
        }
        (Some(_), Some(_)) => Change::Update,
        (None, Some(_)) => Change::Write,
        (Some(_), None) => Change::Delete,
    };
    Some((key.to_owned(), change))
}

/// Whether the flag's fingerprint stayed the same throughout. If it changed and changed back, a client may
/// have cached the intermediate result.
fn same_fingerprint(old: &CompiledFlag, new: &CompiledFlag) -> bool {
    old.face() != 0 && old.face() == new.face() && old.face_position() == new.face_position()
}

#[cfg(test)]
mod tests;
