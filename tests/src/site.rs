//! A site: one node's folder, port and environment variables, across restarts.
//!
//! A node is configured by `FEATUREOPS_*` variables, and its exporters also by `OTEL_*`. The test run's own
//! values are removed, so that a developer's settings never affect a test.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::chance::Chance;
use crate::client::Client;
use crate::line::{COMMAND_PATIENCE, within};
use crate::{binary, http, namespaces};

/// Longest wait for a node to be ready or to end: generous, since a test machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(15);

/// Where a node lives.
#[derive(Debug)]
pub struct Site {
    folder: Option<TempDir>,
    /// The node's data folder.
    pub data: PathBuf,
    /// Its port, which stays the same across restarts.
    pub port: u16,
    variables: Vec<(OsString, OsString)>,
    file_blocks_max: Option<u64>,
    namespace: Option<PathBuf>,
    binary: PathBuf,
}

/// A process that ended instead of serving.
#[derive(Debug, Clone)]
pub struct Ended {
    /// Its exit status; `None` if it had to be killed after [`PATIENCE`].
    pub status: Option<ExitStatus>,
    /// The last of what it wrote.
    pub output: String,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) => write!(f, "{status}: {}", self.output.trim()),
            None => write!(
                f,
                "neither ready nor ended after {PATIENCE:?}: {}",
                self.output.trim()
            ),
        }
    }
}

/// A free port below the ephemeral range. An ephemeral port could be taken during a restart by a reconnecting
/// client, even by connecting to itself. Ports are handed out in sequence, so a test never gets the same one
/// twice before it has bound it.
fn free_port() -> u16 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    const PORTS_PER_SLOT: u64 = 2_000;
    const SLOTS: u64 = 10;

    // nextest runs each test in a process of its own, and numbers those that run at once.
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").map_or(0, |slot| slot.parse().unwrap());
    let lowest = 10_000 + slot % SLOTS * PORTS_PER_SLOT;
    let first = Chance::new(u64::from(std::process::id())).below(PORTS_PER_SLOT);
    for _ in 0..1_000 {
        let turn = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(lowest + (first + turn) % PORTS_PER_SLOT).unwrap();
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("a thousand ports are taken");
}

impl Default for Site {
    fn default() -> Self {
        Self::new()
    }
}

impl Site {
    /// An empty site.
    ///
    /// # Panics
    /// There is no room for a temporary folder.
    #[must_use]
    pub fn new() -> Self {
        let folder = tempfile::Builder::new()
            .prefix("featureops-site-")
            .tempdir()
            .unwrap();
        let data = folder.path().join("data");
        Self {
            folder: Some(folder),
            data,
            port: free_port(),
            variables: Vec::new(),
            file_blocks_max: None,
            namespace: None,
            binary: binary::featureops().to_owned(),
        }
    }

    /// Sets a variable of the node's process.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.set(name, value);
        self
    }

    /// Sets a variable for future starts.
    pub fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.retain(|(held, _)| held != name);
        self.variables.push((name.into(), value.into()));
    }

    /// Removes a variable for future starts.
    pub fn unset(&mut self, name: &str) {
        self.variables.retain(|(held, _)| held != name);
    }

    /// Limits the node's file size in future starts, in blocks of 512 bytes. That is the unit of `ulimit -f`
    /// in any `sh`, although bash uses 1,024 when it is invoked under its own name.
    pub fn limit_files(&mut self, blocks_max: Option<u64>) {
        self.file_blocks_max = blocks_max;
    }

    /// A variable for future starts.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&OsStr> {
        self.variables
            .iter()
            .find(|(held, _)| held == name)
            .map(|(_, value)| value.as_os_str())
    }

    /// Runs future starts in the network namespace that this file refers to.
    pub fn place(&mut self, namespace: PathBuf) {
        self.namespace = Some(namespace);
    }

    /// Uses another binary for future starts and commands.
    pub fn run_by(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// A place beside the data folder that goes away with the site.
    #[must_use]
    pub fn beside(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    fn path(&self) -> &Path {
        // Gone only while this value is being dropped.
        self.folder.as_ref().unwrap().path()
    }

    /// A client of the node, which works across restarts.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.port)
    }

    /// Runs the command line against the node, and gives what it printed.
    ///
    /// # Errors
    /// It failed; the text is what it wrote.
    ///
    /// # Panics
    /// The binary cannot be run.
    pub fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        let ended = self.asked(arguments);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if ended.status.success() {
            Ok(text(&ended.stdout))
        } else {
            Err(text(&ended.stderr))
        }
    }

    /// The doctor's table of checks, also when one of them fails.
    ///
    /// # Panics
    /// The binary cannot be run.
    #[must_use]
    pub fn diagnosis(&self) -> String {
        String::from_utf8_lossy(&self.asked(&["doctor"]).stdout).into_owned()
    }

    fn asked(&self, arguments: &[&str]) -> std::process::Output {
        let server = format!("http://127.0.0.1:{}", self.port);
        let mut command = self.command();
        command.args(arguments).args(["--server", &server]);
        within(command, COMMAND_PATIENCE)
    }

    /// A port that is free now, for what the node listens on besides.
    #[must_use]
    pub fn another_port() -> u16 {
        free_port()
    }

    /// The process of a command line, with the site's variables and none of the test run's.
    #[must_use]
    pub fn command(&self) -> Command {
        self.own(Command::new(&self.binary))
    }

    /// Any process, with the site's variables and none of the test run's.
    #[must_use]
    pub fn own(&self, mut command: Command) -> Command {
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("FEATUREOPS_") || text.starts_with("OTEL_") {
                command.env_remove(&name);
            }
        }
        // No configuration file of the person who runs the test either.
        command
            .env("HOME", self.path())
            .env_remove("XDG_CONFIG_HOME")
            .stdin(Stdio::null());
        command
    }

    /// Starts the node and waits until it is ready.
    ///
    /// # Errors
    /// It ended, or it hangs.
    ///
    /// # Panics
    /// The binary cannot be run.
    pub async fn start(&self) -> Result<Node, Ended> {
        self.begin("/readyz").await
    }

    /// Starts the node and waits until it answers, ready or not.
    ///
    /// # Errors
    /// It ended, or it hangs.
    ///
    /// # Panics
    /// The binary cannot be run.
    pub async fn start_unready(&self) -> Result<Node, Ended> {
        self.begin("/livez").await
    }

    async fn begin(&self, until: &str) -> Result<Node, Ended> {
        let log = self.beside("node.log");
        let output = File::create(&log).unwrap();
        let mut command = match self.file_blocks_max {
            None => self.command(),
            Some(blocks) => {
                let mut shell = Command::new("sh");
                shell
                    .arg("-c")
                    .arg(format!("ulimit -f {blocks} && exec \"$0\" \"$@\""))
                    .arg(&self.binary);

                self.own(shell)
            }
        };

        // The nodes of a test's cluster share no folder. An older release does not know the setting.
        if self.variable("FEATUREOPS_PEER_LISTEN").is_some() && self.binary == binary::featureops()
        {
            command.env("FEATUREOPS_INITIAL_HISTORY", "off");
        }

        command
            .arg("serve")
            .env("FEATUREOPS_DATA", &self.data)
            .env("FEATUREOPS_LISTEN", format!("127.0.0.1:{}", self.port))
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdout(output.try_clone().unwrap())
            .stderr(output);

        let child = match &self.namespace {
            None => command.spawn(),
            Some(namespace) => namespaces::within(namespace, || command.spawn()),
        };

        let mut node = Node {
            child: child.unwrap(),
            log,
        };

        let begin = Instant::now();
        while begin.elapsed() < PATIENCE {
            if let Some(status) = node.child.try_wait().unwrap() {
                return Err(Ended {
                    status: Some(status),
                    output: node.output(),
                });
            }

            if let Ok(answer) = http::get(self.port, until).await
                && answer.status == 200
            {
                return Ok(node);
            }

            tokio::time::sleep(POLL).await;
        }

        Err(Ended {
            status: None,
            output: node.output(),
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // A failed test leaves its folders: they are the reproduction.
        if std::thread::panicking()
            && let Some(folder) = self.folder.take()
        {
            println!("kept: {}", folder.keep().display());
        }
    }
}

/// A running process. It is killed when this value goes.
#[derive(Debug)]
pub struct Node {
    child: Child,
    log: PathBuf,
}

impl Node {
    /// What it has written, the last 16 KiB of it.
    #[must_use]
    pub fn output(&self) -> String {
        tail(&self.log)
    }

    /// Its process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether it still runs.
    ///
    /// # Panics
    /// The system does not say.
    pub fn runs(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Pauses or resumes the process.
    ///
    /// # Panics
    /// The signal cannot be sent.
    pub fn hold(&self, still: bool) {
        let id = Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        kill_process(id, if still { Signal::STOP } else { Signal::CONT }).unwrap();
    }

    /// Asks it to read its certificates again (SIGHUP).
    ///
    /// # Panics
    /// The signal cannot be sent.
    pub fn hang_up(&self) {
        let id = Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        kill_process(id, Signal::HUP).unwrap();
    }

    /// Kills the process without warning.
    pub fn kill(self) {
        drop(self);
    }

    /// Asks it to end (SIGTERM) and waits.
    ///
    /// # Errors
    /// It did not end.
    ///
    /// # Panics
    /// The signal cannot be sent.
    pub async fn drain(mut self) -> Result<ExitStatus, Ended> {
        let id = Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        kill_process(id, Signal::TERM).unwrap();
        let begin = Instant::now();
        while begin.elapsed() < PATIENCE {
            if let Some(status) = self.child.try_wait().unwrap() {
                return Ok(status);
            }
            tokio::time::sleep(POLL).await;
        }
        Err(Ended {
            status: None,
            output: self.output(),
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both fail only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn tail(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(16 << 10)..]).into_owned()
}
