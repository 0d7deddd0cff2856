//! Keeps a relay's rules current: it leaves a node that is silent or behind, and never goes back to older rules.

use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_actors::supervisor::{self, idle};
use featureops_core::mirror;
use featureops_core::publish::user_sets::UserSets;
use featureops_core::replication::freshness;
use featureops_proto::internal::names;
use featureops_proto::v1::{RulesUpdate, UserSetsUpdate, WatchRulesRequest};
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::folder::{Folder, RULES, USER_SETS, blocking, seal, unseal};
use super::upstream::{describe, within};
use super::{Relay, Upstream, difference};
use crate::host::Host;

/// A node's heartbeats come every second.
const SILENCE: Duration = Duration::from_millis(3_500);
/// The first message may hold all rules.
const DOWNLOAD: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);
/// After this time a current node with a lower position is no longer catching up: its cluster was restored from a backup.
const RESTORED_AFTER: Duration = Duration::from_secs(5);
/// Links change with every sign-in, so they are saved only this often. A changed list is saved at once.
const SAVE_LINKS_EVERY: Duration = Duration::from_secs(30);

async fn open(
    upstream: &Upstream,
    parent: &str,
    digest: u64,
    sets_digest: u64,
) -> Result<(Streaming<RulesUpdate>, RulesUpdate), Status> {
    let mut client = upstream.client()?;
    let request = upstream.request(WatchRulesRequest {
        parent: parent.to_owned(),
        digest,
        sets_digest: Some(sets_digest),
        takes_differences: true,
    });
    let mut stream = within(SILENCE, client.watch_rules(request))
        .await?
        .into_inner();
    let first = next(&mut stream, DOWNLOAD).await?;
    Ok((stream, first))
}

async fn next(stream: &mut Streaming<RulesUpdate>, time: Duration) -> Result<RulesUpdate, Status> {
    within(time, stream.message())
        .await?
        .ok_or_else(|| Status::unavailable("the node ended the stream"))
}

/// If the rules cannot be saved, the older ones are deleted or emptied, so that a restart cannot undo a trip.
fn save(folder: &Folder, bytes: &[u8]) -> Result<(), String> {
    let Err(error) = folder.write(RULES, bytes) else {
        return Ok(());
    };
    let path = folder.path(RULES);
    let discarded = std::fs::remove_file(&path).or_else(|_| {
        File::options()
            .write(true)
            .truncate(true)
            .open(&path)?
            .sync_all()
    });
    let consequence = match discarded {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            "the older ones cannot be deleted either, so a restart may undo a trip"
        }
        _ => "after a restart this relay serves nothing until it reaches a node",
    };
    Err(format!("cannot save the rules ({error}); {consequence}"))
}

/// If the sets cannot be saved, the older ones are deleted, so that a restart cannot undo a change of a list.
fn save_sets(folder: &Folder, whole: &UserSetsUpdate) {
    if let Err(error) = folder.write(USER_SETS, &seal(whole)) {
        tracing::warn!(%error, "cannot save the segments' lists; after a restart this relay needs a node for them");
        drop(std::fs::remove_file(folder.path(USER_SETS)));
    }
}

/// The rules as their file holds them. The user sets have a file of their own.
fn sealed_rules(update: &mut RulesUpdate) -> Vec<u8> {
    let sets = update.sets.take();
    let sealed = seal(update);
    update.sets = sets;
    sealed
}

fn saved(folder: &Folder) -> Option<RulesUpdate> {
    // A file that cannot be written may have missed a trip.
    let read = File::options()
        .read(true)
        .write(true)
        .open(folder.path(RULES))
        .and_then(|mut file| {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            unseal::<RulesUpdate>(&bytes)
        });

    match read {
        Ok(update) => update.rules.is_some().then_some(RulesUpdate {
            current: false,
            sets: std::fs::read(folder.path(USER_SETS))
                .and_then(|bytes| unseal(&bytes))
                .ok(),
            ..update
        }),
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
    let name_of =
        |update: &RulesUpdate| Some(update.rules.as_ref()?.environment.as_ref()?.name.clone());
    let wanted = environment.map(names::environment);
    let held = saved.as_ref().and_then(name_of);
    if let Some((_, held)) = wanted
        .as_ref()
        .zip(held.as_ref())
        .filter(|(wanted, held)| wanted != held)
    {
        return Err(format!(
            "data: the folder holds the rules and events of {held}; give this relay a folder of its own"
        ));
    }

    let parent = wanted.or(held).unwrap_or_default();
    let position = saved.as_ref().map_or(0, |saved_rules| saved_rules.position);
    for attempt in 1_usize.. {
        match open(upstream, &parent, 0, 0).await {
            Ok((_, mut first)) if first.current || first.position >= position => {
                save(folder, &sealed_rules(&mut first))
                    .unwrap_or_else(|problem| tracing::error!("{problem}"));
                save_sets(
                    folder,
                    first.sets.as_ref().unwrap_or(&UserSetsUpdate::default()),
                );
                return Ok(first);
            }
            Ok(_) => {}
            Err(status) => {
                let problem = format!("{}: {}", upstream.url(), describe(&status));
                let is_refused = matches!(
                    status.code(),
                    Code::Unauthenticated
                        | Code::PermissionDenied
                        | Code::NotFound
                        | Code::Unimplemented
                );

                // Applications keep their flags when only the relay's token has lapsed.
                let may_go_on = saved.is_some() && status.code() == Code::Unauthenticated;
                if is_refused && !may_go_on
                    || status.code() == Code::FailedPrecondition && saved.is_none()
                {
                    return Err(problem);
                }

                if attempt <= upstream.len() || attempt % 60 == 0 {
                    tracing::warn!(
                        "cannot load the rules from {problem}; a proxy in between must pass gRPC"
                    );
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

    tracing::warn!(
        "starting from the saved rules; answers are marked as stale until a node confirms them"
    );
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
    /// The latest rules, until they are on disk.
    unsaved: Option<Arc<[u8]>>,
    /// The user sets that are on disk, and since when.
    saved_sets: (Arc<UserSets>, Instant),
}

impl Follower {
    async fn save_sets(&mut self) -> io::Result<()> {
        let sets = mirror::user_sets(&self.host).unwrap_or_default();
        let (saved, since) = &self.saved_sets;
        let are_links_due = sets.digest() != saved.digest() && since.elapsed() >= SAVE_LINKS_EVERY;
        if sets.lists_digest() == saved.lists_digest() && !are_links_due {
            return Ok(());
        }

        self.saved_sets = (Arc::clone(&sets), Instant::now());
        let folder = Arc::clone(&self.relay.folder);
        let write = move || {
            save_sets(&folder, &sets.update_from(&UserSets::default()));
            Ok(())
        };
        idle(blocking(write)).await
    }

    async fn save_rules(&mut self) -> io::Result<()> {
        let Some(bytes) = self.unsaved.clone() else {
            return Ok(());
        };
        let folder = Arc::clone(&self.relay.folder);
        let problem = idle(blocking(move || Ok(save(&folder, &bytes).err()))).await?;
        let mut health = self.relay.health.lock();
        match &problem {
            None => self.unsaved = None,
            Some(text) if health.unsaved_rules != problem => tracing::error!("{text}"),
            Some(_) => {}
        }
        health.unsaved_rules = problem;
        Ok(())
    }

    /// Replaces an update's difference by the rules that result from it.
    fn complete(&self, update: &mut RulesUpdate) -> Result<(), Status> {
        let Some(changes) = update.difference.take() else {
            return Ok(());
        };
        if changes.base != self.digest.swap(0, Ordering::Relaxed) {
            return Err(Status::unavailable(
                "it sent changes to other rules than this relay has; asking for all rules",
            ));
        }

        let held = mirror::rules(&self.host).unwrap_or_default();
        update.rules = Some(difference::applied(&held, &changes));
        Ok(())
    }

    /// Returns why it left the node, or nothing once the relay has another token.
    async fn follow_node(&mut self) -> Result<(), Status> {
        let key_id = self.relay.upstream.key_id();
        let relay = Arc::clone(&self.relay);
        let host = Arc::clone(&self.host);
        let (mut stream, mut update) = idle(open(
            &relay.upstream,
            &relay.parent(),
            self.digest.load(Ordering::Relaxed),
            mirror::user_sets(&host).map_or(0, |sets| sets.digest()),
        ))
        .await?;

        let is_older = update.position < host.publisher.load().snapshot.position();
        if is_older && !(update.current && self.heard.elapsed() >= RESTORED_AFTER) {
            return Err(Status::unavailable("it is behind this relay"));
        }
        loop {
            let is_current = update.current;
            let digest = update.digest;
            relay.health.lock().refusal = None;
            if relay.answers.is_suspended() || (is_current && !freshness::status(&host).1) {
                relay.answers.end_pause();
                relay.answers.begin_recovery(host.clock.monotonic_ms());
            }

            self.complete(&mut update)?;
            if update.rules.is_some() {
                // Until they are served, the relay may hold either rules, so no difference fits.
                self.digest.store(0, Ordering::Relaxed);
                self.unsaved = Some(sealed_rules(&mut update).into());
            }
            self.save_rules().await?;
            if update.rules.is_some() || update.sets.is_some() {
                let host = Arc::clone(&host);
                let apply = move || {
                    mirror::apply(&host, update);
                    Ok(())
                };

                idle(blocking(apply)).await?;
            } else {
                mirror::apply(&host, update);
            }

            self.save_sets().await?;
            self.digest.store(digest, Ordering::Relaxed);
            self.heard = Instant::now();
            if !is_current && relay.upstream.len() > 1 {
                return Err(Status::unavailable("it has no contact with the leader"));
            }
            if is_current && !std::mem::take(&mut self.problems).is_empty() {
                tracing::info!("following {}", relay.upstream.url());
            }
            if relay.upstream.key_id() != key_id {
                return Ok(());
            }
            update = idle(next(&mut stream, SILENCE)).await?;
        }
    }
}

pub(super) async fn follow(relay: Arc<Relay>, host: Arc<Host>, digest: Arc<AtomicU64>) {
    let mut follower = Follower {
        relay: Arc::clone(&relay),
        saved_sets: (mirror::user_sets(&host).unwrap_or_default(), Instant::now()),
        host,
        digest,
        heard: Instant::now(),
        problems: Default::default(),
        unsaved: None,
    };

    loop {
        let key_id = relay.upstream.key_id();
        let Err(status) = follower.follow_node().await else {
            continue;
        };
        relay.upstream.reload_token().await;
        if relay.upstream.key_id() != key_id {
            continue;
        }
        relay
            .answers
            .begin_recovery(follower.host.clock.monotonic_ms());
        if follower.heard.elapsed() >= SILENCE {
            relay.answers.suspend();
        }
        if matches!(
            status.code(),
            Code::Unauthenticated | Code::PermissionDenied
        ) {
            relay.health.lock().refusal = Some(status.message().to_owned());
        }

        let url = relay.upstream.url();
        let problem = describe(&status);
        if follower
            .problems
            .insert(url.to_owned(), problem.clone())
            .as_ref()
            != Some(&problem)
        {
            tracing::warn!("cannot follow {url}: {problem}");
        }

        // Leaving a node also ends the calls to it. Those to the only node may still succeed, unless it is silent.
        if relay.upstream.len() > 1 || status.code() == Code::DeadlineExceeded {
            relay.upstream.move_on();
        }

        // The first attempt on each other node is made at once.
        if follower.problems.len() >= relay.upstream.len() {
            supervisor::sleep(RETRY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_are_damaged_or_could_not_be_replaced_are_not_served() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::open(root.path(), 1).unwrap();
        let update = RulesUpdate {
            position: 5,
            rules: Some(Default::default()),
            ..Default::default()
        };

        let mut damaged = seal(&update);
        damaged[10] ^= 2;
        for (file, is_served) in [
            (damaged, false),
            (prost::Message::encode_to_vec(&update), true),
            (seal(&update), true),
        ] {
            save(&folder, &file).unwrap();
            assert_eq!(saved(&folder), is_served.then(|| update.clone()));
        }

        // A folder can be neither written nor deleted as a file.
        std::fs::create_dir(folder.path("rules.draft")).unwrap();
        assert!(save(&folder, &[]).unwrap_err().contains("serves nothing"));
        assert_eq!(saved(&folder), None);
        std::fs::create_dir(folder.path(RULES)).unwrap();
        assert!(save(&folder, &[]).unwrap_err().contains("may undo a trip"));
    }
}
