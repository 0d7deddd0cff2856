//! Cuts a batch of the export into parts, each of which is one file in every table that it has rows of.
//!
//! A restored cluster inherits entries that the original may have exported after the backup. A file's name says which entries
//! it holds, so the restored cluster cuts its batch as the original did, and writes only the files that are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_connectors::Result;
use featureops_connectors::warehouse::internal::names_in;
use featureops_connectors::warehouse::{Destination, date};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::OutboxEntry;

use super::rows::TABLES;

/// Bounds the memory that encoding takes.
pub const BATCH_BYTES: u64 = 2 << 20;

/// Entries of one day that follow each other.
pub struct Part {
    /// Below a table's folder.
    pub file: String,
    pub entries: Vec<Arc<OutboxEntry>>,
}

/// The files that a destination already holds.
#[derive(Default)]
pub struct Exported {
    paths: BTreeSet<String>,
    /// Each file's last sequence, by the time and the sequence of its first entry. Sequences alone repeat after a restore.
    ends: BTreeMap<(i64, u64), u64>,
}

impl Exported {
    /// Those of the entries' days.
    pub async fn list(destination: &Destination, entries: &[Arc<OutboxEntry>]) -> Result<Self> {
        let days: BTreeSet<String> = entries.iter().map(|entry| date(entry.time_ms)).collect();

        let mut exported = Self::default();
        for day in days {
            for table in TABLES {
                let folder = format!("{table}/date={day}");
                for name in names_in(destination, &folder).await? {
                    exported.add(&folder, &name);
                }
            }
        }
        Ok(exported)
    }

    /// Passes over a name that the exporter does not write.
    fn add(&mut self, folder: &str, name: &str) {
        let stem = name.strip_suffix(".parquet").unwrap_or_default();
        if let [time_ms, first, last] = Vec::from_iter(stem.split('-')).as_slice()
            && let Ok(time_ms) = time_ms.parse::<i64>()
            && let Ok(first) = first.parse::<u64>()
            && let Ok(last) = last.parse::<u64>()
        {
            self.paths.insert(format!("{folder}/{name}"));
            self.ends.insert((time_ms, first), last);
        }
    }

    pub fn has(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    /// The last sequence of the files that begin with an entry.
    fn end_after(&self, entry: &OutboxEntry) -> Option<u64> {
        self.ends.get(&(entry.time_ms, entry.sequence)).copied()
    }

    pub fn parts(&self, entries: &[Arc<OutboxEntry>]) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut rest = entries.iter().peekable();
        while let Some(first) = rest.next() {
            let end = self.end_after(first);
            let mut taken = vec![Arc::clone(first)];
            let mut last = first.sequence;
            let mut bytes = first.value.len() as u64;

            while let Some(&next) = rest.peek() {
                let belongs = match end {
                    Some(end) => next.sequence <= end,
                    None => {
                        next.time_ms / DAY_MS == first.time_ms / DAY_MS
                            && bytes < BATCH_BYTES
                            && self.end_after(next).is_none()
                    }
                };
                if !belongs {
                    break;
                }

                taken.push(Arc::clone(next));
                last = next.sequence;
                bytes += next.value.len() as u64;
                rest.next();
            }

            parts.push(Part {
                file: format!(
                    "date={}/{}-{}-{}.parquet",
                    date(first.time_ms),
                    first.time_ms,
                    first.sequence,
                    end.unwrap_or(last)
                ),
                entries: taken,
            });
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_cut_at_midnight_and_where_the_original_cluster_cut_it() {
        let entry = |(time_ms, sequence): (i64, u64)| {
            Arc::new(OutboxEntry {
                sequence,
                time_ms,
                ..OutboxEntry::default()
            })
        };
        let entries = [(10, 1), (20, 2), (30, 3), (40, 4), (DAY_MS, 5), (DAY_MS, 6)].map(entry);
        let files = |exported: &Exported| -> Vec<String> {
            let parts = exported.parts(&entries);
            parts.into_iter().map(|part| part.file).collect()
        };

        let mut exported = Exported::default();
        // The first is from before a reset, and the second was never finished.
        exported.add("outcomes", "5-1-3.parquet");
        exported.add("outcomes", "10-1-2.parquet#1");
        assert_eq!(
            files(&exported),
            [
                "date=1970-01-01/10-1-4.parquet",
                "date=1970-01-02/86400000-5-6.parquet"
            ]
        );

        exported.add("outcomes", "20-2-3.parquet");
        exported.add("exposures", "86400000-5-9.parquet");
        assert_eq!(
            files(&exported),
            [
                "date=1970-01-01/10-1-1.parquet",
                "date=1970-01-01/20-2-3.parquet",
                "date=1970-01-01/40-4-4.parquet",
                "date=1970-01-02/86400000-5-9.parquet",
            ]
        );
    }
}
