//! What a destination holds.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::{Destination, Store, absent_is_none, explained};
use crate::Result;

const MAX_FILES: usize = 1_000_000;

fn add(found: &mut BTreeMap<String, u64>, path: String, size: u64) -> std::io::Result<()> {
    found.insert(path, size);
    if found.len() > MAX_FILES {
        Err(std::io::Error::other("it has over a million files"))
    } else {
        Ok(())
    }
}

/// Also finds what interrupted writes left behind, which `object_store` hides.
fn walk(root: &std::path::Path, folder: String) -> std::io::Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![folder];
    while let Some(folder) = folders.pop() {
        for entry in absent_is_none(std::fs::read_dir(root.join(&folder)))?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            match absent_is_none(std::fs::metadata(entry.path()))? {
                Some(about) if about.is_dir() => folders.push(path),
                Some(about) => add(&mut found, path, about.len())?,
                None => {}
            }
        }
    }
    Ok(found)
}

impl Destination {
    /// The path and size of every file below a folder.
    pub fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<BTreeMap<String, u64>>> {
        let list = async move {
            match &self.0 {
                Store::Folder(root) => {
                    let root = root.clone();
                    let folder = folder.to_owned();
                    tokio::task::spawn_blocking(move || walk(&root, folder)).await?
                }
                Store::S3 { bucket, prefix } => {
                    let start = Path::from(format!("{prefix}/{folder}"));
                    let mut found = BTreeMap::new();
                    let mut objects = bucket.list(Some(&start));
                    while let Some(object) = objects.try_next().await? {
                        let rest = object
                            .location
                            .as_ref()
                            .strip_prefix(start.as_ref())
                            .unwrap_or_default();

                        add(&mut found, format!("{folder}{rest}"), object.size)?;
                    }

                    Ok(found)
                }
            }
        };

        Box::pin(async move {
            list.await
                .map_err(|error| format!("cannot list {folder}: {}", explained(&error)))
        })
    }

    /// The names at the top level. On S3, only those of folders.
    pub fn names(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        let list = async move {
            let mut names = Vec::new();
            match &self.0 {
                Store::Folder(root) => {
                    let mut entries = tokio::fs::read_dir(root).await?;
                    while let Some(entry) = entries
                        .next_entry()
                        .await?
                        .filter(|_| names.len() < MAX_FILES)
                    {
                        names.push(entry.file_name().to_string_lossy().into_owned());
                    }
                }
                Store::S3 { bucket, prefix } => {
                    let found = bucket
                        .list_with_delimiter(Some(&Path::from(prefix.as_str())))
                        .await?;
                    names.extend(
                        found
                            .common_prefixes
                            .iter()
                            .filter_map(Path::filename)
                            .map(str::to_owned),
                    );
                }
            }

            Ok(names)
        };

        Box::pin(async move {
            let names =
                absent_is_none(list.await).map_err(|error| format!("cannot list it: {error}"))?;
            Ok(names.unwrap_or_default())
        })
    }

    /// Whether a file exists.
    pub fn has<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<bool>> {
        let open = async move {
            match &self.0 {
                Store::Folder(root) => tokio::fs::File::open(root.join(path)).await.map(drop),
                Store::S3 { bucket, prefix } => Ok(bucket
                    .head(&Path::from(format!("{prefix}/{path}")))
                    .await
                    .map(drop)?),
            }
        };
        Box::pin(async move {
            let found = absent_is_none(open.await)
                .map_err(|error| format!("cannot read {path}: {}", explained(&error)))?;
            Ok(found.is_some())
        })
    }
}
