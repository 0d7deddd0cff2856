//! The event history's files in a backup: copied one at a time, counted when verified, and unpacked by a restore.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use featureops_automation::history::parts;
use featureops_connectors::warehouse::Destination;
use featureops_history::entries::{part_id, path};
use featureops_history::format::Table;
use featureops_history::internal::verify;
use featureops_history::source::Files as _;
use featureops_proto::log::HistoryPart;
use featureops_proto::v1::backup_frame::Frame;
use featureops_proto::v1::{
    BackupHead, BackupHistory, BackupHistoryPiece, BackupManifest, BackupTail,
};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::history::{HISTORY, WRITER};
use featureops_state::store::CLUSTER;
use tokio::time::{Instant, sleep, timeout};

use super::PIECE_BYTES;
use super::encryption::Passphrase;
use super::file::check;

const MAX_NAMED_FILES: usize = 20;
const MAX_CAUSE_CHARS: usize = 600;
/// After so many failed reads in a row the store counts as down, because each may take a timeout.
const MAX_FAILURES: u32 = 10;
/// A read that takes longer than this is slow, and the store is asked whether it still answers.
const SLOW_READ: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The folder that files are unpacked into, until all are there.
const UNPACKING: &str = "history.part";

struct Listed {
    part: String,
    root: String,
    path: String,
}

/// Ends once the store fails to answer a small request, which tells a store that hangs from a slow download.
async fn silence(place: &Destination, path: &str) {
    loop {
        sleep(SLOW_READ).await;
        if timeout(ANSWER_TIMEOUT, place.has(path)).await.is_err() {
            return;
        }
    }
}

/// Reads the files that a state lists.
pub struct Copier {
    host: Arc<Host>,
    position: u64,
    /// Oldest first, because those expire first.
    listed: std::vec::IntoIter<Listed>,
    /// A path, and the bytes that are not sent yet.
    current: Option<(String, Bytes)>,
    failures: u32,
    /// Their other files are not tried, because each would take as long to fail.
    hanging_roots: BTreeSet<String>,
    summary: BackupHistory,
}

impl Copier {
    pub fn new(host: Arc<Host>, state: &State) -> Self {
        let mut listed = Vec::new();
        for part in parts(state) {
            let tables = Table::ALL
                .into_iter()
                .filter(|table| part.files.contains_key(table.name()));
            listed.extend(tables.map(|table| Listed {
                part: part_id(&part),
                root: part.root.clone(),
                path: path(&part, table),
            }));
        }

        listed.sort_by(|a, b| a.part.cmp(&b.part));
        let position = state.position();
        let listed = listed.into_iter();
        Self {
            host,
            position,
            listed,
            current: None,
            failures: 0,
            hanging_roots: BTreeSet::new(),
            summary: BackupHistory::default(),
        }
    }

    /// `None` after the last file.
    pub async fn piece(&mut self) -> Option<BackupHistoryPiece> {
        while self.current.is_none() {
            let file = self.listed.next()?;
            self.current = self.copy(file).await;
        }
        let (path, mut rest) = self.current.take()?;
        let data = rest.split_to(rest.len().min(PIECE_BYTES)).to_vec();
        let last = rest.is_empty();
        self.current = (!last).then(|| (path.clone(), rest));
        Some(BackupHistoryPiece { path, data, last })
    }

    /// The part may have moved or expired since the state was frozen.
    async fn copy(&mut self, mut file: Listed) -> Option<(String, Bytes)> {
        let cause = loop {
            let cause = match self.read(&file).await {
                Ok(bytes) => {
                    self.summary.files += 1;
                    self.summary.bytes += bytes.len() as u64;
                    return Some((file.path, bytes));
                }
                Err(cause) => cause,
            };

            let now = self.host.replica.read(|state| {
                let deleted_ms = state.history_progress(WRITER).deleted_ms;
                let part = state.stored::<HistoryPart>(CLUSTER, &file.part);
                part.map(|stored| stored.value)
                    .filter(|part| part.last_ms > deleted_ms)
            });

            match now {
                None => {
                    self.summary.expired_files += 1;
                    return None;
                }
                Some(part) if part.root != file.root => file.root = part.root,
                Some(_) => break cause,
            }
        };

        self.summary.missing_files += 1;
        if self.summary.missing.len() < MAX_NAMED_FILES {
            let named = format!(
                "{}/{} {cause}",
                self.host.history_store.location(&file.root),
                file.path
            );

            self.summary
                .missing
                .push(named.chars().take(MAX_CAUSE_CHARS).collect());
        }

        None
    }

    async fn read(&mut self, file: &Listed) -> Result<Bytes, String> {
        if self.failures >= MAX_FAILURES {
            return Err(format!("was not tried after {MAX_FAILURES} failed reads"));
        }
        if self.hanging_roots.contains(&file.root) {
            return Err("was not tried, because its store does not answer".to_owned());
        }

        let began = Instant::now();
        let found = match self.host.history_store.open(&file.root) {
            Ok(place) => tokio::select! {
                found = place.get(&file.path) => found,
                () = silence(&place, &file.path) => Err("its store does not answer".to_owned()),
            },
            Err(error) => Err(error),
        };

        if found.is_err() && began.elapsed() >= SLOW_READ + ANSWER_TIMEOUT {
            self.hanging_roots.insert(file.root.clone());
        }
        self.failures = if found.is_ok() { 0 } else { self.failures + 1 };
        let node = self.host.replica.health().node;
        let bytes = found
            .map_err(|error| format!("cannot be read by node {node} ({error})"))?
            .ok_or("is missing")?;

        // An empty file stands for one that is lost for good.
        if !bytes.is_empty() {
            let copy = bytes.clone();
            tokio::task::spawn_blocking(move || verify(copy))
                .await
                .map_err(|_| "is damaged")??;
        }

        Ok(bytes)
    }

    pub fn finish(self) -> BackupHistory {
        let erased = self.host.replica.read(|state| {
            let pending = state
                .history_header()
                .and_then(|header| header.erasures.last());
            pending.map_or(state.history_progress(WRITER).erased_position, |erasure| {
                erasure.position
            })
        });
        BackupHistory {
            erased_meanwhile: erased > self.position,
            ..self.summary
        }
    }
}

/// Checks the order, the names and the totals of a backup's files.
#[derive(Default)]
pub struct Tally {
    files: u64,
    bytes: u64,
    /// The file that has not ended yet.
    open: Option<String>,
}

impl Tally {
    pub fn is_empty(&self) -> bool {
        self.files == 0 && self.open.is_none()
    }

    pub fn add(&mut self, piece: &BackupHistoryPiece) -> Result<(), String> {
        if !is_history_path(&piece.path)
            || self.open.as_ref().is_some_and(|open| *open != piece.path)
        {
            return Err("a history file has an invalid name: the file was changed".to_owned());
        }
        self.open = (!piece.last).then(|| piece.path.clone());
        self.files += u64::from(piece.last);
        self.bytes += piece.data.len() as u64;
        Ok(())
    }

    pub fn finish(self, head: &BackupHead, tail: &BackupTail) -> Result<(), String> {
        let stated = tail
            .history
            .as_ref()
            .map(|history| (history.files, history.bytes));
        if self.open.is_none() && stated == head.has_history.then_some((self.files, self.bytes)) {
            return Ok(());
        }
        Err("its history files do not match its trailer: the file was changed".to_owned())
    }
}

/// `TABLE/date=DAY/PART.parquet`, which cannot lead out of a folder.
fn is_history_path(path: &str) -> bool {
    let is_number = |text: &str| {
        text.len() <= 64
            && text
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b'-')
    };
    let parsed = path
        .split_once("/date=")
        .and_then(|(table, rest)| Some((table, rest.strip_suffix(".parquet")?.split_once('/')?)));
    parsed.is_some_and(|(table, (day, part))| {
        Table::ALL
            .iter()
            .any(|known_table| known_table.name() == table)
            && is_number(day)
            && is_number(part)
    })
}

/// Writes a verified backup's files into a data folder that is being restored.
pub fn unpack(
    backup: &Path,
    passphrase: Option<&Passphrase>,
    verified: &BackupManifest,
    data: &Path,
) -> Result<(), String> {
    let unpacking = data.join(UNPACKING);
    let history = data.join(HISTORY);
    let failed = |error: io::Error| {
        format!("the history's files cannot be written: {error}; run the restore again")
    };

    // Both can only be left from an interrupted restore.
    remove(&unpacking).map_err(failed)?;
    if verified
        .tail
        .as_ref()
        .and_then(|tail| tail.history.as_ref())
        .is_none_or(|history| history.files == 0)
    {
        return Ok(());
    }

    remove(&history).map_err(failed)?;
    let mut open = None;
    let mut folders = BTreeSet::new();
    let read = check(backup, passphrase, &mut |frame| match frame {
        Frame::History(piece) => write(&unpacking, &piece, &mut open, &mut folders).map_err(failed),
        _ => Ok(()),
    })?;

    if read != *verified {
        return Err(format!(
            "'{}' changed during the restore; run it again",
            backup.display()
        ));
    }

    folders
        .iter()
        .try_for_each(|folder| File::open(folder)?.sync_all())
        .map_err(failed)?;

    std::fs::rename(unpacking, history).map_err(failed)
}

fn write(
    root: &Path,
    piece: &BackupHistoryPiece,
    open: &mut Option<File>,
    folders: &mut BTreeSet<PathBuf>,
) -> io::Result<()> {
    let mut file = match open.take() {
        Some(file) => file,
        None => {
            let path = root.join(&piece.path);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.parent().unwrap_or(root))?;

            folders.extend(path.ancestors().skip(1).take(3).map(Path::to_owned));
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?
        }
    };

    file.write_all(&piece.data)?;
    if piece.last {
        return file.sync_all();
    }
    *open = Some(file);
    Ok(())
}

fn remove(folder: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_history_files_are_unpacked() {
        assert!(
            Table::ALL
                .into_iter()
                .all(|table| is_history_path(&path(&HistoryPart::default(), table)))
        );
        for other in [
            "",
            "unit.key",
            "../date=1/1.parquet",
            "/events/date=1/1.parquet",
            "events/date=1/../1.parquet",
        ] {
            assert!(!is_history_path(other), "{other}");
        }
    }
}
