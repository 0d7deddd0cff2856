//! Tells the folder that holds this cluster's history from another one at the same path, such as an empty mount point.
//!
//! The leader writes the cluster's id into the folder, and then records that it has. From then on, a folder without that
//! marker and without any of the history's files is the wrong one. Files written there would be hidden by the next mount.

use featureops_automation::history::parts;
use featureops_connectors::Result;
use featureops_history::entries::path;
use featureops_history::source::Files as _;
use featureops_proto::log::{HistoryCheck, HistoryPart};
use featureops_state::State;

use super::check::REPORT;
use super::{files, record, save};
use crate::host::Host;

const MARKER_FILE: &str = "cluster-id";
/// The id of the record that says which root has the marker.
const MARKED: &str = "marked";
/// Without a marker, the files of so many of the oldest parts are looked for, and those of the newest.
const OLDEST_PARTS: usize = 4;

/// A bucket that cannot be reached fails every request, so only a folder can be mistaken.
fn is_bucket(root: &str) -> bool {
    root.starts_with("s3://")
}

fn is_recorded(state: &State, root: &str) -> bool {
    let marked = record(state, MARKED);
    !marked.cluster.is_empty() && marked.root == root
}

/// A folder that the history has left may have been deleted since, so it counts as new.
fn was_marked(state: &State, root: &str) -> bool {
    is_recorded(state, root) && record(state, REPORT).root == root
}

/// The url that a root is below. `None` for the data folder.
fn url_of(root: &str) -> Option<&str> {
    root.rsplit_once('/').map(|(url, _)| url)
}

/// The roots and paths of some files that the list expects on a root's volume. After a restore, they are in the original
/// cluster's root.
fn expected_files(state: &State, root: &str) -> Vec<(String, String)> {
    let is_there = |part: &HistoryPart| !part.pending && url_of(&part.root) == url_of(root);
    let newest = state.history_newest_part().filter(is_there);
    let oldest = parts(state).filter(is_there).take(OLDEST_PARTS);

    let mut expected = Vec::new();
    for part in oldest.chain(newest) {
        expected.extend(files(&part).map(|table| (part.root.clone(), path(&part, table))));
    }
    expected
}

async fn has_marker(host: &Host, root: &str) -> Result<bool> {
    let place = host.history_store.open(root)?;
    let marker = place
        .get(MARKER_FILE)
        .await
        .map_err(|error| format!("{}: {error}", host.history_store.location(root)))?;

    let cluster = host.replica.read(|state| state.cluster().to_owned());
    Ok(marker.is_some_and(|bytes| bytes == cluster.as_bytes()))
}

/// Fails if the folder is not the one that the history was written to. Writes nothing.
pub(super) async fn verify(host: &Host, root: &str) -> Result<()> {
    // Read first, because the leader may mark the folder meanwhile.
    let was_marked = host.replica.read(|state| was_marked(state, root));

    // A restore without the history's files leaves the data folder without them, and the history goes on there.
    if is_bucket(root) || root.is_empty() && !was_marked || has_marker(host, root).await? {
        return Ok(());
    }

    let expected = host.replica.read(|state| expected_files(state, root));
    if !was_marked && expected.is_empty() {
        return Ok(());
    }

    // An earlier release wrote no marker. A copy of the files may lack it, or lie directly below the url.
    let url = url_of(root).filter(|url| !url.is_empty());
    for (listed_root, path) in &expected {
        for place in [listed_root.as_str(), root, url.unwrap_or(root)] {
            if host.history_store.open(place)?.has(path).await? {
                return Ok(());
            }
        }
    }

    Err(format!(
        "{} does not hold this cluster's history; check that its volume is mounted. Only if the files are lost for good, \
         run 'featureops history check --give-up'",
        host.history_store.location(root)
    ))
}

/// Makes the folder this cluster's, whatever it holds.
pub(super) async fn mark(host: &Host, root: &str) -> Result<()> {
    if is_bucket(root) {
        return Ok(());
    }

    let cluster = host.replica.read(|state| state.cluster().to_owned());
    if !has_marker(host, root).await? {
        let place = host.history_store.open(root)?;
        place
            .put(MARKER_FILE, cluster.clone().into_bytes())
            .await
            .map_err(|error| format!("{}: {error}", host.history_store.location(root)))?;
    }

    if !host.replica.read(|state| is_recorded(state, root)) {
        let marked = HistoryCheck {
            cluster,
            root: root.to_owned(),
            ..HistoryCheck::default()
        };
        save(host, MARKED, &marked, "").await?;
    }
    Ok(())
}
