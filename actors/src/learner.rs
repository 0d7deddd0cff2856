//! Learners: each polls for training work and runs it under a deadline, apart from the owners.
//!
//! A learner keeps nothing that the log does not hold, so its supervisor simply restarts it after a crash.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use ractor::SpawnErr;
use tokio::sync::{Semaphore, oneshot};

use crate::ports::Compute;
use crate::supervisor::{Handle, Restarts, Supervisor, Task, idle, sleep};

/// How long one training run may take.
pub const DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a learner may show no progress before it is restarted.
/// It is long, because a run may have to wait for a language model.
const HANG_DEADLINE: Duration = Duration::from_secs(300);

/// The computation of one training run. It is given a function that returns true once the run is cancelled.
pub type Fit<T> = Box<dyn FnOnce(&dyn Fn() -> bool) -> T + Send>;

/// Why training returned no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("training crashed; see the log of the learner's node")]
    Crashed,
    #[error("training missed its deadline of {} s; check the node's CPU load", DEADLINE.as_secs())]
    Deadline,
    #[error("an earlier run still occupies the training thread; restart the node if this persists")]
    Busy,
}

/// The model that one learner trains, and how its runs are claimed and recorded. The node implements it.
pub trait Subject: Send + Sync + 'static {
    /// A token that shows that this learner started a run. It is needed to record the run's result.
    type Claim: Send;
    type Output: Send + 'static;

    /// Starts a training run if one is due on this node. Returns the token for recording its result, and the
    /// computation.
    fn claim(&self) -> impl Future<Output = Option<(Self::Claim, Fit<Self::Output>)>> + Send;

    /// Records the result of the claimed run, or why it failed.
    fn finish(
        &self,
        claim: Self::Claim,
        result: Result<Self::Output, Failure>,
    ) -> impl Future<Output = ()> + Send;
}

/// Creates the supervised task that trains one model. It runs one training at a time, on the `compute` threads.
pub fn task<S: Subject>(kind: &'static str, subject: S, compute: Arc<dyn Compute>) -> Task {
    let shared = Arc::new(Shared {
        subject,
        compute,
        slot: Arc::new(Semaphore::new(1)),
    });
    let task = Task::with(kind, &shared, |shared| async move {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some((claim, fit)) = shared.subject.claim().await {
                let result = idle(shared.train(fit)).await;
                shared.subject.finish(claim, result).await;
            }
        }
    });
    task.deadline(HANG_DEADLINE)
}

/// Runs [`task`] under a supervisor of its own. Dropping the handle cancels its training.
///
/// # Errors
/// The supervisor could not be spawned.
pub async fn start<S: Subject>(subject: S, compute: Arc<dyn Compute>) -> Result<Handle, SpawnErr> {
    Ok(Supervisor::start(Restarts::default())
        .await?
        .spawn(task("learner", subject, compute)))
}

struct Shared<S> {
    subject: S,
    compute: Arc<dyn Compute>,
    slot: Arc<Semaphore>,
}

impl<S: Subject> Shared<S> {
    async fn train(&self, fit: Fit<S::Output>) -> Result<S::Output, Failure> {
        // A thread cannot be killed, so the work itself holds the slot: hung runs do not pile up.
        let slot = Arc::clone(&self.slot)
            .try_acquire_owned()
            .map_err(|_| Failure::Busy)?;
        let (sender, mut receiver) = oneshot::channel();
        let work = self.compute.run(Box::new(move || {
            let _slot = slot;
            if let Ok(output) = catch_unwind(AssertUnwindSafe(|| fit(&|| sender.is_closed()))) {
                let _ = sender.send(output);
            }
        }));
        tokio::time::timeout(DEADLINE, work)
            .await
            .map_err(|_| Failure::Deadline)?;
        receiver.try_recv().map_err(|_| Failure::Crashed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::mpsc;

    use super::*;
    use crate::ports::{Inline, Work, Worked};

    /// Panics in the actor on the first poll and in training on the second.
    struct Flaky(AtomicU32, mpsc::Sender<Result<u32, Failure>>);

    impl Subject for Flaky {
        type Claim = ();
        type Output = u32;

        async fn claim(&self) -> Option<((), Fit<u32>)> {
            let poll = self.0.fetch_add(1, Ordering::Relaxed);
            assert_ne!(poll, 0, "injected");
            Some((
                (),
                Box::new(move |_| if poll == 1 { panic!("injected") } else { poll }),
            ))
        }

        async fn finish(&self, (): (), result: Result<u32, Failure>) {
            self.1.send(result).await.unwrap();
        }
    }

    #[derive(Default)]
    struct Hung(parking_lot::Mutex<Vec<Work>>);

    impl Compute for Hung {
        fn run(&self, work: Work) -> Worked {
            self.0.lock().push(work);
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_learner_survives_panics_and_stops_with_its_handle() {
        let (sender, mut results) = mpsc::channel(1);
        let handle = start(Flaky(0.into(), sender), Arc::new(Inline))
            .await
            .unwrap();
        assert_eq!(results.recv().await, Some(Err(Failure::Crashed)));
        assert_eq!(results.recv().await, Some(Ok(2)));
        drop(handle);
        assert_eq!(results.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_training_times_out_and_gets_no_second_thread() {
        let (sender, mut results) = mpsc::channel(1);
        let _handle = start(Flaky(2.into(), sender), Arc::new(Hung::default()))
            .await
            .unwrap();
        assert_eq!(results.recv().await, Some(Err(Failure::Deadline)));
        assert_eq!(results.recv().await, Some(Err(Failure::Busy)));
    }
}
