//! The event history's files: where they are, who writes them, and how that is going.

pub mod check;
pub mod clickhouse;
mod erasure;
mod marker;
pub mod probe;
mod upkeep;
pub mod volumes;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use featureops_actors::supervisor::Task;
use featureops_automation::history::{gaps, parts, unavailable};
use featureops_connectors::Result;
use featureops_connectors::warehouse::space::{Space, lacks_room};
use featureops_connectors::warehouse::{Destination, Settings};
use featureops_core::ingest::properties::DEFAULT_KEEP;
use featureops_core::store;
use featureops_history::format::Table;
use featureops_history::source::Files;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{HistoryCheck, HistoryPart, HistoryProgress};
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::{History, HistorySettings};
use featureops_state::State;
use featureops_state::history::{FLUSH, HISTORY, WRITER};
use featureops_state::store::{ABSENT, CLUSTER, put_record};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::Status;

use crate::host::Host;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);
/// For one file.
const DEADLINE: Duration = Duration::from_secs(300);
const MAX_GAPS: usize = 20;
/// The value of the setting `initial_history` with which a new cluster keeps no history.
pub const OFF: &str = "off";
const NEEDS_URL: &str = "a cluster needs a shared folder or S3 for its history; set one with 'featureops history set --url'";

/// Opens the places that hold files. The empty root is the folder `history` in the data folder.
pub struct Store {
    data: PathBuf,
    /// For the endpoint and the credentials of S3.
    warehouse: Settings,
    runtime: Handle,
    opened: Mutex<BTreeMap<String, Arc<Destination>>>,
    /// The root that files are moved to.
    home: Mutex<String>,
    /// This node's number, once it has looked at the store.
    node: AtomicU64,
    gauges: volumes::Gauges,
}

impl Store {
    /// The node's data folder.
    #[must_use]
    pub fn data_folder(&self) -> &std::path::Path {
        &self.data
    }

    #[must_use]
    pub fn new(data: PathBuf, warehouse: Settings) -> Arc<Self> {
        Arc::new(Self {
            data,
            warehouse,
            runtime: Handle::current(),
            opened: Mutex::default(),
            home: Mutex::default(),
            node: AtomicU64::new(0),
            gauges: volumes::Gauges::default(),
        })
    }

    /// Makes the history's volume seem to have this space, so that a simulation can fill it.
    pub fn simulate_space(&self, space: Option<Space>) {
        *self.gauges.simulated.lock() = space;
    }

    /// Fails if so many more bytes would leave a root's volume less than its reserve.
    async fn check_room(&self, root: &str, bytes: u64) -> Result<()> {
        let simulated = *self.gauges.simulated.lock();
        match simulated {
            None => self.open(root)?.check_room(bytes).await,
            Some(space) if space.has_room(bytes) => Ok(()),
            Some(_) => Err(lacks_room(&self.location(root))),
        }
    }

    /// # Errors
    /// The root is no folder or bucket, or S3's credentials are missing.
    pub fn open(&self, root: &str) -> Result<Arc<Destination>> {
        if let Some(known) = self.opened.lock().get(root) {
            return Ok(Arc::clone(known));
        }
        let opened = destination(&self.warehouse, &self.location(root))?;
        self.opened
            .lock()
            .insert(root.to_owned(), Arc::clone(&opened));
        Ok(opened)
    }

    /// Checks a url before it is stored.
    ///
    /// # Errors
    /// Why files must not or cannot go there.
    pub fn check(&self, url: &str) -> Result<()> {
        check_url(&self.warehouse, url)
    }
}

fn destination(warehouse: &Settings, url: &str) -> Result<Arc<Destination>> {
    let destination = Destination::new(&Settings {
        url: url.to_owned(),
        ..warehouse.clone()
    });
    destination
        .map_err(|error| error.replace("warehouse.url", "the url"))?
        .map(Arc::new)
        .ok_or_else(|| "the url is empty".to_owned())
}

/// Checks a url of the history, without calling its store.
///
/// # Errors
/// Why files must not or cannot go there.
pub fn check_url(warehouse: &Settings, url: &str) -> Result<()> {
    let bare = |url: &str| PathBuf::from(url.strip_prefix("file://").unwrap_or(url));
    if !url.starts_with("s3://") && !bare(url).is_absolute() {
        return Err("must be an absolute path or s3://bucket/prefix".to_owned());
    }
    let export = bare(&warehouse.url);
    let export = if warehouse.url.starts_with("s3://") {
        Ok(export)
    } else {
        std::path::absolute(export)
    };
    if export.is_ok_and(|export| bare(url).starts_with(export)) {
        return Err(
                "is inside warehouse.url, whose files are never changed or deleted; choose another place"
                    .to_owned(),
            );
    }
    destination(warehouse, url).map(drop)
}

impl Files for Store {
    fn read(&self, root: &str, path: &str) -> Result<Bytes> {
        let get = |root: &str| {
            self.open(root)
                .and_then(|place| self.runtime.block_on(place.get(path)))
        };
        let mut found = get(root);
        // The file may have moved since the query began, or a restore may have left it in the data folder.
        let home = self.home.lock().clone();
        for other in [home, String::new()] {
            if other != root && !matches!(found, Ok(Some(_))) {
                found = get(&other)
                    .ok()
                    .flatten()
                    .map_or(found, |bytes| Ok(Some(bytes)));
            }
        }
        found
            .map_err(|error| format!("cannot be read ({error})"))?
            .ok_or_else(|| "is missing".to_owned())
    }

    fn location(&self, root: &str) -> String {
        let folder = || self.data.join(HISTORY);
        if root.is_empty() {
            std::path::absolute(folder())
                .unwrap_or_else(|_| folder())
                .display()
                .to_string()
        } else {
            root.to_owned()
        }
    }
}

/// With defaults filled in.
#[must_use]
pub fn settings(state: &State) -> HistorySettings {
    state.history_limits()
}

/// This cluster's folder below a url. A cluster that is restored from a backup gets another one.
#[must_use]
pub fn root_in(state: &State, url: &str) -> String {
    root_of(state.cluster(), url)
}

fn root_of(cluster: &str, url: &str) -> String {
    if url.is_empty() {
        return String::new();
    }
    let name: String = cluster
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .collect();
    format!(
        "{}/cluster-{name}",
        url.strip_prefix("file://")
            .unwrap_or(url)
            .trim_end_matches('/')
    )
}

/// The root where all files belong.
fn home(state: &State) -> String {
    root_in(state, &state.history_settings().url)
}

/// The tables that a part has files of.
fn files(part: &HistoryPart) -> impl Iterator<Item = Table> {
    Table::ALL
        .into_iter()
        .filter(|table| part.files.contains_key(table.name()))
}

/// A record of the checks. Those from before a restore count as absent.
fn record(state: &State, id: &str) -> HistoryCheck {
    let stored = state
        .stored::<HistoryCheck>(CLUSTER, id)
        .map(|stored| stored.value);
    stored
        .filter(|check| check.cluster == state.cluster())
        .unwrap_or_default()
}

/// Cuts a message to what a record holds.
fn shorten(text: &str) -> String {
    text.chars().take(500).collect()
}

/// Every node shows the leader's faults, so each names the node that met it.
fn fault_of_node(host: &Host, action: &str, cause: &str) -> String {
    let node = host.replica.health().node;
    shorten(&format!("node {node} cannot {action}: {cause}"))
}

fn lacks_url(host: &Host, state: &State) -> bool {
    state.history_settings().url.is_empty() && !host.replica.member().is_alone()
}

/// The task that tells whether this node can use the history's store.
#[must_use]
pub fn watch(host: &Arc<Host>) -> Task {
    Task::with("history watch", host, probe::run).deadline(DEADLINE)
}

#[must_use]
pub fn tasks(host: &Arc<Host>) -> [Task; 2] {
    [
        Task::with("history writer", host, writer::run).deadline(DEADLINE),
        Task::with("history upkeep", host, upkeep::run).deadline(DEADLINE),
    ]
}

fn may_run(host: &Host) -> bool {
    host.replica.read(|state| state.history_header().is_some())
        && host.replica.health().leads
        && host.accepts_writes().is_ok()
}

async fn save<R: featureops_state::store::Resource>(
    host: &Host,
    id: &str,
    record: &R,
    etag: &str,
) -> Result<String> {
    let done = store::propose(
        &host.replica,
        HISTORY,
        put_record(CLUSTER, id, record, etag),
    )
    .await;
    done.map(|done| done.etag)
        .map_err(|status| status.message().to_owned())
}

/// Runs work at a low priority, so that it does not delay evaluations.
pub async fn in_background<T: Send + 'static>(
    host: &Host,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // It may wait behind queries, and runs only when the processor is free.
    featureops_actors::supervisor::idle(
        host.compute
            .train(Box::new(move || drop(sender.send(work())))),
    )
    .await;
    receiver
        .await
        .map_err(|_| "the work crashed; see the node's log".to_owned())
}

/// Whether the history has neither been turned on nor off, as in a cluster that an earlier release created.
fn is_unset(state: &State) -> bool {
    state.stored::<HistorySettings>(CLUSTER, HISTORY).is_none()
}

/// Whether several nodes share no place for the history, and nobody has chosen to do without one.
#[must_use]
pub fn awaits_place(host: &Host, state: &State) -> bool {
    (is_unset(state) || state.records_history()) && lacks_url(host, state)
}

/// Gives a new cluster its history. `initial` is a url, [`OFF`], or empty for the data folder.
///
/// # Errors
/// The log did not take the setting.
pub async fn begin(host: &Host, initial: &str) -> Result<()> {
    if !host.replica.read(is_unset) {
        return Ok(());
    }

    let settings = match initial {
        OFF => HistorySettings::default(),
        url => HistorySettings {
            enabled: true,
            url: url.to_owned(),
            ..HistorySettings::default()
        },
    };
    save(host, HISTORY, &settings, ABSENT).await?;
    host.compiled().await;
    Ok(())
}

/// Waits until every acknowledged event and erasure has reached the files.
///
/// # Errors
/// That takes too long, with the reason.
pub async fn flush(host: &Host) -> std::result::Result<(), Status> {
    let oldest = |state: &State| {
        state
            .outbox(HISTORY)?
            .entries()
            .next()
            .map(|entry| entry.sequence)
    };

    let (last, position) = host.replica.read(|state| {
        (
            state
                .outbox(HISTORY)
                .and_then(|outbox| outbox.entries().last().map(|entry| entry.sequence)),
            state.position(),
        )
    });

    if let Some(flush_sequence) = last {
        save(
            host,
            FLUSH,
            &HistoryProgress {
                flush_sequence,
                ..HistoryProgress::default()
            },
            "",
        )
        .await
        .map_err(unavailable)?;
    }

    let is_done = |state: &State| {
        oldest(state)
            .zip(last)
            .is_none_or(|(oldest, last)| oldest > last)
            && (state.history_header().is_none()
                || !check::is_outdated(state)
                || lacks_url(host, state))
            && state.history_header().is_none_or(|header| {
                header
                    .erasures
                    .iter()
                    .all(|erasure| erasure.position > position)
            })
    };

    let wait = async {
        while !host.replica.read(is_done) {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };

    tokio::time::timeout(FLUSH_TIMEOUT, wait)
        .await
        .map_err(|_| {
            let cause = Some(host.replica.read(|state| problem(host, state)))
                .filter(|cause| !cause.is_empty());
            unavailable(format!(
                "the history's files are not up to date: {}",
                cause
                    .as_deref()
                    .unwrap_or("they are still being written; try again")
            ))
        })
}

/// What the latest checks found, by the leader and by each member.
fn check_problems(host: &Host, state: &State) -> Vec<String> {
    let members = state
        .members()
        .iter()
        .filter_map(|member_record| member_record.member.as_ref())
        .map(|member| member.node);
    let nodes: BTreeSet<u64> = members
        .chain([host.history_store.node.load(Relaxed)])
        .collect();
    let ids = nodes
        .into_iter()
        .flat_map(|node| [probe::node_id(node), check::folder_id(node)]);
    [check::REPORT.to_owned()]
        .into_iter()
        .chain(ids)
        .flat_map(|id| record(state, &id).problems)
        .collect()
}

/// Why events are not being written, erased or found. Empty: nothing is wrong.
#[must_use]
pub fn problem(host: &Host, state: &State) -> String {
    let is_erasing = state
        .history_header()
        .is_some_and(|header| !header.erasures.is_empty());
    if (state.records_history() || is_erasing) && lacks_url(host, state) {
        return NEEDS_URL.to_owned();
    }
    let errors = [writer::ERRORS, WRITER].map(|id| state.history_progress(id).error);
    errors
        .into_iter()
        .chain(check_problems(host, state))
        .find(|error| !error.is_empty())
        .unwrap_or_default()
}

/// It reads the record of every file.
#[must_use]
pub fn status(host: &Host, state: &State) -> History {
    let settings = settings(state);
    let outbox = state.outbox(HISTORY);
    let start_ms = state.history_header().map_or(0, |header| {
        header
            .start_ms
            .max(state.history_progress(WRITER).deleted_ms)
    });

    // Files that the size limit deleted are a gap until the retention would have done so.
    let oldest_ms = state.log_time_ms() - i64::from(settings.retention_days) * DAY_MS;
    let is_early = state.history_progress(WRITER).deleted_ms >= start_ms.max(oldest_ms).max(1);
    let mut gaps = gaps(state, start_ms + i64::from(!is_early), i64::MAX);
    gaps.drain(..gaps.len().saturating_sub(MAX_GAPS));
    let report = record(state, check::REPORT);
    let mut history = History {
        etag: state
            .stored::<HistorySettings>(CLUSTER, HISTORY)
            .map_or_else(|| ABSENT.to_owned(), |stored| stored.etag),
        location: host.history_store.location(&root_in(state, &settings.url)),
        settings: Some(settings),
        start_time: timestamp_if_set(start_ms),
        buffered_events: outbox.map_or(0, |outbox| outbox.records()),
        lost_events: lost(state),
        pending_erasures: state
            .history_header()
            .map_or(0, |header| header.erasures.len() as u64),
        problem: problem(host, state),
        check_time: timestamp_if_set(report.time_ms),
        check_problems: check_problems(host, state),
        check_notes: report.notes,
        gaps,
        default_keep: DEFAULT_KEEP.iter().map(|&name| name.to_owned()).collect(),
        ..History::default()
    };

    for HistoryPart { files, events, .. } in parts(state) {
        history.files += files.len() as u64;
        history.bytes += files.values().sum::<u64>();
        history.events += events;
    }

    history
}

/// Records that were lost to a full buffer, or that an earlier release gave up for a full disk.
#[must_use]
pub fn lost(state: &State) -> u64 {
    state.outbox(HISTORY).map_or(0, |outbox| outbox.lost())
        + state.history_progress(writer::ERRORS).lost
}
