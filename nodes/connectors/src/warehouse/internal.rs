//! Finds the export's files of events, and removes erased users from them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::ObjectStore as _;
use object_store::path::Path;
use parquet::errors::ParquetError;

use super::{Destination, Store, Table, absent_is_none};
use crate::Result;

/// Events, each by its `log_position` and `log_index`.
pub type Events = BTreeSet<(i64, i64)>;

/// Users whose rows are to go.
#[derive(Default)]
pub struct Erased(BTreeMap<i64, Vec<(String, i64, i64)>>);

impl Erased {
    /// An empty environment stands for all.
    pub fn add(&mut self, user_hash: u64, environment: &str, position: u64, time_ms: i64) {
        let erasure = (environment.to_owned(), position.cast_signed(), time_ms);
        self.0
            .entry(user_hash.cast_signed())
            .or_default()
            .push(erasure);
    }

    pub(super) fn names(&self, user: i64) -> bool {
        self.0.contains_key(&user)
    }

    /// Rows from after the erasure stay. The time covers those from before a restore, whose positions may be higher.
    pub(super) fn holds(&self, user: i64, environment: &[u8], position: i64, time_ms: i64) -> bool {
        self.0
            .get(&user)
            .into_iter()
            .flatten()
            .any(|(only, until, until_ms)| {
                (only.is_empty() || only.as_bytes() == environment)
                    && (position < *until || time_ms < *until_ms)
            })
    }

    /// The file without the erased users. `None` if it has none of them.
    pub fn rewrite(&self, bytes: Bytes) -> Result<Option<Vec<u8>>> {
        let left = Table::without(bytes, self).map_err(|error| unreadable(&error))?;
        left.map(|table| table.encode()).transpose()
    }

    /// The events of a file's rows that name an erased user or account.
    pub fn events_in(&self, bytes: Bytes) -> Result<Events> {
        Table::erased_events(bytes, self).map_err(|error| unreadable(&error))
    }
}

/// The file without the rows of these events. `None` if it has none of them.
pub fn without_events(bytes: Bytes, events: &Events) -> Result<Option<Vec<u8>>> {
    let left = Table::without_events(bytes, events).map_err(|error| unreadable(&error))?;
    left.map(|table| table.encode()).transpose()
}

fn unreadable(error: &ParquetError) -> String {
    format!("cannot be read ({error})")
}

/// The names of the files and folders directly in a folder, including what an interrupted write left.
pub fn names_in<'a>(
    destination: &'a Destination,
    folder: &'a str,
) -> BoxFuture<'a, Result<Vec<String>>> {
    let list = async move {
        let mut names = Vec::new();
        match &destination.0 {
            Store::Folder(root) => {
                // A volume that is not mounted must not pass for one without files.
                tokio::fs::metadata(root).await?;
                if let Some(mut entries) =
                    absent_is_none(tokio::fs::read_dir(root.join(folder)).await)?
                {
                    while let Some(entry) = entries.next_entry().await? {
                        names.push(entry.file_name().to_string_lossy().into_owned());
                    }
                }
            }
            Store::S3 { bucket, prefix } => {
                let found = bucket
                    .list_with_delimiter(Some(&Path::from(format!("{prefix}/{folder}"))))
                    .await?;
                let paths = found
                    .common_prefixes
                    .iter()
                    .chain(found.objects.iter().map(|object| &object.location));

                names.extend(paths.filter_map(Path::filename).map(str::to_owned));
            }
        }

        std::io::Result::Ok(names)
    };

    Box::pin(async move {
        list.await
            .map_err(|error| format!("cannot list {folder}: {error}"))
    })
}
