//! Group commit: one sync serves all waiting writes. Callbacks fire in submission order, once the write is
//! durable.
//!
//! ```text
//!   writers --submit(write, done)--> [bounded queue] --> lane: take all that wait -> commit -> done, done, done ...
//! ```
//!
//! A lane is a plain future. Production runs it on one I/O thread per node, so that a sync blocks nothing
//! else. Simulation spawns it as a task, where a sync takes simulated time. After a failed sync the lane
//! stops permanently and fails every later write, because retrying cannot recover the pages that the kernel
//! dropped.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::log::{Log, LogPosition};
use super::marks::{Life, Mark, Marks, Vote};
use super::values::{Change, Values, check_sizes};
use super::{Outlook, outlook};
use crate::environment::Clock;

/// Writes that may wait for the lane before `submit` itself waits.
pub const QUEUE_LENGTH_MAX: usize = 4096;
/// Writes that one commit serves at most.
pub const GROUP_LENGTH_MAX: usize = 1024;

/// Called once, when the write is durable or has failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;
/// A lane, to be run to its end.
pub type LaneFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a lane commits to.
trait Device: Send + Sync + 'static {
    type Write: Send + 'static;

    /// Makes all writes durable, in order.
    fn commit(&self, writes: Vec<Self::Write>) -> impl Future<Output = io::Result<()>> + Send;
}

/// The first error of a lane, kept so that health can name it.
#[derive(Clone, Default)]
pub struct Fault(Arc<Mutex<Option<Stopped>>>);

struct Stopped {
    kind: io::ErrorKind,
    text: String,
    outlook: Outlook,
}

impl Fault {
    /// The error that stopped the lane.
    #[must_use]
    pub fn get(&self) -> Option<String> {
        self.0.lock().as_ref().map(|stopped| stopped.text.clone())
    }

    /// Whether the error may be transient. An unclear one counts as transient, because reopening verifies the
    /// data.
    #[must_use]
    pub fn passes(&self) -> bool {
        self.0
            .lock()
            .as_ref()
            .is_some_and(|stopped| stopped.outlook != Outlook::Stays)
    }

    /// Notes an error: the first one stops everything.
    pub(crate) fn set(&self, error: &io::Error) {
        self.0.lock().get_or_insert_with(|| Stopped {
            kind: error.kind(),
            text: error.to_string(),
            outlook: outlook(error),
        });
    }

    fn check(&self) -> io::Result<()> {
        match self.0.lock().as_ref() {
            Some(stopped) => Err(io::Error::new(stopped.kind, stopped.text.clone())),
            None => Ok(()),
        }
    }
}

async fn run<D: Device>(device: D, mut queue: mpsc::Receiver<(D::Write, Done)>, fault: Fault) {
    let mut waiting = Vec::with_capacity(GROUP_LENGTH_MAX);
    while queue.recv_many(&mut waiting, GROUP_LENGTH_MAX).await > 0 {
        let (writes, dones): (Vec<_>, Vec<_>) = waiting.drain(..).unzip();
        if fault.check().is_ok()
            && let Err(error) = device.commit(writes).await
        {
            tracing::error!(error = %error, "storage stopped: a commit failed");
            fault.set(&error);
        }
        for done in dones {
            done(fault.check());
        }
    }
}

struct Queue<W> {
    sender: mpsc::Sender<(W, Done)>,
    fault: Fault,
}

impl<W> Clone for Queue<W> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            fault: self.fault.clone(),
        }
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "storage has stopped")
}

impl<W: Send + 'static> Queue<W> {
    fn open<D: Device<Write = W>>(device: D) -> (Self, LaneFuture) {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH_MAX);
        let fault = Fault::default();
        (
            Self {
                sender,
                fault: fault.clone(),
            },
            Box::pin(run(device, receiver, fault)),
        )
    }

    async fn submit(&self, write: W, done: Done) -> io::Result<()> {
        self.fault.check()?;
        self.sender.send((write, done)).await.map_err(|_| stopped())
    }

    async fn wait(&self, write: W) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        self.submit(write, done).await?;
        receiver.await.map_err(|_| stopped())?
    }
}

/// Group commit over the values.
#[derive(Clone)]
pub struct ValueLane(Queue<Vec<Change>>);

struct ValueDevice(Arc<dyn Values>);

impl Device for ValueDevice {
    type Write = Vec<Change>;

    async fn commit(&self, writes: Vec<Vec<Change>>) -> io::Result<()> {
        for changes in writes {
            self.0.write(changes)?;
        }
        self.0.sync().await
    }
}

impl ValueLane {
    /// A lane over `values`, and the future that runs it.
    pub fn open(values: Arc<dyn Values>) -> (Self, LaneFuture) {
        let (queue, lane) = Queue::open(ValueDevice(values));
        (Self(queue), lane)
    }

    /// Queues one atomic batch; `done` fires when it is durable. Waits while the queue is full.
    ///
    /// # Errors
    /// The batch was not queued: it breaks a bound, or the lane has stopped. `done` is then dropped unfired.
    pub async fn submit(&self, changes: Vec<Change>, done: Done) -> io::Result<()> {
        check_sizes(&changes)?;
        self.0.submit(changes, done).await
    }

    /// Writes one atomic batch and waits until it is durable.
    ///
    /// # Errors
    /// The write's, or that of the write that stopped the lane.
    pub async fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        check_sizes(&changes)?;
        self.0.wait(changes).await
    }

    /// The error that stopped the lane, if one did.
    #[must_use]
    pub fn fault(&self) -> Fault {
        self.0.fault.clone()
    }
}

/// What the raft log's lane makes durable.
enum LogWrite {
    /// Entries up to here were appended to the log, and wait for its sync.
    Appended(LogPosition),
    /// Removes entries; done in the lane, so that it stays in order with the mark.
    TruncateAfter(Option<LogPosition>),
    Vote(Vote),
    /// A stored snapshot covers everything up to here, which is beyond the log's end.
    Installed(LogPosition),
    /// A snapshot of a peer is about to be stored.
    Installs,
    /// The cluster in which this node votes from now on.
    Cluster(u64),
    /// This start of the folder, and the last entry that was found in it.
    Life(Life, Option<LogPosition>),
    /// A barrier for all earlier writes.
    Settle,
}

/// Group commit over the Raft log and the mark file.
///
/// Durability depends on the order within a commit: sync the log, write and sync the mark, then acknowledge.
/// An acknowledged entry is thus always at or below the mark, and a log that ends below it has lost
/// acknowledged entries.
#[derive(Clone)]
pub struct LogLane {
    queue: Queue<LogWrite>,
    durable: watch::Receiver<Option<LogPosition>>,
}

struct LogDevice {
    log: Arc<dyn Log>,
    marks: Arc<dyn Marks>,
    timed: Option<(Arc<dyn Clock>, SyncTimes)>,
    /// Publishes the mark's durable position to waiters.
    durable: watch::Sender<Option<LogPosition>>,
}

/// How many commit durations are kept.
const TIMES_MAX: usize = 256;

/// How long the last commits took to be durable, in milliseconds; clones share them.
#[derive(Clone, Default)]
pub struct SyncTimes(Arc<Mutex<VecDeque<u64>>>);

impl SyncTimes {
    fn add(&self, took_ms: u64) {
        let mut times = self.0.lock();
        if times.len() == TIMES_MAX {
            times.pop_front();
        }
        times.push_back(took_ms);
    }

    /// The median and the longest; none before the first commit.
    #[must_use]
    pub fn median_and_longest(&self) -> Option<(u64, u64)> {
        let mut times: Vec<u64> = self.0.lock().iter().copied().collect();
        times.sort_unstable();
        Some((*times.get(times.len() / 2)?, *times.last()?))
    }
}

impl LogDevice {
    async fn truncate_after(&self, mark: &mut Mark, last: Option<LogPosition>) -> io::Result<()> {
        self.log.sync().await?;
        // Lower the mark before truncating; otherwise a crash in between would look like lost entries. The
        // truncated entries conflict with the leader's log and were never acknowledged as part of it.
        mark.durable = mark.durable.min(last);
        self.marks.write(mark.clone(), true).await?;
        self.log.truncate_after(last)?;
        self.log.sync().await
    }
}

impl Device for LogDevice {
    type Write = LogWrite;

    async fn commit(&self, writes: Vec<LogWrite>) -> io::Result<()> {
        let from_ms = self.timed.as_ref().map(|(clock, _)| clock.monotonic_ms());
        let committed = self.committed(writes).await;
        if let (Some((clock, times)), Some(from_ms)) = (&self.timed, from_ms) {
            times.add(clock.monotonic_ms().saturating_sub(from_ms));
        }
        let durable = self.marks.current().durable;
        self.durable
            .send_if_modified(|known| std::mem::replace(known, durable) != durable);
        committed
    }
}

impl LogDevice {
    async fn committed(&self, writes: Vec<LogWrite>) -> io::Result<()> {
        let before = self.marks.current();
        let mut mark = before.clone();
        let mut unsynced = false;
        for write in writes {
            match write {
                LogWrite::Appended(position) => {
                    mark.durable = mark.durable.max(Some(position));
                    unsynced = true;
                }
                LogWrite::TruncateAfter(last) => {
                    self.truncate_after(&mut mark, last).await?;
                    unsynced = false;
                }
                LogWrite::Vote(vote) => mark.vote = Some(vote),
                LogWrite::Installs => mark.installs = true,
                // Permanent: the first cluster wins.
                LogWrite::Cluster(cluster) if mark.cluster == 0 || mark.is_unfounded() => {
                    mark.cluster = cluster
                }
                LogWrite::Cluster(_) => {}
                LogWrite::Life(life, last) => {
                    mark.life = life;
                    mark.durable = mark.durable.max(last);
                    unsynced = true;
                }
                LogWrite::Installed(upto) => {
                    // The log first: a mark above its end looks like lost entries.
                    self.log.purge(upto)?;
                    self.log.sync().await?;
                    mark.durable = mark.durable.max(Some(upto));
                    unsynced = false;
                }
                LogWrite::Settle => unsynced = true,
            }
        }

        if unsynced {
            self.log.sync().await?;
        }
        let current = self.marks.current();
        if mark == current {
            return Ok(());
        }
        let guarded = |mark: &Mark| (mark.vote, mark.installs, mark.cluster, mark.life);
        let both = guarded(&mark) != guarded(&current);
        self.marks.write(mark, both).await
    }
}

impl LogLane {
    /// A lane over `log` and `marks`, and the future that runs it.
    pub fn open(log: Arc<dyn Log>, marks: Arc<dyn Marks>) -> (Self, LaneFuture) {
        Self::over(log, marks, None)
    }

    /// Like [`Self::open`], and also measures how long the lane's commits take.
    pub fn open_timed(
        log: Arc<dyn Log>,
        marks: Arc<dyn Marks>,
        clock: Arc<dyn Clock>,
    ) -> (Self, LaneFuture, SyncTimes) {
        let times = SyncTimes::default();
        let (log_lane, lane) = Self::over(log, marks, Some((clock, times.clone())));
        (log_lane, lane, times)
    }

    fn over(
        log: Arc<dyn Log>,
        marks: Arc<dyn Marks>,
        timed: Option<(Arc<dyn Clock>, SyncTimes)>,
    ) -> (Self, LaneFuture) {
        let (sender, durable) = watch::channel(marks.current().durable);
        let (queue, lane) = Queue::open(LogDevice {
            log,
            marks,
            timed,
            durable: sender,
        });
        (Self { queue, durable }, lane)
    }

    /// The last entry that the log holds, durably.
    #[must_use]
    pub fn durable(&self) -> Option<LogPosition> {
        *self.durable.borrow()
    }

    /// Waits until all entries up to `position` are durable. Returns false if the log makes no progress for
    /// `max_wait`.
    pub async fn holds(&self, position: LogPosition, max_wait: Duration) -> bool {
        let mut durable = self.durable.clone();
        while *durable.borrow_and_update() < Some(position) {
            if !matches!(timeout(max_wait, durable.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }

    /// Queues the sync of entries already appended, up to `position`; `done` fires when they are durable.
    ///
    /// # Errors
    /// The lane has stopped; `done` is dropped unfired.
    pub async fn appended(&self, position: LogPosition, done: Done) -> io::Result<()> {
        self.queue.submit(LogWrite::Appended(position), done).await
    }

    /// Saves a vote, durably.
    ///
    /// # Errors
    /// The mark file's, or that of the write that stopped the lane.
    pub async fn vote(&self, vote: Vote) -> io::Result<()> {
        self.queue.wait(LogWrite::Vote(vote)).await
    }

    /// Removes every entry after `last`, durably.
    ///
    /// # Errors
    /// The log's or the mark file's, or that of the write that stopped the lane.
    pub async fn truncate_after(&self, last: Option<LogPosition>) -> io::Result<()> {
        self.queue.wait(LogWrite::TruncateAfter(last)).await
    }

    /// Notes, durably, that a snapshot of a peer is about to be stored.
    ///
    /// # Errors
    /// As [`LogLane::vote`].
    pub async fn installs(&self) -> io::Result<()> {
        self.queue.wait(LogWrite::Installs).await
    }

    /// Durably and permanently enters a cluster.
    ///
    /// # Errors
    /// As [`LogLane::vote`].
    pub async fn enter(&self, cluster: u64) -> io::Result<()> {
        self.queue.wait(LogWrite::Cluster(cluster)).await
    }

    /// Durably records a start of the folder and syncs its log up to `last`. Entries that a killed process
    /// left in the page cache then count as durable and acknowledged.
    ///
    /// # Errors
    /// As [`LogLane::vote`].
    pub async fn lives(&self, life: Life, last: Option<LogPosition>) -> io::Result<()> {
        self.queue.wait(LogWrite::Life(life, last)).await
    }

    /// Makes the log start after `upto`, which a stored snapshot covers, and marks that as acknowledged.
    ///
    /// # Errors
    /// As [`LogLane::truncate_after`].
    pub async fn installed(&self, upto: LogPosition) -> io::Result<()> {
        self.queue.wait(LogWrite::Installed(upto)).await
    }

    /// Waits until everything written before is durable.
    ///
    /// # Errors
    /// As [`LogLane::vote`].
    pub async fn settle(&self) -> io::Result<()> {
        self.queue.wait(LogWrite::Settle).await
    }

    /// The error that stopped the lane, if one did.
    #[must_use]
    pub fn fault(&self) -> Fault {
        self.queue.fault.clone()
    }
}
