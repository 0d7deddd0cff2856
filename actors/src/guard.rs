//! The guardrails of flags: one task per flag, under that flag's actor. Their evidence is in the log, so a restart loses nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ractor::SpawnErr;

use crate::supervisor::{FlagKey, Handle, Restarts, Supervisor, Task, TaskSet, sleep};

/// How often the running tasks are matched to the flags that are placed on this node.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_DEADLINE: Duration = Duration::from_secs(30);

/// The work of a flag's guard task. The node implements it.
pub trait Watch: Send + Sync + 'static {
    /// What a flag's task keeps between checks, to save work.
    type Cache: Default + Send + 'static;

    /// The flags that are placed on this node.
    fn flags(&self) -> BTreeSet<FlagKey>;

    /// Checks a flag, acts if needed, and returns the time until the next check.
    fn check(
        &self,
        flag: &FlagKey,
        cache: &mut Self::Cache,
    ) -> impl Future<Output = Duration> + Send;
}

/// The task that keeps one guardrail task running for each of `watch`'s flags.
pub fn task<W: Watch>(supervisor: &Supervisor, watch: W) -> Task {
    let shared = (Arc::new(watch), Arc::new(TaskSet::new(supervisor)));
    Task::with(
        "guardrail placement",
        &shared,
        |(watch, tasks)| async move {
            loop {
                tasks.reconcile(watch.flags(), |flag| checks(&watch, flag));
                sleep(RECONCILE_INTERVAL).await;
            }
        },
    )
}

fn checks<W: Watch>(watch: &Arc<W>, flag: &FlagKey) -> Task {
    let task = Task::with(
        "guardrails",
        &(Arc::clone(watch), flag.clone()),
        |(watch, flag)| async move {
            let mut cache = W::Cache::default();
            loop {
                sleep(watch.check(&flag, &mut cache).await).await;
            }
        },
    );
    task.of_flag(flag.clone()).deadline(CHECK_DEADLINE)
}

/// Runs [`task`] under a supervisor of its own.
///
/// # Errors
/// The supervisor could not be spawned.
pub async fn start<W: Watch>(watch: W) -> Result<Handle, SpawnErr> {
    let supervisor = Supervisor::start(Restarts::default()).await?;
    Ok(supervisor.spawn(task(&supervisor, watch)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::mpsc;

    use super::*;
    use crate::supervisor;

    /// Crashes on every third check.
    struct Flaky(Arc<AtomicBool>, mpsc::Sender<u32>);

    impl Watch for Flaky {
        type Cache = u32;

        fn flags(&self) -> BTreeSet<FlagKey> {
            self.0
                .load(Ordering::Relaxed)
                .then(supervisor::FlagKey::default)
                .into_iter()
                .collect()
        }

        async fn check(&self, _: &FlagKey, checks: &mut u32) -> Duration {
            *checks += 1;
            assert!(*checks < 3, "injected");
            self.1.send(*checks).await.unwrap();
            Duration::from_secs(5)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_restarts_after_a_crash_and_stops_when_its_flag_moves() {
        let placed = Arc::new(AtomicBool::new(true));
        let (sender, mut checks) = mpsc::channel(1);
        let _handle = start(Flaky(Arc::clone(&placed), sender)).await.unwrap();
        for expected in [1, 2, 1] {
            assert_eq!(checks.recv().await, Some(expected));
        }
        placed.store(false, Ordering::Relaxed);
        assert!(
            tokio::time::timeout(Duration::from_secs(60), checks.recv())
                .await
                .is_err()
        );
    }
}
