//! Stories: tests in which people use one real node for days or weeks.
//!
//! The node, its console and the command line run in this process, on a paused clock. Time passes only while a story
//! waits, so a busy machine changes no outcome. `docs/development/stories.md` has an example.

#![allow(
    clippy::expect_used,
    reason = "a story is a test, and fails by panicking"
)]

mod clock;
mod compute;
mod connection;
mod network;
mod peer;
mod person;
mod restore;

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::PausedClock;
use compute::OneAtATime;
pub use connection::Connection;
use featureops_cli::{CommandLine, load_console, mount_console};
use featureops_cluster::Environment;
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_core::replication::unit_key::{KeyFile, UnitKeyStore};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_serving::host::Host;
use network::Network;
pub use peer::Peer;
pub use person::{Output, Person};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, LocalSet};
use tonic::transport::Channel;

use crate::machine::{EPOCH_MS, Machine};

pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR: Duration = Duration::from_secs(3_600);
pub const DAY: Duration = Duration::from_secs(86_400);

/// Unoptimized commands need more stack than a test's thread has.
const STACK_BYTES: usize = 32 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct Story {
    node: RefCell<Option<Node>>,
    config: NodeConfig,
    environment: Environment,
    /// After a restore, the node's new disk and data folder.
    restored: RefCell<Option<(Environment, PathBuf)>>,
    /// Holds the node's keys, until a restore.
    machine: Machine,
    network: Network,
    channel: Channel,
    command_line: RefCell<CommandLine>,
    /// Holds the event history and the story's files.
    folder: TempDir,
    background: RefCell<Vec<JoinHandle<()>>>,
    local_tasks: LocalSet,
    runtime: Runtime,
}

impl Story {
    /// Plays a story on a new node with default settings, from 2026-01-01T00:00:00Z. The seed decides its keys and salts.
    pub fn play<T: Send>(seed: u64, steps: impl FnOnce(&Self) -> T + Send) -> T {
        Self::play_on(NodeConfig::default(), seed, |story| {
            if let Some(node) = &*story.node.borrow() {
                story
                    .block_on(node.enable_history())
                    .expect("a new node keeps a history");
            }
            steps(story)
        })
    }

    /// Plays a story on a node with other settings, which keeps no event history.
    pub fn play_on<T: Send>(
        config: NodeConfig,
        seed: u64,
        steps: impl FnOnce(&Self) -> T + Send,
    ) -> T {
        let play = move || {
            let story = Self::new(config, seed);
            story.node.replace(Some(story.start_node()));
            let result = steps(&story);
            story.background.take().iter().for_each(JoinHandle::abort);
            story.stop_node();
            result
        };

        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .name(format!("story {seed}"))
                .stack_size(STACK_BYTES);
            let ended = thread
                .spawn_scoped(scope, play)
                .expect("a thread should start")
                .join();

            ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn new(config: NodeConfig, seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime should start");

        let _entered = runtime.enter();
        let machine = Machine::new(seed, 1);
        let network = Network::new();
        Self {
            node: RefCell::new(None),
            config,
            channel: network.channel(),
            environment: Environment {
                clock: Arc::new(PausedClock::starting_at(EPOCH_MS)),
                entropy: machine.environment().entropy,
                storage: Arc::new(MemoryDisk::default()),
                transport: Arc::new(network.clone()),
                compute: Arc::new(OneAtATime),
            },
            restored: RefCell::default(),
            machine,
            network,
            command_line: RefCell::default(),
            folder: tempfile::tempdir().expect("a temporary folder should be available"),
            background: RefCell::default(),
            local_tasks: LocalSet::new(),
            runtime,
        }
    }

    fn start_node(&self) -> Node {
        let restored = self.restored.borrow().clone();
        let keys: Arc<dyn UnitKeyStore> = match &restored {
            Some((_, folder)) => Arc::new(KeyFile::new(folder)),
            None => Arc::new(self.machine.clone()),
        };
        let original = || (self.environment.clone(), self.folder.path().to_owned());
        let (environment, data) = restored.unwrap_or_else(original);
        let config = NodeConfig {
            data,
            ..self.config.clone()
        };
        let console = load_console(&config).expect("the default settings are valid");
        let starting = Node::start_with(environment, config, keys);
        let node = self.block_on(starting).expect("the node should start");
        mount_console(&node, console);
        node
    }

    fn stop_node(&self) {
        if let Some(node) = self.node.take() {
            self.block_on(node.shutdown());
        }
    }

    /// Stops the node cleanly, and starts it again from its disk after `downtime`.
    pub fn restart_after(&self, downtime: Duration) {
        self.stop_node();
        self.skip(downtime);
        self.node.replace(Some(self.start_node()));
    }

    /// The node's state and flags, for a benchmark that looks at them too often to call the API.
    pub fn host(&self) -> Arc<Host> {
        Arc::clone(
            self.node
                .borrow()
                .as_ref()
                .expect("the node is running")
                .host(),
        )
    }

    /// Someone without a token, who may do everything until the first token exists.
    pub const fn operator(&self) -> Person<'_> {
        Person::without_token(self)
    }

    /// Writes a file, and returns its path for use in a command.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.folder.path().join(name);
        let folder = path
            .parent()
            .expect("the file is inside the story's folder");
        std::fs::create_dir_all(folder).expect("the story's folder should be writable");
        std::fs::write(&path, content).expect("the story's folder should be writable");
        shlex::try_quote(&path.to_string_lossy())
            .expect("a path has no null byte")
            .into_owned()
    }

    /// The present, in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        let _entered = self.runtime.enter();
        self.environment.clock.unix_ms()
    }

    /// Lets time pass at the node's own pace: every timer fires when it is due. Use it while traffic flows.
    pub fn wait(&self, span: Duration) {
        self.block_on(async { tokio::time::sleep(span).await });
    }

    /// Lets quiet time pass in jumps of an hour. What falls due within a jump happens at its end.
    pub fn skip(&self, span: Duration) {
        self.block_on(clock::skip(span));
    }

    /// Lets time pass in one jump, at whose end each timer that has fallen due fires once.
    pub fn jump(&self, span: Duration) {
        self.block_on(clock::jump(span));
    }

    /// Waits until `condition` holds, and fails if that takes longer than `limit`.
    #[track_caller]
    pub fn wait_until(&self, limit: Duration, mut condition: impl FnMut() -> bool) {
        let start_ms = self.now_ms();
        while !condition() {
            let waited = Duration::from_millis(self.now_ms().abs_diff(start_ms));
            assert!(
                waited < limit,
                "the condition did not hold within {limit:?}"
            );
            self.wait(POLL_INTERVAL);
        }
    }

    /// Starts a task, such as an application's traffic, that runs whenever time passes. If it panics, the story fails.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.background
            .borrow_mut()
            .push(self.local_tasks.spawn_local(task));
    }

    /// Runs the node and the background tasks until `work` is done.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let result = self.local_tasks.block_on(&self.runtime, work);
        for task in self
            .background
            .borrow_mut()
            .extract_if(.., |task| task.is_finished())
        {
            self.runtime
                .block_on(task)
                .expect("a background task of the story failed");
        }
        result
    }
}
