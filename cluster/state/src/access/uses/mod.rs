//! The cluster's record of when each secret was last used, and of the applications that use it.
//!
//! Every node and relay reports what it has seen. Merging keeps the later of two times, so reports may repeat and
//! arrive in any order. `coverage` tracks whose uses the record lacks.

mod coverage;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

pub use coverage::{Coverage, LATE_MS};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ReceivedUses, StoredRecord, StoredUses, TokenRecord};
use featureops_proto::v1::{SeenApplication, TokenUses};

use super::tokens::MAX_TOKENS;
use crate::State;
use crate::replay::levels;
use crate::state::key;
use crate::store::{CLUSTER, Resource, WhenFull, put_record};

pub(crate) const LEVEL: u32 = levels::RECORDED_USES;
/// Applications of one token. The limit is per token, so that a browser's public token cannot crowd out the others.
pub const MAX_APPLICATIONS: usize = 200;
/// How long an application stays listed after it was last seen.
pub const LISTED_MS: i64 = 30 * DAY_MS;

const LATEST: &str = "latest";
/// The record of callers without a token. No token's id has a slash.
const ANONYMOUS: &str = "/anonymous";

impl Resource for ReceivedUses {
    const COLLECTION: &'static str = "use-reports";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = 4 << 20;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;

    fn after_write(state: &mut State, environment: &str, id: &str) {
        let received = state.stored::<Self>(environment, id);
        if let Some((received, at)) = received.zip(Moment::of::<Self>(state, environment, id)) {
            state.merge_report(received.value, at);
        }
    }
}

impl Resource for StoredUses {
    const COLLECTION: &'static str = "token-uses";
    const LEVEL: u32 = LEVEL;
    /// Leaves room for the applications of revoked tokens.
    const MAX_RECORDS: usize = 2 * MAX_TOKENS;
    const MAX_BYTES: usize = 256 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

/// The command that merges a report into the record.
#[must_use]
pub fn merge_command(received: &ReceivedUses) -> Command {
    put_record(CLUSTER, LATEST, received, "")
}

/// The log entry that is being applied.
#[derive(Clone, Copy)]
struct Moment {
    position: u64,
    now_ms: i64,
}

impl Moment {
    /// The entry that has just written a record.
    fn of<R: Resource>(state: &State, environment: &str, id: &str) -> Option<Self> {
        let record = state.store.get(R::COLLECTION, &key(environment, id))?;
        Some(Self {
            position: record.position,
            now_ms: record.update_ms,
        })
    }
}

impl State {
    /// The uses of the token with this id, without those of an earlier token of its name.
    #[must_use]
    pub fn token_uses(&self, id: &str) -> StoredUses {
        let create_ms = self.tokens.get(id).map(|token| token.create_ms);
        self.stored::<StoredUses>(CLUSTER, id)
            .map(|stored| stored.value)
            .filter(|stored| Some(stored.token_create_ms) == create_ms)
            .unwrap_or_default()
    }

    fn merge_report(&mut self, received: ReceivedUses, at: Moment) {
        self.note_reporter(&received, at);
        for reported in received.report.unwrap_or_default().tokens {
            let token = self.tokens.get(&reported.token).cloned();
            let id = match &token {
                Some(token) => token.token.as_str(),
                None if reported.token.is_empty() => ANONYMOUS,
                None => continue,
            };

            let earlier = self.stored::<StoredUses>(CLUSTER, id);
            if earlier.is_none() {
                self.make_room_for_uses();
            }
            let mut stored = earlier.map(|earlier| earlier.value).unwrap_or_default();
            if let Some(token) = &token {
                merge_secrets(&mut stored, &reported, token);
            }
            merge_applications(stored.uses.get_or_insert_default(), reported, at.now_ms);
            self.write_derived(CLUSTER, id, &stored, at);
        }
    }

    /// Forgets the revoked token that has been unused for longest, if the collection is full.
    fn make_room_for_uses(&mut self) {
        if self.stored_count::<StoredUses>() < StoredUses::MAX_RECORDS {
            return;
        }
        let revoked = self
            .raw_records::<StoredUses>()
            .find(|record| record.id != ANONYMOUS && !self.tokens.contains_key(&record.id))
            .map(|record| key(CLUSTER, &record.id));

        if let Some(id) = revoked {
            self.store.table_mut(StoredUses::COLLECTION).remove(&id);
        }
    }

    /// Least recently written first.
    fn raw_records<R: Resource>(&self) -> impl Iterator<Item = &StoredRecord> {
        let table = self.store.tables.get(R::COLLECTION).into_iter();
        table.flat_map(|table| table.oldest_first())
    }

    fn write_derived<R: Resource>(&mut self, environment: &str, id: &str, value: &R, at: Moment) {
        let old = self.store.get(R::COLLECTION, &key(environment, id));
        let record = StoredRecord {
            environment: environment.to_owned(),
            id: id.to_owned(),
            value: value.encode_to_vec(),
            version: old.map_or(1, |old| old.version.saturating_add(1)),
            position: at.position,
            create_ms: old.map_or(at.now_ms, |old| old.create_ms),
            update_ms: at.now_ms,
            blobs: Vec::new(),
        };
        self.insert_record(R::COLLECTION, record);
    }
}

fn merge_secrets(stored: &mut StoredUses, reported: &TokenUses, token: &TokenRecord) {
    if stored.token_create_ms != token.create_ms {
        stored.token_create_ms = token.create_ms;
        stored.last_use_ms = 0;
    }

    let is_held = |key_id: &String| {
        let mut earlier = token.earlier_secrets.iter();
        let mut sessions = token.account.iter().flat_map(|account| &account.sessions);
        *key_id == token.key_id
            || earlier.any(|secret| secret.key_id == *key_id)
            || sessions.any(|session| session.key_id == *key_id)
    };
    let secrets = &mut stored.uses.get_or_insert_default().secrets;
    secrets.retain(|key_id, _| is_held(key_id));

    for (key_id, &use_ms) in &reported.secrets {
        if is_held(key_id) {
            let last_ms = secrets.entry(key_id.clone()).or_default();
            *last_ms = use_ms.max(*last_ms);
            stored.last_use_ms = use_ms.max(stored.last_use_ms);
        }
    }
}

fn identity(application: &SeenApplication) -> ([&str; 5], i32) {
    let texts = [
        &application.name,
        &application.sdk,
        &application.sdk_version,
        &application.environment,
        &application.key_id,
    ];
    (texts.map(String::as_str), application.mode)
}

/// Keeps the most recently seen applications, and notes it if a listed one has to go.
fn merge_applications(stored: &mut TokenUses, reported: TokenUses, now_ms: i64) {
    stored.token = reported.token;
    stored.dropped_ms = reported.dropped_ms.max(stored.dropped_ms);

    let applications = &mut stored.applications;
    applications.extend(reported.applications);
    applications.retain(|application| application.seen_ms > now_ms.saturating_sub(LISTED_MS));
    applications.sort_by(|a, b| (identity(a), b.seen_ms).cmp(&(identity(b), a.seen_ms)));
    applications.dedup_by(|a, b| identity(a) == identity(b));
    applications.sort_by_key(|application| Reverse(application.seen_ms));

    if let Some(dropped) = applications.get(MAX_APPLICATIONS) {
        stored.dropped_ms = dropped.seen_ms.max(stored.dropped_ms);
    }
    applications.truncate(MAX_APPLICATIONS);
}
