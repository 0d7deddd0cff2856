//! Proves that every node can use a place, and watches that this node still can.
//!
//! The asking node writes a file and names it in the log. Each node reads that file, writes one of its own, and answers in its
//! record. So a folder that exists on every node, but is not the same one, fails too.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_automation::history::parts;
use featureops_connectors::Result;
use featureops_history::entries::path;
use featureops_history::source::Files as _;
use featureops_proto::log::HistoryCheck;
use featureops_state::State;

use super::{
    POLL_INTERVAL, fault_of_node, files, home, lacks_url, marker, record, root_in, save, shorten,
    volumes,
};
use crate::host::Host;

/// The id of the record that asks.
const PROBE: &str = "probe";
/// Each is well within the default timeout of a request.
const STORE_TIMEOUT: Duration = Duration::from_secs(4);
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node looks at the files after this many polls.
const WATCH_POLLS: u32 = 40;

/// A number that no other request has.
#[must_use]
pub fn nonce(host: &Host) -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let parts = [
        host.clock.unix_ms().cast_unsigned(),
        host.replica.health().node,
        COUNT.fetch_add(1, Relaxed),
    ];
    xxhash_rust::xxh3::xxh3_64(parts.map(u64::to_le_bytes).as_flattened()).max(1)
}

pub(super) fn test_file(nonce: u64) -> String {
    format!("probe-{nonce:016x}")
}

pub(super) fn node_id(node: u64) -> String {
    format!("node-{node}")
}

async fn in_time(work: impl Future<Output = Result<()>>) -> Result<()> {
    let done = tokio::time::timeout(STORE_TIMEOUT, work).await;
    done.unwrap_or_else(|_| {
        Err(format!(
            "the store did not answer within {} s",
            STORE_TIMEOUT.as_secs()
        ))
    })
}

/// Writes, reads and deletes a file.
async fn try_out(host: &Host, root: &str) -> Result<()> {
    let place = host.history_store.open(root)?;
    let name = test_file(nonce(host));
    let named = |error: String| error.replace(&format!(" {name}:"), " a test file:");
    place
        .put(&name, name.clone().into_bytes())
        .await
        .map_err(named)?;
    let read = place.get(&name).await;
    place.delete(&name).await.map_err(named)?;
    match read.map_err(named)? {
        Some(bytes) if bytes == name.as_bytes() => Ok(()),
        _ => Err("cannot read back a test file".to_owned()),
    }
}

/// Proves that the history can be kept under a url. A rehearsal writes nothing to the log, so it tests this node only.
///
/// # Errors
/// Which node cannot, and why.
pub async fn prove(host: &Host, url: &str, is_rehearsal: bool) -> Result<()> {
    let health = host.replica.health();
    let root = host.replica.read(|state| root_in(state, url));
    let describe_failure = |error| {
        format!(
            "node {} {error}; check that the place exists and may be written",
            health.node
        )
    };

    in_time(try_out(host, &root))
        .await
        .map_err(describe_failure)?;
    let others: Vec<u64> = health
        .members
        .iter()
        .map(|member| member.node)
        .filter(|node| *node != health.node)
        .collect();

    if others.is_empty() || is_rehearsal {
        return Ok(());
    }
    let place = host.history_store.open(&root)?;
    let request = nonce(host);
    let name = test_file(request);
    in_time(place.put(&name, Vec::new()))
        .await
        .map_err(describe_failure)?;
    let answers = ask(
        host,
        &others,
        HistoryCheck {
            root,
            request,
            ..HistoryCheck::default()
        },
    )
    .await;

    let deleted = in_time(place.delete(&name)).await.map_err(describe_failure);
    answers.and(deleted)
}

async fn ask(host: &Host, nodes: &[u64], probe: HistoryCheck) -> Result<()> {
    let cluster = host.replica.read(|state| state.cluster().to_owned());
    let probe = HistoryCheck { cluster, ..probe };
    save(host, PROBE, &probe, "").await?;
    let answer = |node: u64| {
        let node_check = host.replica.read(|state| record(state, &node_id(node)));
        (node_check.request == probe.request).then_some(node_check.probe_error)
    };

    let wait = async {
        while nodes.iter().any(|node| answer(*node).is_none()) {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };

    // Those that stay silent are named below.
    let _ = tokio::time::timeout(NODE_TIMEOUT, wait).await;
    let fault = |node: &u64| match answer(*node) {
        None => Some(format!(
            "cannot tell for node {node}, which did not answer; start it or remove it"
        )),
        Some(error) => (!error.is_empty()).then(|| format!("node {node} {error}")),
    };

    let faults: Vec<String> = nodes.iter().filter_map(fault).collect();
    if faults.is_empty() {
        Ok(())
    } else {
        Err(faults.join("; "))
    }
}

async fn answer(host: &Host, probe: &HistoryCheck) -> Result<()> {
    if !host
        .history_store
        .open(&probe.root)?
        .has(&test_file(probe.request))
        .await?
    {
        return Err(
            "does not see a file that another node wrote there, so the nodes do not share it"
                .to_owned(),
        );
    }
    try_out(host, &probe.root).await
}

/// The root and path of the oldest file, and of the one that was listed last.
fn samples(state: &State) -> Vec<(String, String)> {
    let newest = state.history_newest_part().filter(|part| !part.pending);
    let ends = parts(state).next().into_iter().chain(newest);
    ends.filter_map(|part| Some((part.root.clone(), path(&part, files(&part).next()?))))
        .collect()
}

async fn look(host: &Host, unproven: Option<&str>) -> Result<()> {
    marker::verify(host, &host.replica.read(home)).await?;
    for (root, path) in host.replica.read(samples) {
        let location = host.history_store.location(&root);
        let found = async { host.history_store.open(&root)?.has(&path).await };
        if !found
            .await
            .map_err(|error| format!("{location}: {error}"))?
        {
            return Err(format!("{location}/{path} is missing there"));
        }
    }
    let Some(root) = unproven else { return Ok(()) };
    try_out(host, root)
        .await
        .map_err(|error| format!("{root}: {error}"))
}

pub(super) async fn run(host: Arc<Host>) {
    let mut looked = None;
    let mut polls = 0;
    let mut proven = String::new();
    loop {
        supervisor::sleep(POLL_INTERVAL).await;
        volumes::measure_shared(&host);
        let (root, probe, asked, is_used) = host.replica.read(|state| {
            (
                home(state),
                record(state, PROBE),
                record(state, super::check::REQUEST).request,
                state.history_header().is_some(),
            )
        });

        root.clone_into(&mut host.history_store.home.lock());
        if !is_used && probe.request == 0 || host.accepts_writes().is_err() {
            continue;
        }
        let node = host.replica.health().node;
        host.history_store.node.store(node, Relaxed);
        let (before, cluster, is_homeless) = host.replica.read(|state| {
            (
                record(state, &node_id(node)),
                state.cluster().to_owned(),
                lacks_url(&host, state),
            )
        });

        let mut own_check = before.clone();
        if probe.request != 0 && probe.request != own_check.request {
            own_check.request = probe.request;
            own_check.probe_error = shorten(
                &in_time(answer(&host, &probe))
                    .await
                    .err()
                    .unwrap_or_default(),
            );
        } else if is_used {
            polls += 1;
            let occasion = Some((root.clone(), asked));

            // A fault is looked at more often, so that it is soon known to be over.
            if looked == occasion
                && polls
                    < if own_check.problems.is_empty() {
                        WATCH_POLLS
                    } else {
                        4
                    }
            {
                continue;
            }

            looked = occasion;
            polls = 0;
            let unproven = Some(root.as_str()).filter(|root| !root.is_empty() && *root != proven);
            let mut seen = if is_homeless {
                Ok(())
            } else {
                in_time(look(&host, unproven)).await
            };

            if seen.is_err() {
                // The file may just have expired or moved.
                supervisor::sleep(POLL_INTERVAL * 2).await;
                seen = in_time(look(&host, unproven)).await;
            }

            proven = if seen.is_ok() { root } else { String::new() };
            let fault = |cause: String| fault_of_node(&host, "use the history", &cause);
            own_check.problems = Vec::from_iter(seen.err().map(fault));
        }

        if own_check != before
            && save(
                &host,
                &node_id(node),
                &HistoryCheck {
                    cluster,
                    ..own_check
                },
                "",
            )
            .await
            .is_err()
        {
            looked = None;
        }
    }
}
