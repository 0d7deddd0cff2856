//! Keeps a relay's rules current: it leaves a node that is silent or behind, and never goes back to older rules.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_actors::supervisor::{self, idle};
use featureops_core::mirror;
use featureops_core::replication::freshness;
use featureops_proto::v1::{RulesUpdate, WatchRulesRequest};
use prost::Message as _;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::folder::{Folder, RULES, blocking};
use super::upstream::{describe, within};
use super::{Relay, Upstream};
use crate::host::Host;

/// A node's heartbeats come every second.
const SILENCE: Duration = Duration::from_millis(3_500);
/// The first message may hold all rules.
const DOWNLOAD: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);
/// After this time a current node with a lower position is no longer catching up: its cluster was restored from a backup.
const RESTORED_AFTER: Duration = Duration::from_secs(5);

async fn open(
    upstream: &Upstream,
    parent: &str,
    digest: u64,
) -> Result<(Streaming<RulesUpdate>, RulesUpdate), Status> {
    let (mut client, request) =
        (upstream.client()?, upstream.request(WatchRulesRequest { parent: parent.to_owned(), digest }));
    let mut stream = within(SILENCE, client.watch_rules(request)).await?.into_inner();
    let first = next(&mut stream, DOWNLOAD).await?;
    Ok((stream, first))
}

async fn next(stream: &mut Streaming<RulesUpdate>, time: Duration) -> Result<RulesUpdate, Status> {
    within(time, stream.message()).await?.ok_or_else(|| Status::unavailable("the node ended the stream"))
}

/// If the rules cannot be saved, the older ones are deleted, so that a restart cannot undo a trip.
fn save(folder: &Folder, bytes: &[u8]) {
    if let Err(error) = folder.write(RULES, bytes) {
        let _ = std::fs::remove_file(folder.path(RULES));
        tracing::error!(%error, "cannot save the rules; after a restart this relay serves nothing until it reaches a node");
    }
}

fn saved(folder: &Folder) -> Option<RulesUpdate> {
    let read = std::fs::read(folder.path(RULES)).and_then(|bytes| Ok(RulesUpdate::decode(bytes.as_slice())?));
    match read {
        Ok(update) => update.rules.is_some().then_some(RulesUpdate { current: false, ..update }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::error!(%error, "cannot read the saved rules; waiting for a node");
            None
        }
    }
}

/// The rules to start with: a node's, or else the saved ones. Without either it waits. `environment` may be left to the token.
///
/// # Errors
/// A node refuses the token or the environment, or the folder is another environment's.
pub async fn first_rules(
    upstream: &Upstream,
    folder: &Folder,
    environment: Option<&str>,
) -> Result<RulesUpdate, String> {
    let saved = saved(folder);
    let name_of = |update: &RulesUpdate| Some(update.rules.as_ref()?.environment.as_ref()?.name.clone());
    let (wanted, held) =
        (environment.map(|id| format!("environments/{id}")), saved.as_ref().and_then(name_of));
    if let Some((_, held)) = wanted.as_ref().zip(held.as_ref()).filter(|(wanted, held)| wanted != held) {
        return Err(format!(
            "data: the folder holds the rules and events of {held}; give this relay a folder of its own"
        ));
    }
    let (parent, position) =
        (wanted.or(held).unwrap_or_default(), saved.as_ref().map_or(0, |own| own.position));
    for attempt in 1_usize.. {
        match open(upstream, &parent, 0).await {
            Ok((_, first)) if first.current || first.position >= position => {
                save(folder, &first.encode_to_vec());
                return Ok(first);
            }
            Ok(_) => {}
            Err(status) => {
                let problem = format!("{}: {}", upstream.url(), describe(&status));
                let is_refused = matches!(
                    status.code(),
                    Code::Unauthenticated | Code::PermissionDenied | Code::NotFound | Code::Unimplemented
                );
                // Applications keep their flags when only the relay's token has lapsed.
                let may_go_on = saved.is_some() && status.code() == Code::Unauthenticated;
                if is_refused && !may_go_on || status.code() == Code::FailedPrecondition && saved.is_none() {
                    return Err(problem);
                }
                if attempt <= upstream.len() || attempt % 60 == 0 {
                    tracing::warn!("cannot load the rules from {problem}");
                }
            }
        }
        upstream.move_on();
        if attempt >= upstream.len() {
            if saved.is_some() {
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
    tracing::warn!("starting from the saved rules; answers are marked as stale until a node confirms them");
    Ok(saved.unwrap_or_default())
}

struct Follower {
    relay: Arc<Relay>,
    host: Arc<Host>,
    digest: Arc<AtomicU64>,
    /// When the relay last took an update.
    heard: Instant,
    /// What was last logged of each node.
    problems: std::collections::BTreeMap<String, String>,
}

impl Follower {
    /// Returns why it left the node.
    async fn follow_node(&mut self) -> Result<std::convert::Infallible, Status> {
        let (relay, host) = (Arc::clone(&self.relay), Arc::clone(&self.host));
        let (mut stream, mut update) =
            idle(open(&relay.upstream, &relay.parent(), self.digest.load(Ordering::Relaxed))).await?;
        let is_older = update.position < host.publisher.load().snapshot.position();
        if is_older && !(update.current && self.heard.elapsed() >= RESTORED_AFTER) {
            return Err(Status::unavailable("it is behind this relay"));
        }
        loop {
            let (is_current, digest) = (update.current, update.digest);
            if is_current && !freshness::status(&host).1 {
                relay.answers.end_pause();
            }
            if update.rules.is_some() {
                let (folder, bytes, host) =
                    (Arc::clone(&relay.folder), update.encode_to_vec(), Arc::clone(&host));
                let apply = move || {
                    save(&folder, &bytes);
                    mirror::apply(&host, update);
                    Ok(())
                };
                idle(blocking(apply)).await?;
            } else {
                mirror::apply(&host, update);
            }
            self.digest.store(digest, Ordering::Relaxed);
            self.heard = Instant::now();
            if !is_current && relay.upstream.len() > 1 {
                return Err(Status::unavailable("it has no contact with the leader"));
            }
            if is_current && !std::mem::take(&mut self.problems).is_empty() {
                tracing::info!("following {}", relay.upstream.url());
            }
            update = idle(next(&mut stream, SILENCE)).await?;
        }
    }
}

pub(super) async fn follow(relay: Arc<Relay>, host: Arc<Host>, digest: Arc<AtomicU64>) {
    let mut follower = Follower {
        relay: Arc::clone(&relay),
        host,
        digest,
        heard: Instant::now(),
        problems: Default::default(),
    };
    loop {
        let Err(status) = follower.follow_node().await;
        let (url, problem) = (relay.upstream.url(), describe(&status));
        if follower.problems.insert(url.to_owned(), problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!("cannot follow {url}: {problem}");
        }
        relay.upstream.move_on();
        // The first attempt on each other node is made at once.
        if follower.problems.len() >= relay.upstream.len() {
            supervisor::sleep(RETRY).await;
        }
    }
}
