//! The supervisor of a node's background tasks. It restarts a task that panics, returns or hangs.
//!
//! ```text
//!   node supervisor --+-- publisher, schedules, incidents, learners ...
//!                     +-- flag actor --+-- optimizer
//!                     |                +-- guardrails
//!                     |                '-- campaign
//!                     '-- flag actor ...
//! ```
//!
//! Each task runs in its own ractor actor, so a failure affects no other task. A task keeps nothing that the log cannot
//! restore, which makes a restart the same as a start.

mod parent;
mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parent::{Message, Parent, Settings};
use parking_lot::Mutex;
pub use progress::{crash, idle, sleep};
use ractor::{Actor, ActorRef, SpawnErr};

use crate::directory::Standing;

/// How long a task stays suspended after too many crashes. Then it gets one more attempt.
pub const SUSPENSION: Duration = Duration::from_secs(300);
const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Environment and key of a flag.
pub type FlagKey = (String, String);
/// One run of a task. It is expected never to end.
pub type Run = Pin<Box<dyn Future<Output = ()> + Send>>;
/// Wraps every run, given its task's kind. The simulator injects faults here.
pub type Wrapper = Arc<dyn Fn(&'static str, Run) -> Run + Send + Sync>;

/// The restart policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restarts {
    /// Crashes within `window` after which a task is suspended.
    pub crashes_max: usize,
    /// The window.
    pub window: Duration,
    /// Pause after the first crash of a window; doubles with each.
    pub pause_first: Duration,
    /// Longest pause.
    pub pause_max: Duration,
}

impl Default for Restarts {
    fn default() -> Self {
        Self {
            crashes_max: 5,
            window: Duration::from_secs(60),
            pause_first: Duration::from_millis(100),
            pause_max: Duration::from_secs(5),
        }
    }
}

/// Background work that runs until it is stopped. It must wait with [`idle`] or [`sleep`], or it counts as hung.
pub struct Task {
    kind: &'static str,
    flag: Option<FlagKey>,
    deadline: Duration,
    start: Box<dyn Fn() -> Run + Send + Sync>,
}

impl Task {
    /// `start` is called for the first run and after every failure. `kind` names the task in `doctor` and in metrics.
    pub fn new<F: Future<Output = ()> + Send + 'static>(
        kind: &'static str,
        start: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        Self {
            kind,
            flag: None,
            deadline: DEFAULT_DEADLINE,
            start: Box::new(move || Box::pin(start())),
        }
    }

    /// A task whose every run gets a clone of `shared`.
    pub fn with<S: Clone + Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
        kind: &'static str,
        shared: &S,
        start: impl Fn(S) -> F + Send + Sync + 'static,
    ) -> Self {
        let shared = shared.clone();
        Self::new(kind, move || start(shared.clone()))
    }

    /// Runs the task under the flag's actor.
    #[must_use]
    pub fn of_flag(self, flag: FlagKey) -> Self {
        Self {
            flag: Some(flag),
            ..self
        }
    }

    /// How long the task may work without waiting before it counts as hung. The default is a minute.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// The span of one run, which adds the task's kind and flag to its log lines. It has the highest level, so that a
    /// filter such as `warn` keeps it.
    fn span(&self) -> tracing::Span {
        let environment = self
            .flag
            .as_ref()
            .map(|(environment, _)| environment.as_str());
        let flag = self.flag.as_ref().map(|(_, flag)| flag.as_str());
        tracing::error_span!(parent: None, "task", kind = self.kind, environment, flag)
    }
}

/// The state of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskHealth {
    pub kind: &'static str,
    pub flag: Option<FlagKey>,
    pub standing: Standing,
    /// Panics and hangs since the task was started.
    pub crashes: u64,
    /// Empty if there was none.
    pub last_crash: String,
}

struct Entry {
    id: u64,
    task: Task,
    health: Mutex<TaskHealth>,
}

struct Shared {
    root: ActorRef<Message>,
    settings: Arc<Settings>,
    health: Mutex<BTreeMap<u64, Arc<Entry>>>,
    next_id: AtomicU64,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.root.kill();
    }
}

/// A handle to a node's supervisor. Clones share it.
#[derive(Clone)]
pub struct Supervisor(Arc<Shared>);

impl Supervisor {
    /// # Errors
    /// Its actor could not be spawned.
    pub async fn start(restarts: Restarts) -> Result<Self, SpawnErr> {
        Self::start_wrapped(restarts, Arc::new(|_, run| run)).await
    }

    /// # Errors
    /// Its actor could not be spawned.
    pub fn start_wrapped(
        restarts: Restarts,
        wrapper: Wrapper,
    ) -> Pin<Box<dyn Future<Output = Result<Self, SpawnErr>> + Send>> {
        Box::pin(async move {
            let settings = Arc::new(Settings {
                restarts,
                wrapper,
                crashes: Mutex::default(),
            });
            let (root, _) = Actor::spawn(None, Parent::Node, Arc::clone(&settings)).await?;
            Ok(Self(Arc::new(Shared {
                root,
                settings,
                health: Mutex::default(),
                next_id: AtomicU64::new(0),
            })))
        })
    }

    /// Starts a task without waiting. After [`Self::stop`] the task never runs.
    pub fn spawn(&self, task: Task) -> Handle {
        let health = Mutex::new(TaskHealth {
            kind: task.kind,
            flag: task.flag.clone(),
            standing: Standing::Waiting,
            crashes: 0,
            last_crash: String::new(),
        });
        let entry = Arc::new(Entry {
            id: self.0.next_id.fetch_add(1, Ordering::Relaxed),
            task,
            health,
        });
        self.0.health.lock().insert(entry.id, Arc::clone(&entry));
        let _ = self.0.root.cast(Message::Start(Arc::clone(&entry)));
        Handle {
            supervisor: self.clone(),
            entry,
        }
    }

    /// Every task, in the order in which they were started.
    #[must_use]
    pub fn health(&self) -> Vec<TaskHealth> {
        self.0
            .health
            .lock()
            .values()
            .map(|entry| entry.health.lock().clone())
            .collect()
    }

    /// Panics and hangs by kind, including those of tasks that have been stopped.
    #[must_use]
    pub fn crashes(&self) -> BTreeMap<&'static str, u64> {
        self.0.settings.crashes.lock().clone()
    }

    /// Stops every task and waits for them.
    pub async fn stop(&self) {
        if self
            .0
            .root
            .stop_and_wait(None, Some(STOP_TIMEOUT))
            .await
            .is_err()
        {
            self.0.root.kill();
        }
        for entry in self.0.health.lock().values() {
            entry.health.lock().standing = Standing::Waiting;
        }
    }
}

/// Stops its task when it is dropped.
#[must_use = "dropping the handle stops the task"]
pub struct Handle {
    supervisor: Supervisor,
    entry: Arc<Entry>,
}

impl Handle {
    #[must_use]
    pub fn health(&self) -> TaskHealth {
        self.entry.health.lock().clone()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.entry.health.lock().standing == Standing::Running
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.supervisor.0.health.lock().remove(&self.entry.id);
        let _ = self
            .supervisor
            .0
            .root
            .cast(Message::Stop(Arc::clone(&self.entry)));
    }
}

/// One task per key. Keep the set outside the task that fills it, so that they survive that task's crash.
pub struct TaskSet<K> {
    supervisor: Supervisor,
    running: Mutex<BTreeMap<K, Handle>>,
}

impl<K: Ord> TaskSet<K> {
    #[must_use]
    pub fn new(supervisor: &Supervisor) -> Self {
        Self {
            supervisor: supervisor.clone(),
            running: Mutex::default(),
        }
    }

    /// Stops the tasks that are not wanted and starts the missing ones.
    pub fn reconcile(&self, mut wanted: BTreeSet<K>, task: impl Fn(&K) -> Task) {
        let mut running = self.running.lock();
        running.retain(|key, _| wanted.remove(key));
        for key in wanted {
            let handle = self.supervisor.spawn(task(&key));
            running.insert(key, handle);
        }
    }
}
