//! The sync stream of the featureops providers: a status at least every two seconds, and the rest only when it differs.
//!
//! ```text
//!   {"status":{"position":123,"current":true,"ageMs":210,"rules":"<digest>","answers":"<digest>","sets":"<digest>"}}
//!   {"flags":{...},"featureops":{...}}                                    after a status with other rules
//!   {"difference":{"base":"<digest>","flags":{...},"dropped":{...},...}}  or this, in its place
//!   {"sets":{"key":"<base64>","base":"<digest>","changes":{...},...}}     after a status with other user sets
//! ```
//!
//! A provider says in headers what it knows and holds. `featureops-operators: 1` says that it knows the extended operators.
//! `featureops-rules` and `featureops-sets` name its digests. Without the latter it gets no user sets, and `0` asks for all.
//! With `featureops-differences: 1` it gets only what has changed, as long as the server remembers the rules that it holds.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use featureops_api::flagd::sync::v1::SyncFlagsResponse;
use featureops_core::access::grant::granted;
use featureops_core::publish::publisher::Published;
use featureops_core::publish::user_sets::UserSets;
use featureops_core::publish::view::View;
use featureops_core::usage;
use featureops_evaluation::flagd::extension::{is_list_name, object_to_json};
use featureops_proto::v1::UserSetsUpdate;
use serde_json::{Map, Value, json};
use tokio::sync::mpsc::Sender;
use tonic::{Request, Status};

use super::provider_rules::{Held, Rules};
use super::user_sets::{self, REFRESH_MS, Receiver};
use crate::fronts::selector::Scope;
use crate::host::Host;

/// The shortest time between two messages with rules.
const PACE: Duration = Duration::from_millis(500);
const TEST_FILE_FORMAT: &str = "featureops-test-rules-1";

/// What a provider has said of itself.
pub struct Provider {
    held: Held,
    /// `None` if it takes no user sets, or may not have them.
    sets: Option<Receiver>,
}

impl Provider {
    /// `None` for a client that knows only flagd's operators.
    pub fn of<T>(request: &Request<T>) -> Option<Self> {
        let header = |name| request.metadata().get(name)?.to_str().ok();
        header("featureops-operators")?;

        // Whoever has a set can test a guessed id, so anonymous callers get none once tokens exist.
        let may_have_sets =
            granted(request.extensions()).is_none_or(|grant| grant.principal().is_some());
        let sets = header("featureops-sets")
            .filter(|_| may_have_sets)
            .map(|digest| Receiver::new(u64::from_str_radix(digest, 16).unwrap_or(0)));

        let held = Held {
            takes_differences: header("featureops-differences") == Some("1"),
            digest: header("featureops-rules").unwrap_or_default().to_owned(),
        };
        Some(Self { held, sets })
    }

    /// The messages that bring the provider up to date, and the time until the next status.
    async fn update(
        &mut self,
        host: &Arc<Host>,
        scope: &Scope,
    ) -> Result<(Vec<SyncFlagsResponse>, Duration), Status> {
        let published = Arc::clone(&host.publisher.load());
        usage::synced(host, scope.select(&published).environments());
        let (rules, update) = Rules::get(host, scope, &published, &self.held).await?;
        let mut heartbeat = rules.heartbeat;
        let mut messages = Vec::new();
        if let Some(flag_configuration) = update {
            self.held.digest.clone_from(&rules.digest);
            messages.push(SyncFlagsResponse {
                flag_configuration,
                sync_context: Some(rules.context.clone()),
            });
        }

        if let Some(receiver) = &mut self.sets {
            let sets = sets_for(host, scope, &published, &rules).await?;
            if sets.by_name.keys().any(|name| !is_list_name(name)) {
                heartbeat = heartbeat.min(Duration::from_millis(REFRESH_MS));
            }
            let changes = receiver.update(host, Arc::new(sets)).await?;
            messages.extend(changes.map(|changes| message(&json!({ "sets": written(&changes) }))));
        }

        let view = View::new(host, &published, "");
        let status = json!({ "status": {
            "position": published.snapshot.position(),
            "current": view.is_current(),
            "ageMs": view.state_age_ms(),
            "rules": rules.digest,
            "answers": rules.answers_digest,
            "sets": self.sets.as_ref().map(|receiver| format!("{:x}", receiver.digest())),
        } });
        messages.insert(0, message(&status));
        Ok((messages, heartbeat))
    }

    /// Runs until the provider leaves.
    pub async fn run(
        mut self,
        host: &Arc<Host>,
        scope: &Scope,
        sender: &Sender<Result<SyncFlagsResponse, Status>>,
    ) -> Result<(), Status> {
        let mut revisions = host.publisher.revisions();
        loop {
            revisions.borrow_and_update();
            let (messages, heartbeat) = self.update(host, scope).await?;
            for message in messages {
                if sender.send(Ok(message)).await.is_err() {
                    return Ok(());
                }
            }

            let next = tokio::time::Instant::now() + PACE;
            if tokio::time::timeout(heartbeat, revisions.changed())
                .await
                .is_ok()
            {
                tokio::time::sleep_until(next).await;
            }
        }
    }

    /// The file from which an application's tests read the rules and lists. It has no links, which change with every sign-in.
    pub async fn test_file(&self, host: &Arc<Host>, scope: &Scope) -> Result<String, Status> {
        let published = Arc::clone(&host.publisher.load());
        let nothing = Held {
            takes_differences: false,
            digest: String::new(),
        };
        let (rules, document) = Rules::get(host, scope, &published, &nothing).await?;
        let mut sets = match self.sets {
            Some(_) => sets_for(host, scope, &published, &rules).await?,
            None => UserSets::default(),
        };
        sets.by_name.retain(|name, _| is_list_name(name));
        sets.key.take_if(|_| sets.by_name.is_empty());

        let used_lists = rules.user_sets.iter().filter(|name| is_list_name(name));
        let missing = used_lists.filter(|name| !sets.by_name.contains_key(*name));
        let document: Value = serde_json::from_str(&document.unwrap_or_default())
            .map_err(|error| Status::internal(error.to_string()))?;
        let file = json!({
            "format": TEST_FILE_FORMAT,
            "rules": document,
            "syncContext": object_to_json(&rules.context),
            "sets": written(&sets.update_from(&UserSets::default())),
            "missingLists": Vec::from_iter(missing),
        });
        Ok(file.to_string())
    }
}

/// The user sets that the rules use, as far as they can be sent.
async fn sets_for(
    host: &Arc<Host>,
    scope: &Scope,
    published: &Published,
    rules: &Rules,
) -> Result<UserSets, Status> {
    let mut used = UserSets::default();
    if rules.user_sets.is_empty() {
        return Ok(used);
    }

    let environments = scope.select(published).environments().to_vec();
    for environment in environments {
        let all = user_sets::current(host, &environment).await?;
        let is_used = |name: &String| rules.user_sets.contains(name);
        for (name, set) in all.by_name.iter().filter(|(name, _)| is_used(name)) {
            used.key.clone_from(&all.key);
            used.by_name.insert(name.clone(), set.clone());
        }
    }
    Ok(used)
}

fn message(content: &Value) -> SyncFlagsResponse {
    SyncFlagsResponse {
        flag_configuration: content.to_string(),
        sync_context: None,
    }
}

/// An update as JSON, with bytes in base64 and digests in hexadecimal.
fn written(update: &UserSetsUpdate) -> Value {
    let changes = update.changes.iter().map(|change| {
        let added = STANDARD.encode(&change.added);
        let removed = STANDARD.encode(&change.removed);
        (
            change.name.clone(),
            json!({ "added": added, "removed": removed }),
        )
    });

    json!({
        "key": STANDARD.encode(&update.key),
        "base": format!("{:x}", update.base),
        "digest": format!("{:x}", update.digest),
        "changes": Map::from_iter(changes),
        "dropped": update.dropped,
    })
}
