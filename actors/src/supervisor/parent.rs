//! The supervising actor. A node has one at the root, and one below it for each flag that has tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tracing::Instrument as _;

use super::progress::Progress;
use super::{Entry, FlagKey, Restarts, Run, STOP_TIMEOUT, SUSPENSION, Wrapper};
use crate::directory::Standing;

/// Time is counted in ticks, so that tasks do not look hung after the whole process was paused.
const TICK: Duration = Duration::from_secs(1);
/// A hang can leave a thread spinning, so it counts towards the crash limit for this many windows.
const HANG_WINDOWS: u32 = 10;
const MAX_REASON_CHARACTERS: usize = 300;

pub(super) struct Settings {
    pub restarts: Restarts,
    pub wrapper: Wrapper,
    pub crashes: Mutex<BTreeMap<&'static str, u64>>,
}

/// The mailbox holds at most one of each per task, and one tick.
pub(super) enum Message {
    Start(Arc<Entry>),
    Stop(Arc<Entry>),
    Restart(u64),
    Tick,
}

pub(super) enum Parent {
    Node,
    Flag,
}

struct Child {
    entry: Arc<Entry>,
    worker: Option<(ActorCell, Arc<Progress>)>,
    /// For how long the task has made no progress.
    stalled: Duration,
    /// For how long it has made progress, over all its runs.
    healthy: Duration,
    /// For each recent crash, the value of `healthy` at which it is forgotten.
    recent: Vec<Duration>,
}

impl Child {
    fn hang(&self) -> Option<String> {
        let deadline = self.entry.task.deadline;
        (self.stalled > deadline).then(|| format!("it hung for more than {} s", deadline.as_secs()))
    }
}

struct Flag {
    actor: ActorRef<Message>,
    tasks: BTreeMap<u64, Arc<Entry>>,
}

pub(super) struct Children {
    myself: ActorRef<Message>,
    settings: Arc<Settings>,
    tasks: BTreeMap<u64, Child>,
    workers: BTreeMap<ActorId, u64>,
    flags: BTreeMap<FlagKey, Flag>,
}

impl Actor for Parent {
    type Msg = Message;
    type State = Children;
    type Arguments = Arc<Settings>;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        settings: Arc<Settings>,
    ) -> Result<Children, ActorProcessingErr> {
        drop(myself.send_after(TICK, || Message::Tick));
        Ok(Children {
            myself,
            settings,
            tasks: BTreeMap::new(),
            workers: BTreeMap::new(),
            flags: BTreeMap::new(),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        children: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        let flag_of = |entry: &Entry| {
            entry
                .task
                .flag
                .clone()
                .filter(|_| matches!(self, Self::Node))
        };

        match message {
            Message::Start(entry) => match flag_of(&entry) {
                Some(flag) => children.start_under(flag, entry).await,
                None => children.add(entry).await,
            },
            Message::Stop(entry) => match flag_of(&entry) {
                Some(flag) => children.stop_under(&flag, entry),
                None => children.remove(entry.id),
            },
            Message::Restart(id) => children.run(id).await,
            Message::Tick => {
                children.detect_hangs();
                drop(myself.send_after(TICK, || Message::Tick));
            }
        }

        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _myself: ActorRef<Message>,
        event: SupervisionEvent,
        children: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(cell, error) => {
                children.restart_flag(&cell).await;
                children.ended(&cell, &error.to_string());
            }
            SupervisionEvent::ActorTerminated(cell, ..) => children.ended(&cell, "it was stopped"),
            _ => {}
        }
        Ok(())
    }

    // ractor does not wait for children: without this, a node that has stopped could still propose.
    async fn post_stop(
        &self,
        myself: ActorRef<Message>,
        children: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        children
            .tasks
            .values()
            .flat_map(|child| &child.worker)
            .for_each(|(worker, _)| worker.kill());
        myself
            .stop_children_and_wait(None, Some(STOP_TIMEOUT / 2))
            .await;
        Ok(())
    }
}

impl Children {
    async fn start_under(&mut self, key: FlagKey, entry: Arc<Entry>) {
        if !self.flags.contains_key(&key) {
            let settings = Arc::clone(&self.settings);
            let parent = self.myself.get_cell();
            match Box::pin(Actor::spawn_linked(None, Parent::Flag, settings, parent)).await {
                Ok((actor, _)) => drop(self.flags.insert(
                    key.clone(),
                    Flag {
                        actor,
                        tasks: BTreeMap::new(),
                    },
                )),
                Err(error) => {
                    tracing::error!(flag = key.1, %error, "the flag's actor did not start")
                }
            }
        }

        if let Some(flag) = self.flags.get_mut(&key) {
            flag.tasks.insert(entry.id, Arc::clone(&entry));
            let _ = flag.actor.cast(Message::Start(entry));
        }
    }

    fn stop_under(&mut self, key: &FlagKey, entry: Arc<Entry>) {
        let Some(flag) = self.flags.get_mut(key) else {
            return;
        };
        flag.tasks.remove(&entry.id);
        if flag.tasks.is_empty() {
            flag.actor.kill();
            self.flags.remove(key);
        } else {
            let _ = flag.actor.cast(Message::Stop(entry));
        }
    }

    /// Does nothing unless the actor that failed is a flag's.
    async fn restart_flag(&mut self, failed: &ActorCell) {
        let found = self
            .flags
            .iter()
            .find(|(_, flag)| flag.actor.get_id() == failed.get_id());
        let Some(key) = found.map(|(key, _)| key.clone()) else {
            return;
        };
        tracing::error!(flag = key.1, "the flag's actor crashed; restarting it");
        for entry in self
            .flags
            .remove(&key)
            .into_iter()
            .flat_map(|flag| flag.tasks.into_values())
        {
            self.start_under(key.clone(), entry).await;
        }
    }

    async fn add(&mut self, entry: Arc<Entry>) {
        let id = entry.id;
        let zero = Duration::ZERO;
        self.tasks.insert(
            id,
            Child {
                entry,
                worker: None,
                stalled: zero,
                healthy: zero,
                recent: Vec::new(),
            },
        );
        self.run(id).await;
    }

    fn remove(&mut self, id: u64) {
        if let Some((worker, _)) = self.tasks.remove(&id).and_then(|child| child.worker) {
            self.workers.remove(&worker.get_id());
            worker.kill();
        }
    }

    async fn run(&mut self, id: u64) {
        let Some(child) = self.tasks.get_mut(&id) else {
            return;
        };
        child.stalled = Duration::ZERO;
        match Actor::spawn_linked(None, Worker, (), self.myself.get_cell()).await {
            Ok((worker, _)) => {
                let entry = Arc::clone(&child.entry);
                let progress = Arc::new(Progress::default());
                child.worker = Some((worker.get_cell(), Arc::clone(&progress)));
                self.workers.insert(worker.get_id(), id);
                entry.health.lock().standing = Standing::Running;
                let kind = entry.task.kind;
                let span = entry.task.span();
                // Called inside the worker, because it can panic too.
                let run = async move { (entry.task.start)().await };
                let run: Run = Box::pin(run.instrument(span));
                let _ = worker.cast(progress.watch((self.settings.wrapper)(kind, run)));
            }
            Err(error) => self.crashed(id, &error.to_string()),
        }
    }

    /// A hung task is restarted only once its worker has ended. One that blocks its thread never does, and stays reported.
    fn detect_hangs(&mut self) {
        for child in self
            .tasks
            .values_mut()
            .filter(|child| child.hang().is_none())
        {
            let Some((worker, progress)) = &child.worker else {
                continue;
            };
            if progress.take() {
                child.stalled = Duration::ZERO;
                child.healthy += TICK;
                continue;
            }

            child.stalled += TICK;
            if let Some(reason) = child.hang() {
                child.entry.health.lock().standing = Standing::Restarting { reason };
                worker.kill();
            }
        }
    }

    fn ended(&mut self, worker: &ActorCell, reason: &str) {
        if let Some(id) = self.workers.remove(&worker.get_id()) {
            self.crashed(id, reason);
        }
    }

    fn crashed(&mut self, id: u64, reason: &str) {
        let (Some(child), restarts) = (self.tasks.get_mut(&id), self.settings.restarts) else {
            return;
        };
        let hang = child.hang();
        let healthy = child.healthy;
        child.worker = None;
        child.recent.retain(|until| *until > healthy);
        child
            .recent
            .push(healthy + restarts.window * if hang.is_some() { HANG_WINDOWS } else { 1 });
        child.recent.drain(
            ..child
                .recent
                .len()
                .saturating_sub(restarts.crashes_max.max(1)),
        );

        let reason = hang.unwrap_or_else(|| reason.chars().take(MAX_REASON_CHARACTERS).collect());
        let task = child.entry.task.kind;
        let flag = child.entry.task.flag.as_ref().map(|(_, flag)| flag);
        *self.settings.crashes.lock().entry(task).or_default() += 1;
        let mut health = child.entry.health.lock();
        health.crashes += 1;
        health.last_crash.clone_from(&reason);
        let pause = if child.recent.len() >= restarts.crashes_max {
            tracing::error!(
                task,
                flag,
                crashes = health.crashes,
                reason,
                "background task suspended"
            );

            health.standing = Standing::Held { reason };
            SUSPENSION
        } else {
            tracing::warn!(
                task,
                flag,
                crashes = health.crashes,
                reason,
                "background task crashed; restarting it"
            );

            health.standing = Standing::Restarting { reason };
            let doublings = child.recent.len().saturating_sub(1).min(16);
            restarts
                .pause_first
                .saturating_mul(1 << doublings)
                .min(restarts.pause_max)
        };

        drop(self.myself.send_after(pause, move || Message::Restart(id)));
    }
}

/// Executes one run of a task. ractor turns its panic into a supervision event.
struct Worker;

impl Actor for Worker {
    type Msg = Run;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _myself: ActorRef<Run>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _myself: ActorRef<Run>,
        run: Run,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        run.await;
        Err("it ended unexpectedly".into())
    }
}
