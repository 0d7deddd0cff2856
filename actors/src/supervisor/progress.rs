//! How a task shows that it is not hung. Outside a supervised task these functions only wait.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use super::Run;

tokio::task_local! {
    static PROGRESS: Arc<Progress>;
}

#[derive(Default)]
pub(super) struct Progress {
    waits: AtomicUsize,
    has_waited: AtomicBool,
}

impl Progress {
    pub(super) fn watch(self: &Arc<Self>, run: Run) -> Run {
        Box::pin(PROGRESS.scope(Arc::clone(self), run))
    }

    /// Whether the task is idle, or has been since the last call.
    pub(super) fn take(&self) -> bool {
        self.has_waited.swap(false, Relaxed) || self.waits.load(Relaxed) > 0
    }
}

struct Waiting(Arc<Progress>);

impl Waiting {
    fn begin() -> Option<Self> {
        let progress = PROGRESS.try_with(Arc::clone).ok()?;
        progress.waits.fetch_add(1, Relaxed);
        Some(Self(progress))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.has_waited.store(true, Relaxed);
        self.0.waits.fetch_sub(1, Relaxed);
    }
}

/// Waits for new work, or for something that has its own deadline. A task is not hung while any part of it waits here.
pub async fn idle<T>(wait: impl Future<Output = T>) -> T {
    let _waiting = Waiting::begin();
    wait.await
}

/// Pauses a task between two rounds of its work.
pub async fn sleep(duration: Duration) {
    idle(tokio::time::sleep(duration)).await;
}

/// Fails the current task, as a panic would. For a failure that happened on another thread.
pub fn crash(reason: impl Into<String>) -> ! {
    std::panic::resume_unwind(Box::new(reason.into()))
}
