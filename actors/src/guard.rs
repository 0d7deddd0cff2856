//! Owners of guarded flags: one actor per flag under a supervisor. Their evidence is in the log, so a restart loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};

/// How often owners are started and stopped. It is also the least time between restarts of a crashing owner.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// Environment and key.
pub type FlagKey = (String, String);

/// What the owners do. The node implements it.
pub trait Watch: Send + Sync + 'static {
    /// What an owner keeps between checks to save work.
    type Cache: Default + Send + 'static;

    /// The flags that are placed on this node.
    fn flags(&self) -> BTreeSet<FlagKey>;

    /// Checks a flag, acts if needed, and returns the time until the next check.
    fn check(&self, flag: &FlagKey, cache: &mut Self::Cache) -> impl Future<Output = Duration> + Send;
}

/// The running supervisor. Dropping it stops all owners.
pub struct Handle(ActorRef<()>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Starts the supervisor of a node's guarded flags.
///
/// # Errors
/// It could not be spawned.
pub async fn start<W: Watch>(watch: W) -> Result<Handle, SpawnErr> {
    Ok(Handle(Actor::spawn(None, Supervisor(PhantomData), Arc::new(watch)).await?.0))
}

struct Owner<W>(Arc<W>, FlagKey);

impl<W: Watch> Actor for Owner<W> {
    type Msg = ();
    type State = W::Cache;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<()>, (): ()) -> Result<W::Cache, ActorProcessingErr> {
        myself.cast(())?;
        Ok(W::Cache::default())
    }

    async fn handle(
        &self,
        myself: ActorRef<()>,
        (): (),
        cache: &mut W::Cache,
    ) -> Result<(), ActorProcessingErr> {
        let pause = self.0.check(&self.1, cache).await;
        drop(myself.send_after(pause, || ()));
        Ok(())
    }
}

struct Supervisor<W>(PhantomData<W>);

impl<W: Watch> Actor for Supervisor<W> {
    type Msg = ();
    type State = (Arc<W>, BTreeMap<FlagKey, Handle>);
    type Arguments = Arc<W>;

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        watch: Arc<W>,
    ) -> Result<Self::State, ActorProcessingErr> {
        myself.cast(())?;
        Ok((watch, BTreeMap::new()))
    }

    async fn handle(
        &self,
        myself: ActorRef<()>,
        (): (),
        (watch, owners): &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let mut wanted = watch.flags();
        owners.retain(|flag, _| wanted.remove(flag));
        for flag in wanted {
            match Actor::spawn_linked(None, Owner(Arc::clone(watch), flag.clone()), (), myself.get_cell())
                .await
            {
                Ok((owner, _)) => drop(owners.insert(flag, Handle(owner))),
                Err(error) => tracing::warn!(flag = flag.1, %error, "a guarded flag's owner did not start"),
            }
        }
        drop(myself.send_after(RECONCILE_INTERVAL, || ()));
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _myself: ActorRef<()>,
        event: SupervisionEvent,
        (_, owners): &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(cell, error) = event {
            tracing::warn!(%error, "a guarded flag's owner crashed; restarting it");
            owners.retain(|_, owner| owner.0.get_id() != cell.get_id());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::mpsc;

    use super::*;

    /// Crashes on every third check.
    struct Flaky(Arc<AtomicBool>, mpsc::Sender<u32>);

    impl Watch for Flaky {
        type Cache = u32;

        fn flags(&self) -> BTreeSet<FlagKey> {
            self.0.load(Ordering::Relaxed).then(FlagKey::default).into_iter().collect()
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
        let (placed, (sender, mut checks)) = (Arc::new(AtomicBool::new(true)), mpsc::channel(1));
        let _handle = start(Flaky(Arc::clone(&placed), sender)).await.unwrap();
        for expected in [1, 2, 1] {
            assert_eq!(checks.recv().await, Some(expected));
        }
        placed.store(false, Ordering::Relaxed);
        assert!(tokio::time::timeout(Duration::from_secs(60), checks.recv()).await.is_err());
    }
}
