//! The files of one query, read by a few threads. A file that cannot be read becomes a gap, and the query goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use bytes::Bytes;
use featureops_proto::log::HistoryPart;
use featureops_proto::timestamp;
use featureops_proto::v1::HistoryGap;
use parking_lot::Mutex;

use crate::Result;
use crate::entries::{Encoded, FILE, path};
use crate::erase::Erased;
use crate::format::{Columns, File, Key, Table};

const MAX_THREADS: usize = 8;
const MAX_NAMED_FILES: usize = 10;

/// Reads the history's files. It may block.
pub trait Files: Send + Sync {
    /// # Errors
    /// Why the file cannot be read, as the rest of a sentence about it.
    fn read(&self, root: &str, path: &str) -> Result<Bytes>;

    /// A root as other programs find it.
    fn location(&self, root: &str) -> String;
}

/// Shared with whoever waits for a query.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Progress {
    pub bytes_read: AtomicU64,
    pub bytes_total: AtomicU64,
    pub is_cancelled: AtomicBool,
    /// The node is serving evaluations. Even at the lowest priority, work on every core would delay them.
    pub leaves_core_free: AtomicBool,
}

enum Place {
    Stored { root: String, path: String },
    Memory(Bytes),
}

struct Entry {
    table: Table,
    place: Place,
    bytes: u64,
    span: (i64, i64),
}

pub struct Source {
    files: Arc<dyn Files>,
    entries: Vec<Entry>,
    erased: Erased,
    /// Event names that the caller's own files replace.
    replaced: BTreeSet<String>,
    failures: Mutex<BTreeMap<usize, String>>,
    pub progress: Arc<Progress>,
}

impl Source {
    #[must_use]
    pub fn new(files: Arc<dyn Files>, progress: Arc<Progress>) -> Self {
        let (entries, erased, replaced, failures) = Default::default();
        Self { files, entries, erased, replaced, failures, progress }
    }

    pub fn add_stored(&mut self, part: &HistoryPart, table: Table) {
        if let Some(&bytes) = part.files.get(table.name()) {
            let place = Place::Stored { root: part.root.clone(), path: path(part, table) };
            self.entries.push(Entry { table, place, bytes, span: (part.first_ms, part.last_ms) });
        }
    }

    /// Adds what is in no file yet.
    pub fn add_buffered(&mut self, encoded: Encoded) {
        encoded.files.into_iter().for_each(|(table, bytes)| self.add_memory(table, bytes));
    }

    /// Adds a file of the caller's own events, which replace the history's events of these names.
    pub fn add_own(&mut self, file: Bytes, names: impl Iterator<Item = String>) {
        self.add_memory(Table::Events, file);
        self.replaced.extend(names);
    }

    fn add_memory(&mut self, table: Table, bytes: Bytes) {
        self.entries.push(Entry {
            table,
            bytes: bytes.len() as u64,
            place: Place::Memory(bytes),
            span: (0, 0),
        });
    }

    /// Leaves out users whose erasure has not reached the files yet. Call it after all files were added.
    pub fn leave_out(&mut self, asked: &Erased) {
        let mut erased = asked.clone();
        for entry in self.entries.iter().filter(|entry| entry.table == Table::Links && !asked.is_empty()) {
            // The query itself reports a file that cannot be read.
            let _ = self.load(entry).and_then(|bytes| erased.follow_links(asked, bytes));
        }
        self.erased = erased;
    }

    pub(crate) fn bytes(&self, table: Table) -> u64 {
        self.entries.iter().filter(|entry| entry.table == table).map(|entry| entry.bytes).sum()
    }

    fn load(&self, entry: &Entry) -> Result<Bytes> {
        match &entry.place {
            Place::Stored { root, path } => self.files.read(root, path),
            Place::Memory(bytes) => Ok(bytes.clone()),
        }
    }

    fn decode(
        &self,
        entry: &Entry,
        wanted: &(dyn Fn(&Key) -> bool + Sync),
        with_json: bool,
    ) -> Result<Vec<(Key, Columns)>> {
        let mut bytes = self.load(entry)?;
        if !self.erased.is_empty() {
            bytes = self.erased.rewrite(entry.table, bytes.clone())?.unwrap_or(bytes);
        }
        let file = File::open(bytes)?;
        let is_replaced =
            |key: &Key| entry.table == Table::Events && key.tag != FILE && self.replaced.contains(&key.name);
        let groups = file.groups.iter().filter(|group| wanted(&group.key) && !is_replaced(&group.key));
        groups.map(|group| Ok((group.key.clone(), file.read(group, with_json)?))).collect()
    }

    /// Calls `take` for each wanted group of a table, from several threads and in any order.
    pub(crate) fn each(
        &self,
        table: Table,
        (wanted, with_json): (&(dyn Fn(&Key) -> bool + Sync), bool),
        take: &(dyn Fn(&Key, &Columns) + Sync),
    ) -> Result<()> {
        let next = AtomicUsize::new(0);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let work = |thread: usize| {
            let must_leave =
                || thread > 0 && thread + 1 == cores && self.progress.leaves_core_free.load(Relaxed);
            while !self.progress.is_cancelled.load(Relaxed) && !must_leave() {
                let at = next.fetch_add(1, Relaxed);
                let Some(entry) = self.entries.get(at) else { break };
                if entry.table != table {
                    continue;
                }
                // The checksum does not cover the footer, and the reader may panic on a damaged one.
                let decoded = catch_unwind(AssertUnwindSafe(|| self.decode(entry, wanted, with_json)));
                match decoded.unwrap_or_else(|_| Err("is damaged".to_owned())) {
                    Ok(groups) => groups.iter().for_each(|(key, columns)| take(key, columns)),
                    Err(cause) => drop(self.failures.lock().insert(at, cause)),
                }
                self.progress.bytes_read.fetch_add(entry.bytes, Relaxed);
            }
        };
        let threads = cores.min(MAX_THREADS).min(self.entries.len());
        std::thread::scope(|scope| {
            for thread in 1..threads {
                drop(std::thread::Builder::new().spawn_scoped(scope, move || work(thread)));
            }
            work(0);
        });
        if self.progress.is_cancelled.load(Relaxed) {
            Err("the query was cancelled".to_owned())
        } else {
            Ok(())
        }
    }

    /// The files that could not be read so far.
    #[must_use]
    pub fn gaps(&self) -> Vec<HistoryGap> {
        let failures = self.failures.lock();
        let failed = || failures.iter().filter_map(|(at, cause)| Some((self.entries.get(*at)?, cause)));
        let gap = |(start, end): (i64, i64), text| HistoryGap {
            start_time: Some(timestamp(start)),
            end_time: Some(timestamp(end)),
            text,
        };
        let describe = |(entry, cause): (&Entry, &String)| {
            let name = match &entry.place {
                Place::Stored { root, path } => format!("{}/{path}", self.files.location(root)),
                Place::Memory(_) => "the buffer".to_owned(),
            };
            gap(entry.span, format!("{name} {cause}; put back a copy of it"))
        };
        let mut gaps: Vec<_> = failed().take(MAX_NAMED_FILES).map(describe).collect();
        let rest = failed()
            .skip(MAX_NAMED_FILES)
            .map(|(entry, _)| entry.span)
            .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        gaps.extend(rest.map(|span| {
            gap(span, format!("{} more files cannot be read", failures.len() - MAX_NAMED_FILES))
        }));
        gaps
    }
}
