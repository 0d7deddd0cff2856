//! Replaces a story's node by one that was restored from its backup.
//!
//! A restore always writes a real data folder. A node on that folder would wait for threads, and the paused clock would
//! run meanwhile, so the node gets a copy of the folder's disk in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;

use featureops_cluster::Environment;
use featureops_cluster::raft::snapshots::{self, Snapshots};
use featureops_cluster::storage::folder::Folder;
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_cluster::storage::{Storage as _, ValueLane};
use featureops_server::backup::restore::{Options, Order, restore_as};

use super::{Person, Story, network};

const NODE: u16 = 1;

/// The mark and the snapshot of a restored folder. Its log is empty.
async fn copy_into_memory(folder: &Path) -> io::Result<MemoryDisk> {
    // Only a new disk takes the given incarnation.
    let source = Folder::new(folder)
        .open(NODE.into(), 1)
        .expect("the restored folder should open");
    let mark = source.marks.current();

    let disk = MemoryDisk::default();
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

    target.marks.write(mark, true).await?;
    Ok(disk)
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
    /// Backs the cluster up, and replaces its node by one that `restore --hold` has made of the backup. Once in a story.
    #[doc(hidden)]
    pub fn restore_with_hold(&self, admin: &Person<'_>) {
        let file = self.folder.path().join("story.fobackup");
        let path = file.to_string_lossy().into_owned();
        let path = shlex::try_quote(&path).expect("a path has no null byte");
        admin.run(&format!(
            "backup create {path} --with-unit-key --with-history"
        ));
        self.stop_node();

        let folder = self.folder.path().join("restored");
        let order = Order {
            file,
            folder: folder.clone(),
            node: NODE.into(),
            address: network::address_of(NODE).to_string(),
            unit_key: None,
        };
        let options = Options {
            holds_automation: true,
            ..Options::default()
        };
        let restoring = restore_as(&self.environment, order, None, options);
        self.block_on(in_no_time(restoring))
            .expect("the backup should be restored");

        let disk = self
            .block_on(copy_into_memory(&folder))
            .expect("the restored folder should be readable");
        let environment = Environment {
            storage: Arc::new(disk),
            ..self.environment.clone()
        };
        self.restored.replace(Some((environment, folder)));
        self.node.replace(Some(self.start_node()));
    }
}
