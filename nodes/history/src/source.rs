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
use crate::format::{Columns, File, Key, Read, Table, Wanted};
use crate::replaced::Replaced;

const MAX_THREADS: usize = 8;
const MAX_NAMED_FILES: usize = 10;
/// For what a pass holds about users. Each thread also needs a few MB for its file.
const BUDGET_BYTES: usize = 192 << 20;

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
    /// When its rows arrived.
    span: (i64, i64),
    /// The times that its rows may be about.
    reach: (i64, i64),
    /// Its events are too old to count, and are read only for the ids that they link.
    is_for_links: bool,
}

impl Entry {
    fn is_of(&self, table: Table) -> bool {
        self.table == table && !self.is_for_links
    }
}

type IsRead<'a> = &'a (dyn Fn(&Entry) -> bool + Sync);

pub struct Source {
    files: Arc<dyn Files>,
    entries: Vec<Entry>,
    erased: Erased,
    /// Event names that the caller's own files replace.
    replaced: BTreeSet<String>,
    loads: Replaced,
    failures: Mutex<BTreeMap<usize, String>>,
    pub(crate) budget: usize,
    pub progress: Arc<Progress>,
}

impl Source {
    #[must_use]
    pub fn new(files: Arc<dyn Files>, progress: Arc<Progress>) -> Self {
        let (entries, erased, replaced, loads, failures) = Default::default();
        Self {
            files,
            entries,
            erased,
            replaced,
            loads,
            failures,
            budget: BUDGET_BYTES,
            progress,
        }
    }

    pub fn add_stored(&mut self, part: &HistoryPart, table: Table) {
        if let Some(&bytes) = part.files.get(table.name()) {
            let place = Place::Stored {
                root: part.root.clone(),
                path: path(part, table),
            };
            let reach = match table {
                Table::Events => (part.min_event_ms, part.max_event_ms),
                Table::Exposures | Table::Links => (i64::MIN, part.last_ms),
            };
            self.entries.push(Entry {
                table,
                place,
                bytes,
                span: (part.first_ms, part.last_ms),
                reach,
                is_for_links: false,
            });
        }
    }

    /// Adds a file of events that only [`Self::each_with_older_links`] reads.
    pub fn add_for_links(&mut self, part: &HistoryPart) {
        let known = self.entries.len();
        self.add_stored(part, Table::Events);
        if let Some(entry) = self.entries.get_mut(known) {
            entry.is_for_links = true;
            entry.reach.1 = i64::MAX;
        }
    }

    /// Adds what is in no file yet.
    pub fn add_buffered(&mut self, encoded: Encoded) {
        encoded
            .files
            .into_iter()
            .for_each(|(table, bytes)| self.add_memory(table, bytes));
    }

    /// Adds a file of the caller's own events, which replace the history's events of these names.
    pub fn add_own(&mut self, file: Bytes, names: impl Iterator<Item = String>) {
        self.add_memory(Table::Events, file);
        self.replaced.extend(names);
    }

    /// Makes the rows of committed replacing loads count, instead of those that they replace.
    pub fn follow_loads(&mut self, loads: Replaced) {
        self.loads = loads;
    }

    fn add_memory(&mut self, table: Table, bytes: Bytes) {
        self.entries.push(Entry {
            table,
            bytes: bytes.len() as u64,
            place: Place::Memory(bytes),
            span: (0, 0),
            reach: (i64::MIN, i64::MAX),
            is_for_links: false,
        });
    }

    /// Leaves out users whose erasure has not reached the files yet. Call it after all files were added.
    pub fn leave_out(&mut self, asked: &Erased) {
        self.erased = self.linked_to(asked);
    }

    /// These users with their devices and earlier ids. A file of links that cannot be read becomes a gap.
    #[must_use]
    pub fn linked_to(&self, asked: &Erased) -> Erased {
        let mut erased = asked.clone();
        let mut is_growing = !asked.is_empty();
        while std::mem::take(&mut is_growing) {
            for (at, entry) in self
                .entries
                .iter()
                .enumerate()
                .filter(|(_, entry)| entry.table == Table::Links)
            {
                match self
                    .load(entry)
                    .and_then(|links| erased.follow_chains(links))
                {
                    Ok(has_added) => is_growing |= has_added,
                    Err(cause) => drop(self.failures.lock().insert(at, cause)),
                }
            }
        }

        erased
    }

    pub(crate) fn bytes(&self, table: Table) -> u64 {
        self.entries
            .iter()
            .filter(|entry| entry.is_of(table))
            .map(|entry| entry.bytes)
            .sum()
    }

    fn load(&self, entry: &Entry) -> Result<Bytes> {
        match &entry.place {
            Place::Stored { root, path } => self.files.read(root, path),
            Place::Memory(bytes) => Ok(bytes.clone()),
        }
    }

    /// Calls `take` with the rows of a table's wanted groups, from several threads and in any order.
    pub(crate) fn each(
        &self,
        table: Table,
        wanted: Wanted<'_>,
        take: &(dyn Fn(&Key, &Columns) + Sync),
    ) -> Result<()> {
        self.each_among(&|entry| entry.is_of(table), table, wanted, take)
    }

    /// As [`Self::each`] for events, and also in the files that are there only for their links.
    pub(crate) fn each_with_older_links(
        &self,
        wanted: Wanted<'_>,
        take: &(dyn Fn(&Key, &Columns) + Sync),
    ) -> Result<()> {
        let table = Table::Events;
        self.each_among(&|entry| entry.table == table, table, wanted, take)
    }

    fn each_among(
        &self,
        is_read: IsRead<'_>,
        table: Table,
        wanted: Wanted<'_>,
        take: &(dyn Fn(&Key, &Columns) + Sync),
    ) -> Result<()> {
        let is_replaced = |key: &Key| {
            table == Table::Events && key.tag != FILE && self.replaced.contains(&key.name)
        };
        let least = if self.erased.is_empty() {
            Read::Numbers
        } else {
            Read::WithJson
        };

        let wanted = |key: &Key| {
            wanted(key)
                .filter(|_| !is_replaced(key) && !self.loads.hides(table, key))
                .map(|read| read.max(least))
        };

        self.each_file_among(is_read, &|file| {
            file.each(&wanted, &mut |key, columns| {
                let counted = self.loads.filter(table, key, columns);
                let columns = counted.as_ref().unwrap_or(columns);
                let left =
                    (!self.erased.is_empty()).then(|| self.erased.filter(table, key, columns));
                take(key, left.flatten().as_ref().unwrap_or(columns));
            })
        })
    }

    pub(crate) fn each_file(
        &self,
        table: Table,
        read: &(dyn Fn(&File) -> Result<()> + Sync),
    ) -> Result<()> {
        self.each_file_among(&|entry| entry.is_of(table), read)
    }

    fn each_file_among(
        &self,
        is_read: IsRead<'_>,
        read: &(dyn Fn(&File) -> Result<()> + Sync),
    ) -> Result<()> {
        let next = AtomicUsize::new(0);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let work = |thread: usize| {
            let must_leave = || {
                thread > 0 && thread + 1 == cores && self.progress.leaves_core_free.load(Relaxed)
            };
            while !self.progress.is_cancelled.load(Relaxed) && !must_leave() {
                let at = next.fetch_add(1, Relaxed);
                let Some(entry) = self.entries.get(at) else {
                    break;
                };
                if !is_read(entry) {
                    continue;
                }

                // The checksum does not cover the footer, and the reader may panic on a damaged one.
                let done = catch_unwind(AssertUnwindSafe(|| read(&File::open(self.load(entry)?)?)));
                if let Err(cause) = done.unwrap_or_else(|_| Err("is damaged".to_owned())) {
                    self.failures.lock().insert(at, cause);
                }
                let so_far = self.progress.bytes_read.fetch_add(entry.bytes, Relaxed) + entry.bytes;
                self.progress.bytes_total.fetch_max(so_far, Relaxed);
            }
        };

        let threads = cores
            .min(MAX_THREADS)
            .min(self.entries.iter().filter(|entry| is_read(entry)).count());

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
        self.gaps_between(i64::MIN, i64::MAX)
    }

    /// Those of them that may hold rows about a period.
    pub(crate) fn gaps_between(&self, from_ms: i64, until_ms: i64) -> Vec<HistoryGap> {
        let failures = self.failures.lock();
        let failed = || {
            let all = failures
                .iter()
                .filter_map(|(at, cause)| Some((self.entries.get(*at)?, cause)));
            all.filter(|(entry, _)| entry.reach.1 >= from_ms && entry.reach.0 <= until_ms)
        };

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
            gap(
                span,
                format!(
                    "{} more files cannot be read",
                    failed().count() - MAX_NAMED_FILES
                ),
            )
        }));

        gaps
    }
}
