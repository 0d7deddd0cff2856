//! A relay's data folder: its id, the count of its starts, its latest rules, and one file for each part of its queue.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

const ID: &str = "relay.id";
const STARTS: &str = "relay.starts";
const LOCK: &str = "relay.lock";
pub(super) const RULES: &str = "rules";
pub(super) const USER_SETS: &str = "user-sets";
pub(super) const QUEUE: &str = "queue";
/// Precedes a message's checksum. Both form protobuf's field 15, which releases without checksums skip.
const CHECKSUM_TAG: u8 = 15 << 3 | 1;

/// Only its owner can read it, because queued events hold users' keys.
pub struct Folder {
    root: PathBuf,
    id: String,
    starts: u64,
    _lock: File,
}

impl Folder {
    /// Creates and locks it. `random` becomes the id of a new one.
    ///
    /// # Errors
    /// It cannot be written, is in use, or holds something else.
    pub fn open(root: &Path, random: u64) -> Result<Self, String> {
        let failed =
            |error: io::Error| format!("data: cannot use the folder '{}': {error}", root.display());
        let is_other = |entry: fs::DirEntry| {
            !["lost+found", LOCK, QUEUE]
                .iter()
                .any(|known_name| entry.file_name() == *known_name)
        };

        if !root.join(LOCK).exists()
            && fs::read_dir(root).is_ok_and(|all| all.flatten().any(is_other))
        {
            return Err(format!(
                "data: '{}' holds other files; give the relay a folder of its own",
                root.display()
            ));
        }

        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(root.join(QUEUE))
            .map_err(failed)?;

        let lock = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(root.join(LOCK))
            .map_err(failed)?;

        if lock.try_lock().is_err() {
            return Err(format!(
                "data: another relay uses '{}'; give each its own folder",
                root.display()
            ));
        }

        let known = fs::read_to_string(root.join(ID))
            .ok()
            .filter(|id| featureops_proto::check_id(id).is_ok());
        let id = known.clone().unwrap_or_else(|| format!("{random:016x}"));
        let earlier_starts = fs::read_to_string(root.join(STARTS)).ok();
        let earlier_starts = earlier_starts.and_then(|count| count.parse::<u64>().ok());
        let folder = Self {
            root: root.to_owned(),
            id,
            starts: earlier_starts.map_or(1, |count| count.saturating_add(1)),
            _lock: lock,
        };

        if known.is_none() {
            folder.write(ID, folder.id.as_bytes()).map_err(failed)?;
        }
        // A full disk must not keep a relay from serving its rules.
        if let Err(error) = folder.write(STARTS, folder.starts.to_string().as_bytes()) {
            tracing::warn!(%error, "cannot count this start, so the cluster may not notice if it misses token uses");
        }
        Ok(folder)
    }

    /// How often the folder has been opened, including this time.
    pub(super) fn starts(&self) -> u64 {
        self.starts
    }

    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Replaces a file. When this returns it is durable, and a crash never leaves half of it.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        let draft = path.with_extension("draft");
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&draft)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&draft, &path)?;
            File::open(path.parent().unwrap_or(&self.root))?.sync_all()
        };
        write().inspect_err(|_| drop(fs::remove_file(&draft)))
    }
}

/// A message with its checksum, as a file holds it.
pub(super) fn seal(message: &impl Message) -> Vec<u8> {
    let bytes = message.encode_to_vec();
    [&[CHECKSUM_TAG][..], &xxh3_64(&bytes).to_le_bytes(), &bytes].concat()
}

pub(super) fn unseal<M: Message + Default>(file: &[u8]) -> io::Result<M> {
    if let Some(([CHECKSUM_TAG, checksum @ ..], bytes)) = file.split_first_chunk::<9>()
        && *checksum != xxh3_64(bytes).to_le_bytes()
    {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file's checksum is wrong",
        ));
    }
    Ok(M::decode(file)?)
}

/// Runs disk work off the event loop.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}
