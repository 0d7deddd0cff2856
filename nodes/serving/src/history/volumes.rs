//! The volumes that this node writes to, and the replicated buffers in which records wait while one takes none.
//!
//! A shared folder may hang, so those are measured in the background. A health check never waits for one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use featureops_connectors::warehouse::space::Space;
use featureops_state::State;
use featureops_state::connectors::{KAFKA_OUT, WAREHOUSE};
use featureops_state::history::HISTORY;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::home;
use crate::host::Host;

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of the data folder's volume.
pub const DATA: &str = "data";

#[derive(Debug, Clone)]
pub struct Volume {
    /// `data`, `history` or `warehouse`.
    pub name: &'static str,
    pub folder: PathBuf,
    /// The error says why it is unknown.
    pub space: Result<Space, String>,
}

impl Volume {
    fn measure(name: &'static str, folder: PathBuf) -> Self {
        let space = Space::of(&folder).map_err(|error| error.to_string());
        Self {
            name,
            folder,
            space,
        }
    }
}

/// The latest measurements of one folder outside the data folder.
#[derive(Default)]
struct Gauge {
    latest: Option<Volume>,
    began: Option<Instant>,
    /// The folder that is being measured.
    awaited: Option<PathBuf>,
}

impl Gauge {
    fn read(&self, name: &'static str) -> Option<Volume> {
        let is_late = self
            .began
            .is_some_and(|began| began.elapsed() > MEASURE_TIMEOUT);

        match self.awaited.clone().filter(|_| is_late) {
            Some(folder) => Some(Volume {
                name,
                folder,
                space: Err("it does not answer".to_owned()),
            }),
            None => self.latest.clone(),
        }
    }
}

#[derive(Default)]
pub(super) struct Gauges {
    history: Arc<Mutex<Gauge>>,
    warehouse: Arc<Mutex<Gauge>>,
    /// What a simulation reports in place of the history's volume.
    pub(super) simulated: Mutex<Option<Space>>,
}

/// `None` for a bucket, and for the empty url.
fn folder_of(url: &str) -> Option<PathBuf> {
    let path = url.strip_prefix("file://").unwrap_or(url);
    (!path.is_empty() && !path.contains("://")).then(|| PathBuf::from(path))
}

/// Starts a measurement if one is due. A folder that hangs holds at most one thread.
fn refresh(gauge: &Arc<Mutex<Gauge>>, name: &'static str, url: &str) {
    let mut held = gauge.lock();
    let Some(folder) = folder_of(url) else {
        held.latest = None;
        return;
    };

    let is_fresh = held
        .began
        .is_some_and(|began| began.elapsed() < MEASURE_INTERVAL);
    if is_fresh || held.awaited.is_some() {
        return;
    }
    held.began = Some(Instant::now());
    held.awaited = Some(folder.clone());

    let gauge = Arc::clone(gauge);
    tokio::task::spawn_blocking(move || {
        let volume = Volume::measure(name, folder);
        let mut held = gauge.lock();
        held.latest = Some(volume);
        held.awaited = None;
    });
}

/// `None` while the history is off.
fn recorded_root(host: &Host) -> Option<String> {
    host.replica
        .read(|state| state.records_history().then(|| home(state)))
}

pub(super) fn measure_shared(host: &Host) {
    if !host.observe_process {
        return;
    }
    let store = &host.history_store;
    let root = recorded_root(host).unwrap_or_default();

    refresh(&store.gauges.history, HISTORY, &root);
    refresh(&store.gauges.warehouse, WAREHOUSE, &store.warehouse.url);
}

fn history_volume(host: &Host, data: &Path) -> Option<Volume> {
    let gauges = &host.history_store.gauges;
    let root = recorded_root(host)?;

    // The folder within the data folder may be a volume of its own.
    let mut volume = if root.is_empty() {
        Volume::measure(HISTORY, data.join(HISTORY))
    } else {
        folder_of(&root)?;
        gauges.history.lock().read(HISTORY)?
    };

    if let Some(space) = *gauges.simulated.lock() {
        volume.space = Ok(space);
    }
    Some(volume)
}

/// The data folder's volume comes first. Empty for a node without a machine of its own.
#[must_use]
pub fn volumes(host: &Host) -> Vec<Volume> {
    if !host.observe_process {
        return Vec::new();
    }
    let store = &host.history_store;

    let mut all = vec![Volume::measure(DATA, store.data.clone())];
    all.extend(history_volume(host, &store.data));
    all.extend(store.gauges.warehouse.lock().read(WAREHOUSE));
    all
}

/// A full buffer drops new records.
#[derive(Debug, Clone, Copy)]
pub struct Buffer {
    pub name: &'static str,
    pub records: u64,
    pub bytes: u64,
    pub max_bytes: u64,
}

#[must_use]
pub fn buffers(state: &State) -> Vec<Buffer> {
    let buffer = |name: &'static str| {
        let outbox = state.outbox(name)?;
        Some(Buffer {
            name,
            records: outbox.records(),
            bytes: outbox.bytes(),
            max_bytes: outbox.max_bytes(),
        })
    };
    [HISTORY, WAREHOUSE, KAFKA_OUT]
        .into_iter()
        .filter_map(buffer)
        .collect()
}
