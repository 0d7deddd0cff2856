//! The applications that this process has seen and must still report.
//!
//! A request costs one hash and one lookup without a lock. Only an application's first request in ten seconds is
//! parsed and reaches the table.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use featureops_proto::v1::{SeenApplication, TokenUses};
use featureops_state::uses::MAX_APPLICATIONS;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::grant::Grant;
use crate::Core;
use crate::concurrent::RecentHashes;

/// The resolution of the time at which an application was last seen.
pub const STEP_MS: u64 = 10_000;
/// Applications of all tokens together.
const MAX_ROWS: usize = 2_000;
/// How long a reported application stays in the table. One that returns later is reported at once.
const KEPT_MS: i64 = 120_000;

pub(super) struct Sightings {
    recent: RecentHashes,
    pub table: Mutex<Table>,
    /// Counts what should not wait for the next regular report.
    news: AtomicU64,
    pub has_news: Notify,
}

impl Default for Sightings {
    fn default() -> Self {
        Self {
            recent: RecentHashes::new(8 * MAX_ROWS),
            table: Mutex::default(),
            news: AtomicU64::new(0),
            has_news: Notify::new(),
        }
    }
}

impl Sightings {
    /// Asks for a report.
    pub fn announce(&self) {
        self.news.fetch_add(1, Ordering::AcqRel);
        self.has_news.notify_one();
    }

    pub fn news(&self) -> u64 {
        self.news.load(Ordering::Acquire)
    }
}

/// Notes an application's request. `parts` are all the bytes of the request on which `describe` depends.
pub fn note(
    core: &Core,
    grant: Option<&Grant>,
    parts: &[&[u8]],
    describe: impl FnOnce() -> SeenApplication,
) {
    let sightings = &core.access.sightings;
    let key_id = grant.map_or("", Grant::key_id);
    let step = core.clock.monotonic_ms() / STEP_MS;
    let seed = xxh3_64_with_seed(key_id.as_bytes(), step);
    let hash = parts
        .iter()
        .fold(seed, |seed, part| xxh3_64_with_seed(part, seed));

    if sightings.recent.contains(hash) {
        return;
    }
    sightings.recent.insert(hash);

    let token = grant
        .and_then(Grant::principal)
        .map_or("", |principal| principal.id.as_str());
    let application = SeenApplication {
        key_id: key_id.to_owned(),
        seen_ms: core.log_time_ms(),
        ..describe()
    };
    if sightings.table.lock().add(token, application) {
        sightings.announce();
    }
}

/// A time, and the value of it that the cluster has.
#[derive(Default)]
struct Tracked {
    last_ms: i64,
    reported_ms: i64,
}

impl Tracked {
    fn unreported(&self) -> Option<i64> {
        (self.last_ms != self.reported_ms).then_some(self.last_ms)
    }

    fn is_kept(&self, now_ms: i64) -> bool {
        self.unreported().is_some() || now_ms - self.last_ms < KEPT_MS
    }
}

#[derive(Default)]
struct OfToken {
    /// By [`row_key`].
    rows: BTreeMap<Vec<u8>, (SeenApplication, Tracked)>,
    dropped: Tracked,
}

#[derive(Default)]
pub(super) struct Table {
    by_token: BTreeMap<String, OfToken>,
    rows: usize,
}

fn row_key(application: &SeenApplication) -> Vec<u8> {
    let timeless = SeenApplication {
        seen_ms: 0,
        ..application.clone()
    };
    timeless.encode_to_vec()
}

impl Table {
    /// Returns whether the application is new, or is the token's first that finds no room.
    fn add(&mut self, token: &str, application: SeenApplication) -> bool {
        let of_token = self.by_token.entry(token.to_owned()).or_default();
        let key = row_key(&application);
        let last_ms = application.seen_ms;
        if let Some((_, time)) = of_token.rows.get_mut(&key) {
            time.last_ms = last_ms;
            return false;
        }

        if of_token.rows.len() >= MAX_APPLICATIONS || self.rows >= MAX_ROWS {
            return std::mem::replace(&mut of_token.dropped.last_ms, last_ms) == 0;
        }
        let time = Tracked {
            last_ms,
            reported_ms: 0,
        };
        of_token.rows.insert(key, (application, time));
        self.rows += 1;
        true
    }

    /// What the cluster does not have yet, by token.
    pub fn unreported(&self) -> BTreeMap<String, TokenUses> {
        let mut all = BTreeMap::new();
        for (token, of_token) in &self.by_token {
            let applications = of_token.rows.values().filter_map(|(application, time)| {
                time.unreported().map(|seen_ms| SeenApplication {
                    seen_ms,
                    ..application.clone()
                })
            });
            let uses = TokenUses {
                token: token.clone(),
                applications: applications.collect(),
                dropped_ms: of_token.dropped.unreported().unwrap_or(0),
                ..TokenUses::default()
            };

            if !uses.applications.is_empty() || uses.dropped_ms != 0 {
                all.insert(token.clone(), uses);
            }
        }
        all
    }

    /// Notes what the cluster has taken, and forgets the applications that have gone quiet.
    pub fn confirm(&mut self, reported: &[TokenUses], now_ms: i64) {
        for uses in reported {
            let Some(of_token) = self.by_token.get_mut(&uses.token) else {
                continue;
            };
            if uses.dropped_ms != 0 {
                of_token.dropped.reported_ms = uses.dropped_ms;
            }
            for application in &uses.applications {
                if let Some((_, time)) = of_token.rows.get_mut(&row_key(application)) {
                    time.reported_ms = application.seen_ms;
                }
            }
        }

        self.by_token.retain(|_, of_token| {
            of_token.rows.retain(|_, (_, time)| time.is_kept(now_ms));
            !of_token.rows.is_empty() || of_token.dropped.is_kept(now_ms)
        });
        let counts = self.by_token.values().map(|of_token| of_token.rows.len());
        self.rows = counts.sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application(number: usize, seen_ms: i64) -> SeenApplication {
        SeenApplication {
            name: number.to_string(),
            seen_ms,
            ..SeenApplication::default()
        }
    }

    #[test]
    fn a_request_during_a_report_is_in_the_next_one() {
        let mut table = Table::default();
        assert!(table.add("shop", application(1, 10)));
        let report = Vec::from_iter(table.unreported().into_values());
        assert!(!table.add("shop", application(1, 20)));
        table.confirm(&report, 10 * KEPT_MS);

        let next = Vec::from_iter(table.unreported().into_values());
        assert_eq!(next[0].applications, [application(1, 20)]);
        table.confirm(&next, 10 * KEPT_MS);
        assert!(table.by_token.is_empty() && table.rows == 0);
    }

    #[test]
    fn the_table_is_bounded_and_every_token_with_a_drop_reports_it() {
        let mut table = Table::default();
        for token in 0..20 {
            for number in 0..2 * MAX_APPLICATIONS {
                table.add(&token.to_string(), application(number, 10));
            }
        }
        let report = table.unreported();
        let rows = report.values().map(|uses| uses.applications.len());
        assert_eq!(rows.clone().max(), Some(MAX_APPLICATIONS));
        assert_eq!(rows.sum::<usize>(), MAX_ROWS);
        assert!(report.len() == 20 && report.values().all(|uses| uses.dropped_ms == 10));
    }
}
