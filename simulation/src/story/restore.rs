//! Replaces a story's node by one that was restored from its backup.
//!
//! A restore always writes a real data folder. A node on that folder would wait for threads, and the paused clock would
//! run meanwhile, so the node gets a copy of the folder's disk in memory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use featureops_cluster::Environment;
use featureops_cluster::raft::snapshots::{self, Snapshots};
use featureops_cluster::storage::folder::Folder;
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_cluster::storage::{Storage as _, ValueLane};
use featureops_server::backup::restore::{Options, Order, restore};
use parking_lot::Mutex;

use super::{Person, Story, network};

const NODE: u16 = 1;

/// The mark and the snapshot of a restored folder. Its log is empty.
async fn copy_into_memory(folder: &Path, disk: &MemoryDisk) -> io::Result<()> {
    // Only a new disk takes the given incarnation.
    let source = Folder::new(folder)
        .open(NODE.into(), 1)
        .expect("the restored folder should open");
    let mark = source.marks.current();

    let target = disk
        .open(NODE.into(), mark.incarnation)
        .expect("an empty disk should open");

    // A folder keeps the snapshot's chunks outside its value store, where no range of names finds them.
    let snapshot = snapshots::load(source.values.as_ref())?;
    let snapshot = snapshot.expect("a restore writes a snapshot");
    let (lane, commits) = ValueLane::open(Arc::clone(&target.values));
    disk.spawn("value-commit", commits)?;
    Snapshots::new(Arc::clone(&target.values), lane)
        .save(&snapshot.meta, snapshot.snapshot)
        .await?;

    target.marks.write(mark, true).await
}

/// Awaits work that other threads do. The paused clock stands still while a blocking task runs.
async fn in_no_time<T>(work: impl Future<Output = T>) -> T {
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let waiting = tokio::task::spawn_blocking(move || is_done.recv().is_ok());
    let result = work.await;

    drop(done);
    waiting.await.expect("waiting cannot panic");
    result
}

impl Story {
    /// Backs the cluster up, and replaces its node by one that `restore` has made of the backup. Once in a story.
    pub fn restore_with_hold(&self, admin: &Person<'_>) {
        let file = self.folder.path().join("story.fobackup");
        let path = file.to_string_lossy().into_owned();
        let path = shlex::try_quote(&path).expect("a path has no null byte");
        admin.run(&format!("backup create {path}"));

        let disk = MemoryDisk::default();
        self.restore_onto(&disk, file, Options::default());
        self.restart_on(disk);
    }

    /// Replaces the node by one that was restored from a backup file without a hold, and runs it for `span`. Once in a story.
    /// Returns what a crash would have left on its disk, before each of its syncs.
    pub fn restore_and_keep_crashes(&self, file: PathBuf, span: Duration) -> Vec<MemoryDisk> {
        let watched: Arc<Mutex<Option<MemoryDisk>>> = Arc::default();
        let crashes: Arc<Mutex<Vec<MemoryDisk>>> = Arc::default();
        let before_sync = {
            let watched = Arc::clone(&watched);
            let crashes = Arc::clone(&crashes);
            move || {
                crashes
                    .lock()
                    .extend(watched.lock().as_ref().map(MemoryDisk::copy));
                Duration::ZERO
            }
        };

        let disk = MemoryDisk::new(Arc::new(before_sync));
        let options = Options {
            skips_hold: true,
            ..Options::default()
        };
        self.restore_onto(&disk, file, options);
        watched.lock().replace(disk.clone());
        self.restart_on(disk);
        self.wait(span);
        watched.lock().take();
        std::mem::take(&mut crashes.lock())
    }

    /// Replaces the restored node by one on another disk.
    pub fn restart_on(&self, disk: MemoryDisk) {
        self.stop_node();
        let environment = Environment {
            storage: Arc::new(disk),
            ..self.environment.clone()
        };
        self.restored
            .replace(Some((environment, self.restored_folder())));
        self.node.replace(Some(self.start_node()));
    }

    fn restored_folder(&self) -> PathBuf {
        self.folder.path().join("restored")
    }

    fn restore_onto(&self, disk: &MemoryDisk, file: PathBuf, options: Options) {
        self.stop_node();
        let folder = self.restored_folder();
        let order = Order {
            file,
            folder: folder.clone(),
            node: NODE.into(),
            address: network::address_of(NODE).to_string(),
            unit_key: None,
        };
        let restoring = restore(&self.environment, order, None, options);
        self.block_on(in_no_time(restoring))
            .expect("the backup should be restored");
        self.block_on(copy_into_memory(&folder, disk))
            .expect("the restored folder should be readable");
    }
}
