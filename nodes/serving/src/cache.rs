//! What many streams would otherwise each compute from the same rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_core::limits::SYNC_SCOPES_MAX;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;

/// A value for each key. Each has a lock, so that a thousand streams wait for one computation.
pub struct Slots<K, V>(parking_lot::Mutex<BTreeMap<K, Arc<Mutex<V>>>>);

impl<K, V> Default for Slots<K, V> {
    fn default() -> Self {
        Self(parking_lot::Mutex::default())
    }
}

impl<K: Ord + Clone, V: Default> Slots<K, V> {
    pub async fn lock(&self, key: &K) -> OwnedMutexGuard<V> {
        let slot = {
            let mut all = self.0.lock();
            if all.len() >= SYNC_SCOPES_MAX && !all.contains_key(key) {
                all.pop_first();
            }
            Arc::clone(all.entry(key.clone()).or_default())
        };
        slot.lock_owned().await
    }
}

/// The latest value for each key, with its revision.
pub type Latest<K, V> = Slots<K, Option<(u64, Arc<V>)>>;

impl<K: Ord + Clone, V> Latest<K, V> {
    /// The value of this revision or a later one. `make` must read state that is at least as new.
    pub async fn get(
        &self,
        key: &K,
        revision: u64,
        make: impl Future<Output = Result<V, Status>>,
    ) -> Result<Arc<V>, Status> {
        let mut slot = self.lock(key).await;
        if let Some((_, value)) = slot.as_ref().filter(|(made, _)| *made >= revision) {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new(make.await?);
        *slot = Some((revision, Arc::clone(&value)));
        Ok(value)
    }
}
